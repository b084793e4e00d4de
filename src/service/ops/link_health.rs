//! Sets the gauges that tell lasting failures of links from passing ones.
//!
//! In a busy service some link is always starting or under repair, so a count above zero proves
//! nothing. A link that never works is relinked every few seconds, so its age proves nothing
//! either, and the registry keeps no history. Instead, a bounded sample of the failing nodes and
//! chains is followed from scrape to scrape. Those that recover make room for others.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::gauges::signed;
use crate::{
    base::ids::ChainName,
    registry::{ChainOrder, LinkCondition, Registry, Serial},
    telemetry::metrics::Metrics,
};

/// How many nodes, and how many chains, are followed at a time.
const FOLLOWED_MAX: usize = 64;

/// The failures that earlier scrapes have seen.
#[derive(Debug, Default)]
pub(super) struct LinkHealth {
    pathless: Followed<Serial>,
    broken: Followed<ChainName>,
}

impl LinkHealth {
    /// Sets the gauges, in a time that does not grow with the registry.
    pub(super) fn refresh(&mut self, registry: &Registry, now: Instant, metrics: &Metrics) {
        let paths = registry.links_by_path();
        for (path, count) in
            [("direct", paths.direct), ("relayed", paths.relayed), ("none", paths.none)]
        {
            metrics.links_by_path.with_label_values(&[path]).set(signed(count));
        }
        let condition = |client: &Serial| registry.link_condition(*client);
        let longest = self.pathless.update(now, condition, registry.clients_without_path());
        metrics.longest_without_path.set(longest.as_secs_f64());

        let condition = |chain: &ChainName| match registry.counts_of(chain).broken_links {
            0 => LinkCondition::Sound,
            _ => LinkCondition::Failing,
        };
        let broken = registry.chains(ChainOrder::Gaps, FOLLOWED_MAX).into_iter();
        let longest = self.broken.update(now, condition, broken.map(|(name, _)| name));
        metrics.longest_broken.set(longest.as_secs_f64());
    }
}

/// When each of a few things was first and last seen failing.
#[derive(Debug, Default)]
struct Followed<K>(BTreeMap<K, (Instant, Instant)>);

impl<K: Ord> Followed<K> {
    /// Drops what has recovered, fills up from `failing`, and returns the longest failure.
    fn update(
        &mut self,
        now: Instant,
        condition: impl Fn(&K) -> LinkCondition,
        failing: impl Iterator<Item = K>,
    ) -> Duration {
        self.0.retain(|key, (_, last)| {
            let condition = condition(key);
            if condition == LinkCondition::Failing {
                *last = now;
            }
            condition != LinkCondition::Sound
        });
        for key in failing.take(FOLLOWED_MAX) {
            if self.0.len() < FOLLOWED_MAX {
                self.0.entry(key).or_insert((now, now));
            }
        }
        self.0.values().map(|(first, last)| *last - *first).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    const SCRAPE: Duration = Duration::from_secs(10);

    #[test]
    fn only_a_lasting_failure_adds_up_among_a_thousand_passing_ones_per_scrape() {
        let (mut followed, start) = (Followed::default(), clock::now());
        let stuck = 5_000;
        for scrape in 0..20 {
            // Links are listed oldest first, and one that fails waits longer than one that starts.
            let starting = scrape * 1000..(scrape + 1) * 1000;
            let lasting = (scrape >= 10).then_some(stuck);
            let condition = |key: &u32| match starting.contains(key) || lasting == Some(*key) {
                true => LinkCondition::Failing,
                false => LinkCondition::Sound,
            };
            let failing = lasting.into_iter().chain(starting.clone());
            let longest = followed.update(start + SCRAPE * scrape, condition, failing);
            assert_eq!(longest, SCRAPE * scrape.saturating_sub(10));
            assert_eq!(followed.0.len(), FOLLOWED_MAX);
        }
    }

    #[test]
    fn a_pause_between_attempts_counts_only_if_the_next_one_fails() {
        use LinkCondition::{Failing, Sound, Unlinked};
        let (mut followed, start) = (Followed::default(), clock::now());
        let steps =
            [(Failing, 0), (Unlinked, 0), (Failing, 2), (Unlinked, 2), (Sound, 0), (Failing, 0)];
        for (scrape, (condition, scrapes)) in (0..).zip(steps) {
            let failing = (condition == Failing).then_some(()).into_iter();
            let longest = followed.update(start + SCRAPE * scrape, |()| condition, failing);
            assert_eq!(longest, SCRAPE * scrapes, "scrape {scrape}");
        }
    }
}
