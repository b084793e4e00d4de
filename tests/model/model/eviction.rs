//! The model's eviction (rule 19): which entry a full table evicts to admit a newcomer. Every count
//! is computed afresh from all entries.

use std::collections::BTreeMap;

use emnetchain_common::base::ids::{Network, Source};
use emnetchain_service::registry::CloseReason;

use super::{Answer, Ask, Asker, Chain, Client, Model, Name, Partner, Past, Planted};

/// The limit that a newcomer would exceed: its source's quota, its IPv6 /48's quota, or the table's
/// size.
enum Exceeded {
    SourceQuota,
    NetworkQuota,
    TableSize,
}

impl Model {
    /// Evicts up to two clients for a newcomer. Returns whether the newcomer is admitted; only a
    /// planted bug refuses a newcomer.
    pub(super) fn evict_for_client(&mut self, source: Source, chain: &Chain) -> bool {
        for evicted in 0..2 {
            let sources: Vec<Source> = self.clients.iter().map(|client| client.source).collect();
            let policy = &self.policy;
            let (table_max, quota) = (policy.clients_max, policy.clients_per_source_max);
            let Some(exceeded) = self.exceeded(&sources, source, table_max, quota) else { break };
            let abandoned = self.oldest_over(&self.abandoned(), source, &exceeded); // rule 24
            let victim = match exceeded {
                _ if abandoned.is_some() => abandoned,
                Exceeded::SourceQuota => self.newest(|client| client.source == source),
                Exceeded::NetworkQuota => {
                    self.newest(|client| client.source.network() == source.network())
                }
                Exceeded::TableSize if self.planted == Planted::FullRefuses => return false,
                Exceeded::TableSize => {
                    self.victim_in_full_table(source, self.path(chain).last().copied())
                }
            };
            let Some(victim) = victim else { return evicted > 0 };
            self.forget(victim, CloseReason::TakenOut);
            self.settle();
        }
        true
    }

    /// Chooses the client to evict when the whole table is full.
    fn victim_in_full_table(&self, source: Source, tip: Option<Name>) -> Option<Name> {
        let had_none = |client: &Client| client.pasts == [Past::New; 2];
        let is_new = |client: &Client| {
            self.is_lone(client)
                && (had_none(client) || self.planted == Planted::ReportedEvictedFirst)
        };
        let newest = |network| self.newest(|client| client.source.network() == network);
        let newest_new = |network| {
            let theirs = self.clients.iter().filter(|client| client.source.network() == network);
            theirs.filter(|client| is_new(client)).map(|client| client.name).max()
        };
        if self.planted == Planted::WaitingNeverEvicted {
            return self.victim_in_largest(
                source,
                tip,
                |client| self.is_silent(client.name),
                newest,
            );
        }
        let is_cut_off =
            |client: &&Client| self.is_silent(client.name) && self.run(client.name).cut.is_some();
        let cut_off = self.clients.iter().filter(is_cut_off).map(|client| client.name).max();
        cut_off
            .filter(|_| self.planted == Planted::CutOffEvictedFirst)
            .or_else(|| self.victim_in_largest(source, None, is_new, newest_new))
            .or_else(|| self.victim_in_largest(source, tip, |_| true, newest))
    }

    /// Returns the client to evict from the largest network (an IPv4 address or an IPv6 /48),
    /// counting only the clients that satisfy `counts`. `victim_of` picks a network's victim. If
    /// networks tie, it spares the tip if it can, then prefers the network of the newcomer's
    /// `source`, and then the newest victim.
    fn victim_in_largest(
        &self,
        source: Source,
        tip: Option<Name>,
        counts: impl Fn(&Client) -> bool,
        victim_of: impl Fn(Network) -> Option<Name>,
    ) -> Option<Name> {
        let sources = self.clients.iter().filter(|client| counts(client));
        let sources: Vec<Source> = sources.map(|client| client.source).collect();
        let is_tip = |network: &Network| tip.is_some() && victim_of(*network) == tip;
        let spares_tip = |network: &Network| self.planted != Planted::TipEvicted && is_tip(network);
        let most = self.largest_networks(&sources, Some(source), spares_tip);
        most.into_iter().filter_map(&victim_of).max()
    }

