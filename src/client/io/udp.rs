//! A node's UDP socket. It is dual-stack where the system allows that, so the node can choose its
//! address family after DNS has answered, and change it, without changing ports.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
};

use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

/// The socket of one side. Callers never see IPv4-mapped addresses.
pub(crate) struct LinkSocket {
    socket: UdpSocket,
    local: SocketAddr,
}

impl LinkSocket {
    pub(crate) fn bind() -> io::Result<Self> {
        let ipv4_only = |_| std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0));
        let socket = bind_dual_stack().or_else(ipv4_only)?;
        socket.set_nonblocking(true)?;
        Ok(Self { local: socket.local_addr()?, socket: UdpSocket::from_std(socket)? })
    }

    pub(crate) fn port(&self) -> u16 {
        self.local.port()
    }

    /// Sends a datagram. A failure counts as packet loss.
    pub(crate) async fn send(&self, mut to: SocketAddr, bytes: &[u8]) {
        if let (SocketAddr::V4(v4), true) = (to, self.local.is_ipv6()) {
            to.set_ip(v4.ip().to_ipv6_mapped().into());
        }
        let _ = self.socket.send_to(bytes, to).await;
    }

    pub(crate) async fn receive<'a>(&self, buffer: &'a mut [u8]) -> (SocketAddr, &'a [u8]) {
        loop {
            if let Ok((count, from)) = self.socket.recv_from(buffer).await {
                return (SocketAddr::new(from.ip().to_canonical(), from.port()), &buffer[..count]);
            }
            // Windows reports here that an earlier datagram did not arrive.
            tokio::task::yield_now().await;
        }
    }
}

fn bind_dual_stack() -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
    socket.set_only_v6(false)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into())?;
    Ok(socket.into())
}
