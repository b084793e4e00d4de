//! Opens TCP listeners and UDP sockets with uniform options. Every listener is dual-stack on `[::]`
//! regardless of `net.ipv6.bindv6only`, can bind while connections of an earlier process linger,
//! and has the same backlog.
//!
//! [`Datagrams`] replies from the address that a request was sent to. A host may have several, and
//! a client drops replies from any other (RFC 8489, 6.3.1).

use std::{
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    ops::Range,
};

use quinn_udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::{
    io::Interest,
    net::{TcpListener, UdpSocket},
    runtime::Handle,
};

use crate::platform;

/// Connections that the kernel completes before they are accepted.
const BACKLOG: i32 = 4096;

/// The backlog of an overloaded listener. Even a slow instance accepts this many connections before
/// their clients time out.
pub(crate) const SHORT_BACKLOG: i32 = 32;

/// The size of one receive buffer, which holds a datagram or several coalesced ones from one
/// sender. Untouched pages cost no memory.
const BUFFER_BYTES: usize = 1 << 16;

/// The kernel buffers that a socket for relayed traffic asks for. The system may grant less.
const RELAY_BUFFER_BYTES: usize = 4 << 20;

/// The most bytes in one segmented send, which must fit an IP packet.
const SEGMENTED_BYTES_MAX: usize = 60_000;

/// Binds a TCP listener. What `prepare` sets on it is inherited by the connections that it accepts.
/// Must be called within a tokio runtime.
///
/// # Errors
/// If the address is in use, not local or not permitted.
pub fn listen(
    address: SocketAddr,
    prepare: impl FnOnce(&Socket) -> io::Result<()>,
) -> io::Result<TcpListener> {
    let socket = open(address, Type::STREAM, Protocol::TCP)?;
    // Otherwise connections of the previous process in TIME_WAIT would prevent the bind.
    platform::sockets::reuse_address(&socket)?;
    prepare(&socket)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Shortens a listener's backlog, or restores it. The kernel drops the connection attempts beyond
/// the backlog at almost no cost, and their clients retransmit them or try another instance.
pub(crate) fn set_short_backlog(listener: &TcpListener, is_short: bool) {
    // On a system that cannot change it, connections only wait longer.
    let _ = SockRef::from(listener).listen(if is_short { SHORT_BACKLOG } else { BACKLOG });
}

fn open(address: SocketAddr, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, Some(protocol))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// A UDP socket that reports the local address that each datagram was sent to.
#[derive(Debug)]
pub struct Datagrams {
    socket: UdpSocket,
    /// `None` if the system does not tell where a datagram was sent to.
    state: Option<UdpSocketState>,
    /// Read once. On older kernels, a segmented send to one client with a small path MTU fails
    /// with an error at which quinn-udp would end segmentation for all.
    segments_max: usize,
    address: SocketAddr,
}

/// The source and destination of a received datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// Where it came from.
    pub from: SocketAddr,
    /// The address of this host that it was sent to; `None` if the system does not tell.
    pub to: Option<IpAddr>,
}

/// Buffers for the datagrams of one receive call.
#[derive(Debug)]
pub struct Batch {
    buffers: Box<[u8]>,
    metas: [RecvMeta; BATCH_SIZE],
    /// The number of buffers that are filled.
    filled: usize,
}

impl Batch {
    /// Allocates an empty batch.
    pub fn new() -> Self {
        let buffers = vec![0; BATCH_SIZE * BUFFER_BYTES].into();
        Self { buffers, metas: [RecvMeta::default(); BATCH_SIZE], filled: 0 }
    }

    /// Returns whether more datagrams may be waiting.
    pub(crate) fn is_full(&self) -> bool {
        self.filled == BATCH_SIZE
    }

