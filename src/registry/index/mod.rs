//! The secondary indexes of the registry. All are derived from the records ([`update`]), so they
//! can be rebuilt at any time.

pub(super) mod link_paths;
pub(super) mod path;
pub(super) mod quotas;
pub(super) mod removal_order;
mod rooms;
pub(super) mod sections;
pub(super) mod sockets;
pub(super) mod timers;
pub(super) mod update;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    Image, PendingRef, Record, Section, Serial,
    account::Accounts,
    collections::sorted::SortedSet,
    index::{
        link_paths::LinkPaths,
        path::{Chain, NamedChains},
        quotas::Quotas,
        rooms::RoomIndex,
        sockets::Sockets,
        timers::{Timer, Timers},
    },
};
use crate::base::ids::{ChainName, Endpoint, Part, PeerId, RepairId, SessionId, Source, Timestamp};

/// The weight of a chain in rankings and in totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Ranks {
    clients: u64,
    cut_off: u64,
    gaps: u64,
    links: u64,
}

/// Chains by how much there is of something in them, the most first.
pub(super) type Ranking = BTreeSet<(Reverse<u64>, ChainName)>;

/// All look-ups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    pub(super) sockets: Sockets,
    pub(super) chains: NamedChains,
    /// All chains by their clients.
    pub(super) by_size: Ranking,
    /// The chains with neighbours that are not linked, by how many.
    pub(super) by_gaps: Ranking,
    pub(super) sessions: SortedSet<(SessionId, PendingRef)>,
    pub(super) waiting: SortedSet<(RepairId, PendingRef)>,
    /// Sockets that no chain knows, and their waits.
    pub(super) callers: SortedSet<(Endpoint, Serial)>,
    pub(super) answers: BTreeMap<(Endpoint, Source, RepairId), Serial>,
    /// Pending requests whose address has been offered to a half-closed partner, and that partner.
    pub(super) offers: BTreeMap<PendingRef, PendingRef>,
    /// The windows that are open, and when each ends.
    pub(super) windows: BTreeMap<Timer, Timestamp>,
    /// The pending requests that a repair id may pair, each with its client's chain.
    pub(super) free: SortedSet<(RepairId, Option<ChainName>, PendingRef)>,
    pub(super) peers: BTreeMap<PeerId, Serial>,
    /// The clients of protocol 2.
    pub(super) accounts: Accounts,
    /// Their encrypted links.
    pub(super) link_paths: LinkPaths,
    /// The members by their ranks, but for the many whose rank is their own number.
    pub(super) rejoined: BTreeMap<Serial, Serial>,
    /// The join policies of the chains that operators have created.
    pub(super) terms: BTreeMap<ChainName, Serial>,
    pub(super) rooms: RoomIndex,
    /// The clients by their owners.
    pub(super) client_shares: Quotas,
    /// Those of them that are abandoned.
    pub(super) abandoned_shares: Quotas,
    /// The waits of sockets that no chain knows, by their owners.
    pub(super) caller_shares: Quotas,
    /// The cached responses, by the source that may retry.
    pub(super) answer_shares: Quotas,
    /// The EMNet entries by those that gave them.
    pub(super) peer_shares: Quotas,
    pub(super) timers: Timers,
    /// Clients that are cut off.
    pub(super) cut_off: u64,
    /// Neighbours in paths that are not linked, and should be.
    pub(super) gaps: u64,
    /// Links between clients of paths.
    pub(super) links: u64,
    /// Pending requests of clients.
    pub(super) asks: u64,
    /// Places whose surroundings changed since they were last settled.
    pub(super) unsettled: BTreeSet<(ChainName, Serial)>,
    /// Requests that entered or left an offer since they were last settled.
    pub(super) unsettled_offers: BTreeSet<PendingRef>,
    /// Requests whose possible matches have changed since they were last settled.
    pub(super) unsettled_asks: BTreeSet<PendingRef>,
    /// The chains that changed since they were last ranked, and what they counted for then.
    unranked: BTreeMap<ChainName, Ranks>,
}

