//! A node's UDP socket. It is dual-stack where the system allows that, so the node can choose its
//! address family after DNS has answered, and change it, without changing ports. It uses
//! segmentation and receive offload (GSO, GRO) where the system has them.

use std::{
    io::{self, IoSliceMut},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
};

use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::{io::Interest, net::UdpSocket};

use super::socket_health::SocketHealth;
use crate::platform::offload::enable_receive_offload;

/// The size requested for each socket buffer. Linux silently grants less; others refuse.
const BUFFER_BYTES: [usize; 2] = [4 << 20, 1 << 20];

/// Reads and writes a socket option that limits the hops of a datagram.
type HopOption = (fn(&Socket) -> io::Result<u32>, fn(&Socket, u32) -> io::Result<()>);

/// On a dual-stack socket, Linux applies this to IPv4. macOS refuses it, and applies the other.
const TTL: HopOption = (Socket::ttl_v4, Socket::set_ttl_v4);
const HOP_LIMIT: HopOption = (Socket::unicast_hops_v6, Socket::set_unicast_hops_v6);

/// The socket of one side. Callers never see IPv4-mapped addresses.
pub(crate) struct LinkSocket {
    socket: UdpSocket,
    local: SocketAddr,
    offload: Option<UdpSocketState>,
    /// Whether the system may coalesce received datagrams.
    coalesces: bool,
    health: SocketHealth,
}

impl LinkSocket {
    pub(crate) fn bind() -> io::Result<Self> {
        Self::bind_to(0)
    }

    /// Replaces a broken socket. The new socket has the same port if that is free, so that links
    /// and NAT mappings survive.
    pub(super) fn renew(&mut self) -> io::Result<()> {
        let port = self.port();
        // This closes the broken socket, which holds the port.
        *self = Self::bind()?;
        if let Ok(socket) = Self::bind_to(port) {
            *self = socket;
        }
        Ok(())
    }

    pub(super) fn is_broken(&self) -> bool {
        self.health.is_broken()
    }

    fn bind_to(port: u16) -> io::Result<Self> {
        let ipv4_only = |_| std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port));
        let socket = bind_dual_stack(port).or_else(ipv4_only)?;
        socket.set_nonblocking(true)?;
        let options = SockRef::from(&socket);
        // Smaller buffers only cost throughput.
        let _ = BUFFER_BYTES.iter().any(|bytes| options.set_recv_buffer_size(*bytes).is_ok());
        let _ = BUFFER_BYTES.iter().any(|bytes| options.set_send_buffer_size(*bytes).is_ok());
        let local = socket.local_addr()?;
        let offload = probe_offload(local).ok();
        let coalesces = offload.is_some() && enable_receive_offload(&socket);
        let (socket, health) = (UdpSocket::from_std(socket)?, SocketHealth::default());
        Ok(Self { socket, local, offload, coalesces, health })
    }

    pub(crate) fn port(&self) -> u16 {
        self.local.port()
    }

    /// Sends a datagram. A failure counts as packet loss.
    pub(crate) async fn send(&self, to: SocketAddr, bytes: &[u8]) {
        if let Err(error) = self.socket.send_to(bytes, self.destination(to)).await {
            self.health.note_error(&error);
        }
    }

    /// Sends `bytes` as datagrams of `segment_size` bytes, of which the last may be shorter.
    pub(crate) async fn send_batch(&self, to: SocketAddr, bytes: &[u8], segment_size: usize) {
        let segments = bytes.chunks(segment_size.max(1));
        if let Some(offload) = &self.offload
            && (2..=offload.max_gso_segments()).contains(&segments.len())
        {
            let transmit = Transmit {
                destination: self.destination(to),
                ecn: None,
                contents: bytes,
                segment_size: Some(segment_size),
                src_ip: None,
            };
            let send = || offload.try_send((&self.socket).into(), &transmit);
            // Offload fails on some devices, and if the segments need fragmenting.
            match self.socket.async_io(Interest::WRITABLE, send).await {
                Ok(()) => return,
                Err(error) => self.health.note_error(&error),
            }
        }
        for segment in segments {
            self.send(to, segment).await;
        }
    }

    /// Sends a datagram that expires after `ttl` hops, or nothing if the limit cannot be set.
    pub(crate) fn send_with_ttl(&self, to: SocketAddr, bytes: &[u8], ttl: u32) {
        let socket = SockRef::from(&self.socket);
        let options = if to.is_ipv4() { &[TTL, HOP_LIMIT][..] } else { &[HOP_LIMIT] };
        with_hop_limit(&socket, options, ttl, || {
            let _ = socket.send_to(bytes, &self.destination(to).into());
        });
    }

    /// Waits until [`Self::try_receive`] may find something, or the socket breaks. On a socket that
    /// is known to be broken, it waits for ever.
    pub(crate) async fn readable(&self) {
        if self.is_broken() {
            std::future::pending().await
        }
        self.health.readable(&self.socket).await;
    }

    /// Passes each datagram of one batch to `each`, without waiting. Returns false if there was
    /// none. `buffer` must have 64 KiB.
    pub(crate) fn try_receive(
        &self,
        buffer: &mut [u8],
        mut each: impl FnMut(SocketAddr, &[u8]),
    ) -> bool {
        let batch = self.read_batch(buffer);
        self.health.note_read(&batch);
        // Windows also reports here that an earlier datagram did not arrive.
        let Ok((from, length, stride)) = batch else { return false };
        for datagram in buffer[..length].chunks(stride.max(1)) {
            each(SocketAddr::new(from.ip().to_canonical(), from.port()), datagram);
        }
        true
    }

    /// Returns the sender, the length of the batch, and the length of its datagrams.
    fn read_batch(&self, buffer: &mut [u8]) -> io::Result<(SocketAddr, usize, usize)> {
        let Some(offload) = self.offload.as_ref().filter(|_| self.coalesces) else {
            return self.socket.try_recv_from(buffer).map(|(length, from)| (from, length, length));
        };
        let mut meta = [RecvMeta::default()];
        self.socket.try_io(Interest::READABLE, || {
            offload.recv((&self.socket).into(), &mut [IoSliceMut::new(buffer)], &mut meta)
        })?;
        Ok((meta[0].addr, meta[0].len, meta[0].stride))
    }

    fn destination(&self, mut to: SocketAddr) -> SocketAddr {
        if let (SocketAddr::V4(v4), true) = (to, self.local.is_ipv6()) {
            to.set_ip(v4.ip().to_ipv6_mapped().into());
        }
        to
    }
}

