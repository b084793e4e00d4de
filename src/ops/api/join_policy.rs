//! Chains that operators make, and the terms on which clients join them.

use serde::{Deserialize, Serialize};

/// Makes a chain, or changes its terms. What is left out stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewJoinPolicy {
    /// The name of the chain; empty for the default chain.
    pub name: String,
    /// The token that clients need; empty for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The most clients of protocol 2 that may be connected at one time; 0 for any number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
    /// Whether legacy clients may join, which have no token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub legacy: Option<bool>,
}

/// Names one chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OneChain {
    /// Its name; empty for the default chain.
    pub name: String,
}

/// The terms of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPolicy {
    /// The name of the chain; empty for the default chain.
    pub name: String,
    /// Whether its clients need a token.
    pub token: bool,
    /// The most clients of protocol 2 that may be connected at one time.
    pub max: Option<u64>,
    /// The clients of protocol 2 that are connected.
    pub connected: u64,
    /// Whether legacy clients may join.
    pub legacy: bool,
}
