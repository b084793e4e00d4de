//! The handle of a node: joining, starting calls, and leaving.

use std::{ffi::c_char, mem::MaybeUninit, sync::Arc};

use emnetchain_client::client::{CloseMode, NodeSender};
use emnetchain_guest::ProcessLocal;
use tokio::{runtime::Handle, sync::Semaphore};

use crate::{
    answer::{CallOutcome, emnet_answer},
    arguments::{self, cleared, required},
    call::{CallKind, emnet_call},
    engine::{NodeLife, NodeThread},
    error::{Failure, emnet_result, free, guard},
    member::emnet_id,
    options::emnet_options,
    text::emnet_text,
    wait::wait,
};

/// Unfinished calls of one node. A frame loop that starts a call in every frame, while the service
/// is out of reach, gets an error instead of using ever more memory.
const CALLS_MAX: usize = 256;

/// A member of one room, with its own thread and sockets. A process may have several nodes.
#[derive(Debug)]
pub struct emnet_node {
    thread: ProcessLocal<NodeThread>,
    call_permits: Arc<Semaphore>,
    pub(crate) watches_host: bool,
    pub(crate) watches_state: bool,
}

impl emnet_node {
    pub(crate) fn life(&self) -> Result<&NodeLife, Failure> {
        Ok(&self.thread()?.life)
    }

    fn thread(&self) -> Result<&NodeThread, Failure> {
        self.thread.get_or(Failure::invalid)
    }
}

/// The body of a function that starts a call. `check` converts its arguments, and `work` runs with
/// them once the node has started.
pub(crate) fn start_call<A, T, F>(
    kind: CallKind,
    node: Option<&emnet_node>,
    output: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
    check: impl FnOnce() -> Result<A, Failure>,
    work: impl FnOnce(NodeSender, A) -> F + Send + 'static,
) -> emnet_result
where
    A: Send + 'static,
    T: Into<CallOutcome>,
    F: Future<Output = Result<T, Failure>> + Send,
{
    guard(|| {
        let output = cleared(output);
        let node = required("node", node)?;
        if kind == CallKind::Query {
            required("call", output.as_ref())?;
        }
        let arguments = check()?;
        let thread = node.thread()?;
        thread.life.check_running()?;
        let permit = Arc::clone(&node.call_permits).try_acquire_owned().map_err(|_| {
            Failure::new(emnet_result::EMNET_BUSY, format!("{CALLS_MAX} calls are unfinished"))
        })?;
        let life = Arc::clone(&thread.life);
        let (call, mut future) = emnet_call::new(kind, async move {
            let _permit = permit;
            let sender = life.sender().await?.clone();
            work(sender, arguments).await
        });
        // A query begins here, so that a flush does not wait for messages that are sent after it.
        let is_finished =
            kind == CallKind::Query && !is_thread_ending() && wait(0, &mut future).is_some();
        if !is_finished {
            thread.calls.send(future).map_err(|_| Failure::ended())?;
        }
        if let Some(output) = output {
            *output = Some(call);
        }
        Ok(())
    })
}

/// Returns whether the caller is an `atexit` handler, or the destructor of a static C++ object.
/// tokio's thread-local state is gone by then, and its watch channels, which queries use, panic.
fn is_thread_ending() -> bool {
    Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed())
}

/// Like [`start_call`], for a query without arguments.
pub(crate) fn start_query<T, F>(
    node: Option<&emnet_node>,
    output: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
    work: impl FnOnce(NodeSender) -> F + Send + 'static,
) -> emnet_result
where
    T: Into<CallOutcome>,
    F: Future<Output = Result<T, Failure>> + Send,
{
    start_call(CallKind::Query, node, output, || Ok(()), |sender, ()| work(sender))
}