/// Calls `send` while the first of `options` that the socket accepts is set to `hops`.
fn with_hop_limit(socket: &Socket, options: &[HopOption], hops: u32, send: impl FnOnce()) {
    for (get, set) in options {
        if let Ok(usual) = get(socket)
            && set(socket, hops).is_ok()
        {
            send();
            let _ = set(socket, usual);
            return;
        }
    }
}

fn bind_dual_stack(port: u16) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
    socket.set_only_v6(false)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    Ok(socket.into())
}

/// Finds the system's offload capabilities on a spare socket. quinn-udp forbids fragmentation on
/// the socket that it probes, and a link does not adapt its datagrams to a small path MTU.
fn probe_offload(local: SocketAddr) -> io::Result<UdpSocketState> {
    let spare = Socket::new(Domain::for_address(local), Type::DGRAM, None)?;
    UdpSocketState::new((&spare).into())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn collect(socket: &LinkSocket, count: usize) -> Vec<(SocketAddr, Vec<u8>)> {
        let (mut buffer, mut all) = (vec![0; 1 << 16], Vec::new());
        while all.len() < count {
            tokio::time::timeout(Duration::from_secs(30), socket.readable()).await.unwrap();
            socket.try_receive(&mut buffer, |from, bytes| all.push((from, bytes.to_vec())));
        }
        assert!(!socket.try_receive(&mut buffer, |_, _| {}));
        all
    }

    fn address(socket: &LinkSocket) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, socket.port()).into()
    }

    #[tokio::test]
    async fn a_batch_arrives_as_its_datagrams_with_and_without_offload() {
        let bytes: Vec<u8> = (0..47 * 1232 + 5).map(|at| (at % 251) as u8).collect();
        for has_offload in [true, false] {
            let (mut sender, receiver) = (LinkSocket::bind().unwrap(), LinkSocket::bind().unwrap());
            sender.offload.take_if(|_| !has_offload);
            sender.send_batch(address(&receiver), &bytes, 1232).await;
            let sent: Vec<_> = bytes.chunks(1232).map(|it| (address(&sender), it.into())).collect();
            assert!(collect(&receiver, 48).await == sent, "offload: {has_offload}");
        }
    }

    #[tokio::test]
    async fn a_short_ttl_applies_to_one_datagram() {
        let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket.set_nonblocking(true).unwrap();
        let (local, usual) = (socket.local_addr().unwrap(), socket.ttl().unwrap());
        let socket = UdpSocket::from_std(socket).unwrap();
        let health = SocketHealth::default();
        let socket = LinkSocket { socket, local, offload: None, coalesces: false, health };
        socket.send_with_ttl(local, b"impossible", 1000);
        socket.send_with_ttl(local, b"short", 3);
        assert_eq!(collect(&socket, 1).await, [(local, b"short".to_vec())]);
        assert_eq!(socket.socket.ttl().unwrap(), usual);
    }

    #[test]
    fn a_socket_that_refuses_a_ttl_gets_a_hop_limit() {
        let socket = Socket::from(bind_dual_stack(0).unwrap());
        let (usual, mut used) = (socket.unicast_hops_v6().unwrap(), None);
        let refused: HopOption = (TTL.0, |_, _| Err(io::ErrorKind::InvalidInput.into()));
        with_hop_limit(&socket, &[refused, HOP_LIMIT], 3, || used = socket.unicast_hops_v6().ok());
        assert_eq!((used, socket.unicast_hops_v6().unwrap()), (Some(3), usual));
    }
}