impl Index {
    /// Returns the index of `image`, whose sockets are these, with the places of asking heads to be
    /// settled once more, which sets their gather timers and changes nothing else.
    pub(super) fn build(image: &Image, sockets: Sockets) -> Self {
        let mut index = Self { sockets, ..Self::default() };
        let mut runs = Vec::new();
        for (serial, record) in image.records.iter() {
            // A run is put together when all its sections are there.
            if let Record::Section(section) = record {
                let alone = Section { next: None, ..section.clone() };
                index.change_section(serial, &section.chain, None, Some(&alone));
                runs.push((serial, alone, section));
            } else {
                index.update_all_but_sockets(serial, None, Some(record));
                index.reorder(serial, None, Some(record), &image.meta);
                index.unsettled.clear();
            }
        }
        for (serial, alone, section) in runs {
            index.change_section(serial, &section.chain, Some(&alone), Some(section));
        }
        index.unranked =
            index.chains.iter().map(|(name, _)| (name.clone(), Ranks::default())).collect();
        index.rank_changed();
        index.unsettled_offers.clear();
        index.accounts.mark_published();
        // A registry at rest is settled; only the windows are to be opened again.
        index.unsettled_asks = index.waiting.iter().map(|(_, at)| *at).collect();
        for (name, chain) in index.chains.iter() {
            index.unsettled.extend(chain.asks.clients().map(|serial| (name.clone(), serial)));
        }
        index
    }

    /// Notes that a chain is about to change, and what it counts for until then.
    pub(super) fn note_change(&mut self, chain: &ChainName) {
        if !self.unranked.contains_key(chain) {
            self.unranked.insert(chain.clone(), self.ranks(chain));
        }
    }

    /// Ranks the chains that changed. Once for all that an entry brought about: what a chain
    /// counts for is found out by walks through its sections.
    pub(super) fn rank_changed(&mut self) {
        for (name, before) in std::mem::take(&mut self.unranked) {
            self.rank(&name, before);
        }
    }

    /// Returns the weight of a chain in each ranking and in the totals; nothing if it is not there.
    fn ranks(&self, name: &ChainName) -> Ranks {
        let chain = self.chains.get(name);
        let ranks = |chain: &Chain| Ranks {
            clients: chain.len(),
            cut_off: chain.cut_off(),
            gaps: chain.gaps(),
            links: chain.links(),
        };
        chain.map(ranks).unwrap_or_default()
    }

    /// Follows a chain that counted for `before`.
    fn rank(&mut self, name: &ChainName, before: Ranks) {
        let now = self.ranks(name);
        self.cut_off = self.cut_off - before.cut_off + now.cut_off;
        self.gaps = self.gaps - before.gaps + now.gaps;
        self.links = self.links - before.links + now.links;
        let rankings = [
            (&mut self.by_size, before.clients, now.clients),
            (&mut self.by_gaps, before.gaps, now.gaps),
        ];
        for (ranking, before, now) in rankings {
            if before != now {
                ranking.remove(&(Reverse(before), name.clone()));
                if now > 0 {
                    ranking.insert((Reverse(now), name.clone()));
                }
            }
        }
    }

    /// Opens a window that ends at `deadline`, or closes it.
    pub(super) fn set_window(&mut self, window: Timer, deadline: Option<Timestamp>) {
        let previous = match deadline {
            Some(at) => self.windows.insert(window, at),
            None => self.windows.remove(&window),
        };
        if previous == deadline {
            return;
        }
        if let Some(at) = previous {
            self.timers.remove(at, window);
        }
        if let Some(at) = deadline {
            self.timers.insert(at, window);
        }
    }

    /// Returns the pending requests of a session.
    pub(super) fn requests_of(&self, session: SessionId) -> Vec<PendingRef> {
        self.sessions
            .from((session, LOWEST))
            .take_while(|(of, _)| *of == session)
            .map(|(_, ask)| ask)
            .collect()
    }

    /// Returns whether a session has a pending request.
    pub(super) fn has_requests(&self, session: SessionId) -> bool {
        self.sessions.from((session, LOWEST)).next().is_some_and(|(of, _)| of == session)
    }

    /// Returns the requests that wait with a repair id.
    pub(super) fn requests_with(&self, id: &RepairId) -> impl Iterator<Item = PendingRef> + '_ {
        let of_id = id.clone();
        let waiting = self.waiting.from((id.clone(), LOWEST));
        waiting.take_while(move |(of, _)| *of == of_id).map(|(_, ask)| ask)
    }

    /// Returns the number of clients, over all chains.
    pub(super) fn clients(&self) -> u64 {
        self.client_shares.len()
    }
}

/// The first [`PendingRef`] in order.
pub(super) const LOWEST: PendingRef = PendingRef::Side(Serial(0), Part::Tail);