/// Starts a node that joins the room at `url`, such as "emnet://chain.example/blue", or
/// "emnets://..." for TLS. `options` may be NULL for the defaults.
///
/// It returns at once, having checked only the URL. EMNET_EVENT_STATUS then reports the node's id,
/// or why the service is out of reach; the node keeps trying, and also reconnects by itself.
/// EMNET_EVENT_ENDED reports a lasting failure, such as an unknown host or a wrong token.
///
/// Ownership: copies `url` and the options; free `*node` with emnet_node_free(). Threads: any,
/// while no thread changes the options.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_join(
    url: *const c_char,
    options: Option<&emnet_options>,
    node: Option<&mut MaybeUninit<Option<Box<emnet_node>>>>,
) -> emnet_result {
    guard(|| {
        let node = required("node", cleared(node))?;
        // SAFETY: the header demands a final zero byte.
        let url = unsafe { arguments::text("url", url) }?;
        let defaults = emnet_options::default();
        let options = options.unwrap_or(&defaults);
        let thread = NodeThread::start(options.builder(&url)?, options.default_close_mode())?;
        let call_permits = Arc::new(Semaphore::new(CALLS_MAX));
        *node = Some(Box::new(emnet_node {
            thread: ProcessLocal::new(thread),
            call_permits,
            watches_host: options.watches_host(),
            watches_state: options.watches_state(),
        }));
        Ok(())
    })
}

/// Starts a call that finishes when the service has accepted the node. Its answer has the node's
/// `id` and `key`.
///
/// Ownership: free `*call` with emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_joined(
    node: Option<&emnet_node>,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    start_query(node, call, |sender| async move {
        let id = emnet_id::new(sender.joined().await?);
        Ok(emnet_answer { id, key: emnet_text::new(sender.key()), ..Default::default() })
    })
}

/// Starts a call that finishes when a link to a neighbour is up. In an empty room, that is when a
/// second node joins.
///
/// Ownership: free `*call` with emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_linked(
    node: Option<&emnet_node>,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    start_query(node, call, |sender| async move { Ok(sender.linked().await?) })
}

/// Starts to flush and then leave, after which the service forgets the node. Unread events are
/// discarded, and further sends and calls fail with EMNET_ENDED. It does not wait for unfinished
/// changes of the room.
///
/// Leaving usually takes a few round trips. With undelivered messages, it waits 2 seconds in an
/// empty room, 15 seconds for a service or a neighbour that is out of reach, and for as long as a
/// slow recipient makes progress. To quit sooner, call emnet_node_free() at any time.
///
/// The call and EMNET_EVENT_ENDED report the same outcome, so `call` may be NULL. That is the
/// failure of the flush, unless it was expected (see emnet_answer), or the cause of an earlier end.
/// The node has ended in any case.
///
/// Ownership: free `*call` with emnet_call_free(); the node must still be freed. Threads: any. Use
/// it to release threads that are waiting for an event.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_leave(
    node: Option<&emnet_node>,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    guard(|| close(node, CloseMode::Leave, cleared(call)))
}

/// Like emnet_leave(), but a node with the same EMNET_OPTION_SECRET_FILE resumes with this node's
/// id. If a program uses both functions, the first counts.
///
/// Ownership: free `*call` with emnet_call_free(); the node must still be freed. Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_detach(
    node: Option<&emnet_node>,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    guard(|| close(node, CloseMode::Detach, cleared(call)))
}

fn close(
    node: Option<&emnet_node>,
    mode: CloseMode,
    output: Option<&mut Option<Box<emnet_call>>>,
) -> Result<(), Failure> {
    let thread = required("node", node)?.thread()?;
    thread.life.close(mode);
    if let Some(output) = output {
        let life = Arc::clone(&thread.life);
        let (call, future) = emnet_call::new(CallKind::Query, async move { life.closed().await });
        thread.calls.send(future).map_err(|_| Failure::ended())?;
        *output = Some(call);
    }
    Ok(())
}

/// Frees a node, with its thread and sockets. NULL is ignored.
///
/// Once leaving has finished, it does not wait for the network. A node that is still running
/// flushes for up to one second, drops the remaining messages without a report, and leaves, or
/// detaches if it has a secret file. That usually takes a round trip and 0.1 seconds, and at most
/// about 2 seconds. In a child of fork(), freeing an inherited node returns at once, and does not
/// affect the parent.
///
/// Ownership: takes the node; its events and calls stay valid until you free them. Threads: no
/// other thread may be using the node.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_node_free(node: Option<Box<emnet_node>>) {
    free(node);
}
