//! Chooses the member links that carry broadcasts, and agrees on them with the peers.
//!
//! In a small chain every pair has one. In a longer one each node picks a few random members, which
//! gives a graph whose diameter grows with the logarithm of the chain's length.

use std::time::Duration;

use super::{STABLE_AFTER, failures::FailureTable, signal::ShortcutWord};
use crate::{
    base::{
        backoff::Backoff,
        clock::Instant,
        ids::{MemberId, Part, PartExt as _},
        log::debug,
    },
    client::{
        core::{channel::LinkId, link::Links, network::NetworkView},
        event::LinkPath,
    },
};

/// The longest chain in which every pair has a link.
const MESH_MEMBERS_MAX: u64 = 8;

/// The shortcuts that a node picks in a longer chain, and all that it has. With three, a flood
/// reaches 30 members in 3 hops and 100 in 4 or 5; two would take one more.
const OWN_MAX: usize = 3;
const SHORTCUTS_MAX: usize = 8;

/// A newcomer asks for members once a neighbour link is up, or after this time.
const JOIN_DELAY: Duration = Duration::from_millis(500);

/// A question waits this long for a neighbour link that is being set up, which matters more.
const NEIGHBOUR_PRECEDENCE: Duration = Duration::from_secs(6);

/// The least time between two questions, which doubles with each round that had a failure.
const BACKOFF: Backoff = Backoff::from_millis(1000, 1_800_000);

/// The longest such time if the number of members is out of date. Failed shortcuts must not delay
/// that answer, because the mesh depends on it.
const COUNT_WAIT_MAX: Duration = Duration::from_secs(4);

/// The time between questions without a cause: in a chain whose next change may begin or end the
/// mesh, and in any other.
const REFRESH_INTERVAL: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(600)];

/// How long the members of an answer are tried.
const ANSWER_LASTS: Duration = Duration::from_secs(15);

/// After this many failures, a pair is taken to have no direct path for this long.
const FAILURES_MAX: u32 = 3;
const GIVEN_UP_FOR: Duration = Duration::from_secs(3600);

/// Whether a link is a shortcut, as one end sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShortcutState {
    None,
    Asking,
    /// This end has asked, and the peer has agreed.
    Own,
    Accepted,
    /// This end has refused or ended it, and the peer may not know yet.
    Ending,
}

impl ShortcutState {
    pub(super) fn is_agreed(self) -> bool {
        matches!(self, Self::Own | Self::Accepted)
    }

    fn is_own(self) -> bool {
        matches!(self, Self::Asking | Self::Own)
    }

    pub(super) fn takes_room(self) -> bool {
        self.is_own() || self.is_agreed()
    }

    pub(super) fn awaits_reply(self) -> bool {
        matches!(self, Self::Asking | Self::Ending)
    }

    pub(super) fn word(self) -> Option<ShortcutWord> {
        match self {
            Self::None => None,
            Self::Asking => Some(ShortcutWord::Ask),
            Self::Own | Self::Accepted => Some(ShortcutWord::Yes),
            Self::Ending => Some(ShortcutWord::No),
        }
    }

    /// Returns the state after the peer's word, and whether the peer needs a reply.
    fn after(self, word: Option<ShortcutWord>, has_room: bool) -> (Self, bool) {
        use ShortcutWord::{Ask, No, Yes};
        match (self, word) {
            (Self::None | Self::Ending, Some(Ask)) if has_room => (Self::Accepted, true),
            (Self::None | Self::Ending, Some(Ask)) | (Self::None, Some(Yes)) => {
                (Self::Ending, true)
            }
            (Self::Asking, Some(Ask | Yes)) => (Self::Own, word == Some(Ask)),
            (_, Some(Ask | Yes)) => (self, word == Some(Ask)),
            (_, Some(No)) => (Self::None, true),
            // The peer wrote this before the question reached it.
            (Self::Asking, None) => (self, false),
            (_, None) => (Self::None, false),
        }
    }
}

/// The search for members to have shortcuts with. A *round* lasts from one answer to the next.
#[derive(Debug, Default)]
pub(super) struct ShortcutSearch {
    /// The number of members, according to the last answer.
    members: u64,
    /// The members of that answer that have not been tried.
    candidates: Vec<MemberId>,
    asked_at: Option<Instant>,
    ask_at: Option<Instant>,
    /// The rounds in a row that had a failure, and whether the current one is among them.
    failed_rounds: u32,
    has_round_failed: bool,
    /// Whether a shortcut has ended, and has not been replaced yet.
    has_loss: bool,
    failures: FailureTable,
}

