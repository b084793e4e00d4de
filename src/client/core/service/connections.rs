//! Opens and closes the connections to the service, and dispatches what arrives on them.

use std::{net::SocketAddr, time::Duration};

use super::{
    LinkMessage, ServiceClient,
    connector::{Alternatives, BACKOFF_MAX, PAGE_BACKOFF_MAX},
    session::SessionPhase,
};
use crate::{
    base::log::debug,
    client::{
        core::action::{Action, ConnectionId},
        event::Trouble,
        url::Scheme,
    },
    wire::{Object, v2::ClientMessage},
};

/// How long a join waits for STUN at least, once it is connected. The kernel answers TCP, but STUN
/// waits for the instance's process.
const STUN_MARGIN_MIN: Duration = Duration::from_millis(25);

impl ServiceClient {
    /// Connects to the chain server, announcing both sockets.
    pub(super) fn connect(&mut self, sockets: [SocketAddr; 2]) {
        self.identity.restart(&mut self.session.credentials);
        let request = self.first_request(sockets);
        self.dial(request);
    }

    /// Opens the node's first connection while STUN finds the addresses for its request.
    pub(super) fn dial_ahead(&mut self) {
        let has_route = self.sides.iter().any(|side| side.stun.poll_timeout().is_some());
        if self.connections == 0 && has_route {
            self.identity.restart(&mut self.session.credentials);
            self.dial(String::new());
        }
    }

    /// Returns whether the connection is that of [`Self::dial_ahead`], and lacks its request.
    pub(super) fn is_dialling_ahead(&self) -> bool {
        self.announced.is_none() && self.connector.connection().is_some()
    }

    /// Sends the request of a connection that was opened ahead.
    pub(super) fn complete_dial(&mut self, sockets: [SocketAddr; 2]) {
        if self.identity.has_first_token() {
            let connection = self.connector.reset();
            return self.disconnect(connection);
        }
        let request = self.first_request(sockets);
        self.send_request(request);
        if self.connector.connected_at().is_some() {
            self.await_first_reply(self.session.round_trip.get());
        }
    }

    fn first_request(&mut self, sockets: [SocketAddr; 2]) -> String {
        self.announced = Some(sockets);
        let relayed = self.relayed_sides();
        let connect = self.session.connect(sockets, relayed);
        let members = if self.session.was_established { None } else { self.members.ask_ahead() };
        let members = members.map_or_default(|request| ClientMessage::Members(request).encode());
        self.with_identify(connect) + &members
    }

    fn await_first_reply(&mut self, round_trip: Duration) {
        self.session.round_trip.restart(round_trip, self.now);
        self.await_hello();
    }

    fn dial(&mut self, request: String) {
        self.connections += 1;
        let connection = ConnectionId(self.connections);
        let jitter = self.jitter();
        if self.is_isolated() {
            self.connector.limit_backoff();
        }
        let backoff_max = if self.page.is_some() { PAGE_BACKOFF_MAX } else { BACKOFF_MAX };
        self.connector.begin(connection, self.now, backoff_max, jitter);
        self.session.restart();
        let mut to = vec![self.url.chain.clone()];
        to.extend(self.session.servers.iter().cloned());
        let (tried, skipped) = (self.failover.tried.clone(), self.failover.round.skipped());
        let (is_v4, has_token) = (self.is_v4, self.session.credentials.has_token());
        self.act(Action::Connect { connection, to, tried, skipped, is_v4, has_token, request });
    }

    pub(crate) fn handle_connected(
        &mut self,
        connection: ConnectionId,
        (at, name): (SocketAddr, String),
        alternatives: Alternatives,
        handshake: Duration,
    ) {
        let now = self.now;
        debug!(connection = connection.0, %at, "connected");
        if self.connector.connection() != Some(connection) {
            return;
        }
        self.connector.handle_connected(now);
        self.failover.connected(at, name, alternatives);
        if !self.is_dialling_ahead() {
            return self.await_first_reply(handshake);
        }
        self.session.round_trip.restart(handshake, now);
        // STUN takes as long as TCP's handshake, unless UDP is blocked or a reflector is down.
        // Waiting through the handshake of TLS costs nothing.
        let margin = if self.url.scheme == Scheme::Secure { handshake } else { handshake / 4 };
        let by = now + margin.max(STUN_MARGIN_MIN);
        self.sides.iter_mut().for_each(|side| side.stun.fall_back_by(by));
    }

    /// Notes that the instance has completed its part of the TLS handshake.
    pub(crate) fn handle_secured(&mut self, connection: ConnectionId) {
        if self.connector.connection() == Some(connection) {
            self.handle_progress();
        }
    }

