//! The WebSockets of a page. To the core, one is a connection to the service or to a relay.
//!
//! A session's URLs are tried in turn. They cannot race, because a browser opens only one WebSocket
//! at a time to an address, and instances behind a proxy share theirs.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
};

use super::{
    directory::{InstanceDirectory, address_of},
    io::{PageAction, PageIo},
};
use crate::{
    base::{
        backoff::Backoff,
        clock::{self, Instant},
        limits::WEBSOCKET_MESSAGE_BYTES_MAX,
        sanitise::plain,
        turn::is_request,
        web_url::WebSocketUrl,
    },
    client::{
        core::{Input, action::ConnectionId, service::Alternatives},
        driver::NodeDriver,
        event::Trouble,
    },
    wire::{Decoder, Dialect, v2::ServerMessage},
};

/// The first and the longest wait for a handshake. It doubles after each round without success.
const HANDSHAKE_TIMEOUT: Backoff = Backoff::from_millis(1000, 8000);

/// The handshakes to one URL beyond which a relay's socket waits. Chromium delays each new one by a
/// time that doubles with the number of those that are pending.
const HANDSHAKES_MAX: usize = 3;

/// The close code with which the service refuses a page, and the code of that trouble.
const POLICY_VIOLATION: u16 = 1008;
const FORBIDDEN: &str = "FORBIDDEN";

/// One WebSocket.
struct PageSocket {
    url: WebSocketUrl,
    purpose: SocketPurpose,
    phase: SocketPhase,
    dialled_at: Option<Instant>,
    /// What is written in one message at the end of the turn, or once the socket is open.
    unsent: Vec<u8>,
    is_droppable: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SocketPhase {
    Queued,
    Dialling,
    Open,
}

enum SocketPurpose {
    Session(Box<SessionDial>),
    Relay(u64),
}

/// The progress of one `Action::Connect`.
struct SessionDial {
    connection: ConnectionId,
    remaining: VecDeque<WebSocketUrl>,
    /// The URLs that did not open, as the error names them.
    failed: String,
    tried: Vec<SocketAddr>,
    is_only_url: bool,
    deadline: Instant,
    decoder: Decoder,
}

/// All WebSockets of a page.
pub(super) struct PageSockets {
    pub(super) directory: InstanceDirectory,
    sockets: BTreeMap<u32, PageSocket>,
    last_id: u32,
    failed_rounds: u32,
}

impl PageSockets {
    pub(super) fn new(directory: InstanceDirectory) -> Self {
        Self { directory, sockets: BTreeMap::new(), last_id: 0, failed_rounds: 0 }
    }

    /// Returns false if all URLs are skipped.
    pub(super) fn connect(
        &mut self,
        connection: ConnectionId,
        tried: Vec<SocketAddr>,
        skipped: &[SocketAddr],
        has_token: bool,
        request: String,
    ) -> bool {
        let mut urls = self.directory.candidates(&tried, has_token);
        let (is_only_url, deadline) = (urls.len() == 1, clock::now());
        urls.retain(|url| !skipped.contains(&address_of(url)));
        let (remaining, failed, decoder) =
            (urls.into(), String::new(), Decoder::new(Dialect::Json));
        let dial =
            SessionDial { connection, remaining, failed, tried, is_only_url, deadline, decoder };
        self.dial_next(Box::new(dial), request.into_bytes())
    }

    /// Returns false if no URL is left.
    fn dial_next(&mut self, mut dial: Box<SessionDial>, request: Vec<u8>) -> bool {
        let Some(url) = dial.remaining.pop_front() else { return false };
        let timeout = HANDSHAKE_TIMEOUT.doubled(self.failed_rounds);
        dial.deadline =
            clock::now() + if dial.is_only_url { HANDSHAKE_TIMEOUT.max } else { timeout };
        self.open(url, SocketPurpose::Session(dial), request);
        true
    }

    /// An instance that is no longer known does not answer.
    pub(super) fn open_relay(&mut self, channel: u64, server: SocketAddr) {
        if let Some(url) = self.directory.url_of(server).cloned() {
            self.open(url, SocketPurpose::Relay(channel), Vec::new());
        }
    }

