//! Snapshot transfer: its frames, invalid input, and the responses.

use std::assert_matches;

use openraft::raft::SnapshotResponse;
use tokio::io::AsyncWriteExt as _;

use super::*;
use crate::{
    base::limits::SNAPSHOT_BYTES_MAX,
    cluster::{
        identity::verified::VerifiedTransport,
        rpc::{
            CallError, Response, RpcFrame, RpcFrameReader, RpcRequest, frame, receipt, snapshot,
        },
    },
    storage::{SnapshotFile, raft_types::Vote},
};

const KIB: usize = 1024;

/// Returns the bytes of a snapshot as they are in its file.
fn bytes_of(file: &SnapshotFile) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(file.bytes()).unwrap()];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
}

/// Starts an instance and returns it with a snapshot that is large enough for several frames.
async fn one() -> (Instance, SnapshotFile) {
    let one = Instance::start(&Wires::default(), Given::alone(1)).await;
    until("it serves", || one.serves()).await;
    for batch in 0..40 {
        one.write((0..100).map(|n| add_peer(batch * 100 + n)).collect()).await;
    }
    let file = one.backup().await.unwrap();
    (one, file)
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_sent_in_32_kib_frames_and_its_response_is_returned() {
    runtime::follow_seed(61);
    let (_one, file) = one().await;
    let (bytes, vote) = (bytes_of(&file), Vote::new_committed(7, 1));
    assert!(bytes.len() > 600 * KIB);
    let installed = SnapshotResponse::new(vote);
    for (answer, expected) in [
        (Some(Response::Snapshot(installed.clone())), Ok(installed)),
        (Some(Response::Failed("no".to_owned())), Err(CallError::Failed("no".to_owned()))),
        (Some(Response::Changed("what".to_owned())), Err(CallError::Mismatched)),
        (None, Err(CallError::Lost)),
    ] {
        let (near, far) = tokio::io::duplex(64 * KIB);
        let sending = snapshot::send(Box::new(near), vote, &file, |_| {});
        let taking = async {
            let (input, mut output) = tokio::io::split(far);
            let mut frames = RpcFrameReader::new(input);
            let first = frames.next().await.unwrap().unwrap();
            let RpcRequest::Snapshot { vote: said, bytes: length } =
                frame::decode(&first.body).unwrap()
            else {
                panic!("it is announced")
            };
            assert_eq!((said, length), (vote, file.bytes()));
            output.write_all(&receipt::encode(0)).await.unwrap();
            let mut taken = Vec::new();
            while taken.len() < bytes.len() {
                let chunk = frames.next().await.unwrap().unwrap().body;
                assert_eq!(chunk.len(), (32 * KIB).min(bytes.len() - taken.len()));
                taken.extend(chunk);
            }
            assert!(taken == bytes, "it arrives as it is in the file");
            if let Some(answer) = answer {
                output.write_all(&frame::encode(first.id, &answer).unwrap()).await.unwrap();
            }
        };
        let (sent, ()) = tokio::join!(sending, taking);
        assert_eq!(sent, expected);
    }
}

/// Returns the next frame that is not a receipt; `None` if the connection ends first.
async fn next_response(frames: &mut RpcFrameReader<Box<dyn Stream>>) -> Option<RpcFrame> {
    loop {
        let frame = frames.next().await.ok()??;
        if receipt::decode(&frame).is_none() {
            return Some(frame);
        }
    }
}

/// The receiver refuses invalid sizes, invalid contents and forged requests.
#[tokio::test(start_paused = true)]
async fn an_invalid_snapshot_transfer_is_refused_early() {
    runtime::follow_seed(62);
    let wires = Wires::default();
    let two = found(&wires, &[1, 2]).await;
    let greeted =
        VerifiedTransport::new(Arc::new(Wire(wires, two[1].id)), two[1].handshaker.clone());
    let open = || greeted.connect(two[0].id, &two[0].members()[&two[0].id], Lane::Snapshot);
    let refused = |reason| two[0].metrics.raft_refused.with_label_values(&[reason]).get();
    let vote = Vote::new_committed(99, 2);
    // Each transfer has its own id, so that none resumes an earlier one.
    let announce = |id, bytes| frame::encode(id, &RpcRequest::Snapshot { vote, bytes }).unwrap();
    let chunk = |length| {
        let fill = |body: &mut [u8]| {
            body.fill(9);
            Ok(())
        };
        frame::encode_raw(0, length, fill).unwrap()
    };
    let mib = 1024 * KIB;
    // Each row has the announced size, the sizes of the chunks, and the reason for an immediate
    // refusal; `None` if the receiver waits for more.
    for (id, (bytes, chunks, reason)) in (1..).zip([
        (SNAPSHOT_BYTES_MAX, vec![], None),
        (SNAPSHOT_BYTES_MAX + 1, vec![], Some("frame")),
        (3 * mib as u64, vec![mib, 1, mib], None),
        (3 * mib as u64, vec![mib + 1], Some("frame")),
        (3 * mib as u64, vec![10, 0], Some("frame")),
        (100, vec![40, 59], None),
        (100, vec![40, 61], Some("frame")),
    ]) {
        let (mut stream, before) = (open().await.unwrap(), refused("frame"));
        let mut said = announce(id, bytes);
        chunks.iter().for_each(|length| said.extend(chunk(*length)));
        stream.write_all(&said).await.unwrap();
        let mut frames = RpcFrameReader::new(stream);
        let begun = clock::now();
        let answer =
            tokio::time::timeout(PATIENCE, next_response(&mut frames)).await.expect("it ends");
        assert!(answer.is_none(), "it is not answered: {answer:?}");
        let took = (clock::now() - begun).as_secs();
        // The receiver waits three seconds for missing bytes.
        assert_eq!(took, if reason.is_some() { 0 } else { 3 }, "{bytes} {chunks:?}");
        let count = refused("frame") - before;
        assert_eq!(count, u64::from(reason.is_some()), "{bytes} {chunks:?}");
    }
    // A complete file that is not a snapshot gets an error response, and then the connection
    // closes.
    let mut stream = open().await.unwrap();
    let said = [announce(99, 100), chunk(60), chunk(40)].concat();
    stream.write_all(&said).await.unwrap();
    let mut frames = RpcFrameReader::new(stream);
    let answer = next_response(&mut frames).await.unwrap();
    assert_eq!(answer.id, 99);
    assert_matches!(frame::decode(&answer.body), Ok(Response::Failed(_)));
    assert!(frames.next().await.unwrap().is_none());
    // A snapshot in another instance's name is refused, and so is a request of another type.
    let another = RpcRequest::Snapshot { vote: Vote::new_committed(99, 1), bytes: 1 };
    for (request, reason) in [(another, "forged"), (RpcRequest::Introduce, "frame")] {
        let (mut stream, before) = (open().await.unwrap(), refused(reason));
        stream.write_all(&frame::encode(7, &request).unwrap()).await.unwrap();
        until(reason, || refused(reason) == before + 1).await;
    }
    assert!(two.iter().all(|it| it.serves() && it.view().installed() == 0));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_taken_from_a_leader_of_its_term_or_a_later_one() {
    runtime::follow_seed(63);
    let wires = Wires::default();
    let two = found(&wires, &[1, 2]).await;
    lead(&two, 1).await;
    two[0].write(vec![add_peer(1)]).await;
    let (file, term) = (two[0].backup().await.unwrap(), two[0].status().term);
    let greeted =
        VerifiedTransport::new(Arc::new(Wire(wires, two[0].id)), two[0].handshaker.clone());
    let send = async |term: u64| {
        let member = two[1].member(2).unwrap();
        let stream = greeted.connect(two[1].id, &member, Lane::Snapshot).await.unwrap();
        snapshot::send(stream, Vote::new_committed(term, 1), &file, |_| {}).await
    };
    let earlier = send(term - 1).await.unwrap_err().to_string();
    assert_says(&earlier, &["the snapshot is of a later term than its sender"]);
    assert_eq!(send(term).await.unwrap().vote, Vote::new_committed(term, 1));
}

#[tokio::test(start_paused = true)]
async fn a_lagging_follower_gets_a_snapshot_and_begins_a_new_incarnation() {
    runtime::follow_seed(64);
    let (wires, ids) = (Wires::default(), [1, 2, 3]);
    let bounds = LogBounds { snapshot_after_entries: 40, entries_kept: 10 };
    let mut three = Vec::new();
    for id in ids {
        let given = Given { bounds, ..Given::with(id, &ids) };
        three.push(Instance::start(&wires, given).await);
    }
    until("all serve", || three.iter().all(Instance::serves)).await;
    lead(&three, 1).await;
    let snapshot = |it: &Instance| {
        use openraft::async_runtime::WatchReceiver as _;
        let states = it.raft.metrics();
        let now = states.borrow_watched();
        (now.snapshot.map_or_default(|id| id.index), now.purged.map_or_default(|id| id.index))
    };
    seconds(3.0).await;
    assert_eq!(snapshot(&three[0]), (0, 0), "the log is short");
    wires.set_apart(3, 1, true);
    wires.set_apart(3, 2, true);
    for number in 0..60 {
        three[0].write(vec![add_peer(number)]).await;
    }
    until("the log is cut", || snapshot(&three[0]).1 > 40).await;
    let (made, cut) = snapshot(&three[0]);
    assert!((cut..=cut + 11).contains(&made), "as many entries are kept as was said: {made} {cut}");
    seconds(5.0).await;
    assert_eq!(snapshot(&three[0]).0, made, "and no other is made until the log is long again");
    wires.set_apart(3, 1, false);
    wires.set_apart(3, 2, false);
    until("it has everything", || three[2].peers() == 60).await;
    until("it begins another life", || three[2].life() > 1).await;
    assert_eq!(three[2].was_over(), "this instance was brought up to date by a snapshot");
    assert_eq!((three[2].view().installed(), three[1].view().installed()), (1, 0));
    assert_eq!((three[1].life(), three[0].life()), (1, 1));
    assert_eq!(three[2].unready_reason(), None);
}
