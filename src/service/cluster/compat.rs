//! Paths of earlier releases whose items have moved or were renamed.

use std::{io, net::SocketAddr, time::Duration};

use tokio::sync::watch;

use super::{
    Cluster, ClusterError,
    handshake::handshaker::{HandshakeError, Handshaker, VerifiedPeer},
    membership::change::{Change, ChangeError},
    node::{bootstrap::Bootstrap, incarnation::ActiveIncarnation},
    replication::{network::MemberNetwork, proposer::WriteError},
    rpc::{
        CallError, PeerRefusal,
        hello::PeerFacts,
        transport::{Lane, NodeName, Stream},
    },
    service::{ServeError, Service},
    state::{
        divergence::Divergence,
        fenced::{FenceReason, FenceState},
        lease::LeaderLease,
        ticker::Ticker,
    },
};
use crate::{
    base::ids::{InstanceId, StoreId},
    registry::{Command, Policy},
    storage::raft_types::Member,
};

pub use super::{
    membership::{change, upgrade},
    node::{admin, backup, consistency as compare, election, watchdog},
    replication::{network, proposer, writer},
    rpc::transport,
    state::{gate, log_clock as clock, progress},
};

/// The items of `cluster::state::divergence`, and aliases for their former names.
pub mod accord {
    pub use crate::cluster::state::divergence::{Divergence as Accord, *};
}

/// The items of `cluster::node::bootstrap`, and aliases for their former names.
pub mod found {
    pub use crate::cluster::node::bootstrap::{Bootstrap as Founding, *};
}

/// The items of `cluster::handshake::handshaker`, and aliases for their former names.
pub mod greeter {
    pub use crate::cluster::handshake::handshaker::{
        HandshakeError as Unwelcome, Handshaker as Greeter, VerifiedPeer as Guest, *,
    };
}

/// The items of `cluster::handshake::verified`, and aliases for their former names.
pub mod greeted {
    pub use crate::cluster::handshake::verified::{VerifiedTransport as Greeted, *};
}

/// The items of `cluster::state::fenced`, and aliases for their former names.
pub mod turned {
    pub use crate::cluster::state::fenced::{FenceReason as Turned, FenceState as Learnt, *};
}

/// The items of `cluster::state::ticker`, and aliases for their former names.
pub mod looks {
    pub use crate::cluster::state::ticker::{Ticker as Looks, *};
}

/// The items of `cluster::state::timeouts`, and aliases for their former names.
pub mod patience {
    pub use crate::cluster::state::timeouts::{Timeouts as Patience, *};
}

/// The items of `cluster::node::incarnation`, and aliases for their former names.
pub mod lives {
    pub use crate::cluster::node::incarnation::{ActiveIncarnation as Life, *};
}

/// The items of `cluster::state::lease`, and aliases for their former names.
pub mod contact {
    pub use crate::cluster::state::lease::{LeaderLease as Contact, *};
}

/// The items of `cluster::handshake::peers`, and aliases for their former names.
pub mod peers {
    pub use crate::cluster::handshake::peers::{Reachability as Reach, *};
}

impl MemberNetwork {
    /// Asks the leader for a membership change through [`Self::ask`], and returns the leader's
    /// message for the operator.
    ///
    /// # Errors
    /// If the change was refused, or its outcome is unknown.
    pub async fn change(
        &self,
        leader: InstanceId,
        member: &Member,
        change: Change,
        within: Duration,
    ) -> Result<String, CallError> {
        self.ask(leader, member, change, within).await
    }
}

