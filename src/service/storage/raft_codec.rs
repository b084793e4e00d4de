//! The encoding of openraft's types, on disk and between instances. openraft's feature `serde` is
//! off, so no version of openraft can change these bytes.
//!
//! A field of such a type takes `#[serde(with = "raft_codec")]`, and a whole value is wrapped in
//! [`Coded`].

use std::collections::{BTreeMap, BTreeSet};

use openraft::{Membership, Node, StoredMembership, storage::SnapshotMeta};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error as _},
};

use super::raft_types::{Entry, LeaderId, LogId, Member, Payload, Vote};
use crate::registry::Proposal;

/// A type of openraft that is encoded as its fields. postcard gives a tuple the bytes of a struct.
pub trait RaftCodec: Sized {
    /// The decoded fields.
    type Fields: DeserializeOwned;

    /// Borrows the fields, with the encoding of [`Self::Fields`].
    fn fields(&self) -> impl Serialize;

    /// Builds the value; `None` if the fields are inconsistent.
    fn from_fields(fields: Self::Fields) -> Option<Self>;
}

/// Encodes a field.
///
/// # Errors
/// If the serializer fails.
pub fn serialize<S: Serializer>(value: &impl RaftCodec, serializer: S) -> Result<S::Ok, S::Error> {
    value.fields().serialize(serializer)
}

/// Decodes a field.
///
/// # Errors
/// If the bytes are malformed.
pub fn deserialize<'de, T: RaftCodec, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::from_fields(Deserialize::deserialize(from)?).ok_or_else(|| D::Error::custom("inconsistent"))
}

/// Gives a type of openraft its encoding.
#[derive(Debug, Serialize, Deserialize)]
pub struct Coded<T: RaftCodec>(#[serde(with = "self")] pub T);

impl<T: RaftCodec> RaftCodec for Option<T> {
    type Fields = Option<Coded<T>>;

    fn fields(&self) -> impl Serialize {
        self.as_ref().map(T::fields)
    }

    fn from_fields(fields: Self::Fields) -> Option<Self> {
        Some(fields.map(|Coded(value)| value))
    }
}

impl RaftCodec for LogId {
    type Fields = (LeaderId, u64);

    fn fields(&self) -> impl Serialize {
        (self.leader_id, self.index)
    }

    fn from_fields((leader_id, index): Self::Fields) -> Option<Self> {
        Some(Self { leader_id, index })
    }
}

impl RaftCodec for Vote {
    type Fields = (LeaderId, bool);

    fn fields(&self) -> impl Serialize {
        (self.leader_id, self.committed)
    }

    fn from_fields((leader_id, committed): Self::Fields) -> Option<Self> {
        Some(Self { leader_id, committed })
    }
}

/// `N` is [`Member`], or its counterpart in format 1.
impl<N: Node + Serialize + DeserializeOwned> RaftCodec for Membership<u64, N> {
    type Fields = (Vec<BTreeSet<u64>>, BTreeMap<u64, N>);

    fn fields(&self) -> impl Serialize {
        (self.get_joint_config(), self.nodes().collect::<BTreeMap<_, _>>())
    }

    fn from_fields((voters, members): Self::Fields) -> Option<Self> {
        Self::new(voters, members).ok()
    }
}

/// The last field is an unused snapshot id.
impl<N: Node + Serialize + DeserializeOwned> RaftCodec
    for SnapshotMeta<LeaderId, Membership<u64, N>>
{
    type Fields = (Coded<Option<LogId>>, Coded<Option<LogId>>, Coded<Membership<u64, N>>, String);

    fn fields(&self) -> impl Serialize {
        let members = &self.last_membership;
        (self.last_log_id.fields(), members.log_id().fields(), members.membership().fields(), "")
    }

    fn from_fields((last, set_by, members, _): Self::Fields) -> Option<Self> {
        let last_membership = StoredMembership::new(set_by.0, members.0);
        Some(Self { last_log_id: last.0, last_membership })
    }
}

/// The payload of an entry, owned or borrowed.
#[derive(Debug, Serialize, Deserialize)]
pub enum PayloadFields<P, M> {
    /// A new leader's first entry.
    Blank,
    /// Commands.
    Normal(P),
    /// A change of the membership.
    Membership(M),
}

impl RaftCodec for Payload {
    type Fields = PayloadFields<Proposal, Coded<Membership<u64, Member>>>;

    fn fields(&self) -> impl Serialize {
        match self {
            Self::Blank => PayloadFields::Blank,
            Self::Normal(proposal) => PayloadFields::Normal(proposal),
            Self::Membership(members) => PayloadFields::Membership(members.fields()),
        }
    }

    fn from_fields(fields: Self::Fields) -> Option<Self> {
        Some(match fields {
            PayloadFields::Blank => Self::Blank,
            PayloadFields::Normal(proposal) => Self::Normal(proposal),
            PayloadFields::Membership(Coded(members)) => Self::Membership(members),
        })
    }
}

impl RaftCodec for Entry {
    type Fields = (Coded<LogId>, Coded<Payload>);

    fn fields(&self) -> impl Serialize {
        (self.log_id.fields(), self.payload.fields())
    }

    fn from_fields((Coded(log_id), Coded(payload)): Self::Fields) -> Option<Self> {
        Some(Self { log_id, payload })
    }
}
