//! Verifies the registry's invariants. The check is linear in its size, so the service runs it only
//! when it loads stored state; tests run it after every command.

use super::{
    ChainKind, ConnectionState, Index, ProbeState, Record, Registry, Rules, Serial, Side,
    UnlinkedReason, index::sockets::Sockets,
};
use crate::base::ids::Part;

/// A violated invariant. It indicates a damaged dataset, or a bug in the registry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{promise} (record {serial:?})")]
pub struct Violation {
    promise: &'static str,
    serial: Option<Serial>,
}

impl Violation {
    pub(super) fn new(promise: &'static str) -> Self {
        Self { promise, serial: None }
    }
}

impl Registry {
    /// Verifies all invariants that hold between two proposals.
    ///
    /// # Errors
    /// The first invariant that is violated.
    pub fn check(&self) -> Result<(), Violation> {
        self.check_records()?;
        self.rooms_keep_to_their_seats()?;
        self.counts_match_a_walk()?;
        self.index_follows_records()
    }

    /// Verifies the operator's counts of links, which come from sums, by visiting each client.
    fn counts_match_a_walk(&self) -> Result<(), Violation> {
        for (_, chain) in self.index.chains.iter() {
            let Some((first, _)) = chain.path_ends() else { continue };
            let path = std::iter::successors(Some(first), |at| chain.neighbour(*at, Part::Head));
            let is_absent = |it: &Serial| self.account_of(*it).is_some_and(|it| !it.is_present());
            let mut path: Vec<_> = path.skip_while(is_absent).collect();
            while path.pop_if(|last| is_absent(last)).is_some() {}
            let (mut links, mut broken_links) = (0, 0);
            for next in path.iter().skip(1).filter_map(|it| self.client(*it)) {
                links += u64::from(next.tail_side.is_linked());
                broken_links += u64::from(!next.tail_side.is_linked() && !next.is_marked);
            }
            let counts = chain.counts();
            let is_right = (counts.links, counts.broken_links) == (links, broken_links);
            require(is_right, "links count between the first and the last present client", first)?;
        }
        Ok(())
    }

    /// Verifies that the records are consistent with each other. It assumes that the index matches
    /// them.
    pub(super) fn check_records(&self) -> Result<(), Violation> {
        self.sockets_belong_to_one_client()?;
        self.sections_hold_every_client()?;
        self.links_are_symmetric()?;
        self.kinds_are_apart()?;
        self.facing_requests_are_linked()?;
        self.offers_are_mutual()?;
        self.rooms_follow_their_chains()?;
        self.sent_updates_match_state()
    }

    fn rooms_follow_their_chains(&self) -> Result<(), Violation> {
        for (client, serial) in &self.index.rooms.attributes {
            require(self.account_of(*client).is_some(), "attributes are a client's", *serial)?;
            let exclusive = self.attributes_of(*client).filter(|it| it.grants.exclusive);
            let seats = exclusive.and_then(|it| {
                Some(self.index.rooms.clients_of(&it.chain, it.user.as_ref()?).count())
            });
            require(seats <= Some(1), "an exclusive client is its user's only one", *serial)?;
        }
        for (chain, serial) in &self.index.farewells {
            require(self.has_nodes(chain), "only a room with nodes has farewells", *serial)?;
        }
        for (chain, serial) in &self.index.rooms.by_chain {
            let is_right = self.room(chain).is_some_and(|room| {
                let is_kept = room.kept_until.is_some();
                let must_expire = room.state.version > 0 && !is_kept && !self.is_created(chain)
                    || room.is_closed != room.is_held;
                match (self.has_nodes(chain), room.empty_until) {
                    (true, until) => until.is_none() && !is_kept,
                    (false, Some(_)) => !is_kept,
                    (false, None) => !must_expire,
                }
            });
            require(is_right, "exactly the state of an empty chain expires", *serial)?;
        }
        Ok(())
    }

    fn rooms_keep_to_their_seats(&self) -> Result<(), Violation> {
        let mut rooms = self.index.chains.iter().map(|(key, _)| key.room);
        if rooms.any(|it| it.is_pool() || it.seats().is_some_and(|n| self.clients_of(&it) > n)) {
            return Err(Violation::new("a room has no more clients than seats, and a pool none"));
        }
        Ok(())
    }

