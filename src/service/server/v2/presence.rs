//! Answers PRESENCE from this instance's replica, without a log entry. It names no member that the
//! client has not named, so `--member-list` does not affect it.

use super::state::V2Session;
use crate::{
    base::ids::{SessionId, Sides, Timestamp},
    registry::{Company, Registry, Serial},
    server::session::{Next, Session},
    wire::{
        presence::{PresenceReply, PresenceRequest},
        v2::ServerMessage,
    },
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
            .read_replica(|registry, now| presence_at(registry, self.session(), request, now));
        let answer = answer.filter(|_| !self.registration.is_unavailable());
        let outcome = if answer.is_some() { "answered" } else { "unavailable" };
        self.server.metrics.presence_requests.with_label_values(&[outcome]).inc();
        let refusal = ServerMessage::PresenceRefused { why: "unavailable" };
        self.send_message(&answer.map_or(refusal, ServerMessage::Presence)).await
    }
}

/// Returns the answer to a session's request at log time `now`.
fn presence_at(
    registry: &Registry,
    session: SessionId,
    PresenceRequest { node }: PresenceRequest,
    now: Timestamp,
) -> Option<PresenceReply> {
    let asker = registry.account_at(session)?;
    let Company { is_present: Sides([tail, head]), absent_ms } = registry.company_of(asker, now);
    let returns = node.map(|node| registry.shares_chain(asker, Serial(node.number())));
    Some(PresenceReply { tail, head, absent_ms, node, returns })
}
