//! Checks a recorded history against the manual. This file has the time limits and definitions.
//! `messages` applies them to the events of recipients, and `calls` to the results of senders.
//!
//! The oracle knows only the injected faults and what programs saw. It expects every message to
//! arrive promptly and every flush to succeed, unless an [`Excuse`] applies.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use super::{
    Millis, NEVER, SECOND,
    excuses::Excuse,
    record::{Life, MessageId, Record, Seen, Sent},
    script::{Act, Fault},
    seconds,
    spans::{Span, Spans},
};

/// How long an absent member is owed messages, and a silent sender is waited for.
pub(super) const ABSENCE: Millis = 30 * SECOND;

/// How long a chain may take to work again after a member has failed, come or gone.
pub(super) const REPAIR: Millis = 5 * SECOND;

/// How long messages wait for a newcomer, for a gap to close, and for a key.
pub(super) const KEPT: Millis = 15 * SECOND;

/// How long a flush waits for a newcomer.
pub(super) const NEWCOMER: Millis = 2 * SECOND;

/// How long nodes have to reconnect after an outage of the service.
const RETURN: Millis = 12 * SECOND;

/// A session that ends this soon after it has resumed is not taken for a crash.
const RESUME: Millis = 3 * SECOND;

/// How long it takes to pass a message or a piece of news along a whole chain.
pub(super) const TRANSIT: Millis = SECOND;

/// How long a node without a neighbour may take to notice that it was offline.
const KEEPALIVE: Millis = 25 * SECOND;

/// How long a program may leave its full event queue unread before it can lose messages.
const UNREAD: Millis = 8 * SECOND;

/// How long a member that has frozen may still count as present.
pub(super) const DETECTION: Millis = 8 * SECOND;

/// The least time in which a link can fail twice: each attempt waits at least 2 s for its peer.
const TWO_ATTEMPTS: Millis = 4 * SECOND;

/// The round trip between two members on ordinary lines.
const USUAL_TRIP: Millis = 80;

/// The pace of a transfer on ordinary lines, in kbit/s. They have no limit of their own, but the
/// windows of QUIC and of the log take a round trip for each doubling.
const USUAL_RATE: u64 = 100_000;

/// Messages up to this size get no allowance for transfer time. Otherwise the messages that pile up
/// during a stall would excuse that stall.
const SMALL_BYTES_MAX: usize = 16 * 1024;

/// How long the members keep a message.
const HISTORY_TIME: Millis = 40 * SECOND;

/// The bytes of messages that the members keep for an absent member.
const HISTORY_BYTES: usize = 8 << 20;

/// The bytes that each message adds to a size limit, in addition to its payload.
const OVERHEAD_BYTES: usize = 512;

/// A larger burst for an absent recipient is a *backlog*, which only its sender stores.
const BACKLOG_BYTES_MIN: usize = 256 << 10;

/// What a full backlog of 10 MiB still holds after it has dropped its oldest eighth.
const BACKLOG_BYTES_KEPT: usize = (10 << 20) / 8 * 7;

/// The number of round trips that it takes to set up a link.
const LINK_TRIPS: u64 = 12;

/// A way to break the guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Breach {
    /// A node has panicked, or was refused.
    Ended,
    /// A message is altered, misattributed or for another member.
    Wrong,
    Twice,
    Reordered,
    Unverified,
    /// A message from before its reader's start is delivered.
    Unowed,
    /// A message is missed without a `Gap`.
    SilentLoss,
    /// An owed message is missed with a `Gap`, although another process could have supplied it.
    Dropped,
    /// A message is delivered late without an excuse.
    Stall,
    /// A call of `flush`, `leave` or `detach` takes too long without an excuse.
    Hang,
    FalseGap,
    FalseLeft,
    FalseSuccess,
    FalseLost,
    FalseNotReceived,
    FalseAlone,
    FalseNotConfirmed,
    /// An error that the program could not avoid is not marked as expected.
    Unexpected,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub breach: Breach,
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.breach, self.text)
    }
}

