//! The secondary indexes of the registry. All are derived from the records ([`update`]), so they
//! can be rebuilt at any time.
//!
//! Most indexes are updated with each change of a record. Two kinds are updated lazily, at the
//! latest at the end of a log entry: the expiry and eviction orders ([`removal_order`]), and the
//! rankings and totals of rooms. The `unsettled` sets are the work queues of `rules::settle`, and
//! are empty between commands.

pub(super) mod link_paths;
pub(super) mod path;
mod pools;
mod present;
pub(super) mod quotas;
pub(super) mod removal_order;
mod rooms;
pub(super) mod sections;
pub(super) mod sockets;
mod tallies;
pub(super) mod timers;
pub(super) mod update;

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ChainKey, Dataset, PendingRef, Record, Section, Serial,
    account::Accounts,
    collections::sorted::SortedSet,
    index::{
        link_paths::LinkPaths,
        path::Chains,
        pools::Pools,
        quotas::Quotas,
        rooms::RoomIndex,
        sockets::Sockets,
        tallies::{RoomTally, Tallies},
        timers::{Timer, Timers},
    },
};
use crate::base::ids::{ChainName, Endpoint, Part, PeerId, RepairId, SessionId, Source, Timestamp};

/// All secondary indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    pub(super) sockets: Sockets,
    pub(super) chains: Chains,
    pub(super) tallies: Tallies,
    /// All pending requests, by session.
    pub(super) sessions: SortedSet<(SessionId, PendingRef)>,
    /// The pending RECONNECT requests, by repair id.
    pub(super) waiting: SortedSet<(RepairId, PendingRef)>,
    /// The records of callers, by socket.
    pub(super) callers: SortedSet<(Endpoint, Serial)>,
    /// The records of cached responses, by the socket, source and repair id of their request.
    pub(super) answers: BTreeMap<(Endpoint, Source, RepairId), Serial>,
    /// The same records, by the partner that they name.
    pub(super) answers_by_partner: SortedSet<(Endpoint, Serial)>,
    /// Maps each request whose address is on offer to the half-closed request that got the offer.
    pub(super) offers: BTreeMap<PendingRef, PendingRef>,
    /// The windows that `rules::settle` has opened, and when each ends.
    pub(super) windows: BTreeMap<Timer, Timestamp>,
    /// The pending requests that a repair id may pair, each with its client's chain.
    pub(super) free: SortedSet<(RepairId, Option<ChainKey>, PendingRef)>,
    pub(super) peers: BTreeMap<PeerId, Serial>,
    /// The protocol 2 clients.
    pub(super) accounts: Accounts,
    /// The encrypted links of protocol 2 clients.
    pub(super) link_paths: LinkPaths,
    /// Maps a rank to its member. Most members are omitted, because their rank is their own serial.
    pub(super) rejoined: BTreeMap<Serial, Serial>,
    /// The join policies of the chains that operators have created.
    pub(super) terms: BTreeMap<ChainName, Serial>,
    /// The record of each room's farewells.
    pub(super) farewells: BTreeMap<ChainName, Serial>,
    pub(super) rooms: RoomIndex,
    pub(super) pools: Pools,
    /// The clients, by source.
    pub(super) client_quotas: Quotas,
    /// The abandoned clients, by source.
    pub(super) abandoned_quotas: Quotas,
    /// The callers, by source.
    pub(super) caller_quotas: Quotas,
    /// The cached responses, by the source that may retry.
    pub(super) answer_quotas: Quotas,
    /// The EMNet entries, by the source that added them.
    pub(super) peer_quotas: Quotas,
    pub(super) timers: Timers,
    /// Positions whose surroundings have changed since they were last settled.
    pub(super) unsettled: BTreeSet<(ChainKey, Serial)>,
    /// Requests that entered or left an offer since they were last settled.
    pub(super) unsettled_offers: BTreeSet<PendingRef>,
    /// Requests whose possible matches have changed since they were last settled.
    pub(super) unsettled_requests: BTreeSet<PendingRef>,
    /// The rooms that have changed since they were last ranked, each with its counts at that time.
    unranked: BTreeMap<ChainName, RoomTally>,
}

impl Index {
    /// Builds the index of `dataset`, with `sockets` as its socket index. All waiting sockets are
    /// left unsettled, so the caller must settle the registry. That reopens their windows and
    /// changes nothing else.
    pub(super) fn build(dataset: &Dataset, sockets: Sockets) -> Self {
        let mut index = Self { sockets, pools: Pools::new(dataset.meta.rules), ..Self::default() };
        let mut runs = Vec::new();
        for (serial, record) in dataset.records.iter() {
            // Add each section on its own first. They are joined into runs below, when all of them
            // exist.
            if let Record::Section(section) = record {
                let alone = Section { next: None, ..section.clone() };
                index.change_section(serial, &section.chain_key(), None, Some(&alone));
                runs.push((serial, alone, section));
            } else {
                index.update_all_but_sockets(serial, None, Some(record));
                index.update_removal_orders(serial, None, Some(record), &dataset.meta);
                index.unsettled.clear();
            }
        }
        for (serial, alone, section) in runs {
            index.change_section(serial, &section.chain_key(), Some(&alone), Some(section));
        }
        index.rank_changed();
        index.unsettled_offers.clear();
        index.accounts.mark_published();
        // The dataset was settled when it was saved. Only the windows are missing, because they are
        // not stored.
        index.unsettled_requests = index.waiting.iter().map(|(_, at)| *at).collect();
        for (key, chain) in index.chains.iter() {
            index.unsettled.extend(chain.asks.clients().map(|serial| (key.clone(), serial)));
        }
        index
    }

    /// Remembers a room's current counts before it changes, for [`Self::rank_changed`].
    pub(super) fn note_change(&mut self, chain: &ChainName) {
        if !self.unranked.contains_key(chain) {
            self.unranked.insert(chain.clone(), self.tally(chain));
        }
    }

    /// Updates the rankings and totals for the rooms that have changed. It runs once per log entry
    /// instead of once per change, because counting a chain walks its section tree.
    pub(super) fn rank_changed(&mut self) {
        for (name, before) in std::mem::take(&mut self.unranked) {
            self.tallies.replace(&name, &before, &self.tally(&name));
        }
    }

    fn tally(&self, room: &ChainName) -> RoomTally {
        RoomTally {
            totals: self.chains.totals(room),
            counts: self.chains.counts(room),
            is_stored: self.rooms.by_chain.contains_key(room),
        }
    }

    /// Opens or moves a window so that it ends at `deadline`. With `None`, it closes the window.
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
        self.client_quotas.len()
    }
}

/// The lowest possible [`PendingRef`], as the start of a range scan.
pub(super) const LOWEST: PendingRef = PendingRef::Side(Serial(0), Part::Tail);
