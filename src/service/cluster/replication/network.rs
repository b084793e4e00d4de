//! Implements openraft's network traits over a [`Link`] to each other member.

use std::{
    collections::BTreeMap,
    future::Future,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{
    Stream, StreamExt as _,
    future::{BoxFuture, join, join_all},
    stream,
};
use openraft::{
    RaftNetworkFactory, RaftNetworkV2,
    errors::{RPCError, ReplicationClosed, StreamingError},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
    type_config::alias::SnapshotOf,
};
use tokio::time::timeout;

use super::{
    heartbeat::HeartbeatPipeline,
    pipeline::{AppendResults, Pipeline},
    proposer::{WriteError, WrittenEntry},
    snapshots::SnapshotSender,
};
use crate::{
    base::{
        clock,
        ids::{InstanceId, StoreId},
        mutex,
    },
    cluster::{
        identity::peers::Peers,
        liveness::{timeouts::Timeouts, transfers::Transfers},
        rpc::{
            CallError, Link, Question, Response, RpcRequest,
            link::rpc_error,
            progress::{Acknowledged, Progress},
            receipt::RECEIPT_INTERVAL,
            transport::{Lane, Stream as RpcStream, Transport},
        },
    },
    registry::{BatchId, Command},
    storage::{
        SnapshotFile,
        raft_types::{Member, TypeConfig, Vote},
    },
};

/// The connections to the other members; clones share them. The transport looks up each member's
/// current address, because openraft keeps the address that the member had at first contact.
#[derive(Clone)]
pub struct MemberNetwork {
    transport: Arc<dyn Transport>,
    /// The link to each member for calls, such as heartbeats, votes and forwarded proposals.
    calls: Arc<Mutex<MemberLinks>>,
    /// Records the votes and entries that the peers acknowledge.
    peers: Peers,
    /// Records this instance's vote before it is sent, because the recipients remember it.
    acknowledged: Acknowledged,
    patience: Timeouts,
    transfers: Arc<Transfers>,
}

type MemberLinks = BTreeMap<InstanceId, (Member, Arc<Link>)>;

impl std::fmt::Debug for MemberNetwork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MemberNetwork")
    }
}

impl MemberNetwork {
    /// Creates a network over the given transport.
    pub fn new(transport: Arc<dyn Transport>, peers: Peers, acknowledged: Acknowledged) -> Self {
        let (calls, patience, transfers) = Default::default();
        Self { transport, calls, peers, acknowledged, patience, transfers }
    }

    /// Sets the timeouts for RPCs to the other members.
    pub(in crate::cluster) fn waiting(self, patience: Timeouts) -> Self {
        Self { patience, ..self }
    }

    /// Returns the timeouts for RPCs to the other members.
    pub(in crate::cluster) fn patience(&self) -> Timeouts {
        self.patience
    }

    /// Returns the progress of the transfers to and from the other members.
    pub(in crate::cluster) fn transfers(&self) -> &Arc<Transfers> {
        &self.transfers
    }

    /// Forwards commands to the leader, and waits up to `within` until they are applied there.
    ///
    /// # Errors
    /// [`WriteError::Again`] for every failure: the outcome is unknown, and the batch's number
    /// makes repeating it safe.
    pub async fn propose(
        &self,
        leader: InstanceId,
        member: &Member,
        batch: Option<BatchId>,
        commands: Vec<Command>,
        within: Duration,
    ) -> Result<WrittenEntry, WriteError> {
        let forwarded = timeout(within, self.forward(leader, member, batch, commands)).await;
        forwarded.unwrap_or_else(|_| Err(failed_at(leader, &CallError::Late(within))))
    }

    /// As [`Self::propose`], but waits for as long as the connection makes progress. The leader
    /// answers with a failure if its replication stalls.
    pub(super) async fn forward(
        &self,
        leader: InstanceId,
        member: &Member,
        batch: Option<BatchId>,
        commands: Vec<Command>,
    ) -> Result<WrittenEntry, WriteError> {
        let request = RpcRequest::Propose { batch, commands };
        let again = |error| failed_at(leader, &error);
        let answer = self.calls(leader, member).transfer(&request).await.map_err(again)?;
        let Response::Proposed(written) = answer else { return Err(again(CallError::Mismatched)) };
        Ok(written)
    }

