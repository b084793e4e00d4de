//! The orders by which an application's back end changes a room (rules version 8).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Serial;
use crate::base::{ids::ChainName, room::StateBytes};

/// A change of a room by its back end or the operator. The chain need not have a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackEndCommand {
    /// The chain.
    pub chain: ChainName,
    /// An id that the instance chooses, and uses to find the order's result.
    pub id: u64,
    /// The change.
    pub action: BackEndAction,
}

impl BackEndCommand {
    /// Creates an order.
    pub fn new(chain: ChainName, id: u64, action: BackEndAction) -> Self {
        Self { chain, id, action }
    }
}

/// The change of a [`BackEndCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BackEndAction {
    /// Replaces the state.
    SetState {
        /// The version that the back end last read. The write fails unless it is still current.
        version: u64,
        /// The new state.
        data: StateBytes,
    },
    /// Closes or opens the room. A room that is closed this way stays closed while it is empty.
    SetClosed(bool),
    /// Removes the target's clients and bans the target. An existing ban is never shortened.
    Ban {
        /// The user or client to ban.
        target: BanTarget,
        /// The reason that the banned clients are given.
        reason: String,
        /// The length of the ban, in milliseconds.
        ban_ms: u64,
    },
    /// Ends all bans of the target, whoever ordered them.
    Unban(BanTarget),
}

/// The subject of a ban.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BanTarget {
    /// A user, present or not.
    User(Arc<str>),
    /// A client, which may already have been removed. If it has a user, the ban applies to that
    /// user.
    Client(Serial),
}