    /// Returns the payload and the ends of each datagram; a payload may be empty.
    pub fn datagrams(&self) -> impl Iterator<Item = (&[u8], Ends)> {
        let filled = self.buffers.chunks(BUFFER_BYTES).zip(&self.metas[..self.filled]);
        filled.flat_map(|(buffer, meta)| {
            let ends = Ends { from: meta.addr, to: meta.dst_ip };
            let empty = (meta.len == 0).then_some(&[][..]);
            let payloads = empty.into_iter().chain(buffer[..meta.len].chunks(meta.stride.max(1)));
            payloads.map(move |payload| (payload, ends))
        })
    }
}

impl Default for Batch {
    fn default() -> Self {
        Self::new()
    }
}

/// Datagrams to be sent together, each to the source of its [`Ends`].
#[derive(Debug, Default)]
pub(crate) struct SendBatch {
    bytes: Vec<u8>,
    datagrams: Vec<(Ends, Range<usize>)>,
}

impl SendBatch {
    /// Adds the concatenation of `parts` as one datagram.
    pub(crate) fn push(&mut self, ends: Ends, parts: &[&[u8]]) {
        let start = self.bytes.len();
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.datagrams.push((ends, start..self.bytes.len()));
    }
}

impl Datagrams {
    /// Binds a socket. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If the address is in use, not local or not permitted.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = open(address, Type::DGRAM, Protocol::UDP)?;
        socket.bind(&address.into())?;
        let socket = UdpSocket::from_std(socket.into())?;
        let state = platform::sockets::packet_info(&socket)?;
        let segments_max = state.as_ref().map_or(1, UdpSocketState::max_gso_segments);
        Ok(Self { address: socket.local_addr()?, state, segments_max, socket })
    }

    /// Moves the socket to another runtime, with buffers for relayed traffic.
    ///
    /// # Errors
    /// If the system is out of memory.
    pub(crate) fn for_relay(self, runtime: &Handle) -> io::Result<Self> {
        let socket = self.socket.into_std()?;
        // Smaller buffers only drop more of a burst.
        let _ = SockRef::from(&socket).set_recv_buffer_size(RELAY_BUFFER_BYTES);
        let _ = SockRef::from(&socket).set_send_buffer_size(RELAY_BUFFER_BYTES);
        let _context = runtime.enter();
        Ok(Self { socket: UdpSocket::from_std(socket)?, ..self })
    }

    /// Returns the bound address, with port 0 replaced by the assigned port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits for datagrams. Cancel safe.
    ///
    /// # Errors
    /// The system's error; the next call may succeed.
    pub async fn receive(&self, into: &mut Batch) -> io::Result<()> {
        loop {
            self.socket.readable().await?;
            match self.try_receive(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                received => return received,
            }
        }
    }

    fn try_receive(&self, Batch { buffers, metas, filled }: &mut Batch) -> io::Result<()> {
        *filled = 0;
        let Some(state) = &self.state else {
            let (len, addr) = self.socket.try_recv_from(buffers)?;
            metas[0].addr = addr;
            metas[0].len = len;
            metas[0].stride = len;
            *filled = 1;
            return Ok(());
        };
        let received = self.socket.try_io(Interest::READABLE, || {
            let mut buffers = buffers.chunks_mut(BUFFER_BYTES).map(IoSliceMut::new);
            let mut slices = [(); BATCH_SIZE].map(|()| buffers.next().expect("there are as many"));
            *filled = state.recv((&self.socket).into(), &mut slices, metas)?;
            // A short batch has emptied the socket: clear readiness and save a system call.
            let is_emptied = platform::sockets::SHORT_BATCH_EMPTIES && *filled < BATCH_SIZE;
            if is_emptied { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        if *filled > 0 { Ok(()) } else { received }
    }

    /// Sends each answer from the address that its request arrived at, without blocking, and
    /// returns one result per answer. The answer to a broadcast or multicast datagram leaves from
    /// an address that the kernel chooses.
    pub fn answer<A: AsRef<[u8]>>(&self, answers: &[(Ends, A)]) -> Vec<io::Result<()>> {
        let mut results = Vec::with_capacity(answers.len());
        while let Some((ends, first)) = answers.get(results.len()) {
            let left = answers[results.len()..].iter().take(BATCH_SIZE);
            let alike = left.take_while(|(other, _)| other.to == ends.to);
            let alike: Vec<_> = alike.map(|(it, answer)| (it.from, answer.as_ref())).collect();
            let send =
                || platform::sockets::send_together(&self.socket, self.source(ends.to), &alike);
            let sent = match alike.len() {
                1 => 0,
                _ => self.socket.try_io(Interest::WRITABLE, send).unwrap_or(0),
            };
            results.extend((0..sent).map(|_| Ok(())));
            // Send it alone, so that a failing answer does not hold up the rest.
            if sent == 0 {
                results.push(self.answer_alone(*ends, first.as_ref()));
            }
        }
        results
    }

    /// Sends and empties a batch without blocking, and returns how many datagrams were lost. A run
    /// of equal datagrams for one client passes the network stack once (segmentation offload).
    pub(crate) fn send_batch(&self, SendBatch { bytes, datagrams }: &mut SendBatch) -> usize {
        let lost = |single: &[(Ends, &[u8])]| {
            self.answer(single).iter().filter(|sent| sent.is_err()).count()
        };
        let (mut single, mut failures) = (Vec::new(), 0);
        let segments_max = self.segments_max;
        for run in datagrams.chunk_by(|a, b| a.0 == b.0 && a.1.len() == b.1.len()) {
            let (ends, size) = (run[0].0, run[0].1.len());
            for run in run.chunks((SEGMENTED_BYTES_MAX / size.max(1)).clamp(1, segments_max)) {
                if let [(_, first), .., (_, last)] = run {
                    // Earlier datagrams must not be overtaken.
                    failures += lost(&single);
                    single.clear();
                    if self.send_segments(ends, &bytes[first.start..last.end], size).is_ok() {
                        continue;
                    }
                }
                single.extend(run.iter().map(|(_, range)| (ends, &bytes[range.clone()])));
            }
        }
        failures += lost(&single);
        bytes.clear();
        datagrams.clear();
        failures
    }

    fn send_segments(&self, ends: Ends, contents: &[u8], size: usize) -> io::Result<()> {
        let state = self.state.as_ref().filter(|_| size > 0).ok_or(io::ErrorKind::Unsupported)?;
        let (destination, src_ip) = (ends.from, self.source(ends.to));
        let transmit =
            Transmit { destination, ecn: None, contents, segment_size: Some(size), src_ip };
        self.socket.try_io(Interest::WRITABLE, || state.try_send((&self.socket).into(), &transmit))
    }

    fn answer_alone(&self, ends: Ends, contents: &[u8]) -> io::Result<()> {
        let Some(state) = &self.state else {
            return self.socket.try_send_to(contents, ends.from).map(drop);
        };
        let send = |src_ip| {
            let destination = ends.from;
            let transmit =
                Transmit { destination, ecn: None, contents, segment_size: None, src_ip };
            self.socket
                .try_io(Interest::WRITABLE, || state.try_send((&self.socket).into(), &transmit))
        };
        // Another address would help neither a full buffer nor against the host's firewall.
        let is_final = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::PermissionDenied)
        };
        let asked = self.source(ends.to);
        match send(asked) {
            Err(error) if asked.is_some() && !is_final(&error) => send(None),
            sent => sent,
        }
    }

    /// Returns the source address to set. Only a wildcard socket needs one.
    fn source(&self, asked: Option<IpAddr>) -> Option<IpAddr> {
        asked.filter(|_| self.address.ip().is_unspecified())
    }
}

