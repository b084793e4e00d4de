//! Reads the member list and the room's state from the service (`proto-docs/protocol/members.md`).
//!
//! A node that watches keeps a copy of the list, and answers queries from it. Any other reads the
//! pages for each round of queries, and keeps nothing. Whether the room is closed is never pushed,
//! so both kinds of node request a page to learn that.

mod list;
mod state;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub(super) use self::state::StatePart;
use self::{list::MemberList, state::StateCopy};
use crate::{
    base::{
        clock::Instant, departure::DepartureReason, ids::MemberId, limits::MEMBER_PAGE_MAX,
        room::RoomError, sanitise::plain,
    },
    client::{
        core::action::{MemberAnswer, MemberQueryId, MemberQueryResult},
        members::{Departure, Member, MembersError, QUERY_TIMEOUT, RoomState},
        node_event::NodeEvent,
    },
    wire::members::{ListedMember, PageEnd, PageRefusal, PageRequest},
};

/// The delay after a temporary refusal.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// How often a node that watches asks whether the list has been switched on.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The longest ping interval of a node that watches. A frozen instance pushes no changes, and only
/// a ping reveals that.
const WATCH_PING_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberQueryKind {
    Host,
    Members,
    State,
    Closed,
}

/// How far the list has been read on the current connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadPhase {
    /// Nothing is requested, and will not be before this time.
    Idle(Option<Instant>),
    /// The next page is to be requested.
    PageDue,
    Reading,
    /// A subscriber's list is complete, and changes are pushed.
    Current,
}

#[derive(Debug)]
struct PendingQuery {
    id: MemberQueryId,
    kind: MemberQueryKind,
    deadline: Instant,
    /// Whether the pages being read were requested after it, and so are recent enough.
    is_in_round: bool,
    /// Whether the room is closed, according to one of those pages.
    is_closed: Option<bool>,
}

impl PendingQuery {
    fn awaits_closed(&self) -> bool {
        self.kind == MemberQueryKind::Closed && self.is_closed.is_none()
    }
}

/// The state of reading the member list.
#[derive(Debug)]
pub(super) struct MemberTracker {
    is_watching: bool,
    /// Whether the application has asked for the events about the state and about updates.
    reports_room: bool,
    /// Whether it has asked for the events about members that are away and back.
    reports_away: bool,
    phase: ReadPhase,
    /// Whether the first request has gone out with CONNECT, and is to be answered after WELCOME.
    is_asked_ahead: bool,
    /// Whether the pages being read are to list members, and not only the host.
    lists_members: bool,
    /// A subscriber that does not report the room asks for the state from its first query on.
    reads_state: bool,
    /// Whether it has just begun to, so that the end of a page may come before the state.
    awaits_state: bool,
    /// Whether the instance says if the room is closed. A subscriber asks that in its first
    /// request, because it could not tell a later answer without it from a pushed page.
    tells_closed: bool,
    list: MemberList,
    state: StateCopy,
    /// Why a subscription is impossible at present, and whether the application knows.
    failure: Option<(MembersError, bool)>,
    queries: Vec<PendingQuery>,
    last_query: MemberQueryId,
    answers: Vec<(MemberQueryId, MemberQueryResult)>,
}

impl MemberTracker {
    pub(super) fn new(is_watching: bool, reports_room: bool, reports_away: bool) -> Self {
        Self {
            is_watching,
            reports_room,
            reports_away,
            phase: ReadPhase::Idle(None),
            is_asked_ahead: false,
            lists_members: false,
            reads_state: reports_room,
            awaits_state: false,
            tells_closed: false,
            list: MemberList::default(),
            state: StateCopy::default(),
            failure: None,
            queries: Vec::new(),
            last_query: MemberQueryId::default(),
            answers: Vec::new(),
        }
    }

    /// Starts a query, which [`Self::take_answers`] ends.
    pub(super) fn query(&mut self, kind: MemberQueryKind, now: Instant) -> MemberQueryId {
        self.last_query.0 += 1;
        let id = self.last_query;
        let deadline = now + QUERY_TIMEOUT;
        self.queries.push(PendingQuery { id, kind, deadline, is_in_round: false, is_closed: None });
        id
    }

    /// A new connection has begun, on which the list is read from its start.
    pub(super) fn handle_hello(&mut self) {
        self.phase = ReadPhase::Idle(None);
        self.tells_closed = false;
        self.list.forget_own_data();
        self.state.handle_hello();
    }

    /// Returns the request that a subscriber sends with its first CONNECT, to save a round trip.
    pub(super) fn ask_ahead(&mut self) -> Option<PageRequest> {
        self.is_asked_ahead = self.is_watching;
        self.is_watching.then(|| {
            self.begin_round();
            self.page_request()
        })
    }