    /// Sends a typed request ([`Question`]) to an instance.
    ///
    /// # Errors
    /// [`CallError::Failed`] with the reason if the instance reports a failure. After `Unreachable`
    /// or `Unsendable` the request was not sent; after any other error the outcome is unknown.
    pub async fn ask<Q: Question>(
        &self,
        target: InstanceId,
        member: &Member,
        question: Q,
        within: Duration,
    ) -> Result<Q::Answer, CallError> {
        question.over(&self.calls(target, member), within).await
    }

    /// Sends a request that has no response. Waits until it is written or has been dropped.
    pub(super) async fn notify(&self, target: InstanceId, member: &Member, request: &RpcRequest) {
        self.calls(target, member).notify(request).await;
    }

    /// Drops the connection for calls to an instance. The next call opens a new connection.
    pub fn forget(&self, target: InstanceId) {
        mutex::lock(&self.calls).remove(&target);
    }

    /// Dials exactly this address, and returns the id of the store that responds as `target`. The
    /// member's open connections are not affected.
    ///
    /// # Errors
    /// If no handshake with `target` succeeds there in time. The kind is
    /// [`io::ErrorKind::ConnectionAborted`] if either side refuses the handshake, for example
    /// because another store responds. With TLS, another instance fails earlier, at the check of
    /// its certificate, and gives a different kind.
    pub async fn probe_store(
        &self,
        target: InstanceId,
        member: &Member,
        within: Duration,
    ) -> io::Result<Option<StoreId>> {
        let transport = self.transport.exactly().unwrap_or_else(|| Arc::clone(&self.transport));
        let looking = transport.connect(target, member, Lane::Probe);
        let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer from there"));
        timeout(within, looking).await.unwrap_or_else(late)?;
        Ok(self.peers.store(target))
    }

    /// Opens a connection for probes of the path to a member.
    pub(in crate::cluster) async fn open_probe(
        &self,
        target: InstanceId,
        member: &Member,
    ) -> io::Result<Box<dyn RpcStream>> {
        self.transport.connect(target, member, Lane::Probe).await
    }

    /// Returns whether a member is reached only at a fallback address, and not by its DNS name.
    pub(in crate::cluster) async fn needs_fallback(&self, id: InstanceId, member: &Member) -> bool {
        // Connections are long-lived, so only a new connection can show that the name works again.
        self.transport.uses_fallback(id)
            && self.open_probe(id, member).await.is_ok()
            && self.transport.uses_fallback(id)
    }

    /// Tells a voter to campaign at once, as this leader's successor.
    ///
    /// # Errors
    /// [`CallError::Failed`] if the voter refuses, and another variant if there is no valid
    /// response.
    pub(in crate::cluster) async fn request_campaign(
        &self,
        target: InstanceId,
        member: &Member,
        request: TransferLeaderRequest<TypeConfig>,
        within: Duration,
    ) -> Result<(), CallError> {
        let request = RpcRequest::TransferLeader(request);
        let response = self.calls(target, member).call(&request, within).await?;
        let Response::TransferLeader(result) = response else { return Err(CallError::Mismatched) };
        result.map_err(|refusal| CallError::Failed(refusal.to_string()))
    }

    /// Returns the addresses among `others` that resolve to the same socket as `address`.
    pub async fn same_as(&self, address: &str, others: Vec<String>) -> Vec<String> {
        let sockets = async |address: String| {
            let found = self.transport.resolve(&address).await;
            let canonical = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
            (found.into_iter().map(canonical).collect::<Vec<_>>(), address)
        };
        let looking = others.into_iter().map(sockets);
        let ((mine, _), others) = join(sockets(address.to_owned()), join_all(looking)).await;
        let is_same = |(theirs, other): &(Vec<SocketAddr>, String)| {
            same_spelling(address, other) || theirs.iter().any(|it| mine.contains(it))
        };
        others.into_iter().filter(is_same).map(|(_, other)| other).collect()
    }

    /// Asks the leader to write a mark, the command of the test builds' fictitious rules version.
    #[cfg(feature = "test-rules")]
    pub(in crate::cluster) async fn mark(
        &self,
        leader: InstanceId,
        member: &Member,
        mark: crate::registry::Mark,
        within: Duration,
    ) {
        let answer = self.calls(leader, member).call(&RpcRequest::Mark(mark), within).await;
        crate::base::log::trace!(?answer, "marked");
    }

