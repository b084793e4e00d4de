//! Fatal storage errors, and the channel that reports the first error: a failing disk (exit code
//! 74) or contradictory data (exit code 78). A failed sync is never retried, because the kernel may
//! have dropped the pages that it could not write. After a contradiction nothing is written at all.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::sync::watch;

/// A disk operation that failed, such as a read, a write or a sync.
#[derive(Debug, thiserror::Error)]
#[error("{operation} {}: {source}", path.display())]
pub struct DiskFault {
    /// The operation, as a verb: "write", "sync", "create".
    pub operation: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The system's error.
    pub source: io::Error,
}

/// Returns a function that adds the operation and the path to an IO error.
pub(super) fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskFault {
    let path = path.to_path_buf();
    move |source| DiskFault { operation, path, source }
}

/// An error for data that contradicts the applied entries. Its text is a full sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DataFault(String);

impl DataFault {
    pub(crate) fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }
}

/// An error that stops the instance.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The disk failed.
    #[error("the disk failed: {0}")]
    Disk(#[from] DiskFault),
    /// The data contradicts the applied entries, or needs a newer rules version.
    #[error("the data are refused: {0}")]
    Data(#[from] DataFault),
}

impl Fault {
    fn kind(&self) -> io::ErrorKind {
        match self {
            Self::Disk(fault) => fault.source.kind(),
            Self::Data(_) => io::ErrorKind::InvalidData,
        }
    }
}

/// The sending side of the fault channel. Each writer thread has a clone.
#[derive(Clone, Debug)]
pub struct FaultReporter(Arc<watch::Sender<Option<Arc<Fault>>>>);

/// The receiving side of the fault channel, on which the instance waits.
#[derive(Clone, Debug)]
pub struct FaultWatch(watch::Receiver<Option<Arc<Fault>>>);

/// Creates a fault channel.
pub fn channel() -> (FaultReporter, FaultWatch) {
    let (sender, receiver) = watch::channel(None);
    (FaultReporter(Arc::new(sender)), FaultWatch(receiver))
}

impl FaultReporter {
    /// Reports a failure; only the first is kept. Returns an error to pass to openraft.
    pub fn report(&self, fault: impl Into<Fault>) -> io::Error {
        let fault = fault.into();
        let error = io::Error::new(fault.kind(), fault.to_string());
        self.0.send_if_modified(|slot| {
            let first = slot.is_none();
            slot.get_or_insert_with(|| Arc::new(fault));
            first
        });
        error
    }

    /// Reports contradictory data; the text includes the remedy.
    pub fn refuse(&self, why: impl ToString) -> io::Error {
        self.report(DataFault::new(why.to_string()))
    }
}

impl DiskFault {
    /// Returns the error for a disk operation that has timed out after `pending`. The operation may
    /// or may not have reached the disk.
    pub fn hung(path: PathBuf, pending: Duration) -> Self {
        let text = format!("the disk has not answered for {} s", pending.as_secs());
        let source = io::Error::new(io::ErrorKind::TimedOut, text);
        Self { operation: "write", path, source }
    }
}

impl FaultWatch {
    /// Returns the failure, if one was reported.
    pub fn current(&self) -> Option<Arc<Fault>> {
        self.0.borrow().clone()
    }

    /// Waits for the first failure. Never returns if all reporters are dropped without a failure.
    pub async fn wait(&mut self) -> Arc<Fault> {
        loop {
            if let Some(fault) = self.current() {
                return fault;
            }
            if self.0.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
