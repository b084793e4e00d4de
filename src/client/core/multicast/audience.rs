//! Who is owed messages. Links cannot tell a neighbour that is gone from one that is about to be
//! linked again, so the node asks the service whenever that decides the fate of a message.

use std::time::Duration;

use super::{LaneMode, Multicast, log::SenderLog, outcome::Addressee, to_millis};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        limits::{ALONE_LINGER, LINK_DELIVERY_TIMEOUT},
    },
    wire::presence::{PresenceReply, PresenceRequest},
};

/// How long a member that has fallen silent is owed messages.
pub(super) const ABSENCE_MAX: Duration = Duration::from_secs(30);

/// The least time between two questions. The session allows ten messages a second.
const QUESTION_INTERVAL: Duration = Duration::from_millis(125);

/// How often a question is repeated: during a repair, and once that has failed.
const REPAIR_POLL: Duration = Duration::from_millis(250);
const BROKEN_POLL: Duration = Duration::from_secs(2);

/// The wait for an answer, and after a refusal. A congested connection may drop a question.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// What the service has said about the other members.
#[derive(Debug, Default)]
pub(super) struct Audience {
    /// Whether the service answers questions. Otherwise the state of the sides has to do.
    pub(super) is_known: bool,
    /// The modes that follow from the links alone.
    links: Sides<LaneMode>,
    /// Whether a member may be present on each side. It holds until a link changes.
    is_present: Option<Sides<bool>>,
    /// Set while an answer is awaited: whether that will still hold.
    pending: Option<bool>,
    asked_at: Option<i64>,
    /// Whether the node has had a neighbour since it last knew that it was alone.
    had_neighbour: bool,
    /// Until then, a node with two ends is alone only if the service confirms it.
    distrusts_ends_until: i64,
    /// Until then, a side without a link may only be suffering from this node's own pause.
    recovers_until: i64,
    /// Messages sent before this were not sent by a node that was alone.
    owed_until: Option<i64>,
}

impl Audience {
    /// Returns whether the service has confirmed that no other member is present.
    pub(super) fn is_empty(&self) -> bool {
        self.is_present == Some(Sides([false; 2]))
    }

    /// Returns whether a message had an addressee, who is absent or has only just left.
    pub(super) fn had_addressee(&self, sent_at: i64) -> bool {
        self.owed_until.is_some_and(|until| sent_at < until)
    }

    fn has_two_ends(&self) -> bool {
        self.links == Sides([LaneMode::End; 2])
    }

    /// Returns the mode of each side.
    fn modes(&self, now: i64) -> Sides<LaneMode> {
        let modes =
            [Part::Tail, Part::Head].map(|part| match (self.links[part], self.is_present) {
                (mode, Some(is_present)) if !mode.has_neighbour() && !is_present[part] => {
                    LaneMode::End
                }
                (LaneMode::Broken, _) if now < self.recovers_until => LaneMode::Waiting,
                (mode, _) => mode,
            });
        // A member that was cut off a moment ago is on neither side, and yet present.
        let is_doubtful = !self.is_empty() && now < self.distrusts_ends_until;
        Sides(if modes == [LaneMode::End; 2] && is_doubtful {
            [LaneMode::Waiting; 2]
        } else {
            modes
        })
    }

    pub(super) fn handle_pause(&mut self, now: i64) {
        self.recovers_until = now + to_millis(LINK_DELIVERY_TIMEOUT);
        if self.is_known {
            self.distrusts_ends_until = self.recovers_until;
        }
        self.forget();
    }

    fn forget(&mut self) {
        (self.is_present, self.pending) = (None, self.pending.map(|_| false));
    }
}

impl Multicast {
    /// Begins a session with the service, which has assigned an id.
    pub(crate) fn handle_welcome(&mut self, id: Option<MemberId>, answers_questions: bool) {
        let audience = &mut self.audience;
        if id.is_some() && self.joined_at == i64::MAX {
            self.joined_at = self.millis;
            audience.distrusts_ends_until = self.millis + to_millis(ALONE_LINGER);
        }
        if !answers_questions {
            audience.distrusts_ends_until = 0;
        }
        (self.id, audience.is_known) = (id, answers_questions);
        (audience.is_present, audience.pending) = (None, None);
    }

