//! Simulated TCP. A [`Pipe`] is one direction of a connection: its bytes arrive in order after a
//! delay, and are held back while its route is cut or drops packets of their size. On a thin route,
//! they first wait in the sender's socket buffer for the [`Line`]. An [`End`] joins two pipes into
//! an async stream.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, Weak},
    task::{Context, Poll, Waker},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep_until},
};

use crate::{
    line::{Line, PACKET_BYTES},
    now,
};

/// The socket buffer: how many bytes can be unsent, in flight or unread before the writer has to
/// wait.
const BYTES_MAX: usize = 256 * 1024;

/// The limits of a route that works only in part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Impairment {
    /// A write of more bytes than this never arrives, and blocks all later bytes of its connection,
    /// as when TCP keeps retransmitting a packet that is too large for a tunnel.
    pub(crate) packet_bytes_max: Option<usize>,
    /// The bandwidth, which all connections on the route share.
    pub(crate) bytes_per_second: Option<u32>,
}

/// One direction of a connection.
#[derive(Debug)]
pub(crate) struct Pipe(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    me: Weak<Pipe>,
    /// The shared line, if the route has limited bandwidth.
    line: Option<Arc<Line>>,
    /// The writes that wait for the line. An empty write marks the end of the stream.
    unsent: VecDeque<VecDeque<u8>>,
    /// Whether the pipe is waiting for its turn on the line.
    awaits_turn: bool,
    /// Whether the writer has filled the socket buffer, and may not continue yet.
    is_full: bool,
    /// The chunks in flight, each with its arrival time. An empty chunk marks the end of the
    /// stream.
    chunks: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
    /// The arrival time of the bytes that were read last.
    last_arrival: Option<Instant>,
    /// The one-way latency.
    delay: Duration,
    /// While this is set, bytes are held back. They are not lost.
    cut: bool,
    packet_bytes_max: Option<usize>,
    /// The connection is broken.
    reset: bool,
    /// The reading process is gone, so its kernel will answer further bytes with a reset.
    unread: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// The tasks that wait for a reset.
    watchers: Vec<Waker>,
}

impl State {
    /// Returns the arrival time of the next chunk, unless there is none or it is held back.
    fn next_arrival(&self) -> Option<Instant> {
        let (due, bytes) = self.chunks.front().filter(|_| !self.cut)?;
        self.packet_bytes_max.is_none_or(|most| bytes.len() <= most).then_some(*due)
    }

    /// Puts a chunk in flight. The chunk leaves the sender at the time `sent`.
    fn launch(&mut self, sent: Instant, bytes: Vec<u8>) {
        let due = sent + self.delay;
        let due = self.chunks.back().map_or(due, |(last, _)| due.max(*last));
        self.chunks.push_back((due, bytes));
        self.reader.take().into_iter().for_each(Waker::wake);
    }

    /// Sends the unsent bytes at once or, on a thin route, asks for a turn on the line.
    fn send(&mut self) {
        let Some(line) = &self.line else {
            for bytes in std::mem::take(&mut self.unsent) {
                self.launch(now(), bytes.into());
            }
            return;
        };
        if !self.awaits_turn && !self.unsent.is_empty() && !self.cut && !self.reset {
            self.awaits_turn = true;
            line.request_turn(self.me.clone());
        }
    }

    /// Removes a packet from the unsent bytes. The end of the stream is an empty packet.
    fn next_packet(&mut self) -> Option<Vec<u8>> {
        if self.unsent.front()?.is_empty() {
            return self.unsent.pop_front().map(Vec::from);
        }
        let mut packet = Vec::new();
        while packet.len() < PACKET_BYTES
            && let Some(bytes) = self.unsent.front_mut().filter(|it| !it.is_empty())
        {
            packet.extend(bytes.drain(..bytes.len().min(PACKET_BYTES - packet.len())));
            if bytes.is_empty() {
                self.unsent.pop_front();
            }
        }
        Some(packet)
    }

    /// Returns how many bytes a write may add. Linux wakes a blocked writer only once a third of
    /// the socket buffer is free, which takes seconds on a thin line.
    fn room(&mut self) -> usize {
        let free = BYTES_MAX.saturating_sub(self.bytes);
        self.is_full = free == 0 || (self.is_full && self.line.is_some() && free < BYTES_MAX / 3);
        if self.is_full { 0 } else { free }
    }

    fn wake(&mut self) {
        let watchers = self.watchers.drain(..);
        watchers.chain(self.reader.take()).chain(self.writer.take()).for_each(Waker::wake);
    }
}

