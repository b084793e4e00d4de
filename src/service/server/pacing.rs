//! The points at which a session waits for the pacer of [`super::handshakes`]: before each read of
//! a TLS connection up to its first request, and before the first request of protocol 2.
//!
//! A plaintext legacy request is not paced. It needs no cryptography, so serving it costs little
//! more than shedding it, and its client may not retry.

use std::sync::atomic::Ordering;

use tokio::select;

use super::{
    reader::{Read, RequestReader, receive},
    session::Session,
};
use crate::base::{ids::Source, log};

impl Session {
    /// Waits for the pacer before a read, if this is a TLS connection that has not sent a request
    /// yet. Returns false if the connection must close because of overload.
    pub(super) async fn wait_for_turn_to_read(&self) -> bool {
        let is_handshake = self.labels.is_none() && self.connection.stream().is_tls();
        !is_handshake || self.take_step().await
    }

    /// Waits until the first request of protocol 2 may be handled. Returns false if the connection
    /// must close instead: because of overload, an eviction or a stop, or because the client has
    /// given up.
    pub(super) async fn may_begin_v2(&self, reader: &mut RequestReader) -> bool {
        // A TLS connection has already waited for the pacer before reading the request, so it does
        // not wait again.
        let is_admitted = self.connection.stream().is_tls()
            || select! {
                biased;
                _ = self.connection.next_command() => false,
                is_admitted = self.take_step() => is_admitted,
            };
        if is_admitted && self.has_given_up(reader) {
            self.count_shed("gone");
            return false;
        }
        is_admitted
    }

    async fn take_step(&self) -> bool {
        let steps = self.handshake_steps.load(Ordering::Relaxed);
        self.handshake_steps.store(steps.saturating_add(1), Ordering::Relaxed);
        let source = Source::of(self.permit.from());
        let is_admitted = self.server.handshakes.admit_step(source, steps).await;
        if !is_admitted {
            self.count_shed("overload");
        }
        is_admitted
    }

    /// Returns whether the instance is overloaded with handshakes, and the client has closed its
    /// connection without sending LEAVE. A LEAVE must take effect even after a close.
    fn has_given_up(&self, reader: &mut RequestReader) -> bool {
        const LEAVE: &[u8] = b"LEAVE";
        if !self.server.handshakes.is_behind() || !self.connection.stream().is_closed_by_peer() {
            return false;
        }
        // The FIN has arrived, so this reads no more than the socket's buffer holds.
        while let Ok(Read::Bytes(_)) = receive(&self.connection, |bytes| reader.push(bytes)) {}
        !reader.unread().windows(LEAVE.len()).any(|bytes| bytes == LEAVE)
    }

    /// Counts an abandoned handshake if the connection ends before its first request. A connection
    /// that has never asked the pacer for a turn is not counted: it is taken for a health check or
    /// a legacy client, and not for a member that has given up.
    pub(super) fn end_unfinished_handshake(&self) {
        if self.labels.is_none() && self.handshake_steps.load(Ordering::Relaxed) > 0 {
            self.server.handshakes.note_abandoned();
        }
    }

    pub(super) fn count_shed(&self, reason: &str) {
        log::debug!(reason, "handshake shed");
        self.server.metrics.handshakes_shed.with_label_values(&[reason]).inc();
    }
}
