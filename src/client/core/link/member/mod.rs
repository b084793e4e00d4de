//! Links to members other than the neighbours. They are the same encrypted links, between the two
//! head sockets. This file decides when one begins and ends.
//!
//! - [`pairing`]: matches the attempts of the two ends, by their [`signal`]s.
//! - [`requests`]: paces what the links send to the service.
//! - [`shortcuts`]: the links that a node opens by itself, for broadcasts.
//! - [`failures`]: the members that must wait for another attempt.

mod failures;
mod pairing;
mod requests;
mod shortcuts;
mod signal;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use self::{
    failures::FailureTable,
    requests::RequestPacer,
    shortcuts::{ShortcutSearch, ShortcutState},
    signal::AttemptId,
};
use super::{
    Links,
    ice::{IceLink, UNKNOWN_ADDRESS},
    spec::{LinkRole, LinkSpec},
};
use crate::{
    base::{
        backoff::Backoff,
        clock::Instant,
        ids::{MemberId, Part, PartExt as _},
        log::debug,
    },
    client::{
        core::{channel::LinkId, network::NetworkView},
        event::{Loss, PeerInfo},
    },
};

/// The member links of a node, whether or not they are up.
const LINKS_MAX: usize = 256;

/// The wanted links that a node sets up at once. Further ones wait for [`QUEUE_TIMEOUT`].
const OWN_ATTEMPTS_MAX: usize = 32;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// A link that is no shortcut is closed after this time without a message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The same between two nodes with a grace, which save data. The link's heartbeats cost less in
/// this time than opening it again would.
const DORMANT_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// A link that has carried a message within this time does not make room for another.
const IN_USE_FOR: Duration = Duration::from_secs(5);

/// The end of a link that has lasted this long is no failure.
const STABLE_AFTER: Duration = Duration::from_secs(15);

/// The first and the longest wait after a wanted link has failed.
const BACKOFF: Backoff = Backoff::from_millis(4000, 128_000);

/// What a member link has beyond a neighbour link.
#[derive(Debug)]
pub(super) struct MemberState {
    attempt: AttemptId,
    /// The peer's attempt, from its first signal on.
    peer_attempt: Option<AttemptId>,
    /// Whether this end has made the offer.
    is_own: bool,
    opened_at: Instant,
    wanted_at: Option<Instant>,
    shortcut: ShortcutState,
}

impl MemberState {
    /// Returns when either end last had a message for the other.
    fn used_at(&self, link: &IceLink) -> Instant {
        self.wanted_at.max(link.used_at()).unwrap_or(self.opened_at)
    }
}

/// What the member links of a node share.
#[derive(Debug)]
pub(super) struct MemberLinkSet {
    is_enabled: bool,
    links_max: usize,
    /// This node's id in its latest session.
    own: Option<MemberId>,
    /// Whether it has a session now, so that signals pass.
    is_online: bool,
    /// The head socket's port and announced address.
    address: Option<(u16, SocketAddr)>,
    next_attempt: AttemptId,
    /// The wanted members whose links have yet to be opened or woken, and when each was wanted.
    queue: BTreeMap<MemberId, Instant>,
    failures: FailureTable,
    /// The attempts that have yet to be told that they are refused.
    refusals: BTreeMap<MemberId, AttemptId>,
    pacer: RequestPacer,
    search: ShortcutSearch,
}

impl MemberLinkSet {
    pub(super) fn new(is_enabled: bool, now: Instant) -> Self {
        Self {
            is_enabled,
            links_max: LINKS_MAX,
            own: None,
            is_online: false,
            address: None,
            next_attempt: AttemptId::first(0),
            queue: BTreeMap::new(),
            failures: FailureTable::default(),
            refusals: BTreeMap::new(),
            pacer: RequestPacer::new(now),
            search: ShortcutSearch::default(),
        }
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.pacer.poll_timeout(), self.search.poll_timeout()]
    }

    /// Lets every member be tried again, because the cause of the failures may have been here.
    fn forget_failures(&mut self) {
        self.failures = FailureTable::default();
        self.search.forget_failures();
    }
}

