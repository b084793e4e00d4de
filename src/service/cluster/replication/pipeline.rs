//! Pipelined AppendEntries to one follower: requests are sent without waiting, and responses are
//! returned in order. openraft takes the stream as the state of the follower's log, so the stream
//! ends at the first response that is not a success.
//!
//! Requests have no timeout. The [`Link`] fails them when its connection makes no progress.

use std::sync::Arc;

use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesOrdered},
};
use openraft::{
    errors::RPCError,
    raft::{AppendEntriesRequest, AppendResult},
};
use tokio::task::yield_now;

use crate::{
    base::limits::{PROPOSALS_IN_FLIGHT_MAX, TRANSFER_STEP_BYTES},
    cluster::{
        liveness::transfers::Transfers,
        rpc::{
            AppendEntriesResponse, CallError, Link, Response, RpcRequest, frame, link::rpc_error,
            progress::Progress,
        },
    },
    storage::{
        raft_codec::RaftCodec as _,
        raft_types::{LogId, TypeConfig, Vote},
    },
};

/// The most AppendEntries requests in flight. The follower handles no more than this at once.
const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// No further request is sent while this many entries are in flight, because they stay in memory
/// until they are answered. A single request may exceed the limit.
const ENTRIES_IN_FLIGHT_MAX: usize = 512;

/// The first request of a stream is checked before it is sent, if it has this many bytes. A smaller
/// request fits into TCP's initial window, and so takes no longer than the check.
const CHECKED_BYTES_MIN: usize = TRANSFER_STEP_BYTES / 4;

pub(in crate::cluster) type AppendReply = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;
pub(in crate::cluster) type AppendResults<'s> = BoxStream<'s, AppendReply>;

/// The AppendEntries requests in flight, whose responses arrive in order.
pub(in crate::cluster) struct Pipeline {
    link: Arc<Link>,
    transfers: Arc<Transfers>,
    has_begun: bool,
    /// `None` once openraft has nothing more to send in this stream.
    input: Option<BoxStream<'static, AppendEntriesRequest<TypeConfig>>>,
    in_flight: FuturesOrdered<BoxFuture<'static, (Sent, Result<Response, CallError>)>>,
    entries_in_flight: usize,
    /// Called with the progress that the follower acknowledges.
    note: Box<dyn Fn(Progress) + Send>,
}

/// The details of a request in flight that are needed to interpret its response.
struct Sent {
    entries: usize,
    vote: Vote,
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl Pipeline {
    /// Sends the requests of `input`. `note` is called with the progress that the member
    /// acknowledges.
    pub(in crate::cluster) fn new(
        link: Arc<Link>,
        transfers: Arc<Transfers>,
        input: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
        note: impl Fn(Progress) + Send + 'static,
    ) -> Self {
        let (input, in_flight, note) = (Some(input), FuturesOrdered::new(), Box::new(note));
        Self { link, transfers, has_begun: false, input, in_flight, entries_in_flight: 0, note }
    }

    /// Returns the stream of responses, which ends after the first error or rejection.
    pub(in crate::cluster) fn into_results(self) -> AppendResults<'static> {
        let results = stream::unfold(Some(self), |pipeline| async move {
            let mut pipeline = pipeline?;
            let result = pipeline.next().await?;
            // After a rejection the later requests cannot match either, and openraft starts a new
            // stream.
            let rest = matches!(result, Ok(Ok(_))).then_some(pipeline);
            Some((result, rest))
        });
        results.boxed()
    }

