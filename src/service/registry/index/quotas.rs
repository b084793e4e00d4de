//! Counts the entries of each source address and network, and keeps them in eviction order (see
//! [`crate::registry::rules::eviction`]).
//!
//! An IPv6 entry counts twice: towards its source (a /64) and towards its /48. In the rankings, a
//! *network* is an IPv6 /48 or a single IPv4 address. The *victim* of a source or network is the
//! entry that it would lose next.

use std::collections::BTreeMap;

use crate::{
    base::ids::{QuotaKey, Source},
    registry::{Serial, collections::sorted::SortedSet, record::EvictionRank},
};

/// An entry of a quota, sortable in eviction order: the rank is in the highest bits, above the
/// serial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ranked(u64);

const RANK_SHIFT: u32 = 61;

impl Ranked {
    fn new(rank: EvictionRank, serial: Serial) -> Self {
        Self((rank as u64) << RANK_SHIFT | serial.0)
    }

    fn is(self, rank: EvictionRank) -> bool {
        self.0 >> RANK_SHIFT == rank as u64
    }

    fn serial(self) -> Serial {
        Serial(self.0 & ((1 << RANK_SHIFT) - 1))
    }
}

/// The entries of one source or network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Quota {
    #[default]
    Nothing,
    /// Most sources have a single entry, which needs no allocation.
    One(Ranked),
    Many(Box<Entries>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Entries {
    /// In eviction order.
    all: SortedSet<Ranked>,
    /// The number of clients that are silent and never had a partner.
    new: u32,
}

/// Networks ordered by their number of entries, and then by the serial of their victim. The address
/// is not part of the key, so an attacker cannot choose an address that makes other networks lose
/// ties.
type NetworkRanking = SortedSet<(u32, Serial)>;

/// The keys of one network in the two rankings of [`Quotas`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct NetworkRanks {
    most: Option<(u32, Serial)>,
    most_new: Option<(u32, Serial)>,
}

impl Entries {
    fn insert(&mut self, entry: Ranked) {
        self.all.insert(entry);
        self.new += u32::from(entry.is(EvictionRank::New));
    }
}

impl Quota {
    fn len(&self) -> u32 {
        match self {
            Self::Nothing => 0,
            Self::One(_) => 1,
            Self::Many(entries) => entries.all.len() as u32,
        }
    }

    fn insert(&mut self, entry: Ranked) {
        match self {
            Self::Nothing => *self = Self::One(entry),
            Self::One(other) => {
                let mut entries = Entries::default();
                [*other, entry].into_iter().for_each(|entry| entries.insert(entry));
                *self = Self::Many(Box::new(entries));
            }
            Self::Many(entries) => entries.insert(entry),
        }
    }

    fn remove(&mut self, entry: Ranked) {
        let Self::Many(entries) = self else {
            *self = Self::Nothing;
            return;
        };
        entries.all.remove(entry);
        entries.new -= u32::from(entry.is(EvictionRank::New));
        if let (1, Some(last)) = (entries.all.len(), entries.all.last()) {
            *self = Self::One(last);
        }
    }

    /// Returns the entry to evict: the newest client of the highest rank or, in a table without
    /// clients, the oldest entry.
    fn victim(&self) -> Option<Serial> {
        let all = match self {
            Self::Nothing => return None,
            Self::One(entry) => return Some(entry.serial()),
            Self::Many(entries) => &entries.all,
        };
        let last = all.last()?;
        if last.is(EvictionRank::Aging) {
            return all.first().map(|first| first.serial());
        }
        if !last.is(EvictionRank::New) {
            return Some(last.serial());
        }
        // Reported and new clients have the same priority, so evict whichever is newer.
        let before = all.before(Ranked::new(EvictionRank::New, Serial(0)));
        let reported = before.filter(|entry| entry.is(EvictionRank::Reported));
        Some(reported.map_or(last.serial(), |reported| last.serial().max(reported.serial())))
    }

    fn ranks(&self) -> NetworkRanks {
        let (new, last) = match self {
            Self::Nothing => return NetworkRanks::default(),
            Self::One(entry) => (u32::from(entry.is(EvictionRank::New)), Some(*entry)),
            Self::Many(entries) => (entries.new, entries.all.last()),
        };
        NetworkRanks {
            most: self.victim().map(|victim| (self.len(), victim)),
            most_new: last.filter(|_| new > 0).map(|last| (new, last.serial())),
        }
    }
}

