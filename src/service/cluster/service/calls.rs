//! Handles the requests that may run concurrently: votes, heartbeats, forwarded proposals,
//! membership changes, digests, searches and signals.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use openraft::{async_runtime::WatchReceiver as _, raft::AppendEntriesRequest};
use tokio::time::timeout;

use super::{
    ServeError, Service, ServiceOptions, failed, request_loop::RequestHandler, without_later_commit,
};
use crate::{
    base::ids::InstanceId,
    cluster::{
        identity::gate,
        liveness::lease::LEASE,
        membership::change::{Leading, transfer::end_lease},
        rpc::{
            AppendEntriesResponse, BootstrapAnswer, Change, Response, RpcRequest, VoteRequest,
            progress::Progress,
        },
    },
    registry::{BatchId, Command},
    storage::raft_types::TypeConfig,
};

/// A proposal fails once replication has stalled for this long. Without a quorum it would never
/// complete, and stuck proposals would fill the in-flight limit and block the votes behind them.
const PROPOSAL_STALL_MAX: Duration = Duration::from_secs(5);

/// How long the response to a heartbeat waits for Raft. It is well within the 75 ms for which the
/// leader waits before it sends the next heartbeat.
const HEARTBEAT_WAIT: Duration = Duration::from_millis(20);

/// The calls in flight on one connection.
pub(super) struct Calls<'a> {
    service: &'a Service,
    peer: InstanceId,
    running: FuturesUnordered<BoxFuture<'a, (u64, Response)>>,
}

impl<'a> Calls<'a> {
    pub(super) fn new(service: &'a Service, peer: InstanceId) -> Self {
        Self { service, peer, running: FuturesUnordered::new() }
    }
}

impl RequestHandler for Calls<'_> {
    fn begin(&mut self, id: u64, request: RpcRequest) -> Result<(), ServeError> {
        let (service, peer) = (self.service, self.peer);
        if let RpcRequest::Signals(batch) = request {
            if let Some(queue) = &service.signals {
                queue.push_batch(batch);
            }
            return Ok(());
        }
        self.running.push(Box::pin(async move { (id, service.handle(request, peer).await) }));
        Ok(())
    }

    fn len(&self) -> usize {
        self.running.len()
    }

    async fn next(&mut self) -> Result<Vec<(u64, Response)>, ServeError> {
        Ok(self.running.next().await.into_iter().collect())
    }
}

impl Service {
    /// Reports the bootstrap state to an instance that wants to join.
    async fn introduce(&self, peer: InstanceId) -> Response {
        match BootstrapAnswer::of(&self.options.raft, &self.options.greeter, peer).await {
            Ok(Some(answer)) => Response::Introduced(answer),
            Ok(None) => failed("this instance is starting"),
            Err(fatal) => failed(fatal),
        }
    }

    /// Returns whether the membership in this instance's own log lets its store vote: see [`gate`].
    fn may_vote(&self) -> bool {
        let greeter = &self.options.greeter;
        let membership = self.options.raft.metrics().borrow_watched().membership_config.clone();
        gate::names(&membership, greeter.me().0, greeter.store())
    }

    /// Handles a heartbeat. Entries use their own lane, and only there are acknowledgements
    /// recorded.
    ///
    /// openraft responds only once the leader's vote is synced, and not while it truncates or
    /// purges the log, so on slow disks a leader would get no lease. A heartbeat's response
    /// acknowledges no entry, and so need not wait for the disk. Raft still handles the heartbeat
    /// after the wait has ended.
    async fn append(&self, rpc: AppendEntriesRequest<TypeConfig>) -> Response {
        if let Err(fault) = self.check(&rpc) {
            return Response::Contradicted(fault.to_string());
        }
        self.observe_leader(&rpc);
        self.options.contact.record_heartbeat();
        let (raft, vote, is_heartbeat) = (&self.options.raft, rpc.vote, rpc.entries.is_empty());
        let mut handling = pin!(raft.append_entries(without_later_commit(rpc)));
        let response = match timeout(HEARTBEAT_WAIT, &mut handling).await {
            Ok(response) => response,
            Err(_) if is_heartbeat && vote >= raft.metrics().borrow_watched().vote => {
                return Response::AppendEntries(AppendEntriesResponse::Success);
            }
            Err(_) => handling.await,
        };
        response.map_or_else(failed, |result| Response::AppendEntries(result.into()))
    }

    /// Writes a forwarded proposal. It may wait behind many entries on a thin line, and a retry
    /// would only add its bytes to that line again.
    async fn propose(&self, batch: Option<BatchId>, commands: Vec<Command>) -> Response {
        let (mut writing, mut stall) =
            (self.options.proposals.write(batch, commands), Duration::ZERO);
        while stall < PROPOSAL_STALL_MAX {
            if let Ok(written) = timeout(PROPOSAL_STALL_MAX - stall, &mut writing).await {
                return written.map_or_else(failed, Response::Proposed);
            }
            stall = self
                .leader_state
                .stalls
                .of_quorum()
                .map_or(Duration::MAX, |quorum| quorum.lag.stall);
        }
        failed("the write timed out")
    }

