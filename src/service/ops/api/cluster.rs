//! Request bodies of `/api/v1/cluster/*`, and the response to every change.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::ids::InstanceId;

/// An instance to add as a learner, or an existing member's new address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMember {
    /// The instance id.
    #[schema(value_type = u64)]
    pub id: InstanceId,
    /// `HOST:PORT` of its raft listener.
    pub address: String,
}

/// Selects a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OneMember {
    /// The instance id.
    #[schema(value_type = u64)]
    pub id: InstanceId,
}

/// Selects a member, or lets the cluster choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AnyMember {
    /// The instance id; if omitted, the most up-to-date voter.
    #[schema(value_type = Option<u64>)]
    pub id: Option<InstanceId>,
}

/// An empty object, for requests without arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

/// The response to a change, and the body of every error: a message for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ApiMessage {
    /// The change succeeded.
    Done(String),
    /// The request failed, or its outcome is unknown.
    Error(String),
}
