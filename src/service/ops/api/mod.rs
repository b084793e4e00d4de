//! Request and response types of the admin API, shared by the HTTP server and the command line.
//!
//! Field names are JSON keys that scripts rely on: add keys, but never rename or remove one. The
//! doc comments become the descriptions in `deploy/openapi.json`, so write them for users of the
//! API.

use std::borrow::Cow;

mod cluster;
mod explain;
mod find;
mod join_policy;
mod room;
mod status;
mod transport;
mod views;

pub use self::room::{
    BanRequest, MemberGrants, OneRoom, RoomMember, RoomPage, StateReport, StateWrite, UnbanRequest,
    WatchEvent,
};
pub use self::status::{RelayReport, StatusReport};
pub use self::{
    cluster::{AnyMember, ApiMessage, NewMember, Nothing, OneMember},
    explain::{EventLogStats, Explanation, HistoryEvent},
    find::{FindReport, Finding},
    join_policy::{JoinPolicy, JoinPolicyReport, JoinPolicyRequest, OneChain, RemovalRequest},
    room::BanReport,
    status::{Chains, Digest, LeaderChange, Member, Status},
    transport::{
        ChainReport, KeyReport, RoomReport, SocketReport, TransportReport, UserReport, seats_of,
    },
    views::{
        Account, Chain, ChainList, Client, LastSent, PendingRequest, PoolReport, Run, Side, Totals,
        Window,
    },
};

/// A string from a fixed set, which later versions may extend.
pub type Label = Cow<'static, str>;
