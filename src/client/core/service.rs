//! Service handling that both protocols share: address discovery, opening and closing connections,
//! and starting a link to the neighbour that the service introduces.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use super::{
    Action, Core, DISCOVERY_INTERVAL, NodeSideState, PARTS,
    connector::{Alternatives, ConnectionId},
    link::{NeighbourLink, datagram::state::PeerLink},
    reachability::likely_cause,
    session::SessionPhase,
    stun::ServiceRoute,
};
use crate::{
    base::ids::{Endpoint, Part, Sides},
    client::{
        event::{Event, Loss, PeerInfo, Trouble},
        url::Scheme,
    },
    wire::{
        AddressPolicy, Object, WireError, allow, chain,
        link::{LeaveId, Tag},
        v2::client::Beyond,
    },
};

/// Retry interval while the service's name does not resolve, or has no route.
const DISCOVERY_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A name lookup is reported after this time, and still awaited.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);

impl Core {
    pub(super) fn set_service_trouble(&mut self, trouble: Option<Trouble>) {
        if self.trouble.as_deref() != trouble.as_ref() {
            self.trouble = trouble.map(Arc::new);
            self.actions.push(Action::Emit(Event::Status(self.status())));
        }
    }

    pub(super) fn handle_discovered(&mut self, route: io::Result<ServiceRoute>) {
        self.slow_lookup_at = None;
        let route = match route {
            Ok(route) => route,
            Err(error) => {
                self.discover_at = self.now + DISCOVERY_RETRY_INTERVAL;
                let text = format!("{}: {error}", self.service.chain);
                return self.set_service_trouble(Some(Trouble::new(text)));
            }
        };
        if !self.try_use_family(route.local.is_ipv4()) {
            return;
        }
        for part in PARTS {
            let (now, random) = (self.now, (self.rng)());
            let side = &mut self.sides[part];
            if !side.is_up() || side.needs_discovery() {
                side.stun.start(&route, random, now);
            }
        }
    }

    pub(super) fn prefer_family(&mut self, is_v4: bool) {
        if self.try_use_family(is_v4) {
            (self.prefers_v4, self.discover_at) = (is_v4, self.now);
        }
    }

    /// Changes the address family, unless that would break a working link.
    fn try_use_family(&mut self, is_v4: bool) -> bool {
        if self.is_v4 != is_v4 && !self.has_link() {
            self.is_v4 = is_v4;
            PARTS.into_iter().for_each(|part| self.sides[part].stun.reset());
        }
        self.is_v4 == is_v4
    }

    pub(super) fn has_link(&self) -> bool {
        self.sides.iter().any(|side| side.is_up())
    }

    /// Runs address discovery and the protocol in use.
    pub(super) fn drive_service(&mut self) {
        let now = self.now;
        let is_waiting = self.sides.iter().any(|side| side.needs_discovery());
        if is_waiting && self.discover_at <= now {
            // Jitter of up to a third keeps nodes from querying in step.
            self.discover_at = now + DISCOVERY_INTERVAL.mul_f64(1.0 + self.jitter() / 3.0);
            let prefers_v4 = if self.has_link() { self.is_v4 } else { self.prefers_v4 };
            self.actions
                .push(Action::Discover { reflectors: self.session.reflectors.clone(), prefers_v4 });
            self.slow_lookup_at = self.announced.is_none().then_some(now + SLOW_LOOKUP);
        }
        if self.slow_lookup_at.take_if(|at| *at <= now).is_some() && self.trouble.is_none() {
            let text = format!("{}: the name lookup is slow; still waiting", self.service.chain);
            self.set_service_trouble(Some(Trouble::new(text)));
        }
        self.handle_handshake_timeout();
        self.drive_preflight();
        let sockets = self.sides.map(|side| side.stun.address());
        let Sides([Some(tail), Some(head)]) = sockets else { return };
        if self.session.is_v2 {
            self.drive_session([tail, head]);
        } else {
            self.drive_legacy([tail, head]);
        }
    }

    /// Connects to the chain server, announcing both sockets.
    pub(super) fn connect(&mut self, sockets: [SocketAddr; 2]) {
        (self.announced, self.legacy_replies, self.is_head_introduced) = (Some(sockets), 0, false);
        let (connection, jitter) = (self.next_connection_id(), self.jitter());
        self.connector.begin(connection, self.now, jitter);
        self.session.restart();
        let request = match self.service.scheme {
            Scheme::Legacy => chain::request(sockets),
            Scheme::Plain | Scheme::Secure => {
                let relayed = self.relayed_sides();
                self.session.connect(sockets, self.is_address_confirmed(), &relayed)
            }
        };
        let mut to = vec![self.service.chain.clone()];
        to.extend(self.session.servers.iter().cloned());
        let (tried, is_v4) = (self.failover.tried.clone(), self.is_v4);
        self.actions.push(Action::Connect { connection, to, tried, is_v4, request });
    }

    pub(super) fn next_connection_id(&mut self) -> ConnectionId {
        self.connections += 1;
        ConnectionId(self.connections)
    }