impl Links {
    /// Asks for a link to a member, or keeps it in use. Returns whether a first attempt is under
    /// way, which is worth waiting for.
    pub(in crate::client::core) fn want(&mut self, member: MemberId) -> bool {
        let now = self.now;
        let members = &mut self.members;
        let is_first = !members.failures.contains(member);
        if let Some((state, link)) = self.table.member(member) {
            state.wanted_at = Some(now);
            link.allow_relay(now);
            link.watch(now);
            if link.is_idle() {
                members.queue.insert(member, now);
            }
            return is_first && link.path().is_none();
        }
        let may_open = members.is_online
            && members.own != Some(member)
            && !members.failures.is_waiting(member, backoff, now)
            && (members.queue.len() < LINKS_MAX || members.queue.contains_key(&member));
        if may_open {
            members.queue.insert(member, now);
        }
        is_first && may_open
    }

    /// Lets the next [`Self::want`] start afresh, because a member has shown that it is back. Its
    /// backoff ends, and an offer that it has left unanswered for a second is dropped.
    pub(in crate::client::core) fn end_backoff(&mut self, member: MemberId) {
        if let Some((state, _)) = self.table.member(member)
            && state.peer_attempt.is_none()
            && state.opened_at + Duration::from_secs(1) <= self.now
        {
            self.drop_member(member, "it was absent during the offer");
        }
        self.members.failures.forget(member);
    }

    /// Takes the id of a new session.
    pub(in crate::client::core) fn set_id(&mut self, id: MemberId) {
        let id = self.members.is_enabled.then_some(id);
        self.members.is_online = id.is_some();
        if self.members.own != id {
            // The peers know this node by its former id.
            self.close_member_links();
            self.members.own = id;
            self.members.next_attempt = AttemptId::first((self.rng)() as u64);
            self.members.search = ShortcutSearch::starting(self.now);
        }
        self.members.forget_failures();
    }

    /// Has every member link find out now whether it still works.
    pub(in crate::client::core) fn wake_member_links(&mut self) {
        for (_, _, link) in self.table.members() {
            link.wake(self.now);
        }
    }

    /// Closes every link to a member that was removed.
    pub(in crate::client::core) fn close_all_to(&mut self, member: MemberId) {
        self.members.queue.remove(&member);
        self.drop_member(member, "it was removed");
        for id in Part::BOTH.map(LinkId::from) {
            if self.table.get(id).is_some_and(|link| link.peer().id.parse() == Ok(member)) {
                self.close(id, Loss::Left);
            }
        }
    }

    pub(in crate::client::core) fn close_member_links(&mut self) {
        for member in Vec::from_iter(self.table.members().map(|(member, ..)| member)) {
            self.drop_member(member, "this node has left");
        }
    }

    /// Follows the session, and the address of the head socket.
    pub(super) fn observe_network(&mut self, network: &NetworkView<'_>) {
        self.members.is_online &= network.is_welcomed;
        let head = network.sockets[Part::Head];
        if let Some(address) = head.address.map(|address| (head.port, address))
            && self.members.address.replace(address).is_some_and(|old| old != address)
        {
            self.wake_member_links();
            self.members.forget_failures();
        }
    }

    /// Closes the links that are idle, and opens those that are due.
    pub(super) fn drive_members(&mut self, network: &NetworkView<'_>) {
        let now = self.now;
        let idle = self.table.members().filter(|(_, state, link)| {
            let timeout = if link.saves_data() { DORMANT_TIMEOUT } else { IDLE_TIMEOUT };
            !state.shortcut.is_agreed() && now >= state.used_at(link) + timeout
        });
        for member in Vec::from_iter(idle.map(|(member, ..)| member)) {
            self.drop_member(member, "it is idle");
        }
        self.drive_queue(network);
        self.drive_shortcuts(network);
    }

    fn drive_queue(&mut self, network: &NetworkView<'_>) {
        if self.members.queue.is_empty() {
            return;
        }
        let mut room = OWN_ATTEMPTS_MAX.saturating_sub(self.attempts(true));
        for (member, wanted_at) in std::mem::take(&mut self.members.queue) {
            if self.table.member(member).is_none() {
                if self.now >= wanted_at + QUEUE_TIMEOUT {
                    continue;
                } else if room == 0 {
                    self.members.queue.insert(member, wanted_at);
                    continue;
                }
                room -= 1;
                self.open_member(member, None, network);
            }
            if let Some((state, link)) = self.table.member(member) {
                state.wanted_at = state.wanted_at.max(Some(wanted_at));
                link.allow_relay(self.now);
                self.run_member(member, network);
            } else {
                self.members.failures.record(member, self.now);
            }
        }
    }

