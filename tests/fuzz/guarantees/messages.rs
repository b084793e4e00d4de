//! Checks the events that each program has read, and the messages that it has missed.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Millis, NEVER, SECOND,
    excuses::Excuse,
    oracle::{ABSENCE, Breach, DETECTION, KEPT, NEWCOMER, Oracle, REPAIR},
    record::{Life, MessageId, Outcome, Seen},
    script::{Act, Fault},
    seconds,
    spans::Span,
};

/// The maximum error in the nodes' estimates of another node's start time.
const CLOCK_ERROR: Millis = SECOND;

/// The error that a node adds to a message's date if it reads the message late: a ninth of the 8 s
/// between its neighbour's clock readings.
const READING_ERROR: Millis = 8 * SECOND / 9;

impl Oracle<'_> {
    pub(super) fn judge_events(&self, reader: usize, report: &mut impl FnMut(Breach, String)) {
        let (mut had, mut latest) = (BTreeSet::new(), BTreeMap::new());
        for &(at, ref seen) in &self.lives[reader].seen {
            let breach = match *seen {
                Seen::Message { id, from, is_broadcast, is_verified } => {
                    let is_right = self.is_for(id, reader)
                        && from == self.lives[id.0].id
                        && is_broadcast == self.sent(id).to.is_none();
                    let checks = [
                        (Breach::Wrong, !is_right),
                        (Breach::Twice, !had.insert(id) || self.had_before_restart(id, reader)),
                        (Breach::Reordered, latest.insert(id.0, id.1) > Some(id.1)),
                        (Breach::Unverified, !is_verified),
                        (Breach::Unowed, self.is_too_old(id, reader)),
                    ];
                    for (breach, _) in checks.into_iter().filter(|it| it.1) {
                        report(breach, self.describe_arrival(id, at));
                    }
                    if let Some(wait) = self.needless_wait(id, reader, at) {
                        let arrival = self.describe_arrival(id, at);
                        report(Breach::Stall, format!("{arrival}, after {} s", seconds(wait)));
                    }
                    continue;
                }
                Seen::Gap(from) => {
                    let is_explained = self.messages().any(|id| {
                        let is_passed = latest.get(&id.0) >= Some(&id.1);
                        (self.lives[id.0].id == from || self.is_gap_of_full_table(seen))
                            && self.explains_gap(id, reader, at, is_passed)
                    });
                    (!is_explained && !self.may_have_forgotten(from, at))
                        .then_some(Breach::FalseGap)
                }
                Seen::Left(id) => (!self.may_be_gone(id, reader, at)).then_some(Breach::FalseLeft),
                Seen::Garbage => Some(Breach::Wrong),
                Seen::Refused => Some(Breach::Ended),
                Seen::Up(_) | Seen::Down => None,
            };
            breach
                .into_iter()
                .for_each(|it| report(it, format!("reads {seen:?} at {}", seconds(at))));
        }
    }

    /// Returns whether a full table may have evicted a sender, which can cause a false `Gap`.
    fn may_have_forgotten(&self, sender: Option<u64>, at: Millis) -> bool {
        let is_long_gone = |life: &Life| {
            let is_named = sender.is_none_or(|_| life.id == sender);
            is_named
                && life.end.end <= at
                && life.sent.first().is_some_and(|it| it.at + ABSENCE <= at)
        };
        self.record.has_small_tables
            && self.accepts(Excuse::FullTable)
            && self.lives.iter().any(is_long_gone)
    }

    /// Returns whether a message justifies a `Gap` at some time. It `is_passed` if the reader has
    /// already had this message or a later message of its sender.
    fn explains_gap(&self, id: MessageId, reader: usize, at: Millis, is_passed: bool) -> bool {
        let is_lacked = self.is_for(id, reader) && !is_passed && self.arrival(id, reader).is_none();
        if at < self.sent(id).at {
            false
        } else if self.sent(id).at < self.lives[reader].start.start {
            // A message that was kept for a newcomer can be missed like a message that is owed. And
            // if its sender has dropped it, a reader that started just after it cannot tell that it
            // was not owed.
            let is_undatable = self.accepts(Excuse::FalseAlarm)
                && self.lives[reader].start.start <= self.sent(id).at + CLOCK_ERROR
                && (self.came_too_late(id, reader) || self.is_forgotten(id, reader, at));
            // After a long absence, its own or that of all who kept the message, the reader sees
            // only a hole in the log, without its recipient.
            let away = self.outages.with(self.absences(reader)).bridged(REPAIR);
            let mut since_start = away.touching(self.lives[reader].start.start..at);
            let was_away = since_start.any(|it| it.start + ABSENCE <= it.end)
                || self.has_outlived_its_keepers(id, reader, at);
            let may_miss =
                self.may_lapse(id, reader) || is_undatable || self.is_in_dispute(id, reader);
            !self.is_too_old(id, reader)
                && (is_lacked && may_miss || was_away && self.accepts(Excuse::FalseAlarm))
        } else {
            is_lacked
                || self.accepts(Excuse::FalseAlarm)
                    && (self.is_out_of_reach(id, reader) || self.is_unkept(id, reader, at))
        }
    }

    /// Returns whether a message is older than a long absence, and every other process has lost it
    /// or was absent when it was sent. Members also keep the messages for other recipients.
    fn has_outlived_its_keepers(&self, id: MessageId, reader: usize, at: Millis) -> bool {
        let sent_at = self.sent(id).at;
        let has_missed = |it: usize| {
            it != id.0
                && self.arrival(id, it).is_none()
                && self.absences(it).any(|span| span.contains(&sent_at))
        };
        let mut keepers = self.everyone().filter(|it| *it != reader && !has_missed(*it));
        sent_at + ABSENCE <= at && keepers.all(|it| self.held_until(id, it, sent_at..at) < at)
    }

    /// Returns whether every other process that had a message has since ended, or has been away for
    /// so long that it no longer keeps the message.
    fn is_forgotten(&self, id: MessageId, reader: usize, at: Millis) -> bool {
        let mut others = self.holders(id).filter(|it| it.0 != reader);
        others.all(|(holder, since)| self.held_until(id, holder, since..at) < at)
    }

    /// Returns when a process loses a message: when it ends, or when it begins a long absence in
    /// this period. A sender keeps its own messages.
    fn held_until(&self, id: MessageId, holder: usize, period: Span) -> Millis {
        let away = self.outages.with(self.absences(holder)).bridged(REPAIR);
        let long = away.touching(period).find(|it| holder != id.0 && it.start + ABSENCE <= it.end);
        long.map_or(NEVER, |it| it.start).min(self.lives[holder].end.end)
    }

    pub(super) fn judge_missing(&self, reader: usize, report: &mut impl FnMut(Breach, String)) {
        let end = self.lives[reader].end.start.min(self.record.now);
        let mut last_gap = None;
        for id @ (sender, number) in self.missed_by(reader) {
            let mut later = number..self.lives[sender].sent.len();
            let is_passed = later.any(|it| self.arrival((sender, it), reader).is_some());
            let gap = self.gap_for(id, reader);
            // A `Gap` does not say how many messages it stands for. If the reader has ended without
            // a later message, all but the first may still have been on their way.
            let is_first = last_gap.replace((sender, gap)) != Some((sender, gap));
            let is_given_up = is_first || is_passed || self.lives[reader].exit.is_none();
            // A `Gap` without a sender may stand for any other message.
            let named_gap = Seen::Gap(self.lives[sender].id);
            // A named `Gap` may be a false alarm about an earlier process with the sender's id.
            let is_named = |at| {
                self.lives[reader].seen.contains(&(at, named_gap.clone()))
                    && !self.may_have_forgotten(self.lives[sender].id, at)
            };
            let was_available = self.needless_wait(id, reader, end).is_some()
                || is_given_up
                    && gap.is_some_and(|at| at < self.lives[sender].end.start && is_named(at));
            let is_due =
                was_available && !self.may_lapse(id, reader) && !self.came_too_late(id, reader);
            let breach = match gap {
                None if is_passed || is_due || self.is_remembered(id, reader) => Breach::SilentLoss,
                None if self.is_in_farewell(id, reader) => Breach::SilentLoss,
                Some(_) if is_due => Breach::Dropped,
                None | Some(_) => continue,
            };
            report(breach, format!("never gets {}", self.record.describe(id)));
        }
    }

    /// Returns whether a reader and another recipient of a message both run until the history ends.
    /// That recipient can reveal the loss to the reader, however long the reader was absent.
    fn is_remembered(&self, id: MessageId, reader: usize) -> bool {
        let stays = |it: usize| self.lives[it].exit.is_none();
        stays(reader) && self.holders(id).any(|(holder, _)| holder != id.0 && stays(holder))
    }

    /// Returns whether a reader runs until the history ends, and a holder of a message has ended in
    /// good order. The service can then reveal the loss to the reader.
    pub(super) fn is_in_farewell(&self, id: MessageId, reader: usize) -> bool {
        let is_heard = |holder: usize| {
            let life = &self.lives[holder];
            let is_unheard = self.may_leave_unheard(holder)
                || life.end.start < life.joined_at.max(self.lives[reader].joined_at)
                || self.record.restores.iter().any(|at| life.end.start <= *at);
            matches!(life.exit, Some(Act::Leave | Act::Detach))
                && !(is_unheard && self.accepts(Excuse::UnheardEnd))
        };
        self.lives[reader].exit.is_none() && self.holders(id).any(|(holder, _)| is_heard(holder))
    }

    /// Returns whether a message's sender was told that it is alone, before the reader had joined.
    fn came_too_late(&self, id: MessageId, reader: usize) -> bool {
        let call = self.lives[id.0].calls.iter().find(|call| id.1 < call.sent);
        let result = call.and_then(|call| call.result);
        let (excuse, waited) = match result {
            Some((_, Outcome::Alone)) => (Excuse::ToldAlone, 0),
            Some((_, Outcome::NotReceived { .. } | Outcome::NotConfirmed | Outcome::Lost)) => {
                (Excuse::GraverError, NEWCOMER)
            }
            Some((_, Outcome::Flushed)) | None => return false,
        };
        self.accepts(excuse)
            && self.sent(id).at + waited <= self.lives[reader].joined_at
            && (waited == 0 || self.first_arrival(id) == NEVER)
    }

    /// Returns whether an earlier run of the reader's program has seen a message. The simulator
    /// also records the messages that reach a node during `detach`, because a sender's flush counts
    /// them. But no program sees them: "A node that is ending reports no further messages."
    fn had_before_restart(&self, id: MessageId, reader: usize) -> bool {
        let is_same = |it: &usize| self.lives[*it].id == self.lives[reader].id;
        let was_seen = (0..reader).filter(is_same).any(|earlier| {
            let life = &self.lives[earlier];
            let detach = life.calls.iter().find(|call| call.act == Act::Detach);
            self.arrival(id, earlier).is_some_and(|at| detach.is_none_or(|call| at <= call.at))
        });
        was_seen && !self.may_seem_new(id, reader)
    }

    /// Returns whether a message from before a reader's start can seem to be from after it. On slow
    /// lines, each hop shifts a broadcast's estimated send time. On ordinary lines, only a long
    /// delivery delay does.
    fn may_seem_new(&self, id: MessageId, reader: usize) -> bool {
        let sent = self.sent(id);
        let hops = BTreeSet::from_iter(self.lives.iter().map(|it| it.member)).len() as u64 - 1;
        let age = self.lives[reader].start.start.saturating_sub(sent.at);
        let error = self.date_error(id, reader);
        let drift = error.saturating_sub(CLOCK_ERROR);
        age < drift
            || sent.to.is_none() && age < hops * self.record.slow_trip + drift && age <= error
    }

    /// Returns how long before a reader's start a message may be sent and still be treated as owed.
    /// The reader allows a ninth of the message's delay for clock drift, and real drift adds more.
    /// The manual limits all that to a quarter of the delay.
    fn date_error(&self, id: MessageId, reader: usize) -> Millis {
        let at = self.sent(id).at;
        let delay =
            self.arrival(id, reader).or(self.gap_for(id, reader)).map_or_default(|it| it - at);
        let reading = if self.may_be_read_late(at..at + delay) { READING_ERROR } else { 0 };
        let growth = reading + (delay / 9).min(ABSENCE) + delay * self.record.drift / 1000;
        self.allowance(Excuse::SlightlyOlder, CLOCK_ERROR + growth.min(delay / 4))
    }

    /// Returns whether a process with a link was paused while a message was under way.
    fn may_be_read_late(&self, under_way: Span) -> bool {
        self.lives.iter().enumerate().any(|(index, life)| {
            self.faults_of(index, &[Fault::Pause]).any(|Span { start, end }| {
                start < under_way.end && under_way.start < end && life.had_neighbour(start..start)
            })
        })
    }

    /// Returns whether a message's signature shows that it predates a reader, while its estimated
    /// send time is inconclusive. A slow clock makes a signature seem older than it is.
    pub(super) fn is_in_dispute(&self, id: MessageId, reader: usize) -> bool {
        let age = self.lives[reader].start.start.saturating_sub(self.sent(id).at);
        let verified_age_max = if self.record.drift == 0 { CLOCK_ERROR } else { 0 };
        verified_age_max < age && age <= self.date_error(id, reader)
    }

    /// Returns whether a message predates a reader by more than the manual allows.
    pub(super) fn is_too_old(&self, id: MessageId, reader: usize) -> bool {
        let sent = self.sent(id);
        let age = self.lives[reader].start.start.saturating_sub(sent.at + self.record.lag);
        let around = sent.at.saturating_sub(self.record.lag)..sent.at + self.record.lag;
        let had_neighbour = || self.lives[id.0].had_neighbour(around);
        let margin = self.date_error(id, reader);
        let kept = self.allowance(Excuse::KeptForNewcomer, KEPT);
        age > margin && (age > kept + margin || had_neighbour())
    }

    /// Returns the longest time for which a reader lacked a message that another process had, while
    /// no fault kept them apart. Returns `None` if that time is within the allowed limit.
    fn needless_wait(&self, id: MessageId, reader: usize, until: Millis) -> Option<Millis> {
        let is_calm = self.is_calm(self.sent(id).at..until);
        let limit = if is_calm { self.transit_time() } else { self.repair_time() };
        let waits = self.holders(id).filter(|it| it.1 + limit < until).map(|(holder, since)| {
            let delays = self.delays_between(holder, reader).with(self.order_waits(id, reader));
            let delays = delays
                .with([holder, reader].into_iter().flat_map(|it| self.waits_for_first_link(it)));
            let since = since.max(self.lives[reader].start.end);
            let gone_at = self.held_until(id, holder, since..until);
            let has_left = matches!(self.lives[holder].exit, Some(Act::Leave | Act::Detach));
            let excuse = if has_left { Excuse::HoldersLeft } else { Excuse::NoHolder };
            let held_until = if self.accepts(excuse) { gone_at } else { NEVER };
            delays.longest_break(since..until.min(held_until))
        });
        let is_searching = || {
            (0..id.1).any(|it| {
                self.is_unkept((id.0, it), reader, until)
                    && self
                        .lives
                        .iter()
                        .any(|life| (self.sent((id.0, it)).at..until).contains(&life.start.start))
            })
        };
        let wait = waits.max().filter(|wait| *wait > limit)?;
        let search = if is_searching() { self.allowance(Excuse::OnlyNewcomers, KEPT) } else { 0 };
        (wait > limit + search + self.transfer_time(self.sent(id).at..until)).then_some(wait)
    }

    /// Returns the periods in which a message may wait for an earlier one from its silent sender.
    fn order_waits(&self, (sender, number): MessageId, reader: usize) -> Vec<Span> {
        let addressed = (0..number).map(|it| (sender, it)).filter(|it| self.sent(*it).to.is_some());
        // A restarted reader cannot tell a message from just before its start from an owed message.
        let may_be_owed = |id| {
            let age = self.lives[reader].start.start.saturating_sub(self.sent(id).at);
            let is_recent = 0 < age && age <= self.allowance(Excuse::SlightlyOlder, CLOCK_ERROR);
            self.is_owed(id, reader) || self.is_for(id, reader) && is_recent
        };
        let arrivals = addressed.filter(|it| may_be_owed(*it));
        let addressed = arrivals.map(|it| self.arrival(it, reader).unwrap_or(NEVER));
        let broadcasts = (0..number).filter_map(|it| self.searched_until((sender, it), reader));
        let complete_at = addressed.chain(broadcasts).max();
        let life = &self.lives[sender];
        let heir = self.lives[sender + 1..].iter().find(|it| it.id == life.id);
        let has_left = life.exit == Some(Act::Leave) && !self.may_leave_unheard(sender);
        let death = (!has_left).then(|| life.end.end..heir.map_or(NEVER, |it| it.joined_at));
        let silences = self.absences(sender).chain(death);
        silences
            .map(|it| it.start..it.end.min(it.start + ABSENCE).min(complete_at.unwrap_or(0)))
            .filter(|it| it.start < it.end && self.accepts(Excuse::SilentSender))
            .collect()
    }

    /// Returns until when a reader may wait for a broadcast that no other member could give it.
    fn searched_until(&self, id: MessageId, reader: usize) -> Option<Millis> {
        let sent = self.sent(id);
        let until = self.arrival(id, reader).unwrap_or(NEVER).min(sent.at + ABSENCE + REPAIR);
        let has_kept = |(holder, since): (usize, Millis)| {
            since + REPAIR < until
                && until < self.lives[holder].end.start
                && !self.was_absent(holder, since..until)
        };
        let has_newcomer = self.lives.iter().any(|it| (sent.at..until).contains(&it.start.start));
        let is_awaited = sent.to.is_none() && self.is_owed(id, reader) && has_newcomer;
        (is_awaited && !self.holders(id).any(has_kept)).then_some(until)
    }

    /// Returns whether a process left while the service was unreachable, which looks like a crash.
    pub(super) fn may_leave_unheard(&self, life: usize) -> bool {
        let end = self.lives[life].end.clone();
        self.was_absent(life, end.clone()) || self.outages.touches(end)
    }

    fn may_be_gone(&self, id: u64, reader: usize, at: Millis) -> bool {
        let delays = self.delays_between(reader, reader);
        // A restore empties the list, so every member is absent from it until it has reconnected.
        let is_restored = |it: &Millis| *it <= at && delays.longest_break(*it..at) < DETECTION;
        if self.accepts(Excuse::AbsentIsLeft) && self.record.restores.iter().any(is_restored) {
            return true;
        }
        // A process that ends before it learns its id has been a member all the same.
        self.everyone().filter(|it| self.lives[*it].id.is_none_or(|it| it == id)).any(|life| {
            let is_recent =
                |it: Span| it.start < at && delays.longest_break(it.end..at) < DETECTION;
            self.lives[life].end.start <= at
                || self.accepts(Excuse::AbsentIsLeft) && self.absences(life).any(is_recent)
        })
    }
}
