//! Backpressure for the application's reliable messages. Each recipient has a budget of its own,
//! and broadcasts have another, so a slow recipient blocks only the calls that send to it.
//!
//! A message holds a [`SendPermit`] from the call until its recipient has confirmed it or the log
//! has taken it. The node's task can therefore take every command at once.
//!
//! # Invariants
//!
//! Calls get their permits in the order in which they began, except that a call which waits for one
//! recipient holds up no broadcast and no call for another recipient. A permit is granted when room
//! appears and not when its call is polled, so a call that nobody polls blocks no later call.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::oneshot;

use crate::{
    base::{ids::MemberId, mutex},
    client::{SendError, core::messaging::BudgetShare},
};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// What a message counts beside its payload.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

/// Another message to a recipient is accepted while its messages are charged less than this.
const RECIPIENT_BYTES: usize = 10 * MIB;
/// The most that one message is charged, so that a very large message leaves room for the next.
const RECIPIENT_CHARGE_MAX: usize = 4 * MIB;

/// The same two limits for broadcasts.
const BROADCAST_BYTES: usize = MIB + 64 * KIB;
const BROADCAST_CHARGE_MAX: usize = MIB;

/// Limits on the memory of all messages. Above the first, only a short queue takes a message. Above
/// the second, the queue must also stay short. Above the third, no queue takes any. A single limit
/// would let a few slow recipients use up the room of all other recipients.
const TOTAL_BYTES: [usize; 3] = [48 * MIB, 96 * MIB, 128 * MIB];
const SHORT_QUEUE_BYTES: usize = 256 * KIB;

/// What a call waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BudgetLane {
    /// Room for a message to one member, or to all.
    Send(Option<MemberId>),
    /// The acceptance of the earlier messages to one member, or of all earlier messages.
    Flush(Option<MemberId>),
    /// Room in a member's queue, after an overdraft.
    Repay(MemberId),
}

/// A call's request for a permit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BudgetClaim {
    pub(crate) lane: BudgetLane,
    pub(crate) payload: usize,
    /// Whether the message is accepted in its turn even if there is no room.
    pub(crate) may_overdraw: bool,
}

impl BudgetClaim {
    pub(crate) fn new(lane: BudgetLane, payload: usize) -> Self {
        Self { lane, payload, may_overdraw: false }
    }

    fn memory(self) -> usize {
        self.payload + MESSAGE_OVERHEAD_BYTES
    }

    fn charge(self) -> usize {
        let is_broadcast = self.lane == BudgetLane::Send(None);
        self.memory().min(if is_broadcast { BROADCAST_CHARGE_MAX } else { RECIPIENT_CHARGE_MAX })
    }
}

#[derive(Debug, Default)]
struct QueueUsage {
    payload: usize,
    charged: usize,
}

type WaitingClaim = (BudgetClaim, oneshot::Sender<SendPermit>);

#[derive(Debug, Default)]
struct BudgetState {
    /// The queues that are not empty. `None` stands for the broadcasts.
    queues: BTreeMap<Option<MemberId>, QueueUsage>,
    memory: usize,
    /// The lanes in which calls wait, and those calls by their tickets.
    waiting: BTreeMap<BudgetLane, BTreeMap<u64, WaitingClaim>>,
    next_ticket: u64,
    is_closed: bool,
}

impl BudgetState {
    fn has_room(&self, to: Option<MemberId>, payload: usize) -> bool {
        let charged = self.queues.get(&to).map_or_default(|queue| queue.charged);
        match self.memory {
            _ if to.is_none() => charged < BROADCAST_BYTES,
            memory if memory < TOTAL_BYTES[0] => charged < RECIPIENT_BYTES,
            memory if memory < TOTAL_BYTES[1] => charged < SHORT_QUEUE_BYTES,
            memory => memory < TOTAL_BYTES[2] && charged + payload < SHORT_QUEUE_BYTES,
        }
    }

    fn may_grant(&self, claim: BudgetClaim, ticket: u64) -> bool {
        let is_clear = |lane| {
            self.waiting.get(&lane).is_none_or(|calls| calls.range(..ticket).next().is_none())
        };
        match claim.lane {
            BudgetLane::Send(to) => {
                is_clear(claim.lane)
                    && is_clear(BudgetLane::Send(None))
                    && (claim.may_overdraw || self.has_room(to, claim.payload))
            }
            BudgetLane::Flush(None) => {
                self.waiting.keys().all(|it| matches!(it, BudgetLane::Repay(_)) || is_clear(*it))
            }
            BudgetLane::Flush(to) => is_clear(BudgetLane::Send(to)),
            BudgetLane::Repay(to) => self.has_room(Some(to), 0),
        }
    }

