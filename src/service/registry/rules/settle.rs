//! Applies the linking rules (5, 6, 8 to 12 and 31 of `proto-docs/protocol/chains.md`) around every
//! position that a command has changed, until none applies any more. So each rule is written once,
//! whichever event triggers it.
//!
//! Handlers and the index mark what has changed as *unsettled*. [`Registry::settle`] runs after
//! each command and each deadline, and leaves nothing unsettled. It goes by priority: runs and gaps
//! first, then repair ids, then abandoned clients. Updates for protocol 2 clients are sent last.
//!
//! Some rules apply only after a delay, called a *window*. Windows are not stored. They are
//! recomputed from the records whenever a position is settled, so a registry that is loaded from an
//! dataset gets the same deadlines.
//!
//! In this module, `left` is a client with a waiting head, `right` is a later client with a waiting
//! tail, and `known` is the index of their chain.

use crate::{
    base::ids::{Part, RepairId, Timestamp},
    registry::{
        Cause, ChainKey, Client, CloseReason, EventKind, LinkedBy, Past, PendingRef,
        PendingRequest, Record, Registry, RegistryEvent, Request, Rules, Serial, Side,
        index::timers::Timer, policy::SHORT_LINK_MS, record::LinkFailure,
    },
};

/// A request that is *free*, meaning that it may be paired by its repair id (rule 11). The key
/// holds the id, the chain of the request's client (`None` for a caller), and the request.
type FreeKey = (RepairId, Option<ChainKey>, PendingRef);

/// The most clients in an *obstacle* (rule 8): clients between two waiting sockets that are cut off
/// even if they are waiting too.
const OBSTACLE_CLIENTS_MAX: usize = 2;

/// If the clients at both edges of a gap are absent, the gather window is divided by this factor,
/// which gives one second by default. A short wait is enough, because any running client inside the
/// gap notices the loss about as soon as the two ends do.
pub(super) const ABSENT_WINDOW_DIVISOR: u64 = 5;

impl Registry {
    /// Applies the rules until nothing is unsettled. Gaps come first, and repair ids pair only the
    /// requests that are left, so that a reused id cannot come between two neighbours.
    pub(in crate::registry) fn settle(&mut self) {
        loop {
            self.settle_accounts();
            while let Some(at) = self.index.unsettled_offers.pop_first() {
                self.unsettle(at);
            }
            if let Some((chain, place)) = self.index.unsettled.pop_first() {
                self.settle_place(&chain, place);
            } else if !self.index.unsettled_requests.is_empty() {
                self.settle_requests();
            } else if !self.abandonment_checks.is_empty() {
                self.settle_abandonment();
            } else {
                return self.publish_changes();
            }
        }
    }

    /// Rule 11: determines which requests are free, then pairs them id by id, in order.
    fn settle_requests(&mut self) {
        let asks = std::mem::take(&mut self.index.unsettled_requests);
        let free = asks.into_iter().filter_map(|at| self.settle_free(at));
        let mut free: Vec<_> = free.collect();
        // The sort is stable, so requests with the same id stay in request order.
        free.sort_by(|(a, _, _), (b, _, _)| a.cmp(b));
        for (n, key) in free.iter().enumerate() {
            if self.pair_by_id(key) {
                // The match may have unsettled a run, and runs have priority. Requeue the rest.
                self.index.unsettled_requests.extend(free[n + 1..].iter().map(|(_, _, at)| *at));
                return;
            }
        }
    }

    /// Marks a request and its client's position as unsettled.
    pub(in crate::registry) fn unsettle(&mut self, at: PendingRef) {
        self.index.unsettled_requests.insert(at);
        if let PendingRef::Side(serial, _) = at {
            self.unsettle_client(serial);
        }
    }

    /// Marks a client's position as unsettled.
    pub(in crate::registry) fn unsettle_client(&mut self, serial: Serial) {
        if let Some(client) = self.client(serial) {
            let chain = client.chain_key();
            self.index.unsettled.insert((chain, serial));
        }
    }