impl ShortcutSearch {
    pub(super) fn starting(now: Instant) -> Self {
        Self { ask_at: Some(now + JOIN_DELAY), ..Self::default() }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.ask_at
    }

    pub(super) fn note_loss(&mut self) {
        self.has_loss = true;
    }

    pub(super) fn note_failed_round(&mut self) {
        self.failed_rounds += u32::from(!std::mem::replace(&mut self.has_round_failed, true));
    }

    /// The cause may be here, so the next member is tried only in the next round.
    pub(super) fn record_failure(&mut self, member: MemberId, now: Instant) {
        self.candidates.clear();
        self.failures.record(member, now);
        self.note_failed_round();
    }

    pub(super) fn forget_failures_of(&mut self, member: MemberId) {
        self.failures.forget(member);
    }

    pub(super) fn forget_failures(&mut self) {
        self.has_loss |= self.failed_rounds > 0;
        self.failures = FailureTable::default();
        self.failed_rounds = 0;
    }

    fn is_near_mesh(&self) -> bool {
        self.members <= 3 * MESH_MEMBERS_MAX
    }

    /// Returns how many shortcuts this node picks.
    fn quota(&self) -> usize {
        if self.members <= MESH_MEMBERS_MAX { SHORTCUTS_MAX } else { OWN_MAX }
    }

    fn backoff(&self) -> Duration {
        BACKOFF.doubled(self.failed_rounds)
    }

    fn ask_soon(&mut self, now: Instant) {
        self.ask_after(self.backoff(), now);
    }

    /// Schedules a question for when `wait` has passed since the last question.
    fn ask_after(&mut self, wait: Duration, now: Instant) {
        let earliest = self.asked_at.map_or(now, |at| now.max(at + wait));
        self.ask_at = self.ask_at.map(|at| at.min(earliest));
    }
}

impl Links {
    /// Returns whether both ends have agreed that a link carries broadcasts, and it is direct.
    pub(in crate::client::core) fn is_shortcut(&self, id: LinkId) -> bool {
        self.table.get(id).is_some_and(|entry| {
            entry.member.as_ref().is_some_and(|state| state.shortcut.is_agreed())
                && entry.info().is_some_and(|info| info.path == LinkPath::Direct)
        })
    }

    /// Returns the number of members in the service's last answer, if there has been an answer.
    pub(in crate::client::core::link) fn member_count(&self) -> Option<usize> {
        usize::try_from(self.members.search.members).ok().filter(|count| *count > 0)
    }

    pub(in crate::client::core::link) fn ask_for_peers_soon(&mut self) {
        let search = &mut self.members.search;
        search.ask_after(search.backoff().min(COUNT_WAIT_MAX), self.now);
    }

    /// Returns whether the service is to be asked for random members now.
    pub(in crate::client::core) fn poll_peers_request(&mut self) -> bool {
        let now = self.now;
        let search = &mut self.members.search;
        let mut neighbours = Part::BOTH.into_iter().filter_map(|part| self.table.get(part.into()));
        let wait = match neighbours.all(|link| link.info().is_some()) {
            true => Duration::ZERO,
            false => NEIGHBOUR_PRECEDENCE,
        };
        let is_due = self.members.is_online && search.ask_at.is_some_and(|at| at + wait <= now);
        if is_due {
            // An answer replaces this time.
            let repeat_at = now + search.backoff().max(ANSWER_LASTS);
            search.asked_at = Some(now);
            search.ask_at = Some(repeat_at);
        }
        is_due
    }

    /// Takes some random members of the chain, and the number of all.
    pub(in crate::client::core) fn handle_peers(&mut self, peers: Vec<MemberId>, count: u64) {
        let jitter = 1.0 + f64::from((self.rng)() as u8) / 512.0;
        let search = &mut self.members.search;
        if !std::mem::take(&mut search.has_round_failed) {
            search.failed_rounds = 0;
        }
        // Two members are neighbours, even if they have not been introduced yet.
        let candidates = if count > 2 { peers } else { Vec::new() };
        search.members = count;
        search.candidates = candidates;
        search.has_loss = false;
        let interval = REFRESH_INTERVAL[usize::from(count <= 2 || !search.is_near_mesh())];
        let wait = interval.max(search.backoff()).mul_f64(jitter);
        search.ask_at = search.ask_at.map(|_| self.now + wait);

        let own = self.table.members().filter(|(_, state, _)| state.shortcut.is_own());
        for (index, (_, state, link)) in own.enumerate() {
            if index >= search.quota() {
                state.shortcut = ShortcutState::Ending;
            }
            if state.shortcut.awaits_reply() {
                link.describe_again();
            }
        }
    }

