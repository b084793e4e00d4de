//! Tests of `Link` over in-memory connections whose far ends the tests control.

use std::{
    assert_matches, io,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft::raft::AppendEntriesRequest;
use tokio::{
    io::{AsyncWriteExt as _, DuplexStream},
    sync::Notify,
    time::timeout,
};

use super::{
    AppendEntriesResponse, CallError, Link, PeerRefusal, Response, RpcFrameError, RpcFrameReader,
    RpcRequest,
    frame::{decode, encode},
};
use crate::{
    base::ids::InstanceId,
    cluster::{
        identity::handshaker::HandshakeError,
        rpc::transport::{Lane, Stream, Transport},
        service::ServeError,
    },
    storage::raft_types::{Member, TypeConfig, Vote},
};

/// Hands out connections that the test prepared.
#[derive(Default)]
pub(in crate::cluster) struct Prepared {
    streams: Mutex<Vec<DuplexStream>>,
    arrives: Arc<Notify>,
}

impl Prepared {
    /// Returns the far end of the connection that will be opened next.
    pub(in crate::cluster) fn next(&self) -> DuplexStream {
        let (near, far) = tokio::io::duplex(1 << 20);
        self.streams.lock().unwrap().push(near);
        far
    }
}

impl Transport for Prepared {
    fn connect(
        &self,
        _: InstanceId,
        _: &Member,
        _: Lane,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let next = self.streams.lock().unwrap().pop();
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let stream = next.map(|stream| Box::new(stream) as Box<dyn Stream>).ok_or_else(refused);
        Box::pin(std::future::ready(stream))
    }

    fn arrival(&self, _: InstanceId) -> BoxFuture<'static, ()> {
        Box::pin(Arc::clone(&self.arrives).notified_owned())
    }
}

fn link(transport: &Arc<Prepared>) -> Link {
    let transport: Arc<dyn Transport> = Arc::<Prepared>::clone(transport);
    Link::new(transport, InstanceId(2), Member::default(), Lane::Append)
}

fn heartbeat(term: u64) -> RpcRequest {
    RpcRequest::AppendEntries(AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(term, 1),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    })
}

fn success() -> Response {
    Response::AppendEntries(AppendEntriesResponse::Success)
}

