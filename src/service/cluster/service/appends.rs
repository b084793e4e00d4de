//! Passes a leader's pipelined AppendEntries requests to openraft, in order.

use std::collections::VecDeque;

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use openraft::{
    async_runtime::WatchReceiver as _,
    errors::Fatal,
    raft::{AppendEntriesRequest, AppendResult},
};
use tokio::sync::mpsc;

use super::{
    ServeError, Service, ServiceOptions, failed,
    request_loop::{IN_FLIGHT_MAX, RequestHandler},
    without_later_commit,
};
use crate::{
    base::ids::InstanceId,
    cluster::rpc::{Response, RpcRequest, progress::Progress},
    storage::raft_types::{TypeConfig, Vote},
};

/// The AppendEntries requests in flight on one connection.
pub(super) struct Appends<'a> {
    service: &'a Service,
    peer: InstanceId,
    session: AppendStream,
    /// The requests passed to openraft, oldest first: id, vote, and whether there are entries.
    taken: VecDeque<(u64, Vote, bool)>,
    /// The response to a request that contradicts applied entries. No request is accepted after it.
    contradicted: Option<(u64, Response)>,
}

/// openraft's end of the stream. It ends at the first rejected request.
struct AppendStream {
    requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    answers: BoxStream<'static, Result<AppendResult<TypeConfig>, Fatal<TypeConfig>>>,
}

impl AppendStream {
    fn new(service: &Service) -> Self {
        let (requests, receiver) = mpsc::channel(IN_FLIGHT_MAX);
        let requested = stream::unfold(receiver, |mut receiver| async move {
            receiver.recv().await.map(|request| (request, receiver))
        });
        Self { requests, answers: service.options.raft.stream_append(requested).boxed() }
    }
}

impl<'a> Appends<'a> {
    pub(super) fn new(service: &'a Service, peer: InstanceId) -> Self {
        Self {
            service,
            peer,
            session: AppendStream::new(service),
            taken: VecDeque::new(),
            contradicted: None,
        }
    }
}

impl RequestHandler for Appends<'_> {
    fn begin(&mut self, id: u64, request: RpcRequest) -> Result<(), ServeError> {
        let RpcRequest::AppendEntries(rpc) = request else { return Err(ServeError::WrongLane) };
        if self.contradicted.is_some() {
            return Err(ServeError::Stopped);
        }
        if let Err(fault) = self.service.check(&rpc) {
            self.contradicted = Some((id, Response::Contradicted(fault.to_string())));
            return Ok(());
        }
        self.service.observe_leader(&rpc);
        // The channel has room for every request in flight. It closes only when raft stops, which
        // the next response reports.
        self.taken.push_back((id, rpc.vote, !rpc.entries.is_empty()));
        let _ = self.session.requests.try_send(without_later_commit(rpc));
        Ok(())
    }

    fn len(&self) -> usize {
        self.taken.len() + usize::from(self.contradicted.is_some())
    }

    /// A busy line drops heartbeats, and a request may take longer than the lease. So every part of
    /// a request renews the lease, as long as the leader still reports a quorum: the socket buffer
    /// of a frozen leader keeps draining.
    fn record_backlog(&self, receipt: Option<u64>) {
        let ServiceOptions { raft, greeter, contact, network, .. } = &self.service.options;
        if let Some(rate) = receipt {
            network.transfers().record_receipt(greeter.me(), rate);
        }
        let is_leader = raft.server_metrics().borrow_watched().current_leader == Some(self.peer.0);
        if is_leader && greeter.peers().connectivity().reports_quorum(self.peer) == Some(true) {
            contact.record_leader();
        }
    }

    async fn next(&mut self) -> Result<Vec<(u64, Response)>, ServeError> {
        if let Some(answer) = self.contradicted.take_if(|_| self.taken.is_empty()) {
            return Ok(vec![answer]);
        }
        let Some(Ok(result)) = self.session.answers.next().await else {
            return Err(ServeError::Stopped);
        };
        let (id, vote, has_entries) = self.taken.pop_front().ok_or(ServeError::Stopped)?;
        let refused = result.is_err();
        if let Ok(last @ Some(_)) = result {
            // The entries are durable. Record that before the response lets the leader rely on
            // them.
            self.service.options.greeter.acknowledged().note(Progress { vote, last });
        }
        if has_entries && !refused {
            self.service.snapshots.discard();
        }
        let mut answers = vec![(id, Response::AppendEntries(result.into()))];
        if refused {
            // The requests after a rejected request cannot match either. Both sides restart the
            // stream.
            let behind = self.taken.drain(..);
            answers.extend(behind.map(|(id, ..)| (id, failed("an earlier request was refused"))));
            self.session = AppendStream::new(self.service);
        }
        Ok(answers)
    }
}
