//! Chooses the entry to evict when a table is full or a source exceeds its quota (rule 19 of
//! `proto-docs/protocol/chains.md`). Evicting from the heaviest user keeps one source from locking
//! new clients out.
//!
//! The choice is O(log n): an index keeps the entries of each source and network in eviction order,
//! and ranks the networks by their evictable entries.

use crate::{
    base::ids::{QuotaKey, SessionId, Source},
    registry::{
        ChainKey, DepartureCause, Ended, EventKind, Forgotten, PendingRef, Record, Registry,
        RegistryEvent, Serial, index::quotas::Quotas, policy::NETWORK_QUOTA_FACTOR,
    },
};

/// The most entries that one newcomer evicts. Normally one eviction is enough. The second lets a
/// table that is over its limit, for example after the limit was lowered, shrink gradually.
const EVICTIONS_MAX: usize = 2;

/// The limit that a newcomer would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExceededLimit {
    /// The quota of one source or IPv6 /48.
    Quota(QuotaKey),
    /// The size limit of the whole table.
    Table,
}

/// Returns the limit that one more entry from `source` would exceed, if any. The table may hold
/// `table_max` entries, and each source `source_max`. Quotas apply only while the table is more
/// than half full, and never to local sources. `more` is the number of entries, of any source, that
/// `quotas` may not have counted yet.
///
/// A limit of 0 is treated as 1, so there is always an entry to evict when a limit is exceeded.
fn exceeded_limit(
    quotas: &Quotas,
    source: Source,
    (table_max, source_max): (u64, u64),
    more: u64,
) -> Option<ExceededLimit> {
    let (table_max, source_max) = (table_max.max(1), source_max.max(1));
    if !source.is_local() && 2 * (quotas.len() + more) > table_max {
        let narrow = QuotaKey::Source(source);
        if quotas.of(narrow) + more >= source_max {
            return Some(ExceededLimit::Quota(narrow));
        }
        let wide = source.site().map(QuotaKey::Network);
        let is_full = |wide: &QuotaKey| {
            quotas.of(*wide) + more >= source_max.saturating_mul(NETWORK_QUOTA_FACTOR)
        };
        if let Some(wide) = wide.filter(is_full) {
            return Some(ExceededLimit::Quota(wide));
        }
    }
    (quotas.len() + more >= table_max).then_some(ExceededLimit::Table)
}

impl Registry {
    /// Evicts entries until one more entry from `source` fits, but at most [`EVICTIONS_MAX`].
    /// `victim` chooses an entry, and `evict` removes it.
    fn evict_if_full(
        &mut self,
        source: Source,
        bounds: (u64, u64),
        quotas: fn(&Self) -> &Quotas,
        victim: impl Fn(&Self, ExceededLimit) -> Option<Serial>,
        evict: impl Fn(&mut Self, Serial, ExceededLimit),
    ) {
        for _ in 0..EVICTIONS_MAX {
            // The counts are updated lazily. Skip the update if the entry fits even in the worst
            // case.
            if exceeded_limit(quotas(self), source, bounds, self.uncounted_entries_max()).is_none()
            {
                break;
            }
            self.update_removal_orders();
            let limit = exceeded_limit(quotas(self), source, bounds, 0);
            let Some((victim, limit)) = limit.and_then(|it| Some((victim(self, it)?, it))) else {
                break;
            };
            evict(self, victim, limit);
        }
    }

    /// Evicts if necessary, so that a chain can take one more client.
    pub(in crate::registry) fn admit_client(
        &mut self,
        source: Source,
        session: SessionId,
        chain: &ChainKey,
    ) {
        let bounds = (self.policy().clients_max, self.policy().clients_per_source_max);
        let victim = |registry: &Self, limit| {
            oldest(&registry.index.abandoned_quotas, limit, source).or_else(|| match limit {
                // Evict the newest client. Clients that were linked long ago are probably healthy,
                // even without a connection. So an attacker who floods the table from a shared
                // address evicts only its own latest clients.
                ExceededLimit::Quota(holder) => registry.index.client_quotas.victim(holder),
                ExceededLimit::Table => registry.client_to_evict(source, chain),
            })
        };
        let evict = |registry: &mut Self, victim, limit| {
            let cause = DepartureCause::Evicted { is_over_quota: limit != ExceededLimit::Table };
            registry.forget_client(victim, cause, Some(session));
            registry.settle();
        };
        self.evict_if_full(source, bounds, |it| &it.index.client_quotas, victim, evict);
    }

