//! Gives an exclusive user a single seat in a chain: the user's newest node replaces the older
//! nodes (rule 37).
//!
//! Replaced processes are remembered and refused. Otherwise a node that slept through its
//! replacement would wake up and take the seat back.

use std::sync::Arc;

use crate::{
    base::{
        ids::ChainName,
        limits::{REMOVALS_MAX, REPLACED_MAX, REPLACED_PER_USER_MAX, REPLACED_RETENTION_MS},
    },
    registry::{Grants, Record, Registry, ReplacedNode, RoomNotice, Serial},
};

impl Registry {
    /// Returns the number of replaced nodes that are remembered.
    pub(crate) fn replaced_nodes(&self) -> u64 {
        self.index.rooms.replaced.len() as u64
    }

    pub(in crate::registry) fn grants_of(&self, client: Serial) -> Grants {
        self.attributes_of(client).map_or_default(|it| it.grants)
    }

    /// Returns the clients that a CONNECT of this user replaces. `known` is the client that the
    /// CONNECT resumes, if any.
    pub(super) fn rivals_of(
        &self,
        chain: &ChainName,
        (user, grants): (&Arc<str>, Grants),
        known: Option<Serial>,
    ) -> Vec<Serial> {
        let clients = self.index.rooms.clients_of(chain, user);
        let mut others = clients.filter(|other| Some(*other) != known).peekable();
        // An exclusive client is always its user's only client, so checking the first is enough.
        let is_taken = others.peek().is_some_and(|other| self.grants_of(*other).exclusive);
        if grants.exclusive || is_taken { others.collect() } else { Vec::new() }
    }

    /// Returns the replaced nodes of a chain that clients are told of, the newest first.
    pub(super) fn recently_replaced(
        &self,
        chain: &ChainName,
    ) -> impl Iterator<Item = &ReplacedNode> + use<'_> {
        self.index.rooms.replaced_in(chain).rev().take(REMOVALS_MAX).filter_map(|serial| {
            let record = self.dataset.records.get(serial)?;
            if let Record::Replaced(node) = record { Some(&**node) } else { None }
        })
    }

    /// Stores a client's replacement, and returns the notice for the client. The record is separate
    /// from the room's removals, so a user who reconnects again and again pushes out no ban.
    pub(super) fn remember_replacement(&mut self, client: Serial) -> Option<RoomNotice> {
        let (account, user) = self.account_of(client).zip(self.user_of(client))?;
        let node = ReplacedNode {
            chain: account.chain.clone(),
            user: Arc::clone(user),
            secret: account.secret,
            run: account.run(),
            until: self.now().plus_ms(REPLACED_RETENTION_MS),
            client: (self.rules().remembers_replaced_ids()).then_some(client),
        };
        let rooms = &self.index.rooms;
        let own = Vec::from_iter(rooms.replaced_of(&node.chain, &node.user));
        let oldest = own.first().filter(|_| own.len() >= REPLACED_PER_USER_MAX);
        let oldest =
            oldest.or(rooms.replaced.first().filter(|_| rooms.replaced.len() >= REPLACED_MAX));
        if let Some(oldest) = oldest.copied() {
            self.remove(oldest);
        }
        self.insert(Record::Replaced(Box::new(node)));
        Some(RoomNotice::Replaced)
    }
}
