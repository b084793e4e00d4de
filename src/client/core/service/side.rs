//! What the service client knows of the node's head or tail, and what it makes of an introduction.

use std::time::Duration;

use super::{
    ServiceClient, ServiceEvent,
    connector::{Connector, STABLE_AFTER},
    stun::StunClient,
};
use crate::{
    base::{
        clock::Instant,
        ids::{Endpoint, Part, PartExt as _},
    },
    client::{
        core::network::likely_cause,
        event::{LinkInfo, LinkPath, PeerInfo},
    },
    wire::{AddressPolicy, allow, link::LeaveId, v2::client::Beyond},
};

/// One side of the node.
#[derive(Debug)]
pub(super) struct ServiceSide {
    pub(super) state: SideState,
    /// The path of the link, if it is up.
    path: Option<LinkPath>,
    /// Whether the link runs past the announced address, whose NAT mapping would then expire.
    is_bypassed: bool,
    /// Whether the socket has got another port since the side's state last changed.
    pub(super) is_rebound: bool,
    pub(super) beyond: Beyond,
    pub(super) stun: StunClient,
    /// The connection for legacy RECONNECT requests.
    pub(super) connector: Connector,
    /// The `link` number of the latest protocol 2 update for this side.
    pub(super) link_number: u64,
    /// Whether the current connection has yet to deliver an update for this side.
    pub(super) awaits_update: bool,
    /// The earliest time for the next LOST.
    pub(super) next_lost_at: Option<Instant>,
}

/// The state of a side, which determines its requests to the service; see [`super`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SideState {
    Joining,
    Linked,
    Lost(LeaveId),
}

impl ServiceSide {
    pub(super) fn new(port: u16) -> Self {
        Self {
            state: SideState::Joining,
            path: None,
            is_bypassed: false,
            is_rebound: false,
            beyond: Beyond::Nodes,
            stun: StunClient::new(port),
            connector: Connector::default(),
            link_number: 0,
            awaits_update: false,
            next_lost_at: None,
        }
    }

    /// Changes the state, and forgets the previous link.
    pub(super) fn enter(&mut self, state: SideState) {
        self.state = state;
        self.path = None;
        self.is_bypassed = false;
        self.is_rebound = false;
    }

    pub(super) fn is_linked(&self) -> bool {
        self.state == SideState::Linked
    }

    pub(super) fn is_up(&self) -> bool {
        self.path.is_some()
    }

    /// Returns whether STUN must keep the announced address fresh, because no link does, or must
    /// find the address of a new socket.
    pub(super) fn needs_discovery(&self) -> bool {
        !self.is_linked() || self.is_bypassed || self.is_rebound
    }
}

impl ServiceClient {
    pub(crate) fn handle_link_opened(&mut self, part: Part) {
        self.sides[part].enter(SideState::Linked);
    }

    /// Notes that a link has come up, or has changed its path.
    pub(crate) fn handle_link_path(&mut self, part: Part, info: LinkInfo) {
        let side = &mut self.sides[part];
        side.path = Some(info.path);
        // An unencrypted link works with the announced address only.
        if !info.is_encrypted {
            side.stun.stop();
        }
    }

    pub(crate) fn handle_link_bypass(&mut self, part: Part, is_bypassing: bool) {
        self.sides[part].is_bypassed = is_bypassing;
    }

    /// Starts the repair of a side whose link has ended.
    pub(crate) fn handle_link_closed(&mut self, part: Part, repair_id: LeaveId, lasted: Duration) {
        let side = &mut self.sides[part];
        // A node that joins anew needs no repair.
        if side.is_linked() {
            side.enter(SideState::Lost(repair_id));
        }
        // A neighbour that leaves right after joining may be an attacker causing churn, so only a
        // stable link resets the backoff.
        if lasted >= STABLE_AFTER {
            side.connector.reset();
        }
        self.discover_at = self.now;
        self.suspect_own_network();
    }

    /// Starts the repair of a side whose link could not be opened.
    pub(crate) fn handle_link_abandoned(&mut self, part: Part) {
        if self.sides[part].is_linked() {
            self.sides[part].enter(SideState::Lost(LeaveId((self.rng)())));
        }
    }

    /// Checks on the instance now: a link that it may be relaying has fallen silent, or the system
    /// was suspended, and the instance's TCP may have backed off for as long.
    pub(crate) fn check_session(&mut self) {
        self.session.doubt_instance(self.now);
    }

    /// Passes on the neighbour that the service has named. Returns false if it is unsafe to send
    /// to it.
    pub(super) fn introduce(&mut self, part: Part, peer: PeerInfo, has_ice: bool) -> bool {
        if !has_ice && !self.admit_unencrypted(part, &peer) {
            return false;
        }
        self.sides[part].state = SideState::Linked;
        self.emit(ServiceEvent::Introduced { part, peer, has_ice });
        true
    }

    /// A legacy server may name this node's own sockets, or any address that another client
    /// announced.
    fn admit_unencrypted(&mut self, part: Part, peer: &PeerInfo) -> bool {
        let Some([tail, head]) = self.announced else { return false };
        let socket = peer.socket;
        if socket == tail || socket == head {
            return false;
        }
        self.set_beyond(part, Beyond::Nodes);
        let named = Endpoint { ip: socket.ip(), port: socket.port() };
        let cause = if self.requires_encryption {
            "this node requires encryption, which that node or the service does not support"
        } else if allow(AddressPolicy::Any, head.ip(), &named).is_err() {
            likely_cause(head.ip(), socket.ip())
        } else {
            return true;
        };
        if !self.sides[part].is_up() {
            self.emit(ServiceEvent::Unusable { part, peer: peer.clone(), cause });
        }
        false
    }

    /// Marks a side as lost, under a random repair id that no other node knows.
    pub(super) fn mark_lost(&mut self, part: Part) {
        self.sides[part].enter(SideState::Lost(LeaveId((self.rng)())));
        self.emit(ServiceEvent::GivenUp { part });
    }

    pub(super) fn set_beyond(&mut self, part: Part, beyond: Beyond) {
        self.sides[part].beyond = beyond;
        self.emit(ServiceEvent::Beyond { part, beyond });
    }

    pub(super) fn has_link(&self) -> bool {
        self.sides.iter().any(ServiceSide::is_up)
    }

    /// Returns the names of the sides whose links are relayed.
    pub(super) fn relayed_sides(&self) -> Vec<&'static str> {
        let is_relayed = |part: &Part| self.sides[*part].path == Some(LinkPath::Relayed);
        Part::BOTH.into_iter().filter(is_relayed).map(Part::as_str).collect()
    }
}
