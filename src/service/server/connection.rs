//! The write side of a client connection and the command queue of its session, shared by the
//! dispatcher, the task that pushes its member list, and the session's task.
//!
//! The dispatcher writes answers directly to the socket, so bytes leave in the order of effects,
//! even across connections. Only buffered bytes and follow-up actions are left to the task, which
//! is not woken otherwise.
//!
//! Any member may send signals, so signals wait in a queue of their own. The task writes them
//! individually while nothing else is unsent, without a deadline, and they count against no other
//! limit.

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker, ready},
};

use prometheus::IntGauge;

use super::{stream::ClientStream, web::MaybeWebSocket};
use crate::{
    base::limits::{
        INSTANCE_SIGNAL_BACKLOG_BYTES_MAX, MEMBER_SIGNAL_BACKLOG_BYTES_MAX, UNSENT_BYTES_MAX,
    },
    registry::{AfterSend, CloseReason, Player, Refusal},
};

/// A command for a session's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionCommand {
    /// A message was written or buffered: flush it, then continue as given.
    Sent(AfterSend),
    /// An answer that the session's task is waiting for was written or buffered.
    Answered {
        /// False if the answer is EMNet's FAILED.
        was_found: bool,
    },
    /// The request was refused and changed nothing; read the next request.
    Refused(Refusal),
    /// Close: the registry has released the session. A legacy client gets no reason.
    Release(CloseReason),
    /// The client cannot be reached: a write failed.
    Broken,
    /// The client reads too slowly: [`UNSENT_BYTES_MAX`] is reached.
    Overflowed,
    /// Close because the instance is stopping; the registry keeps the request.
    Stop,
    /// Close immediately because of a connection limit. A pending request ends as on a disconnect.
    Evict,
}

/// A client's stream with its send buffer and command queue.
#[derive(Debug)]
pub(super) struct Connection {
    stream: MaybeWebSocket,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    unsent: Vec<u8>,
    /// The pending commands, oldest first. There are never more than a few.
    commands: Vec<SessionCommand>,
    /// Whether the session's last message was written or buffered.
    is_closing: bool,
    /// Whether the FIN was sent.
    is_finished: bool,
    /// See [`Connection::note_new_addresses`].
    has_new_addresses: bool,
    /// Whether the client has asked for parcels.
    has_parcels: bool,
    /// The session's task, while it waits for a command.
    task: Option<Waker>,
    /// The queued signals of members. This is `None` once the last signal has been flushed.
    signals: Option<Box<SignalBacklog>>,
    /// Who the client says it is, from its CONNECT until its WELCOME.
    applicant: Option<Box<Player>>,
}

/// The signals of members that are not written yet.
#[derive(Debug)]
struct SignalBacklog {
    queue: VecDeque<Vec<u8>>,
    queued_bytes: usize,
    /// The bytes at the front of [`State::unsent`] that belong to a partly written signal.
    unsent_bytes: usize,
    /// The queued bytes of all connections.
    total: IntGauge,
}

impl SignalBacklog {
    fn push(&mut self, message: Vec<u8>) -> bool {
        let has_room = self.queued_bytes + message.len() <= MEMBER_SIGNAL_BACKLOG_BYTES_MAX
            && self.total.get() < INSTANCE_SIGNAL_BACKLOG_BYTES_MAX;
        // An empty queue always accepts a signal. Otherwise, clients that do not read could use up
        // the instance's limit, and block the signals to all other clients.
        if !has_room && !self.queue.is_empty() {
            return false;
        }
        self.queued_bytes += message.len();
        self.total.add(message.len() as i64);
        self.queue.push_back(message);
        true
    }

    fn pop(&mut self) -> Option<Vec<u8>> {
        let message = self.queue.pop_front()?;
        self.queued_bytes -= message.len();
        self.total.sub(message.len() as i64);
        self.unsent_bytes = message.len();
        Some(message)
    }
}

