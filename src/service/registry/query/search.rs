//! The search for players, among the clients and the recent departures.
//!
//! No index serves it, because an index of names would cost every join time and memory. The search
//! scans a copy-on-write clone of the records instead, while the registry keeps applying entries.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::event_log::{RecentDepartures, RegistryAndLog};
use crate::{
    base::ids::{ChainName, Endpoint, InstanceId, MemberId, Source, Timestamp},
    registry::{Account, Client, Player, PlayerDeparture, ProbeState, Record, Serial, Table},
};

/// The longest text of a search, in bytes. No name, user or origin is longer.
pub(crate) const SEARCH_BYTES_MAX: usize = 256;

/// The most results of one kind that a search lists.
pub(crate) const SEARCH_RESULTS_MAX: usize = 50;

/// The text of a search, in every way in which it can be read.
#[derive(Clone, Debug)]
pub(crate) struct PlayerQuery {
    lowercase: String,
    client: Option<Serial>,
    address: Option<IpAddr>,
    socket: Option<Endpoint>,
    room: Option<ChainName>,
}

/// How well a player matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Closeness {
    Partial,
    Exact,
}

impl PlayerQuery {
    /// Returns `None` for a text that is blank, or longer than [`SEARCH_BYTES_MAX`].
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = Some(text.trim()).filter(|it| (1..=SEARCH_BYTES_MAX).contains(&it.len()))?;
        // The results show an IPv6 source as its /64.
        let address = text.strip_suffix("/64").unwrap_or(text).parse::<IpAddr>();
        let socket = text.parse::<SocketAddr>().ok();
        Some(Self {
            lowercase: text.to_lowercase(),
            client: text.parse::<MemberId>().ok().map(|id| Serial(id.number())),
            address: address.ok().map(|it| it.to_canonical()),
            socket: socket.map(|it| Endpoint { ip: it.ip().to_canonical(), port: it.port() }),
            room: ChainName::parse(text),
        })
    }

    pub(crate) fn closeness(&self, player: &Player) -> Option<Closeness> {
        let is_asked_for = |it: &Endpoint| Some(it.ip) == self.address || Some(*it) == self.socket;
        let is_exact = self.client.is_some_and(|it| Some(it) == player.client)
            || self.address.is_some_and(|it| Source::of(it) == player.source)
            || player.sockets.iter().flatten().any(is_asked_for)
            || self.room.as_ref().zip(player.room.as_ref()).is_some_and(|(it, of)| it.covers(of));
        if is_exact {
            return Some(Closeness::Exact);
        }
        self.in_text(&player.name).max(player.user.as_deref().and_then(|it| self.in_text(it)))
    }

    fn in_text(&self, text: &str) -> Option<Closeness> {
        let text = text.to_lowercase();
        let closeness = if text == self.lowercase { Closeness::Exact } else { Closeness::Partial };
        text.contains(&self.lowercase).then_some(closeness)
    }

    pub(crate) fn closeness_of_refusal(&self, refusal: &RefusalFacts) -> Option<Closeness> {
        let of_origin = refusal.origin.as_deref().and_then(|it| self.in_text(it));
        self.closeness(&refusal.player).max(of_origin)
    }
}

/// Returns the first matches, with the exact ones in front, so that a thousand Adams cannot hide
/// Ada. It returns one more than [`SEARCH_RESULTS_MAX`] if there are more.
pub(crate) fn best_matches<T>(
    items: impl Iterator<Item = T>,
    closeness: impl Fn(&T) -> Option<Closeness>,
) -> Vec<T> {
    let (mut exact, mut partial) = (Vec::new(), Vec::new());
    for item in items {
        match closeness(&item) {
            Some(Closeness::Exact) => exact.push(item),
            Some(Closeness::Partial) if partial.len() <= SEARCH_RESULTS_MAX => partial.push(item),
            Some(Closeness::Partial) | None => {}
        }
        if exact.len() > SEARCH_RESULTS_MAX {
            break;
        }
    }
    exact.into_iter().chain(partial).take(SEARCH_RESULTS_MAX + 1).collect()
}

/// Whom an instance has refused, and why. Instances send this to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RefusalFacts {
    pub(crate) player: Player,
    /// The origin of a web page.
    pub(crate) origin: Option<Box<str>>,
    /// The label in metrics.
    pub(crate) reason: String,
    /// The cause, for people.
    pub(crate) text: String,
    /// The reason that was given for a removal or a ban.
    pub(crate) message: Option<String>,
}

