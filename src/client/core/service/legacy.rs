//! The client side of the legacy protocol: CONNECT joins with both sides, and RECONNECT repairs a
//! side that has lost its neighbour. Each request has its own connection, which closes after the
//! reply.

use std::{net::SocketAddr, time::Duration};

use super::{
    ServiceClient, ServiceEvent, connector::BACKOFF_MAX, session::SessionPhase, side::SideState,
};
use crate::{
    base::ids::{Part, PartExt as _, Sides},
    client::{core::action::Action, event::Trouble, url::Scheme},
    wire::{Object, chain, repair, v2::client::Beyond},
};

/// If RECONNECTs for both sides stay unanswered for this long, the service may have forgotten the
/// node, so it joins as a new one. A service closes a gap in half this time.
pub(super) const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

impl ServiceClient {
    /// Sends any request that is needed and not yet pending.
    pub(super) fn drive_legacy(&mut self, sockets: [SocketAddr; 2]) {
        let now = self.now;
        let is_waiting = self.sides.iter().any(|side| !side.is_linked());
        let is_moved = self.announced.is_some_and(|announced| announced != sockets);
        let Sides([tail, head]) = self.sides.map(|side| side.connector.connected_at());
        let is_alone =
            tail.zip(head).is_some_and(|(one, two)| now >= one.max(two) + REJOIN_TIMEOUT);
        if (is_moved && is_waiting) || is_alone {
            self.rejoin();
        }
        let is_joining = self.sides.iter().any(|side| matches!(side.state, SideState::Joining));
        if is_joining && self.connector.is_ready(now) {
            self.connect(sockets);
        }
        for (part, socket) in Part::BOTH.into_iter().zip(sockets) {
            let side = &mut self.sides[part];
            let SideState::Lost(id) = side.state else { continue };
            if side.connector.is_ready(now) {
                let connection = self.next_connection_id();
                let jitter = self.jitter();
                self.sides[part].connector.begin(connection, now, BACKOFF_MAX, jitter);
                let to = vec![self.url.dis.clone()];
                let request = repair::request(id, socket);
                let tried = Vec::new();
                let is_v4 = self.is_v4;
                self.act(Action::Connect { connection, to, tried, is_v4, request });
            }
        }
    }

    /// Handles a reply to CONNECT without a preceding HELLO, which identifies a legacy server.
    pub(super) fn handle_connect_reply(&mut self, reply: &Object) {
        let Some((part, socket)) = chain::parse_reply(reply) else {
            return self.handle_invalid_reply();
        };
        if self.identity.is_strict {
            return self.refuse_uncertified();
        }
        let at = &self.url.chain;
        let name = &self.url.name;
        let is_secure = self.url.scheme == Scheme::Secure;
        if is_secure || !name.is_empty() {
            let text = match is_secure {
                true => format!("{at} speaks the legacy protocol, and emnets:// is for protocol 2"),
                false => format!("{at} has one chain only; leave /{name} out of the URL"),
            };
            return self.emit(ServiceEvent::Refused(Trouble::new(text)));
        }
        self.session.is_v2 = false;
        self.session.phase = SessionPhase::Idle;
        self.id = None;
        self.emit(ServiceEvent::Anonymous);
        self.members.handle_legacy_reply(self.now);
        self.set_trouble(None);
        self.failover.succeeded();
        // This protocol has no message for an end of the chain: the side just gets no answer.
        if matches!(self.sides[part.opposite()].state, SideState::Joining) {
            self.set_beyond(part.opposite(), Beyond::End);
        }
        let is_usable = self.introduce(part, socket.into(), false);
        self.is_head_introduced |= is_usable && part == Part::Head;
        if is_usable {
            let pending = self.sides[part].connector.reset();
            self.disconnect(pending);
        }
        self.legacy_replies += 1;
        if let Some(connection) = self.connector.connection().filter(|_| self.legacy_replies == 2) {
            self.act(Action::Disconnect(connection));
            self.handle_disconnected(connection, None);
        }
    }

    /// Handles the reply to RECONNECT.
    pub(super) fn handle_reconnect_reply(&mut self, part: Part, reply: &Object) {
        let Some(socket) = repair::parse_reply(reply) else { return };
        self.introduce(part, socket.into(), false);
        let now = self.now;
        let jitter = self.jitter();
        let connector = &mut self.sides[part].connector;
        let pending = connector.connection();
        connector.end(now, jitter);
        self.disconnect(pending);
    }

    /// If the server closes the connection after introducing only a head neighbour, this node is
    /// the first of its chain. Its tail then needs RECONNECT, because another CONNECT would not
    /// request one.
    pub(super) fn handle_legacy_close(&mut self) {
        let is_first =
            self.is_head_introduced && matches!(self.sides[Part::Tail].state, SideState::Joining);
        if is_first && !self.session.is_v2 {
            self.mark_lost(Part::Tail);
        }
    }

    /// Closes both links and joins as a new node.
    fn rejoin(&mut self) {
        for part in Part::BOTH {
            self.emit(ServiceEvent::Moved { part });
            let side = &mut self.sides[part];
            side.enter(SideState::Joining);
            let pending = side.connector.reset();
            self.disconnect(pending);
        }
        let pending = self.connector.reset();
        self.disconnect(pending);
        self.announced = None;
    }
}
