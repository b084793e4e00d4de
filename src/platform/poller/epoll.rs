//! The Linux poller: client sockets in an edge-triggered epoll(7). The kernel reports only changes,
//! so a socket counts as ready from an event until a call would block.

use std::{
    future::poll_fn,
    io,
    mem::MaybeUninit,
    net::SocketAddr,
    os::fd::OwnedFd,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker, ready},
};

use rustix::event::{
    Timespec,
    epoll::{self, CreateFlags, EventData, EventFlags},
};
use slab::Slab;
use socket2::{SockRef, Socket};
use tokio::{
    io::{Interest, unix::AsyncFd},
    net::TcpListener,
    task::coop::poll_proceed,
};

/// Reports that are fetched in one call.
const REPORTS_MAX: usize = 256;

/// The flags that come and go. All others tell of an end or of urgent data, and stay.
const PASSING: EventFlags = EventFlags::IN.union(EventFlags::OUT);

/// The watcher of all sockets that its listeners accept.
#[derive(Debug)]
pub(crate) struct Poller(Arc<Epoll>);

#[derive(Debug)]
struct Epoll {
    descriptor: AsyncFd<OwnedFd>,
    watches: Mutex<Watches>,
}

#[derive(Debug, Default)]
struct Watches {
    by_key: Slab<SocketWatch>,
    last_number: u32,
}

/// The readiness of one socket, and the one task that waits for it.
#[derive(Debug)]
struct SocketWatch {
    /// Tells it from earlier sockets with the same key, whose reports may still be on their way.
    number: u32,
    reported: EventFlags,
    awaited: EventFlags,
    task: Option<Waker>,
}

impl Poller {
    /// Creates a poller without sockets. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If the system is out of descriptors or memory.
    pub(crate) fn new() -> io::Result<Self> {
        let descriptor = register(epoll::create(CreateFlags::CLOEXEC)?)?;
        Ok(Self(Arc::new(Epoll { descriptor, watches: Mutex::default() })))
    }

    /// Takes a listener over, and watches the sockets that it accepts.
    ///
    /// # Errors
    /// If the system is out of memory.
    pub(crate) fn listen(&self, listener: TcpListener) -> io::Result<ClientListener> {
        let socket = register(listener.into_std()?.into())?;
        Ok(ClientListener { socket, epoll: Arc::clone(&self.0) })
    }

    /// Wakes the tasks whose sockets are ready. Returns only if the system fails, with its error.
    pub(crate) async fn run(self) -> io::Error {
        loop {
            if let Err(error) = self.turn().await {
                return error;
            }
        }
    }

    async fn turn(&self) -> io::Result<()> {
        let mut ready = poll_fn(|context| self.0.descriptor.poll_read_ready(context)).await?;
        let (mut room, at_once) = ([MaybeUninit::uninit(); REPORTS_MAX], Timespec::default());
        let (reports, left) = epoll::wait(ready.get_inner(), &mut room, Some(&at_once))?;
        if !left.is_empty() {
            ready.clear_ready();
        }
        for &mut epoll::Event { data, flags } in reports {
            self.0.report(data.u64() as u32, (data.u64() >> 32) as u32, flags);
        }
        Ok(())
    }
}

impl Epoll {
    /// Notes what a socket is ready for, and wakes its task if that waits for it.
    fn report(&self, key: u32, number: u32, flags: EventFlags) {
        let mut watches = self.watches();
        let watch = watches.by_key.get_mut(key as usize).filter(|watch| watch.number == number);
        let Some(watch) = watch else { return };
        watch.reported |= flags;
        if let Some(task) = watch.task.take_if(|_| watch.awaited.intersects(flags)) {
            watch.awaited = EventFlags::empty();
            drop(watches);
            task.wake();
        }
    }

    fn watches(&self) -> MutexGuard<'_, Watches> {
        self.watches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A listener for clients.
#[derive(Debug)]
pub(crate) struct ClientListener {
    socket: AsyncFd<OwnedFd>,
    epoll: Arc<Epoll>,
}

impl ClientListener {
    /// Waits for a connection. A future that is dropped loses none.
    ///
    /// # Errors
    /// As accept(2), or if the system can watch no more sockets.
    pub(crate) async fn accept(&self) -> io::Result<(ClientSocket, SocketAddr)> {
        let flags = libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
        let accept = |listener: &OwnedFd| SockRef::from(listener).accept4(flags);
        let (socket, peer) = self.socket.async_io(Interest::READABLE, accept).await?;
        let peer = peer.as_socket().ok_or(io::ErrorKind::InvalidInput)?;
        Ok((ClientSocket::watch(socket, &self.epoll)?, peer))
    }
}

/// The TCP connection of a client. Any task may read and write it, and one task may wait for it.
#[derive(Debug)]
pub(crate) struct ClientSocket {
    socket: Socket,
    key: u32,
    epoll: Arc<Epoll>,
}

impl ClientSocket {
    fn watch(socket: Socket, epoll: &Arc<Epoll>) -> io::Result<Self> {
        let mut watches = epoll.watches();
        let number = watches.last_number.wrapping_add(1);
        watches.last_number = number;
        // It begins as ready: the request has often arrived by now.
        let (reported, awaited) = (PASSING, EventFlags::empty());
        let key = watches.by_key.insert(SocketWatch { number, reported, awaited, task: None });
        drop(watches);
        let key = u32::try_from(key).expect("each has a descriptor, and those fit 31 bits");
        let watched = Self { socket, key, epoll: Arc::clone(epoll) };
        let data = EventData::new_u64(u64::from(number) << 32 | u64::from(key));
        let flags = PASSING | EventFlags::PRI | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&epoll.descriptor, &watched.socket, data, flags)?;
        Ok(watched)
    }

