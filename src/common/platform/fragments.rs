//! Lets the system fragment UDP datagrams that exceed the path MTU, which quinn-udp forbids.
//!
//! The relay adds its header to packets that fill the smallest IPv6 MTU, and cannot ask their
//! sender for smaller ones.

#![expect(unsafe_code, reason = "no safe wrapper among our dependencies has these options")]

use std::ffi::c_int;

use tokio::net::UdpSocket;

/// Restores the system's default. An option that the socket refuses is one of the other address
/// family, and was not set.
pub(super) fn allow_fragmentation(socket: &UdpSocket) {
    for (level, option, value) in OPTIONS {
        set_option(socket, *level, *option, *value);
    }
}

#[cfg(target_os = "linux")]
const OPTIONS: &[(c_int, c_int, c_int)] = &[
    (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_WANT),
    (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_WANT),
    (libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG, 0),
];

#[cfg(all(unix, not(target_os = "linux")))]
const OPTIONS: &[(c_int, c_int, c_int)] = &[
    #[cfg(any(target_vendor = "apple", target_os = "freebsd"))]
    (libc::IPPROTO_IP, libc::IP_DONTFRAG, 0),
    (libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG, 0),
];

/// `IP_DONTFRAGMENT` of `IPPROTO_IP`, and `IPV6_DONTFRAG` of `IPPROTO_IPV6`.
#[cfg(windows)]
const OPTIONS: &[(c_int, c_int, c_int)] = &[(0, 14, 0), (41, 14, 0)];

#[cfg(unix)]
pub(super) fn set_option(
    socket: &impl std::os::fd::AsRawFd,
    level: c_int,
    option: c_int,
    value: c_int,
) {
    let length = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the descriptor is open for as long as `socket` is borrowed, and the call reads one
    // int, whose size is told.
    unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), length)
    };
}

#[cfg(windows)]
fn set_option(socket: &UdpSocket, level: c_int, option: c_int, value: c_int) {
    use std::os::windows::io::AsRawSocket as _;

    #[link(name = "ws2_32")]
    unsafe extern "system" {
        fn setsockopt(socket: usize, level: c_int, name: c_int, at: *const u8, len: c_int)
        -> c_int;
    }
    let (handle, length) = (socket.as_raw_socket() as usize, size_of_val(&value) as c_int);
    // SAFETY: the socket is open for as long as it is borrowed, and the call reads one int, whose
    // size is told.
    unsafe { setsockopt(handle, level, option, (&raw const value).cast(), length) };
}