    /// Handles a message, unless it comes from an earlier connection. `None` stands for bytes that
    /// are no message. Returns the message if it is for a link.
    pub(crate) fn handle_received<'a>(
        &mut self,
        connection: ConnectionId,
        message: Option<&'a Object>,
    ) -> Option<LinkMessage<'a>> {
        if self.connector.connection() != Some(connection) {
            return None;
        }
        self.handle_server_message(message)
    }

    /// Handles the end of a connection. `why` names the URLs that did not accept it.
    pub(crate) fn handle_disconnected(&mut self, connection: ConnectionId, why: Option<String>) {
        debug!(connection = connection.0, why, "disconnected");
        let now = self.now;
        // No crowd reconnects with a node whose NAT has reset its session, and it has little time.
        let jitter = if self.has_direct_silence() { 0.0 } else { self.jitter() };
        if self.connector.connection() != Some(connection) {
            return;
        }
        let is_unanswered = self.connector.is_unanswered(now);
        // A sweep follows an answer, so the node's own network works.
        if is_unanswered && !self.failover.round.is_sweeping() {
            self.suspect_own_network();
        }
        self.connector.end(now, jitter);
        let port = "the URL names the port of -chain-addr, usually 8081";
        match (std::mem::replace(&mut self.session.phase, SessionPhase::Idle), why) {
            (_, Some(why)) => {
                // Windows takes two seconds to report a refusal.
                let text = if is_unanswered && !why.contains("refused") {
                    format!(
                        "{why}; the network is congested or down, or the service's host is down \
                         or behind a firewall"
                    )
                } else {
                    format!("{why}; see that the service runs there: {port}")
                };
                self.handle_dial_failure(Some(&Trouble::new(text)));
            }
            (SessionPhase::Idle, None) => self.handle_dial_failure(None),
            (SessionPhase::AwaitingHello { .. }, None) => {
                let text = format!("it closed the connection without a reply: {port}");
                self.fail_address(Trouble::new(text));
            }
            (SessionPhase::AwaitingWelcome { .. }, None) => {
                let text = "it closed the connection before WELCOME; retrying";
                self.fail_address(Trouble::new(text.to_owned()));
            }
            (SessionPhase::Established, None) => {}
        }
    }

    /// Returns whether a CONNECT is under way that may yet be answered with WELCOME.
    pub(crate) fn is_joining(&self) -> bool {
        use SessionPhase::{AwaitingHello, AwaitingWelcome};
        matches!(self.session.phase, AwaitingHello { .. } | AwaitingWelcome { .. })
            || self.announced.is_some()
                && self.connector.connection().is_some()
                && self.connector.connected_at().is_none()
    }

    /// Begins a handshake anew that a suspend has interrupted. Its certificate would look fresh,
    /// and newer members would skip this node's messages as older than themselves.
    pub(crate) fn handle_suspend(&mut self) {
        // A backoff has run out meanwhile.
        if self.is_joining() || self.connector.connection().is_none() {
            let connection = self.connector.reset();
            self.disconnect(connection);
            self.session.restart();
        }
        self.check_session();
    }

    /// Closes the connection to the chain server, and reports why.
    pub(super) fn abort_connection(&mut self, trouble: Trouble) {
        self.close_connection();
        self.set_trouble(Some(trouble));
    }

    pub(super) fn close_connection(&mut self) {
        let Some(connection) = self.connector.connection() else { return };
        // If the node's own network has failed, no crowd reconnects with it. And the service may
        // have given it a new neighbour, which waits only two seconds for its candidates.
        let jitter = if self.is_isolated() { 0.0 } else { self.jitter() };
        self.disconnect(Some(connection));
        self.connector.end(self.now, jitter);
        self.session.phase = SessionPhase::Idle;
    }

    /// Writes a request to the open connection.
    pub(super) fn send_request(&mut self, request: String) {
        if let Some(connection) = self.connector.connection() {
            self.act(Action::Write { connection, request });
        }
    }

    pub(super) fn disconnect(&mut self, connection: Option<ConnectionId>) {
        connection.into_iter().for_each(|connection| self.act(Action::Disconnect(connection)));
    }

    pub(crate) fn handle_rejection(&mut self, connection: ConnectionId, trouble: Trouble) {
        if self.connector.connection() != Some(connection) {
            return;
        }
        if self.connector.connected_at().is_some() {
            self.fail_address(trouble);
        } else {
            self.close_connection();
            self.handle_dial_failure(Some(&trouble));
        }
    }
}
