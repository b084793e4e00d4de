//! Remembers which messages the nodes of a room held when they ended (rule 46).
//!
//! The registry cannot know who has missed a message. It keeps one short list for the whole room,
//! and each node compares that list with its own logs. So the cost of a farewell does not grow with
//! the number of absent members.

use crate::{
    base::{
        farewell::HeldMessage,
        ids::{ChainName, Timestamp},
        limits::FAREWELL_MESSAGES_MAX,
    },
    registry::{Account, Farewell, Record, Registry, RememberedMessage, RoomFarewells, Serial},
};

impl Registry {
    /// Returns what the farewells of a room have named; `None` if there has been none.
    pub fn farewells_of(&self, chain: &ChainName) -> Option<&RoomFarewells> {
        let record = self.dataset.records.get(*self.index.farewells.get(chain)?)?;
        if let Record::Farewells(farewells) = record { Some(farewells) } else { None }
    }

    /// Returns the messages that a client may have missed, and the newest forgotten message, with
    /// their ages at log time `now`.
    ///
    /// A process is told nothing of the farewells from before its join. Their ages could not keep
    /// it from a false gap, because log time stands still during an outage.
    pub fn farewells_for(
        &self,
        Account { client, chain, .. }: &Account,
        now: Timestamp,
    ) -> (Vec<HeldMessage>, Option<HeldMessage>) {
        let Some(farewells) = self.farewells_of(chain) else { return Default::default() };
        let skipped = self.attributes_of(*client).map_or(Serial(0), |it| it.last_skipped_farewell);
        let aged = |it: &RememberedMessage| {
            let is_later = skipped.max(*client) < it.farewell;
            is_later.then(|| it.older_by(now.ms_since(farewells.at)).message)
        };
        let is_for =
            |it: &HeldMessage| it.sender != client.0 && it.to.is_none_or(|to| to == client.0);
        let held = farewells.messages.iter().filter_map(aged).filter(is_for);
        (held.collect(), farewells.forgotten.as_ref().and_then(aged))
    }

    /// Notes that a client has restarted, so that the room's farewells so far do not concern it.
    pub(super) fn skip_earlier_farewells(&mut self, client: Serial) {
        let farewells = self.account_of(client).and_then(|it| self.farewells_of(&it.chain));
        if let Some(latest) = farewells.map(|it| it.latest) {
            self.edit_attributes(client, |it| it.last_skipped_farewell = latest);
        }
    }

    pub(in crate::registry) fn remember_farewell(&mut self, farewell: &Farewell) {
        let Some(chain) = self.account_at(farewell.session).map(|it| it.chain.clone()) else {
            return;
        };
        let has_others = self.index.chains.of_nodes(&chain).is_some_and(|it| it.clients.len() > 1);
        if !has_others || farewell.held.is_empty() {
            return;
        }
        let (at, latest) = (self.now(), self.next_serial());
        let mut new = RoomFarewells { chain, at, latest, messages: Vec::new(), forgotten: None };
        if let Some(old) = self.farewells_of(&new.chain) {
            let aged = |it: &RememberedMessage| it.older_by(at.ms_since(old.at));
            new.messages.extend(old.messages.iter().map(aged));
            new.forgotten = old.forgotten.as_ref().map(aged);
        }
        farewell.held.iter().for_each(|message| new.add(*message));
        new.keep_newest();
        match self.index.farewells.get(&new.chain).copied() {
            Some(serial) => self.edit(serial, |it| *it = Record::Farewells(Box::new(new))),
            None => _ = self.insert(Record::Farewells(Box::new(new))),
        }
    }

    /// Deletes the farewells of a room that has lost its last node.
    pub(in crate::registry) fn forget_unneeded_farewells(&mut self, chain: &ChainName) {
        if let Some(serial) = self.index.farewells.get(chain).copied()
            && !self.has_nodes(chain)
        {
            self.remove(serial);
        }
    }
}

impl RoomFarewells {
    fn add(&mut self, message: HeldMessage) {
        let farewell = self.latest;
        match self.messages.iter_mut().find(|it| it.message.has_same_route(&message)) {
            Some(known) if message.count < known.message.count => known.farewell = farewell,
            // The holder's age is the better one: the stored age lacks the time of any outage.
            Some(known) => *known = RememberedMessage { message, farewell },
            None => self.messages.push(RememberedMessage { message, farewell }),
        }
    }

    fn keep_newest(&mut self) {
        self.messages.sort_by_key(|it| it.message.age_ms);
        let dropped = self.messages.get(FAREWELL_MESSAGES_MAX).copied();
        let newest = dropped.into_iter().chain(self.forgotten).min_by_key(|it| it.message.age_ms);
        // It stands for all forgotten messages, so every client that any of them concerns gets it.
        self.forgotten = newest.map(|it| match dropped {
            Some(_) => RememberedMessage { farewell: self.latest, ..it },
            None => it,
        });
        self.messages.truncate(FAREWELL_MESSAGES_MAX);
        self.messages.shrink_to_fit();
    }
}
