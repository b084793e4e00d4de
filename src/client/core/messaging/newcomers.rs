//! Makes a newcomer's messages wait for its [`NodeEvent::Joined`], on a node that watches the
//! members. That event comes from the service and the messages come from peers, so either can be
//! first.
//!
//! A reliable message waits where it is, unacknowledged, as it does for a full event queue. So flow
//! control limits its memory, and its sender's flush still waits until the application has it.
//! Unreliable messages and gaps have no such place, and are held here.

use std::{collections::VecDeque, time::Duration};

use super::clock::LocalTime;
use crate::{
    base::{clock::Instant, departure::DepartureReason, ids::MemberId},
    client::{core::bound::TableBound, members::Departure, node_event::NodeEvent},
    wire::delivery::MessageLogId,
};

/// How long a sender's messages wait for its `Joined`. In a large room, the service itself takes up
/// to a second to announce a join.
const JOINED_TIMEOUT: Duration = Duration::from_secs(2);

/// The most senders that wait, or are excused, at a time. A gap can name any sender.
const SENDERS_MAX: TableBound = TableBound::new(1024, 4);

/// The most events that are held. Beyond it, the oldest unreliable message is dropped.
const HELD_MAX: usize = 1024;

/// What the application knows of a sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SenderStanding {
    /// The application has its `Joined`. The log is that of the process which has sent since then.
    /// Another log means that the member has restarted, so that another `Joined` is due.
    Listed(Option<MessageLogId>),
    /// No `Joined` is expected, because it has not come in time or the member has left for good.
    Excused,
    /// The application has its `Left`, so another `Joined` is due.
    Left,
}

/// Decides whose messages the application may get yet.
#[derive(Debug, Default)]
pub(super) struct NewcomerGate {
    is_watching: bool,
    /// Whether the service refuses to list the members.
    has_watch_failed: bool,
    /// Each sender's standing, and the time of its last `Left`. Sorted by id, because a map would
    /// add to a web page's download.
    admitted: Vec<(MemberId, SenderStanding, LocalTime)>,
    /// How many senders were excused or have left since such senders were last forgotten.
    excuses: usize,
    /// The senders that wait and their deadlines, the earliest first.
    waits: Vec<(MemberId, Instant)>,
    held: VecDeque<NodeEvent>,
    /// Whether a wait has ended since [`Self::poll_released`] last found nothing.
    may_release: bool,
}

impl NewcomerGate {
    pub(super) fn new(is_watching: bool) -> Self {
        Self { is_watching, ..Self::default() }
    }

    /// Returns whether the application may get a message of this sender now. If not, the sender's
    /// wait begins. `log` identifies the sending process, if that is known.
    pub(super) fn admits(
        &mut self,
        sender: MemberId,
        log: Option<MessageLogId>,
        now: Instant,
    ) -> bool {
        if !self.is_watching || self.has_watch_failed {
            return true;
        }
        if let Ok(at) = self.find(sender) {
            match &mut self.admitted[at].1 {
                SenderStanding::Excused => return true,
                SenderStanding::Left => {}
                SenderStanding::Listed(known) => {
                    *known = known.or(log);
                    if log.is_none() || log == *known {
                        return true;
                    }
                    self.admitted.remove(at);
                }
            }
        }
        if !self.is_waiting(sender) {
            if self.waits.len() >= SENDERS_MAX.get() {
                return true;
            }
            self.waits.push((sender, now + JOINED_TIMEOUT));
        }
        false
    }

    /// Returns whether a message of this date predates its sender's last `Left`. If the sending
    /// process has crashed, no `Joined` would end the message's wait.
    pub(super) fn has_left_since(&self, sender: MemberId, date: LocalTime) -> bool {
        self.find(sender).is_ok_and(|at| date < self.admitted[at].2)
    }

    /// Returns whether the application has a member's `Left`, and no later `Joined`.
    pub(super) fn is_absent(&self, member: MemberId) -> bool {
        self.find(member).is_ok_and(|at| self.admitted[at].1 == SenderStanding::Left)
    }

