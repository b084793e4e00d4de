//! Bandwidth quotas: token buckets that drop what exceeds them, so the relay adds no delay.
//!
//! While the instance's bucket is more than half full, any source may draw on it. The rest is
//! reserved for sources within their max-min fair share, which is computed from recent demand. So a
//! lone source can use the whole quota, and one with many links cannot crowd out one with a few.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::base::ids::Network;

/// A bucket holds this much traffic. That covers a congestion window on most paths.
const BURST: Duration = Duration::from_millis(250);

/// The burst of a source's share. Those of all sources together fit the reserve.
const SHARE_BURST: Duration = Duration::from_millis(50);

/// How often the fair share is computed.
const SHARE_INTERVAL: Duration = Duration::from_millis(100);

/// The shares add up to this many tenths of the quota, so that a used reserve refills.
const SHARED_TENTHS: u64 = 9;

/// A smaller packet is charged as this many bytes, which bounds the packet rate too.
const PACKET_BYTES_MIN: usize = 128;

/// A token bucket, stored as the time at which it is full again.
#[derive(Clone, Copy, Debug)]
pub(super) struct ByteBucket(Instant);

impl ByteBucket {
    pub(super) fn full(now: Instant) -> Self {
        Self(now)
    }

    pub(super) fn has_tokens(self, now: Instant) -> bool {
        self.is_within(BURST, now)
    }

    pub(super) fn charge(&mut self, bytes: usize, bits_per_second: u64, now: Instant) {
        let nanoseconds = bits(bytes) * 1_000_000_000 / bits_per_second.max(1);
        self.0 = self.0.max(now) + Duration::from_nanos(nanoseconds);
    }

    fn is_within(self, burst: Duration, now: Instant) -> bool {
        self.0 < now + burst
    }
}

fn bits(bytes: usize) -> u64 {
    8 * bytes.max(PACKET_BYTES_MIN) as u64
}

/// A source that has sent lately.
#[derive(Debug)]
struct SourceShare {
    bucket: ByteBucket,
    /// The bits that it offered in this interval, whether they passed or not.
    demand: u64,
}

/// The quota of the instance.
#[derive(Debug)]
pub(super) struct FairQuota {
    bucket: ByteBucket,
    sources: BTreeMap<Network, SourceShare>,
    /// The fair share in bits per second, and when it was computed.
    share: u64,
    computed: Instant,
}

impl FairQuota {
    pub(super) fn new(now: Instant) -> Self {
        let bucket = ByteBucket::full(now);
        Self { bucket, sources: BTreeMap::new(), share: u64::MAX, computed: now }
    }

    /// Returns whether a packet may pass; if so, it is charged for.
    pub(super) fn allow(&mut self, from: Network, bytes: usize, quota: u64, now: Instant) -> bool {
        if now >= self.computed + SHARE_INTERVAL {
            self.compute_share(quota, now);
        }
        let new = SourceShare { bucket: ByteBucket::full(now), demand: 0 };
        let source = self.sources.entry(from).or_insert(new);
        source.demand += bits(bytes);
        if source.bucket.is_within(SHARE_BURST, now) && self.bucket.has_tokens(now) {
            source.bucket.charge(bytes, self.share.min(quota), now);
        } else if !self.bucket.is_within(BURST / 2, now) {
            return false;
        }
        self.bucket.charge(bytes, quota, now);
        true
    }

    /// Water-filling: the smallest demands are met in full, and the others divide the rest evenly.
    fn compute_share(&mut self, quota: u64, now: Instant) {
        let seconds = (now - self.computed).as_secs_f64();
        self.computed = now;
        self.sources.retain(|_, source| source.demand > 0);
        let rate = |it: &mut SourceShare| (std::mem::take(&mut it.demand) as f64 / seconds) as u64;
        let mut demands: Vec<u64> = self.sources.values_mut().map(rate).collect();
        demands.sort_unstable();
        let mut left = quota / 10 * SHARED_TENTHS;
        self.share = left;
        for (sharing, demand) in (1..=demands.len() as u64).rev().zip(demands) {
            self.share = left / sharing;
            if demand >= self.share {
                break;
            }
            left -= demand;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{clock, ids::Source};

    /// Offers these rates for ten seconds to a quota of 100, and returns what passed, in Mbit/s.
    fn passed<const N: usize>(offered: [u32; N]) -> [u32; N] {
        let began = clock::now();
        let (mut quota, mut packets) = (FairQuota::new(began), [0; N]);
        // One packet in 10 ms is 1 Mbit/s.
        for tick in 0..1000 {
            let now = began + Duration::from_millis(10 * tick);
            for (source, rate) in offered.into_iter().enumerate() {
                let from = Source::of([203, 0, 113, source as u8].into()).network();
                for _ in 0..rate {
                    packets[source] += u32::from(quota.allow(from, 1250, 100_000_000, now));
                }
            }
        }
        packets.map(|packets| (packets + 500) / 1000)
    }

    #[test]
    fn a_lone_source_gets_the_whole_quota_and_no_more() {
        assert_eq!(passed([80]), [80]);
        assert!((100..=103).contains(&passed([300])[0]));
    }

    #[test]
    fn a_heavy_source_does_not_crowd_out_the_others() {
        let [heavy, medium, light] = passed([1000, 20, 1]);
        assert_eq!((medium, light), (20, 1));
        assert!((79..=82).contains(&heavy), "{heavy}");
        let shares = passed([1000, 100, 50]);
        assert!(shares.iter().all(|share| (29..=44).contains(share)), "{shares:?}");
    }
}