    /// Applies the rules around the position `place`. The client there may have been removed.
    fn settle_place(&mut self, chain: &ChainKey, place: Serial) {
        // When a whole chain is dropped, settling its first position removes the chain's index. The
        // other positions may still have windows to close.
        let Some(known) = self.chain(chain) else { return self.close_windows(place) };
        if known.clients.is_empty() {
            self.close_windows(place);
            return self.drop_chain(chain);
        }
        // The fast path of a join: only the tip's head waits, so nothing can be linked or cut off.
        if let Some(tip) = known.sole_waiting_tip(place) {
            self.close_windows(place);
            self.close_windows(tip);
            return self.recheck(tip, Part::Head);
        }
        let section = known.sections.find(place);
        self.drop_if_empty(chain, section);
        self.close_windows_of_silent(chain, place);
        self.exempt_the_first(chain);
        if self.cut_obstacle_around(chain, place) {
            self.index.unsettled.insert((chain.clone(), place));
            return;
        }
        self.settle_hold_downs_around(chain, place);
        let Some(known) = self.chain(chain) else { return };
        let (tail, head) = ((place, Part::Tail), (place, Part::Head));
        // A change here affects this client's waiting sockets, and the nearest waiting socket on
        // each side.
        let around = [known.next_request(tail, false), known.next_request(head, true)];
        let here = [tail, head].map(|at| known.asks.contains(&at).then_some(at));
        let [before, after] = around;
        let [tail, head] = here;
        for (serial, part) in [before, tail, head, after].into_iter().flatten() {
            match part {
                Part::Head => {
                    self.settle_head(chain, serial);
                    self.settle_run_end(chain, serial);
                }
                Part::Tail => self.settle_tail(chain, serial),
            }
            if self.chain(chain).is_some_and(|known| known.sole_waiting_tip(place).is_some()) {
                // The new link has unsettled both of its clients, so they are settled next.
                return;
            }
            self.recheck(serial, part);
        }
        self.settle_run_end(chain, place);
        // `waiting_run` is up to date only when every position of this chain is settled.
        let next = self.index.unsettled.range((chain.clone(), Serial(0))..).next();
        if next.is_none_or(|(other, _)| other != chain) {
            self.settle_tip(chain);
        }
    }

    /// Schedules the checks that a change near a waiting socket requires. Its client may need an
    /// update with a new reason for being unlinked. The socket may also have become or ceased to be
    /// the end of a gap, which decides whether its repair id may pair it.
    fn recheck(&mut self, serial: Serial, part: Part) {
        self.index.accounts.recheck(serial, part);
        let at = PendingRef::Side(serial, part);
        if self.pending_request(at).is_some_and(|ask| ask.request != Request::Connect) {
            self.index.unsettled_requests.insert(at);
        }
    }

    fn close_windows(&mut self, place: Serial) {
        self.index.set_window(Timer::Gather(place), None);
        self.index.set_window(Timer::Front(place), None);
    }

    /// Cancels the window of each socket at `place` that is not waiting.
    fn close_windows_of_silent(&mut self, chain: &ChainKey, place: Serial) {
        let asks =
            |part| self.chain(chain).is_some_and(|known| known.asks.contains(&(place, part)));
        let (tail, head) = (asks(Part::Tail), asks(Part::Head));
        if !head {
            self.index.set_window(Timer::Gather(place), None);
        }
        if !tail {
            self.index.set_window(Timer::Front(place), None);
        }
    }

    /// Rule 6: the path's first client has no predecessor, so its tail stops waiting by CONNECT. A
    /// RECONNECT keeps waiting, because its repair id may still match.
    fn exempt_the_first(&mut self, chain: &ChainKey) {
        let Some((first, _)) = self.chain(chain).and_then(|known| known.path_ends()) else {
            return;
        };
        if self.client(first).is_some_and(|client| client.is_marked) {
            self.edit_client(first, |client| client.is_marked = false);
        }
        let at = PendingRef::Side(first, Part::Tail);
        let Some(ask) = self.pending_request(at) else { return };
        if ask.request != Request::Connect || self.is_engaged(at) {
            return;
        }
        let (session, past) = (ask.session, ask.past);
        self.edit_client(first, |client| client.tail_side = Side::Open(past));
        if !self.index.has_requests(session) {
            self.release(session, CloseReason::Answered);
        }
    }

