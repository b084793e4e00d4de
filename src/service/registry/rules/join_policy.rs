//! Access control for chains that an operator has created: a token, a size limit, and the flags
//! `require_encryption` and `strict`, which exclude plain JSON clients (rule 22). A chain without a
//! policy is created by its first client and is open to all.
//!
//! A client that presents a token expects a private room. So a token is refused where nothing would
//! check it, and a new token removes those who were admitted without it.

use crate::{
    base::{ids::ChainName, limits::TERMS_MAX},
    registry::{
        BoundKeys, ChainKind, DepartureCause, JoinPolicy, Record, RefusalCause, Registry,
        RoomNotice, Serial, SignIn,
    },
};

impl Registry {
    /// Returns the join policy of a chain, if an operator has created it. A numbered room has the
    /// policy of its pool.
    pub fn terms_of(&self, chain: &ChainName) -> Option<&JoinPolicy> {
        if self.index.terms.is_empty() {
            return None;
        }
        let pool = chain.numbered().map(|(pool, _)| ChainName(pool.into()));
        let record =
            self.dataset.records.get(*self.index.terms.get(pool.as_ref().unwrap_or(chain))?)?;
        if let Record::Terms(terms) = record { Some(terms) } else { None }
    }

    /// Returns all join policies, by chain name.
    pub fn all_terms(&self) -> impl Iterator<Item = &JoinPolicy> {
        self.index.terms.keys().filter_map(|chain| self.terms_of(chain))
    }

    /// Returns the number of connected protocol 2 clients in a chain.
    pub fn connected(&self, chain: &ChainName) -> u64 {
        self.index.accounts.connected(chain)
    }

    /// Sets a chain's join policy, unless the limit of policies is reached, and removes the clients
    /// that it excludes.
    pub(in crate::registry) fn set_terms(&mut self, terms: &JoinPolicy) {
        let excluded = self.excluded_by(terms);
        if let Some(serial) = self.index.terms.get(&terms.chain).copied() {
            self.edit(serial, |record| *record = Record::Terms(Box::new(terms.clone())));
        } else if self.index.terms.len() < TERMS_MAX {
            self.insert(Record::Terms(Box::new(terms.clone())));
            self.follow_creation(&terms.chain);
        } else {
            return;
        }
        for (room, clients) in excluded {
            let (nodes, plain): (Vec<_>, _) = clients.into_iter().partition(|it| self.is_node(*it));
            self.dismiss(&room, nodes, |registry, client| {
                registry.remember_displacement(client, false);
                Some(RoomNotice::TokenChanged)
            });
            plain.into_iter().for_each(|it| self.forget_client(it, DepartureCause::Barred, None));
        }
    }

    /// Removes a chain's join policy.
    pub(in crate::registry) fn drop_terms(&mut self, chain: &ChainName) {
        if let Some(serial) = self.index.terms.get(chain).copied() {
            self.remove(serial);
            self.follow_creation(chain);
        }
    }

    /// Follows a room that has become a created room, or has stopped being one. That changes how
    /// long its state lasts.
    fn follow_creation(&mut self, chain: &ChainName) {
        if self.rules().keeps_states() && self.has_state(chain) {
            self.restart_room_retention(chain);
        }
    }

    fn has_state(&self, chain: &ChainName) -> bool {
        self.room(chain).is_some_and(|room| room.state.version > 0)
    }

    /// Returns the rooms that have a client, of those that a policy with this name applies to.
    fn occupied_rooms<'a>(&'a self, name: &'a ChainName) -> impl Iterator<Item = &'a ChainName> {
        // A pool bars plain JSON clients, so only the chains of nodes have its rooms.
        let nodes = self.index.chains.of_kind(ChainKind::Nodes);
        let numbered = nodes.names_from(name.clone()).take_while(|it| is_in_pool(it, name));
        numbered.chain([name]).filter(|room| self.clients_of(room) > 0)
    }

