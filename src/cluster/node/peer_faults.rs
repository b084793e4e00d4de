//! Tells operators about partial failures of the network between the instances: in the log, in a
//! metric and in `/readyz`. A fault is reported for as long as it lasts, even if the cluster has
//! worked around it, because the next failure may then be one too many.

use std::collections::BTreeMap;

use super::Cluster;
use crate::{
    base::ids::InstanceId,
    cluster::state::connectivity::{PeerFault, PeerReport},
    telemetry::metrics::show,
};

/// The faults of this instance's paths that have been logged and exported.
#[derive(Default)]
pub(super) struct FaultLog(BTreeMap<InstanceId, PeerFault>);

impl FaultLog {
    /// Logs and exports the changes in this instance's report.
    pub(super) fn update(&mut self, cluster: &Cluster, own: &PeerReport) {
        if self.0 == own.faults {
            return;
        }
        for (id, fault) in own.faults.iter().filter(|(id, fault)| self.0.get(id) != Some(fault)) {
            let text = cluster.describe_fault(cluster.instance, *id, *fault);
            tracing::warn!(peer = id.0, "{text} (runbook: Partial failures)");
        }
        for id in
            self.0.keys().filter(|id| own.reaches.contains(id) && !own.faults.contains_key(id))
        {
            tracing::info!(peer = id.0, "the path to the peer works again");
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
    /// Describes each lasting fault of a path from or to this instance.
    pub(crate) fn peer_faults(&self) -> Vec<String> {
        let (me, reports) = (self.instance, self.connectivity().reports());
        let own = self.connectivity().own_report().faults;
        let outgoing = own.into_iter().map(|(to, fault)| (me, to, fault));
        let incoming =
            reports.iter().filter_map(|(from, it)| Some((*from, me, *it.faults.get(&me)?)));
        let faults = outgoing.chain(incoming);
        faults.map(|(from, to, fault)| self.describe_fault(from, to, fault)).collect()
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
                 DNS server and that name's record"
            ),
        }
    }

    /// Returns the leader that other members report to be working, unless it is this instance.
    pub(super) fn leader_of_others(&self) -> Option<InstanceId> {
        let reports = self.connectivity().reports().into_values();
        // A leader without a quorum still reports itself.
        let leaders = reports.filter(|it| it.serves > 0).filter_map(|it| it.leader);
        leaders.max().map(|(_, id)| id).filter(|id| *id != self.instance)
    }
}