    fn remove_waiting(&mut self, lane: BudgetLane, ticket: u64) -> Option<WaitingClaim> {
        let calls = self.waiting.get_mut(&lane)?;
        let call = calls.remove(&ticket);
        if calls.is_empty() {
            self.waiting.remove(&lane);
        }
        call
    }

    /// Removes the oldest waiting call that may proceed.
    fn take_grantable(&mut self) -> Option<WaitingClaim> {
        let heads = self.waiting.values().filter_map(BTreeMap::first_key_value);
        let ready = heads.filter(|(ticket, (claim, _))| self.may_grant(*claim, **ticket));
        let (ticket, lane) = ready.map(|(ticket, (claim, _))| (*ticket, claim.lane)).min()?;
        self.remove_waiting(lane, ticket)
    }
}

/// The budgets of one node, which all its handles share.
#[derive(Clone, Debug, Default)]
pub(crate) struct SendBudget(Arc<Mutex<BudgetState>>);

impl SendBudget {
    /// Waits for a permit. This method is cancel safe.
    pub(crate) async fn acquire(&self, claim: BudgetClaim) -> Result<SendPermit, SendError> {
        // Even a call that need not wait uses the channel. That makes a loop of sends yield to the
        // runtime now and then, so that the node's task can run on the same thread.
        let (grant, granted) = oneshot::channel();
        let _place = self.enter(claim, grant);
        granted.await.map_err(|_| SendError::Ended)
    }

    pub(crate) fn try_acquire(&self, claim: BudgetClaim) -> Result<SendPermit, SendError> {
        self.try_grant(&mut mutex::lock(&self.0), claim)
    }

    /// Returns the payload bytes of the messages to a member that hold a permit.
    pub(crate) fn queued_bytes(&self, to: MemberId) -> usize {
        mutex::lock(&self.0).queues.get(&Some(to)).map_or_default(|queue| queue.payload)
    }

    /// Fails all waiting and future calls.
    pub(crate) fn close(&self) {
        let mut state = mutex::lock(&self.0);
        state.is_closed = true;
        let _waiting = std::mem::take(&mut state.waiting);
        drop(state);
    }

    fn enter(
        &self,
        claim: BudgetClaim,
        grant: oneshot::Sender<SendPermit>,
    ) -> Option<LanePlace<'_>> {
        let mut state = mutex::lock(&self.0);
        match self.try_grant(&mut state, claim) {
            Ok(permit) => {
                drop(state);
                let _ = grant.send(permit);
                None
            }
            Err(SendError::Full) => {
                let ticket = state.next_ticket;
                state.next_ticket += 1;
                state.waiting.entry(claim.lane).or_default().insert(ticket, (claim, grant));
                Some(LanePlace { budget: self, lane: claim.lane, ticket })
            }
            Err(_) => None,
        }
    }

    fn try_grant(
        &self,
        state: &mut BudgetState,
        claim: BudgetClaim,
    ) -> Result<SendPermit, SendError> {
        if state.is_closed {
            Err(SendError::Ended)
        } else if state.may_grant(claim, state.next_ticket) {
            Ok(self.grant(state, claim))
        } else {
            Err(SendError::Full)
        }
    }

    fn grant(&self, state: &mut BudgetState, claim: BudgetClaim) -> SendPermit {
        if let BudgetLane::Send(to) = claim.lane {
            let queue = state.queues.entry(to).or_default();
            queue.payload += claim.payload;
            queue.charged += claim.charge();
            state.memory += claim.memory();
        }
        SendPermit { budget: self.clone(), claim }
    }

    fn grant_waiting(&self, mut state: MutexGuard<'_, BudgetState>) {
        let mut granted = Vec::new();
        while let Some((claim, grant)) = state.take_grantable() {
            granted.push((grant, self.grant(&mut state, claim)));
        }
        // The permit of a call that was just cancelled is dropped below, which takes the lock.
        drop(state);
        for (grant, permit) in granted {
            let _ = grant.send(permit);
        }
    }
}

/// A waiting call's place in its lane, which it gives up if it is cancelled.
struct LanePlace<'a> {
    budget: &'a SendBudget,
    lane: BudgetLane,
    ticket: u64,
}

