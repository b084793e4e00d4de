//! Tests of which peers are accepted: the gate, the store of each raft id, and rolled-back disks.

use std::assert_matches;

use openraft::{raft::VoteRequest, vote::RaftLeaderIdExt as _};

use super::*;
use crate::{
    cluster::rpc::{
        CallError, Introduce, Link, Response, RpcRequest,
        hello::{Known, PeerFacts, PeerRefusal},
    },
    storage::raft_types::{LogId, Membership, Vote},
};

type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;

fn vote_request() -> crate::cluster::rpc::VoteRequest {
    VoteRequest::new(Vote::new(9, 2), Some(LogId::new(LeaderId::new_committed(8, 2), 99))).into()
}

fn entries() -> RpcRequest {
    RpcRequest::AppendEntries(openraft::raft::AppendEntriesRequest {
        vote: Vote::new_committed(9, 2),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    })
}

fn link(transport: &Arc<dyn Transport>, lane: Lane) -> Link {
    Link::new(Arc::clone(transport), InstanceId(1), Member::default(), lane)
}

/// Starts instance 1, and returns it with a transport that connects as instance 2.
async fn one(world: &World, dir: &TempDir) -> (Node, Arc<dyn Transport>) {
    let node = world.start(1, dir.path()).await;
    let transport = Arc::new(world.greeted(2, world.security(2), &node.view));
    (node, transport)
}

