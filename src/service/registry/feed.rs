//! Derives the events of the watch: the changes that a log entry made to members, hosts and rooms.
//! Each event holds the values as of its change. Every replica derives the same events in the same
//! order.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    Account, Attributes, Dataset, DepartureReason, Grants, MemberChange, Record, Registry, Room,
    RoomChange, Serial,
};
use crate::base::{ids::ChainName, keys::MemberKey};

/// The chains that a watch or a permission covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ChainScope {
    /// Every chain.
    All,
    /// Only this chain, or the rooms of this pool.
    One(ChainName),
}

impl ChainScope {
    pub(crate) fn contains(&self, chain: &ChainName) -> bool {
        match self {
            Self::All => true,
            Self::One(own) => own.covers(chain),
        }
    }
}

/// One change in one chain.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedEvent {
    /// The chain.
    pub chain: ChainName,
    /// The change.
    pub change: FeedChange,
}

/// The change of a [`FeedEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedChange {
    /// A membership began.
    Joined(Arc<MemberFacts>),
    /// A member has other data, another user, other grants or its first key, or is away or back.
    Updated(Arc<MemberFacts>),
    /// The membership of this client ended.
    Left(Serial, DepartureReason),
    /// The host and its epoch; `None` once the chain has no member.
    Host(Option<(Serial, u64)>),
    /// The version of the state; 0 if it was deleted.
    State(u64),
    /// Whether the room is closed.
    Closed(bool),
}

/// A snapshot of a member, as watchers see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberFacts {
    /// Its client.
    pub client: Serial,
    /// The name that it chose.
    pub name: Box<str>,
    /// Its current data.
    pub data: Box<str>,
    /// The key that it signs with.
    pub key: Option<MemberKey>,
    /// The user that its access token names.
    pub user: Option<Arc<str>>,
    /// The grants in that token.
    pub grants: Grants,
    /// Whether it is absent, and is still a member because of its own grace (rule 41).
    pub is_away: bool,
}

impl MemberFacts {
    fn new(account: &Account, attributes: Option<&Attributes>) -> Self {
        let data = attributes.and_then(|it| it.data.as_deref());
        Self {
            client: account.client,
            name: account.profile.name.as_str().into(),
            data: data.unwrap_or(&account.profile.data).into(),
            key: account.keys.as_ref().map(|bound| bound.keys.signing),
            user: attributes.and_then(|it| it.user.clone()),
            grants: attributes.map_or_default(|it| it.grants),
            is_away: account.is_away(),
        }
    }
}

impl FeedEvent {
    fn new(chain: &ChainName, change: FeedChange) -> Self {
        Self { chain: chain.clone(), change }
    }

    /// Returns the events that describe the change of a room from `old` to `new`.
    pub(super) fn of_room(old: Option<&Room>, new: &Room) -> impl Iterator<Item = Self> + use<> {
        let (version, is_closed) = old.map_or((0, false), |it| (it.state.version, it.is_closed));
        let changes = [
            (version != new.state.version).then_some(FeedChange::State(new.state.version)),
            (is_closed != new.is_closed).then_some(FeedChange::Closed(new.is_closed)),
        ];
        changes.map(|change| Some(Self::new(&new.chain, change?))).into_iter().flatten()
    }

    /// Returns an estimate of the heap memory that the event holds, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let (FeedChange::Joined(it) | FeedChange::Updated(it)) = &self.change else { return 0 };
        let user = it.user.as_deref().map_or_default(str::len);
        size_of::<MemberFacts>() + it.name.len() + it.data.len() + user + self.chain.0.len()
    }
}

/// The events of the entry that is being applied.
#[derive(Clone, Debug, Default)]
pub(super) struct FeedDraft {
    pub(super) events: Vec<FeedEvent>,
    /// The room events of the current command or deadline. They are held back so that they follow
    /// its member events.
    pub(super) of_rooms: Vec<FeedEvent>,
    /// How many of the entry's member changes and room changes have been turned into events.
    seen: (usize, usize),
}

impl Registry {
    /// Returns a member as it is now.
    pub fn facts_of(&self, account: &Account) -> MemberFacts {
        MemberFacts::new(account, self.attributes_of(account.client))
    }

    /// Returns the host of a chain and its epoch.
    pub(crate) fn host_of(&self, chain: &ChainName) -> Option<(Serial, u64)> {
        self.chain_members(chain, Serial(0)).next().map(|(rank, host)| (host.client, rank.0))
    }