/// Returns when a member may be held down because two faults in a row have each broken its link:
/// the second began before the chain was repaired. The period ends when the member has its links
/// again. A single absence, a crash or a restart justifies no hold-down.
fn hold_downs_after_two_faults(record: &Record) -> impl Iterator<Item = Span> {
    let faults = || {
        record
            .faults
            .iter()
            .filter(|it| matches!(it.1, Fault::Pause | Fault::Suspend | Fault::Cut | Fault::Slow))
    };
    faults().enumerate().filter_map(move |(index, (member, _, second))| {
        let earlier = faults().take(index).filter(|it| it.0 == *member).map(|it| it.2.end);
        let back_at = earlier.max().filter(|end| second.start <= end + REPAIR)?.max(second.end);
        let life =
            record.lives.iter().rfind(|it| it.member == *member && it.start.start <= back_at)?;
        let links = life.seen.iter().filter(|it| matches!(it.1, Seen::Up(_))).map(|it| it.0);
        let linked_at = links.filter(|at| (back_at..back_at + KEPT).contains(at)).max()?;
        Some(back_at..linked_at.min(back_at + KEPT - REPAIR))
    })
}

/// Checks a [`Record`]. Its methods identify a process by its index in [`Record::lives`].
pub struct Oracle<'a> {
    pub(super) record: &'a Record,
    pub(super) lives: &'a [Life],
    arrivals: Vec<BTreeMap<MessageId, Millis>>,
    /// The periods in which no link could be set up.
    pub(super) outages: Spans,
    /// The periods in which any message may be delayed: outages, slow readers, and the moments at
    /// which the chain needs a repair.
    pub(super) delays: Spans,
    /// An excuse that is not accepted, to find out whether the history needs it.
    withheld: Option<Excuse>,
}

impl<'a> Oracle<'a> {
    pub fn new(record: &'a Record) -> Self {
        Self::without(record, None)
    }

    pub fn without(record: &'a Record, withheld: Option<Excuse>) -> Self {
        let (mut outages, mut delays) = (Vec::new(), Vec::new());
        for (_, fault, Span { start, end }) in record.faults.iter().cloned() {
            match fault {
                Fault::Outage => {
                    outages.push((Excuse::ServiceDown, start..end));
                    outages.push((Excuse::ReturnAfterOutage, end..end + RETURN));
                }
                Fault::Slow => {
                    outages.push((Excuse::CannotLink, start..end));
                    if end - start >= TWO_ATTEMPTS {
                        outages.push((Excuse::HoldDown, end..end + KEPT - REPAIR));
                    }
                }
                Fault::Deaf => delays.push((Excuse::SlowReader, start..end)),
                Fault::Pause | Fault::Suspend | Fault::Cut => {
                    delays.extend([start..start, end..end].map(|it| (Excuse::Repair, it)));
                }
            }
        }
        outages.extend(hold_downs_after_two_faults(record).map(|it| (Excuse::HoldDown, it)));
        let lives = &record.lives[..];
        let changes = lives.iter().flat_map(|it| [it.start.clone(), it.end.end..it.end.end]);
        delays.extend(changes.map(|it| (Excuse::Repair, it)));
        let accept = |(excuse, span)| (Some(excuse) != withheld).then_some(span);
        let outages = Spans::from_iter(outages.into_iter().filter_map(accept)).bridged(0);
        let delays = outages.with(delays.into_iter().filter_map(accept));
        let arrivals = lives.iter().map(Life::arrivals).collect();
        Self { record, lives, arrivals, outages, delays, withheld }
    }

    /// Returns the excuses without which the history would have more violations. If either of two
    /// excuses is enough, neither is needed.
    pub fn needed_excuses(&self) -> BTreeSet<Excuse> {
        let violations = self.judge().len();
        let is_needed =
            |it: &Excuse| Self::without(self.record, Some(*it)).judge().len() > violations;
        Excuse::ALL.iter().map(|(excuse, _)| *excuse).filter(is_needed).collect()
    }

    pub(super) fn accepts(&self, excuse: Excuse) -> bool {
        self.withheld != Some(excuse)
    }

