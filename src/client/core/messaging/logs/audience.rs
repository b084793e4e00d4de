//! Tracks which other members are present, and derives the mode of each side from that.
//!
//! A missing link does not show whether the neighbour has gone or is about to be linked again. A
//! node that guessed would drop messages while its only partner is paused, or report a loss after
//! all members have left in order. So whenever the outcome of a message depends on it, the node
//! sends the service a *presence query*, called a question in the code.
//!
//! # Invariants
//!
//! An answer is used only until a link changes, the session restarts or the process pauses; an
//! answer that is on its way at that moment is outdated too. Only the service's answer can make
//! both sides ends of the chain.

use super::{
    LocalTime,
    timing::{
        ABSENCE_MAX, QUESTION_TIMEOUT, REQUEST_INTERVAL, RETRY_INTERVAL, TICK_INTERVAL,
        TRANSIT_TIME,
    },
    view::{NodeView, SideMode},
};
use crate::{
    base::{
        ids::{Part, PartExt as _, Sides},
        limits::{ALONE_LINGER, LINK_DELIVERY_TIMEOUT},
    },
    wire::presence::PresenceReply,
};

/// Who may be owed a message that this node cannot send because it has no neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claimants {
    /// The node has not joined the chain, so it knows nothing about other members.
    Unknown,
    Nobody,
    /// Only members that are absent or have only just left. A flush does not wait for them.
    Absent,
    /// Members that may be present, but that this node has no link to.
    Present,
}

/// What the service has said about the other members, and when to ask it again.
#[derive(Debug, Default)]
pub(super) struct Audience {
    /// The mode that each side would have if only its link were considered.
    links: Sides<SideMode>,
    /// The service's current answer: whether a member may be present on each side. `None` if there
    /// has been no answer since the links last changed.
    is_present: Option<Sides<bool>>,
    /// For each side, whether the latest answer found no member there, and no neighbour has
    /// appeared there since.
    was_deserted: Sides<bool>,
    /// `Some` while a query is unanswered. It holds `false` if the links have changed since the
    /// query was sent, so that the answer will be out of date.
    pending: Option<bool>,
    asked_at: Option<LocalTime>,
    /// When the query was sent that got the latest usable answer.
    answered_for: Option<LocalTime>,
    /// Since when a queued message has been waiting for the service to confirm that the node is
    /// still alone. Only the answer to a query that is later than the message can do that.
    wanted_at: Option<LocalTime>,
    /// Whether a wait outside the logs depends on the next presence answer: a barrier whose sender
    /// has ended, or a closing node that may have entries to hand over.
    is_needed: bool,
    /// Whether another member has been present since the service last said that the node is alone.
    had_company: bool,
    /// When each side last had a neighbour or was an end, or else when this node last resumed or
    /// began a session. A side without a link counts as broken no earlier than 15 s after that.
    whole_at: Sides<LocalTime>,
    /// When this node last had a neighbour on either side.
    linked_at: LocalTime,
    /// Messages dated before this time had a possible recipient although no member is present now:
    /// a member that is absent and may return, or that had only just left.
    owed_until: Option<LocalTime>,
}

impl Audience {
    /// Returns whether the service has confirmed that no other member is present.
    pub(super) fn is_empty(&self) -> bool {
        self.is_present == Some(Sides([false; 2]))
    }

    /// Returns whether a side whose lost neighbour is never replaced may be taken for the end of
    /// the chain. That needs the service's word that no member is there.
    pub(super) fn may_end_at(&self, part: Part) -> bool {
        self.was_deserted[part]
    }

    /// Returns until when a member may still be there, or return, although none is present.
    pub(super) fn company_until(&self) -> LocalTime {
        self.owed_until.unwrap_or(LocalTime::MIN)
    }

    /// Returns who may be owed a message of this date, according to the service's latest answer.
    /// [`Self::try_confirm`] tells whether that answer is recent enough.
    pub(super) fn claimants(&self, date: LocalTime, view: &NodeView) -> Claimants {
        match view.has_two_ends() {
            true if self.owed_until.is_some_and(|until| date < until) => Claimants::Absent,
            true => Claimants::Nobody,
            false if view.id.is_some() => Claimants::Present,
            false => Claimants::Unknown,
        }
    }

    /// Returns whether [`Self::claimants`] can be trusted for a message of this date, and schedules
    /// a presence query if not. A node that is cut off is not told of newcomers, so an answer from
    /// before the message does not prove that the node was still alone when it sent the message.
    pub(super) fn try_confirm(&mut self, date: LocalTime, view: &NodeView) -> bool {
        if !view.has_two_ends() || Some(date) <= self.answered_for {
            return true;
        }
        self.wanted_at.get_or_insert(view.now);
        false
    }

    /// Returns whether a message waits for the answer that [`Self::try_confirm`] has asked for.
    pub(super) fn is_confirming(&self) -> bool {
        self.wanted_at.is_some()
    }

    /// Makes the node query the service about any side that lacks a link, even if no message is
    /// unsettled.
    pub(super) fn request_answer(&mut self) {
        self.is_needed = true;
    }

    /// Returns the mode of each side, from the state of its link and the service's answer.
    pub(super) fn modes(&self, now: LocalTime) -> Sides<SideMode> {
        let is_end = |part| {
            self.links[part] == SideMode::End
                || !self.links[part].is_linked() && self.is_present.is_some_and(|it| !it[part])
        };
        // Two ends do not prove that the node is alone. A member that was cut off has lost its
        // place in the chain, so it is on neither side, and yet it may be present.
        let trusts_ends = Part::BOTH.map(is_end) != [true; 2] || self.is_empty();
        // A side that waits only because the ends are not trusted waits for the same members as the
        // other side. It gets no time of its own, or a flush could wait for 15 s twice.
        let shared = self.whole_at[Part::Tail].min(self.whole_at[Part::Head]).max(self.linked_at);
        let whole_at = if trusts_ends { self.whole_at } else { Sides([shared; 2]) };
        Sides(Part::BOTH.map(|part| match is_end(part) {
            true if trusts_ends => SideMode::End,
            false if self.links[part] != SideMode::Broken => self.links[part],
            _ if now < whole_at[part] + LINK_DELIVERY_TIMEOUT => SideMode::Waiting,
            _ => SideMode::Broken,
        }))
    }

