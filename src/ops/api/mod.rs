//! Requests and answers of the operators' HTTP as types: the server writes, the command line
//! reads. Scripts read them too: keys are added, never renamed or taken away.

use std::borrow::Cow;

mod cluster;
mod compat;
mod explain;
mod join_policy;
mod status;
mod views;

pub use self::{
    cluster::{AnyMember, ApiMessage, NewMember, Nothing, OneMember},
    compat::*,
    explain::{EventLogStats, Explanation, HistoryEvent},
    join_policy::{JoinPolicy, NewJoinPolicy, OneChain},
    status::{Chains, Digest, Member, Status},
    views::{Account, Chain, Client, LastSent, List, PendingRequest, Run, Side, Totals, Window},
};

/// A word of a fixed set, which a later version may extend.
pub type Label = Cow<'static, str>;