#[cfg(test)]
mod tests {
    use std::{net::UdpSocket as Client, time::Duration};

    use tokio::{net::TcpStream, time::timeout};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[tokio::test]
    #[ignore = "needs IPv6"]
    async fn the_unspecified_ipv6_address_serves_both_families() {
        let listener = listen(at("[::]:0"), |_| Ok(())).unwrap();
        let port = listener.local_addr().unwrap().port();
        let _four = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let _six = TcpStream::connect(("::1", port)).await.unwrap();
    }

    /// A client's connected socket hears only what comes from the address that it asked.
    #[tokio::test]
    #[ignore = "needs IPv6"]
    async fn answers_leave_from_the_address_that_was_asked() {
        for (bound, asked, own) in [
            ("0.0.0.0:0", "127.0.0.1", "127.0.0.1:0"),
            ("0.0.0.0:0", "127.0.0.2", "127.0.0.1:0"),
            ("127.0.0.3:0", "127.0.0.3", "127.0.0.1:0"),
            ("[::]:0", "127.0.0.2", "127.0.0.1:0"),
            ("[::]:0", "::1", "[::1]:0"),
            ("[::1]:0", "::1", "[::1]:0"),
        ] {
            let datagrams = Datagrams::bind(at(bound)).unwrap();
            let client = Client::bind(own).unwrap();
            client.connect((asked, datagrams.address().port())).unwrap();
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            for payload in [&b"x"[..], b""] {
                client.send(payload).unwrap();
                let (received, ends) = receive(&datagrams).await;
                assert_eq!(received, payload);
                assert_eq!(ends.from.port(), client.local_addr().unwrap().port());
                assert_eq!(ends.to.unwrap().to_canonical(), asked.parse::<IpAddr>().unwrap());
                for answers in [&["one"][..], &["one", "two", "three"]] {
                    let all: Vec<_> = answers.iter().map(|answer| (ends, answer)).collect();
                    assert!(datagrams.answer(&all).iter().all(Result::is_ok));
                    for answer in answers {
                        let mut received = [0; 16];
                        let bytes = client.recv(&mut received).unwrap_or_else(|error| {
                            panic!("{bound} asked at {asked}: {error}");
                        });
                        assert_eq!(&received[..bytes], answer.as_bytes());
                    }
                }
            }
        }
    }