    /// Begins a session with the service. Both sides get the full time to link again.
    pub(super) fn handle_welcome(&mut self, now: LocalTime) {
        self.whole_at = Sides([now; 2]);
        self.pending = None;
        self.forget_answer();
    }

    /// Notes that this process was paused. Members may have come or gone meanwhile, and both sides
    /// get the full time to link again.
    pub(super) fn handle_pause(&mut self, now: LocalTime) {
        self.whole_at = Sides([now; 2]);
        self.forget_answer();
    }

    /// Marks the service's answer as out of date, and also any answer that is still on its way.
    pub(super) fn forget_answer(&mut self) {
        self.is_present = None;
        self.wanted_at = None;
        self.pending = self.pending.map(|_| false);
    }

    /// Takes the mode that each side's link suggests.
    pub(super) fn set_links(&mut self, mut links: Sides<SideMode>, view: &NodeView) {
        // The service calls a node the first if its predecessor stays silent, although earlier
        // members may be present, and still be returning after an outage.
        if links[Part::Tail] == SideMode::End
            && view.modes[Part::Tail] == SideMode::Waiting
            && view.now < self.whole_at[Part::Tail] + LINK_DELIVERY_TIMEOUT
            && !self.may_end_at(Part::Tail)
        {
            links[Part::Tail] = SideMode::Waiting;
            self.is_needed = true;
        }
        for part in Part::BOTH {
            let had_neighbour = self.links[part].is_linked();
            let has_neighbour = links[part].is_linked();
            if had_neighbour != has_neighbour {
                self.forget_answer();
            }
            self.had_company |= had_neighbour || has_neighbour;
            self.was_deserted[part] &= !has_neighbour;
            if had_neighbour {
                self.linked_at = view.now;
            }
            if had_neighbour || view.modes[part] == SideMode::End {
                self.whole_at[part] = self.wanted_at.unwrap_or(view.now);
            }
        }
        // A node whose presence query has gone unanswered for 15 s may be offline, and can no
        // longer assume that it is alone. Forgetting the old answer turns its sides from ends into
        // broken sides, so its queued messages stop waiting and are reported as in doubt.
        if self.wanted_at.is_some_and(|at| at + LINK_DELIVERY_TIMEOUT <= view.now) {
            self.forget_answer();
        }
        self.links = links;
    }

    /// Returns when the next presence query is due, or `None` if nothing depends on an answer.
    /// `has_unsettled` says that messages are queued, unstable or in doubt. `has_unmet` says that
    /// the sender wants to know what has become of a recipient.
    pub(super) fn question_due(
        &self,
        has_unsettled: bool,
        has_unmet: bool,
        view: &NodeView,
    ) -> Option<LocalTime> {
        view.id?;
        let seems_alone = self.links == Sides([SideMode::End; 2]);
        let is_waiting = view.has_side(SideMode::Waiting);
        let is_broken = view.has_side(SideMode::Broken);
        let is_held_up =
            (has_unsettled || self.is_needed || seems_alone) && (is_waiting || is_broken);
        let is_unanswered = self.wanted_at.is_some()
            || self.is_present.is_none() && (is_held_up || seems_alone || is_broken);
        let interval = match is_held_up {
            _ if is_unanswered || has_unmet => REQUEST_INTERVAL,
            true if is_waiting => RETRY_INTERVAL,
            true => TICK_INTERVAL,
            false => return None,
        };
        let interval = if self.pending.is_some() { QUESTION_TIMEOUT } else { interval };
        Some(self.asked_at.map_or(LocalTime::START, |at| at + interval))
    }

    pub(super) fn handle_question_sent(&mut self, now: LocalTime) {
        self.pending = Some(true);
        self.asked_at = Some(now);
    }

    /// Notes that the service has refused a presence query, and delays the next query by a second.
    pub(super) fn handle_refusal(&mut self, now: LocalTime) {
        self.pending = None;
        self.asked_at = Some(now + TRANSIT_TIME);
    }

    /// Takes the answer to a presence query. Returns `false` if it is out of date and was ignored.
    pub(super) fn handle_answer(&mut self, reply: &PresenceReply, now: LocalTime) -> bool {
        if self.pending.take() != Some(true) {
            return false;
        }
        self.is_present = Some(reply.is_present());
        self.was_deserted = reply.is_present().map(|it| !*it);
        self.answered_for = self.asked_at;
        self.wanted_at = None;
        self.is_needed = false;
        if self.is_empty() {
            let absent = reply.absent_ms.map(|ms| now.minus_millis(ms) + ABSENCE_MAX);
            // When several members say goodbye and quit together, the last of them cannot know
            // that it is the last. A short grace period spares its goodbye the error `Alone`.
            let left = self.had_company.then(|| now + ALONE_LINGER);
            self.owed_until = self.owed_until.max(absent).max(left);
        }
        self.had_company = !self.is_empty();
        true
    }

    /// Returns when each side will count as broken if it has no link by then.
    pub(super) fn deadlines(&self) -> [Option<LocalTime>; 3] {
        let Sides([tail, head]) = self.whole_at;
        [tail, head, self.linked_at].map(|at| Some(at + LINK_DELIVERY_TIMEOUT))
    }
}
