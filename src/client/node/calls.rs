//! The methods of [`NodeSender`] that call another member, and answer its calls.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::sync::oneshot;

use super::NodeSender;
use crate::{
    base::{
        clock,
        ids::MemberId,
        limits::{REJECTION_BYTES_MAX, RELIABLE_BYTES_MAX, REQUEST_TIMEOUT, REQUEST_TIMEOUT_MAX},
    },
    client::{
        core::messaging::SubmittedMessage,
        driver::commands::ReliableCommand,
        request::{RequestError, RequestErrorKind, RequestId},
        send_error::SendError,
    },
    wire::call::{CallRole, CallTag},
};

impl NodeSender {
    /// Sends a request of up to 16 MiB to a member, which may be this node, and waits up to 30
    /// seconds for its answer. The request keeps its order among this node's messages, and is
    /// handled at most once. Dropping the future cancels the wait, but not a request that is sent.
    ///
    /// The answer is not an event, so the loop over the events may await a call. But that loop
    /// then answers no requests.
    ///
    /// # Errors
    /// See [`RequestErrorKind`]. A flush does not report the failure again.
    pub async fn request(
        &self,
        to: MemberId,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<Vec<u8>, RequestError> {
        self.request_within(to, message, REQUEST_TIMEOUT).await
    }

    /// Like [`Self::request`], with a timeout of up to an hour.
    ///
    /// # Errors
    /// See [`RequestErrorKind`].
    pub async fn request_within(
        &self,
        to: MemberId,
        message: impl AsRef<[u8]> + Into<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Vec<u8>, RequestError> {
        if timeout > REQUEST_TIMEOUT_MAX || message.as_ref().len() > RELIABLE_BYTES_MAX {
            return Err(RequestError::new(RequestErrorKind::TooLarge, false));
        }
        let number = self.shared().next_call.fetch_add(1, Ordering::Relaxed);
        let tag =
            CallTag { role: CallRole::Request, number, timeout_ms: timeout.as_millis() as u32 };
        let (done, mut result) = oneshot::channel();
        let ended = |is_sent| Err(RequestError::new(RequestErrorKind::Ended, is_sent));
        let begin = |request| {
            let command = ReliableCommand::Call { to, tag, request, done };
            self.reliable.send(command).map_err(|_| self.ended())
        };
        // Two commands would cost the node's task two turns.
        if let Ok(permit) = self.try_reserve(Some(to), message.as_ref().len()) {
            let (bytes, called_at) = (message.into(), clock::now());
            begin(Some(SubmittedMessage {
                to: Some(to),
                bytes,
                call: Some(tag),
                called_at,
                permit,
            }))?;
        } else {
            begin(None)?;
            tokio::select! {
                biased;
                sent = self.submit(Some(to), message, Some(tag), false) => sent?,
                early = &mut result => return early.unwrap_or_else(|_| ended(false)),
            }
        }
        result.await.unwrap_or_else(|_| ended(true))
    }

    /// Answers a [request](crate::client::NodeEvent::Request) with up to 16 MiB. It waits as
    /// [`Self::send_to`] does. A second answer is dropped, and so is one after the timeout.
    ///
    /// # Errors
    /// If the answer is too large, or the node has stopped.
    pub async fn respond(
        &self,
        RequestId { from, number }: RequestId,
        answer: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        let tag = CallTag { role: CallRole::Answer, number, timeout_ms: 0 };
        self.submit(Some(from), answer, Some(tag), false).await
    }

    /// Like [`Self::respond`], but the call fails with the first 256 bytes of `reason`.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn reject(&self, id: RequestId, reason: &str) -> Result<(), SendError> {
        let tag = CallTag { role: CallRole::Rejection, number: id.number, timeout_ms: 0 };
        let reason = &reason[..reason.floor_char_boundary(REJECTION_BYTES_MAX)];
        self.submit(Some(id.from), reason, Some(tag), false).await
    }
}
