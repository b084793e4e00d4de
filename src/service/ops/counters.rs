//! Updates the counters and histograms for the registry events that applied log entries produce.

use crate::{
    base::clock,
    registry::{Asked, DepartureCause, Ended, EventKind, Forgotten, LinkedBy, RegistryEvent},
    telemetry::metrics::Metrics,
};

/// Records `events` in the metrics.
pub fn count(events: &[RegistryEvent], metrics: &Metrics) {
    let seconds = |ms: u64| ms as f64 / 1000.0;
    let expired = |what: &str| metrics.expired.with_label_values(&[what]).inc();
    let evicted = |what: &str| metrics.made_room.with_label_values(&[what]).inc();
    let repairs = |end: &str| metrics.repairs.with_label_values(&[end]).inc();
    for event in events {
        match event.what {
            EventKind::Ended(Ended::Expired(Asked::Connect)) => expired("ask"),
            EventKind::Ended(Ended::Expired(Asked::Reconnect)) => {
                expired("repair");
                repairs("expired");
            }
            EventKind::Forgotten(Forgotten::Answer) => expired("answer"),
            EventKind::Forgotten(Forgotten::Client) => expired("client"),
            EventKind::Forgotten(Forgotten::Peer) => expired("peer"),
            EventKind::Forgotten(Forgotten::State) => expired("state"),
            EventKind::Linked { by, waited_ms } => {
                metrics.links.with_label_values(&[by.as_str()]).inc();
                metrics.link_seconds.observe(seconds(waited_ms));
                if by != LinkedBy::Join {
                    repairs("linked");
                    metrics.repair_seconds.observe(seconds(waited_ms));
                }
            }
            EventKind::Paired { waited_ms } => {
                repairs("paired");
                metrics.repair_seconds.observe(seconds(waited_ms));
            }
            EventKind::CutOff { clients, .. } => metrics.clients_cut_off.inc_by(clients),
            EventKind::Returned { clients } => metrics.clients_returned.inc_by(clients),
            EventKind::Ended(Ended::Superseded) => metrics.superseded.inc(),
            EventKind::Ended(Ended::MadeRoom) => evicted("wait"),
            EventKind::MadeRoom(Forgotten::Answer) => evicted("answer"),
            EventKind::MadeRoom(Forgotten::Client)
            | EventKind::TakenOut(DepartureCause::Evicted { .. }) => {
                evicted("client");
            }
            EventKind::MadeRoom(Forgotten::Peer) => evicted("peer"),
            EventKind::MadeRoom(Forgotten::State) => evicted("state"),
            EventKind::TakenOut(_) => metrics.taken_out.inc(),
            // Sessions count their own rejections; the other events have no metric.
            EventKind::Asked(_)
            | EventKind::CameBack
            | EventKind::CountsAsFirst
            | EventKind::Detached
            | EventKind::Ended(Ended::HungUp)
            | EventKind::Joined
            | EventKind::Parted
            | EventKind::Refused(_) => {}
        }
    }
}

/// Sets `emnetchain_build_info` and `emnetchain_start_time_seconds`.
pub fn set_build_info(metrics: &Metrics) {
    let profile = if cfg!(debug_assertions) { "debug" } else { "release" };
    let platform = format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS);
    metrics.build_info.with_label_values(&[env!("CARGO_PKG_VERSION"), profile, &platform]).set(1);
    metrics.start_time.set(clock::unix_milliseconds() as f64 / 1000.0);
}
