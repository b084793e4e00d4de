//! Notices that the system has broken a UDP socket for good, as iOS does while an app is suspended.
//! Such a socket may always be readable, so its owner must stop waiting for it.

use std::{
    io::{self, ErrorKind},
    sync::atomic::{AtomicU32, Ordering},
};

use tokio::{io::Interest, net::UdpSocket};

/// The failed reads in a row after which a socket counts as broken, whatever the error.
const FAILED_READS_MAX: u32 = 64;

#[derive(Default)]
pub(super) struct SocketHealth {
    failed_reads: AtomicU32,
}

impl SocketHealth {
    pub(super) fn is_broken(&self) -> bool {
        self.failed_reads.load(Ordering::Relaxed) >= FAILED_READS_MAX
    }

    /// Waits until a read may succeed, or the socket is broken.
    pub(super) async fn readable(&self, socket: &UdpSocket) {
        // This fails only while the runtime shuts down.
        if socket.ready(Interest::READABLE).await.is_ok_and(|it| it.is_read_closed()) {
            self.failed_reads.store(FAILED_READS_MAX, Ordering::Relaxed);
        }
        // Waiting for readiness does not yield by itself, so a flood would starve other tasks.
        tokio::task::coop::consume_budget().await;
    }

    pub(super) fn note_read<T>(&self, result: &io::Result<T>) {
        match result {
            _ if self.is_broken() => {}
            Err(error) if error.kind() != ErrorKind::WouldBlock => {
                self.failed_reads.fetch_add(1, Ordering::Relaxed);
                self.note_error(error);
            }
            Ok(_) | Err(_) => self.failed_reads.store(0, Ordering::Relaxed),
        }
    }

    /// Most errors, such as a full buffer or a route that is briefly gone, only lose a datagram.
    pub(super) fn note_error(&self, error: &io::Error) {
        use ErrorKind::{BrokenPipe, ConnectionAborted, NotConnected};
        if matches!(error.kind(), BrokenPipe | ConnectionAborted | NotConnected) {
            self.failed_reads.store(FAILED_READS_MAX, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_failure_breaks_a_socket() {
        let failure = |kind: ErrorKind| io::Result::<()>::Err(kind.into());
        let health = SocketHealth::default();
        for pause in [Ok(()), failure(ErrorKind::WouldBlock), Ok(())] {
            health.note_read(&pause);
            health.note_error(&ErrorKind::NetworkUnreachable.into());
            (1..FAILED_READS_MAX).for_each(|_| health.note_read(&failure(ErrorKind::Other)));
            assert!(!health.is_broken());
        }
        health.note_read(&failure(ErrorKind::Other));
        health.note_read(&failure(ErrorKind::WouldBlock));
        assert!(health.is_broken());

        let health = SocketHealth::default();
        health.note_read(&failure(ErrorKind::NotConnected));
        assert!(health.is_broken());
    }
}