/// A refusal that a search has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundRefusal {
    pub(crate) facts: RefusalFacts,
    /// How often it has happened.
    pub(crate) count: u64,
    /// The milliseconds since it last happened.
    pub(crate) ago_ms: u64,
}

/// A client that a search has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FoundClient {
    pub(crate) player: Player,
    pub(crate) state: PlayerState,
    pub(crate) joined: Timestamp,
    pub(crate) last_active: Timestamp,
    /// The instance that has its session.
    pub(crate) instance: Option<InstanceId>,
}

/// How a client takes part in its room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlayerState {
    Connected,
    /// A member with a session that has yet to answer a probe.
    Probed,
    /// A member without a session.
    Reconnecting,
    /// A member that is within its own grace.
    Away,
    /// A plain JSON client.
    Plain,
    /// A node whose membership has ended.
    Former,
}

impl PlayerState {
    fn of(account: Option<&Account>) -> Self {
        match account {
            None => Self::Plain,
            Some(it) if it.membership.is_none() => Self::Former,
            Some(it) if it.is_away() => Self::Away,
            Some(it) if it.session.is_none() => Self::Reconnecting,
            Some(it) if it.probe == ProbeState::Pending => Self::Probed,
            Some(_) => Self::Connected,
        }
    }
}

/// The results of [`PlayerSnapshot::search`], each list as [`best_matches`] returns it.
#[derive(Debug)]
pub(crate) struct FoundPlayers {
    /// Members and plain JSON clients.
    pub(crate) present: Vec<FoundClient>,
    /// The newest first.
    pub(crate) departures: Vec<PlayerDeparture>,
    /// Former members whose departure this instance does not remember.
    pub(crate) former: Vec<FoundClient>,
}

/// The clients and departures as of one log entry.
#[derive(Debug)]
pub(crate) struct PlayerSnapshot {
    records: Table<Record>,
    departures: RecentDepartures,
}

impl PlayerSnapshot {
    /// This copies no record, so it is quick enough to run under the registry's lock.
    pub(crate) fn of(look: RegistryAndLog<'_>) -> Self {
        let records = look.registry.dataset().records.clone();
        Self { records, departures: look.history.departures.clone() }
    }

    /// Takes time in proportion to the number of records.
    pub(crate) fn search(&self, query: &PlayerQuery) -> FoundPlayers {
        let (mut accounts, mut users) = (Vec::new(), Vec::new());
        for (_, record) in self.records.iter() {
            accounts.extend(record.account().map(|it| (it.client, it)));
            users.extend(record.attributes().and_then(|it| Some((it.client, it.user.as_ref()?))));
        }
        accounts.sort_unstable_by_key(|(client, _)| *client);
        users.sort_unstable_by_key(|(client, _)| *client);
        let remembered = self.departures.newest_first().filter_map(|it| it.player.client);
        let remembered = BTreeSet::from_iter(remembered);
        let clients = |is_wanted: &dyn Fn(Serial, PlayerState) -> bool| {
            let found = self.records.iter().filter_map(|(serial, record)| {
                let (client, account) = (record.client()?, value_of(&accounts, serial));
                is_wanted(serial, PlayerState::of(account))
                    .then(|| FoundClient::new((serial, client), account, value_of(&users, serial)))
            });
            best_matches(found, |it| query.closeness(&it.player))
        };
        let departures =
            best_matches(self.departures.newest_first(), |it| query.closeness(&it.player));
        FoundPlayers {
            present: clients(&|_, state| state != PlayerState::Former),
            departures: departures.into_iter().cloned().collect(),
            former: clients(&|it, state| state == PlayerState::Former && !remembered.contains(&it)),
        }
    }
}

fn value_of<T: Copy>(sorted: &[(Serial, T)], client: Serial) -> Option<T> {
    Some(sorted[sorted.binary_search_by_key(&client, |(client, _)| *client).ok()?].1)
}

impl FoundClient {
    fn new(
        (serial, client): (Serial, &Client),
        account: Option<&Account>,
        user: Option<&Arc<str>>,
    ) -> Self {
        Self {
            player: Player::of_client((serial, client), account, user),
            state: PlayerState::of(account),
            joined: client.joined,
            last_active: client.refreshed,
            instance: account.and_then(|it| Some(it.session?.instance)),
        }
    }
}