impl Pipe {
    pub(crate) fn new(delay: Duration) -> Arc<Self> {
        Arc::new_cyclic(|me| Self(Mutex::new(State { me: me.clone(), delay, ..State::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Sets the latency of the bytes that are written from now on.
    pub(crate) fn set_delay(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    /// Holds all bytes back, or releases them.
    pub(crate) fn set_cut(&self, cut: bool) {
        let mut state = self.lock();
        state.cut = cut;
        state.send();
        state.wake();
    }

    /// Holds back any chunk that exceeds `packet_bytes_max`, and all bytes after that chunk.
    pub(crate) fn set_packet_limit(&self, packet_bytes_max: Option<usize>) {
        let mut state = self.lock();
        state.packet_bytes_max = packet_bytes_max;
        state.wake();
    }

    /// Puts the pipe on a thin line. With `None`, the bytes that waited for a line leave at once.
    pub(crate) fn set_line(&self, line: Option<&Arc<Line>>) {
        let mut state = self.lock();
        if state.line.as_ref().map(Arc::as_ptr) != line.map(Arc::as_ptr) {
            (state.line, state.awaits_turn) = (line.cloned(), false);
            state.send();
        }
    }

    /// Sends one packet when the pipe has its turn on a line. `occupy` gets the packet's length,
    /// and returns the time at which the line will have transmitted the packet.
    pub(crate) fn transmit_packet(&self, line: &Arc<Line>, occupy: impl FnOnce(usize) -> Instant) {
        let mut state = self.lock();
        if !state.line.as_ref().is_some_and(|own| Arc::ptr_eq(own, line)) {
            return;
        }
        state.awaits_turn = false;
        if !state.cut
            && !state.reset
            && let Some(packet) = state.next_packet()
        {
            state.launch(occupy(packet.len()), packet);
            state.send();
        }
    }

    pub(crate) fn reset(&self) {
        let mut state = self.lock();
        state.reset = true;
        state.wake();
    }

    /// Waits until the connection is broken.
    pub(crate) fn poll_broken(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.reset {
            return Poll::Ready(());
        }
        state.watchers.push(context.waker().clone());
        Poll::Pending
    }

    /// Records that the reading process is gone.
    pub(crate) fn leave_unread(&self) {
        self.lock().unread = true;
    }

    pub(crate) fn is_unread(&self) -> bool {
        self.lock().unread
    }

    /// Whether all bytes that are in flight have reached the receiver.
    ///
    /// # Errors
    /// If the connection is broken.
    pub(crate) fn has_arrived(&self) -> io::Result<bool> {
        let state = self.lock();
        if state.reset {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let last = state.chunks.iter().rfind(|(_, bytes)| !bytes.is_empty());
        Ok(!state.cut && last.is_none_or(|(due, _)| *due <= now()))
    }

    /// Returns the time since the arrival of the bytes that were read last.
    pub(crate) fn time_since_last_data(&self) -> Duration {
        self.lock().last_arrival.map_or_default(|at| now() - at)
    }

    /// Sends bytes, regardless of [`BYTES_MAX`]. An empty vector ends the stream.
    pub(crate) fn push(&self, bytes: Vec<u8>) {
        let mut state = self.lock();
        state.bytes += bytes.len();
        state.unsent.push_back(bytes.into());
        state.send();
    }

    /// Reads up to `most` bytes. Returns `None` if nothing has arrived, and an empty vector at the
    /// end of the stream.
    ///
    /// # Errors
    /// If the connection is broken.
    pub(crate) fn take(&self, most: usize) -> io::Result<Option<Vec<u8>>> {
        let mut state = self.lock();
        if state.reset {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        if state.next_arrival().is_none_or(|due| due > now()) {
            return Ok(None);
        }
        let (due, mut bytes) = state.chunks.pop_front().expect("it was there");
        if bytes.is_empty() {
            state.chunks.push_front((due, Vec::new())); // later reads see the end too
            return Ok(Some(bytes));
        }
        if bytes.len() > most {
            let rest = bytes.split_off(most);
            state.chunks.push_front((due, rest));
        }
        state.last_arrival = Some(due);
        state.bytes -= bytes.len();
        state.writer.take().into_iter().for_each(Waker::wake);
        Ok(Some(bytes))
    }

    /// Waits until a read would not block. The pipe's only reader keeps its timer in `arrival`.
    pub(crate) fn poll_arrived(
        &self,
        context: &mut Context<'_>,
        arrival: &mut Option<Pin<Box<Sleep>>>,
    ) -> Poll<()> {
        loop {
            let due = {
                let mut state = self.lock();
                if state.reset {
                    return Poll::Ready(());
                }
                state.reader = Some(context.waker().clone());
                let Some(due) = state.next_arrival() else { return Poll::Pending };
                due
            };
            if due <= now() {
                return Poll::Ready(());
            }
            let arrival = arrival.insert(Box::pin(sleep_until(due)));
            if arrival.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
        }
    }

    /// Writes as many bytes as fit, and returns their number, or `None` if the pipe is full.
    ///
    /// # Errors
    /// If the connection is broken.
    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<Option<usize>> {
        let room = {
            let mut state = self.lock();
            if state.reset {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            state.room()
        };
        let count = room.min(bytes.len());
        if count > 0 {
            self.push(bytes[..count].to_vec());
        }
        Ok((room > 0).then_some(count))
    }

    /// Waits until a write would not block.
    pub(crate) fn poll_room(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.reset || state.room() > 0 {
            return Poll::Ready(());
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }
}

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct End {
    incoming: Arc<Pipe>,
    outgoing: Arc<Pipe>,
    arrival: Option<Pin<Box<Sleep>>>,
}

impl End {
    pub(crate) fn new(incoming: &Arc<Pipe>, outgoing: &Arc<Pipe>) -> Self {
        let (incoming, outgoing) = (Arc::clone(incoming), Arc::clone(outgoing));
        Self { incoming, outgoing, arrival: None }
    }
}

/// Closes the connection: the other end reads the end of the stream, and gets an error when it
/// writes.
impl Drop for End {
    fn drop(&mut self) {
        self.outgoing.push(Vec::new());
        self.incoming.reset();
    }
}

impl AsyncRead for End {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { incoming, arrival, .. } = &mut *self;
        loop {
            if let Some(bytes) = incoming.take(buffer.remaining())? {
                buffer.put_slice(&bytes);
                return Poll::Ready(Ok(()));
            }
            std::task::ready!(incoming.poll_arrived(context, arrival));
        }
    }
}

impl AsyncWrite for End {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            if let Some(count) = self.outgoing.write(bytes)? {
                return Poll::Ready(Ok(count));
            }
            std::task::ready!(self.outgoing.poll_room(context));
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.push(Vec::new());
        Poll::Ready(Ok(()))
    }
}