    /// Waits for the next response, and sends new requests meanwhile.
    async fn next(&mut self) -> Option<AppendReply> {
        while self.input.is_some() || !self.in_flight.is_empty() {
            let room = self.in_flight.len() < APPENDS_IN_FLIGHT_MAX
                && (self.entries_in_flight < ENTRIES_IN_FLIGHT_MAX || self.in_flight.is_empty());
            tokio::select! {
                // Responses first: they commit entries and free the window.
                biased;
                Some((sent, answer)) = self.in_flight.next() => {
                    self.entries_in_flight -= sent.entries;
                    let result = answer.and_then(|answer| append_result(answer, &sent));
                    // Record progress only for a request with entries, because only those entries
                    // are sure to be on the member's disk.
                    if let Ok(Ok(last @ Some(_))) = result && sent.entries > 0 {
                        (self.note)(Progress { vote: sent.vote, last });
                    }
                    // openraft does not purge the entries that a stream has yet to send. Once this
                    // stream has ended, it purges them and sends a snapshot instead.
                    if self.transfers.holds_up_purge(sent.last.map(|last| last.index))
                    {
                        let why = "the follower is too far behind to keep its entries";
                        return Some(Err(rpc_error(CallError::Unsendable(why.to_owned()))));
                    }
                    return Some(result.map_err(rpc_error));
                }
                request = next_of(&mut self.input), if room && self.input.is_some() => {
                    match request {
                        Some(request) => {
                            if let Err(error) = self.send(request).await {
                                return Some(Err(rpc_error(error)));
                            }
                        }
                        None => self.input = None,
                    }
                }
            }
        }
        None
    }

    async fn send(&mut self, rpc: AppendEntriesRequest<TypeConfig>) -> Result<(), CallError> {
        let (vote, previous) = (rpc.vote, rpc.prev_log_id);
        let last = rpc.entries.last().map(|entry| entry.log_id).or(previous);
        let sent = Sent { entries: rpc.entries.len(), vote, previous, last };
        self.entries_in_flight += sent.entries;
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let is_large =
            || frame::encode(0, &rpc.fields()).is_ok_and(|it| it.len() >= CHECKED_BYTES_MIN);
        if is_first
            && is_large()
            && let Some(response) = check(&self.link, &rpc, last).await?
        {
            self.in_flight.push_back(Box::pin(async move { (sent, Ok(response)) }));
            return Ok(());
        }
        let waiting = self.link.start(&RpcRequest::AppendEntries(rpc)).await?;
        self.in_flight.push_back(Box::pin(async move { (sent, waiting.answer().await) }));
        if self.in_flight.len() > PROPOSALS_IN_FLIGHT_MAX {
            // The follower is catching up. Encoding megabytes in one go would hold up heartbeats.
            yield_now().await;
        }
        Ok(())
    }
}

/// Returns the response to a request without sending its entries, if the follower would reject
/// them or has them already; `None` if it needs them.
///
/// A new leader finds the end of a follower's log by binary search, and openraft makes each guess
/// the first request of a stream. On a thin line, the entries of every wrong guess would take
/// seconds.
async fn check(
    link: &Link,
    rpc: &AppendEntriesRequest<TypeConfig>,
    last: Option<LogId>,
) -> Result<Option<Response>, CallError> {
    let (vote, leader_commit) = (rpc.vote, rpc.leader_commit);
    let has_entry = async |prev_log_id| {
        let empty = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit };
        link.start(&RpcRequest::AppendEntries(empty)).await
    };
    let (before, after) = (has_entry(rpc.prev_log_id).await?, has_entry(last).await?);
    let before = before.answer().await?;
    if !matches!(before, Response::AppendEntries(AppendEntriesResponse::Success)) {
        return Ok(Some(before));
    }
    // A follower responds to an empty request only when its log is synced up to the entry that the
    // request names, so a success acknowledges the entries up to `last`.
    let after = after.answer().await?;
    let lacks_entries = matches!(after, Response::AppendEntries(AppendEntriesResponse::Conflict));
    Ok((!lacks_entries).then_some(after))
}

async fn next_of<T>(input: &mut Option<BoxStream<'static, T>>) -> Option<T> {
    input.as_mut()?.next().await
}

