//! Abandoned clients: protocol 2 clients with neither a session nor a live partner (rule 24).
//!
//! A running protocol 2 client keeps a session, so an abandoned client has almost certainly exited
//! without LEAVE. Such clients expire early, are evicted first, and keep no newcomer waiting. The
//! state is a flag in the client's record, so that its deadline and eviction rank can be derived
//! from that record alone.

use crate::{
    base::{
        ids::{Part, Timestamp},
        limits::ABANDONED_RETENTION,
    },
    registry::{Client, Meta, Record, Registry, Rules, Serial, Side},
};

/// How many of the clients that an upgrade finds abandoned expire per millisecond. If a million
/// clients had the same deadline, removing them would stall the state machine for seconds.
const EXPIRIES_PER_MS: u64 = 20;

impl Meta {
    fn abandoned_retention_ms(&self) -> u64 {
        self.abandoned_retention_ms.unwrap_or(ABANDONED_RETENTION.as_secs() * 1000)
    }
}

impl Client {
    /// Returns when it expires for being abandoned, if it does.
    pub(crate) fn abandoned_until(&self, meta: &Meta) -> Option<Timestamp> {
        let retention_ms = meta.abandoned_retention_ms();
        (self.is_abandoned && retention_ms > 0).then(|| self.refreshed.plus_ms(retention_ms))
    }
}

impl Registry {
    /// Returns how long abandoned clients are kept, in milliseconds of log time; 0 means for ever.
    pub fn abandoned_retention_ms(&self) -> u64 {
        self.dataset.meta.abandoned_retention_ms()
    }

    /// Returns the number of abandoned clients, over all chains.
    pub fn abandoned_clients(&self) -> u64 {
        self.index.abandoned_quotas.len()
    }

    pub(in crate::registry) fn set_abandoned_retention(&mut self, ms: u64) {
        if self.abandoned_retention_ms() != ms {
            self.reconfigure(|meta| meta.abandoned_retention_ms = Some(ms));
        }
    }

    pub(in crate::registry) fn is_abandoned(&self, serial: Serial) -> bool {
        self.client(serial).is_some_and(|client| client.is_abandoned)
    }

    /// Returns the value that [`Client::is_abandoned`] must have after settling.
    pub(in crate::registry) fn should_be_abandoned(&self, client: Serial) -> bool {
        self.rules() >= Rules::V3 && self.is_disconnected(client) && !self.has_live_partner(client)
    }

    /// Returns whether a protocol 2 client has no session but has a live partner. Such a client
    /// does not expire, because the partner would report it if it were gone.
    pub(in crate::registry) fn is_vouched_for(&self, client: Serial) -> bool {
        self.rules() >= Rules::V3 && self.is_disconnected(client) && self.has_live_partner(client)
    }

    fn is_disconnected(&self, client: Serial) -> bool {
        self.account_of(client).is_some_and(|account| account.session.is_none())
    }

    /// Returns whether a client has a partner that is connected or is a legacy client. A legacy
    /// partner always counts as live, because it has no connection even when it is healthy.
    fn has_live_partner(&self, client: Serial) -> bool {
        let is_live = |part| match self.client(client).map(|client| client.side(part)) {
            Some(Side::Linked { .. }) => {
                self.neighbour(client, part).is_some_and(|other| !self.is_disconnected(other))
            }
            Some(Side::Paired { .. }) => true,
            Some(Side::Asking(_) | Side::Open(_)) | None => false,
        };
        is_live(Part::Tail) || is_live(Part::Head)
    }

    /// Schedules a check of a client whose links have changed.
    pub(in crate::registry) fn check_abandonment(&mut self, client: Serial) {
        self.abandonment_checks.insert(client);
    }

    /// Schedules a check of a client whose session has begun or ended, and of its partners.
    pub(in crate::registry) fn check_abandonment_around(&mut self, client: Serial) {
        let partners = [Part::Tail, Part::Head].map(|part| self.linked_with(client, part));
        self.abandonment_checks.extend(partners.into_iter().flatten().chain([client]));
    }

    /// Runs the scheduled checks.
    pub(in crate::registry) fn settle_abandonment(&mut self) {
        while let Some(client) = self.abandonment_checks.pop_first() {
            self.update_abandonment(client, self.now());
        }
    }

    /// Marks the clients that were abandoned under older rules. Their retention starts now, so an
    /// upgrade removes nothing at once.
    pub(in crate::registry) fn mark_all_abandoned(&mut self) {
        let clients = self.dataset.records.iter().filter_map(|(_, record)| {
            if let Record::Account(account) = record { Some(account.client) } else { None }
        });
        let abandoned: Vec<_> = clients.filter(|it| self.should_be_abandoned(*it)).collect();
        for (count, client) in (0..).zip(abandoned) {
            self.update_abandonment(client, self.now().plus_ms(count / EXPIRIES_PER_MS));
        }
    }

    fn update_abandonment(&mut self, serial: Serial, since: Timestamp) {
        let is_abandoned = self.should_be_abandoned(serial);
        let Some(client) = self.client(serial).filter(|it| it.is_abandoned != is_abandoned) else {
            return;
        };
        // This decides whether the next client's waiting tail may count as first (rule 12).
        self.index.unsettled.insert((client.chain_key(), serial));
        self.edit_client(serial, |client| {
            client.is_abandoned = is_abandoned;
            if is_abandoned {
                client.refreshed = since;
            }
        });
    }
}
