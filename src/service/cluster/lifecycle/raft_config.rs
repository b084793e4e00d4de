//! The openraft configuration, with the reasons for departing from its defaults.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use crate::cluster::{
    error::ClusterError,
    liveness::{lease::LEASE, ticker::LOOK_EVERY},
};

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("a short time")
}

pub(crate) fn config(quorum_loss_probe: Option<Duration>) -> Result<Config, ClusterError> {
    Config {
        cluster_name: "emnetchain".to_owned(),
        // A heartbeat renews the lease as it arrives, so the lease may be shorter than a sync on a
        // busy disk. openraft's election timer is off and `election` decides when to campaign; to
        // openraft the two timeouts only mean how long a successor may take to sync the log in a
        // leadership transfer, and how long a lease holds.
        heartbeat_interval: ms(LOOK_EVERY),
        enable_elect: false,
        // The tick would wake this instance fifty times a second; `heartbeats` replaces it.
        enable_tick: false,
        election_timeout_min: 601,
        election_timeout_max: ms(LEASE),
        // A leader without a quorum pauses its heartbeats and entries. Otherwise the followers that
        // it still reaches would never vote for another candidate.
        quorum_loss_probe_interval: quorum_loss_probe.map(ms),
        enable_pre_vote: Some(true),
        // A restarted leader would campaign at once, before its store is verified.
        enable_leader_restore: Some(false),
        max_payload_entries: 64,
        // openraft counts only entries, so `housekeeping` decides when to take a snapshot and how
        // far to purge.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: 50_000,
        ..Config::default()
    }
    .validate()
    .map_err(ClusterError::raft)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the settings on which the rest of the service relies.
    #[test]
    fn raft_is_set_up_as_the_rest_of_the_service_expects_it() {
        let set = config(Some(Duration::from_millis(1300))).unwrap();
        assert_eq!(set.cluster_name, "emnetchain");
        // Five heartbeats may be lost before a lease is over.
        assert_eq!((set.heartbeat_interval, set.election_timeout_max), (100, 650));
        assert_eq!(set.election_timeout_min, 601);
        assert!(!set.enable_elect && !set.enable_tick, "`election` and `heartbeats` do that");
        assert_eq!((set.enable_pre_vote, set.enable_leader_restore), (Some(true), Some(false)));
        assert_eq!(set.quorum_loss_probe_interval, Some(1300));
        assert_eq!(set.snapshot_policy, SnapshotPolicy::Never, "`housekeeping` decides");
        assert_eq!(set.max_in_snapshot_log_to_keep, u64::MAX, "`housekeeping` purges");
        assert_eq!((set.max_payload_entries, set.replication_lag_threshold), (64, 50_000));
        assert_eq!(config(None).unwrap().quorum_loss_probe_interval, None);
    }
}
