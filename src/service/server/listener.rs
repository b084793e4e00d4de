//! The accept loop of the TCP servers. It backs off when file descriptors or memory run out, and
//! survives errors of individual connections.

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    Phase, Protocol, ServerError, ServerOptions, factory::SessionFactory, stream::ClientStream,
    tls::MaybeTls,
};
use crate::{
    base::{backoff::Backoff, clock, log},
    net::listen,
    platform::sockets::{AcceptFailure, accept_failure, keep_alive},
};
use tokio::{
    net::{TcpListener, TcpStream},
    pin, select,
    sync::{MutexGuard, watch},
    task::{JoinError, JoinSet},
    time::{sleep, timeout},
};

/// The size of each socket buffer of a connection, which the kernel doubles. Messages are small,
/// and small buffers limit the memory that a client can tie up.
const SOCKET_BUFFER_BYTES: usize = 16 * 1024;

/// The initial and the maximum backoff when the system is out of descriptors or memory.
const ACCEPT_BACKOFF: Backoff = Backoff::from_millis(50, 200);

/// Binds a TCP listener. Its options are inherited by the connections that it accepts.
///
/// # Errors
/// If the address is in use, not local or not permitted.
pub(super) fn bind(address: SocketAddr, options: &ServerOptions) -> io::Result<TcpListener> {
    listen::listen(address, |socket| {
        socket.set_tcp_nodelay(true)?;
        socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
        socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
        keep_alive(socket, options.keepalive_idle, options.keepalive_interval)
    })
}

/// One TCP server: its listener and its sessions.
#[derive(Debug)]
pub(super) struct Acceptor {
    pub(super) listener: TcpListener,
    pub(super) protocol: Protocol,
    pub(super) factory: SessionFactory,
    pub(super) phase: watch::Receiver<Phase>,
}

impl Acceptor {
    /// Accepts connections until the instance drains. Then returns once all sessions have ended, or
    /// at the latest `stop_deadline` after the instance begins to stop.
    ///
    /// # Errors
    /// If the listener fails or a session panics; the instance must not run with a server missing.
    pub(super) async fn run(mut self) -> Result<(), ServerError> {
        let mut sessions = JoinSet::new();
        // The kernel completes TCP handshakes as soon as the socket is bound. During a normal
        // startup, these connections wait in the backlog. If startup takes longer, they must be
        // accepted and turned away, so that clients try another instance.
        select! {
            () = reached(&mut self.phase, Phase::Serving) => {}
            () = self.factory.outbox.unavailable() => {}
        }
        self.accept_all(&mut sessions).await?;
        let Self { listener, factory, mut phase, .. } = self;
        drop(listener); // new clients are refused at once, and try another instance
        select! {
            () = reached(&mut phase, Phase::Stopping) => {}
            result = all_ended(&mut sessions) => return result,
        }
        factory.outbox.stop_all();
        // Sessions that are still open after the timeout are aborted when the set is dropped.
        let deadline = factory.server.options.borrow().stop_deadline;
        timeout(deadline, all_ended(&mut sessions)).await.unwrap_or(Ok(()))
    }

    async fn accept_all(&mut self, sessions: &mut JoinSet<()>) -> Result<(), ServerError> {
        let mut phase = self.phase.clone();
        let drained = reached(&mut phase, Phase::Drained);
        pin!(drained);
        let mut backoff = AcceptBackoff::default();
        let mut was_crowded = false;
        loop {
            let is_crowded = self.factory.server.handshakes.is_crowded();
            if is_crowded != was_crowded {
                listen::set_short_backlog(&self.listener, is_crowded);
                was_crowded = is_crowded;
            }
            let next = self.next();
            pin!(next);
            let accepted = loop {
                select! {
                    biased;
                    () = &mut drained => return Ok(()),
                    Some(ended) = sessions.join_next() => check(ended)?,
                    accepted = &mut next => break accepted,
                }
            };
            match accepted {
                Ok((stream, peer, _capacity)) => {
                    backoff.pause = Duration::ZERO;
                    sessions.spawn(self.factory.enter(self.protocol, self.wrap(stream), peer));
                }
                Err(error) => match accept_failure(&error) {
                    AcceptFailure::Connection => {}
                    AcceptFailure::Shortage => self.pause(&mut backoff, &error).await,
                    AcceptFailure::Listener => return Err(self.broken(error)),
                },
            }
        }
    }

