//! Probes the paths to all other members, and so exchanges reports with them
//! ([`connectivity`](crate::cluster::liveness::connectivity)).

use std::{future::pending, time::Duration};

use futures_util::future::{join, join_all};
use tokio::time::sleep;

use crate::{
    base::{clock, ids::InstanceId, log},
    cluster::{
        Cluster,
        identity::{handshaker::Handshaker, peers::Reachability},
        liveness::{
            connectivity::{KnownPeer, ProbeSize},
            ticker::{LOOK_EVERY, Ticker},
        },
        replication::{network::MemberNetwork, proposer::WriteError},
        rpc::{RpcFrameError, probe::ProbeConnection},
    },
    storage::raft_types::Member,
};

/// How often a DNS name that has failed is tried again.
const NAME_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Describes a member for the assessment of this instance's connectivity.
pub(super) fn known_peer(handshaker: &Handshaker, id: InstanceId) -> KnownPeer {
    let peers = handshaker.peers();
    let has_calls = peers.reach(id) == Reachability::Reached;
    KnownPeer { id, has_calls, run: peers.run(id) }
}

pub(crate) struct PathProber<'a> {
    handshaker: &'a Handshaker,
    network: &'a MemberNetwork,
    ticker: Ticker,
}

impl<'a> PathProber<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let Cluster { handshaker, network, ticker, .. } = cluster;
        Self { handshaker, network, ticker: *ticker }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        let mut roster = self.handshaker.roster();
        loop {
            let mut others = roster.borrow_and_update().clone();
            others.remove(&self.handshaker.me());
            let probes = others.iter().flat_map(|(id, member)| {
                [ProbeSize::Small, ProbeSize::Large]
                    .map(|size| self.keep_probing(*id, member, size))
            });
            let names = others.iter().map(|(id, member)| self.keep_checking_name(*id, member));
            let probing = async {
                join(join_all(probes), join_all(names)).await;
                pending::<()>().await; // there are no other members
            };
            tokio::select! {
                biased;
                // Cannot fail: the handshaker holds the sender.
                _ = roster.changed() => {}
                () = probing => {}
            }
        }
    }

    async fn keep_checking_name(&self, id: InstanceId, member: &Member) {
        loop {
            sleep(NAME_CHECK_INTERVAL).await;
            let needs_fallback = self.network.needs_fallback(id, member).await;
            self.handshaker.peers().connectivity().record_name_check(id, needs_fallback);
        }
    }

    async fn keep_probing(&self, id: InstanceId, member: &Member, size: ProbeSize) {
        loop {
            self.ticker.next().await;
            // The announcements keep dialling a member that is down, so the probes need not.
            if self.handshaker.peers().reach(id) == Reachability::Reached
                && let Err(error) = self.probe_over_new_connection(id, member, size).await
            {
                log::debug!(peer = id.0, ?size, %error, "a probe has failed");
                sleep(ProbeSize::Small.interval()).await;
            }
        }
    }

    async fn probe_over_new_connection(
        &self,
        id: InstanceId,
        member: &Member,
        size: ProbeSize,
    ) -> Result<(), RpcFrameError> {
        let connectivity = self.handshaker.peers().connectivity();
        let stream = self.network.open_probe(id, member).await?;
        let mut connection = ProbeConnection::new(stream, id, connectivity);
        // A firewall may pass established connections and drop new connections. So when a dial
        // fails on any lane, the small probes must show that they can still connect.
        let must_redial = || size == ProbeSize::Small && connectivity.take_failed_dial(id);
        must_redial(); // earlier failures are outdated by this connection
        loop {
            // Probes leave at ticks, so that they need no wake-ups of their own.
            let due = clock::now() + size.interval() - LOOK_EVERY / 2;
            connection.probe(size).await?;
            while clock::now() < due {
                self.ticker.next().await;
            }
            if must_redial() {
                return Ok(());
            }
        }
    }
}