    /// Returns `time` if the excuse is accepted, and otherwise zero.
    pub(super) fn allowance(&self, excuse: Excuse, time: Millis) -> Millis {
        if self.accepts(excuse) { time } else { 0 }
    }

    /// Returns how long a message may take after the last fault in its way.
    pub(super) fn repair_time(&self) -> Millis {
        self.transit_time() + self.allowance(Excuse::Repair, REPAIR - TRANSIT)
    }

    /// Returns whether no member has failed, come or gone in a period or shortly before it, and the
    /// service has run. No repair can then delay a message. A large message also ends the calm,
    /// because each hop first has to raise its congestion window.
    pub(super) fn is_calm(&self, period: Span) -> bool {
        let faults = self.record.faults.iter().map(|(.., span)| span.clone());
        let faults = faults.chain(self.record.udp_losses.iter().map(|at| *at..*at));
        // The service may still list a member that has ended while it was absent.
        let ends = self.everyone().map(|it| (it, self.lives[it].end.end));
        let unheard = ends.filter(|(it, end)| self.absences(*it).any(|it| it.end == *end));
        let faults = faults.chain(unheard.map(|(_, end)| end..end.saturating_add(ABSENCE)));
        !self.delays.with(faults).touches(period.start.saturating_sub(DETECTION)..period.end)
            && self.transfer_time(period) == 0
    }

    /// Returns how long a message may take in a calm period.
    pub(super) fn transit_time(&self) -> Millis {
        TRANSIT
            + self.allowance(Excuse::LongRoundTrip, LINK_TRIPS * self.record.slow_trip)
            + self.record.lag
    }

    /// Returns how long the script's worst line needs for the large messages that were under way
    /// in a period. It counts what programs sent, so needless traffic excuses nothing.
    pub(super) fn transfer_time(&self, period: Span) -> Millis {
        let Record { slow_line, loss, slow_trip, .. } = *self.record;
        // The formula of Mathis et al. for loss-based congestion control: a round trip carries
        // about 1 / sqrt(loss) packets, here of 1,200 bytes. A bit per millisecond is a kbit/s.
        let lossy_rate =
            (loss > 0).then(|| (100 / loss).isqrt() * 1200 * 8 / USUAL_TRIP.max(2 * slow_trip));
        let rate = slow_line.into_iter().chain(lossy_rate).fold(USUAL_RATE, u64::min);
        let large = self.messages().filter(|id| self.sent(*id).bytes > SMALL_BYTES_MAX);
        let under_way = large.filter(|id| {
            let at = self.sent(*id).at;
            let arrivals = self.everyone().filter_map(|reader| self.arrival(*id, reader));
            let overlaps = |it: Span| it.start <= period.end && period.start <= it.end;
            overlaps(at..arrivals.fold(at, Millis::max))
                || self.upload_of(*id).is_some_and(overlaps)
        });
        // A node uploads a message to both of its neighbours.
        let bits: u64 = under_way.map(|id| 2 * 8 * self.sent(id).bytes as u64).sum();
        self.allowance(Excuse::SlowLine, bits / rate.max(1))
    }

    /// Returns when the members keep a message that a call has uploaded for a recipient that never
    /// takes it. Each member that returns in that period downloads the message.
    fn upload_of(&self, id: MessageId) -> Option<Span> {
        let call = self.lives[id.0].calls.iter().find(|call| id.1 < call.sent)?;
        let is_untaken = self.sent(id).to.is_some() && self.first_arrival(id) == NEVER;
        is_untaken.then_some(call.at..call.at + HISTORY_TIME)
    }

    /// Returns all violations, the gravest first.
    pub fn judge(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        for (index, life) in self.lives.iter().enumerate() {
            let mut report = |breach, text: String| {
                found.push(Violation { breach, text: format!("{} {text}", life.name) });
            };
            self.judge_events(index, &mut report);
            self.judge_missing(index, &mut report);
            self.judge_calls(index, &mut report);
        }
        found.sort_by_key(|it| it.breach);
        found
    }