fn append_result(answer: Response, sent: &Sent) -> Result<AppendResult<TypeConfig>, CallError> {
    let Response::AppendEntries(response) = answer else { return Err(CallError::Mismatched) };
    response.result(sent.previous, sent.last).ok_or(CallError::Mismatched)
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, time::Duration};

    use openraft::{
        RaftNetworkFactory as _, RaftNetworkV2 as _, entry::RaftEntry as _, network::RPCOption,
        vote::RaftLeaderIdExt as _,
    };
    use tokio::io::AsyncWriteExt as _;

    use super::*;
    use crate::{
        cluster::{
            identity::peers::Peers,
            replication::network::MemberNetwork,
            rpc::{RpcFrameReader, frame, progress::Acknowledged, tests::Prepared},
        },
        storage::raft_types::{Entry, Member},
    };

    type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;

    fn at(index: u64) -> LogId {
        LogId::new(LeaderId::new_committed(1, 1), index)
    }

    fn request(index: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: (index > 0).then(|| at(index - 1)),
            entries: vec![Entry::new_blank(at(index))],
            leader_commit: None,
        }
    }

    /// Streams a hundred requests. The follower responds only when the window is full or the last
    /// request has arrived. Request number `special` gets `answer`, and every other request
    /// succeeds.
    async fn stream(special: u64, answer: Response) -> Vec<AppendReply> {
        let transport = Arc::new(Prepared::default());
        let (input, mut output) = tokio::io::split(transport.next());
        let far = async move {
            let mut answer = Some(answer);
            let mut frames = RpcFrameReader::new(input);
            let mut unanswered = Vec::new();
            for index in 0..100 {
                let Ok(Some(frame)) = frames.next().await else { return };
                let RpcRequest::AppendEntries(rpc) = frame::decode(&frame.body).unwrap() else {
                    unreachable!()
                };
                assert_eq!(rpc.entries[0].log_id, at(index), "in order");
                unanswered.push(frame.id);
                if unanswered.len() < APPENDS_IN_FLIGHT_MAX && index < 99 {
                    continue;
                }
                for id in unanswered.drain(..) {
                    let success = Response::AppendEntries(AppendEntriesResponse::Success);
                    let special = (id == special + 1).then(|| answer.take().unwrap());
                    let bytes = frame::encode(id, &special.unwrap_or(success)).unwrap();
                    let _ = output.write_all(&bytes).await;
                }
            }
        };
        let near = async {
            let mut network =
                MemberNetwork::new(transport.clone(), Peers::default(), Acknowledged::default());
            let mut peer = network.new_client(2, &Member::default()).await;
            let option = RPCOption::new(Duration::from_millis(100));
            let input = stream::iter((0..100).map(request));
            let results = peer.stream_append(input, option).await.unwrap();
            results.collect().await
        };
        let far = tokio::spawn(far);
        let results: Vec<_> = near.await;
        far.await.unwrap();
        results
    }

    #[tokio::test(start_paused = true)]
    async fn appends_are_pipelined_and_stop_at_the_first_rejection() {
        let success = || Response::AppendEntries(AppendEntriesResponse::Success);
        let results = stream(0, success()).await;
        assert_eq!(results.len(), 100);
        for (index, result) in (0..).zip(&results) {
            assert_eq!(result.as_ref().unwrap(), &Ok(Some(at(index))));
        }

        let conflict = || Response::AppendEntries(AppendEntriesResponse::Conflict);
        let results = stream(70, conflict()).await;
        assert_eq!(results.len(), 71);
        assert_matches!(&results[70], Ok(Err(openraft::raft::AppendError::Conflict { .. })));
        assert!(results[..70].iter().all(|result| matches!(result, Ok(Ok(_)))));

        // An impossible response and a reported failure both become RPC errors.
        let results = stream(0, conflict()).await;
        assert_matches!(results.as_slice(), [Err(RPCError::Unreachable(_))]);
        let results = stream(3, Response::Failed("no".to_owned())).await;
        assert!(results.len() == 4 && matches!(&results[3], Err(RPCError::Network(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn unanswered_appends_time_out() {
        let transport = Arc::new(Prepared::default());
        let _silent = transport.next();
        let mut network =
            MemberNetwork::new(transport.clone(), Peers::default(), Acknowledged::default());
        let mut peer = network.new_client(2, &Member::default()).await;
        let option = RPCOption::new(Duration::from_millis(100));
        let input = stream::iter([request(0)]).chain(stream::pending()).boxed();
        let mut results = peer.stream_append(input, option).await.unwrap();
        assert_matches!(results.next().await, Some(Err(RPCError::Network(_))));
        assert!(results.next().await.is_none());
    }
}
