//! A follower's handling of requests that a leader sends only with rare timing, so each test sends
//! them itself.

use std::assert_matches;

use openraft::{
    async_runtime::WatchReceiver as _, entry::RaftEntry as _, raft::AppendEntriesRequest,
};
use tokio::time::timeout;

use super::*;
use crate::{
    cluster::{
        identity::verified::VerifiedTransport,
        rpc::{AppendEntriesResponse, Link, Response, RpcRequest, snapshot},
    },
    storage::{
        SnapshotFile,
        raft_types::{Entry, LeaderId, LogId, Vote},
        sim_disk::Pace,
    },
};

/// Three instances. Instance 1 leads, and only the test can reach instance 3.
struct IsolatedFollower {
    instances: Vec<Instance>,
    /// Connects to the follower in the leader's name.
    transport: Arc<dyn Transport>,
    vote: Vote,
    /// The last entry that the follower received and applied before it was isolated.
    last: LogId,
}

impl IsolatedFollower {
    async fn start() -> Self {
        runtime::follow_seed(71);
        let wires = Wires::default();
        let instances = found(&wires, &[1, 2, 3]).await;
        lead(&instances, 1).await;
        seconds(2.0).await;
        wires.set_apart(3, 1, true);
        wires.set_apart(3, 2, true);
        let uncut = Wires::default();
        uncut.0.lock().unwrap().listeners = wires.0.lock().unwrap().listeners.clone();
        let wire = Arc::new(Wire(uncut, instances[0].id));
        let transport = Arc::new(VerifiedTransport::new(wire, instances[0].handshaker.clone()));
        let state = instances[2].raft.metrics().borrow_watched().clone();
        Self { instances, transport, vote: state.vote, last: state.last_applied.unwrap() }
    }

    fn follower(&self) -> &Instance {
        &self.instances[2]
    }

    fn applied(&self) -> LogId {
        self.follower().raft.metrics().borrow_watched().last_applied.unwrap()
    }

    /// Sends blank entries up to the index `end`, and waits until they are acknowledged.
    async fn append(&self, lane: Lane, end: u64, leader_commit: Option<LogId>) {
        let blank = |index| Entry::new_blank(LogId::new(self.vote.leader_id, index));
        let request = RpcRequest::AppendEntries(AppendEntriesRequest {
            vote: self.vote,
            prev_log_id: Some(self.last),
            entries: (self.last.index + 1..=end).map(blank).collect(),
            leader_commit,
        });
        let transport = Arc::clone(&self.transport);
        let link = Link::new(transport, InstanceId(3), Member::at(address(3)), lane);
        let response = link.call(&request, PATIENCE).await.unwrap();
        assert_matches!(response, Response::AppendEntries(AppendEntriesResponse::Success));
    }

    /// Returns a snapshot of the leader that is ahead of the follower, and its last entry.
    async fn newer_snapshot(&self) -> (SnapshotFile, LogId) {
        self.instances[0].write(vec![add_peer(1)]).await;
        let file = self.instances[0].backup().await.unwrap();
        let end = file.meta().last_log_id.unwrap();
        (file, end)
    }

    /// Sends a snapshot, and waits until it is acknowledged.
    async fn send(&self, file: &SnapshotFile) {
        let member = Member::at(address(3));
        let stream = self.transport.connect(InstanceId(3), &member, Lane::Snapshot).await.unwrap();
        assert_eq!(snapshot::send(stream, self.vote, file, |_| {}).await.unwrap().vote, self.vote);
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_index_from_a_later_term_than_its_request_is_ignored() {
    let cluster = IsolatedFollower::start().await;
    let (leader, next) = (cluster.vote.leader_id, cluster.last.index + 1);
    let later = LogId::new(LeaderId { term: leader.term + 2, ..leader }, next);
    for lane in [Lane::Append, Lane::Calls] {
        cluster.append(lane, next, Some(later)).await;
        seconds(0.1).await;
        assert_eq!(cluster.applied(), cluster.last, "an uncommitted entry was applied");
    }
    cluster.append(Lane::Append, next, Some(LogId::new(leader, next))).await;
    until("a commit of the request's term is applied", || cluster.applied().index == next).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_ends_inside_the_log_keeps_the_later_entries() {
    let cluster = IsolatedFollower::start().await;
    let (file, end) = cluster.newer_snapshot().await;
    cluster.append(Lane::Append, end.index + 2, None).await;
    cluster.send(&file).await;
    until("the snapshot is applied", || cluster.applied() == end).await;
    assert_eq!(cluster.follower().view().installed(), 1);
    let last = LogId::new(cluster.vote.leader_id, end.index + 2);
    cluster.append(Lane::Append, cluster.last.index, Some(last)).await;
    until("the later entries are applied", || cluster.applied() == last).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_unsynced_entries_is_acknowledged_after_their_sync() {
    let cluster = IsolatedFollower::start().await;
    let (file, end) = cluster.newer_snapshot().await;
    let wait = Duration::from_millis(500);
    cluster.follower().disk.set_pace("raft", Pace::Hangs);
    assert!(timeout(wait, cluster.append(Lane::Append, end.index, Some(end))).await.is_err());
    assert_eq!(cluster.applied(), end);
    let mut sending = Box::pin(cluster.send(&file));
    assert!(timeout(wait, &mut sending).await.is_err(), "acknowledged before the sync");
    cluster.follower().disk.set_pace("raft", Pace::Quick);
    sending.await;
}