    /// Counts the links that are not up yet, of those that this end has offered or of the others.
    fn attempts(&mut self, is_own: bool) -> usize {
        let links = self.table.members();
        links.filter(|(_, state, link)| state.is_own == is_own && link.path().is_none()).count()
    }

    /// Adds a link if there is room, in answer to an `offer` or as one.
    fn open_member(
        &mut self,
        member: MemberId,
        offer: Option<AttemptId>,
        network: &NetworkView<'_>,
    ) {
        let Some(own) = self.members.own.filter(|_| self.members.is_online) else { return };
        if !self.make_room() {
            return debug!(%member, "there is no room for another link");
        }
        let role = if own < member { LinkRole::Initiator } else { LinkRole::Responder };
        let spec = LinkSpec { id: LinkId::Member(member), socket: Part::Head, role };
        let peer = PeerInfo { id: member.to_string(), ..PeerInfo::from(UNKNOWN_ADDRESS) };
        let credentials = self.new_credentials();
        self.insert_ice(spec, Arc::new(peer), credentials, network);
        let state = MemberState {
            attempt: self.members.next_attempt.take_next(),
            peer_attempt: offer,
            is_own: offer.is_none(),
            opened_at: self.now,
            wanted_at: None,
            shortcut: ShortcutState::None,
        };
        self.table.set_member(member, state);
    }

    /// Gives a link the turn that it has missed, because it was opened or woken during this one.
    fn run_member(&mut self, member: MemberId, network: &NetworkView<'_>) {
        let Some(spec) = self.table.spec(LinkId::Member(member)) else { return };
        let _span = super::span(spec.id);
        self.advance_ice(spec, network);
        self.transmit_ice(spec.id);
    }

    /// Closes the idlest link if the table is full. Returns whether another fits.
    fn make_room(&mut self) -> bool {
        if self.table.members().count() < self.members.links_max {
            return true;
        }
        let ordinary = self.table.members().filter(|(_, state, _)| !state.shortcut.is_agreed());
        let idlest = ordinary.map(|(member, state, link)| (state.used_at(link), member)).min();
        let idlest = idlest.filter(|(used_at, _)| self.now >= *used_at + IN_USE_FOR);
        let Some((_, member)) = idlest else { return false };
        self.drop_member(member, "another needs room");
        true
    }

    /// Handles the end of a link that this node has not chosen to close.
    pub(super) fn end_member(&mut self, member: MemberId, why: Loss) {
        let now = self.now;
        let Some((state, link)) = self.table.member(member) else { return };
        if link.path().is_some() && now >= state.opened_at + STABLE_AFTER {
            self.members.failures.forget(member);
            self.members.search.forget_failures_of(member);
        } else if why != Loss::Restarted {
            if state.wanted_at.is_some() {
                self.members.failures.record(member, now);
            }
            if state.shortcut.takes_room() {
                self.members.search.record_failure(member, now);
            }
        }
        self.drop_member(member, &why.to_string());
    }

    fn drop_member(&mut self, member: MemberId, why: &str) {
        let Some((state, link)) = self.table.member(member) else { return };
        debug!(link = %member, why, was_up = link.path().is_some(), "the member link has ended");
        if state.shortcut.takes_room() {
            self.members.search.note_loss();
        }
        link.close(self.now, &mut self.actions);
        self.remove(LinkId::Member(member));
    }
}

#[cfg(test)]
impl Links {
    pub(in crate::client::core) fn set_member_links_max(&mut self, count: usize) {
        self.members.links_max = count;
    }

    /// Counts the member links, whether or not they are up.
    pub(in crate::client::core) fn count_member_links(&mut self) -> usize {
        self.table.members().count()
    }
}

fn backoff(failures: u32) -> Duration {
    BACKOFF.doubled(failures - 1)
}
