//! Socket options and calls that differ between systems: TCP keepalive and timeouts, the
//! unacknowledged byte count, batched UDP sends and the classification of accept errors.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use quinn_udp::UdpSocketState;
use socket2::{Socket, TcpKeepalive};
use tokio::net::{TcpListener, UdpSocket};

/// Unanswered keepalive probes after which a connection is broken.
const KEEPALIVE_PROBES: u32 = 3;

/// Counts the bytes written to a connection that the far kernel has not acknowledged. Our own FIN
/// counts as one while it is under way.
///
/// A half-closed client may be alive and reading, or its process may be gone. Only the far kernel
/// knows: it acknowledges bytes that a process can still read, and answers bytes for a closed
/// socket with a reset.
///
/// Returns `None` on Windows and the BSDs, which do not tell: there, an answer to a half-closed
/// client counts as taken once it was sent.
///
/// # Errors
/// If the descriptor is not a connected TCP socket.
pub fn unacknowledged(socket: &Socket) -> io::Result<Option<usize>> {
    system::unacknowledged(socket)
}

/// Returns how long ago the kernel last received data on a connection, whether or not this process
/// was running. Zero on systems other than Linux, and if the kernel does not say.
pub fn time_since_last_data(socket: &Socket) -> Duration {
    #[cfg(target_os = "linux")]
    return linux::time_since_last_data(socket);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = socket;
        Duration::ZERO
    }
}

/// Returns whether the peer's FIN or reset has arrived, even behind unread bytes. False on systems
/// other than Linux, and if the kernel does not say.
pub fn is_closed_by_peer(socket: &Socket) -> bool {
    #[cfg(target_os = "linux")]
    return linux::is_closed_by_peer(socket);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = socket;
        false
    }
}

/// Whether a batch of datagrams that is not full has emptied the socket; elsewhere a batch is one
/// datagram, however many wait.
pub const SHORT_BATCH_EMPTIES: bool = cfg!(target_os = "linux");

/// Sends with `MSG_MORE`, so that a FIN right after the bytes shares their packet. Systems other
/// than Linux send immediately.
///
/// # Errors
/// As send(2).
pub fn send_held(socket: &Socket, bytes: &[u8]) -> io::Result<usize> {
    #[cfg(target_os = "linux")]
    return socket.send_with_flags(bytes, libc::MSG_MORE | libc::MSG_NOSIGNAL);
    #[cfg(not(target_os = "linux"))]
    return socket.send(bytes);
}

/// Enlarges the buffers of an established connection, as far as the system allows.
pub fn enlarge_buffers(socket: &Socket, bytes: usize) {
    // A connection works with the buffers that it has.
    let _ = socket.set_send_buffer_size(bytes);
    let _ = socket.set_recv_buffer_size(bytes);
    #[cfg(target_os = "linux")]
    linux::raise_window_clamp(socket, bytes);
}

/// Has the kernel hold back each new connection until its first bytes arrive, for about `timeout`
/// at most (`TCP_DEFER_ACCEPT`). Systems other than Linux hand it over at once.
pub fn defer_accept(listener: &TcpListener, timeout: Duration) {
    #[cfg(target_os = "linux")]
    {
        let seconds = libc::c_int::try_from(timeout.as_secs()).unwrap_or(libc::c_int::MAX);
        super::fragments::set_option(listener, libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, seconds);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (listener, timeout);
}

/// Limits the bytes that wait unsent in the kernel (`TCP_NOTSENT_LOWAT`), so that a blocked write
/// resumes soon after the peer has read. Linux otherwise buffers megabytes, and waits until a third
/// of them are gone. Bytes in flight do not count, so the throughput is unchanged.
pub fn limit_unsent(socket: &Socket, bytes: u32) {
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(bytes);
    #[cfg(not(target_os = "linux"))]
    let _ = (socket, bytes);
}

/// Returns whether a connection holds more unsent bytes than it should. A write alone does not
/// tell: despite [`limit_unsent`], Linux appends up to 64 KiB to the last unsent segment. After
/// true, the kernel signals when the socket is writable again. False on systems other than Linux.
pub fn is_backlogged(socket: &Socket) -> bool {
    #[cfg(target_os = "linux")]
    return linux::is_backlogged(socket);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = socket;
        false
    }
}

