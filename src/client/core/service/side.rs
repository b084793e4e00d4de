//! What the service client knows of the node's head or tail, and what it makes of an introduction.

use super::{ServiceClient, ServiceEvent, stun::StunClient};
use crate::{
    base::{
        clock::Instant,
        ids::{Part, PartExt as _},
    },
    client::event::{LinkPath, PeerInfo},
    wire::v2::client::Beyond,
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
    pub(super) stun: StunClient,
    /// The `link` number of the latest update for this side.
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
    Lost,
}

impl ServiceSide {
    pub(super) fn new(port: u16) -> Self {
        Self {
            state: SideState::Joining,
            path: None,
            is_bypassed: false,
            is_rebound: false,
            stun: StunClient::new(port),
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
    pub(crate) fn handle_link_path(&mut self, part: Part, path: LinkPath) {
        self.sides[part].path = Some(path);
    }

    pub(crate) fn handle_link_bypass(&mut self, part: Part, is_bypassing: bool) {
        self.sides[part].is_bypassed = is_bypassing;
    }

    /// Starts the repair of a side whose link has ended.
    pub(crate) fn handle_link_closed(&mut self, part: Part) {
        self.handle_link_abandoned(part);
        self.discover_at = self.now;
        self.suspect_own_network();
    }

    /// Starts the repair of a side whose link could not be opened.
    pub(crate) fn handle_link_abandoned(&mut self, part: Part) {
        if self.sides[part].is_linked() {
            self.sides[part].enter(SideState::Lost);
        }
    }

    /// Checks on the session, because a link has fallen silent. If this node's address has changed,
    /// the session has failed too, and the neighbour is about to report this node.
    pub(crate) fn handle_link_silent(&mut self, path: LinkPath, was_dormant: bool) {
        self.session.ping_for_link(was_dormant, self.now);
        match path {
            LinkPath::Relayed => self.check_session(),
            LinkPath::Direct => self.note_direct_silence(),
        }
    }

    /// Checks on the instance now: a link that it may be relaying has fallen silent, or the system
    /// was suspended, and the instance's TCP may have backed off for as long.
    pub(crate) fn check_session(&mut self) {
        self.session.doubt_instance(self.now);
    }

    /// Passes on the neighbour that the service has named. A neighbour without ICE is a plain JSON
    /// client, which only a cluster below rules version 14 introduces.
    pub(super) fn introduce(&mut self, part: Part, peer: PeerInfo, has_ice: bool) {
        if has_ice {
            self.sides[part].state = SideState::Linked;
            self.emit(ServiceEvent::Introduced { part, peer });
        } else if !self.sides[part].is_up() {
            self.emit(ServiceEvent::Beyond { part, beyond: Beyond::Nodes });
            self.emit(ServiceEvent::Unusable { part, peer });
            self.mark_lost(part);
        }
    }

    pub(super) fn mark_lost(&mut self, part: Part) {
        self.sides[part].enter(SideState::Lost);
        self.emit(ServiceEvent::GivenUp { part });
    }

    pub(super) fn has_link(&self) -> bool {
        self.sides.iter().any(ServiceSide::is_up)
    }

    /// Returns the names of the sides whose links are relayed.
    pub(super) fn relayed_sides(&self) -> Vec<Part> {
        let is_relayed = |part: &Part| self.sides[*part].path == Some(LinkPath::Relayed);
        Part::BOTH.into_iter().filter(is_relayed).collect()
    }
}
