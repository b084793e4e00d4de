//! Sends the application's changes of the room, one at a time, and repeats a request whose answer
//! was lost with its connection (`proto-docs/protocol/rooms.md`).
//!
//! Every error but [`RoomError::Unconfirmed`] promises that the change has not taken effect and
//! never will. So each call tracks what an earlier attempt may have done.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use super::ServiceClient;
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, MemberIdExt as _},
        limits::ROOM_MESSAGE_RATE,
        room::{MemberAction, RoomError},
    },
    client::{
        core::action::{Action, RoomCallId},
        members::{QUERY_TIMEOUT, RoomState},
    },
    wire::room::{request_lines, state_parts},
};

/// The changes that may wait.
const CALLS_MAX: usize = 64;

/// Below the service's burst, because the network may compress the messages.
const BURST: u32 = ROOM_MESSAGE_RATE.1 / 4 * 3;

/// Whether a request was sent on a connection that ended before the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LostAttempt {
    None,
    /// If the attempt has succeeded, the service has a receipt, and the retry succeeds too.
    Traceable,
    /// The attempt may have succeeded even if the service refuses the retry.
    Untraceable,
}

#[derive(Debug)]
struct RoomCall {
    id: RoomCallId,
    action: MemberAction,
    deadline: Instant,
    /// Whether it was sent on the current connection.
    is_sent: bool,
    lost: LostAttempt,
}

impl RoomCall {
    /// Returns the error for the application when the service has refused the latest attempt.
    fn error_after_refusal(&self, why: RoomError) -> RoomError {
        // An instance gives these reasons by itself, before the registry looks for a receipt.
        let has_skipped_receipt = matches!(why, RoomError::Busy | RoomError::Disabled);
        match self.lost {
            LostAttempt::None => why,
            LostAttempt::Traceable if !has_skipped_receipt => why,
            LostAttempt::Traceable | LostAttempt::Untraceable => RoomError::Unconfirmed,
        }
    }

    /// Returns the error for the application when the call ends without an answer.
    fn error_without_answer(&self) -> RoomError {
        if self.is_sent || self.lost != LostAttempt::None {
            RoomError::Unconfirmed
        } else if matches!(self.action, MemberAction::SetData(_)) {
            // The node sets the data when the service is back, so the call may still take effect.
            RoomError::Unconfirmed
        } else {
            RoomError::Unavailable
        }
    }
}

/// The changes that have no answer yet.
#[derive(Debug)]
pub(super) struct RoomCalls {
    queue: VecDeque<RoomCall>,
    /// The data of the application's last call that has succeeded, or may have.
    data: Option<String>,
    /// The id for the request that sets [`Self::data`], until this connection has set it.
    data_request: Option<RoomCallId>,
    /// When a whole burst of messages is available again.
    rested_at: Instant,
    answers: Vec<(RoomCallId, Result<u64, RoomError>)>,
}