    /// Keeps an unreliable message or a gap of a sender that was not admitted.
    pub(super) fn hold(&mut self, event: NodeEvent) {
        if self.held.len() >= HELD_MAX {
            let is_message = |it: &NodeEvent| matches!(it, NodeEvent::Message { .. });
            match self.held.iter().position(is_message) {
                Some(oldest) => _ = self.held.remove(oldest),
                // A gap must not be lost.
                None => self.end_all_waits(),
            }
        }
        self.held.push_back(event);
    }

    /// Notes an event about the members, which the application gets before any further message.
    pub(super) fn handle_member_event(&mut self, event: &NodeEvent, now: LocalTime) {
        if let NodeEvent::Joined(member) = event {
            self.admit(member.id, SenderStanding::Listed(None));
        } else if let NodeEvent::Left(id) = event
            && let Ok(at) = self.find(*id)
        {
            self.admitted[at].2 = now;
            self.unlist(*id, SenderStanding::Left);
        } else if let NodeEvent::WatchFailed(_) = event {
            self.has_watch_failed = true;
            self.end_all_waits();
        } else if let NodeEvent::Host(_) = event {
            self.has_watch_failed = false;
        }
    }

    /// Lets the last messages of a member pass if its id will not return.
    pub(super) fn handle_departure(&mut self, Departure { id, why }: Departure) {
        if matches!(why, Some(DepartureReason::Left | DepartureReason::Removed)) {
            self.excuse(id);
        }
    }

    /// Lets all messages pass from now on, because the node is closing.
    pub(super) fn close(&mut self) {
        self.is_watching = false;
        self.end_all_waits();
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.waits.first().map(|(_, deadline)| *deadline)
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        while let Some(&(sender, _)) = self.waits.first().filter(|(_, at)| *at <= now) {
            self.excuse(sender);
        }
    }

    pub(super) fn waiting_senders(&self) -> impl Iterator<Item = MemberId> {
        self.waits.iter().map(|(sender, _)| *sender)
    }

    /// Ends a sender's wait early, if it has one.
    pub(super) fn end_wait(&mut self, sender: MemberId) {
        if self.is_waiting(sender) {
            self.excuse(sender);
        }
    }

    /// Returns the next held event whose sender no longer waits.
    pub(super) fn poll_released(&mut self) -> Option<NodeEvent> {
        if !self.may_release {
            return None;
        }
        let is_free = |event| sender_of(event).is_none_or(|sender| !self.is_waiting(sender));
        let at = self.held.iter().position(is_free);
        self.may_release = at.is_some();
        self.held.remove(at?)
    }

    fn find(&self, sender: MemberId) -> Result<usize, usize> {
        self.admitted.binary_search_by_key(&sender, |(id, ..)| *id)
    }

    fn is_waiting(&self, sender: MemberId) -> bool {
        self.waits.iter().any(|(id, _)| *id == sender)
    }

    fn admit(&mut self, sender: MemberId, admission: SenderStanding) {
        match self.find(sender) {
            Ok(at) => self.admitted[at].1 = admission,
            Err(at) => self.admitted.insert(at, (sender, admission, LocalTime::MIN)),
        }
        self.waits.retain(|(id, _)| *id != sender);
        self.may_release = true;
    }

    fn excuse(&mut self, sender: MemberId) {
        self.unlist(sender, SenderStanding::Excused);
    }

    fn unlist(&mut self, sender: MemberId, standing: SenderStanding) {
        self.excuses += 1;
        if self.excuses > SENDERS_MAX.get() {
            self.excuses = 1;
            self.admitted.retain(|it| matches!(it.1, SenderStanding::Listed(_)));
        }
        self.admit(sender, standing);
    }

    fn end_all_waits(&mut self) {
        while let Some(&(sender, _)) = self.waits.first() {
            self.excuse(sender);
        }
    }
}