/// Enables TCP keepalive: three probes at `interval`, after `idle`. Windows before 10 sends ten.
///
/// Sent bytes may stay unacknowledged for equally long, `idle` plus three intervals. Linux applies
/// that timeout (`TCP_USER_TIMEOUT`) in place of the count of probes, so a shorter one would end
/// the connection at the first lost probe. Other systems keep their own timeout for sent bytes: ten
/// seconds on Windows, some minutes on macOS.
///
/// # Errors
/// If the option cannot be set.
pub fn keep_alive(socket: &Socket, idle: Duration, interval: Duration) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(idle).with_interval(interval);
    match socket.set_tcp_keepalive(&keepalive.clone().with_retries(KEEPALIVE_PROBES)) {
        Err(_) if cfg!(windows) => socket.set_tcp_keepalive(&keepalive)?,
        set => set?,
    }
    system::give_up_after(socket, idle + interval * KEEPALIVE_PROBES)
}

/// Lets a listener bind while connections of an earlier process end. Windows permits that always;
/// its option of this name would let another program take the port over.
///
/// # Errors
/// If the option cannot be set.
pub fn reuse_address(socket: &Socket) -> io::Result<()> {
    if cfg!(windows) { Ok(()) } else { socket.set_reuse_address(true) }
}

/// Enables reporting of each datagram's destination address. Returns `None` on Windows before 10
/// and on Wine. The system then chooses the source address of an answer, which may be the wrong one
/// on a multi-homed host. Datagrams may still be fragmented.
///
/// # Errors
/// If the option cannot be set.
pub fn packet_info(socket: &UdpSocket) -> io::Result<Option<UdpSocketState>> {
    /// `WSAENOPROTOOPT`, `WSAEOPNOTSUPP`.
    const UNKNOWN: [i32; 2] = [10042, 10045];
    let is_unknown = |error: &io::Error| {
        error.kind() == io::ErrorKind::Unsupported
            || error.raw_os_error().is_some_and(|code| UNKNOWN.contains(&code))
    };
    let state = UdpSocketState::new(socket.into());
    super::fragments::allow_fragmentation(socket);
    #[cfg(target_os = "linux")]
    linux::disable_extra_cmsgs(socket);
    match state {
        Err(error) if cfg!(windows) && is_unknown(&error) => Ok(None),
        state => state.map(Some),
    }
}

/// Sends datagrams in one system call, from `source` if given, and returns how many of the first
/// ones were sent. Sends none on systems other than Linux.
///
/// # Errors
/// As send(2) of the first datagram.
pub fn send_together(
    socket: &UdpSocket,
    source: Option<IpAddr>,
    datagrams: &[(SocketAddr, &[u8])],
) -> io::Result<usize> {
    #[cfg(target_os = "linux")]
    return linux::send_together(socket, source, datagrams);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = (socket, source, datagrams);
        Ok(0)
    }
}

/// The meaning of a failed accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptFailure {
    /// That connection is gone; the next one may be fine.
    Connection,
    /// The listener itself is broken.
    Listener,
    /// The system is short of descriptors or memory, or its network is down.
    Shortage,
}

/// Classifies an accept error.
pub fn accept_failure(error: &io::Error) -> AcceptFailure {
    match error.raw_os_error() {
        Some(code) if system::CONNECTION_FAILURES.contains(&code) => AcceptFailure::Connection,
        Some(code) if system::LISTENER_FAILURES.contains(&code) => AcceptFailure::Listener,
        Some(_) | None => AcceptFailure::Shortage,
    }
}

#[cfg(unix)]
mod system {
    use std::{io, time::Duration};

    use socket2::Socket;

    /// accept(2): a connection that broke before it was accepted reports its own error. On a
    /// stream socket, `EOPNOTSUPP` can only be such an error.
    pub(super) const CONNECTION_FAILURES: [i32; 6] = [
        libc::ECONNABORTED,
        libc::ECONNRESET,
        libc::EPROTO,
        libc::EPERM,
        libc::EINTR,
        libc::EOPNOTSUPP,
    ];

    pub(super) const LISTENER_FAILURES: [i32; 4] =
        [libc::EBADF, libc::EFAULT, libc::EINVAL, libc::ENOTSOCK];

