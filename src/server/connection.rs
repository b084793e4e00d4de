//! One client's stream, as the dispatcher and the session's task share it. The dispatcher writes
//! answers on the spot, so that the order of effects is the order of bytes, even across
//! connections; what the socket does not take at once, and what is to happen next, it leaves to
//! the task. A task that has nothing to do is not woken.

use std::{
    future::poll_fn,
    io,
    sync::{Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};

use super::stream::ClientStream;
use crate::{
    base::limits::UNSENT_BYTES_MAX,
    registry::{AfterSend, CloseReason, Refusal},
};

/// The next order for a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// A message was written, or waits in the line's queue: send the rest, then go on like this.
    Told(AfterSend),
    /// The same for an answer that the session's task waits for.
    Answered {
        /// Whether EMNet found what was asked for.
        was_found: bool,
    },
    /// The request changed nothing; wait for another one.
    Refused(Refusal),
    /// Close: nothing more will come. A legacy client is told no reason.
    Release(CloseReason),
    /// The client cannot be reached: a write failed, or it leaves too much unread.
    Broken,
    /// Close, though the registry did not say so: the instance stops.
    Stop,
    /// Close at once: its place is needed. If it has asked, the registry hears that it is gone.
    Yield,
}

/// A stream and what its task must know.
#[derive(Debug)]
pub(super) struct Line {
    stream: Box<dyn ClientStream>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    unsent: Vec<u8>,
    /// The oldest first; there are never more than a few.
    orders: Vec<Order>,
    /// Whether the FIN was sent.
    is_finished: bool,
    /// The session's task, while it waits for an order.
    task: Option<Waker>,
}

/// The client reads too slowly: [`UNSENT_BYTES_MAX`] is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Overflow;

impl Line {
    pub(super) fn new(stream: Box<dyn ClientStream>) -> Self {
        Self { stream, state: Mutex::default() }
    }

    /// Returns the stream, for reading and for asking about it.
    pub(super) fn stream(&self) -> &dyn ClientStream {
        &*self.stream
    }

    /// Writes a message now, or as much of it as the socket takes, and says what comes then.
    pub(super) fn tell(&self, message: &[u8], then: AfterSend) -> Result<(), Overflow> {
        self.write(message, Order::Told(then))
    }

    /// Writes an answer that the session's task waits for.
    pub(super) fn answer(&self, message: &[u8], was_found: bool) -> Result<(), Overflow> {
        self.write(message, Order::Answered { was_found })
    }

    /// Writes a message of the session's own task, which has to flush it; false if that is in vain.
    pub(super) fn say(&self, message: &[u8]) -> bool {
        let outcome = self.state().write(&*self.stream, message, false);
        matches!(outcome, Outcome::Taken | Outcome::Kept)
    }

    fn write(&self, message: &[u8], next: Order) -> Result<(), Overflow> {
        let mut state = self.state();
        let outcome = state.write(&*self.stream, message, next == Order::Told(AfterSend::Close));
        let next = match outcome {
            // Nothing is left to do, so the task may sleep on.
            Outcome::Taken if next == Order::Told(AfterSend::Stay) => return Ok(()),
            Outcome::Taken | Outcome::Kept => next,
            Outcome::Failed | Outcome::Overflowed => Order::Broken,
        };
        give(state, next);
        if outcome == Outcome::Overflowed { Err(Overflow) } else { Ok(()) }
    }

    /// Hands the session's task an order.
    pub(super) fn order(&self, order: Order) {
        give(self.state(), order);
    }

    /// Waits for the next order; only the session's task does.
    pub(super) fn poll_order(&self, context: &Context<'_>) -> Poll<Order> {
        let mut state = self.state();
        if state.orders.is_empty() {
            return state.wait(context);
        }
        let order = state.orders.remove(0);
        if state.orders.is_empty() {
            state.orders = Vec::new(); // a waiting session keeps no buffer
        }
        Poll::Ready(order)
    }

    /// Returns the next order. Nothing is lost if the wait is dropped.
    pub(super) async fn next_order(&self) -> Order {
        poll_fn(|context| self.poll_order(context)).await
    }

    /// Returns whether the session was told to stop, even if it has other orders to see to first.
    pub(super) fn is_stopping(&self) -> bool {
        let ends = |order: &Order| matches!(order, Order::Stop | Order::Yield);
        self.state().orders.iter().any(ends)
    }

    /// Returns whether the registry has released the session, even if it has other orders to see to
    /// first.
    pub(super) fn is_released(&self) -> bool {
        self.state().orders.iter().any(|order| matches!(order, Order::Release(_)))
    }

    /// Waits until the session's place is needed, past all other orders; only the
    /// session's task waits here.
    pub(super) async fn needed(&self) {
        let poll = |context: &mut Context<'_>| {
            let mut state = self.state();
            let is_needed = state.orders.contains(&Order::Yield);
            if is_needed { Poll::Ready(()) } else { state.wait(context) }
        };
        poll_fn(poll).await;
    }

    /// Sends what the socket takes now; true if nothing is left.
    pub(super) fn try_flush(&self) -> io::Result<bool> {
        self.state().flush(&*self.stream)
    }

    /// Waits until the socket has taken everything.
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

fn give(mut state: MutexGuard<'_, State>, order: Order) {
    state.orders.push(order);
    let task = state.task.take();
    drop(state);
    if let Some(task) = task {
        task.wake();
    }
}