    #[tokio::test]
    async fn broadcast_and_multicast_requests_are_answered() {
        for asked in ["127.255.255.255", "224.0.0.1"] {
            let datagrams = Datagrams::bind(at("0.0.0.0:0")).unwrap();
            let client = Client::bind("127.0.0.1:0").unwrap();
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            client.send_to(b"x", ("127.0.0.1", datagrams.address().port())).unwrap();
            let (_, ends) = receive(&datagrams).await;
            let ends = Ends { to: asked.parse().ok(), ..ends };
            for answers in [&[(ends, b"answer")][..], &[(ends, b"answer"); 2]] {
                assert!(datagrams.answer(answers).iter().all(Result::is_ok));
                for _ in answers {
                    assert_eq!(client.recv(&mut [0; 16]).unwrap(), 6, "{asked}");
                }
            }
        }
    }

    /// No datagram can be sent to port 0. A client of each address that was asked gets its answer.
    #[tokio::test]
    #[ignore = "needs Linux"]
    async fn a_failed_send_does_not_block_the_rest_of_the_batch() {
        let datagrams = Datagrams::bind(at("0.0.0.0:0")).unwrap();
        let clients = ["127.0.0.2", "127.0.0.3"].map(|asked| {
            let client = Client::bind("127.0.0.1:0").unwrap();
            client.connect((asked, datagrams.address().port())).unwrap();
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            let to = asked.parse().ok();
            (Ends { from: client.local_addr().unwrap(), to }, client)
        });
        clients[0].1.send(b"x").unwrap();
        assert_eq!(receive(&datagrams).await.1, clients[0].0);
        let lost = Ends { from: at("127.0.0.1:0"), ..clients[0].0 };
        let pattern = [Some(0), None, Some(0), Some(0), None, None, Some(1), Some(1), Some(0)];
        let pattern: Vec<_> = pattern.into_iter().cycle().take(3 * BATCH_SIZE).collect();
        let ends = |to: &Option<usize>| to.map_or(lost, |to| clients[to].0);
        let answers = pattern.iter().enumerate().map(|(n, to)| (ends(to), n.to_string()));
        let results = datagrams.answer(&answers.collect::<Vec<_>>());
        assert!(results.iter().map(Result::is_ok).eq(pattern.iter().map(Option::is_some)));
        for (n, to) in pattern.iter().enumerate().filter_map(|(n, to)| Some((n, (*to)?))) {
            let mut received = [0; 16];
            let bytes = clients[to].1.recv(&mut received).unwrap();
            assert_eq!(received[..bytes], *n.to_string().as_bytes());
        }
    }