    /// Ends the shortcut to a member that has become a neighbour. The former one may need one.
    pub(in crate::client::core::link) fn handle_new_neighbour(&mut self, member: Option<MemberId>) {
        member.into_iter().for_each(|member| self.end_shortcut(member));
        if self.members.search.is_near_mesh() {
            self.members.search.ask_soon(self.now);
        }
    }

    /// Returns whether a member may have a shortcut that it asks for.
    pub(super) fn takes_shortcut(&mut self, member: MemberId) -> bool {
        self.count_shortcuts(ShortcutState::takes_room) < SHORTCUTS_MAX
            && !self.is_neighbour(member)
    }

    pub(super) fn handle_shortcut_word(&mut self, member: MemberId, word: Option<ShortcutWord>) {
        let has_room = self.takes_shortcut(member);
        let Some((state, link)) = self.table.member(member) else { return };
        let old = state.shortcut;
        let (new, needs_reply) = state.shortcut.after(word, has_room);
        state.shortcut = new;
        if needs_reply {
            link.describe_again();
        }
        if old.takes_room() && !new.takes_room() {
            debug!(?old, "the member has refused or ended the shortcut");
            self.members.search.note_loss();
            if old == ShortcutState::Asking {
                self.members.search.note_failed_round();
            }
        }
    }

    /// Ends the shortcuts that have turned out to be relayed, and asks for those that are missing.
    pub(super) fn drive_shortcuts(&mut self, network: &NetworkView<'_>) {
        let now = self.now;
        let relayed = self.table.members().filter(|(_, state, link)| {
            state.shortcut.takes_room()
                && link.path() == Some(LinkPath::Relayed)
                && now >= state.opened_at + STABLE_AFTER
        });
        for member in Vec::from_iter(relayed.map(|(member, ..)| member)) {
            self.members.search.record_failure(member, now);
            self.end_shortcut(member);
        }
        let search = &mut self.members.search;
        if search.asked_at.is_none_or(|at| now >= at + ANSWER_LASTS) {
            search.candidates.clear();
        }
        if !self.members.is_online || (search.candidates.is_empty() && !search.has_loss) {
            return;
        }
        while self.count_shortcuts(ShortcutState::is_own) < self.members.search.quota()
            && self.count_shortcuts(ShortcutState::takes_room) < SHORTCUTS_MAX
        {
            let search = &mut self.members.search;
            let Some(member) = search.candidates.pop() else {
                if search.has_loss {
                    search.ask_soon(now);
                }
                break;
            };
            self.ask_for_shortcut(member, network);
        }
        self.members.search.has_loss = false;
    }

    fn ask_for_shortcut(&mut self, member: MemberId, network: &NetworkView<'_>) {
        let wait = |failures| if failures < FAILURES_MAX { Duration::ZERO } else { GIVEN_UP_FOR };
        if self.is_neighbour(member)
            || self.members.own == Some(member)
            || self.members.search.failures.is_waiting(member, wait, self.now)
        {
            return;
        }
        if self.table.member(member).is_none() {
            self.open_member(member, None, network);
        }
        if let Some((state, link)) = self.table.member(member)
            && !state.shortcut.takes_room()
            && link.path() != Some(LinkPath::Relayed)
        {
            debug!(%member, "asking for a shortcut");
            state.shortcut = ShortcutState::Asking;
            link.describe_again();
            self.run_member(member, network);
        }
    }

    /// Leaves an ordinary link, which is closed unless it is used.
    fn end_shortcut(&mut self, member: MemberId) {
        if let Some((state, link)) = self.table.member(member)
            && state.shortcut.takes_room()
        {
            state.shortcut = ShortcutState::Ending;
            link.describe_again();
            self.members.search.note_loss();
        }
    }

    fn count_shortcuts(&mut self, is_counted: fn(ShortcutState) -> bool) -> usize {
        self.table.members().filter(|(_, state, _)| is_counted(state.shortcut)).count()
    }

    fn is_neighbour(&self, member: MemberId) -> bool {
        let mut links = Part::BOTH.into_iter().filter_map(|part| self.table.get(part.into()));
        links.any(|link| link.peer().id.parse() == Ok(member))
    }
}
