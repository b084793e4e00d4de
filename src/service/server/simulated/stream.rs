//! A client's connection in memory. It has no latency and no limit; the caller simulates those.

use std::{
    collections::VecDeque,
    future::poll_fn,
    io::{self, Read as _},
    net::IpAddr,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use crate::{base::mutex, server::stream::ClientStream};

/// A connection's number, with bytes for its client or `None` for its end.
pub(super) type SessionOutput = (u64, Option<Vec<u8>>);

/// What a client has sent, and its session has yet to read.
#[derive(Debug, Default)]
pub(super) struct ClientInput {
    bytes: VecDeque<u8>,
    is_closed: bool,
    /// As in TCP, a closed socket looks half-closed until a write provokes a reset.
    is_reset: bool,
    session: Option<Waker>,
}

impl ClientInput {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
        self.wake();
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.wake();
    }

    fn wake(&mut self) {
        self.session.take().into_iter().for_each(Waker::wake);
    }
}

/// The session's end of a connection.
#[derive(Debug)]
pub(super) struct MemoryStream {
    pub(super) number: u64,
    pub(super) local: IpAddr,
    pub(super) input: Arc<Mutex<ClientInput>>,
    pub(super) output: mpsc::UnboundedSender<SessionOutput>,
}

impl MemoryStream {
    fn poll_until(&self, context: &Context<'_>, is_ready: fn(&ClientInput) -> bool) -> Poll<()> {
        let mut input = mutex::lock(&self.input);
        if is_ready(&input) {
            return Poll::Ready(());
        }
        input.session = Some(context.waker().clone());
        Poll::Pending
    }

    fn send(&self, bytes: Option<Vec<u8>>) -> io::Result<()> {
        self.output.send((self.number, bytes)).map_err(io::Error::other)
    }
}

impl ClientStream for MemoryStream {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut input = mutex::lock(&self.input);
        if input.bytes.is_empty() && !input.is_closed {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        input.bytes.read(buffer)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut input = mutex::lock(&self.input);
        if input.is_closed {
            input.is_reset = true;
            input.wake();
        } else {
            self.send(Some(bytes.to_vec()))?;
        }
        Ok(bytes.len())
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_until(context, |input| input.is_closed || !input.bytes.is_empty()).map(Ok)
    }

    fn poll_writable(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn broken(&self) -> BoxFuture<'_, ()> {
        Box::pin(poll_fn(|context| self.poll_until(context, |input| input.is_reset)))
    }

    fn finish(&self) -> io::Result<()> {
        self.send(None)
    }

    fn local_ip(&self) -> Option<IpAddr> {
        Some(self.local)
    }

    fn is_acknowledged(&self) -> io::Result<bool> {
        if mutex::lock(&self.input).is_reset {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        Ok(true)
    }
}

impl Drop for MemoryStream {
    fn drop(&mut self) {
        // This fails only if the whole instance has been dropped.
        let _ = self.finish();
    }
}