    pub(super) fn handle_welcome(&mut self) {
        if std::mem::take(&mut self.is_asked_ahead) {
            self.phase = ReadPhase::Reading;
        }
    }

    pub(super) fn handle_state(&mut self, part: Result<StatePart<'_>, RoomError>) {
        self.awaits_state &= part.as_ref().is_ok_and(|part| part.has_more);
        self.state.handle_part(part);
    }

    pub(super) fn handle_own_write(&mut self, state: RoomState) {
        self.state.advance(state);
    }

    pub(super) fn handle_own_data(&mut self, id: MemberId, data: String) {
        self.list.set_own_data(id, data);
    }

    pub(super) fn handle_own_removal(&mut self, removed: MemberId) {
        self.list.expel(removed);
    }

    fn expects_page(&self) -> bool {
        matches!(self.phase, ReadPhase::Reading | ReadPhase::Current)
    }

    pub(super) fn handle_member(&mut self, listed: &ListedMember<'_>) {
        let member = Member {
            id: listed.node,
            name: plain(listed.name),
            data: listed.data.into(),
            key: listed.signing,
            user: listed.user.map(plain),
            grants: listed.grants(),
            is_away: listed.away,
        };
        self.change_list(|list| list.insert(listed.rank, member));
    }

    pub(super) fn handle_left(&mut self, rank: u64, why: Option<DepartureReason>) {
        self.change_list(|list| list.remove(rank, why));
    }

    fn change_list(&mut self, change: impl FnOnce(&mut MemberList)) {
        if self.expects_page() {
            change(&mut self.list);
            // Within a pushed page, the list and the host may disagree.
            self.phase = ReadPhase::Reading;
        }
    }

    pub(super) fn handle_end(&mut self, end: PageEnd, now: Instant) {
        self.is_asked_ahead = false;
        if !self.expects_page() {
            return;
        }
        self.failure = None;
        if end.closed.is_some() {
            self.tells_closed = true;
            let asked = self.queries.iter_mut().filter(|query| query.is_in_round);
            asked.for_each(|query| query.is_closed = end.closed);
        }
        // The last host's LEFT, with its reason, is in the page that the instance pushes next.
        if self.is_watching && !end.has_more && self.list.is_behind(end) {
            self.phase = ReadPhase::Reading;
            return;
        }
        self.list.end_page(end);
        if end.has_more && self.lists_members {
            self.phase = ReadPhase::PageDue;
            // A long list may take longer than the timeout.
            self.queries.iter_mut().for_each(|query| query.deadline = now + QUERY_TIMEOUT);
        } else if self.is_watching {
            self.phase = ReadPhase::Current;
        } else {
            self.answer(|query| query.is_in_round);
            // There is no host only while this node has yet to answer a probe.
            self.phase = ReadPhase::Idle(end.host.is_none().then(|| now + RETRY_DELAY));
            self.list = MemberList::default();
        }
    }

    pub(super) fn handle_refusal(&mut self, why: PageRefusal, now: Instant) {
        self.is_asked_ahead = false;
        if !self.expects_page() {
            return;
        }
        let (failure, delay) = match why {
            PageRefusal::Off => (Some(MembersError::Disabled), RECHECK_INTERVAL),
            PageRefusal::Lagged | PageRefusal::NotJoined | PageRefusal::Unavailable => {
                (None, RETRY_DELAY)
            }
        };
        self.phase = ReadPhase::Idle(Some(now + delay));
        match failure {
            Some(error) => self.fail(error),
            None => self.failure = None,
        }
    }

    fn fail(&mut self, error: MembersError) {
        self.answers.extend(self.queries.drain(..).map(|query| (query.id, Err(error))));
        if self.failure.is_none_or(|(known, _)| known != error) {
            self.failure = Some((error, false));
            self.list.forget_host();
        }
    }

    /// Answers the queries that `is_due` selects, if there is a host.
    fn answer(&mut self, is_due: impl Fn(&PendingQuery) -> bool) {
        let Some(host) = self.list.host() else { return };
        for query in self.queries.extract_if(.., |query| is_due(query)) {
            let members = match query.kind {
                MemberQueryKind::Host | MemberQueryKind::State | MemberQueryKind::Closed => {
                    Vec::new()
                }
                MemberQueryKind::Members => self.list.members().cloned().collect(),
            };
            let (state, is_closed) = (self.state.get(), query.is_closed);
            self.answers.push((query.id, Ok(MemberAnswer { host, members, state, is_closed })));
        }
    }

    pub(super) fn take_answers(&mut self) -> Vec<(MemberQueryId, MemberQueryResult)> {
        std::mem::take(&mut self.answers)
    }