    /// Returns the clients that setting this policy removes, by room.
    pub(super) fn excluded_by(&self, policy: &JoinPolicy) -> Vec<(ChainName, Vec<Serial>)> {
        let old_token = self.terms_of(&policy.chain).and_then(|it| it.token);
        let has_new_token = policy.token.is_some() && policy.token != old_token;
        if !self.rules().enforces_policies() || !has_new_token && policy.admits_legacy() {
            return Vec::new();
        }
        let is_excluded = |client: &Serial| match self.is_node(*client) {
            true => has_new_token && self.user_of(*client).is_none(),
            false => !policy.admits_legacy(),
        };
        let of_room = |room: &ChainName| {
            let clients = self.index.chains.of_room(room).flat_map(|it| it.clients.iter());
            (room.clone(), clients.filter(is_excluded).collect())
        };
        self.occupied_rooms(&policy.chain).map(of_room).collect()
    }

    /// Returns whether deleting this policy would show strangers a client or a state.
    pub(super) fn protects_anything(&self, JoinPolicy { chain, token, .. }: &JoinPolicy) -> bool {
        let numbered = self.rooms_from(&chain.0).take_while(|it| is_in_pool(it, chain));
        self.rules().enforces_policies()
            && token.is_some()
            && (self.occupied_rooms(chain).next().is_some()
                || numbered.chain([chain]).any(|room| self.has_state(room)))
    }

    /// Returns why the chain's join policy refuses a protocol 2 CONNECT, if it does. With
    /// `is_counted`, the client already counts towards the size limit, so that limit does not
    /// apply. With `has_user`, its access token takes the place of the chain's shared token.
    pub(in crate::registry) fn policy_refusal(
        &self,
        request: &SignIn,
        keys: Option<BoundKeys>,
        is_counted: bool,
        has_user: bool,
    ) -> Option<RefusalCause> {
        let terms = self.terms_of(&request.chain);
        // A member is exempt, so that opening a room ends no membership. A restore ends them all,
        // so nobody returns into a room whose policy is missing from the backup.
        if request.token.is_some()
            && terms.is_none_or(|it| it.token.is_none())
            && self.rules().refuses_unchecked_tokens()
            && !self.continues_membership(request, keys)
        {
            return Some(RefusalCause::TokenUnchecked);
        }
        let is_open = has_user || terms.map_or(!request.needs_terms, |it| it.token.is_none());
        if !is_open && terms.is_none_or(|terms| terms.token != request.token) {
            return Some(match (terms, request.token) {
                (None, _) => RefusalCause::Unlisted,
                (Some(_), None) => RefusalCause::TokenMissing,
                (Some(_), Some(_)) => RefusalCause::TokenWrong,
            });
        }
        let most = terms.and_then(|terms| terms.connected_max).filter(|_| !is_counted)?;
        let reserved = self.index.accounts.reserved_seats(&request.chain);
        (self.connected(&request.chain) + reserved >= most).then_some(RefusalCause::PolicyLimit)
    }

    /// Returns why legacy clients may not join a room, if so. A member's closing concerns only the
    /// nodes, but a back end's or an operator's concerns everybody (rule 45).
    pub(in crate::registry) fn legacy_refusal(&self, chain: &ChainName) -> Option<RefusalCause> {
        let is_closed = if self.rules().separates_kinds() {
            self.room(chain).is_some_and(|room| room.is_held)
        } else {
            self.is_closed(chain)
        };
        match self.terms_of(chain).filter(|terms| !terms.admits_legacy()) {
            Some(terms) if terms.is_strict => Some(RefusalCause::Unidentified),
            Some(terms) if terms.requires_encryption => Some(RefusalCause::Unencrypted),
            Some(_) => Some(RefusalCause::PlainBarred),
            None if is_closed => Some(RefusalCause::PlainClosed),
            None => chain.seats().map(|_| RefusalCause::PlainSeatless),
        }
    }

    /// Returns whether only clients with keys may join a chain.
    pub(in crate::registry) fn is_strict(&self, chain: &ChainName) -> bool {
        self.terms_of(chain).is_some_and(|terms| terms.is_strict)
    }

    /// Returns whether only clients with the `ice` capability may join a chain.
    pub(in crate::registry) fn requires_encryption(&self, chain: &ChainName) -> bool {
        self.terms_of(chain).is_some_and(|terms| terms.requires_encryption)
    }
}

fn is_in_pool(room: &ChainName, pool: &ChainName) -> bool {
    pool.is_pool() && pool.covers(room)
}