impl Drop for SignalBacklog {
    fn drop(&mut self) {
        self.total.sub(self.queued_bytes as i64);
    }
}

impl Connection {
    pub(super) fn new(stream: Box<dyn ClientStream>) -> Self {
        Self { stream: MaybeWebSocket::wrap(stream), state: Mutex::default() }
    }

    /// Returns the stream, for reading and for its metadata.
    pub(super) fn stream(&self) -> &dyn ClientStream {
        &self.stream
    }

    /// Returns the stream as its concrete type, which has the WebSocket methods.
    pub(super) fn web(&self) -> &MaybeWebSocket {
        &self.stream
    }

    /// Returns who the client says it is, while its CONNECT has no answer.
    pub(super) fn applicant(&self) -> Option<Player> {
        self.state().applicant.as_deref().cloned()
    }

    pub(super) fn set_applicant(&self, player: Option<Player>) {
        self.state().applicant = player.map(Box::new);
    }

    /// Adds the user that the applicant's access token names.
    pub(super) fn set_user(&self, user: Option<Arc<str>>) {
        if let Some(applicant) = &mut self.state().applicant {
            applicant.user = user;
        }
    }

    /// Writes a message, buffering what the socket does not accept, and queues `then`.
    pub(super) fn send(&self, message: &[u8], then: AfterSend) {
        self.write(message, SessionCommand::Sent(then));
    }

    /// Writes an answer that the session's task waits for.
    pub(super) fn send_answer(&self, message: &[u8], was_found: bool) {
        self.write(message, SessionCommand::Answered { was_found });
    }

    /// Writes a message from the session's own task, which must flush it. Returns false if the
    /// write failed or the buffer is full.
    pub(super) fn send_local(&self, message: &[u8]) -> bool {
        let outcome = self.state().write(&self.stream, message, false);
        matches!(outcome, Outcome::Written | Outcome::Buffered)
    }

    /// Writes the session's last message from the session's own task, in one packet with the FIN if
    /// possible. Returns false if the write failed or the buffer is full.
    pub(super) fn send_last(&self, message: &[u8]) -> bool {
        let mut state = self.state();
        // Drop the queued signals, which cannot be written after the FIN.
        state.signals = None;
        matches!(state.write(&self.stream, message, true), Outcome::Written | Outcome::Buffered)
    }

    /// Writes part of a member list without waking the session's task, and discards it if it would
    /// follow the last message. Returns false if the task must flush it, and `None` if the write
    /// failed or the buffer is full.
    pub(super) fn send_chunk(&self, chunk: &[u8]) -> Option<bool> {
        let mut state = self.state();
        if state.is_closing {
            return Some(true);
        }
        match state.write(&self.stream, chunk, false) {
            Outcome::Written => Some(true),
            Outcome::Buffered => Some(false),
            Outcome::Failed | Outcome::Overflowed => None,
        }
    }

    fn write(&self, message: &[u8], next: SessionCommand) {
        let mut state = self.state();
        let outcome =
            state.write(&self.stream, message, next == SessionCommand::Sent(AfterSend::Close));
        let next = match outcome {
            // Nothing is left to flush, so do not wake the task.
            Outcome::Written if next == SessionCommand::Sent(AfterSend::Stay) => return,
            Outcome::Written | Outcome::Buffered => next,
            Outcome::Failed => SessionCommand::Broken,
            Outcome::Overflowed => SessionCommand::Overflowed,
        };
        push_command(state, next);
    }

    /// Queues a member's signal for [`Self::poll_signals`]. Returns false if there is no room.
    /// `total` counts the queued bytes of all connections.
    pub(super) fn queue_signal(&self, message: Vec<u8>, total: &IntGauge) -> bool {
        let mut state = self.state();
        let backlog = state.signals.get_or_insert_with(|| {
            let (queue, total) = (VecDeque::new(), total.clone());
            Box::new(SignalBacklog { queue, queued_bytes: 0, unsent_bytes: 0, total })
        });
        let is_queued = backlog.push(message);
        wake(state);
        is_queued
    }

