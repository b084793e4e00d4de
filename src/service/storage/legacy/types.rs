//! Everything that version 0.2.0 stored, field by field. Its encoding is plain postcard, which
//! cannot skip unknown fields, so no type here may change. Only ids and addresses are shared with
//! the current version.

use std::{collections::BTreeMap, net::IpAddr};

use openraft::{Membership, storage::SnapshotMeta};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    base::{
        codec::Undecodable,
        ids::{
            ChainName, ClusterId, Endpoint, Incarnation, InstanceId, Part, PeerId, RepairId,
            SessionId, Socket, Timestamp,
        },
    },
    registry::Serial,
    storage::{
        raft_codec,
        raft_types::{LeaderId, LogId},
    },
};

/// Decodes one value that fills `bytes`.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Undecodable> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) | Err(_) => Err(Undecodable::Malformed),
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) raft_addr: String,
}

/// The last entry that was applied, and the members at that entry.
pub(super) type Position = SnapshotMeta<LeaderId, Membership<u64, Member>>;

#[derive(Deserialize)]
pub(super) struct SnapshotHeader {
    pub(super) cluster: ClusterId,
    #[serde(with = "raft_codec")]
    pub(super) at: Position,
    pub(super) meta: Meta,
}

#[derive(Deserialize)]
pub(super) struct Entry {
    #[serde(with = "raft_codec")]
    pub(super) log_id: LogId,
    pub(super) payload: Payload,
}

#[derive(Deserialize)]
pub(super) enum Payload {
    Blank,
    Normal(Proposal),
    Membership(#[serde(with = "raft_codec")] Membership<u64, Member>),
}

#[derive(Debug, Deserialize)]
pub(super) struct Proposal {
    pub(super) at: Timestamp,
    /// The instance, its incarnation, and the number of the batch in that incarnation.
    pub(super) batch: Option<(InstanceId, Incarnation, u64)>,
    pub(super) commands: Vec<Command>,
}

#[derive(Debug, Deserialize)]
pub(super) enum Command {
    AddPeer { _session: SessionId, address: String, candidate: PeerId },
    AskIp { _session: SessionId, id: PeerId },
    Connect { session: SessionId, source: IpAddr, _chain: Unnamed, head: Socket, tail: Socket },
    Delivered(SessionId),
    Disconnect(SessionId),
    HalfClose(SessionId),
    Reconnect { session: SessionId, source: IpAddr, id: RepairId, orphan: Socket },
    SetPolicy(Policy),
    Start(InstanceId, Incarnation),
    Tick,
}

/// The name of a chain in a command. The servers of 0.2.0 put every client into the unnamed chain,
/// so the replay supports only that chain, and any other name fails to decode.
#[derive(Debug, Deserialize)]
pub(super) enum Unnamed {
    /// Variant 0 has the bytes of an empty string.
    Chain,
}

/// A whole registry.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub(super) struct Dataset {
    pub(super) meta: Meta,
    pub(super) records: BTreeMap<Serial, Record>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub(super) struct Meta {
    pub(super) now: Timestamp,
    pub(super) next_serial: Serial,
    pub(super) policy: Policy,
    /// The incarnation of each instance, and the number of its last batch.
    pub(super) instances: BTreeMap<InstanceId, (Incarnation, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub(super) struct Policy {
    pub(super) resume_grace_ms: u64,
    pub(super) gather_ms: u64,
    pub(super) ask_ms_max: u64,
    pub(super) retention_ms: u64,
    pub(super) client_retention_ms: u64,
    pub(super) clients_max: u64,
    pub(super) clients_per_source_max: u64,
    pub(super) repairs_max: u64,
    pub(super) repairs_per_source_max: u64,
    pub(super) peers_max: u64,
}

/// The policy that applies until a `SetPolicy` command replaces it.
impl Default for Policy {
    fn default() -> Self {
        Self {
            resume_grace_ms: 10_000,
            gather_ms: 5_000,
            ask_ms_max: 24 * 60 * 60 * 1000,
            retention_ms: 10 * 60 * 1000,
            client_retention_ms: 30 * 24 * 60 * 60 * 1000,
            clients_max: 2_000_000,
            clients_per_source_max: 4_096,
            repairs_max: 200_000,
            repairs_per_source_max: 1_024,
            peers_max: 200_000,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) enum Record {
    Client(Client),
    Caller { socket: Socket, source: IpAddr, ask: PendingRequest },
    Answer { id: RepairId, socket: Endpoint, source: IpAddr, partner: Socket, until: Timestamp },
    Peer { id: PeerId, address: String, until: Timestamp },
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) struct Client {
    pub(super) chain: ChainName,
    pub(super) head: Socket,
    pub(super) tail: Socket,
    pub(super) source: IpAddr,
    pub(super) joined: Timestamp,
    pub(super) refreshed: Timestamp,
    pub(super) session: SessionId,
    /// Whether the client was removed from the chain. Its record stays, so that it can rejoin at
    /// the tip.
    pub(super) is_out: bool,
    pub(super) head_side: Side,
    pub(super) tail_side: Side,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) enum Side {
    Open,
    Asking(Box<PendingRequest>),
    Linked { since: Timestamp, by: LinkedBy },
    Paired { partner: Socket, since: Timestamp },
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub(super) enum LinkedBy {
    Gather,
    Join,
    Repair,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) struct PendingRequest {
    pub(super) session: SessionId,
    pub(super) number: Serial,
    pub(super) since: Timestamp,
    pub(super) until: Timestamp,
    /// The id of a RECONNECT; `None` for a CONNECT.
    pub(super) id: Option<RepairId>,
    pub(super) line: ConnectionState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) enum PendingRef {
    Side(Serial, Part),
    Caller(Serial),
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub(super) enum ConnectionState {
    Open,
    HalfClosed,
    Offered(PendingRef),
    Detached,
}

impl Client {
    pub(super) fn socket(&self, part: Part) -> &Socket {
        if part == Part::Head { &self.head } else { &self.tail }
    }

    pub(super) fn side(&self, part: Part) -> &Side {
        if part == Part::Head { &self.head_side } else { &self.tail_side }
    }

    pub(super) fn side_mut(&mut self, part: Part) -> &mut Side {
        if part == Part::Head { &mut self.head_side } else { &mut self.tail_side }
    }
}

impl Side {
    pub(super) fn ask(&self) -> Option<&PendingRequest> {
        if let Self::Asking(ask) = self { Some(ask) } else { None }
    }

    pub(super) fn is_linked(&self) -> bool {
        matches!(self, Self::Linked { .. })
    }
}
