//! What an instance concludes from a handshake, about the peer and about itself.

use std::assert_matches;

use openraft::{async_runtime::WatchReceiver as _, vote::RaftLeaderIdExt as _};
use tokio::io::AsyncReadExt as _;

use super::*;
use crate::{
    base::ids::{HistoryId, StoreId},
    cluster::{
        identity::{
            fenced::FenceReason,
            handshaker::{HandshakeError, Handshaker, VerifiedPeer},
            peers::Reachability,
            verified::VerifiedTransport,
        },
        membership::change::Change,
        rpc::{
            hello::{Hello, Known, PeerFacts, PeerRefusal},
            progress::Progress,
        },
    },
    registry::Rules,
    storage::raft_types::{LogId, TypeConfig, Vote},
};

type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;

fn progress(term: u64, entry: u64) -> Progress {
    let last = Some(LogId::new(LeaderId::new_committed(term, 1), entry));
    Progress { vote: Vote::new(term, 1), last }
}

/// Returns a handshaker for instance 1 with this store, which reads the registry of `of`.
fn handshaker_with(of: &Instance, store: StoreId, held: Progress) -> Handshaker {
    let me = NodeName { cluster: CLUSTER, node: InstanceId(1) };
    Handshaker::new(me, store, held, Rules::NEWEST, of.view().clone())
}

#[tokio::test(start_paused = true)]
async fn a_peer_is_judged_by_its_history_its_store_and_what_it_has_forgotten() {
    runtime::follow_seed(51);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    let by = leader(&three).await;
    let me = three[by].handshaker.clone();
    let (second, other) = (three[(by + 1) % 3].id, StoreId(99));
    let said = three[(by + 1) % 3].handshaker.facts_for(three[by].id);
    assert_eq!(said.known, Known::Named { store: Some(me.store()), lived: true });
    assert_eq!(me.update_peer(second, &said), Ok(()));
    let judged = |peer: InstanceId, facts: PeerFacts| me.update_peer(peer, &facts);
    let strange = PeerFacts { history: Some(HistoryId(1)), ..said };
    for (facts, expected) in [
        (PeerFacts { history: None, ..said }, Ok(())),
        (PeerFacts { rules: Rules::V13, ..said }, Ok(())),
        (PeerFacts { rules: Rules::V12, ..said }, Err(PeerRefusal::Version)),
        (strange, Err(PeerRefusal::History)),
        (PeerFacts { store: other, ..said }, Err(PeerRefusal::Store)),
        // Lower progress means a rollback only after a restart. Facts from the same process may
        // merely be stale.
        (PeerFacts { progress: Progress::default(), ..said }, Ok(())),
        (
            PeerFacts { progress: Progress::default(), run: said.run + 1, ..said },
            Err(PeerRefusal::RolledBack),
        ),
        (PeerFacts { run: said.run + 1, ..said }, Ok(())),
    ] {
        assert_eq!(judged(second, facts), expected, "{facts:?}");
        let run = if expected.is_ok() { facts.run } else { said.run };
        assert_eq!(me.peers().run(second), Some(run));
    }
    assert_eq!(me.learnt().borrow().turned, None, "one that serves ignores what is said");
    assert!(me.gate().is_open());

    // An unknown raft id is accepted with any store, until a store has acknowledged entries under
    // it.
    let (unknown, known) = (InstanceId(7), Known::Unknown);
    let newcomer = PeerFacts {
        known,
        store: StoreId(7),
        progress: progress(9, 9),
        acknowledged: None,
        ..said
    };
    assert_eq!(judged(unknown, newcomer), Ok(()));
    assert_eq!(judged(unknown, PeerFacts { store: other, ..newcomer }), Ok(()));
    me.peers().acknowledged(unknown, progress(9, 8));
    assert_eq!(judged(unknown, newcomer), Err(PeerRefusal::Store));
    assert_eq!(judged(unknown, PeerFacts { store: other, ..newcomer }), Ok(()));
    let behind = PeerFacts { store: other, progress: progress(9, 7), run: 4, ..newcomer };
    assert_eq!(judged(unknown, behind), Err(PeerRefusal::RolledBack));

    // A removed instance is refused.
    let third = three[(by + 2) % 3].id;
    three[by].change(Change::Remove(third)).await.unwrap();
    let removed = three[(by + 2) % 3].handshaker.facts_for(three[by].id);
    assert_matches!(me.known(third), Known::Removed(entry) if entry > 0);
    assert_eq!(judged(third, removed), Err(PeerRefusal::Removed));
}

