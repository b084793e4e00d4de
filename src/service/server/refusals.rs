//! The one place through which every refusal passes. It counts the refusal, logs it, and remembers
//! it for an operator's search. The table is in memory, and is never replicated, so a stranger
//! causes no write.

use std::{sync::Mutex, time::Instant};

use super::{connection::Connection, rejection::Rejection};
use crate::{
    base::{
        clock,
        ids::{ChainName, QuotaKey, Source},
        log, mutex,
    },
    net::eviction::EvictionQueue,
    registry::{
        Player,
        query::search::{FoundRefusal, PlayerQuery, RefusalFacts, best_matches},
    },
    telemetry::metrics::{Metrics, labels::REJECTION_REASONS},
};

/// The most refusals that an instance remembers. They take at most 5 MB.
const REFUSALS_MAX: usize = 4096;

/// In a full table, a source or IPv6 /48 with more refusals than this loses its own oldest. So a
/// flood from one source pushes out at most this many other refusals.
const SOURCE_SHARE: usize = 16;

/// The recent refusals of one instance.
#[derive(Debug)]
pub(crate) struct RefusalLog {
    metrics: Metrics,
    table: Mutex<EvictionQueue<RefusalEntry>>,
}

#[derive(Debug)]
struct RefusalEntry {
    facts: RefusalFacts,
    count: u64,
    last: Instant,
}

impl RefusalLog {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self { metrics, table: Mutex::default() }
    }

    /// Records that a player was refused on a connection.
    pub(super) fn record(&self, connection: &Connection, player: Player, why: &Rejection) {
        let reason = why.as_str();
        debug_assert!(REJECTION_REASONS.contains(&reason), "{reason} must be exported at zero");
        let facts = RefusalFacts {
            // A retry has new sockets, and must still count as the same refusal.
            player: Player { sockets: [None; 2], ..player },
            origin: connection.web().origin(),
            reason: reason.to_owned(),
            text: why.to_string(),
            message: why.message().map(str::to_owned),
        };
        let Player { source, room, name, user, .. } = &facts.player;
        // `Debug` escapes the client's text, which therefore cannot forge a line of the log.
        log::debug!(
            reason,
            address = %std::net::IpAddr::from(*source),
            room = room.as_ref().map(ChainName::shown),
            name = ?name,
            user = user.as_ref().map(tracing::field::debug),
            origin = facts.origin.as_ref().map(tracing::field::debug),
            "rejected: {}",
            facts.text
        );
        self.remember(facts);
        self.metrics.rejected.with_label_values(&[reason]).inc();
    }

    fn remember(&self, facts: RefusalFacts) {
        let (mut table, source, last) =
            (mutex::lock(&self.table), facts.player.source, clock::now());
        let recent = table.newest_first_of(QuotaKey::Source(source)).take(SOURCE_SHARE);
        let same = { recent }.find(|it| table.get(*it).is_some_and(|it| it.facts == facts));
        if let Some(entry) = same.and_then(|it| table.get_mut(it)) {
            entry.count += 1;
            entry.last = last;
            return;
        }
        if table.len() >= REFUSALS_MAX {
            forget_one(&mut table, source);
        }
        table.enter(source, RefusalEntry { facts, count: 1, last });
    }

    /// Returns the refusals that match best, the newest first.
    pub(crate) fn search(&self, query: &PlayerQuery) -> Vec<FoundRefusal> {
        let (table, now) = (mutex::lock(&self.table), clock::now());
        let mut entries = Vec::from_iter(table.iter().map(|(_, entry)| entry));
        entries.sort_by_key(|entry| entry.last);
        let found =
            best_matches(entries.into_iter().rev(), |it| query.closeness_of_refusal(&it.facts));
        let report = |entry: &RefusalEntry| FoundRefusal {
            facts: entry.facts.clone(),
            count: entry.count,
            ago_ms: now.duration_since(entry.last).as_millis() as u64,
        };
        found.into_iter().map(report).collect()
    }
}

/// Makes room for a refusal of `source`. It forgets the oldest refusal of a holder that exceeds its
/// share, or else the oldest of all.
fn forget_one(table: &mut EvictionQueue<RefusalEntry>, source: Source) {
    let holders = source.holders().chain(table.largest_first().take(1));
    let greedy = { holders }.find(|key| table.len_of(*key) >= SOURCE_SHARE);
    let oldest = match greedy {
        Some(key) => table.oldest(key),
        None => table.iter().next().map(|(arrival, _)| arrival),
    };
    oldest.and_then(|oldest| table.leave(oldest));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::connection::tests::FakeSocket;

    fn refuse(log: &RefusalLog, address: &str, name: &str) {
        let player =
            Player { name: name.into(), ..Player::at(Source::of(address.parse().unwrap())) };
        log.record(&FakeSocket::default().connection(), player, &Rejection::Full);
    }

    fn counts(log: &RefusalLog, text: &str) -> Vec<u64> {
        log.search(&PlayerQuery::parse(text).unwrap()).iter().map(|it| it.count).collect()
    }

    #[test]
    fn a_repeated_refusal_takes_one_entry_and_is_counted_each_time() {
        let log = RefusalLog::new(Metrics::new());
        for name in ["ada", "bob", "ada", "ada"] {
            refuse(&log, "203.0.113.7", name);
        }
        assert_eq!((counts(&log, "ada"), counts(&log, "bob")), (vec![3], vec![1]));
        assert_eq!(log.metrics.rejected.with_label_values(&["full"]).get(), 4);
    }

    #[test]
    fn a_flood_from_one_source_or_network_pushes_out_only_its_own_refusals() {
        let floods: [fn(usize) -> String; 3] = [
            |_| "198.51.100.1".to_owned(),
            |_| "127.0.0.1".to_owned(),
            |n| format!("2001:db8:7:{n:x}::1"),
        ];
        for address in floods {
            let log = RefusalLog::new(Metrics::new());
            refuse(&log, "203.0.113.7", "ada");
            (0..2 * REFUSALS_MAX).for_each(|n| refuse(&log, &address(n), &format!("bot {n}.")));
            refuse(&log, "203.0.113.8", "eve");
            assert_eq!(mutex::lock(&log.table).len(), REFUSALS_MAX);
            let kept = ["ada", "eve", "bot 0.", "bot 8191."].map(|it| counts(&log, it).len());
            assert_eq!(kept, [1, 1, 0, 1]);
        }
    }

    #[test]
    fn a_table_full_of_single_refusals_forgets_the_oldest_and_loses_little_to_a_flood() {
        let log = RefusalLog::new(Metrics::new());
        for n in 0..REFUSALS_MAX {
            refuse(&log, &format!("198.18.{}.{}", n / 256, n % 256), &format!("old {n}."));
        }
        (0..1000).for_each(|n| refuse(&log, "203.0.113.7", &format!("bot {n}.")));
        let kept = ["old 15.", "old 16."].map(|it| counts(&log, it).len());
        assert_eq!((kept, counts(&log, "bot").len()), ([0, 1], SOURCE_SHARE));
    }
}