async fn failure(link: &Link, request: &RpcRequest) -> String {
    match link.call(request, PATIENCE).await {
        Err(CallError::Failed(why)) => why,
        other => panic!("it is answered: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_gate_rejects_votes_entries_and_snapshots() {
    let (world, dir) = (World::new(2), tempfile::tempdir().unwrap());
    let (node, transport) = one(&world, &dir).await;
    node.found_alone().await;
    let term = node.term();
    node.greeter.gate().lock();
    let calls = link(&transport, Lane::Calls);
    for request in
        [RpcRequest::PreVote(vote_request()), RpcRequest::Vote(vote_request()), entries()]
    {
        assert!(failure(&calls, &request).await.contains("not in the cluster yet"), "{request:?}");
    }
    let appends = link(&transport, Lane::Append);
    assert_eq!(appends.call(&entries(), PATIENCE).await.unwrap_err(), CallError::Lost);
    let snapshots = link(&transport, Lane::Snapshot);
    let request = RpcRequest::Snapshot { vote: Vote::new_committed(9, 2), bytes: 10 };
    assert_eq!(snapshots.call(&request, PATIENCE).await.unwrap_err(), CallError::Lost);
    assert_eq!(node.term(), term, "raft heard nothing of it");
    // A request for the bootstrap state is still answered.
    let answer = calls.call(&RpcRequest::Introduce, PATIENCE).await;
    assert_matches!(answer, Ok(Response::Introduced(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_its_own_log_does_not_name_gives_no_vote() {
    let (world, dir) = (World::new(2), tempfile::tempdir().unwrap());
    let (node, transport) = one(&world, &dir).await;
    let calls = link(&transport, Lane::Calls);
    for request in [RpcRequest::PreVote(vote_request()), RpcRequest::Vote(vote_request())] {
        assert!(failure(&calls, &request).await.contains("does not vote"), "{request:?}");
    }
    assert_eq!(node.term(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolled_back_and_replaced_disks_are_refused() {
    let (world, dir) = (World::new(2), tempfile::tempdir().unwrap());
    let (node, transport) = one(&world, &dir).await;
    assert!(transport.connect(InstanceId(1), &Member::default(), Lane::Calls).await.is_ok());
    let last = Some(LogId::new(LeaderId::new_committed(3, 1), 7));
    let acknowledged = Progress { vote: Vote::new(3, 1), last };
    until("it is known", || node.greeter.peers().store(InstanceId(2)).is_some()).await;
    node.greeter.peers().acknowledged(InstanceId(2), acknowledged);

    // The same store is refused when it returns without the acknowledged entries.
    let back =
        Handshaker::new(name(2), StoreId(2), Progress::default(), Rules::NEWEST, node.view.clone());
    let greeted =
        VerifiedTransport::new(Arc::new(world.transport(2, world.security(2))), back.clone());
    let refused = greeted.connect(InstanceId(1), &Member::default(), Lane::Calls).await;
    let why = refused.err().unwrap().to_string();
    assert!(why.contains(PeerRefusal::RolledBack.words()), "{why}");
    until("the refusal is counted", || node.refused("rolled-back") == 1).await;
    let turned = back.learnt().borrow().turned.clone().unwrap().to_string();
    assert!(turned.contains("entry 7 of term 3-1") && turned.contains("no entry"), "{turned}");
    back.gate().open();
    assert!(!back.gate().is_open(), "it never votes again");

    // A different store is refused, because entries were acknowledged under this raft id.
    let other =
        Handshaker::new(name(2), StoreId(3), acknowledged, Rules::NEWEST, node.view.clone());
    let greeted = VerifiedTransport::new(Arc::new(world.transport(2, world.security(2))), other);
    assert!(greeted.connect(InstanceId(1), &Member::default(), Lane::Calls).await.is_err());
    until("the refusal is counted", || node.refused("store") == 1).await;

    // The original store is accepted if it holds everything that it acknowledged.
    let same = Handshaker::new(name(2), StoreId(2), acknowledged, Rules::NEWEST, node.view.clone());
    let greeted =
        VerifiedTransport::new(Arc::new(world.transport(2, world.security(2))), same.clone());
    assert!(greeted.connect(InstanceId(1), &Member::default(), Lane::Calls).await.is_ok());
    assert_eq!(same.learnt().borrow().turned, None);
}

/// A removed instance reports its removal, even if its disk was also rolled back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_is_reported_instead_of_a_rollback() {
    let (world, dir) = (World::new(2), tempfile::tempdir().unwrap());
    let node = world.start(1, dir.path()).await;
    let last = Some(LogId::new(LeaderId::new_committed(3, 1), 7));
    let facts = PeerFacts {
        history: None,
        store: StoreId(1),
        run: 1,
        progress: Progress::default(),
        acknowledged: None,
        rules: Rules::NEWEST,
        known: Known::Removed(9),
        remembered: Some(Progress { vote: Vote::new(3, 1), last }),
    };
    let back = Handshaker::new(name(2), StoreId(2), Progress::default(), Rules::NEWEST, node.view);
    back.gate().open();
    assert_eq!(back.update_peer(InstanceId(1), &facts), Ok(()));
    let learnt = back.learnt().borrow().clone();
    assert_eq!((learnt.turned, learnt.removed), (None, Some((9, InstanceId(1)))));
    assert!(!back.gate().is_open(), "it votes no more");
    // An instance that is still a member reports the rollback.
    let named = Known::Named { store: Some(StoreId(2)), lived: false };
    assert_eq!(back.update_peer(InstanceId(1), &PeerFacts { known: named, ..facts }), Ok(()));
    assert!(back.learnt().borrow().turned.is_some());
}

/// A probe does not close the open connection for calls at either end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_probe_does_not_replace_an_open_connection() {
    use tokio::io::AsyncReadExt as _;
    let (world, dir) = (World::new(2), tempfile::tempdir().unwrap());
    let (node, transport) = one(&world, &dir).await;
    let connect = |lane| transport.connect(InstanceId(1), &Member::default(), lane);
    let mut open = connect(Lane::Calls).await.unwrap();
    for _ in 0..3 {
        let mut probe = connect(Lane::Probe).await.unwrap();
        let read = within("it is answered and closed", probe.read(&mut [0])).await;
        assert!(!matches!(read, Ok(1..)), "all was said");
    }
    let quiet = tokio::time::timeout(Duration::from_millis(300), open.read(&mut [0])).await;
    assert!(quiet.is_err(), "it goes on");
    let calls = node.metrics.raft_connections.with_label_values(&["calls"]);
    assert_eq!(calls.get(), 1);
}

/// A candidate or leader never acknowledges its own vote, but its peers remember that vote from its
/// requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_or_leader_that_lost_its_own_vote_is_refused() {
    for request in [RpcRequest::Vote(vote_request()), entries()] {
        let (world, dir) = (World::new(2), tempfile::tempdir().unwrap());
        let (node, transport) = one(&world, &dir).await;
        node.found_alone().await;
        let calls = link(&transport, Lane::Calls);
        let answer = calls.call(&request, PATIENCE).await;
        assert!(answer.is_ok(), "{request:?}: {answer:?}");
        let transport = world.greeted(2, world.security(2), &node.view);
        let refused = transport.connect(InstanceId(1), &Member::default(), Lane::Calls).await;
        let why = refused.err().unwrap().to_string();
        assert!(why.contains(PeerRefusal::RolledBack.words()), "{request:?}: {why}");
    }
}

/// If a leader's vote were synced first, the instance could no longer write the bootstrap entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founding_member_keeps_its_gate_closed_until_it_has_the_bootstrap_entry() {
    let (world, dir) = (World::new(2), tempfile::tempdir().unwrap());
    let node = world.start(1, dir.path()).await;
    for (store, opens) in [(Some(StoreId(2)), false), (None, true)] {
        let (held, rules) = (Progress::default(), Rules::NEWEST);
        let newcomer = Handshaker::new(name(2), StoreId(2), held, rules, node.view.clone());
        let known = Known::Named { store, lived: false };
        let facts = PeerFacts { known, ..node.greeter.facts_for(InstanceId(2)) };
        newcomer.update_peer(InstanceId(1), &facts).unwrap();
        assert_eq!(newcomer.gate().is_open(), opens, "{store:?}");
    }
}

fn at(port: u16) -> Membership {
    let member = Member { store: None, ..Member::at(format!("localhost:{port}")) };
    let voters = vec![[1].into()];
    Membership::new(None, openraft::Membership::new(voters, BTreeMap::from([(1, member)])).unwrap())
}

/// openraft keeps the address that a member had at first contact, so the transport must follow a
/// move.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_connection_is_given_up_when_the_member_has_moved() {
    let world = World::new(2);
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let before = world.start(1, dirs[0].path()).await;
    let after = world.start(1, dirs[1].path()).await;
    let greeter = Handshaker::new(
        name(2),
        StoreId(2),
        Progress::default(),
        Rules::NEWEST,
        before.view.clone(),
    );
    let tcp = TcpTransport::new(name(2), world.security(2), Metrics::new());
    let greeted = Arc::new(VerifiedTransport::new(Arc::new(tcp), greeter.clone()));
    let network =
        MemberNetwork::new(greeted, greeter.peers().clone(), greeter.acknowledged().clone());
    let open = |node: &Node| node.metrics.raft_connections.with_label_values(&["calls"]).get();
    let member = Member::default();
    let ask = || network.ask(InstanceId(1), &member, Introduce, PATIENCE);

    greeter.set_roster(&at(before.port));
    drop(ask().await);
    until("it is asked where it was", || open(&before) == 1).await;
    assert_eq!(open(&after), 0);
    greeter.set_roster(&at(after.port));
    until("that connection is given up", || open(&before) == 0).await;
    within("it is asked where it is", async {
        while open(&after) == 0 {
            drop(ask().await);
        }
    })
    .await;
    assert_eq!(open(&before), 0);
}