    pub(super) fn set_parcels(&self, has_parcels: bool) {
        self.state().has_parcels = has_parcels;
    }

    pub(super) fn has_parcels(&self) -> bool {
        self.state().has_parcels
    }

    /// Queues a parcel like a signal. Links need the signals, so a parcel is refused once a quarter
    /// of their room is taken, here or in the whole instance.
    pub(super) fn queue_parcel(&self, message: Vec<u8>, total: &IntGauge) -> bool {
        let queued = self.state().signals.as_ref().map_or_default(|it| it.queued_bytes);
        queued + message.len() <= MEMBER_SIGNAL_BACKLOG_BYTES_MAX / 4
            && total.get() < INSTANCE_SIGNAL_BACKLOG_BYTES_MAX / 4
            && self.queue_signal(message, total)
    }

    /// Writes queued signals as the socket takes them, and is ready only with an error. Only the
    /// session's task may call this.
    pub(super) fn poll_signals(&self, context: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            let mut state = self.state();
            let writable = match state.write_signals(&self.stream) {
                Ok(true) => return state.wait(context),
                Ok(false) => {
                    drop(state);
                    ready!(self.stream.poll_writable(context))
                }
                Err(error) => Err(error),
            };
            if let Err(error) = writable {
                return Poll::Ready(error);
            }
        }
    }

    /// Returns whether the socket is full, and messages other than members' signals are waiting for
    /// it.
    pub(super) fn is_congested(&self) -> bool {
        let mut state = self.state();
        matches!(state.flush(&self.stream), Ok(false))
            && (state.signals.is_none() || state.counted_bytes() > 0)
    }

    /// Queues a command and wakes the session's task.
    pub(super) fn send_command(&self, command: SessionCommand) {
        push_command(self.state(), command);
    }

    /// Polls for the next command. Only the session's task may call this.
    pub(super) fn poll_command(&self, context: &Context<'_>) -> Poll<SessionCommand> {
        let mut state = self.state();
        if state.commands.is_empty() {
            return state.wait(context);
        }
        let command = state.commands.remove(0);
        if state.commands.is_empty() {
            state.commands = Vec::new(); // a waiting session keeps no buffer
        }
        Poll::Ready(command)
    }

    /// Notes that the addresses of the instances may have changed. This is no command, because only
    /// a protocol 2 session cares, and other sessions end at any command that they do not expect.
    pub(super) fn note_new_addresses(&self) {
        let mut state = self.state();
        state.has_new_addresses = true;
        wake(state);
    }

    /// Polls for [`Self::note_new_addresses`]. Only the session's task may call this.
    pub(super) fn poll_new_addresses(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state();
        if std::mem::take(&mut state.has_new_addresses) {
            Poll::Ready(())
        } else {
            state.wait(context)
        }
    }

    /// Waits for the next command. Cancel safe.
    pub(super) async fn next_command(&self) -> SessionCommand {
        poll_fn(|context| self.poll_command(context)).await
    }

    /// Returns whether `Stop` or `Evict` is anywhere in the queue.
    pub(super) fn is_stopping(&self) -> bool {
        let ends = |command: &SessionCommand| {
            matches!(command, SessionCommand::Stop | SessionCommand::Evict)
        };
        self.state().commands.iter().any(ends)
    }

    /// Returns whether `Release` is anywhere in the queue.
    pub(super) fn is_released(&self) -> bool {
        self.state().commands.iter().any(|command| matches!(command, SessionCommand::Release(_)))
    }

    /// Waits until `Evict` is anywhere in the queue. Only the session's task may call this.
    pub(super) async fn evicted(&self) {
        let poll = |context: &mut Context<'_>| {
            let mut state = self.state();
            let is_evicted = state.commands.contains(&SessionCommand::Evict);
            if is_evicted { Poll::Ready(()) } else { state.wait(context) }
        };
        poll_fn(poll).await;
    }

    /// Writes buffered bytes without blocking. Returns true if none are left.
    pub(super) fn try_flush(&self) -> io::Result<bool> {
        self.state().flush(&self.stream)
    }

    /// Waits until all buffered bytes are written.
    pub(super) async fn flush(&self) -> io::Result<()> {
        while !self.try_flush()? {
            poll_fn(|context| self.stream.poll_writable(context)).await?;
        }
        Ok(())
    }

    /// Sends the FIN, unless it went with the last message.
    pub(super) fn finish(&self) -> io::Result<()> {
        let mut state = self.state();
        if !state.is_finished {
            self.stream.finish()?;
            state.is_finished = true;
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no task panics while holding it")
    }
}

