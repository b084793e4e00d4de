//! [`Operation`], a future that Python polls.
//!
//! It makes progress only inside a call from Python, and that call returns its result. So one that
//! is cancelled has taken no event and sent no message.

use std::{
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
    time::Duration,
};

use emnetchain_guest::ProcessLocal;
use pyo3::{IntoPyObjectExt as _, exceptions::PyRuntimeError, prelude::*};

use crate::{fork::RaiseInChild as _, lock::lock, wakeup::Wakeup};

type BoxedFuture = Pin<Box<dyn Future<Output = PyResult<Py<PyAny>>> + Send>>;

/// A call that may have to wait.
#[pyclass(frozen, module = "emnetchain._native")]
pub(crate) struct Operation {
    future: ProcessLocal<Mutex<Option<BoxedFuture>>>,
    cause: Option<ProcessLocal<Box<dyn Fn() -> String + Send + Sync>>>,
}

impl Operation {
    /// `future` must not need a tokio runtime. It is polled only with the GIL.
    pub(crate) fn new<T>(future: impl Future<Output = PyResult<T>> + Send + 'static) -> Self
    where
        T: for<'py> IntoPyObject<'py>,
    {
        let future: BoxedFuture = Box::pin(async {
            let value = future.await?;
            Python::attach(|py| value.into_py_any(py))
        });
        Self { future: ProcessLocal::new(Mutex::new(Some(future))), cause: None }
    }

    /// Adds a function that returns why the operation is waiting now.
    pub(crate) fn with_cause(self, cause: impl Fn() -> String + Send + Sync + 'static) -> Self {
        Self { cause: Some(ProcessLocal::new(Box::new(cause))), ..self }
    }

    /// Runs a send, and returns an operation only if it has to wait. That keeps the payload, so
    /// nothing is copied twice.
    pub(crate) fn unless_ready(
        future: impl Future<Output = PyResult<()>> + Send + 'static,
    ) -> PyResult<Option<Self>> {
        let mut future = Box::pin(future);
        match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => result.map(|()| None),
            Poll::Pending => Ok(Some(Self::new(future))),
        }
    }

    fn poll_with(&self, waker: &Waker) -> PyResult<Option<(Py<PyAny>,)>> {
        // The lock is not held while polling, which may run Python code and so switch threads.
        let slot = self.future.get()?;
        let future = lock(slot).take();
        let mut future = future.ok_or_else(|| PyRuntimeError::new_err("the operation is over"))?;
        match future.as_mut().poll(&mut Context::from_waker(waker)) {
            Poll::Ready(result) => result.map(|value| Some((value,))),
            Poll::Pending => {
                *lock(slot) = Some(future);
                Ok(None)
            }
        }
    }
}

#[pymethods]
impl Operation {
    /// Returns the result in a tuple, or `None`; `wakeup` then gets `token` when it is time to poll
    /// again.
    fn poll(&self, wakeup: &Wakeup, token: u64) -> PyResult<Option<(Py<PyAny>,)>> {
        self.poll_with(&wakeup.waker(token))
    }

    /// Like `poll`, but before it returns `None` it sleeps until it is time to poll again, or for
    /// `seconds`.
    fn wait(&self, py: Python<'_>, seconds: f64) -> PyResult<Option<(Py<PyAny>,)>> {
        let result = self.poll_with(&Arc::new(ThreadWaker(thread::current())).into())?;
        if result.is_none() && seconds > 0.0 {
            let time = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
            py.detach(|| thread::park_timeout(time));
        }
        Ok(result)
    }

    /// Returns why the operation is waiting, if that is known.
    fn cause(&self) -> Option<String> {
        self.cause.as_ref()?.get().ok().map(|cause| cause())
    }

    /// Drops the future now. A traceback may keep this object alive for long.
    fn cancel(&self) {
        let future = self.future.get().ok().and_then(|slot| lock(slot).take());
        drop(future);
    }
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