    /// Rules 5, 8, 9 and 31: settles a waiting head, and sets or cancels its window.
    fn settle_head(&mut self, chain: &ChainKey, left: Serial) {
        let deadline = self.settle_gap(chain, left);
        self.index.set_window(Timer::Gather(left), deadline);
    }

    /// Links the waiting head of `left`, or cuts off the clients after it, if a rule allows that
    /// now. Otherwise returns the end of its gather window or hold-down, if it has either.
    fn settle_gap(&mut self, chain: &ChainKey, left: Serial) -> Option<Timestamp> {
        if self.cut_deserted(chain, left, Part::Head) {
            return None;
        }
        let known = self.chain(chain)?;
        let Some(right) = known.across_gap((left, Part::Head)) else {
            return self.lost_end_deadline(chain, left);
        };
        let (a, b) = (PendingRef::Side(left, Part::Head), PendingRef::Side(right, Part::Tail));
        // `inner` and `last` are the first and the last client inside the gap.
        let (inner, last) =
            (known.neighbour(left, Part::Head)?, known.neighbour(right, Part::Tail)?);
        let are_two = known.neighbour(inner, Part::Head) == Some(last);
        // While either end is part of an offer, there is no window and no cut (rule 9).
        if self.is_engaged(a) || self.is_engaged(b) {
            return None;
        }
        // The gap is empty: the two sockets face each other (rule 5).
        if inner == right {
            // Rule 8 has priority. A change at a distant position also settles this head, possibly
            // before the search for obstacles at the head's own position.
            if self.rules().cuts_obstacles_first() && self.cut_obstacle_around(chain, left) {
                self.unsettle_client(left);
                return None;
            }
            let until = self.hold_down_between(left, right);
            if until.is_none() {
                self.link_or_offer(a, b, LinkedBy::Join);
            }
            return until;
        }
        // The client's silence may be the service's fault, so wait for its excuse to end (rule 29).
        if self.is_excused(inner) || self.is_excused(last) {
            return None;
        }
        let (a, b) = (self.pending_request(a)?, self.pending_request(b)?);
        let (is_a_witness, is_b_witness) = (self.is_witness(a), self.is_witness(b));
        let are_reported = || {
            self.client(inner).is_some_and(|client| client.head_side.is_linked())
                && self.is_reported(inner, Part::Tail)
                && self.is_reported(last, Part::Head)
        };
        // Rule 8: two linked clients that witnesses have reported from both sides are cut off at
        // once.
        if is_a_witness && is_b_witness && are_two && are_reported() {
            self.cut(chain, inner, last, Cause::Lost);
            return None;
        }
        let window_ms = self.policy().gather_ms;
        // If the clients at both edges are known to be absent, no witness is needed.
        let edges = self.absent_since(inner, Part::Tail).zip(self.absent_since(last, Part::Head));
        if let Some((one, other)) = edges {
            return Some(one.max(other).plus_ms(window_ms / ABSENT_WINDOW_DIVISOR));
        }
        // Each request waits for one window, or for two if the other end is not a witness.
        let ends = |ask: &PendingRequest, is_confirmed| {
            let windows = if is_confirmed { 1 } else { 2 };
            ask.since.plus_ms(window_ms.saturating_mul(windows))
        };
        Some(ends(a, is_b_witness).max(ends(b, is_a_witness)))
    }

    /// Rule 31: returns when the clients after the waiting head of `left` are cut off, so that
    /// `left` becomes the tip. That applies if the next client is absent and no later socket of the
    /// path waits.
    fn lost_end_deadline(&self, chain: &ChainKey, left: Serial) -> Option<Timestamp> {
        let known = self.chain(chain).filter(|_| self.rules() >= Rules::V6)?;
        let next = known.neighbour(left, Part::Head)?;
        let at = PendingRef::Side(left, Part::Head);
        let is_lost = self.absent_since(next, Part::Tail).is_some()
            && !self.is_excused(next)
            && !self.is_engaged(at)
            && known.is_path(left)
            && known.next_request((left, Part::Head), true).is_none();
        self.pending_request(at)
            .filter(|_| is_lost)
            .map(|ask| ask.since.plus_ms(self.policy().gather_ms))
    }