    /// Returns whether no fault lasts, no call is open, and no message can still be expected.
    pub fn is_settled(&self) -> bool {
        let is_running = |life: usize| self.lives[life].exit.is_none();
        let awaits = |reader| {
            self.missed_by(reader).any(|id| {
                let is_known = || {
                    self.holders(id).any(|it| is_running(it.0)) || self.is_in_farewell(id, reader)
                };
                self.gap_for(id, reader).is_none() && is_known()
            })
        };
        self.record.faults.iter().all(|(.., span)| span.end < self.record.now)
            && !self.lives.iter().any(Life::is_calling)
            && !self.everyone().any(|life| is_running(life) && awaits(life))
    }

    pub(super) fn everyone(&self) -> std::ops::Range<usize> {
        0..self.lives.len()
    }

    pub(super) fn sent(&self, (sender, number): MessageId) -> Sent {
        self.lives[sender].sent[number]
    }

    pub(super) fn arrival(&self, id: MessageId, reader: usize) -> Option<Millis> {
        self.arrivals[reader].get(&id).copied()
    }

    pub(super) fn first_arrival(&self, id: MessageId) -> Millis {
        self.everyone().filter_map(|reader| self.arrival(id, reader)).min().unwrap_or(NEVER)
    }

    pub(super) fn is_for(&self, id: MessageId, reader: usize) -> bool {
        self.sent(id).to.map_or(id.0 != reader, |to| self.lives[reader].id == Some(to))
    }

