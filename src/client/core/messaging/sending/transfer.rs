//! Lets a *transfer*, such as a download, outlast an outage of a recipient that has a grace.
//!
//! Normally no call waits for an absent member: a full backlog drops its oldest messages, and a
//! flush reports the messages as not confirmed. That suits a game, but a loop that sends a file
//! would race through it and lose most pieces. So if a recipient with a grace loses its link while
//! it is confirming messages, the sender waits for it as it would for a slow recipient. A member
//! that had long been silent when the messages were sent is not waited for.

use super::super::{
    clock::LocalTime,
    timing::{HISTORY_TIME, REFRESH_INTERVAL},
    transport::MessageTransport,
};
use crate::{base::ids::MemberId, wire::delivery::MessageLogId};

/// Whether a recipient is waited for. Each acknowledgement on a link resets it.
#[derive(Debug, Default)]
pub(super) struct TransferWait {
    /// The process that sent the last acknowledgement, and when. `None` unless it has a grace.
    heard: Option<(MessageLogId, LocalTime)>,
    until: Option<LocalTime>,
}

impl TransferWait {
    pub(super) fn after_ack(heard: Option<(MessageLogId, LocalTime)>) -> Self {
        Self { heard, until: None }
    }

    /// Notes that no link takes a message of this date. Returns the end of the wait, if any.
    pub(super) fn handle_no_link(&mut self, date: LocalTime) -> Option<LocalTime> {
        // A recipient acknowledges at this interval even in the middle of a long message.
        if let Some((_, at)) = self.heard.filter(|it| date <= it.1 + REFRESH_INTERVAL) {
            self.until = Some(at + HISTORY_TIME);
        }
        self.until
    }

    /// Returns whether a transfer is interrupted, and the process that was receiving it may return.
    pub(super) fn is_waiting(&self, transport: &mut MessageTransport, member: MemberId) -> bool {
        Some(transport.now()) < self.until
            && transport.keyring.certificate_of(member).cloned().is_some_and(|process| {
                self.heard.is_some_and(|it| it.0 == process.log) && !transport.has_ended(&process)
            })
    }
}