fn push_command(mut state: MutexGuard<'_, State>, command: SessionCommand) {
    state.commands.push(command);
    wake(state);
}

fn wake(mut state: MutexGuard<'_, State>) {
    let task = state.task.take();
    drop(state);
    if let Some(task) = task {
        task.wake();
    }
}

/// The outcome of writing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The socket accepted the whole message.
    Written,
    /// Part of the message is buffered.
    Buffered,
    Failed,
    Overflowed,
}

impl State {
    fn wait<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        if !self.task.as_ref().is_some_and(|task| task.will_wake(context.waker())) {
            self.task = Some(context.waker().clone());
        }
        Poll::Pending
    }

    /// Returns the unsent bytes that count against [`UNSENT_BYTES_MAX`].
    fn counted_bytes(&self) -> usize {
        self.unsent.len() - self.signals.as_ref().map_or_default(|backlog| backlog.unsent_bytes)
    }

    /// Writes queued signals without blocking. Returns true if none are left.
    fn write_signals(&mut self, stream: &dyn ClientStream) -> io::Result<bool> {
        while self.signals.is_some() {
            if !self.flush(stream)? {
                return Ok(false);
            }
            self.signals = self.signals.take().and_then(|mut backlog| {
                self.unsent = backlog.pop()?;
                Some(backlog)
            });
        }
        Ok(true)
    }

    fn write(&mut self, stream: &dyn ClientStream, message: &[u8], is_last: bool) -> Outcome {
        if self.counted_bytes() + message.len() > UNSENT_BYTES_MAX {
            return Outcome::Overflowed;
        }
        self.is_closing |= is_last;
        let mut rest = message;
        if self.unsent.is_empty() {
            let written = match is_last {
                true => stream.try_write_last(message),
                false => stream.try_write(message),
            };
            match written {
                Ok(taken) => rest = &message[taken..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return Outcome::Failed,
            }
            // The stream sends the FIN itself, after any bytes that it still buffers.
            self.is_finished |= is_last && rest.is_empty();
        }
        self.unsent.extend_from_slice(rest);
        match self.flush(stream) {
            Ok(true) => Outcome::Written,
            Ok(false) => Outcome::Buffered,
            Err(_) => Outcome::Failed,
        }
    }

    /// Writes buffered bytes without blocking. Returns true if none are left.
    fn flush(&mut self, stream: &dyn ClientStream) -> io::Result<bool> {
        while !self.unsent.is_empty() {
            match stream.try_write(&self.unsent) {
                Ok(sent) => {
                    self.unsent.drain(..sent);
                    if let Some(backlog) = &mut self.signals {
                        backlog.unsent_bytes = backlog.unsent_bytes.saturating_sub(sent);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        self.unsent = Vec::new();
        stream.try_flush()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures_util::{FutureExt as _, future::BoxFuture};

    use super::*;

    /// A socket that accepts a limited number of bytes.
    #[derive(Clone, Debug, Default)]
    pub(in crate::server) struct FakeSocket {
        room: Arc<Mutex<usize>>,
        taken: Arc<Mutex<Vec<u8>>>,
        fins: Arc<Mutex<usize>>,
        is_broken: Arc<AtomicBool>,
    }

    impl FakeSocket {
        pub(in crate::server) fn connection(&self) -> Connection {
            Connection::new(Box::new(self.clone()))
        }

        pub(in crate::server) fn set_capacity(&self, bytes: usize) {
            *self.room.lock().unwrap() = bytes;
        }

        pub(in crate::server) fn taken(&self) -> String {
            String::from_utf8(std::mem::take(&mut self.taken.lock().unwrap())).unwrap()
        }
    }

    impl ClientStream for FakeSocket {
        fn try_read(&self, _: &mut [u8]) -> io::Result<usize> {
            unreachable!("a connection only writes")
        }

        fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
            if self.is_broken.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            let mut room = self.room.lock().unwrap();
            let count = bytes.len().min(*room);
            if count == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            *room -= count;
            self.taken.lock().unwrap().extend(&bytes[..count]);
            Ok(count)
        }

        fn poll_readable(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }

        fn poll_writable(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            if *self.room.lock().unwrap() > 0 { Poll::Ready(Ok(())) } else { Poll::Pending }
        }

        fn broken(&self) -> BoxFuture<'_, ()> {
            std::future::pending().boxed()
        }

        fn finish(&self) -> io::Result<()> {
            *self.fins.lock().unwrap() += 1;
            Ok(())
        }

        fn is_acknowledged(&self) -> io::Result<bool> {
            Ok(true)
        }
    }

    /// Returns the next command, if there is one.
    fn next(connection: &Connection) -> Option<SessionCommand> {
        connection.next_command().now_or_never()
    }

    #[test]
    fn unwritten_bytes_are_buffered_in_order() {
        let socket = FakeSocket::default();
        let connection = socket.connection();
        socket.set_capacity(3);
        connection.send(b"hello ", AfterSend::Stay);
        connection.send(b"world", AfterSend::Stay);
        assert_eq!(socket.taken(), "hel");
        assert_eq!(
            [next(&connection), next(&connection)],
            [Some(SessionCommand::Sent(AfterSend::Stay)); 2],
            "it must flush"
        );
        assert!(!connection.try_flush().unwrap() && connection.flush().now_or_never().is_none());
        socket.set_capacity(100);
        connection.flush().now_or_never().unwrap().unwrap();
        assert_eq!(
            (socket.taken(), connection.try_flush().unwrap()),
            ("lo world".to_owned(), true)
        );
        // A message that the socket accepts at once queues no command for the task.
        connection.send(b"again", AfterSend::Stay);
        assert_eq!((next(&connection), socket.taken()), (None, "again".to_owned()));
        connection.send_answer(b"id", true);
        assert!(connection.send_local(b"!"));
        assert_eq!(next(&connection), Some(SessionCommand::Answered { was_found: true }));
        assert_eq!((next(&connection), socket.taken()), (None, "id!".to_owned()));
    }

    #[test]
    fn the_send_buffer_overflows_just_above_its_limit() {
        let socket = FakeSocket::default();
        let connection = socket.connection();
        let half = [b'x'; UNSENT_BYTES_MAX / 2];
        assert!(connection.send_local(&half));
        connection.send(&half, AfterSend::Stay);
        assert_eq!(next(&connection), Some(SessionCommand::Sent(AfterSend::Stay)), "they just fit");
        assert!(!connection.send_local(b"x"));
        connection.send(b"x", AfterSend::Stay);
        assert_eq!(next(&connection), Some(SessionCommand::Overflowed));
        socket.set_capacity(usize::MAX);
        assert!(connection.try_flush().unwrap());
        assert_eq!(socket.taken().len(), UNSENT_BYTES_MAX);
    }

    fn write_signals(connection: &Connection) {
        assert!(poll_fn(|context| connection.poll_signals(context)).now_or_never().is_none());
    }

    #[test]
    fn members_signals_wait_behind_other_messages_and_take_none_of_their_room() {
        let (socket, total) = (FakeSocket::default(), IntGauge::new("total", "help").unwrap());
        let connection = socket.connection();
        let queue = || connection.queue_signal(vec![b's'; 1024], &total);
        assert_eq!((0..100).filter(|_| queue()).count(), 64);
        socket.set_capacity(24);
        write_signals(&connection);
        assert_eq!((next(&connection), total.get()), (None, 63 * 1024), "no deadline runs");
        assert!(!connection.is_congested(), "a neighbour's signal is still taken");
        let others = "x".repeat(UNSENT_BYTES_MAX);
        connection.send(others.as_bytes(), AfterSend::Stay);
        assert!(connection.is_congested());
        socket.set_capacity(usize::MAX);
        write_signals(&connection);
        assert!(socket.taken() == ["s".repeat(1024), others, "s".repeat(63 * 1024)].concat());
        assert_eq!(total.get(), 0);

        total.set(INSTANCE_SIGNAL_BACKLOG_BYTES_MAX);
        assert_eq!([queue(), queue()], [true, false], "in a full instance, each has room for one");
        drop(connection);
        assert_eq!(total.get(), INSTANCE_SIGNAL_BACKLOG_BYTES_MAX);
    }

    #[test]
    fn parcels_leave_most_of_the_room_to_signals() {
        let (socket, total) = (FakeSocket::default(), IntGauge::new("total", "help").unwrap());
        let connection = socket.connection();
        total.set(INSTANCE_SIGNAL_BACKLOG_BYTES_MAX / 4);
        assert!(!connection.queue_parcel(vec![b'p'; 1024], &total));
        total.set(0);
        let parcels = (0..100).filter(|_| connection.queue_parcel(vec![b'p'; 1024], &total));
        assert_eq!(parcels.count(), 16);
        let signals = (0..100).filter(|_| connection.queue_signal(vec![b's'; 1024], &total));
        assert_eq!(signals.count(), 48);
    }

    #[test]
    fn the_fin_is_sent_once_behind_the_last_byte() {
        let fins = |socket: &FakeSocket| *socket.fins.lock().unwrap();
        let socket = FakeSocket::default();
        socket.set_capacity(9);
        let connection = socket.connection();
        connection.send(b"bye", AfterSend::Close);
        assert_eq!(
            (fins(&socket), next(&connection)),
            (1, Some(SessionCommand::Sent(AfterSend::Close)))
        );
        connection.finish().unwrap();
        assert_eq!(fins(&socket), 1, "it went with the message");

        let socket = FakeSocket::default();
        socket.set_capacity(2);
        let connection = socket.connection();
        connection.send(b"bye", AfterSend::Close);
        assert_eq!(fins(&socket), 0, "a byte is left");
        socket.set_capacity(9);
        assert!(connection.try_flush().unwrap());
        connection.finish().unwrap();
        connection.finish().unwrap();
        assert_eq!((fins(&socket), socket.taken()), (1, "bye".to_owned()));
    }

    #[test]
    fn a_broken_socket_ends_the_session_and_so_do_stop_and_evict() {
        let socket = FakeSocket::default();
        let connection = socket.connection();
        socket.is_broken.store(true, Ordering::Relaxed);
        connection.send(b"x", AfterSend::Stay);
        assert_eq!(next(&connection), Some(SessionCommand::Broken));
        assert!(!connection.send_local(b"x") && !connection.is_stopping());
        let refused = SessionCommand::Refused(Refusal::NotOwner);
        for (command, is_evicted) in [(SessionCommand::Stop, false), (SessionCommand::Evict, true)]
        {
            connection.send_command(refused);
            assert!(!connection.is_stopping() && connection.evicted().now_or_never().is_none());
            connection.send_command(command);
            assert_eq!(connection.evicted().now_or_never().is_some(), is_evicted);
            assert!(connection.is_stopping(), "before the others are seen to");
            assert_eq!([next(&connection), next(&connection)], [Some(refused), Some(command)]);
        }
    }
}
