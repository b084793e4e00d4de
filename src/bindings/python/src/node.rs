//! The native half of `Node` and `BlockingNode`.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex, OnceLock},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use emnetchain_client::client::{
    ChainBuilder, CloseMode, DeliveryError, LinkInfo, LinkStats, MembersError, Node, NodeEvent,
    NodeSender, Part, PeerInfo, RequestId, RoomError, SendError, Status, Trouble,
};
use emnetchain_client::{
    OverLimit,
    limits::{LINK_MESSAGE_BYTES_MAX, RELIABLE_BYTES_MAX, UNRELIABLE_BYTES_MAX},
};
use emnetchain_guest::ProcessLocal;
use pyo3::{
    exceptions::{PyRuntimeError, PyValueError},
    prelude::*,
};
use tokio::sync::watch;

use crate::{
    arguments::{self, Options, Text},
    engine::{self, CloseRequest, HURRIED_LINGER},
    errors,
    events::{self, Converted, ExplainedEvent},
    fork::RaiseInChild as _,
    lock::lock,
    operation::Operation,
    stall::Awaited,
};

/// How long a node that has flushed goes on forwarding what others have sent meanwhile.
const LINGER: Duration = Duration::from_secs(15);

/// A running node. Dropping it ends the node as [`Options::abandon_mode`] says.
#[pyclass(frozen, module = "emnetchain._native")]
pub(crate) struct NodeHandle(ProcessLocal<NodeChannels>);

struct NodeChannels {
    shared: Arc<SharedNode>,
    close: watch::Sender<Option<CloseRequest>>,
    /// Its sender is dropped when the node has ended.
    ended: watch::Receiver<()>,
}

struct SharedNode {
    sender: NodeSender,
    abandon_mode: CloseMode,
    /// How the program has first asked the node to end.
    close_mode: OnceLock<CloseMode>,
    reader: Mutex<Reader>,
    /// Queues the waiting readers, because the node wakes only one.
    turn: tokio::sync::Mutex<()>,
    /// What the flush before leaving has found, until it is reported.
    last_error: Mutex<Option<DeliveryError>>,
}

#[derive(Default)]
struct Reader {
    /// The engine takes it in order to leave.
    node: Option<Node>,
    waker: Option<Waker>,
    /// Events that were taken from an ended node in search of its refusal.
    unread: VecDeque<NodeEvent>,
    refusal: Option<Arc<Trouble>>,
}

#[pymethods]
impl NodeHandle {
    #[staticmethod]
    #[expect(clippy::too_many_arguments, reason = "they are the keyword arguments of `Node`")]
    fn join(
        options: &Options,
        unreliable_rate: u64,
        watch_members: bool,
        watch_delivery: bool,
        receive: bool,
        event_queue_bytes: Option<usize>,
        direct_links: bool,
        access_token: Text,
        watch_room: bool,
        grace: f64,
        watch_away: bool,
        take_requests: bool,
    ) -> PyResult<Operation> {
        options.check_secret()?;
        let abandon_mode = options.abandon_mode();
        let builder = options
            .builder()
            .unreliable_rate(unreliable_rate)
            .watch_members(watch_members)
            .watch_delivery(watch_delivery)
            .receive(receive)
            .direct_links(direct_links)
            .access_token(access_token.0)
            .watch_room(watch_room)
            .grace(Duration::from_secs_f64(grace))
            .watch_away(watch_away)
            .take_requests(take_requests);
        let builder = event_queue_bytes.into_iter().fold(builder, ChainBuilder::event_queue_bytes);
        Ok(engine::start(async move {
            let node = builder.join().await?;
            let shared = Arc::new(SharedNode {
                sender: node.sender(),
                abandon_mode,
                close_mode: OnceLock::new(),
                reader: Mutex::new(Reader { node: Some(node), ..Reader::default() }),
                turn: tokio::sync::Mutex::default(),
                last_error: Mutex::default(),
            });
            let ((close, requests), (alive, ended)) = (watch::channel(None), watch::channel(()));
            let channels = NodeChannels { shared: Arc::clone(&shared), close, ended };
            Ok((Self(ProcessLocal::new(channels)), async move {
                shared.close_on_request(requests).await;
                alive
            }))
        })?)
    }

