//! The node's links to other nodes. [`Links`] opens and closes them, passes each datagram to its
//! link, and reports their fate as [`LinkEvent`]s. It knows neither the chain's order nor what the
//! messages mean.
//!
//! - [`table`]: the links, by id and by remote address; [`spec`]: the socket and role of each.
//! - [`ice`]: finds a path to the peer, directly or through a [`turn`] relay.
//! - [`quic`]: carries encrypted messages over that path.
//! - [`member`]: when the node has such links to other members than its neighbours.
//! - [`channels`]: the interface for messages.

mod channels;
mod ice;
mod member;
pub(crate) mod quic;
pub(super) mod spec;
mod table;
pub(crate) mod turn;

use std::{collections::VecDeque, net::SocketAddr, sync::Arc};

use tracing::span::EnteredSpan;

use self::{
    ice::{DataLoad, IceLink},
    member::MemberLinkSet,
    quic::{IdentityKey, TransportOptions},
    spec::LinkSpec,
    table::{LinkEntry, LinkTable},
};
use super::{
    action::{Action, PipeEvent, PipeId, SocketId},
    channel::{LinkId, LinkRequest},
    keys::NodeKeys,
    network::NetworkView,
    random::RandomSource,
};
use crate::{
    base::{
        clock::Instant,
        ids::{Part, PartExt as _, Sides},
        log::{debug, info, info_span},
        network::IpNetwork,
    },
    client::event::{LinkInfo, LinkPath, Loss, Neighbour, PeerInfo},
    wire::v2::Secret,
};

/// What has happened to a neighbour link. Member links only appear in and vanish from `open_links`.
#[derive(Debug)]
pub(super) enum LinkEvent {
    /// It has begun to connect.
    Opened {
        id: LinkId,
    },
    Up {
        id: LinkId,
        peer: Arc<PeerInfo>,
        info: LinkInfo,
    },
    /// It has moved to another kind of path.
    Path {
        id: LinkId,
        info: LinkInfo,
    },
    /// Its traffic has stopped or resumed refreshing the NAT mapping of the announced address.
    Bypass {
        id: LinkId,
        is_bypassing: bool,
    },
    /// The peer has never answered. This may repeat.
    Unreachable {
        id: LinkId,
        peer: Arc<PeerInfo>,
        cause: String,
    },
    /// It has fallen silent, which may be the fault of its relay or of this node's own network.
    Silent {
        path: LinkPath,
        was_dormant: bool,
    },
    Closed {
        id: LinkId,
        end: LinkClosure,
    },
    /// It was given up before it came up, without a word to the peer.
    Abandoned {
        id: LinkId,
    },
}

/// How a link has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkClosure {
    pub(super) why: Loss,
    pub(super) was_up: bool,
    /// The peer's last acknowledgement of the messages for it alone, if its goodbye had one.
    pub(super) last_ack: Option<u32>,
}

/// All links of a node, and the key that they share.
pub(super) struct Links {
    table: LinkTable,
    members: MemberLinkSet,
    /// The number of links so far.
    opened: u64,
    /// Counts the calls of [`Self::transmit`].
    turns: usize,
    /// The key of the neighbour on each side that was given up without a word from it.
    unheard: Sides<Option<Secret>>,
    /// Whether the service has granted this node a grace.
    has_grace: bool,
    /// The most data that any link has had in this turn, to which the neighbour links react at its
    /// end. A message on any link may come to depend on the chain, and a failure that is found only
    /// then would delay the message a second time.
    chain_load: DataLoad,
    identity: IdentityKey,
    options: TransportOptions,
    excluded: Arc<[IpNetwork]>,
    now: Instant,
    /// The milliseconds since this process started, suspends included.
    uptime: u64,
    rng: RandomSource,
    actions: Vec<Action>,
    events: VecDeque<LinkEvent>,
}

impl Links {
    pub(super) fn new(
        keys: &NodeKeys,
        options: TransportOptions,
        excluded: Arc<[IpNetwork]>,
        has_member_links: bool,
        now: Instant,
        rng: RandomSource,
    ) -> Self {
        Self {
            table: LinkTable::default(),
            members: MemberLinkSet::new(has_member_links, now),
            opened: 0,
            turns: 0,
            unheard: Sides::default(),
            has_grace: false,
            chain_load: DataLoad::None,
            identity: IdentityKey::new(keys.seed),
            options,
            excluded,
            uptime: 0,
            now,
            rng,
            actions: Vec::new(),
            events: VecDeque::new(),
        }
    }

    /// Sets the time of the calls that follow.
    pub(super) fn set_time(&mut self, now: Instant, uptime: u64) {
        (self.now, self.uptime) = (now, uptime);
    }