    /// Returns the newest client of the group that `is_theirs` selects. It prefers lone clients
    /// (see `is_lone`), then silent clients, and otherwise takes any client.
    fn newest(&self, is_theirs: impl Fn(&Client) -> bool) -> Option<Name> {
        let theirs: Vec<&Client> = self.clients.iter().filter(|client| is_theirs(client)).collect();
        let newest = |may: &dyn Fn(&Client) -> bool| {
            theirs.iter().filter(|client| may(client)).map(|client| client.name).max()
        };
        if self.planted == Planted::OldestEvicted {
            return theirs.first().map(|client| client.name);
        }
        if self.planted == Planted::WaitingEvictedEarly {
            return newest(&|_| true);
        }
        newest(&|client| self.is_lone(client))
            .or_else(|| newest(&|client| self.is_silent(client.name)))
            .or_else(|| newest(&|_| true))
    }

    /// Whether a client is silent, and each of its sockets either never had a partner or was
    /// reported.
    fn is_lone(&self, client: &Client) -> bool {
        let has_none = client.partners.iter().all(|partner| *partner == Partner::None);
        let lost = client.pasts.iter().any(|past| match past {
            Past::New => false,
            Past::Lost => true,
            Past::Parted(parted) => !parted.reported,
        });
        let lost = lost && self.planted != Planted::LostCountAsLone;
        self.is_silent(client.name) && has_none && !lost
    }

    /// Evicts up to two waiting unknown sockets, to make room for another unknown socket.
    pub(super) fn evict_for_stranger(&mut self, source: Source) {
        for _ in 0..2 {
            let waits = |ask: &Ask| match &ask.by {
                Asker::Stranger(_, source) => Some((ask.name, *source)),
                Asker::Client(..) => None,
            };
            let waits: Vec<(Name, Source)> = self.asks.iter().filter_map(waits).collect();
            let (table_max, quota) = (self.policy.repairs_max, self.policy.repairs_per_source_max);
            let Some(victim) = self.victim_for(&waits, source, table_max, quota) else { break };
            self.give_up(victim, CloseReason::TakenOut);
        }
    }

    /// Evicts up to two EMNet entries for a new entry.
    pub(super) fn evict_for_peer(&mut self, source: Source) {
        for _ in 0..2 {
            let entries = self.peers.values().map(|(name, source, _, _)| (*name, *source));
            let entries: Vec<(Name, Source)> = entries.collect();
            let (table_max, quota) = (self.policy.peers_max, self.policy.peers_per_source_max);
            let Some(victim) = self.victim_for(&entries, source, table_max, quota) else { break };
            self.peers.retain(|_, (name, _, _, _)| *name != victim);
        }
    }

    /// Evicts cached answers until their table is within its limit.
    pub(super) fn trim_answers(&mut self) {
        while self.answers.len() as u64 > self.policy.repairs_max.max(1) {
            let sources = Vec::from_iter(self.answers.iter().map(|answer| answer.source));
            let largest = self.largest_networks(&sources, None, |_| false);
            let mut candidates = self.answers.iter().filter(|answer| {
                largest.contains(&answer.source.network()) || self.planted == Planted::AnswersByAge
            });
            let oldest = candidates.clone().next().expect("there are some");
            let is_dropped = |it: &Answer| {
                !self.kept_answers.contains(&(it.id.clone(), it.socket.endpoint(), it.source))
            };
            let dropped = candidates.find(|it| it.until == oldest.until && is_dropped(it));
            let victim = dropped.unwrap_or(oldest).name;
            self.answers.retain(|answer| answer.name != victim);
        }
    }

    /// Returns the limit that one more entry from `source` would exceed. `of` has the source of
    /// each entry, `table_max` is the table's size, and `quota` is the limit per source.
    fn exceeded(
        &self,
        of: &[Source],
        source: Source,
        table_max: u64,
        quota: u64,
    ) -> Option<Exceeded> {
        let count = |is_theirs: &dyn Fn(&Source) -> bool| {
            of.iter().filter(|source| is_theirs(source)).count() as u64
        };
        let (table_max, quota) = (table_max.max(1), quota.max(1));
        let is_public = !source.is_local() || self.planted == Planted::LocalsBounded;
        let is_half_full =
            2 * of.len() as u64 > table_max || self.planted == Planted::BoundedAlways;
        let is_bounded = is_public && is_half_full;
        let is_wide = source.site().is_some() && self.planted != Planted::SitesUnbounded;
        if is_bounded && count(&|other| *other == source) >= quota {
            return Some(Exceeded::SourceQuota);
        }
        let network = count(&|other| other.network() == source.network());
        if is_bounded && is_wide && network >= 4 * quota {
            return Some(Exceeded::NetworkQuota);
        }
        (of.len() as u64 >= table_max).then_some(Exceeded::TableSize)
    }

