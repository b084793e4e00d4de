//! Who else is present. Links cannot tell a neighbour that is gone from one that is about to be
//! linked again, so the node asks the service whenever that decides the fate of a message.

use super::{
    ChainLogs, LocalTime,
    lane::SideMode,
    timing::{
        ABSENCE_MAX, QUESTION_TIMEOUT, REQUEST_INTERVAL, RETRY_INTERVAL, TICK_INTERVAL,
        TRANSIT_TIME,
    },
};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        limits::{ALONE_LINGER, LINK_DELIVERY_TIMEOUT},
    },
    wire::presence::{PresenceReply, PresenceRequest},
};

/// What the service has said about the other members.
#[derive(Debug, Default)]
pub(super) struct Audience {
    /// Whether the service answers questions. Otherwise the state of the sides has to do.
    pub(super) is_known: bool,
    /// The modes that follow from the links alone.
    links: Sides<SideMode>,
    /// Whether a member may be present on each side. It holds until a link changes.
    is_present: Option<Sides<bool>>,
    /// Whether the last answer since a side had a neighbour found nobody there.
    was_deserted: Sides<bool>,
    /// Set while an answer is awaited: whether that will still hold.
    pending: Option<bool>,
    asked_at: Option<LocalTime>,
    /// When the last answer that held was asked for, and since when a later one has been wanted.
    answered_for: Option<LocalTime>,
    wanted_at: Option<LocalTime>,
    /// Whether it has only ever refused, as a cluster does whose rules are too old.
    is_mute: bool,
    /// Whether a wait outside the logs depends on the next answer.
    pub(super) is_needed: bool,
    /// Whether another member has been present since the node last knew that it was alone.
    had_company: bool,
    /// When each side was last in order, or this node back from an absence.
    whole_at: Sides<LocalTime>,
    /// Messages sent before this were not sent by a node that was alone.
    owed_until: Option<LocalTime>,
}

impl Audience {
    /// Returns whether the service has confirmed that no other member is present.
    pub(super) fn is_empty(&self) -> bool {
        self.is_present == Some(Sides([false; 2]))
    }

    /// Returns whether a message had an addressee, who is absent or has only just left.
    pub(super) fn had_addressee(&self, sent_at: LocalTime) -> bool {
        self.owed_until.is_some_and(|until| sent_at < until)
    }

    fn has_answers(&self) -> bool {
        self.is_known && (self.had_company || !self.is_mute)
    }

    /// Returns whether the last answer is as recent as a date, and has it renewed if not.
    pub(super) fn confirm(&mut self, date: LocalTime, now: LocalTime) -> bool {
        let is_recent = !self.has_answers() || Some(date) <= self.answered_for;
        self.wanted_at = self.wanted_at.or((!is_recent).then_some(now));
        is_recent
    }

    fn has_two_ends(&self) -> bool {
        self.links == Sides([SideMode::End; 2])
    }

    /// Returns the mode of each side.
    fn modes(&self, now: LocalTime) -> Sides<SideMode> {
        let is_end = |part| {
            self.links[part] == SideMode::End
                || !self.links[part].has_neighbour() && self.is_present.is_some_and(|it| !it[part])
        };
        // A member that was cut off is on neither side, and yet present.
        let trusts_ends =
            Part::BOTH.map(is_end) != [true; 2] || self.is_empty() || !self.has_answers();
        Sides(Part::BOTH.map(|part| match is_end(part) {
            true if trusts_ends => SideMode::End,
            false if self.links[part] != SideMode::Broken => self.links[part],
            _ if now < self.whole_at[part] + LINK_DELIVERY_TIMEOUT => SideMode::Waiting,
            _ => SideMode::Broken,
        }))
    }

    pub(super) fn handle_pause(&mut self, now: LocalTime) {
        self.whole_at = Sides([now; 2]);
        self.forget();
    }

    fn forget(&mut self) {
        (self.is_present, self.wanted_at) = (None, None);
        self.pending = self.pending.map(|_| false);
    }
}

impl ChainLogs {
    /// Begins a session with the service, which has assigned an id.
    pub(crate) fn handle_welcome(&mut self, id: Option<MemberId>, answers_questions: bool) {
        let audience = &mut self.audience;
        audience.whole_at = Sides([self.now; 2]);
        (self.id, audience.is_known) = (id, answers_questions);
        (audience.is_present, audience.pending, audience.wanted_at) = (None, None, None);
        self.log(self.own).sender = id;
    }

    /// The service has introduced or withdrawn a neighbour, which outdates its answers.
    pub(crate) fn handle_link_update(&mut self) {
        self.audience.forget();
    }

