//! Judges the results of `flush`, `leave` and `detach`.

use super::{
    Millis, NEVER,
    excuses::Excuse,
    oracle::{ABSENCE, Breach, DETECTION, KEPT, NEWCOMER, Oracle, REPAIR, TRANSIT},
    record::{Call, Life, MessageId, Outcome, Seen, Sent},
    script::Act,
    seconds,
    spans::{Span, Spans},
};

/// A node that has asked the service about one recipient waits this long before its next query.
const QUERY_INTERVAL: Millis = 125;

impl Oracle<'_> {
    pub(super) fn judge_calls(&self, sender: usize, report: &mut impl FnMut(Breach, String)) {
        let life = &self.lives[sender];
        // The first message that no call has covered yet, and the first after the last failed call.
        let (mut covered, mut reported) = (0, 0);
        for &Call { act, at, sent, result } in &life.calls {
            let name = format!("calls {act} at {}", seconds(at));
            let done = result.map_or(life.end.end.min(self.record.now), |it| it.0);
            // An offline sender starts to wait for confirmations only once it reaches the service.
            let offline = self.outages.with(self.absences(sender));
            let returns = offline.touching(at..done).map(|it| it.end).filter(|end| *end < done);
            let until = returns.fold(at, Millis::max) + KEPT;
            let unnoticed = self.unnoticed_failures().map(|it| it.start..it.end.min(until));
            let wait = self.delays_between(sender, sender).with(unnoticed).longest_break(at..done);
            let detection = self.allowance(Excuse::SlowDetection, DETECTION + self.record.lag);
            let limit = match self.is_calm(at..done) {
                true => self.transit_time() + NEWCOMER,
                false => self.repair_time().max(detection) + NEWCOMER,
            };
            if wait > limit && wait > limit + self.transfer_time(at..done) {
                report(Breach::Hang, format!("{name}, and waits {} s", seconds(wait)));
            }
            let Some((_, outcome)) = result else { continue };
            let since = |first| (first..sent).map(|number| (sender, number));
            let mut check = |is_true: bool, breach| {
                if !is_true {
                    report(breach, format!("{name}: {outcome:?} at {}", seconds(done)));
                }
            };
            match outcome {
                Outcome::Flushed => {
                    let open = since(covered).find(|id| !self.is_flushed(*id, done));
                    let untold = || since(reported).find(|id| self.is_known_missed(*id, at));
                    if let Some(id) = open.or_else(untold) {
                        let (done, message) = (seconds(done), self.record.describe(id));
                        report(
                            Breach::FalseSuccess,
                            format!("{name}: at {done} despite {message}"),
                        );
                    }
                }
                Outcome::Lost => check(since(0).any(|id| self.is_lost(id)), Breach::FalseLost),
                Outcome::NotReceived { is_expected } => {
                    let is_true = since(0).any(|id| self.is_not_received(id, done));
                    check(is_true, Breach::FalseNotReceived);
                    let is_avoidable = since(0).any(|id| self.is_avoidable(id, done));
                    check(!is_true || is_expected || is_avoidable, Breach::Unexpected);
                }
                Outcome::Alone => {
                    check(since(covered).any(|id| self.is_alone(id, done)), Breach::FalseAlone);
                }
                Outcome::NotConfirmed => {
                    let is_true = since(covered).any(|id| self.is_in_doubt(id, done));
                    check(is_true, Breach::FalseNotConfirmed);
                }
            }
            covered = sent;
            reported = if outcome == Outcome::Flushed { reported } else { sent };
        }
    }

    /// Returns the processes of the member that a message is addressed to.
    fn addressees(&self, id: MessageId) -> impl Iterator<Item = usize> {
        self.everyone().filter(move |it| self.sent(id).to.is_some() && self.is_for(id, *it))
    }

    /// Returns the processes that were members when a message was sent, and still run at `done`.
    fn audience(&self, id: MessageId, done: Millis) -> impl Iterator<Item = usize> {
        self.everyone().filter(move |&it| {
            let life = &self.lives[it];
            let stays = done + self.record.lag < life.end.start;
            self.is_owed(id, it) && life.joined_at < self.sent(id).at && stays
        })
    }

    fn is_flushed(&self, id: MessageId, done: Millis) -> bool {
        let (sent, by) = (self.sent(id), done + self.record.lag);
        if sent.to.is_some() {
            // If recording lags, the events still queued in a stopped process were never recorded.
            let has_stopped = |it: usize| {
                let end = &self.lives[it].end;
                end.start < by && sent.at < end.end || self.was_absent(it, sent.at..by)
            };
            return self.first_arrival(id) <= by
                || self.record.lag > 0 && self.addressees(id).any(has_stopped);
        }
        self.audience(id, done).all(|it| {
            self.arrival(id, it).is_some_and(|at| at <= by)
                || self.accepts(Excuse::FlushSkipsJoining) && self.is_joining(it, sent.at)
                || self.accepts(Excuse::FlushSkipsAbsent) && self.was_absent(it, sent.at..by)
        })
    }

    /// Returns whether a reader had a `Gap` for a message, early enough to tell its sender by `at`.
    fn is_known_missed(&self, id: MessageId, at: Millis) -> bool {
        self.audience(id, at).filter(|it| self.arrival(id, *it).is_none()).any(|reader| {
            // A reader that does not know whose message it has missed cannot tell the sender.
            let is_named = |at: &Millis| {
                self.lives[reader].seen.contains(&(*at, Seen::Gap(self.lives[id.0].id)))
            };
            let since = self.gap_for(id, reader).filter(is_named).unwrap_or(NEVER);
            self.delays_between(id.0, reader).longest_break(since..at) > REPAIR + self.record.lag
        })
    }

    fn is_lost(&self, id: MessageId) -> bool {
        let has_missed = |it: usize| {
            let (had_gap, may_lapse) = (self.gap_for(id, it).is_some(), self.may_lapse(id, it));
            // A message that was kept for a newcomer can be missed like one that is owed.
            let is_ending = self.lives[it].end.contains(&self.sent(id).at);
            let was_kept = self.is_for(id, it) && !self.is_too_old(id, it);
            self.arrival(id, it).is_none()
                && (self.is_owed(id, it) && (had_gap || may_lapse)
                    || was_kept && (had_gap || is_ending) && may_lapse
                    || had_gap && self.is_in_dispute(id, it))
                || self.accepts(Excuse::FalseAlarm) && had_gap && self.is_out_of_reach(id, it)
        };
        self.everyone().any(has_missed)
            || self.first_arrival(id) == NEVER && self.may_stay_unsent(id)
    }

    fn is_not_received(&self, id: MessageId, done: Millis) -> bool {
        self.accepts(Excuse::LeftUnconfirmed)
            && !self.addressees(id).any(|it| self.is_confirmed(id, it, done, TRANSIT))
            && self.addressees(id).any(|it| self.is_leaving(it, done))
    }

    /// Returns whether a `NotReceived` may be marked as unexpected, because the sender had no
    /// recent sign that the recipient was still present.
    fn is_avoidable(&self, id: MessageId, done: Millis) -> bool {
        let at = self.sent(id).at;
        let was_there = |it: usize| {
            // If a sender has not just heard the recipient, it first has to ask the service, which
            // it cannot do before it has joined.
            let is_heard = self.lives[id.0].seen.iter().any(|(when, seen)| {
                matches!(seen, Seen::Message { id, .. } if id.0 == it)
                    && at.abs_diff(*when) < TRANSIT
            });
            let is_recent = |it: &&Sent| it.to.is_some() && at < it.at + QUERY_INTERVAL;
            let mut earlier = self.lives[id.0].sent[..id.1].iter().filter(is_recent);
            let other = earlier.rfind(|it| it.to != self.sent(id).to);
            let free_at = other.map_or(at, |it| it.at + QUERY_INTERVAL);
            let can_ask_at = free_at.max(self.lives[id.0].joined_at);
            let trip = 20.max(self.record.slow_trip);
            let asked_at = if is_heard { at } else { can_ask_at.saturating_add(trip) };
            self.is_leaving(it, done) && asked_at <= self.lives[it].end.start
        };
        // The service's answer takes a round trip.
        let asking = at..at + 40.max(self.record.slow_trip);
        let cannot_ask = self.was_absent(id.0, asking.clone()) || self.outages.touches(asking);
        self.accepts(Excuse::NoNewsOfRecipient)
            && self.is_not_received(id, done)
            && (cannot_ask || !self.addressees(id).any(was_there))
    }

    fn is_alone(&self, id: MessageId, done: Millis) -> bool {
        self.first_arrival(id) == NEVER && self.audience(id, done).all(|it| self.may_lapse(id, it))
    }

    /// Returns whether a reader has received a message, and then had `time` to confirm it.
    fn is_confirmed(&self, id: MessageId, reader: usize, done: Millis, time: Millis) -> bool {
        let period =
            self.arrival(id, reader).unwrap_or(NEVER)..done.min(self.lives[reader].end.start);
        self.delays_between(id.0, reader).longest_break(period) > time + self.record.lag
            && !self.is_out_of_reach(id, reader)
    }

    /// Returns the earliest time in a period at which the chain may have lacked a link. An outage
    /// of the service alone breaks no link.
    fn first_break(&self, period: Span) -> Millis {
        let changes = self.lives.iter().flat_map(|it| [it.start.clone(), it.end.end..it.end.end]);
        let breaks =
            Spans::from_iter(changes.chain(self.everyone().flat_map(|it| self.absences(it))));
        let first = breaks.touching(period.start.saturating_sub(KEPT)..period.end).next();
        first.map_or(NEVER, |it| it.start.max(period.start))
    }

    /// Returns whether all members have a message and all their links, and its sender can know
    /// that: it has made the last link itself, or the news has had time to reach it.
    fn is_known_whole(&self, id: MessageId, done: Millis) -> bool {
        let recent = done.saturating_sub(DETECTION)..done;
        let is_running = |it: &&Life| it.start.start <= done && recent.start <= it.end.end;
        let is_steady = |it: usize| {
            let life = &self.lives[it];
            // A link to a process that has just failed may not have been reported as down yet.
            !is_running(&life)
                || done < life.end.start && self.absences(it).all(|it| it.end < recent.start)
        };
        let running = || self.lives.iter().filter(is_running);
        let events = || running().flat_map(|it| &it.seen).filter(|it| it.0 <= done);
        let ups = || events().filter(|it| matches!(it.1, Seen::Up(_))).map(|it| it.0);
        let link_ends = ups().count() - events().filter(|it| it.1 == Seen::Down).count();
        let whole_at = ups().max().unwrap_or(0);
        let is_own_link = |it: &(Millis, Seen)| it.0 == whole_at && matches!(it.1, Seen::Up(_));
        // The service expects a link to a member whose failure nobody has seen, until it restarts.
        let is_listed = |it: usize| {
            let is_heir = |heir: &Life| heir.id == self.lives[it].id && heir.joined_at <= done;
            self.unnoticed_failures_of(it).any(|span| span.contains(&done))
                && !self.lives[it + 1..].iter().any(is_heir)
        };
        // It also awaits a member that has ended during an outage, or too shortly before the outage
        // for a repair.
        let is_awaited = |it: &Span| {
            let period = it.start.saturating_sub(REPAIR)..=done;
            self.lives.iter().any(|life| period.contains(&life.end.end))
        };
        // A receipt is kept only as long as its message, so it may expire in an absence.
        let may_lack_receipt = self.sent(id).at + ABSENCE <= done
            && self.addressees(id).any(|it| self.is_out_of_reach(id, it));
        self.everyone().all(|it| is_steady(it) && !is_listed(it))
            && !self.outages.touching(done..done).any(is_awaited)
            && !may_lack_receipt
            && link_ends + 2 == 2 * running().count()
            && self.audience(id, done).all(|it| self.arrival(id, it).is_some_and(|at| at <= done))
            && (self.record.lag == 0 && self.lives[id.0].seen.iter().any(is_own_link)
                || whole_at + TRANSIT + self.record.lag < done)
    }

    fn is_in_doubt(&self, id: MessageId, done: Millis) -> bool {
        let sent = self.sent(id);
        let is_confirmed = |reader: usize| self.is_confirmed(id, reader, done, REPAIR);
        // Only the service can tell a member that has left from one that is absent.
        let is_unanswered =
            self.outages.touches(sent.at..done) || self.was_absent(id.0, sent.at..done);
        let is_absent = |it: usize| {
            let life = &self.lives[it];
            let heir = self.lives[it + 1..].iter().find(|heir| heir.id == life.id);
            let is_down = life.end.end <= done
                && sent.at < heir.map_or(NEVER, |heir| heir.joined_at + REPAIR)
                && (life.exit != Some(Act::Leave)
                    || self.accepts(Excuse::LeftUnheard)
                        && (self.may_leave_unheard(it) || is_unanswered));
            is_down || self.is_joining(it, sent.at) || self.was_absent(it, sent.at..done)
        };
        // A sender that is behind a gap cannot know who else there is, or what they have.
        let gaps =
            self.outages.with(self.absences(id.0).chain(self.unnoticed_failures())).bridged(REPAIR);
        let is_behind_gap = gaps.touching(sent.at.saturating_sub(REPAIR)..done).any(|gap| {
            let is_over = self.delays.longest_break(gap.end..done) > REPAIR + self.record.lag;
            let broken_at = self.first_break(gap.clone());
            broken_at + KEPT <= done.min(gap.end + REPAIR) + REPAIR
                && !(is_over && self.audience(id, done).all(is_confirmed))
        }) && !self.is_known_whole(id, done);
        self.accepts(Excuse::BrokenChain) && is_behind_gap
            || self.accepts(Excuse::RecipientAbsent)
                && self.addressees(id).any(is_absent)
                && !self.addressees(id).any(is_confirmed)
    }
}