    /// Rule 9: returns whether a request is a credible report that a client is gone. A newcomer
    /// reports nothing, and a client that soon loses every partner is more likely at fault itself.
    fn is_witness(&self, ask: &PendingRequest) -> bool {
        match ask.past {
            Past::New => false,
            Past::Lost => true,
            Past::Parted(parting) => parting.hold_down_ends().is_none(),
        }
    }

    /// Rule 8: cuts off the client that a waiting socket faces, if that client is *deserted*: it is
    /// silent, has no partner, and has lost a partner. The path's first client stays, because no
    /// earlier client could be linked past it. Returns whether the client was cut off.
    fn cut_deserted(&mut self, chain: &ChainKey, serial: Serial, part: Part) -> bool {
        let Some(known) = self.chain(chain) else { return false };
        let Some(lost) = known.neighbour(serial, part) else { return false };
        let is_lost = self.client(lost).is_some_and(|client| client.is_idle() && !client.is_new());
        let is_first = || known.is_path(lost) && known.neighbour(lost, Part::Tail).is_none();
        let at = PendingRef::Side(serial, part);
        if !is_lost || is_first() || self.is_engaged(at) || self.is_excused(lost) {
            return false;
        }
        self.cut(chain, lost, lost, Cause::Lost);
        true
    }

    /// Handles the end of a waiting head's window (rules 7, 9 and 31): cuts off the silent clients
    /// after it, and links it with the tail beyond them, if there is such a tail.
    pub(in crate::registry) fn expire_head_window(&mut self, left: Serial) {
        self.index.set_window(Timer::Gather(left), None);
        let Some(chain) = self.client(left).map(|client| client.chain_key()) else { return };
        let Some(known) = self.chain(&chain) else { return };
        let Some(right) = known.across_gap((left, Part::Head)) else {
            if self.lost_end_deadline(&chain, left).is_some()
                && let Some((next, (_, tip))) =
                    known.neighbour(left, Part::Head).zip(known.path_ends())
            {
                self.cut(&chain, next, tip, Cause::Silent);
            }
            return;
        };
        let inner = (known.neighbour(left, Part::Head), known.neighbour(right, Part::Tail));
        if let (Some(first), Some(last)) = inner
            && first != right
        {
            self.cut(&chain, first, last, Cause::Silent);
        }
        let (a, b) = (PendingRef::Side(left, Part::Head), PendingRef::Side(right, Part::Tail));
        match self.hold_down_between(left, right) {
            None => self.link_or_offer(a, b, LinkedBy::Gather),
            // The two have been neighbours before, and a hold-down keeps them apart (rule 7).
            // Settling the head again schedules the end of that hold-down.
            Some(_) => self.unsettle(a),
        }
    }

    /// Rule 7: returns until when a hold-down keeps two waiting neighbours apart.
    pub(in crate::registry) fn hold_down_between(
        &self,
        left: Serial,
        right: Serial,
    ) -> Option<Timestamp> {
        self.held_down_until(left, Part::Head).max(self.held_down_until(right, Part::Tail))
    }

    /// Rule 7: ends the hold-downs between a client and its last partners. Its absence explains why
    /// their links have failed.
    pub(in crate::registry) fn end_hold_downs(&mut self, absent: Serial) {
        if !self.rules().ends_hold_downs_of_absent() || self.account_of(absent).is_none() {
            return;
        }
        let failure =
            if self.rules() >= Rules::V11 { LinkFailure::Explained } else { LinkFailure::Harmless };
        for part in [Part::Tail, Part::Head] {
            // A crashed client may be cut off before its membership times out. Its last partner is
            // then no longer its neighbour, but becomes its neighbour again when the client returns
            // behind the tip. So that hold-down must end too.
            let former = self
                .parted_from(absent, part)
                .filter(|_| self.rules().ends_hold_downs_of_crashed());
            let others = self.neighbour(absent, part).into_iter().chain(former);
            let ends = others.flat_map(|it| [(absent, part, it), (it, part.opposite(), absent)]);
            for (owner, part, from) in ends {
                self.edit_client(owner, |client| {
                    let past = match client.side_mut(part) {
                        Side::Open(past) => past,
                        Side::Asking(ask) => &mut std::sync::Arc::make_mut(ask).past,
                        Side::Linked { .. } | Side::Paired { .. } => return,
                    };
                    if let Past::Parted(parting) = past
                        && parting.from == from
                    {
                        parting.lasted_ms = failure.lasted_ms();
                    }
                });
                self.unsettle(PendingRef::Side(owner, part));
            }
        }
    }