    pub(super) fn handle_connected(
        &mut self,
        connection: ConnectionId,
        at: SocketAddr,
        alternatives: Alternatives,
    ) {
        let now = self.now;
        self.preflight.handle_connected(connection, at);
        let [tail, head] = &mut self.sides.0;
        let all = [&mut self.connector, &mut tail.connector, &mut head.connector];
        all.into_iter().for_each(|connector| connector.handle_connected(connection, now));
        if self.connector.connection() == Some(connection) {
            return self.start_handshake(at, alternatives);
        }
        for part in PARTS {
            let side = &mut self.sides[part];
            if side.connector.connection() == Some(connection) {
                if side.beyond == Beyond::Nodes {
                    side.beyond = Beyond::Gap;
                }
                self.set_service_trouble(None);
            }
        }
    }

    /// Dispatches a message or decoding error by the connection that it arrived on.
    pub(super) fn handle_received(
        &mut self,
        connection: ConnectionId,
        decoded: Result<Object, WireError>,
    ) {
        if self.connector.connection() == Some(connection) {
            return self.handle_server_message(decoded);
        }
        if self.preflight.connection() == Some(connection) {
            return self.handle_preflight_reply(decoded.ok());
        }
        for part in PARTS {
            if let (Some(pending), Ok(reply)) = (self.sides[part].connector.connection(), &decoded)
                && pending == connection
            {
                self.handle_reconnect_reply(part, reply);
            }
        }
    }

    /// Handles the end of a connection. `why` is set if it was never established.
    pub(super) fn handle_disconnected(&mut self, connection: ConnectionId, why: Option<String>) {
        let (now, jitter) = (self.now, self.jitter());
        if self.preflight.connection() == Some(connection) {
            return self.handle_preflight_reply(None);
        }
        if self.connector.connection() == Some(connection) {
            self.connector.end(now, jitter);
            let phase = std::mem::replace(&mut self.session.phase, SessionPhase::Idle);
            let port = "the URL names the port of -chain-addr, usually 8081";
            if let Some(why) = why {
                let text = format!("{why}; see that the service runs there: {port}");
                self.set_service_trouble(Some(Trouble::new(text)));
            } else if matches!(phase, SessionPhase::AwaitingHello { .. }) {
                let text =
                    format!("{} closed the connection without a reply: {port}", self.service.chain);
                self.set_service_trouble(Some(Trouble::new(text)));
            }
            return self.handle_legacy_close();
        }
        for part in PARTS {
            let connector = &mut self.sides[part].connector;
            if connector.connection() != Some(connection) {
                continue;
            }
            connector.end(now, jitter);
            if let Some(why) = &why {
                let text = format!("{why}; set the repair server in the URL with ?dis=HOST:PORT");
                self.set_service_trouble(Some(Trouble::new(text)));
            }
        }
    }

    /// Closes the connection to the chain server, and reports why.
    pub(super) fn abort_connection(&mut self, trouble: Trouble) {
        let jitter = self.jitter();
        self.actions.extend(self.connector.connection().map(Action::Disconnect));
        self.connector.end(self.now, jitter);
        self.session.phase = SessionPhase::Idle;
        self.set_service_trouble(Some(trouble));
    }

    /// Starts a link in the datagram protocol to the neighbour that the service introduced. Returns
    /// false if it is unsafe to send to that neighbour.
    pub(super) fn start_link(&mut self, part: Part, peer: PeerInfo) -> bool {
        let Some([tail, head]) = self.announced else { return false };
        let socket = peer.socket;
        let named = Endpoint { ip: socket.ip(), port: socket.port() };
        // A legacy server may name this node's own sockets, or any address that another client
        // announced.
        let is_usable = allow(AddressPolicy::Any, head.ip(), &named).is_ok();
        if socket == tail || socket == head {
            return false;
        }
        self.set_beyond(part, Beyond::Nodes);
        let obstacle = if self.link_options.requires_encryption {
            Some("this node requires encryption, which that node or the service does not support")
        } else if is_usable {
            self.key.is_weak_with(&peer.key.0).then_some("its X25519 key gives an all-zero secret")
        } else {
            Some(likely_cause(head.ip(), socket.ip()))
        };
        if let Some(cause) = obstacle {
            if !self.sides[part].is_up() {
                self.report_unreachable(part, &peer, cause);
            }
            return false;
        }
        let peer = Arc::new(peer);
        if let Some(link) = self.sides[part].datagram_link()
            && link.peer.socket == socket
            && (link.peer.key == peer.key || link.link_key.is_none() || peer.key.0.is_empty())
        {
            // A repeated introduction, perhaps with more details. An existing link keeps its key.
            link.peer = peer;
            return true;
        }
        // The service is authoritative: the new neighbour was introduced too, and is waiting.
        self.close_link(part, Loss::Replaced, None);
        // 0 stands for an unknown tag.
        let (now, local_tag) = (self.now, Tag((self.rng)() as u64 | 1));
        let link = PeerLink::new(peer, local_tag, &self.key, now);
        self.sides[part].start_link(NeighbourLink::Datagram(Box::new(link)), now);
        true
    }

    /// Marks a side as lost, under a random repair id that no other node knows.
    pub(super) fn mark_lost(&mut self, part: Part) {
        let id = LeaveId((self.rng)());
        self.release_link(part);
        self.sides[part].state = NodeSideState::Lost(id);
    }
}
