//! Pipelined heartbeats to one member.
//!
//! openraft keeps only one heartbeat in flight. The last acknowledged heartbeat then gets two round
//! trips and an interval old, which at 300 ms is more than the lease.
//!
//! So a request stays in flight here when openraft's call returns, and a later call reports its
//! response. The leader's lease thus runs from the arrival of a response, not from the sending of
//! its request, and may outlast the leases of the followers by up to [`RESPONSE_TIMEOUT`]. That is
//! safe because the lease only decides whether the leader accepts writes and refuses votes. A
//! heartbeat commits nothing, and every consistent read goes through the log. **Do not use
//! openraft's lease reads or read index**: both rely on the time of sending.

use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::time::timeout_at;

use crate::{
    base::clock,
    cluster::rpc::{CallError, Link, Response, RpcRequest},
    storage::raft_types::{LogId, TypeConfig, Vote},
};

/// The response to a heartbeat is ignored after this time. This also bounds the number of
/// heartbeats in flight.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The heartbeats to one member whose responses have not been reported yet.
#[derive(Default)]
pub(in crate::cluster) struct HeartbeatPipeline {
    in_flight: FuturesUnordered<HeartbeatCall>,
}

/// `Sync`, because openraft requires that of its network clients.
type HeartbeatCall =
    Pin<Box<dyn Future<Output = (SentHeartbeat, Result<Response, CallError>)> + Send + Sync>>;

#[derive(Clone, Copy)]
struct SentHeartbeat {
    at: Instant,
    vote: Vote,
    previous: Option<LogId>,
}

impl HeartbeatPipeline {
    /// Sends a heartbeat, and collects responses until none is outstanding or `wait` is over. Each
    /// response is used once, and a rejection takes precedence.
    ///
    /// # Errors
    /// If neither this heartbeat nor an earlier heartbeat has a usable response within `wait`.
    pub(in crate::cluster) async fn send(
        &mut self,
        link: Arc<Link>,
        rpc: AppendEntriesRequest<TypeConfig>,
        wait: Duration,
    ) -> Result<AppendResult<TypeConfig>, CallError> {
        debug_assert!(rpc.entries.is_empty(), "only their own response acknowledges entries");
        let current = SentHeartbeat { at: clock::now(), vote: rpc.vote, previous: rpc.prev_log_id };
        self.in_flight.push(Box::pin(async move {
            (current, link.call(&RpcRequest::AppendEntries(rpc), RESPONSE_TIMEOUT).await)
        }));
        let deadline = (current.at + wait).into();
        let mut outcome = Err(CallError::Late(wait));
        while let Ok(Some((sent, response))) = timeout_at(deadline, self.in_flight.next()).await {
            // A response may have waited here while the leader was paused or sent no heartbeats.
            if sent.vote != current.vote || clock::now() - sent.at > RESPONSE_TIMEOUT {
                continue;
            }
            outcome = match (outcome, response.and_then(|it| sent.result(it, current))) {
                (rejected @ Ok(Err(_)), _) => rejected,
                (earlier, later) => later.or_else(|error| earlier.map_err(|_| error)),
            };
        }
        outcome
    }
}

impl SentHeartbeat {
    /// Converts the response to this heartbeat into a result for the `current` heartbeat.
    fn result(
        self,
        response: Response,
        current: Self,
    ) -> Result<AppendResult<TypeConfig>, CallError> {
        let Response::AppendEntries(response) = response else { return Err(CallError::Mismatched) };
        // openraft attributes a conflict to the log id of the current heartbeat.
        let conflict_at = self.previous.filter(|_| self.previous == current.previous);
        response.result(conflict_at, self.previous).ok_or(CallError::Mismatched)
    }
}

#[cfg(test)]
mod tests {
    use openraft::raft::AppendError;
    use tokio::{
        io::{AsyncWriteExt as _, DuplexStream},
        time::sleep,
    };

    use super::*;
    use crate::{
        base::ids::InstanceId,
        cluster::rpc::{
            AppendEntriesResponse::{self, Conflict, HigherVote, Success},
            frame,
            tests::Prepared,
            transport::Lane,
        },
        storage::raft_types::{LeaderId, Member},
    };

    const WAIT: Duration = Duration::from_millis(75);
    const NO_RESPONSE: Result<AppendResult<TypeConfig>, CallError> = Err(CallError::Late(WAIT));

    fn at(index: u64) -> LogId {
        LogId::new(LeaderId { term: 1, node_id: 1 }, index)
    }

    struct Fixture(HeartbeatPipeline, Arc<Link>, DuplexStream);

    impl Fixture {
        fn new() -> Self {
            let transport = Arc::new(Prepared::default());
            let member = transport.next();
            let link = Link::new(transport, InstanceId(2), Member::default(), Lane::Calls);
            Self(HeartbeatPipeline::default(), Arc::new(link), member)
        }

        async fn send(&mut self, index: u64) -> Result<AppendResult<TypeConfig>, CallError> {
            let rpc = AppendEntriesRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(at(index)),
                entries: Vec::new(),
                leader_commit: None,
            };
            self.0.send(Arc::clone(&self.1), rpc, WAIT).await
        }

        /// Responds to a heartbeat; the first has the id 1.
        async fn respond(&mut self, id: u64, response: AppendEntriesResponse) {
            let bytes = frame::encode(id, &Response::AppendEntries(response)).unwrap();
            self.2.write_all(&bytes).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_response_counts_once_and_an_expired_one_never() {
        let mut it = Fixture::new();
        assert_eq!(it.send(5).await, NO_RESPONSE);
        it.respond(1, Success).await;
        assert_eq!(it.send(6).await, Ok(Ok(Some(at(5)))));
        assert_eq!(it.send(6).await, NO_RESPONSE);
        it.respond(3, Success).await;
        sleep(RESPONSE_TIMEOUT).await;
        assert_eq!(it.send(6).await, NO_RESPONSE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_rejection_wins_and_a_conflict_keeps_its_log_id() {
        let mut it = Fixture::new();
        for _ in 0..4 {
            assert_eq!(it.send(5).await, NO_RESPONSE);
        }
        let vote = Vote::new(2, 2);
        it.respond(2, HigherVote(vote)).await;
        it.respond(1, Success).await;
        assert_eq!(it.send(5).await, Ok(Err(AppendError::HigherVote(vote))));
        it.respond(3, Conflict).await;
        assert_eq!(it.send(5).await, Ok(Err(AppendError::Conflict { log_id: at(5), hint: None })));
        it.respond(4, Conflict).await;
        assert_eq!(it.send(6).await, Err(CallError::Mismatched));
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_to_a_silent_member_do_not_accumulate() {
        let mut it = Fixture::new();
        for _ in 0..35 {
            assert!(it.send(5).await.is_err());
            assert!(it.0.in_flight.len() <= 14);
        }
    }
}