    /// Accepts a connection and then waits for capacity: capacity found before the accept could
    /// have gone to another listener. Not cancel safe: cancelling that wait closes the connection,
    /// so the accept loop keeps this future while it reaps finished sessions.
    async fn next(&self) -> io::Result<(TcpStream, SocketAddr, MutexGuard<'_, ()>)> {
        let (stream, peer) = self.listener.accept().await?;
        Ok((stream, peer, self.factory.admission.wait_for_capacity().await))
    }

    /// Wraps the socket for its session, with TLS detection if a certificate is configured.
    fn wrap(&self, stream: TcpStream) -> Box<dyn ClientStream> {
        match &self.factory.server.options.borrow().tls {
            Some(tls) => Box::new(MaybeTls::new(stream, Arc::clone(tls))),
            None => Box::new(stream),
        }
    }

    async fn pause(&self, backoff: &mut AcceptBackoff, error: &io::Error) {
        let name = self.protocol.as_str();
        self.factory.server.metrics.accept_pauses.with_label_values(&[name]).inc();
        if backoff.should_log() {
            log::warn!(server = name, %error, "cannot accept connections; retrying");
        }
        sleep(backoff.next_pause()).await;
    }

    fn broken(&self, source: io::Error) -> ServerError {
        ServerError::Accept { server: self.protocol.as_str(), source }
    }
}

/// Waits until the instance has reached at least the `wanted` phase.
pub(super) async fn reached(phase: &mut watch::Receiver<Phase>, wanted: Phase) {
    // A sender that is gone means that the instance is being torn down.
    let _ = phase.wait_for(|phase| *phase >= wanted).await;
}

async fn all_ended(sessions: &mut JoinSet<()>) -> Result<(), ServerError> {
    while let Some(ended) = sessions.join_next().await {
        check(ended)?;
    }
    Ok(())
}

fn check(ended: Result<(), JoinError>) -> Result<(), ServerError> {
    ended.map_err(|source| ServerError::Session { source })
}

/// The backoff and log throttling of the accept loop while descriptors or memory are short.
#[derive(Debug, Default)]
struct AcceptBackoff {
    pause: Duration,
    logged: Option<Instant>,
}

impl AcceptBackoff {
    fn next_pause(&mut self) -> Duration {
        self.pause = ACCEPT_BACKOFF.next(self.pause);
        self.pause
    }

    /// Returns true at most once a second, to throttle the warning.
    fn should_log(&mut self) -> bool {
        let now = clock::now();
        let quiet = self.logged.is_none_or(|logged| now - logged >= Duration::from_secs(1));
        if quiet {
            self.logged = Some(now);
        }
        quiet
    }
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;

    use super::*;
    use crate::platform::sockets::times_of;

    #[test]
    fn a_shortage_pauses_longer_each_time_and_logs_once_a_second() {
        let mut backoff = AcceptBackoff::default();
        let pauses = [0; 4].map(|_| backoff.next_pause().as_millis());
        assert_eq!(pauses, [50, 100, 200, 200]);
        assert_eq!([0; 3].map(|_| backoff.should_log()), [true, false, false]);
    }

    #[tokio::test]
    async fn connections_inherit_the_options_of_their_listener() {
        let options = ServerOptions::default();
        let listener = bind("127.0.0.1:0".parse().unwrap(), &options).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let socket = SockRef::from(&stream);
        assert!(socket.tcp_nodelay().unwrap() && socket.keepalive().unwrap());
        let times = [30, 10, 60].map(Duration::from_secs);
        assert!(times_of(&socket).unwrap().is_none_or(|found| found == times));
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 3);
        assert_eq!(socket.send_buffer_size().unwrap(), 2 * SOCKET_BUFFER_BYTES);
    }
}
