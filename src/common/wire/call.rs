//! The tag that makes an addressed message a request or an answer, as specified in
//! `proto-docs/protocol/delivery.md`. It follows the payload, so that neither end moves that.

use bytes::{Buf as _, BufMut as _};

pub const CALL_TAG_BYTES: usize = 13;

/// What a message of a call is. All but the request end the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallRole {
    Request,
    Answer,
    /// The payload is the recipient's reason.
    Rejection,
    NoHandler,
    Busy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallTag {
    pub role: CallRole,
    /// The caller chooses it, and the answer repeats it.
    pub number: u64,
    /// In a request: for how long the caller waits.
    pub timeout_ms: u32,
}

impl CallTag {
    pub fn append(self, message: &mut Vec<u8>) {
        message.reserve_exact(CALL_TAG_BYTES);
        message.put_u8(self.role as u8);
        message.put_u64(self.number);
        message.put_u32(self.timeout_ms);
    }

    /// Removes the tag from a message.
    pub fn take(message: &mut Vec<u8>) -> Option<Self> {
        use CallRole::{Answer, Busy, NoHandler, Rejection, Request};
        let length = message.len().checked_sub(CALL_TAG_BYTES)?;
        let mut tag = &message[length..];
        let role = *[Request, Answer, Rejection, NoHandler, Busy].get(usize::from(tag.get_u8()))?;
        let tag = Self { role, number: tag.get_u64(), timeout_ms: tag.get_u32() };
        message.truncate(length);
        Some(tag)
    }
}

/// Returns the bytes that a message has beside its payload.
pub fn tag_bytes(is_call: bool) -> usize {
    if is_call { CALL_TAG_BYTES } else { 0 }
}
