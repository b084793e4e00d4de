//! Tells operators about partial failures of the network between the instances: in the log, in a
//! metric and in `/readyz`. A fault is reported for as long as it lasts, even if the cluster has
//! worked around it, because the next failure may then cause an outage.

use std::collections::BTreeMap;

use openraft::async_runtime::WatchReceiver as _;

use crate::{
    base::{ids::InstanceId, log},
    cluster::{
        Cluster,
        liveness::connectivity::{PeerFault, PeerReport},
        membership::local_member::{is_quorum, is_sole_voter},
    },
    telemetry::metrics::show,
};

/// The faults of this instance's paths that have been logged and exported.
#[derive(Default)]
pub(crate) struct FaultLog(BTreeMap<InstanceId, PeerFault>);

impl FaultLog {
    /// Logs and exports any change in the faults of this instance's network paths, which `own`
    /// lists.
    pub(crate) fn update(&mut self, cluster: &Cluster, own: &PeerReport) {
        if self.0 == own.faults {
            return;
        }
        for (id, fault) in own.faults.iter().filter(|(id, fault)| self.0.get(id) != Some(fault)) {
            let text = cluster.describe_fault(cluster.instance, *id, *fault);
            log::warn!(peer = id.0, "{text} (runbook: Partial failures)");
        }
        for id in
            self.0.keys().filter(|id| own.reaches.contains(id) && !own.faults.contains_key(id))
        {
            log::info!(peer = id.0, "the path to instance {} works again", id.0);
        }
        self.0.clone_from(&own.faults);
        let labelled = self.0.iter().map(|(id, fault)| match fault {
            PeerFault::Unreachable => ("unreachable", id.0.to_string()),
            PeerFault::LargePackets => ("large_packets", id.0.to_string()),
            PeerFault::Dns => ("dns", id.0.to_string()),
        });
        let labelled: Vec<_> = labelled.collect();
        let series = labelled.iter().map(|(fault, peer)| (vec![*fault, peer.as_str()], 1));
        show(&cluster.metrics.raft_peer_fault, &series.collect());
    }
}

impl Cluster {
    /// Describes each lasting fault of a path between any two instances.
    pub(crate) fn peer_faults(&self) -> Vec<String> {
        let faults = self.all_reports().into_iter().flat_map(|(from, report)| {
            report.faults.into_iter().map(move |(to, fault)| self.describe_fault(from, to, fault))
        });
        faults.collect()
    }

    /// Returns whether the other voters would have no quorum without this instance. That can be so
    /// although all of them serve: they may be connected only to this instance.
    pub(crate) fn is_needed_for_quorum(&self) -> bool {
        let reports = self.all_reports();
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        let remains = |id| id != self.instance && self.is_known_to_run(id);
        let is_cut = |from, to| reports.get(&from).is_some_and(|it| it.is_cut_off_from(to));
        let can_lead = |leader| {
            is_quorum(&membership, |id| remains(id) && !is_cut(leader, id) && !is_cut(id, leader))
        };
        let mut voters = self.raft.voter_ids().map(InstanceId);
        !is_sole_voter(&self.raft) && !voters.any(|id| remains(id) && can_lead(id))
    }

    /// Returns whether any instance reports that it reaches this member.
    pub(super) fn is_known_to_run(&self, id: InstanceId) -> bool {
        self.all_reports().values().any(|report| report.reaches.contains(&id))
    }

    fn all_reports(&self) -> BTreeMap<InstanceId, PeerReport> {
        let mut reports = self.connectivity().reports();
        reports.insert(self.instance, self.connectivity().own_report());
        reports
    }

    fn describe_fault(&self, from: InstanceId, to: InstanceId, fault: PeerFault) -> String {
        let name = |id: InstanceId| match id == self.instance {
            true => "this instance".to_owned(),
            false => format!("instance {}", id.0),
        };
        let (from, address, to) = (name(from), self.address(to), name(to));
        match fault {
            PeerFault::Unreachable => format!(
                "{from} cannot connect to {to} at {address}, although both are running: check \
                 firewalls, routes, DNS and certificates"
            ),
            PeerFault::LargePackets => format!(
                "large packets from {from} to {to} at {address} are lost, while small packets \
                 arrive: check the MTU of that path"
            ),
            PeerFault::Dns => format!(
                "{from} reaches {to} only at a fallback address, and not at {address}: check the \
                 DNS server and that name's record, or record a new address with `EMNetChain \
                 cluster add`"
            ),
        }
    }

    /// Returns the leader that other members report to be working, unless it is this instance.
    pub(super) fn leader_of_others(&self) -> Option<InstanceId> {
        let mut reports = self.connectivity().reports();
        // A report outlives its sender by over a second.
        reports.retain(|id, _| self.is_reached(*id));
        // A leader without a quorum still reports itself.
        let leaders = reports.values().filter(|it| it.serves > 0).filter_map(|it| it.leader);
        let (term, leader) = leaders.max()?;
        // Just after an election, the reports still name the former leader.
        let is_current = term >= self.raft.metrics().borrow_watched().current_term;
        (is_current && leader != self.instance).then_some(leader)
    }
}
