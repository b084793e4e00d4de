//! Answers PRESENCE from this instance's replica, without a log entry. It names no member that the
//! client has not named, so `--member-list` does not affect it.

use super::state::V2Session;
use crate::{
    base::ids::{SessionId, Timestamp},
    registry::{Company, Registry, Serial},
    server::session::{Next, Session},
    wire::presence::{PresenceRefusal, PresenceReply, PresenceRequest},
};

impl Session {
    pub(super) async fn answer_presence(
        &self,
        request: PresenceRequest,
        state: &mut V2Session,
    ) -> Next {
        // First, so that a node that is told that it is alone knows what the others have left.
        if !matches!(self.send_new_farewells(state).await, Next::Continue) {
            return Next::Lost;
        }
        let answer = self
            .server
            .read_replica(|registry, now| presence_at(registry, self.session(), request, now).ok());
        let answer = answer.filter(|_| !self.registration.is_unavailable()).ok_or(PresenceRefusal);
        let outcome = if answer.is_ok() { "answered" } else { "unavailable" };
        self.server.metrics.presence_requests.with_label_values(&[outcome]).inc();
        self.send(&PresenceReply::encode(answer)).await
    }
}

/// Returns the answer to a session's request at log time `now`.
fn presence_at(
    registry: &Registry,
    session: SessionId,
    request: PresenceRequest,
    now: Timestamp,
) -> Result<PresenceReply, PresenceRefusal> {
    let asker = registry.account_at(session).ok_or(PresenceRefusal)?;
    let Company { is_present, absent_ms } = registry.company_of(asker, now);
    let node = request.node.map(|node| (node, registry.shares_chain(asker, Serial(node.number()))));
    Ok(PresenceReply { is_present, absent_ms, node })
}
