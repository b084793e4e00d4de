//! The values with which calls end.

use std::ptr;

use emnetchain_client::client::{DeliveryError, Member};

use crate::{
    error::Failure,
    member::{emnet_id, emnet_member},
    text::{emnet_bytes, emnet_text},
};

/// A list of members. This structure never grows.
#[derive(Debug)]
#[repr(C)]
pub struct emnet_member_list {
    /// A pointer to each member.
    items: *const *const emnet_member,
    /// The number of members.
    count: usize,
}

// SAFETY: it owns its members, which never change.
unsafe impl Send for emnet_member_list {}
// SAFETY: as above.
unsafe impl Sync for emnet_member_list {}

impl emnet_member_list {
    pub(crate) fn new(members: Vec<Member>) -> Self {
        let items: Box<[Box<emnet_member>]> = members.into_iter().map(emnet_member::new).collect();
        Self { count: items.len(), items: Box::into_raw(items).cast() }
    }
}

impl Default for emnet_member_list {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl Drop for emnet_member_list {
    fn drop(&mut self) {
        let items = self.items.cast::<Box<emnet_member>>().cast_mut();
        // SAFETY: both fields come from `into_raw` in `new`.
        drop(unsafe { Box::from_raw(ptr::slice_from_raw_parts_mut(items, self.count)) });
    }
}

/// What a finished call has found. The function that starts a call names the fields that it sets.
/// All other fields are zero, empty or EMNET_NOBODY.
#[derive(Debug, Default)]
#[repr(C)]
pub struct emnet_answer {
    /// This node's id, or the host's.
    pub(crate) id: emnet_id,
    /// The host's epoch.
    pub(crate) epoch: u64,
    /// The version of the room's state.
    pub(crate) version: u64,
    /// After a failed flush: how many messages it concerns, or 0 if that is unknown.
    pub(crate) messages: u64,
    /// The room's state, or the answer to a request.
    pub(crate) bytes: emnet_bytes,
    /// The members, in the order in which they joined.
    pub(crate) members: emnet_member_list,
    /// This node's key.
    pub(crate) key: emnet_text,
    /// After a failed flush: true if no member that the program could count on has missed a
    /// message, for example because the node was alone, or the recipient was known to have left.
    pub(crate) is_expected: bool,
    /// Whether the room is closed to newcomers.
    pub(crate) is_closed: bool,
    /// After a failed request: false if the recipient's program has not got it, and never will.
    pub(crate) may_be_handled: bool,
}

/// The end of a call. A failed flush has both an answer and a failure.
#[derive(Debug, Default)]
pub(crate) struct CallOutcome {
    pub(crate) answer: emnet_answer,
    pub(crate) failure: Option<Failure>,
}

impl CallOutcome {
    pub(crate) fn failed(failure: Failure) -> Self {
        Self { failure: Some(failure), ..Self::default() }
    }

    pub(crate) fn of_flush(flushed: Result<(), DeliveryError>) -> Self {
        let Err(error) = flushed else { return Self::default() };
        let mut outcome = Self::failed(error.into());
        outcome.answer.is_expected = error.is_expected();
        outcome.answer.messages = match error {
            DeliveryError::Lost { messages, .. }
            | DeliveryError::NotReceived { messages, .. }
            | DeliveryError::Alone { messages, .. }
            | DeliveryError::NotConfirmed { messages, .. } => messages,
            DeliveryError::Unconfirmed | DeliveryError::Aborted | DeliveryError::Crashed | _ => 0,
        };
        outcome
    }
}

impl From<emnet_answer> for CallOutcome {
    fn from(answer: emnet_answer) -> Self {
        Self { answer, failure: None }
    }
}

impl From<()> for CallOutcome {
    fn from((): ()) -> Self {
        Self::default()
    }
}
