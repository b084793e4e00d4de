//! Access control for chains that an operator has created: a token, a size limit, and the flags
//! `require_encryption` and `strict`, which exclude plain JSON clients (rule 22). A chain without a
//! policy is created by its first client and is open to all.

use crate::{
    base::{ids::ChainName, limits::TERMS_MAX},
    registry::{JoinPolicy, Record, Refusal, Registry, SignIn},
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
            self.image.records.get(*self.index.terms.get(pool.as_ref().unwrap_or(chain))?)?;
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

    /// Sets a chain's join policy, unless the limit of policies is reached. Its current clients
    /// stay.
    pub(in crate::registry) fn set_terms(&mut self, terms: &JoinPolicy) {
        if let Some(serial) = self.index.terms.get(&terms.chain).copied() {
            self.edit(serial, |record| *record = Record::Terms(Box::new(terms.clone())));
        } else if self.index.terms.len() < TERMS_MAX {
            self.insert(Record::Terms(Box::new(terms.clone())));
        }
    }

    /// Removes a chain's join policy.
    pub(in crate::registry) fn drop_terms(&mut self, chain: &ChainName) {
        if let Some(serial) = self.index.terms.get(chain).copied() {
            self.remove(serial);
        }
    }

    /// Returns why the chain's join policy refuses a protocol 2 CONNECT, if it does. With
    /// `is_counted`, the client already counts towards the size limit, so that limit does not
    /// apply. With `has_user`, its access token takes the place of the chain's shared token.
    pub(in crate::registry) fn policy_refusal(
        &self,
        request: &SignIn,
        is_counted: bool,
        has_user: bool,
    ) -> Option<Refusal> {
        let terms = self.terms_of(&request.chain);
        let is_open = has_user || terms.map_or(!request.needs_terms, |it| it.token.is_none());
        if !is_open && terms.is_none_or(|terms| terms.token != request.token) {
            return Some(Refusal::BadToken);
        }
        let most = terms.and_then(|terms| terms.connected_max).filter(|_| !is_counted)?;
        let reserved = self.index.accounts.reserved_seats(&request.chain);
        (self.connected(&request.chain) + reserved >= most).then_some(Refusal::ChainFull)
    }

    /// Returns whether legacy clients may not join a room. A member's closing concerns only the
    /// nodes, but a back end's or an operator's concerns everybody (rule 45).
    pub(in crate::registry) fn bars_legacy(&self, chain: &ChainName) -> bool {
        let is_closed = if self.rules().separates_kinds() {
            self.room(chain).is_some_and(|room| room.is_held)
        } else {
            self.is_closed(chain)
        };
        self.terms_of(chain).is_some_and(|terms| !terms.admits_legacy())
            || is_closed
            || chain.seats().is_some()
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