impl RoomCalls {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            queue: VecDeque::new(),
            data: None,
            data_request: None,
            rested_at: now,
            answers: Vec::new(),
        }
    }

    fn push(&mut self, id: RoomCallId, action: MemberAction, now: Instant) {
        let is_full = self.queue.len() >= CALLS_MAX;
        if let Some(why) = action.check_limits().err().or(is_full.then_some(RoomError::Busy)) {
            return self.answers.push((id, Err(why)));
        }
        let (deadline, lost) = (now + QUERY_TIMEOUT, LostAttempt::None);
        self.queue.push_back(RoomCall { id, action, deadline, is_sent: false, lost });
    }

    fn is_data_queued(&self) -> bool {
        self.queue.iter().any(|call| matches!(call.action, MemberAction::SetData(_)))
    }

    /// A new connection has begun. The service may have missed the data, or forgotten the node, so
    /// the data is set again under an id from `new_id`.
    fn handle_hello(&mut self, new_id: impl FnOnce() -> RoomCallId) {
        if let Some(call) = self.queue.front_mut().filter(|call| call.is_sent) {
            call.is_sent = false;
            call.lost = call.lost.max(LostAttempt::Traceable);
        }
        self.data_request = (self.data.is_some() || self.is_data_queued()).then(new_id);
    }

    /// The service has given this node a new id, so it has forgotten the node's receipt.
    pub(super) fn handle_new_id(&mut self) {
        if let Some(call) = self.queue.front_mut().filter(|call| call.lost != LostAttempt::None) {
            call.lost = LostAttempt::Untraceable;
        }
    }

    /// Takes an answer. Returns the change and the answer's version if it has succeeded.
    fn handle_done(
        &mut self,
        id: u64,
        result: Result<u64, RoomError>,
        now: Instant,
    ) -> Option<(MemberAction, u64)> {
        let call = self.queue.pop_front_if(|call| call.id.0 == id)?;
        // The timeout is for a service that does not answer. Sixty-four large writes take 50 s at
        // the allowed rate, and none of them should end as unconfirmed for that.
        for waiting in &mut self.queue {
            waiting.deadline = now + QUERY_TIMEOUT;
        }
        self.finish(&call, result.map_err(|why| call.error_after_refusal(why)));
        Some((call.action, result.ok()?))
    }

    fn finish(&mut self, call: &RoomCall, result: Result<u64, RoomError>) {
        if let MemberAction::SetData(data) = &call.action
            && matches!(result, Ok(_) | Err(RoomError::Unconfirmed))
        {
            self.data = Some(data.clone());
            // Unconfirmed data is set again even if the connection lasts, until it is confirmed.
            self.data_request = result.is_err().then_some(call.id);
        }
        self.answers.push((call.id, result));
    }

    /// Ends the calls that have timed out, and returns the request that is due.
    fn poll_request(&mut self, is_established: bool, now: Instant) -> Option<String> {
        while let Some(call) = self.queue.pop_front_if(|it| it.deadline <= now) {
            self.finish(&call, Err(call.error_without_answer()));
        }
        if !is_established {
            return None;
        }
        // The old data must not be queued behind newer data, which it would overwrite.
        let may_set_data = !self.is_data_queued() && self.queue.len() < CALLS_MAX;
        if let Some(id) = self.data_request.take_if(|_| may_set_data)
            && let Some(data) = self.data.clone()
        {
            self.push(id, MemberAction::SetData(data), now);
        }
        if self.due_at()? > now {
            return None;
        }
        let call = self.queue.front_mut()?;
        call.is_sent = true;
        self.rested_at = self.rested_at.max(now) + ROOM_MESSAGE_RATE.0 * messages_of(&call.action);
        Some(request_lines(call.id.0, &call.action))
    }

    /// Returns when the rate allows the next request, if there is one to send.
    fn due_at(&self) -> Option<Instant> {
        let call = self.queue.front().filter(|call| !call.is_sent)?;
        let lead = ROOM_MESSAGE_RATE.0 * (BURST - messages_of(&call.action));
        Some(self.rested_at.checked_sub(lead).unwrap_or(call.deadline - QUERY_TIMEOUT))
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.due_at(), self.queue.front().map(|call| call.deadline)]
    }
}

fn messages_of(action: &MemberAction) -> u32 {
    if let MemberAction::SetState { data, .. } = action {
        state_parts(data.0.len()) as u32
    } else {
        1
    }
}

/// Cuts a random number to the 53 bits that are exact in JSON.
fn call_id(random: u128) -> RoomCallId {
    RoomCallId(random as u64 >> 11)
}

impl ServiceClient {
    /// Starts a change, which [`Action::AnswerCall`] ends.
    pub(crate) fn change_room(&mut self, action: MemberAction) -> RoomCallId {
        let id = call_id((self.rng)());
        self.room.push(id, action, self.now);
        id
    }

    pub(super) fn resume_room(&mut self) {
        self.room.handle_hello(|| call_id((self.rng)()));
    }

    pub(crate) fn drive_room(&mut self) {
        if let Some(request) = self.room.poll_request(self.is_established(), self.now) {
            self.send_request(request);
            self.session.expect_reply(self.now);
        }
        for (id, result) in std::mem::take(&mut self.room.answers) {
            self.act(Action::AnswerCall { id, result });
        }
    }

    /// Takes an answer. A change enters the node's copies at once, so that the caller reads it.
    pub(super) fn handle_done(&mut self, id: u64, result: Result<u64, RoomError>) {
        let Some((action, version)) = self.room.handle_done(id, result, self.now) else { return };
        match action {
            MemberAction::SetState { data, .. } => {
                self.members.handle_own_write(RoomState { version, data: data.0 });
            }
            MemberAction::SetData(data) => {
                if let Some(own) = self.id.as_deref().and_then(|id| id.parse().ok()) {
                    self.members.handle_own_data(own, data);
                }
            }
            MemberAction::Remove(order) => {
                self.members.handle_own_removal(MemberId::from_raw(order.member));
            }
            MemberAction::SetClosed(_) | _ => {}
        }
    }
}