    pub(super) fn unacknowledged(socket: &Socket) -> io::Result<Option<usize>> {
        #[cfg(target_os = "linux")]
        return super::linux::unacknowledged(socket).map(Some);
        #[cfg(target_vendor = "apple")]
        return super::apple::unacknowledged(socket).map(Some);
        #[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
        return socket.peer_addr().map(|_| None);
    }

    pub(super) fn give_up_after(socket: &Socket, timeout: Duration) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        return socket.set_tcp_user_timeout(Some(timeout));
        #[cfg(not(target_os = "linux"))]
        {
            let _ = (socket, timeout);
            Ok(())
        }
    }
}

#[cfg(windows)]
mod system {
    use std::{io, time::Duration};

    use socket2::Socket;

    /// `WSAEINTR`, `WSAEACCES`, `WSAECONNABORTED`, `WSAECONNRESET`.
    pub(super) const CONNECTION_FAILURES: [i32; 4] = [10004, 10013, 10053, 10054];

    /// `WSAEBADF`, `WSAEFAULT`, `WSAEINVAL`, `WSAENOTSOCK`, `WSAEOPNOTSUPP`, `WSANOTINITIALISED`.
    pub(super) const LISTENER_FAILURES: [i32; 6] = [10009, 10014, 10022, 10038, 10045, 10093];

    pub(super) fn unacknowledged(socket: &Socket) -> io::Result<Option<usize>> {
        socket.peer_addr().map(|_| None)
    }

    #[expect(clippy::unnecessary_wraps, reason = "other systems may refuse it")]
    pub(super) fn give_up_after(_socket: &Socket, _timeout: Duration) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(target_os = "linux")]
mod linux {
    #![expect(unsafe_code, reason = "these calls have no sound wrapper that we know")]

    use std::{
        io, mem,
        net::{IpAddr, SocketAddr},
        os::fd::AsRawFd as _,
        ptr,
    };

    use socket2::{SockAddr, Socket};
    use tokio::net::UdpSocket;

    /// A control message as cmsg(3) lays it out: behind a header, aligned as the header is.
    #[repr(C)]
    struct Control<T> {
        header: libc::cmsghdr,
        value: T,
    }

    impl<T> Control<T> {
        fn new(level: libc::c_int, kind: libc::c_int, value: T) -> Self {
            // SAFETY: a header is made of integers, for which zero is a value.
            let mut header: libc::cmsghdr = unsafe { mem::zeroed() };
            header.cmsg_len = (mem::offset_of!(Self, value) + size_of::<T>()) as _;
            header.cmsg_level = level;
            header.cmsg_type = kind;
            Self { header, value }
        }
    }

    pub(super) fn send_together(
        socket: &UdpSocket,
        source: Option<IpAddr>,
        datagrams: &[(SocketAddr, &[u8])],
    ) -> io::Result<usize> {
        let (mut four, mut six);
        let (control, control_bytes) = match source {
            None => (ptr::null_mut(), 0),
            Some(IpAddr::V4(ip)) => {
                let ipi_spec_dst = libc::in_addr { s_addr: u32::from_ne_bytes(ip.octets()) };
                let ipi_addr = libc::in_addr { s_addr: 0 };
                let info = libc::in_pktinfo { ipi_ifindex: 0, ipi_spec_dst, ipi_addr };
                four = Control::new(libc::IPPROTO_IP, libc::IP_PKTINFO, info);
                ((&raw mut four).cast(), size_of_val(&four))
            }
            Some(IpAddr::V6(ip)) => {
                let ipi6_addr = libc::in6_addr { s6_addr: ip.octets() };
                let info = libc::in6_pktinfo { ipi6_ifindex: 0, ipi6_addr };
                six = Control::new(libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, info);
                ((&raw mut six).cast(), size_of_val(&six))
            }
        };
        let part = |(to, bytes): &(SocketAddr, &[u8])| {
            let (iov_base, iov_len) = (bytes.as_ptr().cast_mut().cast(), bytes.len());
            (SockAddr::from(*to), libc::iovec { iov_base, iov_len })
        };
        let mut parts: Vec<_> = datagrams.iter().map(part).collect();
        let message = |(to, bytes): &mut (SockAddr, libc::iovec)| {
            // SAFETY: a message is made of integers and pointers, for which zero is a value.
            let mut message: libc::mmsghdr = unsafe { mem::zeroed() };
            let header = &mut message.msg_hdr;
            header.msg_name = to.as_ptr().cast_mut().cast();
            header.msg_namelen = to.len();
            header.msg_iov = bytes;
            header.msg_iovlen = 1;
            header.msg_control = control;
            header.msg_controllen = control_bytes as _;
            message
        };
        let mut messages: Vec<_> = parts.iter_mut().map(message).collect();
        let count = libc::c_uint::try_from(messages.len()).unwrap_or(libc::c_uint::MAX);
        // SAFETY: the descriptor is open for as long as `socket` is borrowed. There are `count`
        // messages; what they point to (`parts`, `datagrams`, `four` or `six`) outlives the call,
        // which writes to the messages alone.
        let sent = unsafe { libc::sendmmsg(socket.as_raw_fd(), messages.as_mut_ptr(), count, 0) };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
    }

