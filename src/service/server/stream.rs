//! [`ClientStream`], the non-blocking byte stream that a session runs on, and its TCP
//! implementation. The simulation provides another implementation.

use std::{
    fmt, io,
    net::{IpAddr, Shutdown},
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::future::BoxFuture;
use socket2::SockRef;
use tokio::{io::Interest, net::TcpStream};

use crate::platform::sockets::{
    enlarge_buffers, is_backlogged, is_closed_by_peer, limit_unsent, send_held,
    time_since_last_data, unacknowledged,
};

/// The kernel buffers of a connection that carries relayed traffic (Linux doubles them).
const BULK_BUFFER_BYTES: usize = 128 * 1024;

/// How much of that buffer may be unsent. The rest is for bytes in flight: a buffer full of unsent
/// bytes would delay relayed packets by two seconds at 1 Mbit/s.
pub(super) const BULK_UNSENT_BYTES: u32 = 8 * 1024;

/// An ordered, bidirectional byte stream with non-blocking reads and writes.
pub trait ClientStream: fmt::Debug + Send + Sync + 'static {
    /// Reads the available bytes; 0 means that the client has sent its FIN.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if nothing is there; else the connection is broken.
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize>;

    /// Writes as many bytes as the stream accepts without blocking.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if nothing is taken; else the connection is broken.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Writes the last bytes, and the FIN right behind them if all of them are taken.
    ///
    /// # Errors
    /// As for [`Self::try_write`]: `WouldBlock` if nothing is taken; else the connection is broken.
    fn try_write_last(&self, bytes: &[u8]) -> io::Result<usize> {
        let taken = self.try_write(bytes)?;
        if taken == bytes.len() {
            self.finish()?;
        }
        Ok(taken)
    }

    /// Flushes the stream's own buffer. Returns true if nothing is left.
    ///
    /// # Errors
    /// If the connection is broken.
    fn try_flush(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Returns whether the client uses TLS; known once its first byte was read.
    fn is_tls(&self) -> bool {
        false
    }

    /// Polls for read readiness. Only one task may read.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Polls for write readiness. Only one task may wait for it.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Waits until the connection is broken.
    fn broken(&self) -> BoxFuture<'_, ()>;

    /// Returns whether the client's FIN or reset is known to have arrived, even behind unread
    /// bytes.
    fn is_closed_by_peer(&self) -> bool {
        false
    }

    /// Sends the FIN.
    ///
    /// # Errors
    /// If the connection is broken.
    fn finish(&self) -> io::Result<()>;

    /// Makes the connection end with a reset when it is dropped, discarding undelivered bytes.
    fn abort(&self) {}

    /// Returns the address of this host that the client connected to, if there is one.
    fn local_ip(&self) -> Option<IpAddr> {
        None
    }

    /// Returns the client's port, if there is one.
    fn peer_port(&self) -> Option<u16> {
        None
    }

    /// Prepares the connection for bulk traffic. Its buffers begin small.
    fn enlarge_buffers(&self) {}

    /// Returns how long ago the latest data reached this host; zero if that is unknown. A request
    /// may wait in the kernel for as long as the process is paused.
    fn time_since_last_data(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns whether the peer's kernel has acknowledged everything written, as far as the
    /// operating system reports it.
    ///
    /// # Errors
    /// If the far end reset the connection.
    fn is_acknowledged(&self) -> io::Result<bool>;
}

impl ClientStream for TcpStream {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        Self::try_read(self, buffer)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Self::try_write(self, bytes)
    }

    /// The answer and the FIN share one packet, which saves CPU time at both ends.
    fn try_write_last(&self, bytes: &[u8]) -> io::Result<usize> {
        let taken = self.try_io(Interest::WRITABLE, || send_held(&SockRef::from(self), bytes))?;
        if taken == bytes.len() {
            self.finish()?;
        }
        Ok(taken)
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_read_ready(context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let confirm = || match is_backlogged(&SockRef::from(self)) {
            true => Err(io::ErrorKind::WouldBlock.into()),
            false => Ok(()),
        };
        loop {
            ready!(self.poll_write_ready(context))?;
            if self.try_io(Interest::WRITABLE, confirm).is_ok() {
                return Poll::Ready(Ok(()));
            }
        }
    }

    fn broken(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { drop(self.ready(Interest::ERROR).await) })
    }

    fn is_closed_by_peer(&self) -> bool {
        is_closed_by_peer(&SockRef::from(self))
    }

    fn finish(&self) -> io::Result<()> {
        SockRef::from(self).shutdown(Shutdown::Write)
    }

    /// A socket that does not linger discards what it has not sent.
    fn abort(&self) {
        let _ = SockRef::from(self).set_linger(Some(Duration::ZERO)); // it is broken already
    }

    fn local_ip(&self) -> Option<IpAddr> {
        Some(self.local_addr().ok()?.ip().to_canonical())
    }

    fn peer_port(&self) -> Option<u16> {
        Some(self.peer_addr().ok()?.port())
    }

    fn enlarge_buffers(&self) {
        enlarge_buffers(&SockRef::from(self), BULK_BUFFER_BYTES);
        limit_unsent(&SockRef::from(self), BULK_UNSENT_BYTES);
    }

    fn time_since_last_data(&self) -> Duration {
        time_since_last_data(&SockRef::from(self))
    }

    /// A reset also empties the send queue, so the error is checked last.
    fn is_acknowledged(&self) -> io::Result<bool> {
        let bytes = unacknowledged(&SockRef::from(self))?;
        match self.take_error()? {
            Some(error) => Err(error),
            None => Ok(bytes.is_none_or(|bytes| bytes == 0)),
        }
    }
}