    fn sockets_belong_to_one_client(&self) -> Result<(), Violation> {
        match self.index.sockets.are_distinct() {
            true => Ok(()),
            false => Err(Violation::new("a socket belongs to one client")),
        }
    }

    /// Verifies that each client is in the chain of its kind. Links are within a chain, so only a
    /// pair could still give a node a plain JSON partner.
    fn kinds_are_apart(&self) -> Result<(), Violation> {
        let are_apart = self.rules().separates_kinds();
        for (serial, record) in self.dataset.records.iter() {
            let Some(client) = record.client() else { continue };
            let is_plain = are_apart && !self.is_node(serial);
            let is_placed = (client.kind == ChainKind::Plain) == is_plain;
            require(is_placed, "a client is in the chain of its kind", serial)?;
            let sides = [&client.tail_side, &client.head_side];
            let is_paired = sides.iter().any(|side| matches!(side, Side::Paired { .. }));
            require(!are_apart || is_plain || !is_paired, "a node is in no pair", serial)?;
        }
        Ok(())
    }

    fn links_are_symmetric(&self) -> Result<(), Violation> {
        for (serial, _) in self.dataset.records.iter() {
            let known = serial < self.dataset.meta.next_serial;
            require(known, "serials are given out in order", serial)?;
        }
        for (_, chain) in self.index.chains.iter() {
            for serial in chain.clients.iter() {
                for part in [Part::Tail, Part::Head] {
                    let linked = |serial, part| {
                        self.client(serial).is_some_and(|client| client.side(part).is_linked())
                    };
                    let facing = chain.neighbour(serial, part);
                    let faces = facing.is_some_and(|facing| linked(facing, part.opposite()));
                    require(linked(serial, part) == faces, "links are symmetric", serial)?;
                }
            }
        }
        Ok(())
    }

    /// Verifies that every client is in exactly one section, that only the open section is empty,
    /// and that every run except the path is marked as cut off.
    fn sections_hold_every_client(&self) -> Result<(), Violation> {
        let wrong = || Violation::new("the sections of a chain hold each client once");
        let chains = self.index.chains.iter().filter(|(_, chain)| !chain.sections.is_empty());
        for (_, chain) in chains {
            let fronts: Vec<_> = chain.sections.fronts().collect();
            let held: u64 = fronts.iter().map(|front| chain.sections.run(*front).clients).sum();
            let is_held = |serial| chain.sections.find(serial).is_some();
            if held != chain.len() || !chain.clients.iter().all(is_held) {
                return Err(wrong());
            }
            let Some(open) = chain.sections.open() else { return Err(wrong()) };
            for front in fronts {
                let is_path = chain.sections.is_one_run(front, open);
                let is_cut = self.section(front).is_some_and(|section| section.cut.is_some());
                // If empty sections were allowed, their number could grow without bound.
                let mut run = std::iter::successors(Some(front), |id| chain.sections.after(*id));
                if run.any(|id| id != open && chain.sections.own(id).clients == 0) {
                    return Err(wrong());
                }
                if is_path == is_cut || (is_path && chain.sections.after(open).is_some()) {
                    return Err(wrong());
                }
            }
        }
        Ok(())
    }

