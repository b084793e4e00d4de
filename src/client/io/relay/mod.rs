//! The transport of one TURN allocation: a task that owns a connected UDP socket, or a TCP or TLS
//! connection, and moves bytes between it and the core.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket},
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

use super::{
    proxy::{self, HttpProxy},
    socket_health::SocketHealth,
    tls::TlsClient,
};
use crate::{base::turn::is_request, client::core::link::turn::RelayTransport};

/// Timeout for the handshakes of TCP, a proxy and TLS together. A link usually gives up sooner.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a dropped channel may take to write what is queued.
const LINGER: Duration = Duration::from_millis(500);

/// Messages that may wait to be written. Further ones are dropped, which QUIC sees as congestion.
const QUEUE_MESSAGES_MAX: usize = 256;

/// Room beyond that for requests, so that a busy link can still refresh and free its allocation.
const QUEUE_REQUESTS_MAX: usize = 8;

/// The most messages in one write to a stream.
const BATCH_MESSAGES_MAX: usize = 32;

/// The send buffer of a stream. A larger one would hide congestion from QUIC as seconds of delay;
/// this one carries 10 Mbit/s at a round trip of 100 ms.
const STREAM_SEND_BUFFER_BYTES: usize = 128 * 1024;

/// The receive buffer to request for a UDP socket, so that it holds a burst.
const UDP_RECEIVE_BUFFER_BYTES: usize = 1024 * 1024;

/// The size of one read. It holds any datagram.
const READ_BYTES: usize = 64 * 1024;

/// What a [`RelayChannel`] reports, with the id that it was opened with.
#[derive(Debug)]
pub(crate) enum RelayReport {
    /// One datagram, or a piece of the stream.
    Received { id: u64, bytes: Vec<u8> },
    /// The last report. A channel that was dropped does not send it.
    Closed { id: u64, why: String },
}

/// A socket or connection to a TURN server. When dropped, it briefly goes on writing what is
/// queued.
#[derive(Debug)]
pub(crate) struct RelayChannel {
    queue: mpsc::Sender<Vec<u8>>,
    /// Dropping it starts the task's [`LINGER`].
    _alive: oneshot::Sender<()>,
}

impl RelayChannel {
    /// Starts to connect. [`RelayTransport::Tls`] needs `tls`: the trust and the server's name.
    pub(crate) fn open(
        server: SocketAddr,
        transport: RelayTransport,
        tls: Option<(TlsClient, String)>,
        proxy: Option<HttpProxy>,
        id: u64,
        reports: mpsc::Sender<RelayReport>,
    ) -> Self {
        let (queue, queued) = mpsc::channel(QUEUE_MESSAGES_MAX + QUEUE_REQUESTS_MAX);
        let (alive, dropped) = oneshot::channel();
        tokio::spawn(async move {
            let task = RelayTask { server, proxy, id, reports: &reports };
            let lingered = async {
                let _ = dropped.await;
                sleep(LINGER).await;
            };
            let run = async {
                let mut queued = queued;
                let result = Box::pin(task.run(transport, tls, &mut queued)).await;
                if let (Err(error), false) = (result, queued.is_closed()) {
                    let why = format!("the relay at {server} ({transport}): {error}");
                    let _ = reports.send(RelayReport::Closed { id, why }).await;
                }
            };
            tokio::select! {
                () = run => {}
                () = lingered => {}
            }
        });
        Self { queue, _alive: alive }
    }

    /// Queues one whole TURN message, or drops it if the queue is full.
    pub(crate) fn send(&self, message: Vec<u8>) {
        if self.queue.capacity() > QUEUE_REQUESTS_MAX || is_request(&message) {
            let _ = self.queue.try_send(message);
        }
    }
}

struct RelayTask<'a> {
    server: SocketAddr,
    proxy: Option<HttpProxy>,
    id: u64,
    reports: &'a mpsc::Sender<RelayReport>,
}