    /// Handles a pre-vote request.
    ///
    /// A leader without a quorum falls silent, so that its remaining followers can elect another
    /// leader. But behind a thin link, the entries in its socket buffers renew their leases for
    /// many seconds. So entries alone protect a leader only if it reports a quorum.
    ///
    /// Once openraft's lease has been ended, it stays ended for the whole term. So this instance's
    /// own lease decides whether a leader that is heard again is protected again.
    async fn pre_vote(&self, rpc: VoteRequest) -> Response {
        let ServiceOptions { raft, greeter, contact, .. } = &self.options;
        let vote = raft.metrics().borrow_watched().vote;
        let leader = InstanceId(vote.leader_id.node_id);
        let is_following = vote.committed && leader != greeter.me();
        let has_lease = is_following && contact.silence().is_some_and(|silence| silence <= LEASE);
        let is_protected = greeter.peers().connectivity().reports_quorum(leader);
        let is_protected = is_protected.unwrap_or_else(|| contact.has_recent_heartbeat());
        if has_lease
            && !is_protected
            && let Err(fatal) = end_lease(raft, vote).await
        {
            return failed(fatal);
        }
        let protects = has_lease && is_protected && contact.leader_gone().is_none();
        raft.pre_vote(rpc.for_voter(vote)).await.map_or_else(failed, |mut response| {
            response.vote_granted &= !protects;
            Response::Vote(response)
        })
    }

    /// Handles a vote request. A candidate whose vote is at least as new as ours delays our own
    /// campaign.
    async fn vote(&self, rpc: VoteRequest) -> Response {
        let (raft, vote) = (&self.options.raft, rpc.vote);
        self.record_vote(&vote);
        if vote >= raft.metrics().borrow_watched().vote {
            self.options.contact.record_candidate();
        }
        // The metrics show a vote only once it is synced.
        let own = match raft.with_raft_state(|state| *state.vote_ref()).await {
            Ok(own) => own,
            Err(fatal) => return failed(fatal),
        };
        match raft.vote(rpc.for_voter(own)).await {
            Ok(answer) => {
                if answer.vote_granted {
                    self.options.greeter.acknowledged().note(Progress::of_vote(vote));
                    self.options.contact.record_candidate();
                }
                Response::Vote(answer)
            }
            Err(error) => failed(error),
        }
    }

    async fn handle(&self, request: RpcRequest, peer: InstanceId) -> Response {
        let raft = &self.options.raft;
        let bypasses_gate = matches!(request, RpcRequest::Introduce | RpcRequest::Announce(_));
        if !self.options.greeter.gate().is_open() && !bypasses_gate {
            return failed("this instance is not in the cluster yet");
        }
        let is_for_voters = matches!(
            request,
            RpcRequest::PreVote(_) | RpcRequest::Vote(_) | RpcRequest::TransferLeader(_)
        );
        if is_for_voters && !self.may_vote() {
            return failed("this store is not recorded as a member, so it does not vote");
        }
        match request {
            RpcRequest::Introduce => self.introduce(peer).await,
            RpcRequest::Announce(facts) => {
                if let Err(refusal) = self.options.greeter.update_peer(peer, &facts) {
                    self.options.metrics.raft_refused.with_label_values(&[refusal.as_str()]).inc();
                    // Close the peer's connections. Its next handshake tells it why it is refused.
                    self.connections.close_all(peer);
                }
                Response::Announced(self.options.greeter.facts_for(peer))
            }
            #[cfg(feature = "test-rules")]
            RpcRequest::Mark(mark) => {
                let marks = vec![Command::Mark(mark)];
                let written = self.options.proposals.write(None, marks).await;
                written.map_or_else(failed, Response::Proposed)
            }
            RpcRequest::AppendEntries(rpc) => self.append(rpc).await,
            RpcRequest::PreVote(rpc) => self.pre_vote(rpc).await,
            RpcRequest::Propose { batch, commands } => self.propose(batch, commands).await,
            RpcRequest::Signals(_) => failed("signals have no response"),
            RpcRequest::Snapshot { .. } => failed("snapshots have a connection of their own"),
            RpcRequest::TransferLeader(rpc) => {
                let handled = raft.handle_transfer_leader(rpc).await;
                handled.map_or_else(failed, Response::TransferLeader)
            }
            RpcRequest::Vote(rpc) => self.vote(rpc).await,
            RpcRequest::Change(Change::Upgrade) => {
                self.options.upgrades.raise().await.map_or_else(failed, Response::Changed)
            }
            RpcRequest::Change(change) => {
                let ServiceOptions { view, greeter, network, .. } = &self.options;
                let state = &self.leader_state;
                let changed = Leading { raft, view, peers: greeter.peers(), network, state };
                changed.carry_out(change).await.map_or_else(failed, Response::Changed)
            }
            RpcRequest::Digests => Response::Digests(self.options.view.digests()),
            RpcRequest::Refusals(text) => {
                Response::Refusals(self.refusals.as_ref().map_or_default(|it| it.matching(&text)))
            }
        }
    }
}