    fn open(&mut self, url: WebSocketUrl, purpose: SocketPurpose, unsent: Vec<u8>) {
        self.last_id = self.last_id.wrapping_add(1);
        let phase = SocketPhase::Queued;
        let socket =
            PageSocket { url, purpose, phase, dialled_at: None, unsent, is_droppable: false };
        self.sockets.insert(self.last_id, socket);
    }

    pub(super) fn of_session(&self, wanted: ConnectionId) -> Option<u32> {
        self.find(|it| matches!(it, SocketPurpose::Session(dial) if dial.connection == wanted))
    }

    pub(super) fn of_relay(&self, wanted: u64) -> Option<u32> {
        self.find(|it| matches!(it, SocketPurpose::Relay(channel) if *channel == wanted))
    }

    fn find(&self, matches: impl Fn(&SocketPurpose) -> bool) -> Option<u32> {
        self.sockets.iter().find(|(_, socket)| matches(&socket.purpose)).map(|(id, _)| *id)
    }

    /// Queues a request of a session, or a whole TURN message.
    pub(super) fn write(&mut self, id: Option<u32>, bytes: &[u8], io: &impl PageIo) {
        let Some((id, socket)) = id.and_then(|id| Some((id, self.sockets.get_mut(&id)?))) else {
            return;
        };
        let is_droppable = matches!(socket.purpose, SocketPurpose::Relay(_)) && !is_request(bytes);
        if socket.is_droppable != is_droppable
            || socket.unsent.len() + bytes.len() > WEBSOCKET_MESSAGE_BYTES_MAX
        {
            socket.flush(id, io);
        }
        socket.is_droppable = is_droppable && (socket.is_droppable || socket.unsent.is_empty());
        socket.unsent.extend_from_slice(bytes);
    }

    /// Returns the oldest socket that may be dialled now.
    fn next_to_dial(&mut self) -> Option<(u32, &mut PageSocket)> {
        let in_phase = |phase| self.sockets.iter().filter(move |(_, it)| it.phase == phase);
        let (&id, _) = in_phase(SocketPhase::Queued).find(|(_, socket)| {
            let mut pending = in_phase(SocketPhase::Dialling).filter(|it| it.1.url == socket.url);
            matches!(socket.purpose, SocketPurpose::Session(_))
                || pending.nth(HANDSHAKES_MAX - 1).is_none()
        })?;
        Some((id, self.sockets.get_mut(&id)?))
    }

    /// Dials and writes what has been queued.
    pub(super) fn flush(&mut self, io: &impl PageIo) {
        while let Some((id, socket)) = self.next_to_dial() {
            socket.phase = SocketPhase::Dialling;
            socket.dialled_at = Some(clock::now());
            io.perform(PageAction::OpenSocket { socket: id, url: &socket.url.to_string() });
        }
        self.sockets.iter_mut().for_each(|(id, socket)| socket.flush(*id, io));
    }

    pub(super) fn close(&mut self, id: Option<u32>, io: &impl PageIo) {
        if let Some((id, mut socket)) = id.and_then(|id| self.sockets.remove_entry(&id)) {
            socket.flush(id, io);
            io.perform(PageAction::CloseSocket(id));
        }
    }

    pub(super) fn close_all(&mut self, io: &impl PageIo) {
        while let Some(&id) = self.sockets.keys().next() {
            self.close(Some(id), io);
        }
    }

    pub(super) fn handle_opened(&mut self, id: u32, driver: &mut NodeDriver) {
        let Some(socket) = self.sockets.get(&id) else { return };
        if let Some(dialled_at) = socket.dialled_at
            && self.directory.note_handshake(clock::now() - dialled_at)
        {
            driver.handle(Input::Page(self.directory.network()));
        }
        // Neither this socket nor those that have waited for it must take their relay for dead.
        for other in self.sockets.values().filter(|it| it.phase != SocketPhase::Open) {
            if let SocketPurpose::Relay(channel) = other.purpose
                && other.url == socket.url
            {
                driver.handle(Input::RelayReceived { channel, bytes: &[] });
            }
        }
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        socket.phase = SocketPhase::Open;
        let SocketPurpose::Session(dial) = &socket.purpose else { return };
        self.failed_rounds = 0;
        let alternatives = match dial.remaining.front() {
            Some(next) if !dial.tried.contains(&address_of(next)) => Alternatives::Untried,
            _ if dial.is_only_url => Alternatives::None,
            Some(_) | None => Alternatives::Tried,
        };
        // A browser delays handshakes, so a slow line is presumed until HELLO gives a sample.
        let (connection, at) = (dial.connection, address_of(&socket.url));
        let handshake = HANDSHAKE_TIMEOUT.first / 3;
        let name = socket.url.to_string();
        driver.handle(Input::Connected { connection, at, name, alternatives, handshake });
    }

