//! What the recovery scenarios share: a service with a crowd, its observers, and the final checks.

use std::{
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;

use super::{
    instances::{Instances, Setup},
    members::{Counts, Members, crowd_program},
    talkers::{Delivery, Talkers},
    watch::Watch,
};
use crate::{is_soak, soak_oracle::Life, web::browser::build_package};

const ROOM_SIZE: usize = 4;

/// A client resets its backoff once its session is this old, as most sessions in production are.
const BACKOFF_RESET: Duration = Duration::from_secs(10);

/// The time from `kill -9` to the next start.
pub(super) const DOWNTIME: Duration = Duration::from_secs(2);

/// Returns how many members of a paced crowd connect at a time. That is enough to batch commits,
/// and too few to queue for as long as a client's shortest timeout.
pub(super) fn paced() -> Option<usize> {
    Some(if is_soak() { 64 } else { 16 })
}

pub(super) struct Scenario {
    talkers: Talkers,
    watch: Watch,
    pub(super) members: Members,
    pub(super) instances: Instances,
    /// The crowd's counters before the first fault.
    initial: Counts,
}

/// The state of the crowd when a recovery begins.
pub(super) struct Mark {
    pub(super) at: Instant,
    counts: Counts,
    cpu_time: Duration,
}

impl Scenario {
    pub(super) fn start(setup: Setup, count: usize) -> Self {
        // Builds come first, because the test network reaches no registry.
        crowd_program();
        if is_soak() {
            build_package();
        }
        eprintln!("\n{count} members, {setup:?}");
        let mut instances = Instances::new(setup);
        let talkers = Talkers::start(&mut instances);
        let mut members = instances.start_crowd(count, ROOM_SIZE);
        let began = clock::now();
        members.pace(paced());
        // Space out the joins: if all members generated their keys at once, the crowd would stall.
        let interval = Duration::from_micros(if is_soak() { 300 } else { 3000 });
        // Members with a shared address join first: a half-full instance limits each address.
        members.join_shared(interval);
        members.join(count, interval);
        members.pace(None);
        let joined_at = clock::now();
        eprintln!("joined in {:.1?}; sessions: {:?}", joined_at - began, instances.sessions());
        let mut watch = Watch::start(&mut instances);
        watch.catch_up(&instances);
        assert!(watch.seen.members.len() > members.count, "the watch lacks members");
        if is_soak() {
            thread::sleep((joined_at + BACKOFF_RESET).saturating_duration_since(clock::now()));
        }
        let initial = members.counts();
        Self { talkers, watch, members, instances, initial }
    }

    pub(super) fn mark(&mut self) -> Mark {
        Mark { at: clock::now(), counts: self.members.counts(), cpu_time: self.members.cpu_time() }
    }

    /// Waits until at least `resumes` members have resumed since the mark, and all are ready.
    /// Returns the time since the mark.
    pub(super) fn recover(&mut self, mark: &Mark, resumes: usize) -> Duration {
        let is_back = self.members.wait_ready(mark.counts.get("sessions") + resumes);
        let time = clock::now() - mark.at;
        let counts = self.members.counts();
        eprintln!(
            "{} ready after {time:.1?}; the crowd's own CPU time {:.1?}; {:?}",
            counts.get("ready"),
            self.members.cpu_time() - mark.cpu_time,
            counts.since(&mark.counts),
        );
        if !is_back {
            self.check_memberships();
            panic!("the crowd has not come back");
        }
        time
    }

    /// Fails if a member has departed or a host has changed.
    pub(super) fn check_memberships(&mut self) {
        self.watch.catch_up(&self.instances);
        let departed = self.watch.seen.departed.len();
        let new_hosts = self.watch.seen.rooms_with_new_host.len();
        // The watch misses a member that departs and returns while the watch is reconnecting.
        let heard = self.members.counts().since(&self.initial).get("departures heard");
        eprintln!("departed: {departed}; hosts changed: {new_hosts}; departures heard: {heard}");
        assert_eq!([departed, new_hosts, heard], [0; 3], "memberships have not survived");
    }

    /// Checks memberships and delivery. Stops the talkers, and returns their logs.
    pub(super) fn check(&mut self, delivery: Delivery) -> Vec<Life> {
        self.check_memberships();
        self.talkers.finish(delivery)
    }
}
