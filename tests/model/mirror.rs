//! Rebuilds the rooms from watch events alone, as a back end does. An event that is duplicated or
//! out of order is an error.

use std::collections::BTreeMap;

use emnetchain_common::base::ids::ChainName;
use emnetchain_service::registry::{FeedChange, FeedEvent, MemberFacts, Record, Registry, Serial};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MirroredRoom {
    members: Vec<MemberFacts>,
    host: Option<(Serial, u64)>,
    version: u64,
    is_closed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mirror(BTreeMap<ChainName, MirroredRoom>);

impl Mirror {
    /// Returns the state that a watcher of all chains should have rebuilt from this registry.
    pub(crate) fn of(registry: &Registry) -> Self {
        let mut rooms = BTreeMap::<_, MirroredRoom>::new();
        for (_, record) in registry.dataset().records.iter() {
            if let Record::Room(it) = record {
                let room = rooms.entry(it.chain.clone()).or_default();
                (room.version, room.is_closed) = (it.state.version, it.is_closed);
            } else if let Record::Account(it) = record {
                rooms.entry(it.chain.clone()).or_default();
            }
        }
        for (chain, room) in &mut rooms {
            for (rank, account) in registry.chain_members(chain, Serial(0)) {
                room.host.get_or_insert((account.client, rank.0));
                room.members.push(registry.facts_of(account));
            }
        }
        rooms.retain(|_, room| *room != MirroredRoom::default());
        Self(rooms)
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "every other case is a misfit")]
    pub(crate) fn follow(&mut self, event: &FeedEvent) -> Result<(), String> {
        let room = self.0.entry(event.chain.clone()).or_default();
        let place = |client| room.members.iter().position(|it| it.client == client);
        let misfit = || format!("{event:?} does not follow");
        match &event.change {
            FeedChange::Joined(it) if place(it.client).is_none() => {
                room.members.push((**it).clone())
            }
            FeedChange::Updated(it) => {
                let at = place(it.client).ok_or_else(misfit)?;
                room.members[at] = (**it).clone();
            }
            FeedChange::Left(client, _) => {
                let at = place(*client).ok_or_else(misfit)?;
                room.members.remove(at);
            }
            FeedChange::Host(host)
                if *host != room.host
                    && host.map(|it| it.0) == room.members.first().map(|it| it.client) =>
            {
                room.host = *host;
            }
            FeedChange::State(version) if *version != room.version => room.version = *version,
            FeedChange::Closed(is) if *is != room.is_closed => room.is_closed = *is,
            _ => return Err(misfit()),
        }
        self.0.retain(|_, room| *room != MirroredRoom::default());
        Ok(())
    }
}