    /// Two clients in turns, with runs that are segmented, too long for one call, and empty.
    #[tokio::test]
    #[ignore = "needs IPv6"]
    async fn a_batch_arrives_in_order_from_the_address_that_was_asked() {
        for (bound, asked, own) in [
            ("127.0.0.1:0", "127.0.0.1", "127.0.0.1:0"),
            ("[::]:0", "127.0.0.2", "127.0.0.1:0"),
            ("[::]:0", "::1", "[::1]:0"),
        ] {
            let datagrams = Datagrams::bind(at(bound)).unwrap();
            let datagrams = datagrams.for_relay(&Handle::current()).unwrap();
            let (mut batch, mut expected) = (SendBatch::default(), Vec::new());
            let clients = [(); 2].map(|()| Client::bind(own).unwrap());
            for (turn, (count, size)) in [(1, 5), (3, 9), (70, 8), (2, 0)].into_iter().enumerate() {
                let client = &clients[turn % 2];
                client.connect((asked, datagrams.address().port())).unwrap();
                client.set_read_timeout(Some(TIMEOUT)).unwrap();
                client.send(b"x").unwrap();
                let (_, ends) = receive(&datagrams).await;
                for payload in (0..count).map(|byte| vec![byte; size]) {
                    batch.push(ends, &[&payload]);
                    expected.push((client, payload));
                }
            }
            assert_eq!(datagrams.send_batch(&mut batch), 0);
            for (client, payload) in expected {
                let mut received = [0; 16];
                let bytes = client.recv(&mut received).unwrap();
                assert_eq!(received[..bytes], payload, "{bound} asked at {asked}");
            }
        }
    }

    /// Returns the one datagram that comes.
    async fn receive(datagrams: &Datagrams) -> (Vec<u8>, Ends) {
        let mut batch = Batch::new();
        timeout(TIMEOUT, datagrams.receive(&mut batch)).await.unwrap().unwrap();
        let mut all = batch.datagrams();
        let (payload, ends) = all.next().unwrap();
        assert!(all.next().is_none());
        (payload.to_owned(), ends)
    }

    /// More than one batch, from two clients in turns, before it is asked for them.
    #[tokio::test]
    async fn queued_datagrams_are_received_whole_and_in_order() {
        let datagrams = Datagrams::bind(at("127.0.0.1:0")).unwrap();
        let clients = [(); 2].map(|()| Client::bind("127.0.0.1:0").unwrap());
        let count = 3 * BATCH_SIZE + 1;
        let sent = (0..count).map(|n| (n.to_string().into_bytes(), &clients[n % 2]));
        let sent: Vec<_> = sent.collect();
        for (payload, client) in &sent {
            client.send_to(payload, datagrams.address()).unwrap();
        }
        let (mut batch, mut received) = (Batch::new(), 0);
        while received < count {
            timeout(TIMEOUT, datagrams.receive(&mut batch)).await.unwrap().unwrap();
            for (payload, ends) in batch.datagrams() {
                let (expected, client) = &sent[received];
                assert_eq!((payload, ends.from), (&**expected, client.local_addr().unwrap()));
                received += 1;
            }
        }
        clients[0].send_to(b"and one more", datagrams.address()).unwrap();
        assert_eq!(receive(&datagrams).await.0, b"and one more");
    }

    #[test]
    fn coalesced_datagrams_are_split_by_stride() {
        let mut batch = Batch::new();
        batch.buffers[..5].copy_from_slice(b"aabbc");
        (batch.metas[0].len, batch.metas[0].stride, batch.filled) = (5, 2, 2);
        let payloads: Vec<_> = batch.datagrams().map(|(payload, _)| payload).collect();
        assert_eq!(payloads, [&b"aa"[..], b"bb", b"c", b""]);
    }
}