    fn try_next(&self) -> PyResult<Option<Converted<ExplainedEvent>>> {
        let shared = self.shared()?;
        // Read first, so that no event can arrive between an empty queue and the end.
        let has_ended = shared.sender.has_ended();
        let event = lock(&shared.reader).try_next();
        match event {
            None if has_ended => Err(shared.ended()),
            event => Ok(event.map(|event| shared.explain(event))),
        }
    }

    fn next(&self) -> PyResult<Operation> {
        let shared = Arc::clone(self.shared()?);
        Ok(Operation::new(async move {
            let _turn = shared.turn.lock().await;
            let event = poll_fn(|context| lock(&shared.reader).poll_next(context)).await;
            event.map(|event| shared.explain(event)).ok_or_else(|| shared.ended())
        }))
    }

    /// Sends to one member, or to all.
    fn send(
        &self,
        to: Option<Text>,
        data: &Bound<'_, PyAny>,
        reliable: bool,
    ) -> PyResult<Option<Operation>> {
        let to = to.as_ref().map(arguments::member_id).transpose()?;
        let shared = Arc::clone(self.running()?);
        let limit = if reliable { RELIABLE_BYTES_MAX } else { UNRELIABLE_BYTES_MAX };
        let bytes = arguments::message(data, limit)?;
        let waiting = Operation::unless_ready(async move {
            let sent = match (to, reliable) {
                (None, true) => shared.sender.broadcast(bytes).await,
                (None, false) => shared.sender.broadcast_unreliable(bytes),
                (Some(to), true) => shared.sender.send_to(to, bytes).await,
                (Some(to), false) => shared.sender.send_unreliable_to(to, bytes),
            };
            sent.map_err(|error| shared.send_error(error))
        })?;
        waiting.map(|operation| self.awaiting(Awaited::Room, operation)).transpose()
    }

    fn call(&self, to: Text, data: &Bound<'_, PyAny>, timeout: f64) -> PyResult<Operation> {
        let (to, timeout) = (arguments::member_id(&to)?, arguments::duration("timeout", timeout)?);
        let (shared, bytes) =
            (Arc::clone(self.running()?), arguments::message(data, RELIABLE_BYTES_MAX)?);
        Ok(Operation::new(async move {
            shared.sender.request_within(to, bytes, timeout).await.map_err(errors::request)
        }))
    }

    /// With a `reason`, it rejects the request instead.
    fn respond(
        &self,
        id: (Text, u64),
        data: &Bound<'_, PyAny>,
        reason: Option<Text>,
    ) -> PyResult<Option<Operation>> {
        let id = RequestId { from: arguments::member_id(&id.0)?, number: id.1 };
        let (shared, bytes) =
            (Arc::clone(self.running()?), arguments::message(data, RELIABLE_BYTES_MAX)?);
        let waiting = Operation::unless_ready(async move {
            let sent = match reason {
                Some(reason) => shared.sender.reject(id, &reason.0).await,
                None => shared.sender.respond(id, bytes).await,
            };
            sent.map_err(|error| shared.send_error(error))
        })?;
        waiting.map(|operation| self.awaiting(Awaited::Room, operation)).transpose()
    }

    /// Waits for a request that a handler may take ahead of unread events; `None` at the end.
    fn next_request(&self) -> PyResult<Operation> {
        let shared = Arc::clone(self.shared()?);
        Ok(Operation::new(poll_fn(move |context| {
            let polled = lock(&shared.reader).node.as_mut().map(|node| node.poll_request(context));
            polled.unwrap_or(Poll::Ready(None)).map(|it| Ok(it.map(|it| shared.explain(it))))
        })))
    }

    fn send_to_neighbour(
        &self,
        part: Text,
        data: &Bound<'_, PyAny>,
    ) -> PyResult<Option<Operation>> {
        let (part, shared) = (arguments::part(&part)?, Arc::clone(self.running()?));
        let bytes = arguments::message(data, LINK_MESSAGE_BYTES_MAX)?;
        let waiting = Operation::unless_ready(async move {
            let sent = shared.sender.send_to_neighbour(part, bytes).await;
            sent.map_err(|error| shared.send_error(error))
        })?;
        waiting.map(|operation| self.awaiting(Awaited::Room, operation)).transpose()
    }

    fn flush(&self) -> PyResult<Operation> {
        let shared = Arc::clone(self.shared()?);
        self.awaiting(Awaited::Confirmation, Operation::new(async move { shared.flush().await }))
    }

