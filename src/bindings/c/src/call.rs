//! The handle of a request that runs on the node's thread.

use std::{mem::MaybeUninit, sync::Arc};

use emnetchain_guest::ProcessLocal;
use tokio::sync::{SetOnce, oneshot};

use crate::{
    answer::{CallOutcome, emnet_answer},
    arguments::{cleared, required},
    engine::CallFuture,
    error::{Failure, emnet_result, free, guard},
    wait::wait,
};

/// A request that is under way, or has finished. It proceeds whether or not you poll it. A node may
/// have 256 unfinished calls; starting another fails with EMNET_BUSY.
#[derive(Debug)]
pub struct emnet_call(ProcessLocal<OutcomeReader>);

#[derive(Debug)]
struct OutcomeReader {
    outcome: Arc<SetOnce<CallOutcome>>,
    /// Dropping it tells the node's thread that the handle was freed.
    _held: oneshot::Sender<()>,
}

/// The other end of a handle. It fails the call if the node is freed before the call has finished.
struct OutcomeWriter(Arc<SetOnce<CallOutcome>>);

impl OutcomeWriter {
    /// Only the first outcome counts.
    fn finish(&self, outcome: CallOutcome) {
        let _ = self.0.set(outcome);
    }
}

impl Drop for OutcomeWriter {
    fn drop(&mut self) {
        let answer = emnet_answer { may_be_handled: true, ..Default::default() };
        self.finish(CallOutcome { answer, failure: Some(Failure::ended()) });
    }
}

/// What becomes of an unfinished call when the program frees its handle.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// It is cancelled, because only its answer matters.
    Query,
    /// It continues.
    Change,
}

impl emnet_call {
    /// Returns the handle, and the future that the node's thread must run.
    pub(crate) fn new<T: Into<CallOutcome>>(
        kind: CallKind,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> (Box<Self>, CallFuture) {
        let outcome = Arc::default();
        let writer = OutcomeWriter(Arc::clone(&outcome));
        let (held, freed) = oneshot::channel();
        let future = async move {
            tokio::select! {
                // A cancelled flush must not take the losses that the next flush would report.
                biased;
                _ = freed, if kind == CallKind::Query => {}
                result = work => writer.finish(result.map_or_else(CallOutcome::failed, T::into)),
            }
        };
        (
            Box::new(Self(ProcessLocal::new(OutcomeReader { outcome, _held: held }))),
            Box::pin(future),
        )
    }
}

/// Returns the outcome of a call, or EMNET_AGAIN if the call has not finished within the timeout.
/// Asking again returns the same outcome. `answer` may be NULL. `*answer` is set if the call has
/// finished, even with a failure. Freeing a node fails its unfinished calls with EMNET_ENDED.
///
/// Ownership: `*answer` belongs to the call, and is valid until emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_call_wait(
    call: Option<&emnet_call>,
    timeout_ms: i32,
    answer: Option<&mut MaybeUninit<*const emnet_answer>>,
) -> emnet_result {
    guard(|| {
        let answer = cleared(answer);
        let reader = required("call", call)?.0.get_or(Failure::invalid)?;
        let outcome = wait(timeout_ms, reader.outcome.wait());
        let outcome = outcome.ok_or(Failure::again("the call has not finished yet"))?;
        if let Some(answer) = answer {
            *answer = &raw const outcome.answer;
        }
        outcome.failure.clone().map_or(Ok(()), Err)
    })
}

/// Frees a call, before or after its node. An unfinished flush or query is cancelled, whereas a
/// change of the room and leaving continue. NULL is ignored.
///
/// Ownership: takes the call and its answer. Threads: no other thread may be using the call.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_call_free(call: Option<Box<emnet_call>>) {
    free(call);
}
