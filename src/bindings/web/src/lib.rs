//! The client's engine, for the worker of the npm package (`../js/runner.ts`). This crate only
//! converts: [`calls`] from the page, [`events`] to it, and the browser's IO in [`shell`].

#![allow(missing_docs, missing_debug_implementations, reason = "only the worker calls it")]

mod calls;
mod events;
mod shell;
mod tasks;

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use emnetchain::client::{
    ChainBuilder, Node, NodeSender,
    browser::{PageInput, PageNode},
};
use emnetchain_client::{ADDRESSES_MAX, limits};
use futures_util::future::{AbortHandle, Abortable};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc;
use wasm_bindgen::prelude::*;

use self::{calls::CallError, events::ReaderOrder, shell::Shell, tasks::TaskSet};

/// Returns the limits that JavaScript needs before the engine has loaded, or before it copies an
/// argument. The build writes them to `../js/engine/limits.ts`.
#[wasm_bindgen(js_name = limitsAsJson)]
pub fn limits_as_json() -> String {
    let limits = json!({
        "ARGUMENT_BYTES_MAX": limits::ARGUMENT_BYTES_MAX,
        "EVENT_BYTES": events::EVENT_BYTES,
        "GRACE_MAX_MS": limits::GRACE_MAX.as_secs() * 1000,
        "RELIABLE_BYTES_MAX": limits::RELIABLE_BYTES_MAX,
        "REQUEST_TIMEOUT_MS": limits::REQUEST_TIMEOUT.as_secs() * 1000,
        "ROOM_STATE_BYTES_MAX": limits::ROOM_STATE_BYTES_MAX,
        "SEATS_MAX": limits::SEATS_MAX,
        "UNRELIABLE_BYTES_MAX": limits::UNRELIABLE_BYTES_MAX,
        "URLS_MAX": ADDRESSES_MAX,
    });
    limits.to_string()
}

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
    take_requests: bool,
}

/// One node. Its inputs and orders take effect in the next [`Self::turn`].
#[wasm_bindgen]
pub struct Engine {
    sender: NodeSender,
    inputs: mpsc::UnboundedSender<PageInput>,
    orders: mpsc::UnboundedSender<ReaderOrder>,
    /// The node's own task.
    node: TaskSet,
    /// The calls, and the reader of the events. Every method leaves these waiting: if a send had
    /// been granted room but not yet polled, the next send could overtake it.
    calls: TaskSet,
    aborts: Rc<RefCell<BTreeMap<u32, AbortHandle>>>,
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
            .take_requests(options.take_requests)
            .watch_room(true)
            .watch_delivery(true)
            .join_from_page(
                &options.urls,
                options.addresses,
                identity.try_into()?,
                shell.clone(),
            )?;
        let (sender, (orders, ordered)) = (node.sender(), mpsc::unbounded_channel());
        let (tasks, calls, aborts) = (TaskSet::default(), TaskSet::default(), Rc::default());
        tasks.add(task);
        calls.add(events::forward(node, ordered, shell.clone()));
        Ok(Self { sender, inputs, orders, node: tasks, calls, aborts, shell })
    }

    pub fn key(&self) -> String {
        self.sender.key().to_string()
    }

    /// Lets the node act on all calls and inputs since the last turn, so that the messages of those
    /// calls share signatures and packets.
    pub fn turn(&self) {
        while self.node.run() | self.calls.run() {}
    }

    /// Starts a call, which [`Shell::answer`] ends.
    pub fn call(&self, id: u32, call: String, bytes: Vec<u8>, has_signal: bool) {
        let (sender, aborts, shell) =
            (self.sender.clone(), self.aborts.clone(), self.shell.clone());
        let (abort, registration) = AbortHandle::new_pair();
        if has_signal {
            aborts.borrow_mut().insert(id, abort);
        }
        self.calls.add(async move {
            let work = calls::perform(&sender, &call, bytes, has_signal, |it| shell.reply(id, it));
            let outcome = Abortable::new(work, registration).await;
            shell.settle(id, outcome.unwrap_or_else(|_| Err(CallError::aborted())));
            aborts.borrow_mut().remove(&id);
        });
        self.calls.run();
    }

    pub fn cancel(&self, id: u32) {
        if let Some(abort) = self.aborts.borrow().get(&id) {
            abort.abort();
        }
        self.calls.run();
    }

    /// A message that cannot be sent is lost, as any other may be.
    #[wasm_bindgen(js_name = sendUnreliable)]
    pub fn send_unreliable(&self, to: Option<String>, bytes: Vec<u8>) {
        match to.map(|id| id.parse()) {
            None => _ = self.sender.broadcast_unreliable(bytes),
            Some(Ok(id)) => _ = self.sender.send_unreliable_to(id, bytes),
            Some(Err(_)) => {}
        }
    }

    /// Notes that the page has read events of this cost.
    pub fn read(&self, cost: usize) {
        let _ = self.orders.send(ReaderOrder::Read(cost));
    }

    /// Leaves or detaches, as a call with this id.
    pub fn end(&self, id: u32, is_leaving: bool) {
        let _ = self.orders.send(ReaderOrder::End { id, is_leaving });
        self.calls.run();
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
