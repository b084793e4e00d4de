//! A simulated connection from a client to an instance. The real session code uses the
//! [`ServerEnd`]. The simulator writes to the [`ClientEnd`], and receives the instance's responses
//! through its mailbox.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::Duration,
};

use emnetchain_service::server::ClientStream;
use futures_util::future::BoxFuture;
use tokio::{io::AsyncReadExt as _, task::AbortHandle, time::Sleep};

use crate::{
    mailbox::{Mailbox, Notice},
    pipe::{End, Pipe},
};

/// The instance's end.
#[derive(Debug)]
pub(crate) struct ServerEnd {
    incoming: Arc<Pipe>,
    outgoing: Arc<Pipe>,
    arrival: Mutex<Option<Pin<Box<Sleep>>>>,
    /// Whether the stream reports how long data waited in the socket. Only a planted bug clears it.
    pub(crate) knows_ages: bool,
}

impl ClientStream for ServerEnd {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.incoming.take(buffer.len())?;
        let bytes = bytes.ok_or(io::ErrorKind::WouldBlock)?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.outgoing.write(bytes)?;
        if self.outgoing.is_unread() {
            // The client's process is gone, so its kernel answers with a reset.
            self.outgoing.reset();
            self.incoming.reset();
        }
        written.ok_or(io::ErrorKind::WouldBlock.into())
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut arrival = self.arrival.lock().unwrap();
        ready!(self.incoming.poll_arrived(context, &mut arrival));
        Poll::Ready(Ok(()))
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.outgoing.poll_room(context));
        Poll::Ready(Ok(()))
    }

    fn broken(&self) -> BoxFuture<'_, ()> {
        Box::pin(poll_fn(|context| self.incoming.poll_broken(context)))
    }

    fn finish(&self) -> io::Result<()> {
        self.outgoing.push(Vec::new());
        Ok(())
    }

    fn time_since_last_data(&self) -> Duration {
        if self.knows_ages { self.incoming.time_since_last_data() } else { Duration::ZERO }
    }

    fn is_acknowledged(&self) -> io::Result<bool> {
        self.outgoing.has_arrived()
    }
}

/// The instance has crashed or closed the connection, and its kernel tells the client.
impl Drop for ServerEnd {
    fn drop(&mut self) {
        self.outgoing.push(Vec::new());
        self.incoming.reset();
    }
}

/// The client's end.
#[derive(Debug)]
pub(crate) struct ClientEnd {
    there: Arc<Pipe>,
    back: Arc<Pipe>,
    listening: AbortHandle,
}

impl ClientEnd {
    /// Opens a connection. Bytes that reach the client go to `mailbox`, tagged with `number`.
    pub(crate) fn begin(
        number: u64,
        delays: [Duration; 2],
        mailbox: Mailbox,
    ) -> (Self, Box<ServerEnd>) {
        let [there, back] = delays.map(Pipe::new);
        let (incoming, outgoing) = (Arc::clone(&there), Arc::clone(&back));
        let server_end =
            ServerEnd { incoming, outgoing, arrival: Mutex::default(), knows_ages: true };
        let end = End::new(&back, &there);
        let listening = tokio::spawn(listen(end, number, mailbox)).abort_handle();
        (Self { there, back, listening }, Box::new(server_end))
    }

    /// Sets the latency from the client to the instance, for bytes that are sent from now on.
    pub(crate) fn slow_down(&self, delay: Duration) {
        self.there.set_delay(delay);
    }

    /// Sets the latency from the instance to the client, for bytes that are sent from now on.
    pub(crate) fn set_response_delay(&self, delay: Duration) {
        self.back.set_delay(delay);
    }

    pub(crate) fn send(&self, text: String) {
        self.there.push(text.into_bytes());
    }

    /// Closes the client's sending side. The client can still read.
    pub(crate) fn half_close(&self) {
        self.there.push(Vec::new());
    }

    /// Simulates the exit of the client's process: its kernel sends FIN, and answers further data
    /// with a reset.
    pub(crate) fn die(&self) {
        self.back.leave_unread();
        self.half_close();
    }

    /// Resets the connection at the instance's end, without notifying the client.
    pub(crate) fn reset_at_server(&self) {
        self.there.reset();
        self.back.leave_unread();
    }

    /// The client closes the connection, or finds it broken.
    pub(crate) fn close(self) {
        self.listening.abort();
    }
}

async fn listen(mut end: End, number: u64, mailbox: Mailbox) {
    let mut buffer = [0; 512];
    while let Ok(count) = end.read(&mut buffer).await
        && count > 0
    {
        mailbox.send(Notice::Received(number, buffer[..count].to_vec()));
    }
    mailbox.send(Notice::Closed(number));
    // Keep `end` alive, because dropping it would also close the client's sending side.
    std::future::pending::<()>().await;
}