impl RelayTask<'_> {
    /// Runs until the transport fails, or the queue is closed and written.
    async fn run(
        &self,
        transport: RelayTransport,
        tls: Option<(TlsClient, String)>,
        queued: &mut mpsc::Receiver<Vec<u8>>,
    ) -> io::Result<()> {
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out");
        match transport {
            RelayTransport::Udp => self.run_udp(queued).await,
            RelayTransport::Tcp => {
                let stream =
                    timeout(CONNECT_TIMEOUT, self.connect()).await.map_err(timed_out)??;
                self.run_stream(stream, queued).await
            }
            RelayTransport::Tls => {
                let (tls, host) = tls.ok_or_else(|| io::Error::other("no CA is trusted"))?;
                let handshakes = async {
                    tls.connect(self.connect().await?, &host).await.map_err(io::Error::other)
                };
                let stream = timeout(CONNECT_TIMEOUT, handshakes).await.map_err(timed_out)??;
                self.run_stream(stream, queued).await
            }
        }
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let direct = TcpStream::connect(self.server);
        let (stream, _) = proxy::connect(self.server, direct, self.proxy.as_ref()).await?;
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_send_buffer_size(STREAM_SEND_BUFFER_BYTES)?;
        Ok(stream)
    }

    /// The socket keeps the system's default of fragmenting what exceeds the path's MTU, because
    /// TURN adds its header to packets that QUIC cannot make smaller.
    async fn run_udp(&self, queued: &mut mpsc::Receiver<Vec<u8>>) -> io::Result<()> {
        let any: IpAddr = match self.server {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(self.server).await?;
        // The default size works too.
        let _ = SockRef::from(&socket).set_recv_buffer_size(UDP_RECEIVE_BUFFER_BYTES);
        let health = SocketHealth::default();
        let write = async {
            while let Some(message) = queued.recv().await {
                let sent = socket.send(&message).await.inspect_err(|it| health.note_error(it));
                unless_transient(sent, &health)?;
            }
            Ok(())
        };
        let read = async {
            let mut buffer = vec![0; READ_BYTES];
            loop {
                // `recv` alone would spin on a broken socket, but only `recv` wakes up for an ICMP
                // error.
                let read = tokio::select! {
                    biased;
                    () = health.readable(&socket) => socket.try_recv(&mut buffer),
                    read = socket.recv(&mut buffer) => read,
                };
                health.note_read(&read);
                if let Some(count) = unless_transient(read, &health)? {
                    self.report(&buffer[..count]).await;
                }
            }
        };
        tokio::select! {
            result = write => result,
            result = read => result,
        }
    }

    /// Reads and writes independently, so that neither direction can block the other.
    async fn run_stream(
        &self,
        stream: impl AsyncRead + AsyncWrite,
        queued: &mut mpsc::Receiver<Vec<u8>>,
    ) -> io::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let write = async {
            let mut batch = Vec::new();
            while queued.recv_many(&mut batch, BATCH_MESSAGES_MAX).await > 0 {
                writer.write_all(&batch.concat()).await?;
                writer.flush().await?;
                batch.clear();
            }
            writer.shutdown().await
        };
        let read = async {
            let mut buffer = vec![0; READ_BYTES];
            loop {
                match reader.read(&mut buffer).await? {
                    0 => return Err(io::Error::other("the server closed the connection")),
                    count => self.report(&buffer[..count]).await,
                }
            }
        };
        tokio::select! {
            result = write => result,
            result = read => result,
        }
    }

    async fn report(&self, bytes: &[u8]) {
        // Without a receiver, the owner is gone and has dropped the channel too.
        let _ = self.reports.send(RelayReport::Received { id: self.id, bytes: bytes.into() }).await;
    }
}

/// Fails if the socket is broken, or on an ICMP port unreachable, which Windows reports as a reset.
/// Any other error only loses a datagram.
fn unless_transient<T>(result: io::Result<T>, health: &SocketHealth) -> io::Result<Option<T>> {
    use io::ErrorKind::{ConnectionRefused, ConnectionReset};
    match result {
        Err(error) if matches!(error.kind(), ConnectionRefused | ConnectionReset) => Err(error),
        _ if health.is_broken() => Err(io::Error::other("the system has broken the socket")),
        result => Ok(result.ok()),
    }
}

#[cfg(test)]
mod tests;