    /// Returns whether a reader is owed a message, ignoring the exceptions of [`Self::may_lapse`].
    pub(super) fn is_owed(&self, id: MessageId, reader: usize) -> bool {
        let (life, at) = (&self.lives[reader], self.sent(id).at);
        self.is_for(id, reader) && life.start.end < at && at < life.end.start
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = MessageId> {
        self.everyone()
            .flat_map(|it| (0..self.lives[it].sent.len()).map(move |number| (it, number)))
    }

    pub(super) fn missed_by(&self, reader: usize) -> impl Iterator<Item = MessageId> {
        self.messages()
            .filter(move |id| self.is_owed(*id, reader) && self.arrival(*id, reader).is_none())
    }

    /// Returns the processes that could pass a message on, each with the time at which it got it.
    pub(super) fn holders(&self, id: MessageId) -> impl Iterator<Item = (usize, Millis)> {
        let Sent { at, to, .. } = self.sent(id);
        let readers = self.everyone().filter(move |_| to.is_none());
        readers.filter_map(move |it| Some((it, self.arrival(id, it)?))).chain([(id.0, at)])
    }

    /// Returns when a reader had a `Gap` in the place of a message.
    pub(super) fn gap_for(&self, id: MessageId, reader: usize) -> Option<Millis> {
        let (gap, mut found) = (Seen::Gap(self.lives[id.0].id), None);
        for (at, seen) in &self.lives[reader].seen {
            if let Seen::Message { id: other, .. } = seen
                && other.0 == id.0
            {
                if other.1 > id.1 {
                    break;
                }
                found = None;
            } else if (*seen == gap || self.is_gap_of_full_table(seen)) && *at >= self.sent(id).at {
                found = found.or(Some(*at));
            }
        }
        found
    }

    /// Returns whether an event is a `Gap` that may stand for any sender.
    pub(super) fn is_gap_of_full_table(&self, seen: &Seen) -> bool {
        *seen == Seen::Gap(None) && self.record.has_small_tables && self.accepts(Excuse::FullTable)
    }

    pub(super) fn faults_of(&self, life: usize, kinds: &[Fault]) -> impl Iterator<Item = Span> {
        let Life { member, start, end, .. } = &self.lives[life];
        let its =
            self.record.faults.iter().filter(move |it| it.0 == *member && kinds.contains(&it.1));
        its.map(|(.., span)| span.start.max(start.start)..span.end.min(end.end))
            .filter(|span| span.start <= span.end)
    }

    pub(super) fn absences(&self, life: usize) -> impl Iterator<Item = Span> {
        let cuts = self.faults_of(life, &[Fault::Cut]).map(move |cut| {
            let life = &self.lives[life];
            let is_noticed =
                life.had_neighbour(cut.start..cut.start) || cut.start <= life.start.end;
            let linked = life.seen.iter().find(|it| cut.end < it.0 && matches!(it.1, Seen::Up(_)));
            let back_at = linked.map_or(NEVER, |it| it.0).min(cut.end + KEEPALIVE);
            if is_noticed || !self.accepts(Excuse::UnawareOfBeingOffline) {
                cut
            } else {
                cut.start..back_at.min(life.end.end)
            }
        });
        self.faults_of(life, &[Fault::Pause, Fault::Suspend]).chain(cuts)
    }

    /// Returns the periods in which messages between two processes may be delayed.
    pub(super) fn delays_between(&self, one: usize, other: usize) -> Spans {
        let absences = self.absences(one).chain(self.absences(other));
        self.delays.with(absences.filter(|_| self.accepts(Excuse::Absence)))
    }

    /// Returns whether a process was absent in a period, or still returning.
    pub(super) fn was_absent(&self, life: usize, period: Span) -> bool {
        let unrepaired = self.outages.with(self.absences(life)).bridged(REPAIR);
        self.absences(life).any(|absence| {
            let end = unrepaired.touching(absence.clone()).map(|it| it.end).max();
            absence.start <= period.end && period.start <= end.unwrap_or(absence.end) + REPAIR
        })
    }

    /// Returns the periods in which a failed member counted as present, as no neighbour noticed.
    pub(super) fn unnoticed_failures(&self) -> impl Iterator<Item = Span> {
        self.everyone().flat_map(|life| self.unnoticed_failures_of(life))
    }

    pub(super) fn unnoticed_failures_of(&self, life: usize) -> impl Iterator<Item = Span> {
        let end = self.lives[life].end.end;
        // An outage may begin before the service has noticed the death.
        let outage = self.outages.touching(end..end + REPAIR).map(|it| it.end).max();
        let death = outage.map(|until| end..until + ABSENCE - RETURN);
        let death = death.or_else(|| self.crash_after_return(life));
        let as_member =
            self.absences(life).filter(move |it| self.lives[life].joined_at <= it.start);
        let failures = as_member.chain(death).filter(|_| self.accepts(Excuse::UnseenFailure));
        failures.filter(move |span| self.is_unseen(life, span.start))
    }

    /// Returns how long the service waits for a process that crashed just after it reconnected.
    fn crash_after_return(&self, life: usize) -> Option<Span> {
        let end = self.lives[life].end.end;
        let mut absences = self.absences(life).chain(self.faults_of(life, &[Fault::Cut]));
        let has_just_returned = absences.any(|it| it.end < end && end < it.end + RESUME);
        has_just_returned.then(|| end..end + RETURN)
    }

    /// Returns the periods in which a newcomer has no link because it joined behind a process that
    /// crashed unnoticed (see [`Self::crash_after_return`]).
    pub(super) fn waits_for_first_link(&self, newcomer: usize) -> impl Iterator<Item = Span> {
        let crashes = self.everyone().filter_map(move |it| {
            self.crash_after_return(it).filter(|span| self.is_unseen(it, span.start))
        });
        let joined_at = self.lives[newcomer].joined_at;
        crashes.filter(move |it| it.contains(&joined_at) && self.accepts(Excuse::UnseenFailure))
    }

    /// Returns whether the injected faults explain why no neighbour saw a process fail. A healthy
    /// neighbour that merely overlooks the failure is no excuse.
    fn is_unseen(&self, victim: usize, at: Millis) -> bool {
        let others = || self.everyone().filter(|it| *it != victim);
        let is_down = |it: &(Millis, Seen)| it.1 == Seen::Down && (at..at + REPAIR).contains(&it.0);
        let around = at.saturating_sub(REPAIR)..at + REPAIR;
        let has_failed_too = |it: usize| {
            around.contains(&self.lives[it].end.end) || self.was_absent(it, at..around.end)
        };
        let lacks_witness = !self.lives[victim].had_neighbour(at..at)
            || self.has_only_stale_links(victim, at)
            || self.outages.touches(at..around.end)
            || others().any(has_failed_too);
        // If nobody has a link to the victim, any `Down` is due to another fault.
        let is_down_seen = others().flat_map(|it| &self.lives[it].seen).any(is_down);
        lacks_witness && !(is_down_seen && others().any(|it| self.may_have_link(it, victim, at)))
    }

    /// Returns whether a process has linked with a peer, and has not lost that link in one of the
    /// peer's earlier absences.
    fn may_have_link(&self, life: usize, peer: usize, at: Millis) -> bool {
        let times = |event: Seen| {
            self.lives[life].seen.iter().filter(move |it| it.1 == event).map(|it| it.0)
        };
        let was_away = |when| self.absences(peer).any(|it| it.contains(&when) && it.end <= at);
        let linked_at = times(Seen::Up(self.lives[peer].id)).max();
        linked_at.is_some_and(|up| !times(Seen::Down).any(|down| up <= down && was_away(down)))
    }

    /// Returns whether a process has only just returned from an absence during which the chain has
    /// closed around it. Its program has not read `Down` yet, but its former neighbours have
    /// dropped their links, so they cannot see it fail again.
    fn has_only_stale_links(&self, life: usize, at: Millis) -> bool {
        let seen = &self.lives[life].seen;
        self.absences(life).filter(|it| it.start + REPAIR <= it.end).any(|absence| {
            let is_relinked = |(when, event): &(Millis, Seen)| {
                (absence.end..=at).contains(when) && matches!(event, Seen::Up(_))
            };
            (absence.end..absence.end + REPAIR).contains(&at) && !seen.iter().any(is_relinked)
        })
    }

    /// Returns whether a process had only just joined, so that the chain may not have known of it.
    pub(super) fn is_joining(&self, life: usize, at: Millis) -> bool {
        // A message that a process sends to itself arrives without any link.
        let is_link = |seen: &Seen| {
            matches!(seen, Seen::Up(_)) || matches!(seen, Seen::Message { id, .. } if id.0 != life)
        };
        let life = &self.lives[life];
        let was_linked = life.seen.iter().any(|it| it.0 < at && is_link(&it.1));
        let time = if was_linked { TRANSIT } else { REPAIR };
        self.outages.longest_break(life.joined_at..at) < time
    }

    /// Returns whether a period in `by` lasts at least `time`, and can delay a message to a reader.
    fn is_held_up(&self, id: MessageId, reader: usize, by: &Spans, time: Millis) -> bool {
        let at = self.sent(id).at;
        let around = at.saturating_sub(REPAIR)..at + REPAIR;
        let delays = self.delays_between(id.0, reader).bridged(REPAIR);
        let due = delays.touching(around.clone()).map(|it| it.end).fold(at, Millis::max) + REPAIR;
        by.touching(around.start..due).any(|it| it.end - it.start >= time)
    }

    /// Returns whether a reader was out of the sender's reach for so long that the message lapsed.
    pub(super) fn is_out_of_reach(&self, id: MessageId, reader: usize) -> bool {
        let apart = self.outages.with(self.absences(id.0).chain(self.absences(reader)));
        self.is_held_up(id, reader, &apart.bridged(REPAIR), ABSENCE)
    }

    /// Returns whether the manual lets a reader miss a message that it was owed.
    pub(super) fn may_lapse(&self, id: MessageId, reader: usize) -> bool {
        let unread = self.faults_of(reader, &[Fault::Deaf]).collect();
        self.accepts(Excuse::OutOfReach) && self.is_out_of_reach(id, reader)
            || self.accepts(Excuse::UnreadQueue) && self.is_held_up(id, reader, &unread, UNREAD)
            || self.may_stay_unsent(id)
            || self.accepts(Excuse::HistoryFull) && self.is_pushed_out(id, reader)
    }

    /// Returns whether later messages overflowed the history or backlog kept for an absent reader.
    fn is_pushed_out(&self, id: MessageId, reader: usize) -> bool {
        let at = self.sent(id).at;
        let Some(missed_at) = self.gap_for(id, reader) else { return false };
        let later = self.messages().filter(|it| {
            (it.0 != id.0 || id.1 <= it.1) && (at..=missed_at).contains(&self.sent(*it).at)
        });
        let is_overflow = if self.stays_with_sender(id, reader, missed_at) {
            self.cost(later.filter(|it| self.shares_queue(id, *it))) > BACKLOG_BYTES_KEPT
        } else {
            self.cost(later) > HISTORY_BYTES
        };
        is_overflow && self.was_absent(reader, at..missed_at)
    }

    fn cost(&self, messages: impl Iterator<Item = MessageId>) -> usize {
        messages.map(|it| self.sent(it).bytes + OVERHEAD_BYTES).sum()
    }

    fn shares_queue(&self, id: MessageId, other: MessageId) -> bool {
        id.0 == other.0 && self.sent(id).to == self.sent(other).to
    }

    /// Returns whether a message certainly stayed in its sender's backlog, without being uploaded
    /// to the other members. Traffic to other recipients cannot evict it from there.
    fn stays_with_sender(&self, id: MessageId, reader: usize, until: Millis) -> bool {
        let (sender, Sent { at, to, .. }) = (&self.lives[id.0], self.sent(id));
        let earlier = (0..=id.1).map(|it| (id.0, it));
        let burst = earlier.filter(|it| self.shares_queue(id, *it) && self.sent(*it).at == at);
        // A recipient that returns in between may be sent the backlog along the chain.
        let mut absences = self.absences(reader).filter(|it| at <= it.end && it.start <= until);
        to.is_some()
            && burst.map(|it| self.sent(it).bytes).sum::<usize>() > BACKLOG_BYTES_MIN
            && absences.next().is_some_and(|it| it.start <= at)
            && absences.next().is_none()
            && until < sender.end.start
            && !sender.calls.iter().any(|call| id.1 < call.sent && call.at <= until)
    }

    /// Returns whether a message's sender has lacked the service for too long: to join, or to get
    /// the key of a member that it does not know.
    pub(super) fn may_stay_unsent(&self, id: MessageId) -> bool {
        let (sender, Sent { at, to, .. }) = (&self.lives[id.0], self.sent(id));
        let offline = self.outages.with(self.absences(id.0)).bridged(REPAIR);
        // A full table forgets a key, and so does the news that its member has left.
        let has_left =
            |to| self.lives.iter().any(|it| it.id == Some(to) && it.exit == Some(Act::Leave));
        let needs_key = to.is_some_and(|to| {
            !sender.knows(to, at) || self.record.has_small_tables || has_left(to)
        });
        let joined_late = at.max(sender.start.start + KEPT) <= sender.joined_at.min(sender.end.end);
        self.accepts(Excuse::NotJoined) && joined_late
            || self.accepts(Excuse::NoKey)
                && needs_key
                && self.is_held_up(id, id.0, &offline, KEPT - REPAIR)
    }

    /// Returns whether a reader was absent while no other member stayed to keep a message.
    pub(super) fn is_unkept(&self, id: MessageId, reader: usize, at: Millis) -> bool {
        let sent_at = self.sent(id).at;
        let has_stayed = |it: usize| {
            let life = &self.lives[it];
            life.start.end < sent_at && at < life.end.start && !self.was_absent(it, sent_at..at)
        };
        self.was_absent(reader, sent_at..at) && !self.everyone().any(has_stayed)
    }

    /// Returns whether a process had called `leave` by the time `at`.
    pub(super) fn is_leaving(&self, life: usize, at: Millis) -> bool {
        self.lives[life].calls.last().is_some_and(|call| call.act == Act::Leave && call.at <= at)
    }

    pub(super) fn describe_arrival(&self, id: MessageId, at: Millis) -> String {
        format!("gets {} at {}", self.record.describe(id), seconds(at))
    }
}
