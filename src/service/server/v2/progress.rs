//! Tells a client that waits for WELCOME that this instance is slow, and not stuck.
//!
//! A client gives up after a second without WELCOME, to get past an instance that has frozen or
//! lost its quorum. Under overload, that wastes the handshake and adds another. So the instance
//! sends WAIT, but only while its own proposals are being committed.

use std::time::Duration;

use super::state::{ProgressCheck, V2Session};
use crate::{
    base::clock,
    server::session::{Next, Session},
    wire::v2::ServerMessage,
};

/// Several checks fit into the second that a client waits.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);

impl Session {
    pub(super) fn next_progress_check(&self) -> ProgressCheck {
        let commits = self.server.metrics.raft_proposals_committed.get();
        ProgressCheck { due: clock::now() + CHECK_INTERVAL, commits }
    }

    /// Sends WAIT if a check is due, and a proposal of this instance has been committed since the
    /// previous check.
    pub(super) async fn report_progress(&self, state: &mut V2Session) -> Next {
        let Some(check) = state.progress.as_deref_mut().filter(|it| it.due <= clock::now()) else {
            return Next::Continue;
        };
        let previous = std::mem::replace(check, self.next_progress_check());
        if check.commits == previous.commits {
            return Next::Continue;
        }
        self.send_message(&ServerMessage::Wait).await
    }
}