    fn flush_to(&self, id: Text) -> PyResult<Operation> {
        let to = arguments::member_id(&id)?;
        let sender = self.shared()?.sender.clone();
        let operation = Operation::new(async move {
            let flushed = sender.flush_to(to).await;
            flushed.map_err(|error| errors::delivery(error, sender.status().trouble.as_deref()))
        });
        self.awaiting(Awaited::Confirmation, operation)
    }

    fn linked(&self) -> PyResult<Operation> {
        let shared = Arc::clone(self.shared()?);
        let operation = Operation::new(async move {
            shared.sender.linked().await.map_err(|error| shared.send_error(error))
        });
        self.awaiting(Awaited::Link, operation)
    }

    fn joined(&self) -> PyResult<Operation> {
        let shared = Arc::clone(self.shared()?);
        let operation = Operation::new(async move {
            let id = shared.sender.joined().await.map_err(|error| shared.send_error(error))?;
            Ok(id.to_string())
        });
        self.awaiting(Awaited::Id, operation)
    }

    fn members(&self) -> PyResult<Operation> {
        let shared = Arc::clone(self.shared()?);
        let operation = Operation::new(async move {
            let members = shared.sender.members().await.map_err(|it| shared.members_error(it))?;
            Ok(Vec::from_iter(members.into_iter().map(Converted)))
        });
        self.awaiting(Awaited::Members, operation)
    }

    fn host(&self) -> PyResult<Operation> {
        let shared = Arc::clone(self.shared()?);
        let operation = Operation::new(async move {
            shared.sender.host().await.map(Converted).map_err(|error| shared.members_error(error))
        });
        self.awaiting(Awaited::Members, operation)
    }

    fn set_access_token(&self, token: Text) -> PyResult<Operation> {
        self.in_room(|node| async move { node.set_access_token(token.0).await })
    }

    fn set_data(&self, data: Text) -> PyResult<Operation> {
        OverLimit::check_data(&data.0).map_err(errors::too_large)?;
        self.in_room(|node| async move { node.set_data(data.0).await })
    }

    fn state(&self) -> PyResult<Operation> {
        self.in_room(|node| async move { node.state().await.map(Converted) })
    }

    fn set_state(&self, data: &Bound<'_, PyAny>, epoch: u64, version: u64) -> PyResult<Operation> {
        let check = |size| OverLimit::check_state(size).map_err(errors::too_large);
        let bytes = arguments::bytes("the room's state", data, check)?;
        self.in_room(|node| async move { node.set_state(epoch, version, bytes).await })
    }

    fn remove_member(&self, id: Text, reason: Text, ban: f64) -> PyResult<Operation> {
        let id = arguments::member_id(&id)?;
        let ban = arguments::duration("ban", ban)?;
        OverLimit::check_removal(&reason.0, ban).map_err(errors::too_large)?;
        self.in_room(|node| async move { node.remove_member(id, reason.0, ban).await })
    }

    fn set_closed(&self, is_closed: bool) -> PyResult<Operation> {
        self.in_room(|node| async move { node.set_closed(is_closed).await })
    }

    fn is_closed(&self) -> PyResult<Operation> {
        self.in_room(|node| async move { node.is_closed().await })
    }

    fn id(&self) -> PyResult<Option<String>> {
        Ok(self.shared()?.sender.id().map(|id| id.to_string()))
    }

    fn room(&self) -> PyResult<Option<String>> {
        Ok(self.shared()?.sender.room().map(str::to_owned))
    }

    fn key(&self) -> PyResult<String> {
        Ok(self.shared()?.sender.key().to_string())
    }

    fn path_to(&self, id: Text) -> PyResult<String> {
        Ok(self.shared()?.sender.path_to(arguments::member_id(&id)?).to_string())
    }

    fn link_stats(&self) -> PyResult<BTreeMap<String, Converted<LinkStats>>> {
        let links = self.shared()?.sender.link_stats().into_iter();
        Ok(links.map(|(id, stats)| (id.to_string(), Converted(stats))).collect())
    }

    fn rejected(&self) -> PyResult<u64> {
        Ok(self.shared()?.sender.rejected())
    }

    fn has_ended(&self) -> PyResult<bool> {
        Ok(self.shared()?.sender.has_ended())
    }

