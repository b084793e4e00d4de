//! The operations by which an operator manages a chain, and the registry's verdicts on them (rules
//! version 12).
//!
//! An operation says what to change, never the resulting state. The instance that proposes it may
//! have a stale replica, and another operation may reach the log first.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{JoinPolicy, SecretHash, Serial};
use crate::base::{ids::ChainName, room::Expulsion};

/// An operator's request about one chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OperatorCommand {
    /// The chain.
    pub chain: ChainName,
    /// An id that the instance chooses, and uses to find the verdict.
    pub id: u64,
    /// The change.
    pub action: OperatorAction,
}

impl OperatorCommand {
    /// Creates an operation.
    pub fn new(chain: ChainName, id: u64, action: OperatorAction) -> Self {
        Self { chain, id, action }
    }
}

/// The change of a [`OperatorCommand`], with the condition under which it takes effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OperatorAction {
    /// Creates a join policy, if the chain has none. Omitted fields get their defaults.
    CreatePolicy(PolicyFields),
    /// Changes the join policy, if the chain has one. Omitted fields keep their values.
    ChangePolicy(PolicyFields),
    /// Deletes the join policy, if the chain has one whose token protects no client and no state.
    DeletePolicy,
    /// Removes all clients and the room's state, if the chain has a client or a room.
    DropClients,
    /// Removes a protocol 2 client, if it is in the chain and its ban fits.
    RemoveMember(Expulsion),
}

/// The fields of a [`JoinPolicy`] that an operator has given; `None` for an omitted field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PolicyFields {
    /// The new [`JoinPolicy::token`]; `Some(None)` removes the token.
    pub token: Option<Option<SecretHash>>,
    /// The new [`JoinPolicy::connected_max`]; `Some(None)` removes the limit.
    pub connected_max: Option<Option<u64>>,
    /// The new [`JoinPolicy::takes_legacy`].
    pub takes_legacy: Option<bool>,
    /// The new [`JoinPolicy::requires_encryption`].
    pub requires_encryption: Option<bool>,
    /// The new [`JoinPolicy::is_strict`].
    pub is_strict: Option<bool>,
}

/// The registry's decision on a [`OperatorCommand`].
pub type OperationVerdict = Result<OperationOutcome, OperationRefusal>;

/// What a [`OperatorCommand`] has done.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OperationOutcome {
    /// The join policy was created or changed.
    PolicySet {
        /// The policy that the chain has now.
        policy: JoinPolicy,
        /// The number of clients that were removed, because the policy excludes them.
        removed: u64,
    },
    /// This join policy was deleted.
    PolicyDeleted(JoinPolicy),
    /// The chain was dropped.
    ClientsDropped {
        /// The number of clients that were removed.
        clients: u64,
        /// Whether the chain has a join policy.
        has_policy: bool,
    },
    /// The member was removed.
    MemberRemoved {
        /// The member's client.
        member: Serial,
        /// The member's user, to whom the ban applies too.
        user: Option<Arc<str>>,
        /// The length of the ban, in milliseconds.
        ban_ms: u64,
    },
}

/// Why a [`OperatorCommand`] has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OperationRefusal {
    /// The chain already has a join policy.
    PolicyExists,
    /// The chain has no join policy.
    NoPolicy,
    /// The limit of join policies is reached.
    TooManyPolicies,
    /// The operation admits legacy clients to a chain that requires encryption.
    LegacyWithEncryption,
    /// The operation admits legacy clients to a strict chain.
    LegacyWithStrict,
    /// The chain has neither a client nor a room.
    EmptyChain,
    /// The chain has no protocol 2 client with that id.
    NoSuchMember,
    /// The chain is a room of a pool, so only the pool can have a join policy.
    NumberedRoom,
    /// The join policy has a token, and its room has a client or a state.
    PrivateRoomInUse,
    /// The room has reached the limit of bans by operators.
    TooManyBans,
}