    /// Returns the client to evict when the registry is full. It comes from the source with the
    /// most never-linked silent clients, or else with the most clients, so that a flood harms only
    /// its sender. Other criteria could be abused: a few connections can keep many clients waiting,
    /// and two hostile clients can get healthy clients reported or cut off.
    fn client_to_evict(&self, source: Source, chain: &ChainKey) -> Option<Serial> {
        let quotas = &self.index.client_quotas;
        // Spare the tip. If every source has one client, the tip is the newest and would always be
        // evicted, so no newcomer would ever find a client to link with.
        let path = self.index.chains.get(chain).and_then(|chain| chain.path_ends());
        let tip = path.map(|(_, tip)| tip);
        quotas.newest_of_most_new(source).or_else(|| quotas.newest_of_most(source, tip))
    }

    /// Evicts if necessary, so that one more caller fits. The oldest caller is evicted, because it
    /// is the least likely to be matched.
    pub(in crate::registry) fn admit_caller(&mut self, source: Source) {
        let bounds = (self.policy().repairs_max, self.policy().repairs_per_source_max);
        let victim = |registry: &Self, limit| oldest(&registry.index.caller_quotas, limit, source);
        let evict = |registry: &mut Self, victim, _| {
            registry.end_request_and_release(PendingRef::Caller(victim), Ended::MadeRoom);
        };
        self.evict_if_full(source, bounds, |it| &it.index.caller_quotas, victim, evict);
    }

    /// Evicts if necessary, so that one more EMNet entry fits. The oldest entry is evicted, because
    /// an entry is fetched soon after its creation or never.
    pub(in crate::registry) fn admit_peer(&mut self, source: Source) {
        let bounds = (self.policy().peers_max, self.policy().peers_per_source_max);
        let victim = |registry: &Self, limit| oldest(&registry.index.peer_quotas, limit, source);
        let evict = |registry: &mut Self, victim, _| registry.evict(victim);
        self.evict_if_full(source, bounds, |it| &it.index.peer_quotas, victim, evict);
    }

    /// Evicts cached responses until the table is within its limit. Each eviction takes the oldest
    /// response of the source that has the most, so that a flood evicts only its own responses.
    pub(in crate::registry) fn trim_answers(&mut self) {
        let table_max = self.policy().repairs_max.max(1);
        if self.index.answer_quotas.len() + self.uncounted_entries_max() > table_max {
            self.update_removal_orders();
        }
        while self.index.answer_quotas.len() > table_max
            && let Some(victim) = self.index.answer_quotas.oldest_of_most(None)
        {
            self.evict(victim);
            self.update_removal_orders();
        }
    }

    /// Evicts a cached response or an EMNet entry.
    fn evict(&mut self, serial: Serial) {
        let (about, what) = match self.remove(serial) {
            Some(Record::Answer(answer)) => (Some(answer.socket), Forgotten::Answer),
            Some(Record::Peer(_)) => (None, Forgotten::Peer),
            Some(
                Record::Account(_)
                | Record::Client(_)
                | Record::Caller(_)
                | Record::Section(_)
                | Record::Terms(_)
                | Record::Farewells(_)
                | Record::Replaced(_)
                | Record::Room(_)
                | Record::Attributes(_),
            )
            | None => return,
        };
        self.note(RegistryEvent {
            about: [about, None],
            session: None,
            what: EventKind::MadeRoom(what),
        });
    }
}

/// Returns the entry to evict from a table that evicts its oldest entries first.
fn oldest(quotas: &Quotas, limit: ExceededLimit, newcomer: Source) -> Option<Serial> {
    match limit {
        ExceededLimit::Quota(holder) => quotas.victim(holder),
        ExceededLimit::Table => quotas.oldest_of_most(Some(newcomer)),
    }
}

#[cfg(test)]
mod tests;
