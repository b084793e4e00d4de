//! A page's event loop. It feeds the browser's events into the [`NodeDriver`], and turns the
//! actions that it returns into the browser's. It contains no protocol logic.

use std::net::SocketAddr;

use tokio::sync::mpsc;

use super::{
    directory::{InstanceDirectory, OWN_ADDRESS},
    io::{PageAction, PageInput, PageIo},
    sockets::PageSockets,
};
use crate::{
    base::clock::{self, Instant},
    client::{
        core::{
            Input,
            action::{Action, PipeAction, PipeEvent, PipeId},
            service::ServiceRoute,
        },
        driver::NodeDriver,
    },
};

/// Inputs after which the core is driven, even if more are waiting.
const INPUTS_PER_TURN: usize = 128;

/// The state of a running page.
pub(super) struct PageTask<Io> {
    driver: NodeDriver,
    sockets: PageSockets,
    io: Io,
    /// When the browser's timer fires, if it is set.
    timer: Option<Instant>,
    /// Whether an action has had its result at once, so that the core needs another turn.
    has_result: bool,
}

impl<Io: PageIo> PageTask<Io> {
    pub(super) fn new(mut driver: NodeDriver, directory: InstanceDirectory, io: Io) -> Self {
        driver.handle(Input::Page(directory.network()));
        Self { driver, sockets: PageSockets::new(directory), io, timer: None, has_result: false }
    }

    /// Runs the node until the application has left, or the service refuses it.
    pub(super) async fn run(mut self, mut reports: mpsc::UnboundedReceiver<PageInput>) {
        let mut inputs = Vec::new();
        self.drive();
        while !self.driver.core.is_closed() {
            tokio::select! {
                () = self.driver.serve_application() => {}
                count = reports.recv_many(&mut inputs, INPUTS_PER_TURN) => {
                    if count == 0 {
                        break;
                    }
                    inputs.drain(..).for_each(|input| self.handle(input));
                }
            }
            self.drive();
        }
        self.driver.finish(async { self.sockets.close_all(&self.io) }).await;
    }

    fn handle(&mut self, input: PageInput) {
        let Self { driver, sockets, io, .. } = self;
        match input {
            PageInput::SocketOpened(id) => sockets.handle_opened(id, driver),
            PageInput::SocketReceived(id, bytes) => sockets.handle_received(id, &bytes, driver),
            PageInput::SocketClosed(id, code, reason) => {
                sockets.handle_closed(id, (code, &reason), driver);
            }
            PageInput::PipeDescribed(id, json) => {
                if let Ok(end) = serde_json::from_str(&json) {
                    driver.handle(Input::Pipe(PipeId(id), PipeEvent::Described(&end)));
                }
            }
            PageInput::PipeOpened(id) => driver.handle(Input::Pipe(PipeId(id), PipeEvent::Opened)),
            PageInput::PipeReceived(id, bytes) => {
                driver.handle(Input::Pipe(PipeId(id), PipeEvent::Received(&bytes)));
            }
            PageInput::Timeout => {
                self.timer = None;
                sockets.handle_timeout(driver, io);
            }
        }
    }

    fn drive(&mut self) {
        self.has_result = true;
        while std::mem::take(&mut self.has_result) {
            self.driver.drive().into_iter().for_each(|action| self.execute(action));
        }
        self.sockets.flush(&self.io);
        self.driver.complete_flushes();
        let handshakes = self.sockets.deadlines().map(|(_, at)| at);
        let deadline = handshakes.fold(self.driver.poll_timeout(), Instant::min);
        // A timer that fires too early costs less than setting it anew for each packet.
        if self.timer.is_none_or(|at| deadline < at) {
            self.timer = Some(deadline);
            self.io.perform(PageAction::SetTimer(deadline.saturating_duration_since(clock::now())));
        }
    }

    fn execute(&mut self, action: Action) {
        let Self { driver, sockets, io, .. } = self;
        match action {
            Action::Connect { connection, tried, skipped, has_token, request, .. } => {
                if !sockets.connect(connection, tried, &skipped, has_token, request) {
                    driver.handle(Input::Disconnected { connection, why: None });
                    self.has_result = true;
                }
            }
            Action::Write { connection, request } => {
                sockets.write(sockets.of_session(connection), request.as_bytes(), io);
            }
            Action::Disconnect(connection) => sockets.close(sockets.of_session(connection), io),
            Action::OpenRelay { channel, server, .. } => sockets.open_relay(channel, server),
            Action::WriteRelay { channel, bytes } => {
                sockets.write(sockets.of_relay(channel), &bytes, io);
            }
            Action::CloseRelay(channel) => sockets.close(sockets.of_relay(channel), io),
            Action::Discover { .. } => {
                let route = ServiceRoute { local: OWN_ADDRESS.into(), reflectors: Vec::new() };
                driver.handle(Input::Discovered(Ok(route)));
                self.has_result = true;
            }
            Action::Pipe(PipeId(pipe), PipeAction::Open { is_client }) => {
                io.perform(PageAction::OpenPipe { pipe, is_client, stun: &sockets.directory.stun });
            }
            Action::Pipe(PipeId(pipe), PipeAction::Connect(remote)) => {
                let remote = &serde_json::to_string(&remote).expect("strings encode");
                io.perform(PageAction::ConnectPipe { pipe, remote });
            }
            Action::Pipe(PipeId(pipe), PipeAction::Close) => {
                io.perform(PageAction::ClosePipe(pipe))
            }
            Action::Transmit { to, bytes, .. } => self.transmit(to, &bytes, bytes.len()),
            Action::TransmitBatch { to, bytes, segment_size, .. } => {
                self.transmit(to, &bytes, segment_size);
            }
            Action::Rebind(_) | Action::OpenNat { .. } => unreachable!("a page has no UDP socket"),
            Action::Emit(event) => driver.events.emit(event),
            Action::AnswerQuery { id, result } => driver.queries.complete(id, result),
            Action::AnswerCall { id, result } => driver.queries.complete_change(id, result),
        }
    }

    fn transmit(&self, to: SocketAddr, bytes: &[u8], segment_size: usize) {
        if let Some(PipeId(pipe)) = PipeId::of_address(to) {
            self.io.perform(PageAction::SendPackets { pipe, bytes, segment_size });
        }
    }
}
