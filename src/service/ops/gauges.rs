//! Sets the gauges: those of the registry and raft at scrape time, and those of the disk from a
//! background task, so that a stalled disk cannot block a scrape.

use std::{collections::BTreeMap, path::Path, time::Duration};

use tokio::time::sleep;

use crate::{
    base::{ids::InstanceId, limits::CHAIN_LABELS_MAX, log},
    cluster::{Cluster, ClusterStatus},
    platform::disk,
    registry::{Census, RoomCounts},
    storage::ImageProgress,
    telemetry::{
        logging,
        metrics::{Metrics, show},
    },
};

/// How often free disk space is measured.
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The label for the sum of the rooms of pools, and of all chains that are too small for their own.
const OTHER_CHAINS: &str = "_other";

/// Sets the gauges that are derived from the registry and from raft.
/// Without `names_chains`, all chains are summed under one label.
pub(super) fn refresh(
    cluster: &Cluster,
    image: &ImageProgress,
    metrics: &Metrics,
    names_chains: bool,
) {
    // One read, so that all gauges describe the same log entry.
    let (totals, counts, census, policy) = cluster.view().read(|registry| {
        let (rooms, room_bytes) = registry.room_totals();
        metrics.abandoned.set(signed(registry.abandoned_clients()));
        metrics.members_awaited.set(signed(registry.awaited_members()));
        metrics.members_away.set(signed(registry.away_members()));
        metrics.rooms.set(signed(rooms));
        metrics.room_bytes.set(signed(room_bytes));
        metrics.kept_state_bytes.set(signed(registry.kept_state_bytes()));
        metrics.offered_rooms.set(signed(registry.offered_rooms()));
        metrics.replaced_nodes.set(signed(registry.replaced_nodes()));
        let census = registry.census(if names_chains { CHAIN_LABELS_MAX } else { 0 });
        (registry.totals(), registry.counts(), census, *registry.policy())
    });
    metrics.clients.set(signed(totals.clients));
    metrics.members.set(signed(counts.sum.members));
    metrics.chains.set(signed(counts.rooms_in_use));
    metrics.asks.set(signed(totals.asks));
    metrics.links_now.set(signed(counts.sum.links));
    metrics.broken_links.set(signed(counts.sum.broken_links));
    metrics.cut_off.set(signed(totals.cut_off));
    metrics.repairs_pending.set(signed(totals.repairs_pending));
    metrics.peers.set(signed(totals.peers));
    metrics.clients_max.set(signed(policy.clients_max));
    metrics.repairs_max.set(signed(policy.repairs_max));
    metrics.peers_max.set(signed(policy.peers_max));
    let durable = image.durable().map_or_default(|entry| entry.index);
    metrics.image_lag.set((metrics.raft_applied_index.get() - signed(durable)).max(0));
    metrics.raft_has_leader.set(i64::from(cluster.unready_reason().is_none()));
    let lines = logging::lines_dropped();
    metrics.log_lines_dropped.inc_by(lines.saturating_sub(metrics.log_lines_dropped.get()));
    set_chains(&census, metrics);
    set_members(&cluster.status(), cluster.failure_tolerance(), metrics);
    let snapshots = cluster.snapshot_progress();
    let snapshots = snapshots.iter().map(|(to, share)| (vec![to.as_str()], *share));
    show(&metrics.snapshot_progress, &snapshots.collect());
}

fn set_chains(census: &Census, metrics: &Metrics) {
    let named = census.largest.iter().map(|(name, totals)| (name.shown(), *totals));
    let others = census.others.map(|totals| (OTHER_CHAINS, totals));
    // A chain may be named `default` or `_other`; it is then added to that series.
    let mut chains: BTreeMap<&str, RoomCounts> = BTreeMap::new();
    for (label, totals) in named.chain(others) {
        let shown = chains.entry(label).or_default();
        *shown = shown.plus(totals);
    }
    let gauges = |of: fn(&RoomCounts) -> u64| {
        chains.iter().map(|(label, totals)| (vec![*label], signed(of(totals)))).collect()
    };
    show(&metrics.chain_members, &gauges(|chain| chain.members));
    show(&metrics.chain_clients, &gauges(|chain| chain.clients));
    show(&metrics.chain_cut_off, &gauges(|chain| chain.cut_off));
    show(&metrics.chain_waiting, &gauges(|chain| chain.asks));
    show(&metrics.chain_links, &gauges(|chain| chain.links));
    show(&metrics.chain_broken_links, &gauges(|chain| chain.broken_links));
}