    /// Ends the queries that can be ended, and returns the request that is due. `is_established` is
    /// the session's state.
    pub(super) fn poll_request(
        &mut self,
        is_established: bool,
        now: Instant,
    ) -> Option<PageRequest> {
        if !self.is_watching && self.queries.is_empty() && self.answers.is_empty() {
            return None;
        }
        if !is_established {
            self.phase = ReadPhase::Idle(None);
        } else if self.phase == ReadPhase::Current {
            self.answer_from_copy();
        }
        let expired = self.queries.extract_if(.., |query| query.deadline <= now);
        self.answers.extend(expired.map(|query| (query.id, Err(MembersError::Unavailable))));
        if !is_established {
            return None;
        }
        match self.phase {
            ReadPhase::Idle(retry_at) if self.is_round_due(retry_at, now) => self.begin_round(),
            ReadPhase::PageDue => {}
            ReadPhase::Idle(_) | ReadPhase::Reading | ReadPhase::Current => return None,
        }
        self.phase = ReadPhase::Reading;
        Some(self.page_request())
    }

    fn page_request(&self) -> PageRequest {
        let limit = if self.lists_members { MEMBER_PAGE_MAX } else { 0 };
        let from = self.list.cursor();
        let watch = self.is_watching;
        let state = self.reads_state && (watch || from == 0);
        let closed = (watch && from == 0) || self.is_closed_asked();
        PageRequest { from, limit, watch, current: self.lists_members, state, closed }
    }

    fn answer_from_copy(&mut self) {
        if !self.reads_state && self.is_state_asked() {
            self.reads_state = true;
            self.awaits_state = true;
            self.phase = ReadPhase::PageDue;
        }
        // One such request at a time, so that no query takes the answer to an earlier one.
        if self.tells_closed && !self.is_closed_asked() {
            for query in self.queries.iter_mut().filter(|query| query.awaits_closed()) {
                query.is_in_round = true;
                self.phase = ReadPhase::PageDue;
            }
        }
        let (awaits_state, tells_closed) = (self.awaits_state, self.tells_closed);
        self.answer(|query| match query.kind {
            MemberQueryKind::Host | MemberQueryKind::Members => true,
            MemberQueryKind::State => !awaits_state,
            MemberQueryKind::Closed => query.is_closed.is_some() || !tells_closed,
        });
    }

    fn is_closed_asked(&self) -> bool {
        self.queries.iter().any(|query| query.is_in_round && query.awaits_closed())
    }

    fn is_state_asked(&self) -> bool {
        self.queries.iter().any(|query| query.kind == MemberQueryKind::State)
    }

    fn is_round_due(&self, retry_at: Option<Instant>, now: Instant) -> bool {
        let is_asked = !self.queries.is_empty();
        let is_time = retry_at.is_none_or(|at| at <= now);
        // A query does not wait for the next recheck.
        (is_time && (is_asked || self.is_watching)) || (is_asked && self.failure.is_some())
    }

    fn begin_round(&mut self) {
        let wants_members = |query: &PendingQuery| query.kind == MemberQueryKind::Members;
        self.lists_members = self.is_watching || self.queries.iter().any(wants_members);
        self.reads_state = self.is_watching && self.reads_state || self.is_state_asked();
        self.awaits_state = false;
        self.queries.iter_mut().for_each(|query| query.is_in_round = true);
        self.list.rewind();
    }

    /// Returns the next event for an application that watches.
    pub(super) fn next_event(&mut self) -> Option<NodeEvent> {
        if !self.is_watching {
            return None;
        }
        if let Some((error, is_reported)) = &mut self.failure {
            let was_reported = std::mem::replace(is_reported, true);
            return (!was_reported).then_some(NodeEvent::WatchFailed(*error));
        }
        let state = self.state.take_unreported().filter(|_| self.reports_room);
        state
            .map(NodeEvent::State)
            .or_else(|| self.list.next_event(self.reports_room, self.reports_away))
    }

    /// Returns the reasons for the [`NodeEvent::Left`] events since the last call.
    pub(super) fn take_departures(&mut self) -> Vec<Departure> {
        self.list.take_reported()
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        let is_wanted = self.is_watching || !self.queries.is_empty();
        let retry_at = if let ReadPhase::Idle(at) = self.phase { at } else { None };
        let timeout = self.queries.iter().map(|query| query.deadline).min();
        [retry_at, timeout].map(|at| at.filter(|_| is_wanted))
    }

    /// Returns the ping interval to use, given the one that the service has set.
    pub(super) fn ping_interval(&self, of_service: Duration) -> Duration {
        if self.is_watching { of_service.min(WATCH_PING_INTERVAL) } else { of_service }
    }
}