#[tokio::test(start_paused = true)]
async fn an_instance_is_fenced_when_a_peer_reveals_its_data_loss() {
    runtime::follow_seed(52);
    let one = Instance::start(&Wires::default(), Given::alone(2)).await;
    until("it serves", || one.serves()).await;
    let (mine, other, by) = (StoreId(1), StoreId(9), InstanceId(2));
    let empty = Progress::default();
    let told = one.handshaker.facts_for(InstanceId(1));
    let named =
        |store: Option<StoreId>, lived| PeerFacts { known: Known::Named { store, lived }, ..told };
    let remembers = |entry| PeerFacts { remembered: Some(progress(3, entry)), ..told };
    let strange = PeerFacts { history: Some(HistoryId(1)), ..told };
    // Each row has the peer's facts, the store's progress, the expected reason for fencing, and
    // whether the gate opens.
    for (facts, held, ends, opens) in [
        (told, empty, None, false),
        (named(None, false), empty, None, true),
        (named(None, false), progress(3, 7), None, false),
        (named(Some(mine), false), empty, None, false),
        (named(Some(mine), true), progress(3, 7), None, false),
        (named(Some(mine), true), empty, Some("lost"), false),
        (named(None, true), empty, Some("lost"), false),
        (named(Some(other), false), progress(3, 7), Some("lost"), false),
        (remembers(7), progress(3, 7), None, false),
        (remembers(8), progress(3, 7), Some("older"), false),
        (strange, progress(3, 7), Some("history"), false),
    ] {
        let greeter = handshaker_with(&one, mine, held);
        let _ = greeter.update_peer(by, &facts);
        let learnt = greeter.learnt().borrow().clone();
        let turned = learnt.turned.map(|turned| match turned {
            FenceReason::Lost { .. } => "lost",
            FenceReason::RolledBack { .. } => "older",
            FenceReason::History { .. } => "history",
        });
        assert_eq!(turned, ends, "{facts:?}");
        assert_eq!(greeter.gate().is_open(), opens, "{facts:?}");
        greeter.gate().open();
        assert_eq!(greeter.gate().is_open(), ends.is_none(), "{facts:?}");
        assert_eq!(learnt.removed, None);
    }
    // A different history id does not fence an instance that already serves. Only the first report
    // of a removal is kept.
    let greeter = handshaker_with(&one, mine, progress(3, 7));
    greeter.settled();
    assert_eq!(greeter.update_peer(by, &strange), Err(PeerRefusal::History));
    for (entry, from) in [(17, by), (18, InstanceId(3))] {
        let facts = PeerFacts { known: Known::Removed(entry), ..told };
        let _ = greeter.update_peer(from, &facts);
    }
    let learnt = greeter.learnt().borrow().clone();
    assert_eq!((learnt.turned, learnt.removed), (None, Some((17, by))));
}

/// Two ends of a connection.
fn ends() -> [Box<dyn Stream>; 2] {
    let (near, far) = tokio::io::duplex(4096);
    [Box::new(near), Box::new(far)]
}