/// The outcome of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The socket took all of it.
    Taken,
    /// Some of it waits here.
    Kept,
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

    fn write(&mut self, stream: &dyn ClientStream, message: &[u8], is_last: bool) -> Outcome {
        if self.unsent.len() + message.len() > UNSENT_BYTES_MAX {
            return Outcome::Overflowed;
        }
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
            // The FIN follows by itself, also behind what the stream still keeps.
            self.is_finished |= is_last && rest.is_empty();
        }
        self.unsent.extend_from_slice(rest);
        match self.flush(stream) {
            Ok(true) => Outcome::Taken,
            Ok(false) => Outcome::Kept,
            Err(_) => Outcome::Failed,
        }
    }

    /// Sends what the socket takes; true if nothing is left.
    fn flush(&mut self, stream: &dyn ClientStream) -> io::Result<bool> {
        while !self.unsent.is_empty() {
            match stream.try_write(&self.unsent) {
                Ok(sent) => drop(self.unsent.drain(..sent)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        self.unsent = Vec::new();
        stream.try_flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    };

    use futures_util::{FutureExt as _, future::BoxFuture};

    use super::*;

    /// A socket with room for some bytes.
    #[derive(Clone, Debug, Default)]
    struct Tight {
        room: Arc<Mutex<usize>>,
        taken: Arc<Mutex<Vec<u8>>>,
        fins: Arc<Mutex<usize>>,
        is_broken: Arc<AtomicBool>,
    }

    impl Tight {
        fn line(&self) -> Line {
            Line::new(Box::new(self.clone()))
        }

        fn make_room(&self, bytes: usize) {
            *self.room.lock().unwrap() = bytes;
        }

        fn taken(&self) -> String {
            String::from_utf8(std::mem::take(&mut self.taken.lock().unwrap())).unwrap()
        }
    }

    impl ClientStream for Tight {
        fn try_read(&self, _: &mut [u8]) -> io::Result<usize> {
            unreachable!("a line only writes")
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

    /// Returns the next order, if there is one.
    fn next(line: &Line) -> Option<Order> {
        line.next_order().now_or_never()
    }

    #[test]
    fn what_the_socket_does_not_take_is_kept_in_order() {
        let socket = Tight::default();
        let line = socket.line();
        socket.make_room(3);
        assert_eq!(line.tell(b"hello ", AfterSend::Stay), Ok(()));
        assert_eq!(line.tell(b"world", AfterSend::Stay), Ok(()));
        assert_eq!(socket.taken(), "hel");
        assert_eq!(
            [next(&line), next(&line)],
            [Some(Order::Told(AfterSend::Stay)); 2],
            "it must flush"
        );
        assert!(!line.try_flush().unwrap() && line.flush().now_or_never().is_none());
        socket.make_room(100);
        line.flush().now_or_never().unwrap().unwrap();
        assert_eq!((socket.taken(), line.try_flush().unwrap()), ("lo world".to_owned(), true));
        // What is taken at once leaves its task nothing to do.
        assert_eq!(line.tell(b"again", AfterSend::Stay), Ok(()));
        assert_eq!((next(&line), socket.taken()), (None, "again".to_owned()));
        assert!(line.answer(b"id", true).is_ok() && line.say(b"!"));
        assert_eq!(next(&line), Some(Order::Answered { was_found: true }));
        assert_eq!((next(&line), socket.taken()), (None, "id!".to_owned()));
    }

    #[test]
    fn a_client_may_leave_so_many_bytes_unread_and_no_more() {
        let socket = Tight::default();
        let line = socket.line();
        let half = [b'x'; UNSENT_BYTES_MAX / 2];
        assert!(line.say(&half) && line.tell(&half, AfterSend::Stay).is_ok(), "they just fit");
        assert_eq!(next(&line), Some(Order::Told(AfterSend::Stay)));
        assert!(!line.say(b"x"));
        assert_eq!(line.tell(b"x", AfterSend::Stay), Err(Overflow));
        assert_eq!(next(&line), Some(Order::Broken));
        socket.make_room(usize::MAX);
        assert!(line.try_flush().unwrap());
        assert_eq!(socket.taken().len(), UNSENT_BYTES_MAX);
    }

    #[test]
    fn the_fin_is_sent_once_behind_the_last_byte() {
        let fins = |socket: &Tight| *socket.fins.lock().unwrap();
        let socket = Tight::default();
        socket.make_room(9);
        let line = socket.line();
        line.tell(b"bye", AfterSend::Close).unwrap();
        assert_eq!((fins(&socket), next(&line)), (1, Some(Order::Told(AfterSend::Close))));
        line.finish().unwrap();
        assert_eq!(fins(&socket), 1, "it went with the message");

        let socket = Tight::default();
        socket.make_room(2);
        let line = socket.line();
        line.tell(b"bye", AfterSend::Close).unwrap();
        assert_eq!(fins(&socket), 0, "a byte is left");
        socket.make_room(9);
        assert!(line.try_flush().unwrap());
        line.finish().unwrap();
        line.finish().unwrap();
        assert_eq!((fins(&socket), socket.taken()), (1, "bye".to_owned()));
    }

    #[test]
    fn a_broken_socket_ends_the_session_and_so_do_two_orders() {
        let socket = Tight::default();
        let line = socket.line();
        socket.is_broken.store(true, Ordering::Relaxed);
        assert_eq!(line.tell(b"x", AfterSend::Stay), Ok(()), "the client does not read too slowly");
        assert_eq!(next(&line), Some(Order::Broken));
        assert!(!line.say(b"x") && !line.is_stopping());
        let refused = Order::Refused(Refusal::NotOwner);
        for (order, is_needed) in [(Order::Stop, false), (Order::Yield, true)] {
            line.order(refused);
            assert!(!line.is_stopping() && line.needed().now_or_never().is_none());
            line.order(order);
            assert_eq!(line.needed().now_or_never().is_some(), is_needed);
            assert!(line.is_stopping(), "before the others are seen to");
            assert_eq!([next(&line), next(&line)], [Some(refused), Some(order)]);
        }
    }
}