    /// Returns the link for calls to a member. Replaces the link if the member's address has
    /// changed.
    fn calls(&self, target: InstanceId, member: &Member) -> Arc<Link> {
        let mut calls = mutex::lock(&self.calls);
        match calls.get(&target) {
            Some((known, link)) if known.raft_addr == member.raft_addr => Arc::clone(link),
            // The old link closes when its last caller drops it.
            Some(_) | None => {
                let link = Arc::new(self.link(target, member, Lane::Calls));
                calls.insert(target, (member.clone(), Arc::clone(&link)));
                link
            }
        }
    }

    /// Returns the link for calls to a member, and creates it with the address in `fallback` if
    /// there is none. Unlike [`Self::calls`], this never replaces a link: openraft's clients keep
    /// the address that they were created with, and a replaced link loses its calls in flight,
    /// because the member closes the older connection.
    fn current_calls(&self, target: InstanceId, fallback: &Member) -> Arc<Link> {
        let mut calls = mutex::lock(&self.calls);
        let open = || (fallback.clone(), Arc::new(self.link(target, fallback, Lane::Calls)));
        Arc::clone(&calls.entry(target).or_insert_with(open).1)
    }

    fn link(&self, target: InstanceId, member: &Member, lane: Lane) -> Link {
        Link::new(Arc::clone(&self.transport), target, member.clone(), lane)
    }

    fn peer(&self, target: u64, member: &Member, appends: AppendLink) -> MemberClient {
        let (network, target) = (self.clone(), InstanceId(target));
        let snapshot_backoff = Duration::ZERO;
        MemberClient { network, target, member: member.clone(), appends, snapshot_backoff }
    }
}

fn failed_at(leader: InstanceId, error: &CallError) -> WriteError {
    WriteError::Again(format!("leader {}: {error}", leader.0))
}

impl RaftNetworkFactory<TypeConfig> for MemberNetwork {
    type Network = MemberClient;

    async fn new_client(&mut self, target: u64, member: &Member) -> MemberClient {
        self.peer(target, member, AppendLink::Own(None))
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> MemberClient {
        self.peer(target, member, AppendLink::Heartbeats(HeartbeatPipeline::default()))
    }
}

/// openraft's RPC client for a single member. Replication and heartbeats use separate clients.
pub struct MemberClient {
    network: MemberNetwork,
    target: InstanceId,
    member: Member,
    appends: AppendLink,
    snapshot_backoff: Duration,
}

/// The connection on which a client sends its AppendEntries requests.
enum AppendLink {
    /// The requests are heartbeats without entries, and share the connection for calls.
    Heartbeats(HeartbeatPipeline),
    /// The requests have a dedicated connection, which the first request opens.
    Own(Option<Arc<Link>>),
}

impl std::fmt::Debug for MemberClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peer").field("target", &self.target).finish()
    }
}

impl MemberClient {
    async fn call(
        &self,
        request: RpcRequest,
        within: Duration,
    ) -> Result<Response, RPCError<TypeConfig>> {
        let link = self.network.current_calls(self.target, &self.member);
        link.call(&request, within).await.map_err(rpc_error)
    }

    /// Requests a vote or pre-vote. openraft's timeout is ignored, because a slow disk takes longer
    /// to sync a vote.
    async fn vote_call(
        &self,
        request: RpcRequest,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // A pre-vote changes no state, so only a real vote is recorded as progress.
        let vote = if let RpcRequest::Vote(rpc) = &request { Some(rpc.vote) } else { None };
        if let Some(vote) = vote {
            // The voter will remember this vote. Record it first, or this store would seem to have
            // been rolled back.
            self.network.acknowledged.note(Progress::of_vote(vote));
        }
        let Response::Vote(response) = self.call(request, self.network.patience.vote).await? else {
            return Err(rpc_error(CallError::Mismatched));
        };
        if let Some(vote) = vote.filter(|_| response.vote_granted) {
            self.network.peers.acknowledged(self.target, Progress::of_vote(vote));
        }
        Ok(response)
    }