    /// Returns why the service has refused the node, if it has. Call it only once the node has
    /// ended or is closing, because it empties the queue whose size slows the senders.
    fn refusal(&self) -> PyResult<Option<String>> {
        Ok(lock(&self.shared()?.reader).find_refusal().as_deref().map(errors::describe_end))
    }

    fn status(&self) -> PyResult<Converted<Status>> {
        Ok(Converted(self.shared()?.sender.status()))
    }

    fn neighbour(&self, part: Text) -> PyResult<Option<Converted<PeerInfo>>> {
        Ok(events::neighbour(&self.shared()?.sender.status(), arguments::part(&part)?))
    }

    fn link(&self, part: Text) -> PyResult<Option<Converted<(Part, LinkInfo)>>> {
        let part = arguments::part(&part)?;
        Ok(self.shared()?.sender.link(part).map(|info| Converted((part, info))))
    }

    /// Returns whether this process is a forked child of the node's.
    fn is_inherited(&self) -> bool {
        self.0.is_inherited()
    }

    /// Starts to leave or detach. A later call of this or `abandon` can only hurry it.
    fn close(&self, detach: bool) -> PyResult<()> {
        self.request(CloseRequest::chosen(detach))
    }

    /// Starts to end a node whose program is exiting in good order, or has dropped it.
    fn release(&self) -> PyResult<()> {
        self.request(CloseRequest { mode: self.shared()?.abandon_mode, is_hurried: false })
    }

    /// Starts to end a node whose program has failed or was interrupted.
    fn abandon(&self) -> PyResult<()> {
        self.request(CloseRequest::hurried(self.shared()?.abandon_mode))
    }

    /// Makes the process exit with code 1, which an `atexit` handler cannot do. Unlike `os._exit`,
    /// it lets the interpreter finish first, and so flush the program's files.
    #[staticmethod]
    #[expect(unsafe_code, reason = "PyO3 has no safe form of `Py_AtExit`")]
    fn fail_exit() -> PyResult<()> {
        extern "C" fn exit() {
            std::process::exit(1);
        }
        // SAFETY: this thread holds the GIL, `exit` calls no Python, and an extension module is
        // never unloaded.
        match unsafe { pyo3::ffi::Py_AtExit(Some(exit)) } {
            0 => Ok(()),
            _ => Err(PyRuntimeError::new_err("cannot set the exit code")),
        }
    }

    /// Waits until the node has closed, and reports losses as `flush` does.
    fn closed(&self) -> PyResult<Operation> {
        let (shared, mut ended) = (Arc::clone(self.shared()?), self.0.get()?.ended.clone());
        let operation = Operation::new(async move {
            let _ = ended.changed().await;
            shared.flush().await
        });
        self.awaiting(Awaited::Confirmation, operation)
    }
}

impl NodeHandle {
    fn shared(&self) -> PyResult<&Arc<SharedNode>> {
        Ok(&self.0.get()?.shared)
    }

    fn running(&self) -> PyResult<&Arc<SharedNode>> {
        let NodeChannels { shared, close, .. } = self.0.get()?;
        let is_closing = close.borrow().is_some();
        if is_closing { Err(shared.closed_by_program()) } else { Ok(shared) }
    }

    fn awaiting(&self, awaited: Awaited, operation: Operation) -> PyResult<Operation> {
        let sender = self.shared()?.sender.clone();
        Ok(operation.with_cause(move || awaited.describe(&sender.status())))
    }

    fn in_room<T, F>(&self, call: impl FnOnce(NodeSender) -> F) -> PyResult<Operation>
    where
        T: for<'py> IntoPyObject<'py>,
        F: Future<Output = Result<T, RoomError>> + Send + 'static,
    {
        let shared = Arc::clone(self.running()?);
        let call = call(shared.sender.clone());
        let operation =
            Operation::new(async move { call.await.map_err(|it| shared.room_error(it)) });
        self.awaiting(Awaited::Answer, operation)
    }

    fn request(&self, new: CloseRequest) -> PyResult<()> {
        let NodeChannels { shared, close, .. } = self.0.get()?;
        shared.close_mode.get_or_init(|| new.mode);
        close.send_modify(|request| request.get_or_insert(new).is_hurried |= new.is_hurried);
        Ok(())
    }
}

