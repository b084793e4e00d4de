//! The error of a send, which both the handles and their budget produce.

/// Why a message was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The message is too large for this way of sending.
    #[error("the message has {size} bytes, over the limit of {limit}")]
    #[non_exhaustive]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The limit.
        limit: usize,
    },
    /// The queue of this recipient, or of the broadcasts, is full, and the call may not wait. Try
    /// again later. Other recipients may still have room.
    #[error("the send buffer is full")]
    Full,
    /// The node has stopped: it was closed or refused, or its runtime shut down.
    #[error("the node has ended: it has left its room, has detached, or was refused")]
    Ended,
    /// The node's task has panicked. Its last event has the cause.
    #[error("the node has crashed")]
    Crashed,
}