#[tokio::test(start_paused = true)]
async fn both_sides_learn_the_outcome_of_a_handshake() {
    runtime::follow_seed(53);
    let wires = Wires::default();
    let two = found(&wires, &[1, 2]).await;
    let (mine, yours) = (two[0].handshaker.clone(), two[1].handshaker.clone());
    let [first, second] = [InstanceId(1), InstanceId(2)];
    let name = |node| NodeName { cluster: CLUSTER, node: InstanceId(node) };
    let shake = |from: Handshaker, to: Handshaker, proven: bool| async move {
        let [mut near, mut far] = ends();
        let greeting = from.initiate(&mut near, to.me(), Lane::Calls);
        let (greeted, heard) = tokio::join!(greeting, to.respond(&mut far, |_| proven));
        (greeted.map_err(|error| error.to_string()), heard)
    };
    let (greeted, heard) = shake(mine.clone(), yours.clone(), true).await;
    assert_eq!((greeted, heard), (Ok(()), Ok(VerifiedPeer { peer: first, lane: Lane::Calls })));
    assert_eq!(mine.peers().reach(second), Reachability::Reached);

    // The listener refuses an unauthenticated peer, and a peer with the wrong store.
    let (greeted, heard) = shake(mine.clone(), yours.clone(), false).await;
    assert_says(
        &greeted.unwrap_err(),
        &["it refuses this instance", PeerRefusal::Identity.words()],
    );
    assert_eq!(heard, Err(HandshakeError::Refused(PeerRefusal::Identity)));
    assert_eq!(mine.peers().reach(second), Reachability::Reached, "a connection is still open");
    let reach = yours.peers().reach(first);
    let other = handshaker_with(&two[0], StoreId(9), Progress::default());
    let (greeted, heard) = shake(other, yours.clone(), true).await;
    assert_says(&greeted.unwrap_err(), &["it refuses this instance", PeerRefusal::Store.words()]);
    assert_eq!(heard, Err(HandshakeError::Refused(PeerRefusal::Store)));
    assert_eq!(yours.peers().reach(first), reach, "a refused caller changes nothing");
    // The dialler refuses a listener with the wrong store.
    let me = name(2);
    let replaced =
        Handshaker::new(me, StoreId(9), Progress::default(), Rules::NEWEST, two[1].view().clone());
    let (greeted, heard) = shake(mine.clone(), replaced.clone(), true).await;
    assert_says(&greeted.unwrap_err(), &[PeerRefusal::Store.words()]);
    assert_eq!(heard, Err(HandshakeError::Declined(PeerRefusal::Store)));
    assert_eq!(mine.peers().reach(second), Reachability::Reached, "a connection is still open");
    // Without an open connection, the refusal explains why the member is not reached.
    let restarted = handshaker_with(&two[0], mine.store(), mine.acknowledged().now());
    restarted.set_roster(&two[0].raft.metrics().borrow_watched().membership_config);
    assert!(shake(restarted.clone(), replaced, true).await.0.is_err());
    assert_eq!(
        restarted.peers().reach(second),
        Reachability::Refused(PeerRefusal::Store.words().to_owned())
    );

    // A member's connection confirms the listener's address, and a non-member's connection does
    // not. That also holds for a connection before the bootstrap.
    for (from, is_early) in [(9, false), (1, false), (9, true), (1, true)] {
        let view = two[0].view().clone();
        let caller = Handshaker::new(
            name(from),
            mine.store(),
            mine.acknowledged().now(),
            Rules::NEWEST,
            view,
        );
        let called = Handshaker::new(
            name(2),
            yours.store(),
            yours.acknowledged().now(),
            Rules::NEWEST,
            two[1].view().clone(),
        );
        let members = two[1].raft.metrics().borrow_watched().membership_config.clone();
        (!is_early).then(|| called.set_roster(&members));
        called.place().listens_at("10.0.0.2:9".parse().unwrap());
        let (_, heard) = shake(caller, called.clone(), true).await;
        assert!(heard.is_ok(), "{heard:?}");
        is_early.then(|| called.set_roster(&members));
        assert_eq!(called.place().differing(None, "10.0.0.2:7000").is_none(), from == 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_or_invalid_handshake_is_refused() {
    runtime::follow_seed(54);
    let wires = Wires::default();
    let two = found(&wires, &[1, 2]).await;
    let greeter = two[0].handshaker.clone();
    let [mut near, mut far] = ends();
    let begun = clock::now();
    let heard = greeter.respond(&mut far, |_| true).await;
    assert_eq!(heard, Err(HandshakeError::Refused(PeerRefusal::Timeout)));
    assert_eq!((clock::now() - begun).as_secs(), 2);
    drop(far);
    assert_eq!(near.read(&mut [0; 9]).await.unwrap(), 0, "no byte reaches it");

    // A peer with handshake version 1 gets a refusal marked with that version. Garbage gets no
    // response.
    let facts = two[1].handshaker.facts_for(InstanceId(1));
    let from = NodeName { cluster: CLUSTER, node: InstanceId(2) };
    let mut old =
        Hello { lane: Lane::Calls, from, to: InstanceId(1), facts }.encode(&Default::default());
    old[8] = 1;
    for (bytes, refusal, answered) in
        [(old, PeerRefusal::Version, 13), (vec![7; 64], PeerRefusal::Preamble, 0)]
    {
        let [mut near, mut far] = ends();
        tokio::io::AsyncWriteExt::write_all(&mut near, &bytes).await.unwrap();
        let heard = greeter.respond(&mut far, |_| true).await;
        assert_eq!(heard, Err(HandshakeError::Refused(refusal)));
        drop(far);
        let mut answer = Vec::new();
        near.read_to_end(&mut answer).await.unwrap();
        assert_eq!(answer.len(), answered, "{answer:?}");
        assert!(answer.get(10).is_none_or(|code| *code == refusal.code()));
    }
    // The dialler times out too if the listener never responds.
    let silent = Silent;
    let greeted = VerifiedTransport::new(Arc::new(silent), greeter.clone());
    let begun = clock::now();
    let opened = greeted.connect(InstanceId(3), &Member::default(), Lane::Calls).await;
    assert_says(&opened.err().unwrap().to_string(), &["no response to the handshake"]);
    assert_eq!((clock::now() - begun).as_secs(), 2);
    assert_eq!(
        greeter.peers().reach(InstanceId(3)),
        Reachability::Lost("no response to the handshake".to_owned())
    );
}

/// A transport whose connections open, but never receive anything.
struct Silent;

impl Transport for Silent {
    fn connect(
        &self,
        _: InstanceId,
        _: &Member,
        _: Lane,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let [near, far] = ends();
        Box::pin(async move {
            runtime::spawn(async move {
                let _far = far;
                seconds(60.0).await;
            });
            Ok(near)
        })
    }
}
