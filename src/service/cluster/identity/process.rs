//! Tells a restarted peer from a second process that runs under the same raft id.
//!
//! A copy of a quiet instance's data directory presents the same facts as that instance would after
//! a restart. The only difference is that the earlier process still runs. So an instance accepts
//! one process of each peer at a time, and watches that process's connections for signs of life.

use std::{
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{Notify, futures::OwnedNotified},
    time::timeout_at,
};

use crate::{
    base::{clock, mutex},
    cluster::rpc::transport::{Lane, Stream},
};

/// A process counts as gone after this much silence, because a power cut closes no connection. A
/// running process sends something at least twice a second. The time must be shorter than the
/// handshake timeout, which includes the wait for it.
const GONE_AFTER: Duration = Duration::from_millis(1500);

/// The process of a peer that this instance has accepted.
#[derive(Debug)]
pub(super) struct PeerProcess {
    /// The random id that the process chose at startup.
    pub(super) run: u64,
    signs: Mutex<LifeSigns>,
    /// Notified when the signs may decide [`Self::is_running`].
    changed: Notify,
    /// Notified when another process takes this one's place.
    replaced: Arc<Notify>,
}

#[derive(Clone, Copy, Debug)]
struct LifeSigns {
    /// The number of open connections for calls, in either direction. Only these are read all the
    /// time, so only their end is noticed at once.
    calls: usize,
    /// When bytes last arrived on any connection.
    heard: Instant,
    /// The latest time at which the process is proven to have been running.
    running_at: Option<Instant>,
    is_replaced: bool,
}

impl PeerProcess {
    pub(super) fn new(run: u64) -> Arc<Self> {
        let signs =
            LifeSigns { calls: 0, heard: clock::now(), running_at: None, is_replaced: false };
        let (changed, replaced) = Default::default();
        Arc::new(Self { run, signs: Mutex::new(signs), changed, replaced })
    }

    fn signs(&self) -> MutexGuard<'_, LifeSigns> {
        mutex::lock(&self.signs)
    }

    /// Waits until the process proves that it has run after this call began, or until it counts as
    /// gone. Bytes that merely arrive prove nothing, because they may have outlived their sender.
    pub(super) async fn is_running(&self) -> bool {
        let asked = clock::now();
        loop {
            // Subscribe before checking, so that no change is missed in between.
            let changed = self.changed.notified();
            let LifeSigns { calls, heard, running_at, is_replaced } = *self.signs();
            if running_at > Some(asked) {
                return true;
            }
            if is_replaced || calls == 0 || clock::now() >= heard + GONE_AFTER {
                return false;
            }
            let _ = timeout_at((heard + GONE_AFTER).into(), changed).await;
        }
    }

    /// Fails all connections of this process, so that nothing it sends is attributed to its
    /// successor, and no request waits on a connection to a dead host.
    pub(super) fn replace(&self) {
        self.signs().is_replaced = true;
        self.replaced.notify_waiters();
        self.changed.notify_waiters();
    }

    /// Ties a connection whose handshake has just succeeded to this process.
    pub(super) fn attach(self: Arc<Self>, stream: &mut Box<dyn Stream>, lane: Lane) {
        let replaced = Box::pin(Arc::clone(&self.replaced).notified_owned());
        {
            let mut signs = self.signs();
            signs.calls += usize::from(lane == Lane::Calls);
            signs.heard = clock::now();
        }
        let inner = std::mem::replace(stream, Box::new(tokio::io::empty()));
        *stream = Box::new(ProcessStream { inner, lane, process: self, replaced, written: None });
    }
}

/// A connection that reports the signs of life of its peer's process, and ends with that process.
struct ProcessStream {
    inner: Box<dyn Stream>,
    lane: Lane,
    process: Arc<PeerProcess>,
    replaced: Pin<Box<OwnedNotified>>,
    /// When the last write began, if this is a probe connection. Its two ends take turns, so the
    /// bytes that arrive next were sent after that time.
    written: Option<Instant>,
}

impl ProcessStream {
    fn check(&self) -> io::Result<()> {
        match self.process.signs().is_replaced {
            true => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the instance has restarted")),
            false => Ok(()),
        }
    }
}

impl AsyncRead for ProcessStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // This only registers the reader to be woken. The check reads the state.
        let _ = self.replaced.as_mut().poll(context);
        self.check()?;
        let filled = into.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(context, into))?;
        if into.filled().len() > filled {
            let mut signs = self.process.signs();
            signs.heard = clock::now();
            if self.written > signs.running_at {
                signs.running_at = self.written;
                drop(signs);
                self.process.changed.notify_waiters();
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ProcessStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        if self.lane == Lane::Probe {
            self.written = Some(clock::now());
        }
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

impl Drop for ProcessStream {
    fn drop(&mut self) {
        if self.lane == Lane::Calls {
            self.process.signs().calls -= 1;
            self.process.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
        time::sleep,
    };

    use super::*;

    const MOMENT: Duration = Duration::from_millis(100);

    fn connect(process: &Arc<PeerProcess>, lane: Lane) -> (Box<dyn Stream>, DuplexStream) {
        let (near, far) = tokio::io::duplex(64);
        let mut near: Box<dyn Stream> = Box::new(near);
        Arc::clone(process).attach(&mut near, lane);
        (near, far)
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_answer_to_a_later_probe_proves_that_a_process_runs() {
        for (lane, is_later, expected) in
            [(Lane::Probe, true, true), (Lane::Probe, false, false), (Lane::Calls, true, false)]
        {
            let process = PeerProcess::new(1);
            let _calls = connect(&process, Lane::Calls);
            let (mut near, mut far) = connect(&process, lane);
            near.write_u8(1).await.unwrap();
            let exchange = async {
                sleep(MOMENT).await;
                if is_later {
                    near.write_u8(1).await.unwrap();
                }
                far.write_u8(2).await.unwrap();
                near.read_u8().await.unwrap();
            };
            let begun = clock::now();
            assert_eq!(tokio::join!(process.is_running(), exchange).0, expected, "{lane:?}");
            assert_eq!(clock::now() - begun, if expected { MOMENT } else { MOMENT + GONE_AFTER });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_reader_fails_when_the_process_is_replaced() {
        let process = PeerProcess::new(1);
        let (mut near, _far) = connect(&process, Lane::Append);
        let reading = tokio::spawn(async move { (near.read_u8().await, near.write_u8(1).await) });
        sleep(MOMENT).await;
        process.replace();
        assert_matches!(reading.await.unwrap(), (Err(_), Err(_)));
    }
}
