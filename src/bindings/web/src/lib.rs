//! The client's engine, for the worker of the npm package (`../js/worker.ts`). This crate only
//! converts: [`calls`] from the page, [`events`] to it, and the browser's IO in [`shell`].

#![allow(missing_docs, missing_debug_implementations, reason = "only the worker calls it")]

mod calls;
mod events;
mod shell;

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use emnetchain::client::{
    ChainBuilder, Node, NodeSender,
    browser::{PageInput, PageNode},
};
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};
use wasm_bindgen::prelude::*;
use wasm_bindgen_futures::spawn_local;

use self::{events::ReaderOrder, shell::Shell};

/// The arguments of `join`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Options {
    urls: Vec<String>,
    addresses: Vec<(String, String)>,
    room: Option<String>,
    name: String,
    data: String,
    token: String,
    access_token: String,
    direct_links: Option<bool>,
    receive: Option<bool>,
    grace_ms: u64,
    watch_away: bool,
    seats: Option<u16>,
    quick_match: bool,
}

/// One node.
#[wasm_bindgen]
pub struct Engine {
    sender: NodeSender,
    inputs: mpsc::UnboundedSender<PageInput>,
    orders: mpsc::UnboundedSender<ReaderOrder>,
    /// Dropping an entry cancels its call.
    calls: Rc<RefCell<BTreeMap<u32, oneshot::Sender<()>>>>,
    shell: Shell,
}

#[wasm_bindgen]
impl Engine {
    /// Begins to join.
    #[wasm_bindgen(constructor)]
    pub fn new(options: &str, identity: &[u8], shell: Shell) -> Result<Self, JsError> {
        std::panic::set_hook(Box::new(|panic| shell::log_error(&panic.to_string())));
        let options: Options = serde_json::from_str(options)?;
        let builder = options.seats.into_iter().fold(Node::builder(""), ChainBuilder::seats);
        let builder = options.room.into_iter().fold(builder, ChainBuilder::room);
        let PageNode { node, inputs, task } = builder
            .quick_match(options.quick_match)
            .name(options.name)
            .data(options.data)
            .token(options.token)
            .access_token(options.access_token)
            .direct_links(options.direct_links.unwrap_or(true))
            .receive(options.receive.unwrap_or(true))
            .grace(Duration::from_millis(options.grace_ms))
            .watch_away(options.watch_away)
            .watch_room(true)
            .watch_delivery(true)
            .join_from_page(
                &options.urls,
                options.addresses,
                identity.try_into()?,
                shell.clone(),
            )?;
        let (sender, (orders, ordered)) = (node.sender(), mpsc::unbounded_channel());
        spawn_local(task);
        spawn_local(events::forward(node, ordered, shell.clone()));
        Ok(Self { sender, inputs, orders, calls: Rc::default(), shell })
    }

    pub fn key(&self) -> String {
        self.sender.key().to_string()
    }

    /// Starts a call, which [`Shell::answer`] ends.
    pub fn call(&self, id: u32, call: String, bytes: Vec<u8>) {
        let (sender, calls, shell) = (self.sender.clone(), self.calls.clone(), self.shell.clone());
        let (cancel, cancelled) = oneshot::channel();
        calls.borrow_mut().insert(id, cancel);
        spawn_local(async move {
            tokio::select! {
                biased;
                outcome = calls::perform(&sender, &call, bytes) => shell.settle(id, outcome),
                _ = cancelled => shell.settle(id, Err(calls::CallError::aborted())),
            }
            calls.borrow_mut().remove(&id);
        });
    }

    pub fn cancel(&self, id: u32) {
        self.calls.borrow_mut().remove(&id);
    }

    /// Notes that the page has read events of this cost.
    pub fn read(&self, cost: usize) {
        let _ = self.orders.send(ReaderOrder::Read(cost));
    }

    /// Leaves or detaches, as a call with this id.
    pub fn end(&self, id: u32, is_leaving: bool) {
        let orders = self.orders.clone();
        // Behind the calls that have been started.
        spawn_local(async move { _ = orders.send(ReaderOrder::End { id, is_leaving }) });
    }

    #[wasm_bindgen(js_name = socketOpened)]
    pub fn socket_opened(&self, socket: u32) {
        self.report(PageInput::SocketOpened(socket));
    }

    #[wasm_bindgen(js_name = socketReceived)]
    pub fn socket_received(&self, socket: u32, bytes: Vec<u8>) {
        self.report(PageInput::SocketReceived(socket, bytes));
    }

    #[wasm_bindgen(js_name = socketClosed)]
    pub fn socket_closed(&self, socket: u32, code: u16, reason: String) {
        self.report(PageInput::SocketClosed(socket, code, reason));
    }

    #[wasm_bindgen(js_name = pipeDescribed)]
    pub fn pipe_described(&self, pipe: u32, end: String) {
        self.report(PageInput::PipeDescribed(pipe, end));
    }

    #[wasm_bindgen(js_name = pipeOpened)]
    pub fn pipe_opened(&self, pipe: u32) {
        self.report(PageInput::PipeOpened(pipe));
    }

    #[wasm_bindgen(js_name = pipeReceived)]
    pub fn pipe_received(&self, pipe: u32, bytes: Vec<u8>) {
        self.report(PageInput::PipeReceived(pipe, bytes));
    }

    pub fn timeout(&self) {
        self.report(PageInput::Timeout);
    }

    fn report(&self, input: PageInput) {
        // The node may have ended.
        let _ = self.inputs.send(input);
    }
}