/// The entries of one size-limited table of the registry, such as its clients, grouped by where
/// they came from: by source (an IPv4 address or an IPv6 /64), and by network (an IPv4 address or
/// an IPv6 /48).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Quotas {
    /// The entries of each source and network, by [`QuotaKey::number`].
    held: BTreeMap<u64, Quota>,
    /// The networks, by their number of entries.
    most: NetworkRanking,
    /// The networks, by their number of silent clients that have never had a partner.
    most_new: NetworkRanking,
    len: u64,
}

impl Quotas {
    pub(in crate::registry) fn len(&self) -> u64 {
        self.len
    }

    /// Adds an entry, removes it, or changes its eviction rank.
    pub(in crate::registry) fn change(
        &mut self,
        source: Source,
        serial: Serial,
        old: Option<EvictionRank>,
        new: Option<EvictionRank>,
    ) {
        self.len = self.len + u64::from(new.is_some()) - u64::from(old.is_some());
        let network = network_of(source);
        for holder in source.holders().map(QuotaKey::number) {
            let quota = self.held.entry(holder).or_default();
            let before = quota.ranks();
            old.inspect(|rank| quota.remove(Ranked::new(*rank, serial)));
            new.inspect(|rank| quota.insert(Ranked::new(*rank, serial)));
            let now = quota.ranks();
            if quota.len() == 0 {
                self.held.remove(&holder);
            }
            if holder == network {
                replace(&mut self.most, before.most, now.most);
                replace(&mut self.most_new, before.most_new, now.most_new);
            }
        }
    }

    fn ranks(&self, source: Source) -> NetworkRanks {
        self.held.get(&network_of(source)).map_or_default(Quota::ranks)
    }

    /// Returns the number of entries under a quota key.
    pub(in crate::registry) fn of(&self, holder: QuotaKey) -> u64 {
        self.held.get(&holder.number()).map_or_default(|quota| quota.len().into())
    }

    /// Returns the entry to evict under a quota key.
    pub(in crate::registry) fn victim(&self, holder: QuotaKey) -> Option<Serial> {
        self.held.get(&holder.number())?.victim()
    }

    /// Returns the victim of the network with the most clients. In a tie, the newcomer's own
    /// network loses a client, or else the network whose victim is newest. The `tip`, which the
    /// newcomer will link with, is spared if another network has as many clients.
    pub(in crate::registry) fn newest_of_most(
        &self,
        newcomer: Source,
        tip: Option<Serial>,
    ) -> Option<Serial> {
        let own = self.ranks(newcomer).most;
        let (most, last) = self.most.last()?;
        let is_other = |(_, victim): &(u32, Serial)| Some(*victim) != tip;
        let mut newest = self.most.from((most, Serial(0))).rev();
        pick(&self.most, own.filter(is_other), newest.find(is_other)).or(Some(last))
    }

    /// Returns the newest silent client that has never had a partner, from the network with the
    /// most such clients. Ties are broken as in [`Self::newest_of_most`], without regard to the
    /// tip.
    pub(in crate::registry) fn newest_of_most_new(&self, newcomer: Source) -> Option<Serial> {
        let own = self.ranks(newcomer).most_new;
        pick(&self.most_new, own, self.most_new.last())
    }

    /// Returns the oldest entry of the network with the most entries. In a tie, the newcomer's own
    /// network loses an entry, or else the network whose entry is oldest.
    pub(in crate::registry) fn oldest_of_most(&self, newcomer: Option<Source>) -> Option<Serial> {
        let own = newcomer.and_then(|newcomer| self.ranks(newcomer).most);
        let (most, _) = self.most.last()?;
        pick(&self.most, own, self.most.from((most, Serial(0))).next())
    }
}

/// Moves a network in a ranking.
fn replace(
    ranking: &mut NetworkRanking,
    before: Option<(u32, Serial)>,
    now: Option<(u32, Serial)>,
) {
    if before != now {
        now.inspect(|rank| ranking.insert(*rank));
        before.inspect(|rank| ranking.remove(*rank));
    }
}

/// Returns the victim of the newcomer's `own` network if that network ties for the most entries,
/// and otherwise the victim in `other`.
fn pick(
    ranking: &NetworkRanking,
    own: Option<(u32, Serial)>,
    other: Option<(u32, Serial)>,
) -> Option<Serial> {
    let (most, _) = ranking.last()?;
    let own = own.filter(|(has, _)| *has == most);
    own.or(other).map(|(_, victim)| victim)
}

fn network_of(source: Source) -> u64 {
    source.site().map_or(QuotaKey::Source(source), QuotaKey::Network).number()
}