    /// Returns whether a gap that stays open may count as an end, with no member behind it.
    pub(crate) fn may_end_at(&self, part: Part) -> bool {
        !self.audience.has_answers() || self.audience.was_deserted[part]
    }

    /// Combines the modes that the links suggest with what the service has said.
    pub(super) fn set_links(&mut self, links: Sides<SideMode>) {
        let (audience, now) = (&mut self.audience, self.now);
        for part in Part::BOTH {
            let (before, after) =
                (audience.links[part].has_neighbour(), links[part].has_neighbour());
            if before != after {
                audience.forget();
            }
            audience.had_company |= before || after;
            audience.was_deserted[part] &= !after;
            if before || self.lanes[part].mode == SideMode::End {
                audience.whole_at[part] = audience.wanted_at.unwrap_or(now);
            }
        }
        if audience.wanted_at.is_some_and(|at| at + LINK_DELIVERY_TIMEOUT <= now) {
            audience.forget();
        }
        audience.links = links;
        self.set_modes(self.audience.modes(now));
    }

    /// Returns when the next question is due, if there is one.
    fn question_due(&self) -> Option<LocalTime> {
        let audience = &self.audience;
        if !audience.is_known {
            return None;
        }
        let has_work = self.retention.unstable_bytes + self.outbox.queued_bytes > 0
            || self.outcomes.has_doubt()
            || audience.is_needed
            || audience.has_two_ends();
        let is_any = |mode| self.lanes.iter().any(|lane| lane.mode == mode);
        let is_open = has_work && (is_any(SideMode::Waiting) || is_any(SideMode::Broken));
        let is_unanswered = audience.wanted_at.is_some()
            || audience.is_present.is_none()
                && (is_open || audience.has_two_ends() || is_any(SideMode::Broken));
        let interval = match is_open {
            _ if is_unanswered || self.outcomes.unmet_addressee().is_some() => REQUEST_INTERVAL,
            true if is_any(SideMode::Waiting) => RETRY_INTERVAL,
            true => TICK_INTERVAL,
            false => return None,
        };
        let interval = if audience.pending.is_some() { QUESTION_TIMEOUT } else { interval };
        Some(audience.asked_at.map_or(LocalTime::START, |at| at + interval))
    }

    pub(crate) fn has_question(&self) -> bool {
        self.question_due().is_some_and(|at| at <= self.now)
    }

    /// Returns a question for the service, if one is due. Call it only during a session.
    pub(crate) fn poll_question(&mut self) -> Option<PresenceRequest> {
        self.has_question().then_some(())?;
        (self.audience.pending, self.audience.asked_at) = (Some(true), Some(self.now));
        Some(PresenceRequest { node: self.outcomes.unmet_addressee() })
    }

    /// Takes the service's answer, or `None` if it has refused to give one.
    pub(crate) fn handle_answer(&mut self, reply: Option<PresenceReply>) {
        let (audience, now) = (&mut self.audience, self.now);
        let still_holds = audience.pending.take() == Some(true);
        let Some(PresenceReply { is_present, absent_ms, node }) = reply else {
            audience.asked_at = Some(now + TRANSIT_TIME);
            audience.is_mute = audience.answered_for.is_none();
            return;
        };
        if let Some((member, may_return)) = node {
            let logs = self.logs.values().filter(|log| log.sender == Some(member));
            let until = logs.map(|log| log.expected_until.max(log.active_at + ALONE_LINGER)).max();
            let left = (!may_return).then(|| until.unwrap_or(LocalTime::MIN));
            self.outcomes.handle_addressee(member, left, now);
        }
        if !still_holds {
            return;
        }
        (audience.is_present, audience.answered_for) = (Some(is_present), audience.asked_at);
        (audience.wanted_at, audience.is_mute, audience.is_needed) = (None, false, false);
        audience.had_company |= !audience.is_empty();
        audience.was_deserted = is_present.map(|it| !*it);
        if audience.is_empty() {
            let absent = absent_ms.map(|ms| now.minus_millis(ms) + ABSENCE_MAX);
            // Of nodes that quit together one is the last, and cannot know it.
            let left = std::mem::take(&mut audience.had_company).then(|| now + ALONE_LINGER);
            audience.owed_until = audience.owed_until.max(absent).max(left);
        }
        self.set_modes(self.audience.modes(now));
        self.touch_all();
    }

    pub(super) fn audience_deadlines(&self) -> [Option<LocalTime>; 3] {
        let [tail, head] = self.audience.whole_at.0.map(|at| Some(at + LINK_DELIVERY_TIMEOUT));
        [self.question_due(), tail, head]
    }
}