    /// Adds the events of the command or deadline that has just settled. They cannot be built
    /// earlier, because a member's records are inconsistent while a command is being executed.
    pub(super) fn extend_feed(&mut self) {
        let mut draft = std::mem::take(&mut self.feed);
        let changes = &self.applied.member_changes[draft.seen.0..];
        for MemberChange { chain, client, why, .. } in changes {
            let joined = || {
                let facts = self.account_of(*client).map(|it| self.facts_of(it));
                let gone = || MemberFacts { client: *client, ..MemberFacts::default() };
                FeedChange::Joined(Arc::new(facts.unwrap_or_else(gone)))
            };
            let change = why.map_or_else(joined, |why| FeedChange::Left(*client, why));
            draft.events.push(FeedEvent::new(chain, change));
        }
        let mut announced = BTreeSet::new();
        for MemberChange { chain, rank, .. } in changes {
            // The host has changed if a rank below the current epoch has ended, or if the host's
            // own rank has just begun.
            let host = self.host_of(chain);
            if host.is_none_or(|(_, epoch)| rank.0 <= epoch) && announced.insert(chain) {
                draft.events.push(FeedEvent::new(chain, FeedChange::Host(host)));
            }
        }
        for same in self.applied.room_changes[draft.seen.1..].chunk_by(PartialEq::eq) {
            let RoomChange { chain, rank } = &same[0];
            let is_current = |it: &&Account| it.membership.map(|it| it.rank) == *rank;
            if let Some(member) = rank.and_then(|rank| self.member_at(rank)).filter(is_current) {
                let change = FeedChange::Updated(Arc::new(self.facts_of(member)));
                draft.events.push(FeedEvent::new(chain, change));
            }
        }
        draft.events.append(&mut draft.of_rooms);
        draft.seen = (self.applied.member_changes.len(), self.applied.room_changes.len());
        self.feed = draft;
    }

    /// Returns the events that describe a chain's current members, host and room to a new watcher.
    pub(crate) fn list_chain(&self, chain: &ChainName) -> Vec<FeedEvent> {
        let members = self.chain_members(chain, Serial(0));
        let joined = members.map(|(_, it)| FeedChange::Joined(Arc::new(self.facts_of(it))));
        let host = self.host_of(chain).map(|host| FeedChange::Host(Some(host)));
        let room = self.room(chain).into_iter().flat_map(|room| FeedEvent::of_room(None, room));
        joined.chain(host).map(|change| FeedEvent::new(chain, change)).chain(room).collect()
    }
}

impl Dataset {
    /// Returns the events that describe the chains in `scope` to a new watcher. This scans all
    /// records and needs no index, so it can run on a clone of the dataset while the registry keeps
    /// applying entries.
    pub(crate) fn into_list(self, scope: &ChainScope) -> impl Iterator<Item = FeedEvent> + use<> {
        let (mut members, mut attributes, mut rooms) = (Vec::new(), Vec::new(), Vec::new());
        for (serial, record) in self.records.iter() {
            if let Some(it) = record.account().filter(|it| scope.contains(&it.chain)) {
                members.extend(it.membership.map(|membership| (membership.rank, serial)));
            } else if let Some(it) = record.attributes().filter(|it| scope.contains(&it.chain)) {
                attributes.push((it.client, serial));
            } else if let Some(it) = record.room().filter(|it| scope.contains(&it.chain)) {
                rooms.extend(FeedEvent::of_room(None, it));
            }
        }
        members.sort_unstable();
        attributes.sort_unstable();
        let mut hosted = BTreeSet::new();
        let members = members.into_iter().filter_map(move |(rank, serial)| {
            let account = self.records.get(serial).and_then(Record::account)?;
            let at = attributes.binary_search_by_key(&account.client, |(client, _)| *client).ok();
            let own = at.and_then(|at| self.records.get(attributes[at].1)?.attributes());
            let joined = FeedChange::Joined(Arc::new(MemberFacts::new(account, own)));
            let host = FeedChange::Host(Some((account.client, rank.0)));
            let changes = [Some(joined), hosted.insert(account.chain.clone()).then_some(host)];
            Some(changes.map(|change| Some(FeedEvent::new(&account.chain, change?))))
        });
        members.flatten().flatten().chain(rooms)
    }
}
