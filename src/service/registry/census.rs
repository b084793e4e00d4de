//! Statistics of chains and links, for monitoring. The two chains of a room count as one, under the
//! room's name. Clients choose those names, and there may be millions of them, so only the largest
//! rooms are reported individually.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ChainKind, Registry, Serial, UnlinkedReason};
use crate::base::ids::{ChainName, Part};

/// The totals of the largest chains, and the sum over all other chains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// The largest chains, the largest first.
    pub largest: Vec<(ChainName, RoomCounts)>,
    /// All other chains together; `None` if there are none.
    pub others: Option<RoomCounts>,
}

/// What the operator sees of a room, in every view and metric. `index::present` says which clients
/// are present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoomCounts {
    /// Members, including those that are away.
    pub members: u64,
    /// Plain JSON clients in the path.
    pub plain_clients: u64,
    /// Clients, including those that have crashed or are cut off.
    pub clients: u64,
    /// Clients that are cut off from the path.
    pub cut_off: u64,
    /// Sockets with a pending request.
    pub asks: u64,
    /// Links between the first and the last present client of the path.
    pub links: u64,
    /// Neighbours between those two clients that are not linked, and should be.
    pub broken_links: u64,
}

/// What the operator sees of all rooms together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterCounts {
    /// Rooms with a client or with stored data.
    pub rooms: u64,
    /// Rooms with a member or a plain JSON client.
    pub rooms_in_use: u64,
    /// Rooms with a broken link.
    pub broken_rooms: u64,
    /// The sum over all rooms.
    pub sum: RoomCounts,
}

/// What the operator sees of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolCounts {
    /// Its rooms that have a member.
    pub rooms: u64,
    /// The members of those rooms.
    pub members: u64,
}

/// Counts of what a chain holds, whether or not its clients are present. STATUS replies with them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainTotals {
    /// Clients, including those that are cut off.
    pub clients: u64,
    /// Clients that are cut off from the path.
    pub cut_off: u64,
    /// Sockets with a pending request.
    pub asks: u64,
    /// Links between neighbours in the path.
    pub links: u64,
    /// Neighbours in the path that are not linked, and should be.
    pub broken_links: u64,
}

/// The order in which chains are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainOrder<'a> {
    /// Only chains with broken links, the chain with the most broken links first.
    Gaps,
    /// Only chains whose names begin with a prefix, in name order.
    Name {
        /// The beginning of the names.
        prefix: &'a str,
    },
    /// The room with the most members and plain JSON clients first.
    Size,
}

/// The number of encrypted links of connected clients, by their reported paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PathTotals {
    pub(crate) direct: u64,
    pub(crate) relayed: u64,
    pub(crate) none: u64,
}

/// The health of a client's links. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkCondition {
    /// Nothing is known to be wrong.
    Sound,
    /// A link has ended, and the next attempt has not begun.
    Unlinked,
    /// A link does not work, or not yet.
    Failing,
}

impl ChainTotals {
    /// Returns the sum of both totals.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            clients: self.clients + other.clients,
            cut_off: self.cut_off + other.cut_off,
            asks: self.asks + other.asks,
            links: self.links + other.links,
            broken_links: self.broken_links + other.broken_links,
        }
    }
}

impl RoomCounts {
    /// Returns the number of members and plain JSON clients.
    pub(super) fn occupants(self) -> u64 {
        self.members + self.plain_clients
    }

    /// Returns the sum of both counts.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.with(other, |one, other| one + other)
    }

    /// Subtracts `part`, which must be included in these counts.
    pub(super) fn minus(self, part: Self) -> Self {
        self.with(part, |all, part| all - part)
    }

    fn with(self, other: Self, of: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            members: of(self.members, other.members),
            plain_clients: of(self.plain_clients, other.plain_clients),
            clients: of(self.clients, other.clients),
            cut_off: of(self.cut_off, other.cut_off),
            asks: of(self.asks, other.asks),
            links: of(self.links, other.links),
            broken_links: of(self.broken_links, other.broken_links),
        }
    }
}

impl Registry {
    /// Returns the totals of the `named_max` largest chains, and the sum over all other chains.
    /// A pool's rooms always count among the other chains, because each match has a new name.
    /// Takes time in proportion to `named_max`.
    pub fn census(&self, named_max: usize) -> Census {
        let mut largest = self.chains(ChainOrder::Size, named_max);
        largest.retain(|(name, _)| name.numbered().is_none());
        let named = largest.iter().fold(RoomCounts::default(), |sum, (_, chain)| sum.plus(*chain));
        let tallies = &self.index.tallies;
        let others = (tallies.by_size.len() > largest.len()).then(|| tallies.counts.minus(named));
        Census { largest, others }
    }

