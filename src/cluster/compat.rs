//! Paths of earlier releases whose items have moved or were renamed.

use std::time::Duration;

use super::{membership::change::Change, replication::network::MemberNetwork, rpc::CallError};
use crate::{base::ids::InstanceId, storage::raft_types::Member};

pub use super::{
    membership::{change, upgrade},
    node::{admin, backup, consistency as compare, election, watchdog},
    replication::{housekeeping as keeper, network, proposer, writer},
    rpc::transport,
    state::{gate, log_clock as clock, progress},
};

/// The items of `cluster::state::divergence`, and the former names of some.
pub mod accord {
    pub use crate::cluster::state::divergence::{Divergence as Accord, *};
}

/// The items of `cluster::node::bootstrap`, and the former names of some.
pub mod found {
    pub use crate::cluster::node::bootstrap::{Bootstrap as Founding, *};
}

/// The items of `cluster::handshake::handshaker`, and the former names of some.
pub mod greeter {
    pub use crate::cluster::handshake::handshaker::{
        HandshakeError as Unwelcome, Handshaker as Greeter, VerifiedPeer as Guest, *,
    };
}

/// The items of `cluster::handshake::verified`, and the former names of some.
pub mod greeted {
    pub use crate::cluster::handshake::verified::{VerifiedTransport as Greeted, *};
}

/// The items of `cluster::state::fenced`, and the former names of some.
pub mod turned {
    pub use crate::cluster::state::fenced::{FenceReason as Turned, FenceState as Learnt, *};
}

/// The items of `cluster::state::ticker`, and the former names of some.
pub mod looks {
    pub use crate::cluster::state::ticker::{Ticker as Looks, *};
}

/// The items of `cluster::state::timeouts`, and the former names of some.
pub mod patience {
    pub use crate::cluster::state::timeouts::{Timeouts as Patience, *};
}

/// The items of `cluster::node::incarnation`, and the former names of some.
pub mod lives {
    pub use crate::cluster::node::incarnation::{ActiveIncarnation as Life, *};
}

/// The items of `cluster::state::lease`, and the former names of some.
pub mod contact {
    pub use crate::cluster::state::lease::{LeaderLease as Contact, *};
}

/// The items of `cluster::handshake::peers`, and the former names of some.
pub mod peers {
    pub use crate::cluster::handshake::peers::{Reachability as Reach, *};
}

impl MemberNetwork {
    /// Has the leader change the cluster, by [`Self::ask`]; returns what it says about it.
    ///
    /// # Errors
    /// If the change is not made, or it is not known whether it is.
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