    fn facing_requests_are_linked(&self) -> Result<(), Violation> {
        for (_, chain) in self.index.chains.iter() {
            for left in chain.asks.clients() {
                let Some(right) = chain.neighbour(left, Part::Head) else { continue };
                let ask = |serial, part| self.client(serial)?.side(part).ask();
                if let (Some(a), Some(b)) = (ask(left, Part::Head), ask(right, Part::Tail)) {
                    let offered =
                        |line: &ConnectionState| matches!(line, ConnectionState::Offered(_));
                    let holds_down = |serial, part| self.held_down_until(serial, part).is_some();
                    let engaged = offered(&a.line)
                        || offered(&b.line)
                        || self.is_offered_elsewhere(left, right)
                        || holds_down(left, Part::Head)
                        || holds_down(right, Part::Tail);
                    require(engaged, "two sockets that face each other do not both wait", left)?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether one of two facing requests has been offered to a third request with the same
    /// repair id.
    fn is_offered_elsewhere(&self, left: Serial, right: Serial) -> bool {
        use super::PendingRef::Side;
        self.index.offers.contains_key(&Side(left, Part::Head))
            || self.index.offers.contains_key(&Side(right, Part::Tail))
    }

    fn offers_are_mutual(&self) -> Result<(), Violation> {
        for (to, from) in &self.index.offers {
            let held = self
                .pending_request(*to)
                .is_some_and(|ask| !matches!(ask.line, ConnectionState::Offered(_)));
            let offered = self
                .pending_request(*from)
                .is_some_and(|ask| ask.line == ConnectionState::Offered(*to));
            if !(held && offered) {
                return Err(Violation::new("what is on offer asks, and is offered once"));
            }
        }
        Ok(())
    }

    /// Verifies that each protocol 2 client has exactly one account, that its unlinked sockets wait
    /// whenever they may, and that it has been sent its current state.
    fn sent_updates_match_state(&self) -> Result<(), Violation> {
        for (serial, record) in self.dataset.records.iter() {
            let Record::Account(account) = record else { continue };
            let client = account.client;
            let is_found = self.index.accounts.of(client) == Some(serial)
                && self.index.accounts.with(&account.secret) == Some(client);
            require(is_found, "a client has one account", serial)?;
            let Some(known) = self.client(client) else {
                return Err(Violation::new("an account is a client's"));
            };
            let is_probed = account.probe == ProbeState::Pending;
            require(!is_probed || known.is_silent(), "a probed client does not ask", client)?;
            let is_running = account.session.is_some() && !is_probed;
            let is_certain = account.membership.is_some_and(|it| it.until.is_none());
            let is_right = is_certain == (is_running && self.rules() >= Rules::V5);
            require(
                is_right,
                "exactly the running clients are members without a deadline",
                client,
            )?;
            let outlasts = |end| account.membership.is_none_or(|it| it.until >= Some(end));
            let is_excusable = account.grace.until().is_none_or(|end| !is_running && outlasts(end));
            require(is_excusable, "an excused client is not running, and stays a member", client)?;
            let is_current = known.is_abandoned == self.should_be_abandoned(client);
            require(is_current, "abandoned clients are marked", client)?;
            for part in [Part::Tail, Part::Head] {
                let word = account.word(part);
                let has_partner = self.partner(client, part).is_some();
                let is_known = word.lack.is_none() == has_partner || account.session.is_none();
                require(is_known, "clients that listen know their partners", client)?;
                let facing = self.linked_with(client, part);
                let facing = facing.and_then(|facing| self.account_of(facing));
                let is_one = facing.is_none_or(|facing| facing.word(part.opposite()) == word);
                require(is_one, "a link has one number", client)?;
                let is_encrypted =
                    self.link_transport(client, part).is_none_or(|link| link.is_encrypted);
                let is_possible = word.is_relayed.is_none() || word.lack.is_none() && is_encrypted;
                require(is_possible, "only an encrypted link has a reported path", client)?;
                let is_first = part == Part::Tail && word.lack == Some(UnlinkedReason::First);
                let asks = !matches!(known.side(part), Side::Open(_)) || is_first || is_probed;
                require(asks || account.session.is_none(), "a client that listens asks", client)?;
            }
        }
        Ok(())
    }

    fn index_follows_records(&self) -> Result<(), Violation> {
        let index = Index::build(&self.dataset, Sockets::of(&self.dataset));
        let mut rebuilt = Self { dataset: self.dataset.clone(), index, ..Self::default() };
        rebuilt.settle();
        if rebuilt.index != self.index || rebuilt.dataset != self.dataset {
            return Err(Violation::new("the index is the one that the records give"));
        }
        Ok(())
    }
}

fn require(holds: bool, promise: &'static str, serial: Serial) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { promise, serial: Some(serial) }) }
}