    /// Rule 7: keeps the failures of a client's links from causing a hold-down, because the client
    /// has resumed on another session. Without the service it could not set a link up, and the
    /// report of that failure may come before or after its return.
    pub(in crate::registry) fn forgive_relinks(&mut self, returned: Serial) {
        if !self.rules().forgives_relinks_after_resume() {
            return;
        }
        self.end_hold_downs(returned);
        for part in [Part::Tail, Part::Head] {
            let Some(other) = self.linked_with(returned, part) else { continue };
            for (owner, part) in [(returned, part), (other, part.opposite())] {
                self.edit_client(owner, |client| {
                    if let Side::Linked { by: by @ LinkedBy::Again, .. } = client.side_mut(part) {
                        *by = LinkedBy::Repair;
                    }
                });
            }
        }
    }

    /// Returns a socket's former partner, if a report ended their link and that client still
    /// exists.
    fn parted_from(&self, serial: Serial, part: Part) -> Option<Serial> {
        let past = match self.client(serial)?.side(part) {
            Side::Open(past) => *past,
            Side::Asking(ask) => ask.past,
            Side::Linked { .. } | Side::Paired { .. } => return None,
        };
        let Past::Parted(parting) = past else { return None };
        self.client(parting.from).map(|_| parting.from)
    }

    fn is_reported(&self, serial: Serial, part: Part) -> bool {
        self.client(serial).is_some_and(|client| client.side(part).is_reported())
    }

    /// Rules 9 and 10: returns since when a protocol 2 client has been absent, as seen from the
    /// side of its socket `part`. A running client starts waiting as soon as it is reported. So a
    /// socket that is still marked as reported shows that the client has no session or has not
    /// answered its probe.
    fn absent_since(&self, serial: Serial, part: Part) -> Option<Timestamp> {
        let is_v2 = self.rules() >= Rules::V3 && self.account_of(serial).is_some();
        let client = self.client(serial).filter(|_| is_v2)?;
        let is_absent = client.is_abandoned
            || self.rules().sees_unreported_absences() && !self.is_running(serial);
        client.side(part).reported_at().or(is_absent.then_some(client.refreshed))
    }

    /// Rule 7: returns until when a waiting socket holds its neighbour down, if it does.
    pub(in crate::registry) fn held_down_until(
        &self,
        serial: Serial,
        part: Part,
    ) -> Option<Timestamp> {
        let ask = self.pending_request(PendingRef::Side(serial, part))?;
        let Past::Parted(parting) = ask.past else { return None };
        let is_neighbour = || self.neighbour(serial, part) == Some(parting.from);
        // A hold-down gives another partner time to appear: the client beyond the neighbour, or the
        // tip if this run is cut off. At an end of the path there is no other partner, so waiting
        // would gain nothing.
        let is_useful = || {
            self.rules() < Rules::V3
                || self.neighbour(parting.from, part).is_some()
                || !self.is_path(serial)
        };
        parting
            .hold_down_ends()
            .filter(|until| *until > self.now() && is_neighbour() && is_useful())
    }

    /// Rule 7: a hold-down applies only while there is a client beyond the neighbour. So a change
    /// at `place` can start or end a hold-down between the two clients before it, or between the
    /// two clients after it.
    fn settle_hold_downs_around(&mut self, chain: &ChainKey, place: Serial) {
        let known = self.chain(chain).filter(|known| known.has_hold_downs());
        let Some(known) = known.filter(|_| self.rules() >= Rules::V3) else { return };
        let before = known.neighbour(place, Part::Tail);
        let further = before.and_then(|before| known.neighbour(before, Part::Tail));
        for left in [further, known.neighbour(place, Part::Head)].into_iter().flatten() {
            let right = self.neighbour(left, Part::Head);
            let asks =
                |serial, part| self.pending_request(PendingRef::Side(serial, part)).is_some();
            if let Some(right) = right.filter(|it| asks(left, Part::Head) && asks(*it, Part::Tail))
            {
                self.recheck(left, Part::Head);
                self.recheck(right, Part::Tail);
                self.settle_head(chain, left);
            }
        }
    }