    /// Returns the operator's counts over all rooms, in constant time.
    pub fn counts(&self) -> ClusterCounts {
        let tallies = &self.index.tallies;
        ClusterCounts {
            rooms: tallies.rooms,
            rooms_in_use: tallies.rooms_in_use,
            broken_rooms: tallies.by_broken_links.len() as u64,
            sum: tallies.counts,
        }
    }

    /// Returns the operator's counts of a room.
    pub fn counts_of(&self, room: &ChainName) -> RoomCounts {
        self.index.chains.counts(room)
    }

    /// Returns the pools that have a member and whose names begin with `prefix`, in name order.
    pub(crate) fn pools(&self, prefix: &str) -> impl Iterator<Item = (&ChainName, &PoolCounts)> {
        let from = self.index.tallies.pools.range(ChainName(prefix.into())..);
        from.take_while(move |(name, _)| name.0.starts_with(prefix))
    }

    /// Returns the number of clients of a room, including those that are cut off.
    pub fn clients_of(&self, chain: &ChainName) -> u64 {
        self.index.chains.of_room(chain).map(|it| it.len()).sum()
    }

    /// Counts encrypted links, in constant time.
    pub(crate) fn links_by_path(&self) -> PathTotals {
        let paths = &self.index.link_paths;
        let none = paths.pathless().len() as u64;
        PathTotals { direct: paths.direct, relayed: paths.relayed, none }
    }

    /// Returns the clients at both ends of encrypted links without a path, the oldest link first.
    pub(crate) fn clients_without_path(&self) -> impl Iterator<Item = Serial> {
        self.index.link_paths.pathless_clients()
    }

    /// Returns the state of the worse of a connected member's two links. No link is due on a side
    /// where nobody is present.
    pub(crate) fn link_condition(&self, client: Serial) -> LinkCondition {
        let account = self.account_of(client).filter(|it| it.session.is_some() && it.is_present());
        let Some(account) = account else { return LinkCondition::Sound };
        let chain = self.index.chains.of_nodes(&account.chain);
        let is_due = |part| {
            chain.is_some_and(|it| !it.is_path(client) || it.has_present_beyond(client, part))
        };
        let [tail, head] = [Part::Tail, Part::Head].map(|part| {
            let word = account.word(part);
            match word.lack {
                None if self.index.link_paths.pathless().contains(&word.link) => {
                    LinkCondition::Failing
                }
                None | Some(UnlinkedReason::First | UnlinkedReason::Tip) => LinkCondition::Sound,
                Some(_) if is_due(part) => LinkCondition::Unlinked,
                Some(_) => LinkCondition::Sound,
            }
        });
        tail.max(head)
    }

    /// Returns the first `max` rooms in the given order, each with the sum over its chains.
    pub fn chains(&self, order: ChainOrder<'_>, max: usize) -> Vec<(ChainName, RoomCounts)> {
        let tallies = &self.index.tallies;
        let names: Vec<ChainName> = match order {
            ChainOrder::Gaps => {
                tallies.by_broken_links.iter().take(max).map(|it| it.1.clone()).collect()
            }
            ChainOrder::Name { prefix } => self.names_with(prefix, max),
            ChainOrder::Size => tallies.by_size.iter().take(max).map(|it| it.1.clone()).collect(),
        };
        let with_counts = |name| {
            let counts = self.counts_of(&name);
            (name, counts)
        };
        names.into_iter().map(with_counts).collect()
    }

