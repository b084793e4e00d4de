//! Moves the messages of one TCP or TLS connection to and from the relay.

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{select, sync::oneshot, task::yield_now, time::sleep};

use super::service::RelayService;
use crate::{
    base::{clock, log},
    net::ratelimit::{Rate, TokenBucket},
    relay::{ClientTransport, DropReason, FiveTuple, GrantKind, framing::split_message},
    server::{connection::Connection, stream::BULK_UNSENT_BYTES},
};

/// The bytes of one read. The buffer is on the stack, so an idle connection holds none.
const READ_BYTES: usize = 32 * 1024;

/// How long reading pauses after a message was dropped, so that a flood is slowed down by TCP's
/// flow control.
const DROP_PAUSE: Duration = Duration::from_millis(2);

/// How often a connection checks that its allocation has not expired or been replaced.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The rate per second and the burst of requests on a connection that has no allocation.
const REQUEST_RATE: (u32, u32) = (2, 20);

/// One connection of the relay. Dropping it frees its allocation.
struct StreamPump {
    relay: Arc<RelayService>,
    connection: Arc<Connection>,
    tuple: FiveTuple,
    /// Received bytes that have not been handled: at most an incomplete message between reads.
    unread: Vec<u8>,
    /// Bytes from the queue that the socket has not accepted yet.
    unsent: Vec<u8>,
    /// The bytes taken from the queue since the socket was last seen to keep up.
    unchecked_bytes: usize,
    requests: TokenBucket,
    /// Tells the session about the connection's first allocation, with the kind of its grant.
    allocated: Option<oneshot::Sender<GrantKind>>,
}

/// Serves a connection from its `first` bytes on, until it ends or its allocation does. Must run
/// on the relay's runtime.
pub(in crate::server) async fn pump(
    relay: Arc<RelayService>,
    connection: Arc<Connection>,
    client: SocketAddr,
    first: Vec<u8>,
    allocated: oneshot::Sender<GrantKind>,
) {
    let is_tls = connection.stream().is_tls();
    let transport = if is_tls { ClientTransport::Tls } else { ClientTransport::Tcp };
    let socket = relay.lock().ports.add_stream();
    let mut pump = StreamPump {
        relay,
        connection,
        tuple: FiveTuple { client, transport, socket, server: None },
        unread: first,
        unsent: Vec::new(),
        unchecked_bytes: 0,
        requests: TokenBucket::new(clock::now()),
        allocated: Some(allocated),
    };
    if let Err(error) = pump.run().await {
        log::debug!(%client, %error, "a relay connection ended");
    }
}

impl StreamPump {
    async fn run(&mut self) -> io::Result<()> {
        let mut has_dropped = self.handle(&[])?;
        let mut check = std::pin::pin!(sleep(CHECK_INTERVAL));
        loop {
            // Let the recipients' tasks drain their queues before the next read adds more messages.
            if has_dropped {
                sleep(DROP_PAUSE).await
            } else {
                yield_now().await
            }
            has_dropped = select! {
                biased;
                () = &mut check => {
                    let has_allocation = self.relay.lock().turn.has_allocation(&self.tuple);
                    if self.allocated.is_none() && !has_allocation {
                        return self.connection.finish();
                    }
                    check.set(sleep(CHECK_INTERVAL));
                    false
                }
                read = poll_fn(|context| self.poll_io(context)) => read?,
            };
        }
    }

    /// Writes the queued bytes, and then reads once. Returns whether a message was dropped.
    fn poll_io(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if let Poll::Ready(error) = self.poll_write(context) {
            return Poll::Ready(Err(error));
        }
        loop {
            ready!(self.connection.stream().poll_readable(context))?;
            let mut buffer = [0; READ_BYTES];
            return Poll::Ready(match self.connection.stream().try_read(&mut buffer) {
                Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.handle(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) => Err(error),
            });
        }
    }

    /// Writes until the queue is empty or the socket is full. Is ready only with an error.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let stream = self.connection.stream();
        loop {
            // A backlog must form in the queue, which can drop packets, and not in the kernel.
            if self.unchecked_bytes >= BULK_UNSENT_BYTES as usize / 2 && self.unsent.is_empty() {
                if let Err(error) = ready!(self.poll_writable(context)) {
                    return error.into();
                }
                self.unchecked_bytes = 0;
            }
            if self.unsent.is_empty() {
                self.unsent = self.relay.lock().ports.take_queued(self.tuple.socket, context);
                self.unchecked_bytes += self.unsent.len();
            }
            let is_blocked = match self.unsent.is_empty() {
                true => match stream.try_flush() {
                    Ok(true) => return Poll::Pending,
                    flushed => flushed.map(|_| true),
                },
                false => stream.try_write(&self.unsent).map(|sent| {
                    self.unsent.drain(..sent);
                    false
                }),
            };
            match is_blocked {
                Ok(false) => {}
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return error.into(),
                Ok(true) | Err(_) => {
                    if let Err(error) = ready!(self.poll_writable(context)) {
                        return error.into();
                    }
                }
            }
        }
    }

    /// Waits for room in the socket, and keeps the queue short meanwhile.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let writable = self.connection.stream().poll_writable(context);
        if writable.is_pending() {
            self.relay.lock().ports.mark_blocked(self.tuple.socket, clock::now());
        }
        writable
    }

    /// Handles the messages that `bytes` complete. Returns whether one of them was dropped.
    fn handle(&mut self, bytes: &[u8]) -> io::Result<bool> {
        let mut joined = std::mem::take(&mut self.unread);
        let mut rest = bytes;
        if !joined.is_empty() {
            joined.extend_from_slice(bytes);
            rest = &joined;
        }
        let (rate, now) = (Rate::per_second(REQUEST_RATE.0, REQUEST_RATE.1), clock::now());
        let mut may_answer = |_| {
            let is_allowed = self.requests.wait(rate, now).is_zero();
            is_allowed.then(|| self.requests.charge(rate, now)).is_some()
        };
        let mut state = self.relay.lock();
        if !state.is_on() {
            return Err(io::Error::other("the relay is off"));
        }
        let mut has_dropped = false;
        let framing = loop {
            match split_message(&mut rest) {
                Ok(Some(it)) => has_dropped |= !state.handle(&self.tuple, it, now, &mut may_answer),
                end => break end,
            }
        };
        state.flush();
        if framing.is_err() {
            state.turn.count_drop(DropReason::Malformed);
            return Err(io::Error::other("the stream is not TURN"));
        }
        if self.allocated.is_some()
            && let Some(kind) = state.turn.kind_at(&self.tuple)
            && let Some(allocated) = self.allocated.take()
        {
            self.connection.stream().enlarge_buffers();
            let _ = allocated.send(kind);
        }
        self.unread = rest.to_vec();
        Ok(has_dropped)
    }
}

impl Drop for StreamPump {
    fn drop(&mut self) {
        let mut state = self.relay.lock();
        state.turn.close(&self.tuple);
        state.ports.remove_stream(self.tuple.socket);
    }
}
