//! The relay's metrics, resolved once so that a packet hashes no label.

use prometheus::IntCounter;

use super::options::{RelayMode, RelayOptions};
use crate::telemetry::metrics::{
    Metrics,
    labels::{RELAY_DROP_REASONS, RELAY_TRANSPORTS},
};

/// Why a packet was dropped, in the order of [`RELAY_DROP_REASONS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// It is addressed to something other than the other end of the grant.
    ForbiddenPeer,
    InstanceQuota,
    LinkQuota,
    Malformed,
    /// The sender has no allocation.
    NoAllocation,
    /// The other end has no allocation.
    NoPeer,
    /// One of the ends has no permission, or the channel is not bound.
    NoPermission,
    /// The receiver does not read its stream fast enough.
    QueueFull,
    /// A request beyond its rate limit.
    Rate,
    SendError,
}

/// Returns the number of allocations. It reads the gauges, so that other threads never wait for a
/// batch of packets.
pub(crate) fn allocation_count(metrics: &Metrics) -> usize {
    let of = |transport| metrics.relay_allocations.with_label_values(&[transport]).get();
    usize::try_from(RELAY_TRANSPORTS.map(of).iter().sum::<i64>()).unwrap_or_default()
}

/// The counters of one relay.
#[derive(Debug)]
pub(super) struct TurnCounters {
    metrics: Metrics,
    dropped: [IntCounter; RELAY_DROP_REASONS.len()],
}

impl TurnCounters {
    pub(super) fn new(metrics: Metrics) -> Self {
        let dropped = RELAY_DROP_REASONS.map(|it| metrics.relay_dropped.with_label_values(&[it]));
        Self { metrics, dropped }
    }

    pub(super) fn forwarded(&self, bytes: usize) {
        self.metrics.relay_packets.inc();
        self.metrics.relay_bytes.inc_by(bytes as u64);
    }

    pub(super) fn dropped(&self, reason: DropReason) {
        self.dropped[reason as usize].inc();
    }

    pub(super) fn error(&self, code: u16) {
        self.metrics.relay_errors.with_label_values(&[code.to_string()]).inc();
    }

    pub(super) fn unknown_credential(&self) {
        self.metrics.relay_unknown_credentials.inc();
    }

    pub(super) fn export_limits(&self, options: &RelayOptions) {
        let shown = |limit: u64| match options.mode {
            RelayMode::BuiltIn => i64::try_from(limit).unwrap_or(i64::MAX),
            RelayMode::External | RelayMode::Off => 0,
        };
        self.metrics.relay_allocations_max.set(shown(options.allocations_max as u64));
        let quota = |scope| self.metrics.relay_quota.with_label_values(&[scope]);
        quota("link").set(shown(options.link_bits_per_second / 8));
        quota("instance").set(shown(options.instance_bits_per_second / 8));
    }
}