    /// Rule 8: cuts off an obstacle near `place`, and returns whether there was an obstacle. The
    /// clients of an obstacle may be waiting themselves, so its ends need not be the nearest
    /// waiting sockets. Therefore this tries every head that is close enough to be affected.
    fn cut_obstacle_around(&mut self, chain: &ChainKey, place: Serial) -> bool {
        let Some(known) = self.chain(chain).filter(|known| known.has_hold_downs()) else {
            return false;
        };
        let before = std::iter::successors(Some(place), |at| known.neighbour(*at, Part::Tail));
        let heads: Vec<Serial> = before.take(OBSTACLE_CLIENTS_MAX + 2).collect();
        // If two obstacles overlap, the obstacle nearer to the front is cut off.
        heads.into_iter().rev().any(|head| self.cut_obstacle(chain, head))
    }

    /// Rule 8: cuts off the one or two clients after the head of `left`, if they are an obstacle.
    /// That requires that this head and the tail beyond have both given up on them, and that at
    /// least one of the two has a hold-down. It does not matter if the obstacle's clients are
    /// waiting too: their relinks are what has kept the chain split.
    fn cut_obstacle(&mut self, chain: &ChainKey, left: Serial) -> bool {
        let Some(known) = self.chain(chain) else { return false };
        let behind = |at: Serial| known.neighbour(at, Part::Head);
        let Some(first) = behind(left) else { return false };
        let mut lasts =
            std::iter::successors(Some(first), |at| behind(*at)).take(OBSTACLE_CLIENTS_MAX);
        let last = lasts.find(|last| {
            let Some(right) = behind(*last) else { return false };
            let ends = [(left, Part::Head, first), (right, Part::Tail, *last)];
            let holds_down = |(end, part, _)| self.held_down_until(end, part).is_some();
            ends.into_iter().all(|(end, part, of)| self.has_given_up_on(end, part, of))
                && ends.into_iter().any(holds_down)
                && (first == *last
                    || self.are_old_partners(first, ends)
                    || self.want_other_partners(first, *last))
        });
        let Some(last) = last else { return false };
        self.cut(chain, first, last, Cause::Lost);
        true
    }

    /// Rule 8: returns whether `first` and the next client had been linked for at least 60 s when
    /// one of the `ends` made its report. With a younger link, a healthy client may not have
    /// noticed yet that its partner is faulty.
    fn are_old_partners(&self, first: Serial, ends: [(Serial, Part, Serial); 2]) -> bool {
        let Some(Side::Linked { since, .. }) = self.client(first).map(|client| &client.head_side)
        else {
            return false;
        };
        let old = since.plus_ms(SHORT_LINK_MS.into());
        let past =
            |(end, part, _)| self.pending_request(PendingRef::Side(end, part)).map(|ask| ask.past);
        ends.into_iter().any(|end| matches!(past(end), Some(Past::Parted(it)) if it.since >= old))
    }

    /// Rule 8: returns whether two neighbours wait for other partners, and not for each other.
    fn want_other_partners(&self, first: Serial, last: Serial) -> bool {
        let asks = |serial, part| self.pending_request(PendingRef::Side(serial, part)).is_some();
        let is_linked = self.client(first).is_some_and(|client| client.head_side.is_linked());
        asks(first, Part::Tail)
            && asks(last, Part::Head)
            && !(is_linked || asks(first, Part::Head) || asks(last, Part::Tail))
    }

    /// Returns whether a waiting socket has given up on its neighbour `of`: it has reported that
    /// client, or the neighbour's facing socket is not waiting. The second case also holds for
    /// newcomers. A socket that is part of an offer has not given up.
    fn has_given_up_on(&self, serial: Serial, part: Part, of: Serial) -> bool {
        let at = PendingRef::Side(serial, part);
        let Some(past) = self.pending_request(at).map(|ask| ask.past) else { return false };
        let is_away = self.pending_request(PendingRef::Side(of, part.opposite())).is_none();
        let is_gone = is_away || matches!(past, Past::Parted(parting) if parting.from == of);
        is_gone && !self.is_engaged(at)
    }