    /// Disables the control messages that quinn-udp enables besides the address. If one socket
    /// wants timestamps, the kernel reads its clock for every packet of the host.
    pub(super) fn disable_extra_cmsgs(socket: &UdpSocket) {
        for (level, option) in [
            (libc::SOL_SOCKET, libc::SO_TIMESTAMPNS),
            (libc::IPPROTO_IP, libc::IP_RECVTOS),
            (libc::IPPROTO_IPV6, libc::IPV6_RECVTCLASS),
        ] {
            // An option that the socket refuses is not on.
            crate::platform::fragments::set_option(socket, level, option, 0);
        }
    }

    /// Linux keeps the receive window within the buffer that the connection began with.
    pub(super) fn raise_window_clamp(socket: &Socket, bytes: usize) {
        let bytes = libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX);
        let (value, length) = ((&raw const bytes).cast(), size_of_val(&bytes) as libc::socklen_t);
        let (descriptor, level) = (socket.as_raw_fd(), libc::IPPROTO_TCP);
        // SAFETY: the descriptor is open for as long as `socket` is borrowed, and the call reads
        // one int, whose size is told.
        unsafe { libc::setsockopt(descriptor, level, libc::TCP_WINDOW_CLAMP, value, length) };
    }

    pub(super) fn unacknowledged(socket: &Socket) -> io::Result<usize> {
        let mut bytes: libc::c_int = 0;
        // SAFETY: the descriptor is open for as long as `socket` is borrowed, and SIOCOUTQ (the
        // same number as TIOCOUTQ) writes one int to the pointer that follows, which is ours alone.
        let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
        if result == -1 {
            return Err(io::Error::last_os_error());
        }
        Ok(usize::try_from(bytes).expect("the kernel counts from zero"))
    }

    pub(super) fn time_since_last_data(socket: &Socket) -> std::time::Duration {
        std::time::Duration::from_millis(tcp_info(socket).tcpi_last_data_recv.into())
    }

    pub(super) fn is_closed_by_peer(socket: &Socket) -> bool {
        const TCP_CLOSE: u8 = 7;
        const TCP_CLOSE_WAIT: u8 = 8;
        matches!(tcp_info(socket).tcpi_state, TCP_CLOSE | TCP_CLOSE_WAIT)
    }

    pub(super) fn is_backlogged(socket: &Socket) -> bool {
        let mut entry = libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLOUT, revents: 0 };
        // SAFETY: the call reads and writes the one entry that it is given, and does not wait.
        unsafe { libc::poll(&raw mut entry, 1, 0) == 0 }
    }

    fn tcp_info(socket: &Socket) -> libc::tcp_info {
        // SAFETY: the struct has only integers, for which zero is valid.
        let mut info: libc::tcp_info = unsafe { mem::zeroed() };
        let (value, mut length) = ((&raw mut info).cast(), size_of_val(&info) as libc::socklen_t);
        let (descriptor, level) = (socket.as_raw_fd(), libc::IPPROTO_TCP);
        // SAFETY: the descriptor is open for as long as `socket` is borrowed, and the call writes
        // at most `length` bytes to `info`. If it fails, the zeros stay.
        unsafe { libc::getsockopt(descriptor, level, libc::TCP_INFO, value, &raw mut length) };
        info
    }
}

