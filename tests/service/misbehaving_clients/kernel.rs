//! Helpers that ask the kernel about the service's resource usage and connections.

use std::{
    fs,
    net::{IpAddr, SocketAddr, TcpStream},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use emnetchain_common::{base::clock, platform::process::raise_descriptor_limit};

use crate::support::{Service, cpu_time, eventually};

/// Waits until the service has accepted every connection to this server, and read every byte that
/// was sent on them.
pub(super) fn expect_read(server: SocketAddr) {
    let server = in_hex(server);
    eventually("the service reads what it was sent", || {
        let table = fs::read_to_string("/proc/net/tcp").unwrap();
        // A line is `number: local remote state unsent:unread …`. For a listener, `unread` counts
        // the connections that have not been accepted yet.
        let all_read = table.lines().all(|line| {
            let mut words = line.split_whitespace().skip(1);
            words.next() != Some(&server) || words.nth(2).unwrap().ends_with(":00000000")
        });
        all_read.then_some(())
    });
}

/// A socket as `/proc/net/tcp` spells it.
fn in_hex(socket: SocketAddr) -> String {
    let IpAddr::V4(ip) = socket.ip() else { panic!("{socket} is not IPv4") };
    format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), socket.port())
}

/// Returns whether the service has closed or reset the connection. Consumes no data.
pub(super) fn has_ended(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    let ended = match stream.peek(&mut [0]) {
        Ok(count) => count == 0,
        Err(error) => error.kind() != std::io::ErrorKind::WouldBlock,
    };
    stream.set_nonblocking(false).unwrap();
    ended
}

/// Serialises the tests that open many connections, because they share this process's descriptors
/// and would distort each other's measurements. Also raises the open file limit, because these
/// tests need more than the 1,024 descriptors of a login shell.
pub(super) fn crowd_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    raise_descriptor_limit().unwrap();
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Measures the service's memory growth and CPU time since [`Cost::begin`].
pub(super) struct Cost {
    began: std::time::Instant,
    resident_kib: u64,
    cpu: Duration,
}

impl Cost {
    pub(super) fn begin(service: &Service) -> Self {
        let (resident_kib, cpu) = (service.resident_kib(), cpu_time(service.pid()));
        Self { began: clock::now(), resident_kib, cpu }
    }

    /// Prints the measurements, and asserts that resident memory grew by at most `kib_max`.
    pub(super) fn expect_kib(&self, service: &Service, what: &str, kib_max: u64) {
        let grown = service.resident_kib().saturating_sub(self.resident_kib);
        let (cpu, took) = (self.cpu(service), clock::now() - self.began);
        println!("{what}: {grown} KiB more resident memory, {cpu:?} of the processor in {took:?}");
        assert!(grown <= kib_max, "{what}: {grown} KiB more resident memory");
    }

    /// Returns the CPU time that the service has used since [`Cost::begin`].
    pub(super) fn cpu(&self, service: &Service) -> Duration {
        cpu_time(service.pid()) - self.cpu
    }
}
