//! UDP receive offload (GRO). quinn-udp enables it only together with options that forbid
//! fragmentation.

use std::net::UdpSocket;

/// Lets the system coalesce datagrams that `socket` receives, and returns whether it will.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "no safe wrapper sets UDP_GRO alone")]
pub fn enable_receive_offload(socket: &UdpSocket) -> bool {
    use std::os::fd::AsRawFd as _;

    let on: libc::c_int = 1;
    let (value, length) = ((&raw const on).cast(), size_of_val(&on) as libc::socklen_t);
    // SAFETY: the descriptor is open, and `value` points to `length` bytes that outlive the call.
    unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_UDP, libc::UDP_GRO, value, length) == 0
    }
}

/// Returns false: only Linux coalesces datagrams reliably.
#[cfg(not(target_os = "linux"))]
pub fn enable_receive_offload(_: &UdpSocket) -> bool {
    false
}