    /// Returns the link for AppendEntries requests.
    fn append_link(&mut self) -> Arc<Link> {
        let Self { network, target, member, appends, .. } = self;
        match appends {
            // Heartbeats use the link for calls, so that they do not queue behind entries that wait
            // for a disk.
            AppendLink::Heartbeats(_) => network.current_calls(*target, member),
            AppendLink::Own(link) => Arc::clone(link.get_or_insert_with(|| {
                let MemberNetwork { transport, transfers, .. } = network.clone();
                let (target, member) = (*target, member.clone());
                let on_receipt = Box::new(move |rate| transfers.record_receipt(target, rate));
                Arc::new(Link::with_receipts(transport, target, member, Lane::Append, on_receipt))
            })),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for MemberClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        unreachable!("openraft calls this only from its own `stream_append`, which is replaced")
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let (link, within) = (self.append_link(), option.soft_ttl());
        let mine = self.network.acknowledged.clone();
        let input = input.inspect(move |rpc| mine.note(Progress::of_vote(rpc.vote)));
        let (transfers, target) = (Arc::clone(&self.network.transfers), self.target);
        if let AppendLink::Heartbeats(heartbeats) = &mut self.appends {
            let results = stream::unfold((input, heartbeats), move |(mut input, heartbeats)| {
                let (link, transfers) = (Arc::clone(&link), Arc::clone(&transfers));
                async move {
                    let rpc = input.next().await?;
                    let previous = rpc.prev_log_id;
                    let result = heartbeats.send(link, rpc, within).await;
                    // A busy line drops heartbeats. Its receipts show just as well that the member
                    // hears this leader.
                    let has_receipt = || {
                        let at = transfers.last_arrival(target);
                        at.is_some_and(|at| clock::now() - at <= RECEIPT_INTERVAL)
                    };
                    let result =
                        result.or_else(|error| has_receipt().then_some(Ok(previous)).ok_or(error));
                    Some((result.map_err(rpc_error), (input, heartbeats)))
                }
            });
            return Box::pin(std::future::ready(Ok(results.boxed())));
        }
        let peers = self.network.peers.clone();
        let note = move |progress| peers.acknowledged(target, progress);
        let results = Pipeline::new(link, transfers, input.boxed(), note).into_results();
        Box::pin(std::future::ready(Ok(results)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.vote_call(RpcRequest::Vote(rpc.into())).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.vote_call(RpcRequest::PreVote(rpc.into())).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sender = SnapshotSender {
            transport: &*self.network.transport,
            transfers: &self.network.transfers,
            target: self.target,
            member: &self.member,
            backoff: &mut self.snapshot_backoff,
        };
        let sending = sender.send(vote, &snapshot.snapshot);
        tokio::select! {
            // Check for cancellation first, so that a replaced leader sends nothing more.
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent.map_err(|error| StreamingError::from(rpc_error(error))),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let Response::TransferLeader(response) =
            self.call(RpcRequest::TransferLeader(rpc), option.soft_ttl()).await?
        else {
            return Err(rpc_error(CallError::Mismatched));
        };
        Ok(response)
    }
}

/// Returns whether two addresses are equal, ignoring case and a trailing dot in the host name.
fn same_spelling(one: &str, other: &str) -> bool {
    let bare = |address: &str| address.replace(".:", ":").to_ascii_lowercase();
    bare(one) == bare(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::rpc::tests::Prepared;

    #[tokio::test]
    async fn calls_share_a_link_until_the_member_moves_or_is_forgotten() {
        let (peers, acknowledged) = (Peers::default(), Acknowledged::default());
        let network = MemberNetwork::new(Arc::new(Prepared::default()), peers, acknowledged);
        let (one, two, at) = (InstanceId(1), InstanceId(2), Member::at("host:1"));
        let first = network.calls(one, &at);
        assert!(Arc::ptr_eq(&first, &network.calls(one, &at)));
        assert!(!Arc::ptr_eq(&first, &network.calls(two, &at)));
        let moved = network.calls(one, &Member::at("host:2"));
        assert!(!Arc::ptr_eq(&first, &moved));
        assert!(Arc::ptr_eq(&moved, &network.calls(one, &Member::at("host:2"))));
        network.forget(one);
        assert!(!Arc::ptr_eq(&moved, &network.calls(one, &Member::at("host:2"))));
    }
}