    /// Rules 10 and 12: settles a waiting tail, and sets or cancels its window.
    fn settle_tail(&mut self, chain: &ChainKey, serial: Serial) {
        let deadline = self.settle_tail_window(chain, serial);
        self.index.set_window(Timer::Front(serial), deadline);
    }

    /// Applies the immediate rules to a waiting tail, and returns the end of its window, if any. A
    /// tail at the end of a gap normally has no window of its own, because the head's gather window
    /// closes the gap.
    fn settle_tail_window(&mut self, chain: &ChainKey, serial: Serial) -> Option<Timestamp> {
        let at = PendingRef::Side(serial, Part::Tail);
        if self.pending_request(at).is_none() || self.cut_deserted(chain, serial, Part::Tail) {
            return None;
        }
        let known = self.chain(chain)?;
        let before = known.neighbour(serial, Part::Tail);
        let is_first = before.is_none();
        let is_path = known.is_path(serial);
        // Rule 10: a cut-off run returns at once when its first tail waits.
        if is_first && !is_path {
            self.reattach_run(chain, serial);
            return None;
        }
        let ask =
            self.pending_request(at).filter(|_| !before.is_some_and(|it| self.is_excused(it)))?;
        let waits = match is_path {
            true => {
                let is_front_gone = |before| ask.past != Past::New || self.is_abandoned(before);
                before.is_some_and(is_front_gone) && !self.client(serial)?.is_marked
            }
            false => true,
        };
        // In a cut-off run, a client that wakes up behind an absent client need not wait for it.
        let is_behind_absent = || before.and_then(|it| self.absent_since(it, Part::Head)).is_some();
        let wait_ms = if !is_path && is_behind_absent() { 0 } else { self.policy().gather_ms };
        let ends = ask.since.plus_ms(wait_ms);
        // The previous client of a cut-off run could keep its head waiting for ever and never
        // respond on the link. So a gap does not stop the window if this tail holds that client
        // down.
        let is_held_down =
            || self.held_down_until(serial, Part::Tail).is_some_and(|until| until >= ends);
        let has_gap =
            known.across_gap((serial, Part::Tail)).is_some() && (is_path || !is_held_down());
        (waits && !has_gap).then_some(ends)
    }

    /// Handles the end of a waiting tail's window. In the path, its client now counts as first
    /// (rule 12). In a cut-off run, this client and the later clients return behind the tip
    /// (rule 10).
    pub(in crate::registry) fn expire_tail_window(&mut self, serial: Serial) {
        self.index.set_window(Timer::Front(serial), None);
        let Some(chain) = self.client(serial).map(|client| client.chain_key()) else { return };
        let Some(known) = self.chain(&chain) else { return };
        if known.is_path(serial) {
            self.edit_client(serial, |client| client.is_marked = true);
            let about = self.client(serial).map_or_default(Client::sockets);
            return self.note(RegistryEvent {
                about,
                session: None,
                what: EventKind::CountsAsFirst,
            });
        }
        let (Some((first, _)), Some(before)) =
            (known.ends(serial), known.neighbour(serial, Part::Tail))
        else {
            return;
        };
        self.cut(&chain, first, before, Cause::Silent);
        self.reattach_run(&chain, serial);
    }

    /// Rule 10: records whether the client at `place` ends a cut-off run and has a waiting head.
    fn settle_run_end(&mut self, chain: &ChainKey, place: Serial) {
        let Some(known) = self.index.chains.of_kind_mut(chain.kind).get_mut(&chain.room) else {
            return;
        };
        let waits = known.asks.contains(&(place, Part::Head))
            && !known.is_path(place)
            && known.ends(place).is_some_and(|(_, last)| last == place);
        known.set_waiting_run(place, waits);
    }

    /// Rule 10: reattaches a cut-off run whose last head is waiting, unless the tip's head is
    /// waiting too. A newcomer brings only one tail, so it could not serve both heads.
    fn settle_tip(&mut self, chain: &ChainKey) {
        let Some(known) = self.chain(chain) else { return };
        let waiting = known.waiting_run();
        let Some((_, tip)) = known.path_ends() else {
            waiting.into_iter().for_each(|of| self.reattach_run(chain, of));
            return;
        };
        if !known.asks.contains(&(tip, Part::Head))
            && let Some(of) = waiting
        {
            self.reattach_run(chain, of);
        }
    }