impl Cluster {
    /// The former name of [`Self::run`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn keep(self) -> Result<(), WriteError> {
        Box::pin(self.run()).await
    }

    /// The former name of [`Self::bootstrap`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn found(
        &self,
        founding: Bootstrap,
        progress: &watch::Sender<String>,
    ) -> Result<(), ClusterError> {
        self.bootstrap(founding, progress).await
    }

    /// The former name of [`Self::reconcile`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn settle(&self, founding: &Bootstrap, policy: Policy) -> Result<(), ClusterError> {
        self.reconcile(founding, policy).await
    }

    /// The former name of [`Self::begin_incarnation`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn begin_life(&self) -> Result<ActiveIncarnation, ClusterError> {
        self.begin_incarnation().await
    }

    /// The former name of [`Self::wait_incarnation_ended`].
    pub async fn life_over(&self, life: ActiveIncarnation) -> &'static str {
        self.wait_incarnation_ended(life).await
    }

    /// The former name of [`Self::end_incarnation`].
    pub async fn end_life(&self) {
        self.end_incarnation().await;
    }

    /// The former name of [`Self::wait_fenced`].
    pub async fn turned(&self) -> FenceReason {
        self.wait_fenced().await
    }

    /// The former name of [`Self::wait_disk_timeout`].
    pub async fn hung(&self) -> Duration {
        self.wait_disk_timeout().await
    }

    /// The former name of [`Self::execute`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn order(&self, command: Command) -> Result<(), ChangeError> {
        self.execute(command).await
    }

    /// The former name of [`Self::fence_state`].
    pub fn learnt(&self) -> watch::Receiver<FenceState> {
        self.fence_state()
    }

    /// The former name of [`Self::divergence`].
    pub fn accord(&self) -> watch::Receiver<Divergence> {
        self.divergence()
    }

    /// The former name of [`Self::unready_reason`].
    pub fn trouble(&self) -> Option<String> {
        self.unready_reason()
    }

    /// The former name of [`Self::disk_stall`].
    pub fn hang(&self) -> Option<String> {
        self.disk_stall()
    }

    /// The former name of [`Self::proposal_stall`].
    pub fn stall(&self) -> Option<String> {
        self.proposal_stall()
    }

    /// The former name of [`Self::write_delay_reason`].
    pub fn unwritten(&self, waited: Duration) -> Option<String> {
        self.write_delay_reason(waited)
    }

    /// The former name of [`Self::ticker`].
    pub fn looks(&self) -> Ticker {
        self.ticker()
    }

    /// The former name of [`Self::set_listen_addr`].
    pub fn listens_at(&self, address: SocketAddr) {
        self.set_listen_addr(address);
    }
}

/// The items of `cluster::replication::housekeeping`, and aliases for their former names.
pub mod keeper {
    pub use crate::cluster::replication::housekeeping::{
        compact_log as keep_log_short, propose_ticks as keep_time, *,
    };
}

impl MemberNetwork {
    /// The former name of [`Self::probe_store`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn look_for(
        &self,
        target: InstanceId,
        member: &Member,
        within: Duration,
    ) -> io::Result<Option<StoreId>> {
        self.probe_store(target, member, within).await
    }
}

impl Handshaker {
    /// The former name of [`Self::initiate`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn greet(
        &self,
        stream: &mut Box<dyn Stream>,
        to: InstanceId,
        lane: Lane,
    ) -> io::Result<()> {
        self.initiate(stream, to, lane).await
    }

    /// The former name of [`Self::respond`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn hear(
        &self,
        stream: &mut Box<dyn Stream>,
        proven: impl Fn(NodeName) -> bool,
    ) -> Result<VerifiedPeer, HandshakeError> {
        self.respond(stream, proven).await
    }

    /// The former name of [`Self::update_peer`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub fn meet_again(&self, peer: InstanceId, facts: &PeerFacts) -> Result<(), PeerRefusal> {
        self.update_peer(peer, facts)
    }
}

impl Service {
    /// The former name of [`Self::handshake`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn greet(
        &self,
        stream: &mut Box<dyn Stream>,
        proven: impl Fn(NodeName) -> bool,
    ) -> Result<VerifiedPeer, ServeError> {
        self.handshake(stream, proven).await
    }

    /// The former name of [`Self::serve_peer`].
    ///
    /// # Errors
    /// The same as for the method under its new name.
    pub async fn attend(
        &self,
        stream: Box<dyn Stream>,
        guest: VerifiedPeer,
    ) -> Result<(), ServeError> {
        self.serve_peer(stream, guest).await
    }
}

impl LeaderLease {
    /// The former name of [`Self::record_leader`].
    pub fn heard_now(&self) {
        self.record_leader();
    }

    /// The former name of [`Self::record_candidate`].
    pub fn candidate_now(&self) {
        self.record_candidate();
    }
}