    pub(super) fn handle_received(&mut self, id: u32, mut bytes: &[u8], driver: &mut NodeDriver) {
        let Some(PageSocket { url, purpose, .. }) = self.sockets.get_mut(&id) else { return };
        let dial = match purpose {
            SocketPurpose::Relay(channel) => {
                return driver.handle(Input::RelayReceived { channel: *channel, bytes });
            }
            SocketPurpose::Session(dial) => dial,
        };
        while let Some(decoded) = dial.decoder.next(&mut bytes) {
            let update = decoded.as_ref().map(ServerMessage::decode);
            if update.is_ok_and(|update| self.directory.learn(url, &update)) {
                driver.handle(Input::Page(self.directory.network()));
            }
            driver.handle(Input::Received { connection: dial.connection, decoded });
        }
    }

    pub(super) fn handle_closed(
        &mut self,
        id: u32,
        (code, reason): (u16, &str),
        driver: &mut NodeDriver,
    ) {
        let Some(socket) = self.sockets.remove(&id) else { return };
        let PageSocket { url, phase, unsent, .. } = socket;
        let mut dial = match socket.purpose {
            SocketPurpose::Relay(channel) => {
                let why = format!("the WebSocket to {url} has closed");
                return driver.handle(Input::RelayClosed { channel, why });
            }
            SocketPurpose::Session(dial) => dial,
        };
        let (connection, is_open) = (dial.connection, phase == SocketPhase::Open);
        // Node.js gives the reason why a handshake has failed, but a browser never does.
        let colon = if reason.is_empty() { "" } else { ": " };
        let failed = format!("{}{url}{colon}{}", dial.failed, plain(reason));
        dial.failed = format!("{failed}, or to ");
        // The browser's policy may forbid only some of the URLs.
        if !is_open && self.dial_next(dial, unsent) {
            return;
        }
        self.failed_rounds += u32::from(!is_open);
        if code == POLICY_VIOLATION {
            let trouble = Trouble { code: FORBIDDEN.to_owned(), ..Trouble::new(plain(reason)) };
            driver.handle(Input::Rejected { connection, trouble });
        } else if is_open {
            driver.handle(Input::Disconnected { connection, why: None });
        } else {
            let mut text = format!("cannot open a WebSocket to {failed}");
            if reason.is_empty() {
                text += &format!("; if the service runs there, `EMNetChain doctor {url}` says why");
            }
            driver.handle(Input::Rejected { connection, trouble: Trouble::new(text) });
        }
    }

    /// Gives up the handshakes that are overdue.
    pub(super) fn handle_timeout(&mut self, driver: &mut NodeDriver, io: &impl PageIo) {
        let now = clock::now();
        for (id, _) in Vec::from_iter(self.deadlines().filter(|(_, at)| *at <= now)) {
            io.perform(PageAction::CloseSocket(id));
            self.handle_closed(id, (0, ""), driver);
        }
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = (u32, Instant)> {
        self.sockets.iter().filter_map(|(id, socket)| match &socket.purpose {
            SocketPurpose::Session(dial) if socket.phase != SocketPhase::Open => {
                Some((*id, dial.deadline))
            }
            SocketPurpose::Session(_) | SocketPurpose::Relay(_) => None,
        })
    }
}

impl PageSocket {
    fn flush(&mut self, socket: u32, io: &impl PageIo) {
        if self.phase == SocketPhase::Open {
            for bytes in self.unsent.chunks(WEBSOCKET_MESSAGE_BYTES_MAX) {
                io.perform(PageAction::Send { socket, bytes, is_droppable: self.is_droppable });
            }
            self.unsent.clear();
        }
    }
}