/// Returns the sender of a message or a gap, if it is known.
pub(super) fn sender_of(event: &NodeEvent) -> Option<MemberId> {
    let (NodeEvent::Message { from, .. } | NodeEvent::Gap { from, .. }) = event else {
        return None;
    };
    *from
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::{clock, ids::MemberIdExt as _},
        client::members::{Host, Member, MembersError},
    };

    fn id(number: u64) -> MemberId {
        MemberId::from_raw(number)
    }

    fn joined(number: u64) -> NodeEvent {
        NodeEvent::Joined(Member {
            id: id(number),
            name: String::new(),
            data: String::new(),
            key: None,
            user: None,
            grants: <_>::default(),
            is_away: false,
        })
    }

    fn gap(sender: u64) -> NodeEvent {
        NodeEvent::Gap { from: Some(id(sender)), messages: 1 }
    }

    fn message(sender: u64, number: usize) -> NodeEvent {
        let (from, bytes) = (Some(id(sender)), number.to_be_bytes().to_vec());
        NodeEvent::Message {
            from,
            key: None,
            bytes,
            is_broadcast: true,
            is_reliable: false,
            part: None,
        }
    }

    fn released(gate: &mut NewcomerGate) -> Vec<NodeEvent> {
        std::iter::from_fn(|| gate.poll_released()).collect()
    }

    #[test]
    fn a_joined_releases_only_its_senders_gaps_and_newest_messages() {
        let (mut gate, now) = (NewcomerGate::new(true), clock::now());
        assert!(!gate.admits(id(1), None, now) && !gate.admits(id(2), None, now));
        gate.hold(gap(1));
        gate.hold(gap(2));
        (0..HELD_MAX).for_each(|number| gate.hold(message(1, number)));
        assert_eq!(released(&mut gate), []);
        gate.handle_member_event(&joined(1), LocalTime::START);
        let newest = (2..HELD_MAX).map(|number| message(1, number));
        assert!(released(&mut gate) == Vec::from_iter([gap(1)].into_iter().chain(newest)));
        gate.close();
        assert_eq!(released(&mut gate), [gap(2)]);
    }

    #[test]
    fn only_a_member_that_may_return_waits_again_after_its_left() {
        use DepartureReason::{Left, Removed, Restarted, Silent};
        for why in [Some(Left), Some(Removed), Some(Restarted), Some(Silent), None] {
            let mut gate = NewcomerGate::new(true);
            gate.handle_member_event(&joined(1), LocalTime::START);
            gate.handle_member_event(&NodeEvent::Left(id(1)), LocalTime::START);
            gate.handle_departure(Departure { id: id(1), why });
            let is_final = matches!(why, Some(Left | Removed));
            assert_eq!(gate.admits(id(1), None, clock::now()), is_final, "{why:?}");
        }
    }

    #[test]
    fn only_a_message_from_before_a_left_passes_without_another_joined() {
        let (mut gate, left_at) = (NewcomerGate::new(true), LocalTime::START + JOINED_TIMEOUT);
        gate.handle_member_event(&joined(1), LocalTime::START);
        gate.handle_member_event(&NodeEvent::Left(id(1)), left_at);
        assert!(gate.has_left_since(id(1), left_at.minus_millis(1_u8)));
        assert!(!gate.has_left_since(id(1), left_at) && !gate.admits(id(1), None, clock::now()));
    }

    #[test]
    fn nobody_waits_while_the_service_refuses_the_list() {
        let (mut gate, now) = (NewcomerGate::new(true), clock::now());
        assert!(!gate.admits(id(1), None, now));
        gate.hold(gap(1));
        gate.handle_member_event(&NodeEvent::WatchFailed(MembersError::Disabled), LocalTime::START);
        assert_eq!(released(&mut gate), [gap(1)]);
        assert!(gate.admits(id(2), None, now));
        gate.handle_member_event(&NodeEvent::Host(Host { id: id(1), epoch: 1 }), LocalTime::START);
        assert!(!gate.admits(id(2), None, now));
    }

    #[test]
    fn forged_senders_take_bounded_memory_and_displace_no_member() {
        let (mut gate, mut now) = (NewcomerGate::new(true), clock::now());
        gate.handle_member_event(&joined(0), LocalTime::START);
        for round in 0..3 {
            for sender in (1..=2 * SENDERS_MAX.get() as u64).map(|it| 10_000 * round + it) {
                gate.admits(id(sender), None, now);
            }
            assert_eq!(gate.waits.len(), SENDERS_MAX.get());
            now += JOINED_TIMEOUT;
            gate.handle_timeout(now);
            assert!(gate.admitted.len() <= SENDERS_MAX.get() + 1 && gate.deadline().is_none());
        }
        assert!(gate.admits(id(0), None, now));
    }
}