    /// Chooses the entry to evict for a new entry from `source`, or `None` if no limit is exceeded.
    fn victim_for(
        &self,
        entries: &[(Name, Source)],
        source: Source,
        table_max: u64,
        quota: u64,
    ) -> Option<Name> {
        let sources: Vec<Source> = entries.iter().map(|(_, source)| *source).collect();
        self.oldest_over(entries, source, &self.exceeded(&sources, source, table_max, quota)?)
    }

    /// Returns the oldest of these entries that counts towards the limit that `source` exceeds.
    fn oldest_over(
        &self,
        entries: &[(Name, Source)],
        source: Source,
        exceeded: &Exceeded,
    ) -> Option<Name> {
        let network = source.network();
        match exceeded {
            Exceeded::SourceQuota => oldest(entries, |other| other == source),
            Exceeded::NetworkQuota => oldest(entries, |other| other.network() == network),
            Exceeded::TableSize => self.oldest_in_largest(entries, Some(source)),
        }
    }

    /// Returns the oldest entry of the networks that have the most entries.
    fn oldest_in_largest(
        &self,
        entries: &[(Name, Source)],
        newcomer: Option<Source>,
    ) -> Option<Name> {
        let sources: Vec<Source> = entries.iter().map(|(_, source)| *source).collect();
        let most = self.largest_networks(&sources, newcomer, |_| false);
        oldest(entries, |source| most.contains(&source.network()))
    }

    /// Returns the networks that have the most of these sources. Spared networks are left out,
    /// unless that would leave no network. If the newcomer's network remains, it is returned alone.
    fn largest_networks(
        &self,
        sources: &[Source],
        newcomer: Option<Source>,
        is_spared: impl Fn(&Network) -> bool,
    ) -> Vec<Network> {
        let mut counts = BTreeMap::<Network, u64>::new();
        sources.iter().for_each(|source| *counts.entry(source.network()).or_default() += 1);
        let most = counts.values().max().copied();
        counts.retain(|_, count| Some(*count) == most);
        if !counts.keys().all(&is_spared) {
            counts.retain(|network, _| !is_spared(network));
        }
        let own = newcomer.map(Source::network).filter(|own| counts.contains_key(own));
        let last = counts.keys().last().filter(|_| self.planted == Planted::TiesByAddress);
        match own.or(last.copied()) {
            Some(only) => vec![only],
            None => counts.into_keys().collect(),
        }
    }
}

fn oldest(entries: &[(Name, Source)], is_theirs: impl Fn(Source) -> bool) -> Option<Name> {
    entries.iter().filter(|(_, source)| is_theirs(*source)).map(|(name, _)| *name).min()
}

#[test]
fn the_registry_chooses_only_among_the_oldest_answers() {
    use emnetchain_common::base::ids::{RepairId, Socket, Timestamp};

    let socket = Socket::parse("10.0.0.1:1").unwrap();
    let source = Source::from(std::net::IpAddr::from([10, 0, 0, 1]));
    let answers = [(0, 5), (1, 5), (2, 6)].map(|(name, until)| Answer {
        name,
        id: RepairId(name.to_string().into()),
        socket: socket.clone(),
        source,
        partner: socket.clone(),
        until: Timestamp(until),
    });
    for (dropped, expected) in [(0, [1, 2]), (1, [0, 2]), (2, [1, 2])] {
        let mut model = Model { answers: answers.to_vec(), ..Model::default() };
        model.policy.repairs_max = 2;
        let kept = answers.iter().filter(|it| it.name != dropped);
        model.kept_answers = kept.map(|it| (it.id.clone(), socket.endpoint(), source)).collect();
        model.trim_answers();
        assert_eq!(Vec::from_iter(model.answers.iter().map(|it| it.name)), expected);
    }
}