fn set_members(status: &ClusterStatus, failure_tolerance: Option<i64>, metrics: &Metrics) {
    let voters = status.members.values().filter(|member| member.voter).count();
    let learners = status.members.len() - voters;
    for (kind, count) in [("voter", voters), ("learner", learners)] {
        metrics.raft_members.with_label_values(&[kind]).set(count as i64);
    }
    let tolerance = failure_tolerance.map(|tolerance| (vec![], tolerance));
    show(&metrics.raft_failure_tolerance, &tolerance.into_iter().collect());
    let others = status.members.iter().filter(|(id, _)| **id != status.node);
    let others: Vec<_> = others.map(|(InstanceId(id), member)| (id.to_string(), member)).collect();
    let lag = others.iter().filter_map(|(id, member)| Some((vec![&**id], signed(member.lag?))));
    show(&metrics.raft_peer_lag, &lag.collect());
    let silence =
        others.iter().filter_map(|(id, member)| Some((vec![&**id], member.silence?.as_secs_f64())));
    show(&metrics.raft_peer_silence, &silence.collect());
}

/// Polls the size and free space of the disk. Returns only if a poll panics.
pub async fn watch_disk(data_dir: impl AsRef<Path>, metrics: Metrics) -> String {
    loop {
        let dir = data_dir.as_ref().to_owned();
        let size = tokio::task::spawn_blocking(move || disk::size(&dir));
        match size.await {
            Ok(Ok(disk)) => {
                metrics.disk_free.set(signed(disk.free));
                metrics.disk_size.set(signed(disk.all));
            }
            Ok(Err(error)) => log::debug!(%error, "cannot read the size of the disk"),
            Err(panic) => return panic.to_string(),
        }
        sleep(DISK_POLL_INTERVAL).await;
    }
}

pub(super) fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        base::ids::ChainName,
        cluster::ClusterMember,
        registry::Rules,
        storage::{ClusterId, raft_types::Member},
    };

    fn chain(clients: u64) -> RoomCounts {
        RoomCounts { clients, asks: 1, links: clients - 1, ..RoomCounts::default() }
    }

    #[test]
    fn the_series_of_a_removed_chain_are_dropped() {
        let metrics = Metrics::new();
        let named = |name: &str, clients| (ChainName(name.into()), chain(clients));
        let others = Some(chain(9));
        let largest = vec![named("", 5), named("blue", 3), named("_other", 1)];
        set_chains(&Census { largest, others }, &metrics);
        let text = metrics.render();
        for line in ["{chain=\"default\"} 5", "{chain=\"blue\"} 3", "{chain=\"_other\"} 10"] {
            assert!(text.contains(&format!("emnetchain_chain_clients{line}")), "{line} in {text}");
        }
        set_chains(&Census { largest: vec![named("blue", 4)], others: None }, &metrics);
        let text = metrics.render();
        assert!(text.contains("emnetchain_chain_links{chain=\"blue\"} 3"), "{text}");
        assert!(
            !text.contains("chain=\"default\"") && !text.contains("chain=\"_other\""),
            "{text}"
        );
    }

    #[test]
    fn only_the_current_leader_exports_peer_metrics() {
        let metrics = Metrics::new();
        let member = |lag, silence: Option<u64>| ClusterMember {
            member: Member::default(),
            voter: true,
            lag,
            silence: silence.map(Duration::from_secs),
            newest_rules: None,
        };
        let mut status = ClusterStatus {
            cluster: ClusterId(1),
            node: InstanceId(1),
            role: "leader",
            leader: Some(InstanceId(1)),
            term: 1,
            last_log_index: 9,
            applied_index: 9,
            rules: Rules::FIRST,
            newest_rules: Rules::FIRST,
            members: BTreeMap::from([
                (InstanceId(1), member(Some(0), Some(0))),
                (InstanceId(2), member(Some(7), Some(0))),
                (InstanceId(3), member(None, Some(60))),
            ]),
        };
        set_members(&status, status.failure_tolerance(), &metrics);
        let text = metrics.render();
        for line in [
            "emnetchain_raft_members{kind=\"voter\"} 3",
            "emnetchain_raft_failure_tolerance 0",
            "emnetchain_raft_peer_lag_entries{peer=\"2\"} 7",
            "emnetchain_raft_peer_silence_seconds{peer=\"3\"} 60",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
        assert!(!text.contains("peer=\"1\""), "it is no peer of its own");
        status.role = "follower";
        for member in status.members.values_mut() {
            (member.lag, member.silence) = (None, None);
        }
        set_members(&status, status.failure_tolerance(), &metrics);
        let text = metrics.render();
        assert!(!text.contains("peer=") && !text.contains("emnetchain_raft_failure_tolerance 0"));
    }
}