    /// Rule 11: decides whether a RECONNECT is free, and returns its key if so. A caller is free at
    /// once. A client's request becomes free after one gather window, unless it is an end of a gap.
    fn settle_free(&mut self, at: PendingRef) -> Option<FreeKey> {
        let Some(Request::Reconnect(id)) = self.pending_request(at).map(|ask| ask.request.clone())
        else {
            self.index.set_window(Timer::Free(at), None);
            return None;
        };
        let now = self.now();
        let (chain, free_at) = match at {
            PendingRef::Caller(_) => (None, Some(now)),
            PendingRef::Side(serial, part) => {
                let chain = self.client(serial)?.chain_key();
                let has_gap = self.chain(&chain)?.across_gap((serial, part)).is_some();
                let free_at = self.pending_request(at)?.since.plus_ms(self.policy().gather_ms);
                (Some(chain), (!has_gap).then_some(free_at))
            }
        };
        self.index.set_window(Timer::Free(at), free_at.filter(|free_at| *free_at > now));
        let key = (id, chain, at);
        if free_at.is_none_or(|free_at| free_at > now) || self.is_engaged(at) {
            self.index.free.remove(key);
            return None;
        }
        self.index.free.insert(key.clone());
        Some(key)
    }

    /// Finds the earliest request that matches `key`, and pairs that request with its own earliest
    /// match. This is usually `key`, but may be an earlier request. Returns whether there was a
    /// match.
    fn pair_by_id(&mut self, key: &FreeKey) -> bool {
        let Some(other) = self.first_match(key) else { return false };
        let Some(first) = self.first_match(&other) else { return false };
        self.link_or_offer(first.2, other.2, LinkedBy::Repair);
        true
    }

    /// Returns the first free request, in request order, that has the same repair id and may be
    /// paired with the given request. Clients of different chains never match.
    fn first_match(&self, (id, chain, at): &FreeKey) -> Option<FreeKey> {
        let from = |chain| (id.clone(), chain, crate::registry::index::LOWEST);
        let callers = self.index.free.from(from(None));
        let callers = callers.take_while(|(of, chain, _)| of == id && chain.is_none());
        let clients = chain.clone().unwrap_or_default();
        let clients = self.index.free.from(from(Some(clients)));
        let clients =
            clients.take_while(|(of, other, _)| of == id && (chain.is_none() || other == chain));
        let others = clients.chain(callers);
        let fits = |(_, _, other): &FreeKey| other != at && !self.is_same_party(*at, *other);
        others.filter(fits).min_by_key(|(_, _, other)| *other)
    }

    /// Rule 11: a RECONNECT has waited for its window, so settling may now find it free.
    pub(in crate::registry) fn expire_id_window(&mut self, at: PendingRef) {
        self.index.set_window(Timer::Free(at), None);
        self.index.unsettled_requests.insert(at);
    }

    /// Returns whether two requests with the same repair id belong to the same socket or client,
    /// and so must not be paired. A caller can be the same as a client's socket in two ways: the
    /// socket began to wait before its client joined, or another source is using the socket's
    /// address.
    fn is_same_party(&self, a: PendingRef, b: PendingRef) -> bool {
        match (a, b) {
            (PendingRef::Side(client, _), PendingRef::Side(other, _)) => client == other,
            (PendingRef::Side(client, part), PendingRef::Caller(caller))
            | (PendingRef::Caller(caller), PendingRef::Side(client, part)) => {
                let caller = self.dataset.records.get(caller).and_then(Record::caller);
                let (Some(owner), Some(caller)) = (self.client(client), caller) else {
                    return false;
                };
                let holder = self.find(caller.socket.endpoint());
                holder.is_some_and(|(holder, other)| {
                    holder == client && (other == part || owner.source == caller.source)
                })
            }
            // Two callers with the same id always have different sockets (rule 13).
            (PendingRef::Caller(a), PendingRef::Caller(b)) => a == b,
        }
    }
}
