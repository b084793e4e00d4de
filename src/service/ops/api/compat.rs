//! Names of earlier releases, and their exhaustive types that larger ones have replaced.

use serde::{Deserialize, Serialize};

pub use self::NewJoinPolicy as NewTerms;
pub use super::{
    ApiMessage as Sentence, EventLogStats as Remembered, HistoryEvent as Told, JoinPolicy as Terms,
    Label as Word, LastSent as LastWord, PendingRequest as Ask,
};

/// A [`super::ChainList`] whose join policies lack `require_encryption`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The number of chains in the registry.
    pub total: u64,
    /// Whether the list was truncated at `limit`.
    pub more: bool,
    /// The chains.
    pub chains: Vec<super::Chain>,
    /// All join policies, regardless of the query.
    #[serde(default)]
    pub terms: Vec<super::JoinPolicy>,
}

/// A [`super::JoinPolicyRequest`] without `require_encryption`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewJoinPolicy {
    /// The name of the chain; empty for the default chain.
    pub name: String,
    /// The token that clients must present; empty for no token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The maximum number of connected protocol 2 clients; 0 for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
    /// Whether legacy clients may join.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub legacy: Option<bool>,
}
