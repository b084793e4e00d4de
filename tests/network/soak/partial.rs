//! The soak's partial failures: the leader's network or disk degrades, while clients reach every
//! instance. The suite `partial` tests each fault alone; here they overlap with members' faults.

use std::time::Duration;

use super::service::{others, write_ballast};
use crate::{
    faults::fleet::RAFT_PORT,
    hosted::{Hosted, INSTANCES},
    support::{eventually, net::Firewall},
};

/// Longer than the sync latency at which a leader hands over to a follower.
const SLOW_SYNC: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub(super) enum PartialFault {
    /// Heartbeats pass between the leader and its followers, but large entries do not.
    LargePacketsLost,
    /// The leader reaches its followers, but they cannot connect to it.
    PortClosed,
    /// The leader and one follower cannot reach each other.
    Separated,
    /// The leader's paths to its followers lose 30 % of their packets.
    LossyPaths,
    SlowDisk,
}

impl PartialFault {
    pub(super) const ALL: [Self; 5] = [
        Self::LargePacketsLost,
        Self::PortClosed,
        Self::Separated,
        Self::LossyPaths,
        Self::SlowDisk,
    ];

    pub(super) fn begin(self, hosted: &Hosted, leader: u8) {
        let (net, followers) = (&hosted.net, Vec::from_iter(others(leader)));
        let paths = followers.iter().flat_map(|it| [(leader, *it), (*it, leader)]);
        match self {
            Self::LargePacketsLost => paths.for_each(|(from, to)| net.lose_large(1400, from, to)),
            Self::PortClosed => net.close_port(leader, RAFT_PORT, Firewall::Drop),
            Self::Separated => net.separate(leader, &followers[..1]),
            Self::LossyPaths => paths.for_each(|(from, to)| net.lose_from(30, &[from], to)),
            Self::SlowDisk => hosted.disk(leader).take(SLOW_SYNC),
        }
    }

    /// Ends any of the faults, but only after the cluster has committed a large write despite it.
    pub(super) fn end(hosted: &Hosted, leader: u8) {
        let healthy = others(leader).last().unwrap();
        eventually("the cluster serves during the fault", || {
            write_ballast(hosted, healthy).then_some(())
        });
        INSTANCES.into_iter().for_each(|id| hosted.net.heal(id));
        hosted.disk(leader).take(Duration::ZERO);
    }
}
