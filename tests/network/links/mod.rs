//! Links between neighbours behind every kind of NAT: `EMNetChain node` processes and three
//! instances, all with default settings, and 20 ms one way between any two sites.
//!
//! The tests assert outcomes and print times. The search `long-links` runs their long forms.

mod autonomy;
mod chains;
mod cloud;
mod coturn;
mod delivery;
mod families;
mod matrix;
mod members;
mod mtu;
pub(crate) mod node;
mod paths;
mod privacy;
pub(crate) mod proxy;
mod quorum;
mod recovery;
mod slow_line;
mod soak;
mod start;
mod third_host;
mod unreachable;

use std::{iter, sync::Mutex, thread, time::Duration};

use emnetchain_common::base::clock;

use crate::{
    hosted::Hosted,
    support::{PATIENCE, net::Access},
};

const ROUND_TRIP_MS: u64 = 40;

/// The first site that no instance has.
pub(crate) const FIRST_SITE: u8 = 10;

/// The kinds of network, with their names in the manual.
pub(crate) const KINDS: [(Access, &str); 12] = [
    (Access::Public, "public"),
    (Access::Cone, "full cone"),
    (Access::Home, "home"),
    (Access::OpenWrt, "OpenWrt"),
    (Access::Masquerade, "masquerade"),
    (Access::Carrier, "CGNAT"),
    (Access::DualStack, "dual stack"),
    (Access::Split, "two addresses"),
    (Access::Symmetric, "symmetric"),
    (Access::CarrierSymmetric, "symmetric CGNAT"),
    (Access::NoUdp, "no UDP"),
    (Access::Ipv6Only, "IPv6 only"),
];

/// Returns whether standard ICE finds a direct path between two kinds.
pub(crate) fn can_be_direct(kinds: [Access; 2]) -> bool {
    use Access::{CarrierSymmetric, Cone, DualStack, Ipv6Only, NoUdp, Public, Symmetric};
    let admits = |one, other| {
        one != NoUdp
            && (!matches!(one, Symmetric | CarrierSymmetric) || matches!(other, Public | Cone))
            && (one != Ipv6Only || matches!(other, Ipv6Only | DualStack))
    };
    admits(kinds[0], kinds[1]) && admits(kinds[1], kinds[0])
}

/// Starts the instances. Only the long form, whose times are of interest, runs alone.
pub(crate) fn start_service(flags: &'static [&'static str]) -> Hosted {
    Hosted::with(ROUND_TRIP_MS, flags)
}

#[derive(Clone, Copy, Debug)]
struct Sites {
    numbers: [u8; 2],
    kinds: [Access; 2],
}

/// Adds two new sites for each pair of kinds.
fn add_pairs(hosted: &mut Hosted, pairs: &[[Access; 2]]) -> Vec<Sites> {
    let added = (FIRST_SITE..).step_by(2).zip(pairs).map(|(first, kinds)| {
        hosted.add_client(first, kinds[0]);
        hosted.add_client(first + 1, kinds[1]);
        Sites { numbers: [first, first + 1], kinds: *kinds }
    });
    added.collect()
}

/// Runs a function on each item, in threads that start this far apart.
fn concurrently<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    interval: Duration,
    function: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let function = &function;
    thread::scope(|scope| {
        let threads = (0..).zip(items).map(|(index, item)| {
            thread::sleep(interval * index.min(1));
            scope.spawn(move || function(item))
        });
        let threads: Vec<_> = threads.collect();
        threads.into_iter().map(|it| it.join().expect("the case passes")).collect()
    })
}

/// Runs a function on each item, in a few threads that start half a second apart. A busy machine
/// then slows the arrival of new nodes instead of overloading the service.
fn in_pool<T, R: Send>(
    items: impl Iterator<Item = T> + Send,
    threads: usize,
    function: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let items = Mutex::new(items);
    let work = |_| Vec::from_iter(iter::from_fn(|| items.lock().unwrap().next()).map(&function));
    concurrently(0..threads, Duration::from_millis(500), work).into_iter().flatten().collect()
}

/// Polls like [`crate::support::eventually`], but returns `None` on a timeout.
pub(crate) fn poll<T>(mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = clock::now() + PATIENCE;
    loop {
        let found = look();
        if found.is_some() || clock::now() >= deadline {
            return found;
        }
        thread::sleep(Duration::from_millis(25));
    }
}

/// Returns a percentile by nearest rank, in seconds.
fn percentile(times: &[Duration], percent: usize) -> f64 {
    let mut times = times.to_vec();
    times.sort();
    let rank = (times.len() * percent).div_ceil(100);
    times.get(rank.saturating_sub(1)).map_or(f64::NAN, Duration::as_secs_f64)
}

pub(crate) fn print_times(what: &str, times: &[Duration]) {
    let [p50, p95, max] = [50, 95, 100].map(|percent| percentile(times, percent));
    eprintln!("{what}: p50 {p50:.2} s, p95 {p95:.2} s, max {max:.2} s (n = {})", times.len());
}