    pub(super) fn poll_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }

    /// Takes the datagrams to send, and the operations on relays.
    pub(super) fn drain_actions(&mut self) -> impl Iterator<Item = Action> {
        self.actions.drain(..)
    }

    /// Takes the next message that a neighbour link has for the service.
    pub(super) fn poll_request(&mut self, id: LinkId) -> Option<LinkRequest> {
        self.table.ice(id)?.poll_request(
            self.identity.public(),
            self.uptime,
            false,
            self.now,
            |it| it.encode(),
        )
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        self.table
            .iter()
            .map(|entry| entry.link.poll_timeout(Some(self.now)))
            .chain(self.members.deadlines())
    }

    /// Returns how a link runs, if it is up.
    pub(super) fn info(&self, id: LinkId) -> Option<LinkInfo> {
        self.table.get(id)?.info()
    }

    pub(super) fn peer(&self, id: LinkId) -> Neighbour {
        let Some(entry) = self.table.get(id) else { return Neighbour::Missing };
        let peer = Arc::clone(entry.peer());
        match entry.link.round_trip() {
            Some(round_trip) => Neighbour::Up { peer, round_trip },
            None => Neighbour::Greeted { peer },
        }
    }

    /// Handles another introduction of the same peer, which `is_new` if it has a new number.
    pub(super) fn reintroduce(&mut self, id: LinkId, is_new: bool) {
        self.table.ice(id).into_iter().for_each(|link| link.reintroduce(is_new, self.now));
    }

    /// Checks on the peer now, because the service suggests that it is gone.
    pub(super) fn suspect(&mut self, id: LinkId) {
        self.table.ice(id).into_iter().for_each(|link| link.suspect(self.now));
    }

    /// Ends a link unless its peer answers at once, because the service has seen its session close.
    pub(super) fn handle_closed_session(&mut self, id: LinkId) {
        self.table.ice(id).into_iter().for_each(|link| link.handle_closed_session(self.now));
    }

    /// Sets whether this node has a grace, for the links that are opened from now on.
    pub(super) fn set_grace(&mut self, has_grace: bool) {
        self.has_grace = has_grace;
    }

    /// Has dormant neighbour links check their peers, as they do beside a busy link.
    pub(super) fn rouse_neighbour_links(&mut self) {
        self.chain_load = DataLoad::Busy;
    }

    /// Returns whether the node has no neighbour link that is awake.
    pub(super) fn is_dormant(&self) -> bool {
        let mut links = Part::BOTH.into_iter().filter_map(|part| self.table.get(part.into()));
        links.all(|it| it.link.is_dormant())
    }

    /// Takes the answer to [`LinkEvent::Silent`] of a relayed link.
    pub(super) fn handle_instance_alive(&mut self) {
        self.table.ice_links().for_each(|(_, link)| link.blame_peer());
    }

    /// Notes that the node has a new session, perhaps with another instance.
    pub(super) fn handle_new_session(&mut self) {
        self.table.ice_links().for_each(|(_, link)| link.handle_new_session(self.now));
    }

    /// Passes a datagram to the link that it belongs to.
    pub(super) fn handle_datagram(&mut self, socket: SocketId, from: SocketAddr, bytes: &[u8]) {
        self.table.dispatch(socket, from, bytes, self.now);
    }

    pub(super) fn handle_relay_bytes(&mut self, channel: u64, bytes: &[u8]) {
        self.table
            .ice_links()
            .for_each(|(_, link)| link.handle_relay_bytes(channel, bytes, self.now));
    }

    pub(super) fn handle_relay_closed(&mut self, channel: u64, why: &str) {
        self.table.ice_links().for_each(|(_, link)| link.handle_relay_closed(channel, why));
    }

    pub(super) fn handle_pipe_event(&mut self, id: PipeId, event: &PipeEvent<'_>) {
        self.table.ice_links().for_each(|(_, link)| link.handle_pipe_event(id, event, self.now));
    }

    /// Runs the connectivity checks and the handshakes, by which links come up.
    pub(super) fn advance(&mut self, network: &NetworkView<'_>) {
        self.observe_network(network);
        let due = self.table.ice_links().filter(|(_, link)| !link.is_resting(self.now));
        for spec in Vec::from_iter(due.map(|(spec, _)| spec)) {
            let _span = span(spec.id);
            self.advance_ice(spec, network);
        }
    }

    /// Sends what is due on each link, and closes those that have ended or timed out.
    pub(super) fn transmit(&mut self, network: &NetworkView<'_>) {
        // An overloaded uplink drops the last packets of a burst. The links take turns to be first,
        // so that the loss is shared, and shows as the uplink's fault instead of a few peers'.
        let mut specs = self.table.specs();
        self.turns = self.turns.wrapping_add(1);
        let first = self.turns.checked_rem(specs.len()).unwrap_or(0);
        specs.rotate_left(first);
        for spec in specs {
            let is_idle = self.table.ice(spec.id).is_some_and(|link| link.is_idle());
            // A span costs more than the turn of an idle link.
            let _span = (!is_idle).then(|| span(spec.id));
            self.transmit_ice(spec.id);
        }
        self.drive_members(network);
        self.run_roused_links(network);
    }

    /// Gives the links that were roused during this turn another turn, at their new pace.
    fn run_roused_links(&mut self, network: &NetworkView<'_>) {
        let load = std::mem::replace(&mut self.chain_load, DataLoad::None);
        for part in Part::BOTH {
            match (self.table.ice(part.into()), load) {
                (Some(link), DataLoad::Light) => link.watch(self.now),
                (Some(link), DataLoad::Busy) => link.rouse(self.now),
                (None, _) | (_, DataLoad::None) => {}
            }
        }
        let roused = self.table.ice_links().filter(|(_, link)| link.is_roused(self.now));
        for spec in Vec::from_iter(roused.map(|(spec, _)| spec)) {
            let _span = span(spec.id);
            self.advance_ice(spec, network);
            self.transmit_ice(spec.id);
        }
    }

    /// Closes a link. The peer is notified in case it is alive, so that both request a repair.
    pub(super) fn close(&mut self, id: LinkId, why: Loss) {
        self.end(id, why, None);
    }

    /// Drops a link that is not up.
    pub(super) fn abandon(&mut self, id: LinkId) {
        self.remove(id);
        self.events.push_back(LinkEvent::Abandoned { id });
    }

    /// Drops a link that is not up, because the service has ended it. A peer that may not send to
    /// our address rejects the link before our own timeout, so this is the only chance to report
    /// it. `is_member` if the peer has stayed in the chain.
    pub(super) fn withdraw(&mut self, id: LinkId, is_member: bool) {
        let report = self.table.get(id).filter(|_| is_member).map(|entry| {
            let peer = Arc::clone(entry.peer());
            LinkEvent::Unreachable { id, peer, cause: entry.link.likely_cause() }
        });
        self.abandon(id);
        self.events.extend(report);
    }

    /// Tells all peers that this node is leaving.
    pub(super) fn announce_leave(&mut self) {
        self.table.ice_links().for_each(|(_, link)| link.close(self.now, &mut self.actions));
    }

    /// Returns whether no peer needs another copy of [`Self::announce_leave`].
    pub(super) fn is_leave_answered(&mut self) -> bool {
        let mut transports = self.table.ice_links().filter_map(|(_, it)| it.transport.as_mut());
        transports.all(|it| it.is_closed_by_peer())
    }

    /// Frees the links' allocations and pipes, because the node ends.
    pub(super) fn release_paths(&mut self) {
        self.table
            .ice_links()
            .for_each(|(_, link)| link.release_paths(self.now, &mut self.actions));
    }

    fn insert(&mut self, spec: LinkSpec, link: Box<IceLink>) {
        let entry =
            LinkEntry { spec, serial: self.opened, opened_at: self.now, link, member: None };
        self.opened += 1;
        debug!(link = %spec.id, peer = %entry.peer(), role = ?spec.role, "connecting");
        self.table.insert(entry);
        if spec.member().is_none() {
            self.rouse_neighbour_links();
            self.events.push_back(LinkEvent::Opened { id: spec.id });
        }
    }

    /// Removes a link, and frees its allocations and its pipe.
    fn remove(&mut self, id: LinkId) {
        if let Some(LinkEntry { mut link, .. }) = self.table.remove(id) {
            link.release_paths(self.now, &mut self.actions);
        }
    }

    fn report_up(&mut self, id: LinkId) {
        let Some(link) = self.table.get(id) else { return };
        let (peer, Some(info)) = (Arc::clone(link.peer()), link.info()) else { return };
        info!(link = %id, %peer, %info, after = ?(self.now - link.opened_at), "the link is up");
        self.handle_new_neighbour(peer.id.parse().ok());
        self.events.push_back(LinkEvent::Up { id, peer, info });
    }

    /// Closes a link, with the acknowledgement that the peer has sent last.
    fn end(&mut self, id: LinkId, why: Loss, last_ack: Option<u32>) {
        if let LinkId::Member(member) = id {
            return self.end_member(member, why);
        }
        let Some(link) = self.table.ice(id) else { return };
        let was_up = link.path().is_some();
        info!(link = %id, peer = %link.peer, %why, was_up, "the link has ended");
        if !matches!(why, Loss::Left | Loss::Restarted) {
            link.close(self.now, &mut self.actions);
        }
        self.remove(id);
        self.rouse_neighbour_links();
        self.events.push_back(LinkEvent::Closed { id, end: LinkClosure { why, was_up, last_ack } });
    }
}

/// Names the link in the log events of the layers below.
fn span(id: LinkId) -> EnteredSpan {
    info_span!("link", %id).entered()
}