impl Drop for LanePlace<'_> {
    fn drop(&mut self) {
        let mut state = mutex::lock(&self.budget.0);
        if let Some(_call) = state.remove_waiting(self.lane, self.ticket) {
            self.budget.grant_waiting(state);
        }
    }
}

/// A message's share of its budget, which is returned when this is dropped.
#[derive(Debug)]
pub(crate) struct SendPermit {
    budget: SendBudget,
    claim: BudgetClaim,
}

impl BudgetShare for SendPermit {
    fn is_queue_full(&self) -> bool {
        let state = mutex::lock(&self.budget.0);
        matches!(self.claim.lane, BudgetLane::Send(to) if !state.has_room(to, 0))
    }
}

impl Drop for SendPermit {
    fn drop(&mut self) {
        let BudgetLane::Send(to) = self.claim.lane else { return };
        let mut state = mutex::lock(&self.budget.0);
        state.memory -= self.claim.memory();
        let queue = state.queues.entry(to).or_default();
        queue.payload -= self.claim.payload;
        queue.charged -= self.claim.charge();
        if queue.charged == 0 {
            state.queues.remove(&to);
        }
        self.budget.grant_waiting(state);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        assert_matches,
        pin::Pin,
        task::{Context, Poll, Waker},
    };

    use super::*;
    use crate::base::ids::MemberIdExt as _;

    fn send(to: u64, payload: usize) -> BudgetClaim {
        BudgetClaim::new(BudgetLane::Send(Some(MemberId::from_raw(to))), payload)
    }

    fn fill(budget: &SendBudget, claim: BudgetClaim) -> Vec<SendPermit> {
        std::iter::from_fn(|| budget.try_acquire(claim).ok()).collect()
    }

    fn poll<F: Future>(call: &mut Pin<Box<F>>) -> Poll<F::Output> {
        call.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_flush_waits_for_earlier_calls_unless_they_are_cancelled_or_for_another_member() {
        let budget = SendBudget::default();
        let _permits = fill(&budget, send(1, MIB));
        let flush =
            |to: Option<u64>| BudgetClaim::new(BudgetLane::Flush(to.map(MemberId::from_raw)), 0);
        let claims = [send(1, 1), flush(None), flush(Some(1)), flush(Some(2))];
        let mut calls = claims.map(|claim| Box::pin(budget.acquire(claim)));
        assert_eq!(calls.each_mut().map(|it| poll(it).is_ready()), [false, false, false, true]);
        let [cancelled, mut all, mut one, _] = calls;
        drop(cancelled);
        assert!(poll(&mut all).is_ready() && poll(&mut one).is_ready());
    }

    #[test]
    fn a_waiting_broadcast_is_not_overtaken_and_needs_no_poll_to_make_way() {
        let budget = SendBudget::default();
        let broadcast = BudgetClaim::new(BudgetLane::Send(None), MIB);
        let permits = fill(&budget, broadcast);
        let mut call = Box::pin(budget.acquire(broadcast));
        assert!(poll(&mut call).is_pending());
        assert_eq!(budget.try_acquire(send(1, 1)).err(), Some(SendError::Full));
        drop(permits);
        assert!(budget.try_acquire(send(1, 1)).is_ok());
    }

    #[test]
    fn many_slow_recipients_leave_room_for_a_word_and_memory_stays_bounded() {
        let budget = SendBudget::default();
        let large = Vec::from_iter((0..100).flat_map(|to| fill(&budget, send(to, 16 * MIB))));
        assert!(budget.try_acquire(send(100, 100)).is_ok());
        let small = Vec::from_iter((0..1000).flat_map(|to| fill(&budget, send(to, 64 * KIB))));
        assert!(
            (0..1000).map(|to| budget.queued_bytes(MemberId::from_raw(to))).sum::<usize>()
                <= 128 * MIB
        );
        drop((large, small));
        assert!(mutex::lock(&budget.0).queues.is_empty());
    }

    #[test]
    fn closing_ends_a_waiting_call() {
        let budget = SendBudget::default();
        let _permits = fill(&budget, send(1, MIB));
        let mut call = Box::pin(budget.acquire(send(1, 1)));
        assert!(poll(&mut call).is_pending());
        budget.close();
        assert_matches!(poll(&mut call), Poll::Ready(Err(SendError::Ended)));
    }
}