    /// Returns the first `max` names that begin with `prefix`, of the rooms that have a client.
    fn names_with(&self, prefix: &str, max: usize) -> Vec<ChainName> {
        let mut names = BTreeSet::new();
        // The default room is stored under the empty name, so a search by its display name must add
        // it separately.
        if ChainName::DEFAULT.starts_with(prefix) && self.clients_of(&ChainName::default()) > 0 {
            names.insert(ChainName::default());
        }
        for kind in ChainKind::BOTH {
            let from = self.index.chains.of_kind(kind).names_from(ChainName(prefix.into()));
            names.extend(from.take_while(|name| name.0.starts_with(prefix)).take(max).cloned());
        }
        names.into_iter().take(max).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;
    use crate::{
        base::ids::{
            HeadAddr, Incarnation, InstanceId, OrphanAddr, RepairId, SessionId, Socket, Source,
            TailAddr, Timestamp,
        },
        registry::{Command, Proposal},
    };

    const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));

    fn session(connection: u64) -> SessionId {
        SessionId { instance: InstanceId(1), incarnation: Incarnation(0), connection }
    }

    fn socket(name: usize, client: u16, port: u16) -> Socket {
        Socket::parse(&format!("10.{name}.0.{client}:{port}")).unwrap()
    }

    fn apply(registry: &mut Registry, command: Command) {
        registry.apply(&Proposal { at: Timestamp(0), batch: None, commands: vec![command] });
    }

    /// Returns a registry with chains of these lengths, each named by its index in `lengths`.
    fn chains(lengths: &[u16]) -> Registry {
        let mut registry = Registry::default();
        for (name, length) in lengths.iter().enumerate() {
            for client in 0..*length {
                let connect = Command::Connect {
                    session: session((name as u64) << 16 | u64::from(client)),
                    source: Source::of(SOURCE),
                    chain: ChainName(name.to_string().into()),
                    head: HeadAddr(socket(name, client, HEAD)),
                    tail: TailAddr(socket(name, client, TAIL)),
                };
                apply(&mut registry, connect);
            }
        }
        registry
    }

    fn plain(clients: u64, asks: u64, links: u64, broken_links: u64) -> RoomCounts {
        RoomCounts { plain_clients: clients, clients, asks, links, broken_links, ..<_>::default() }
    }

    const HEAD: u16 = 1;
    const TAIL: u16 = 2;

    /// A client says that the neighbour of one of its sockets is gone.
    fn lose(registry: &mut Registry, name: usize, client: u16, port: u16) {
        let connection = u64::from(port) << 32 | (name as u64) << 16 | u64::from(client);
        let reconnect = Command::Reconnect {
            session: session(connection),
            source: Source::of(SOURCE),
            id: RepairId(connection.to_string().into()),
            orphan: OrphanAddr(socket(name, client, port)),
        };
        apply(registry, reconnect);
    }

    #[test]
    fn the_largest_chains_are_listed_and_the_rest_are_summed() {
        let registry = chains(&[2, 5, 1, 5, 3]);
        let census = registry.census(3);
        let names: Vec<_> = census.largest.iter().map(|(name, _)| &*name.0).collect();
        assert_eq!(names, ["1", "3", "4"], "among equals the first name");
        let five = plain(5, 1, 4, 0);
        assert_eq!(census.largest[0].1, five);
        let others = census.others.unwrap();
        assert_eq!(others, plain(3, 2, 1, 0));
        let all = census.largest.iter().fold(others, |sum, (_, chain)| sum.plus(*chain));
        let totals = registry.totals();
        assert_eq!((all.clients, all.asks, all.links), (totals.clients, totals.asks, totals.links));
        assert_eq!(registry.census(5).others, None);
    }

    #[test]
    fn broken_links_are_counted_for_each_chain_and_for_all() {
        let mut registry = chains(&[9, 7]);
        lose(&mut registry, 0, 1, HEAD);
        lose(&mut registry, 1, 1, HEAD);
        lose(&mut registry, 1, 4, HEAD);
        let census = registry.census(1);
        // Two of the nine clients wait: the client that lost its neighbour, and the tip.
        let largest = plain(9, 2, 7, 1);
        let others = plain(7, 3, 4, 2);
        assert_eq!((census.largest[0].1, census.others), (largest, Some(others)));
        let sum = plain(16, 5, 11, 3);
        assert_eq!(largest.plus(others), sum);
        let totals = registry.totals();
        assert_eq!((totals.links, totals.broken_links), (11, 3));
        assert_eq!((totals.clients, totals.chains), (16, 2));
    }

    #[test]
    fn cut_off_clients_count_both_as_clients_and_as_cut_off() {
        let mut registry = chains(&[4, 2]);
        lose(&mut registry, 0, 0, HEAD);
        lose(&mut registry, 0, 2, TAIL);
        let expected = RoomCounts { clients: 4, cut_off: 1, ..plain(3, 1, 2, 0) };
        assert_eq!(registry.census(1).largest[0].1, expected);
        let totals = registry.totals();
        assert_eq!((totals.clients, totals.cut_off, totals.links), (6, 1, 3));
    }

    #[test]
    fn registries_are_equal_if_their_records_are() {
        let mut registry = chains(&[3]);
        assert!(registry == chains(&[3]) && registry != chains(&[4]));
        lose(&mut registry, 0, 0, HEAD);
        assert!(registry != chains(&[3]) && registry == registry.clone());
    }
}