const LONG: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_request_without_a_response_waits_for_no_other_traffic() {
    let transport = Arc::new(Prepared::default());
    let mut frames = RpcFrameReader::new(transport.next());
    let link = link(&transport);
    for term in 0..3 {
        timeout(Duration::from_millis(1), link.notify(&heartbeat(term))).await.expect("at once");
        assert!(frames.next().await.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn requests_are_pipelined_and_responses_are_matched_by_id() {
    let transport = Arc::new(Prepared::default());
    let far = transport.next();
    let link = link(&transport);
    let mut waiting = Vec::new();
    for term in 0..20 {
        waiting.push(link.start(&heartbeat(term)).await.unwrap());
    }
    let (input, mut output) = tokio::io::split(far);
    let mut frames = RpcFrameReader::new(input);
    let mut ids = Vec::new();
    for term in 0..20 {
        let frame = frames.next().await.unwrap().unwrap();
        let RpcRequest::AppendEntries(rpc) = decode(&frame.body).unwrap() else { panic!() };
        assert_eq!(rpc.vote.leader_id.term, term, "in order, none answered yet");
        ids.push(frame.id);
    }
    // One caller stops waiting, and the responses arrive in reverse order.
    drop(waiting.remove(7));
    for id in ids.iter().rev() {
        let answer = if *id == ids[3] { Response::Failed("no".to_owned()) } else { success() };
        output.write_all(&encode(*id, &answer).unwrap()).await.unwrap();
    }
    for (place, waiting) in waiting.into_iter().enumerate() {
        match waiting.answer().await {
            Ok(Response::AppendEntries(AppendEntriesResponse::Success)) => assert_ne!(place, 3),
            other => {
                assert_eq!(other.unwrap_err(), CallError::Failed("no".to_owned()));
                assert_eq!(place, 3);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_connection_fails_its_calls_and_the_next_request_reconnects() {
    let transport = Arc::new(Prepared::default());
    let far = transport.next();
    let link = link(&transport);
    let waiting = link.start(&heartbeat(1)).await.unwrap();
    let mut frames = RpcFrameReader::new(far);
    frames.next().await.unwrap().unwrap();
    drop(frames);
    assert_eq!(waiting.answer().await.unwrap_err(), CallError::Lost);

    // Nothing listens, so the first call fails at once, and so do the calls during the backoff.
    for _ in 0..3 {
        let refused = link.call(&heartbeat(2), LONG).await.unwrap_err();
        assert_matches!(refused, CallError::Unreachable(_));
    }
    let far = transport.next();
    let calling = async {
        loop {
            match link.call(&heartbeat(3), LONG).await {
                Ok(response) => return response,
                Err(CallError::Unreachable(_)) => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(other) => panic!("{other:?}"),
            }
        }
    };
    let answering = async {
        let (input, mut output) = tokio::io::split(far);
        let mut frames = RpcFrameReader::new(input);
        let frame = frames.next().await.unwrap().unwrap();
        output.write_all(&encode(frame.id, &success()).unwrap()).await.unwrap();
    };
    let (response, ()) = tokio::join!(calling, answering);
    assert_matches!(response, Response::AppendEntries(AppendEntriesResponse::Success));
}

/// The member may be a newly elected leader, so requests to it must not fail because of a backoff.
#[tokio::test(start_paused = true)]
async fn an_inbound_connection_ends_the_dial_backoff() {
    let transport = Arc::new(Prepared::default());
    let link = link(&transport);
    let refused = link.call(&heartbeat(1), LONG).await.unwrap_err();
    assert_matches!(refused, CallError::Unreachable(_));
    let _far = transport.next();
    transport.arrives.notify_waiters();
    tokio::task::yield_now().await;
    let waiting = link.start(&heartbeat(2)).await.unwrap();
    let late = timeout(Duration::from_millis(1), waiting.answer()).await;
    assert!(late.is_err(), "it waits for an answer: {late:?}");
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_times_out_only_with_a_call_in_flight() {
    let transport = Arc::new(Prepared::default());
    let silent = transport.next();
    let link = link(&transport);
    let late = link.call(&heartbeat(1), Duration::from_millis(75)).await.unwrap_err();
    assert_eq!(late, CallError::Late(Duration::from_millis(75)));
    let lost = link.call(&heartbeat(2), LONG).await.unwrap_err();
    assert_eq!(lost, CallError::Lost);
    drop(silent);

    // An idle connection stays open while no response is outstanding.
    let far = transport.next();
    let (input, mut output) = tokio::io::split(far);
    let mut frames = RpcFrameReader::new(input);
    for term in 3..6 {
        let request = heartbeat(term);
        let calling = link.call(&request, LONG);
        let answering = async {
            let frame = frames.next().await.unwrap().unwrap();
            output.write_all(&encode(frame.id, &success()).unwrap()).await.unwrap();
        };
        assert!(tokio::join!(calling, answering).0.is_ok());
        tokio::time::sleep(LONG).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_malformed_response_closes_the_connection() {
    let transport = Arc::new(Prepared::default());
    let mut far = transport.next();
    let link = link(&transport);
    let waiting = link.start(&heartbeat(1)).await.unwrap();
    far.write_all(&[7; 64]).await.unwrap();
    assert_eq!(waiting.answer().await.unwrap_err(), CallError::Lost);
}

#[test]
fn protocol_violations_count_as_refusals_and_disconnects_do_not() {
    let lost = io::Error::from(io::ErrorKind::ConnectionReset);
    for (error, expected) in [
        (RpcFrameError::Io(lost).into(), None),
        (ServeError::Stopped, None),
        (ServeError::Unwelcome(HandshakeError::Declined(PeerRefusal::Store)), None),
        (ServeError::Unwelcome(HandshakeError::Refused(PeerRefusal::Store)), Some("store")),
        (RpcFrameError::Checksum.into(), Some("frame")),
        (RpcFrameError::Length(9).into(), Some("frame")),
        (RpcFrameError::Malformed.into(), Some("frame")),
        (ServeError::WrongLane, Some("frame")),
        (ServeError::Forged, Some("forged")),
    ] {
        assert_eq!(error.refusal(), expected, "{error}");
    }
}
