//! A cache of the encoded messages of one chain, so that its readers share one encoding of each
//! message.
//!
//! The registry stays the only source of truth: a reader compares each member with the cached copy
//! while it holds the registry's lock, and encodes after releasing it. So nothing has to be
//! invalidated, and any entry may be dropped.

use std::collections::BTreeMap;

use super::feed::departures_kept;
use crate::{
    base::{
        ids::{MemberId, MemberIdExt as _},
        room::{RoomError, StateBytes},
    },
    registry::{Account, MemberFacts, Registry, Serial},
    wire::{
        members::{ListedMember, PageEnd},
        room::{state_line, state_parts},
        v2::ServerMessage,
    },
};

/// The minimum length of a MEMBER message, excluding the member's data.
const MEMBER_BYTES_MIN: usize = r#"{"msg":"MEMBER","node":"n0","rank":0}"#.len();

/// The base capacity of the member cache. Each subscriber adds to it.
const CACHED_MEMBERS_MIN: usize = 256;

/// A room's state with its version, or the reason that the state is unavailable.
pub(super) type PagedState = Result<(u64, StateBytes), RoomError>;

/// Identifies a [`PagedState`] within its room.
pub(super) type PagedVersion = Result<u64, RoomError>;

pub(super) fn version_of(state: &PagedState) -> PagedVersion {
    state.as_ref().map(|(version, _)| *version).map_err(|why| *why)
}

pub(super) fn parts_of(state: &PagedState) -> usize {
    state.as_ref().map_or(1, |(_, data)| state_parts(data.0.len()))
}

/// Identifies a cached MEMBER.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LineKey {
    pub(super) rank: Serial,
    /// Whether the member's data comes from a SET_DATA rather than from its CONNECT.
    has_changed_data: bool,
}

#[derive(Debug, Default)]
pub(super) struct LineCache {
    members: BTreeMap<LineKey, (MemberFacts, Option<Vec<u8>>)>,
    /// The encoded LEFT messages, by their position in the feed.
    departures: BTreeMap<u64, Vec<u8>>,
    state_version: Option<PagedVersion>,
    state_parts: BTreeMap<usize, Vec<u8>>,
    end: Option<(PageEnd, Vec<u8>)>,
}

impl LineCache {
    /// Bounds the memory of a chain that never becomes idle, where departed members accumulate.
    /// It invalidates all [`LineKey`]s.
    pub(super) fn trim(&mut self, subscribers: usize) {
        // Allow five members per local subscriber, because members may be spread over five
        // instances.
        if self.members.len() > CACHED_MEMBERS_MIN + 5 * subscribers {
            self.members.clear();
        }
        while self.departures.len() > departures_kept(subscribers) {
            self.departures.pop_first();
        }
    }

    /// Copies a member unless the cached copy is equal. Returns the key for [`Self::member`], and
    /// a lower bound of the message's length.
    ///
    /// A reader that has not asked for `current` data gets the data from the member's CONNECT,
    /// because it would mistake a member with changed data for a different member.
    pub(super) fn refresh(
        &mut self,
        registry: &Registry,
        (rank, account): (Serial, &Account),
        current: bool,
    ) -> (LineKey, usize) {
        let attributes = registry.attributes_of(account.client);
        let changed = attributes.filter(|_| current).and_then(|it| it.data.as_deref());
        let data = changed.unwrap_or(&account.profile.data);
        let grants = attributes.map_or_default(|it| it.grants);
        let message = ListedMember {
            node: MemberId::from_raw(account.client.0),
            rank: rank.0,
            name: &account.profile.name,
            data,
            signing: account.keys.as_ref().map(|bound| bound.keys.signing),
            user: attributes.and_then(|it| it.user.as_deref()),
            moderate: grants.moderate,
            exclusive: grants.exclusive,
            write: grants.write,
            away: account.is_away(),
        };
        let key = LineKey { rank, has_changed_data: changed.is_some() };
        match self.members.get(&key).filter(|(facts, _)| message_of(rank, facts) == message) {
            Some((_, Some(line))) => return (key, line.len()),
            Some((_, None)) => {}
            None => {
                let facts = MemberFacts { data: data.into(), ..registry.facts_of(account) };
                self.members.insert(key, (facts, None));
            }
        }
        (key, MEMBER_BYTES_MIN + data.len())
    }

    pub(super) fn member(&mut self, key: LineKey) -> &[u8] {
        let (facts, line) = self.members.get_mut(&key).expect("`refresh` has inserted it");
        line.get_or_insert_with(|| ServerMessage::Member(message_of(key.rank, facts)).encode())
    }

    pub(super) fn departure(&mut self, position: u64, message: &ServerMessage<'_>) -> &[u8] {
        self.departures.entry(position).or_insert_with(|| message.encode())
    }

    pub(super) fn state_part(&mut self, state: &PagedState, index: usize) -> &[u8] {
        let version = version_of(state);
        if self.state_version.replace(version) != Some(version) {
            self.state_parts.clear();
        }
        self.state_parts.entry(index).or_insert_with(|| state_line(state, index))
    }

    pub(super) fn end(&mut self, end: PageEnd) -> &[u8] {
        self.end.take_if(|(cached, _)| *cached != end);
        &self.end.get_or_insert_with(|| (end, ServerMessage::Members(end).encode())).1
    }
}

fn message_of(rank: Serial, facts: &MemberFacts) -> ListedMember<'_> {
    ListedMember {
        node: MemberId::from_raw(facts.client.0),
        rank: rank.0,
        name: &facts.name,
        data: &facts.data,
        signing: facts.key,
        user: facts.user.as_deref(),
        moderate: facts.grants.moderate,
        exclusive: facts.grants.exclusive,
        write: facts.grants.write,
        away: facts.is_away,
    }
}
