//! The member list in protocol 2 (`proto-docs/protocol/members.md`). Each member is a message of
//! its own, so that a page of any length consists of flat objects of bounded size.

use serde::{Deserialize, Deserializer, Serialize};

use super::fields::{
    is_default,
    text::{self, named_enum, text_form},
};
use crate::base::{ids::MemberId, keys::MemberKey, limits::MEMBER_PAGE_MAX, room::Grants};

/// A request for one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest {
    /// The lowest rank that is wanted.
    #[serde(default)]
    pub from: u64,
    /// The most members that are wanted; 0 for the host alone.
    #[serde(default = "whole_page", deserialize_with = "limit")]
    pub limit: usize,
    /// Whether the client subscribes to later changes.
    #[serde(default)]
    pub watch: bool,
    /// Whether to list each member's current data and its later changes, instead of the data that
    /// the member joined with.
    #[serde(default, skip_serializing_if = "is_default")]
    pub current: bool,
    /// Whether to send the room's state before the end of the page.
    #[serde(default, skip_serializing_if = "is_default")]
    pub state: bool,
    /// Whether the end of the answer says if the room is closed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub closed: bool,
}

fn whole_page() -> usize {
    MEMBER_PAGE_MAX
}

fn limit<'a, D: Deserializer<'a>>(value: D) -> Result<usize, D::Error> {
    Ok(u64::deserialize(value)?.min(MEMBER_PAGE_MAX as u64) as usize)
}

named_enum! {
    /// Why the service refuses to send a page. A refusal also ends a subscription.
    PageRefusal {
        /// The subscriber has missed departures.
        Lagged = "lagged",
        /// The session represents no client.
        NotJoined = "not_joined",
        /// The operator has switched the list off.
        Off = "off",
        /// The instance has no leader, so its list may be stale.
        Unavailable = "unavailable",
    }
}

// An unknown reason, from a newer service, is treated as temporary.
text_form!(PageRefusal, |text| Self::parse(text).or(Some(Self::Unavailable)), |why| {
    why.as_str().to_owned()
});

/// The fields of MEMBER.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember<'a> {
    #[serde(with = "text")]
    pub node: MemberId,
    pub rank: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: &'a str,
    #[serde(default, skip_serializing_if = "is_default")]
    pub data: &'a str,
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub signing: Option<MemberKey>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub user: Option<&'a str>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub moderate: Option<bool>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub exclusive: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub write: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub away: bool,
}

impl ListedMember<'_> {
    pub fn grants(&self) -> Grants {
        Grants { moderate: self.moderate, exclusive: self.exclusive, write: self.write }
    }
}

/// The message that ends a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageEnd {
    /// The `from` of the next page.
    pub next: u64,
    #[serde(rename = "more")]
    pub has_more: bool,
    /// The host and its epoch are absent if the chain has no member.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub host: Option<MemberId>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub epoch: Option<u64>,
    /// Whether the room is closed, if the request has asked. A pushed page never has it, so a
    /// subscriber can tell that the value was read after its request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub closed: Option<bool>,
}