#[cfg(target_vendor = "apple")]
mod apple {
    #![expect(unsafe_code, reason = "SO_NWRITE has no safe wrapper among our dependencies")]

    use std::{io, os::fd::AsRawFd as _};

    use socket2::Socket;

    pub(super) fn unacknowledged(socket: &Socket) -> io::Result<usize> {
        let mut bytes: libc::c_int = 0;
        let mut length = size_of_val(&bytes) as libc::socklen_t;
        // SAFETY: the descriptor is open for as long as `socket` is borrowed, and SO_NWRITE writes
        // one int, whose size is told, to the pointer, which is ours alone.
        let result = unsafe {
            libc::getsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_NWRITE,
                (&raw mut bytes).cast(),
                &raw mut length,
            )
        };
        if result == -1 {
            return Err(io::Error::last_os_error());
        }
        Ok(usize::try_from(bytes).expect("the kernel counts from zero"))
    }
}

/// Returns the times that [`keep_alive`] gave a socket: the idle time, the interval and the timeout
/// for sent bytes. `None` where the system does not tell.
#[cfg(any(test, feature = "test-util"))]
pub fn times_of(socket: &Socket) -> io::Result<Option<[Duration; 3]>> {
    #[cfg(target_os = "linux")]
    {
        let given_up = socket.tcp_user_timeout()?.unwrap_or_default();
        Ok(Some([socket.tcp_keepalive_time()?, socket.tcp_keepalive_interval()?, given_up]))
    }
    #[cfg(not(target_os = "linux"))]
    socket.keepalive().map(|_| None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn counts_unacknowledged_bytes_when_the_receiver_is_full() {
        use std::{io::Write as _, net};

        use socket2::SockRef;

        let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut near = net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let _far = listener.accept().unwrap();
        assert_eq!(unacknowledged(&SockRef::from(&near)).unwrap(), Some(0));
        near.set_nonblocking(true).unwrap();
        while near.write(&[0; 65536]).is_ok() {}
        assert!(unacknowledged(&SockRef::from(&near)).unwrap() > Some(0));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_connection_survives_two_lost_keepalives_but_not_three() {
        use std::{net, thread::sleep};

        use socket2::{SockFilter, SockRef};

        let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let second = Duration::from_secs(1);
        let [(healed, its_peer), (mut cut_off, _its_peer)] = [(); 2].map(|()| {
            let near = net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let far = listener.accept().unwrap().0;
            let drop_all = SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0);
            SockRef::from(&far).attach_filter(&[drop_all]).unwrap();
            keep_alive(&SockRef::from(&near), second, second).unwrap();
            (near, far)
        });
        // The first probe leaves after 1 s, the second after 2 s, and the third after 3 s.
        sleep(second * 9 / 4);
        SockRef::from(&its_peer).detach_filter().unwrap();
        cut_off.set_read_timeout(Some(30 * second)).unwrap();
        let error = io::Read::read(&mut cut_off, &mut [0]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(healed.take_error().unwrap().is_none());
    }

    #[cfg(unix)]
    #[test]
    fn counting_unacknowledged_bytes_fails_for_a_non_socket() {
        use socket2::SockRef;

        let none = std::fs::File::open("/dev/null").unwrap();
        assert!(unacknowledged(&SockRef::from(&none)).is_err());
    }

    #[test]
    fn only_a_broken_listener_ends_the_loop() {
        let of = |code| accept_failure(&io::Error::from_raw_os_error(code));
        for code in system::CONNECTION_FAILURES {
            assert_eq!(of(code), AcceptFailure::Connection, "{code}");
        }
        for code in system::LISTENER_FAILURES {
            assert_eq!(of(code), AcceptFailure::Listener, "{code}");
        }
        #[cfg(unix)]
        for code in [libc::EOPNOTSUPP, libc::ENETDOWN, libc::ENOPROTOOPT, libc::EHOSTUNREACH] {
            assert_ne!(of(code), AcceptFailure::Listener, "accept(2) says to retry {code}");
        }
        // Out of descriptors, of this process and of the system, and of memory.
        let short = if cfg!(windows) { [10024, 10055, 14] } else { [24, 23, 12] };
        for code in short {
            assert_eq!(of(code), AcceptFailure::Shortage, "{code}");
        }
    }
}