    /// Returns the socket, which does not block.
    pub(crate) fn socket(&self) -> SockRef<'_> {
        SockRef::from(&self.socket)
    }

    /// Returns whether a read that left room in its buffer has emptied the socket (epoll(7),
    /// question 9). Not once the peer has sent urgent data: a read also stops at its mark.
    pub(crate) fn short_read_empties(&self) -> bool {
        self.with(|watch| !watch.reported.contains(EventFlags::PRI))
    }

    /// Makes a call that reads or writes, if the socket is ready for it.
    ///
    /// # Errors
    /// Those of the call. [`io::ErrorKind::WouldBlock`] stays until the socket is ready again.
    pub(crate) fn try_io<T>(
        &self,
        interest: Interest,
        call: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let flags = flags_of(interest);
        // Readiness is taken away before the call. After it, that could wipe out a newer report.
        let (number, is_ready) = self.with(|watch| {
            let is_ready = watch.reported.intersects(flags);
            watch.reported -= flags & PASSING;
            (watch.number, is_ready)
        });
        let result = if is_ready { call() } else { Err(io::ErrorKind::WouldBlock.into()) };
        if !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.epoll.report(self.key, number, flags & PASSING);
        }
        result
    }

    /// Waits until the socket may be readable, or writable.
    pub(crate) fn poll_ready(
        &self,
        interest: Interest,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(flags_of(interest), context).map(Ok)
    }

    /// Waits for an error of the connection: a reset, or keepalive giving up.
    pub(crate) async fn failed(&self) {
        poll_fn(|context| self.poll(EventFlags::ERR, context)).await;
    }

    fn poll(&self, flags: EventFlags, context: &mut Context<'_>) -> Poll<()> {
        // A client that always has something to read takes turns with the others.
        let turn = ready!(poll_proceed(context));
        self.with(|watch| {
            if watch.reported.intersects(flags) {
                turn.made_progress();
                return Poll::Ready(());
            }
            watch.awaited |= flags;
            watch.task = Some(context.waker().clone());
            Poll::Pending
        })
    }

    fn with<T>(&self, act: impl FnOnce(&mut SocketWatch) -> T) -> T {
        act(&mut self.epoll.watches().by_key[self.key as usize])
    }
}

/// The close takes the socket out of the epoll (epoll(7), question 6).
impl Drop for ClientSocket {
    fn drop(&mut self) {
        // The waker is dropped after the lock: it may be the last owner of another socket.
        let _watch = self.epoll.watches().by_key.remove(self.key as usize);
    }
}

/// Has tokio tell when a descriptor is readable.
#[expect(unsafe_code, reason = "tokio has no safe way to do it")]
fn register(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the result owns the descriptor, and this module never replaces it.
    Ok(unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }?)
}

/// Returns the flags after which a read, or a write, does not block.
fn flags_of(interest: Interest) -> EventFlags {
    match interest.is_readable() {
        true => EventFlags::IN | EventFlags::RDHUP | EventFlags::HUP,
        false => EventFlags::OUT | EventFlags::HUP,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::{super::tests::Port, *};

    #[tokio::test]
    async fn a_late_report_of_a_closed_socket_does_not_reach_the_next_one() {
        let port = Port::open();
        let (_, first) = port.connect().await;
        let (key, number) = (first.key, first.with(|watch| watch.number));
        drop(first);
        let (_client, second) = port.connect().await;
        assert_eq!(second.key, key, "nothing is kept of the first one");
        second.epoll.report(key, number, EventFlags::ERR);
        assert!(second.failed().now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_report_during_a_call_is_not_lost() {
        let port = Port::open();
        let (_client, socket) = port.connect().await;
        let blocked = socket.try_io(Interest::READABLE, || {
            socket.epoll.report(socket.key, socket.with(|watch| watch.number), EventFlags::IN);
            Err::<(), _>(io::ErrorKind::WouldBlock.into())
        });
        assert!(blocked.is_err() && socket.try_io(Interest::READABLE, || Ok(())).is_ok());
    }
}
