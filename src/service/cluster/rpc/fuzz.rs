//! Fuzz targets for the raft port: the handshake of an unauthenticated connection, and frames.

use futures_util::FutureExt as _;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Response, RpcFrameReader, RpcRequest, frame,
    hello::{HandshakeTrailer, Hello, Known, PeerFacts, VERSION, receive},
    progress::Progress,
};
use crate::{
    base::{
        codec,
        ids::{ChainName, HistoryId, InstanceId, StoreId},
        limits::RPC_FRAME_BYTES_MAX,
    },
    cluster::{
        liveness::timeline::TimelineReport,
        rpc::transport::{Lane, NodeName},
        service::check_author,
    },
    fuzz::{Arriving, Target, TestRng},
    net::directory::ClientAddrs,
    registry::Rules,
    storage::{ClusterId, raft_types::Vote},
};

fn hello(lane: Lane, known: Known) -> Vec<u8> {
    let progress = Progress::of_vote(Vote::new(3, 2));
    let facts = PeerFacts {
        history: Some(HistoryId(7)),
        store: StoreId(8),
        run: 1,
        progress,
        acknowledged: Some(progress),
        rules: Rules::NEWEST,
        known,
        remembered: None,
    };
    let from = NodeName { cluster: ClusterId(5), node: InstanceId(2) };
    let at = "192.0.2.1:8081".parse().expect("an address");
    let addrs = ClientAddrs { chains: vec![(at, ChainName::default())], reflectors: vec![at] };
    let timeline = Some(TimelineReport { started_ms: 9, changes: vec![((3, InstanceId(2)), 7)] });
    Hello { lane, from, to: InstanceId(1), facts }.encode(&HandshakeTrailer { addrs, timeline })
}

#[test]
fn hello_of_a_stranger() {
    let named = Known::Named { store: Some(StoreId(9)), lived: true };
    let corpus = [
        hello(Lane::Append, Known::Unknown),
        hello(Lane::Calls, named),
        hello(Lane::Snapshot, Known::Removed(12)),
        [b"EMNETRFT".as_slice(), &1_u16.to_le_bytes(), &[2; 33]].concat(),
    ];
    // The memory limit allows for decoding a list of listeners, which reserves 48 bytes for each
    // remaining byte of the body.
    let target = Target::new("hello", 64 * 1024).with(corpus);
    target.run(30_000, |input, chance| {
        let mut arriving = Arriving::new(input, chance);
        let read = Hello::read(&mut arriving).now_or_never().expect("all bytes are there");
        let mut arriving = Arriving::new(input, chance);
        drop(receive(&mut arriving).now_or_never().expect("all bytes are there"));
        let Ok((version, hello, trailer)) = read else { return false };
        assert!(version >= VERSION);
        let again = hello.encode(&trailer);
        let again = Hello::read(&mut again.as_slice()).now_or_never().expect("it is there");
        assert_eq!(again.map(|(version, hello, _)| (version, hello)), Ok((VERSION, hello)));
        true
    });
}

/// Decodes a body, and checks that the message's encoding is stable over a round trip.
fn decodes<T: Serialize + DeserializeOwned>(body: &[u8]) -> Option<T> {
    let message: T = frame::decode(body).ok()?;
    let encoded = codec::encode(&message);
    let again: T = frame::decode(&encoded).expect("what was encoded decodes");
    assert!(codec::encode(&again) == encoded, "the encoding stays the same");
    Some(message)
}

/// Randomly returns the input unchanged, or wrapped in a frame with a valid checksum.
fn framed(input: &[u8], chance: &mut TestRng) -> Vec<u8> {
    if chance.percent(30) {
        return input.to_vec();
    }
    let fill = |place: &mut [u8]| {
        place.copy_from_slice(input);
        Ok(())
    };
    let framed = frame::encode_raw(chance.next(), input.len(), fill).expect("short");
    if chance.percent(50) { [framed.as_slice(), input].concat() } else { framed }
}

#[test]
fn frames() {
    let bodies = ["requests.txt", "responses.txt"].map(crate::golden::all_of).concat();
    let framed_bodies: Vec<_> =
        bodies.iter().map(|body| frame::encode(7, &body.as_slice()).expect("short")).collect();
    // The memory limit allows for serde, which preallocates up to 1 MiB for a list before it reads
    // the items.
    let target = Target::new("frames", 2 << 20).with(bodies).with(framed_bodies);
    target.run(20_000, |input, chance| {
        let bytes = framed(input, chance);
        let mut reader = RpcFrameReader::new(Arriving::new(&bytes, chance));
        let (mut taken, mut covered) = (false, 0);
        while let Ok(Some(frame)) = reader.next().now_or_never().expect("all bytes are there") {
            covered += 16 + frame.body.len();
            assert!(covered <= bytes.len() && frame.body.len() < RPC_FRAME_BYTES_MAX);
            if let Some(request) = decodes::<RpcRequest>(&frame.body) {
                taken = true;
                let is_own = check_author(&request, InstanceId(2)).is_ok();
                assert!(!is_own || request.author().is_none_or(|author| author.0 == 2));
            }
            taken |= decodes::<Response>(&frame.body).is_some();
        }
        taken
    });
}