impl SharedNode {
    fn explain(&self, event: NodeEvent) -> Converted<ExplainedEvent> {
        let why = if let NodeEvent::Left(id) = event { self.sender.why_left(id) } else { None };
        Converted((event, why))
    }

    async fn flush(&self) -> PyResult<()> {
        let latest = self.sender.flush().await.err();
        let errors = [lock(&self.last_error).take(), latest];
        match errors.into_iter().flatten().min_by_key(|error| error.is_expected()) {
            Some(error) => Err(errors::delivery(error, self.sender.status().trouble.as_deref())),
            None => Ok(()),
        }
    }

    fn ended(&self) -> PyErr {
        let crash = errors::crash_in(self.sender.status());
        let cause = crash.or_else(|| lock(&self.reader).find_refusal());
        cause.map_or_else(|| self.closed_by_program(), |cause| errors::ended(&cause))
    }

    fn closed_by_program(&self) -> PyErr {
        errors::closed(self.close_mode.get().copied().unwrap_or(self.abandon_mode))
    }

    fn members_error(&self, error: MembersError) -> PyErr {
        if matches!(error, MembersError::Ended | MembersError::Crashed) {
            self.ended()
        } else {
            errors::members(error, self.sender.status().trouble.as_deref())
        }
    }

    fn room_error(&self, error: RoomError) -> PyErr {
        if matches!(error, RoomError::Ended | RoomError::Crashed) {
            self.ended()
        } else {
            errors::room(error, self.sender.status().trouble.as_deref())
        }
    }

    fn send_error(&self, error: SendError) -> PyErr {
        if matches!(error, SendError::Ended | SendError::Crashed) {
            self.ended()
        } else {
            PyValueError::new_err(error.to_string())
        }
    }

    /// Like `Node::leave`, but it can be hurried. It runs on the engine's thread, so that it
    /// completes whatever becomes of the caller.
    async fn close_on_request(&self, mut requests: watch::Receiver<Option<CloseRequest>>) {
        let request = requests.wait_for(Option::is_some).await.ok().and_then(|request| *request);
        let Some(mut node) = lock(&self.reader).take_node() else { return };

        let mut flush = pin!(self.sender.flush());
        let linger = loop {
            tokio::select! {
                result = &mut flush => {
                    *lock(&self.last_error) = result.err();
                    break LINGER;
                }
                true = is_hurried(&mut requests) => break HURRIED_LINGER,
                // Two nodes that leave together would otherwise wait for each other to read.
                Some(event) = node.next() => lock(&self.reader).note(&event),
            }
        };
        node.close(request.map_or(self.abandon_mode, |request| request.mode), linger);
        while let Some(event) = node.next().await {
            lock(&self.reader).note(&event);
        }
    }
}

async fn is_hurried(requests: &mut watch::Receiver<Option<CloseRequest>>) -> bool {
    requests.wait_for(|request| request.is_some_and(|request| request.is_hurried)).await.is_ok()
}

impl Reader {
    /// Ends the program's reading, and discards its unread events. A refusal stays known.
    fn take_node(&mut self) -> Option<Node> {
        self.unread = VecDeque::new();
        self.waker.take().into_iter().for_each(Waker::wake);
        self.node.take()
    }

    fn try_next(&mut self) -> Option<NodeEvent> {
        let event = self.unread.pop_front().or_else(|| self.node.as_mut()?.try_next());
        event.inspect(|event| self.note(event))
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        if let Some(event) = self.unread.pop_front() {
            return Poll::Ready(Some(event));
        }
        let Some(node) = &mut self.node else { return Poll::Ready(None) };
        self.waker = Some(context.waker().clone());
        // This future has no state: the waker stays with the node.
        let event = ready!(pin!(node.next()).poll(context));
        Poll::Ready(event.inspect(|event| self.note(event)))
    }

    fn note(&mut self, event: &NodeEvent) {
        if let NodeEvent::Refused(trouble) = event {
            self.refusal = Some(Arc::clone(trouble));
        }
    }

    /// Returns why the service has ended the node, even if the program has not read that far.
    fn find_refusal(&mut self) -> Option<Arc<Trouble>> {
        while let Some(event) = self.node.as_mut().and_then(Node::try_next) {
            self.note(&event);
            self.unread.push_back(event);
        }
        self.refusal.clone()
    }
}