    /// The service has introduced or withdrawn a neighbour, which outdates its answers.
    pub(crate) fn handle_link_update(&mut self) {
        self.audience.forget();
    }

    /// Combines the modes that the links suggest with what the service has said.
    pub(super) fn set_links(&mut self, links: Sides<LaneMode>) {
        let (audience, now) = (&mut self.audience, self.millis);
        let neighbours = |links: Sides<LaneMode>| links.map(|mode| mode.has_neighbour());
        let (before, after) = (neighbours(audience.links), neighbours(links));
        if before != after {
            audience.forget();
        }
        if before.iter().chain(after.iter()).any(|it| *it) && audience.is_known {
            audience.had_neighbour = true;
            audience.distrusts_ends_until = now + to_millis(LINK_DELIVERY_TIMEOUT);
        }
        audience.links = links;
        self.set_modes(self.audience.modes(now));
    }

    /// Returns when the next question is due, if there is one.
    fn question_due(&self) -> Option<i64> {
        let audience = &self.audience;
        if !audience.is_known {
            return None;
        }
        let has_work = self.retention.unstable_bytes > 0 || self.outbox.queued_bytes > 0;
        let is_any = |mode| self.lanes.iter().any(|lane| lane.mode == mode);
        let is_open = has_work && (is_any(LaneMode::Waiting) || is_any(LaneMode::Broken));
        let is_unanswered = audience.is_present.is_none() && (is_open || audience.has_two_ends());
        let interval = match is_open {
            _ if is_unanswered || self.outcomes.unmet_addressee().is_some() => QUESTION_INTERVAL,
            true if is_any(LaneMode::Waiting) => REPAIR_POLL,
            true => BROKEN_POLL,
            false => return None,
        };
        let interval = if audience.pending.is_some() { QUESTION_TIMEOUT } else { interval };
        Some(audience.asked_at.map_or(0, |at| at + to_millis(interval)))
    }

    pub(crate) fn has_question(&self) -> bool {
        self.question_due().is_some_and(|at| at <= self.millis)
    }

    /// Returns a question for the service, if one is due. Call it only during a session.
    pub(crate) fn poll_question(&mut self) -> Option<PresenceRequest> {
        self.has_question().then_some(())?;
        (self.audience.pending, self.audience.asked_at) = (Some(true), Some(self.millis));
        Some(PresenceRequest { node: self.outcomes.unmet_addressee() })
    }

    /// Takes the service's answer, or `None` if it has refused to give one.
    pub(crate) fn handle_answer(&mut self, reply: Option<PresenceReply>) {
        let (audience, now) = (&mut self.audience, self.millis);
        let still_holds = audience.pending.take() == Some(true);
        let Some(PresenceReply { is_present, absent_ms, node }) = reply else {
            audience.asked_at = Some(now + to_millis(REFUSAL_DELAY));
            return;
        };
        if let Some((member, may_return)) = node {
            let mut logs = self.logs.values().filter(|log| log.sender == Some(member));
            let heard_at = |log: &SenderLog| log.active_at.max(log.heard_at.unwrap_or(0));
            let state = match logs.any(|log| now < heard_at(log) + to_millis(ALONE_LINGER)) {
                _ if may_return => Addressee::MayReturn,
                true => Addressee::JustLeft,
                false => Addressee::Gone,
            };
            self.outcomes.handle_addressee(member, state, now);
        }
        if !still_holds {
            return;
        }
        audience.is_present = Some(is_present);
        if audience.is_empty() {
            let rest = absent_ms.and_then(|ms| ABSENCE_MAX.checked_sub(Duration::from_millis(ms)));
            let absent = rest.map(|rest| now + to_millis(rest));
            // Of nodes that quit together one is the last, and cannot know it.
            let left =
                std::mem::take(&mut audience.had_neighbour).then(|| now + to_millis(ALONE_LINGER));
            audience.owed_until = audience.owed_until.max(absent).max(left);
        }
        self.set_modes(self.audience.modes(now));
        self.touch_all();
    }

    pub(super) fn audience_deadlines(&self) -> [Option<i64>; 3] {
        let audience = &self.audience;
        [self.question_due(), Some(audience.distrusts_ends_until), Some(audience.recovers_until)]
    }
}
