//! Tracks when this instance last received a request from its leader or from a candidate, and
//! whether the leader's process has exited. This decides whether the instance is partitioned and
//! whether it may campaign.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use openraft::{Instant as _, RaftMetrics};
use tokio::sync::Notify;

use crate::{
    base::{clock, mutex},
    storage::raft_types::TypeConfig,
};

/// How long after a message from its leader a voter rejects other candidates. It must stay below
/// the failover target.
pub const LEASE: Duration = Duration::from_millis(650);

/// The leader presumes an instance dead after this long without a response. Its clients get the
/// resume grace on top.
pub const LOST_AFTER: Duration = Duration::from_secs(3);

/// A voter that has answered no heartbeat for this long counts neither as a successor nor towards a
/// quorum. There are ten heartbeats a second.
pub(in crate::cluster) const FRESH: Duration = Duration::from_millis(500);

/// A leader without a response from a quorum for this long, or a follower without a heartbeat,
/// cannot serve clients. This is longer than the lease plus the jitter of a first campaign on a
/// fast disk.
pub(in crate::cluster) const CUT_OFF_AFTER: Duration = Duration::from_millis(1500);

/// The times at which this instance last heard from a leader and a candidate; clones share them.
#[derive(Clone, Debug, Default)]
pub struct LeaderLease(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    heard: Mutex<ContactTimes>,
    /// Notified on every message from the leader.
    leader: Notify,
    /// Notified when the leader's process is found to have exited.
    gone: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
struct ContactTimes {
    leader: Option<Instant>,
    /// The last message from the leader that was a heartbeat.
    heartbeat: Option<Instant>,
    /// When this instance learnt that the leader's process has exited.
    gone: Option<Instant>,
    candidate: Option<Instant>,
}

impl LeaderLease {
    /// Records a message from the leader, or that this instance has become the leader.
    pub fn record_leader(&self) {
        let mut heard = self.heard();
        heard.leader = Some(clock::now());
        heard.gone = None;
        drop(heard);
        self.0.leader.notify_waiters();
    }

    /// Records that the last message from the leader was a heartbeat.
    pub(in crate::cluster) fn record_heartbeat(&self) {
        self.heard().heartbeat = Some(clock::now());
    }

    /// Returns whether a heartbeat has arrived within the lease.
    pub(in crate::cluster) fn has_recent_heartbeat(&self) -> bool {
        self.heard().heartbeat.is_some_and(|at| clock::now() - at <= LEASE)
    }

    /// Records that the leader's process has exited.
    pub fn leader_is_gone(&self) {
        let mut heard = self.heard();
        if heard.gone.is_none() {
            heard.gone = Some(clock::now());
            self.0.gone.notify_one();
        }
    }

    /// Returns when this instance learnt that the leader's process has exited; `None` if it may be
    /// running.
    pub fn leader_gone(&self) -> Option<Instant> {
        self.heard().gone
    }

    /// Waits until the leader's process is gone.
    pub async fn until_gone(&self) {
        self.0.gone.notified().await;
    }

    /// Records that a candidate requested, or was granted, this instance's vote.
    pub fn record_candidate(&self) {
        self.heard().candidate = Some(clock::now());
    }

    /// Returns the time of the last message from the leader, if any.
    pub fn leader_heard(&self) -> Option<Instant> {
        self.heard().leader
    }

    /// Returns the time of the last message from a candidate, if any.
    pub fn candidate_heard(&self) -> Option<Instant> {
        self.heard().candidate
    }

    /// Returns the time since the last message from the leader, if any.
    pub fn silence(&self) -> Option<Duration> {
        self.leader_heard().map(|at| clock::now().duration_since(at))
    }

    /// Waits until the last message from a running leader is less than `within` old.
    pub async fn heard_within(&self, within: Duration) {
        loop {
            let next = self.0.leader.notified();
            let is_heard = self.silence().is_some_and(|silence| silence < within);
            if is_heard && self.leader_gone().is_none() {
                return;
            }
            next.await;
        }
    }

    fn heard(&self) -> MutexGuard<'_, ContactTimes> {
        mutex::lock(&self.0.heard)
    }
}

/// Returns the time since an instance last responded to this leader; `None` if it never has, or
/// this instance does not lead.
pub(in crate::cluster) fn silence_of(
    states: &RaftMetrics<TypeConfig>,
    id: u64,
) -> Option<Duration> {
    let heard = states.heartbeat.as_ref()?.get(&id)?.as_ref()?;
    Some(heard.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn contact_with_the_leader_and_a_candidate_is_tracked_separately() {
        let (contact, start) = (LeaderLease::default(), clock::now());
        assert_eq!((contact.leader_heard(), contact.candidate_heard()), (None, None));
        assert_eq!(contact.silence(), None);
        tokio::time::advance(Duration::from_secs(1)).await;
        contact.record_candidate();
        assert_eq!(contact.silence(), None, "it leads nothing yet");
        tokio::time::advance(Duration::from_secs(2)).await;
        contact.record_leader();
        tokio::time::advance(Duration::from_secs(4)).await;
        let after = |seconds| Some(start + Duration::from_secs(seconds));
        assert_eq!((contact.leader_heard(), contact.candidate_heard()), (after(3), after(1)));
        assert_eq!(contact.silence(), Some(Duration::from_secs(4)));
        contact.heard_within(Duration::from_secs(5)).await;
        let later = contact.clone();
        let next = tokio::spawn(async move { later.heard_within(Duration::from_secs(3)).await });
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(!next.is_finished(), "it was not heard");
        contact.record_leader();
        next.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_stays_marked_as_gone_until_a_leader_is_heard() {
        let contact = LeaderLease::default();
        contact.record_leader();
        assert_eq!(contact.leader_gone(), None);
        let since = clock::now();
        contact.leader_is_gone();
        tokio::time::advance(Duration::from_millis(1)).await;
        contact.leader_is_gone();
        contact.until_gone().await;
        assert_eq!(contact.leader_gone(), Some(since));
        let waiting = contact.heard_within(Duration::from_secs(9));
        let waited = tokio::time::timeout(Duration::from_secs(1), waiting).await;
        assert!(waited.is_err(), "nothing can be written through it");
        contact.record_leader();
        assert_eq!(contact.leader_gone(), None);
        contact.heard_within(Duration::from_secs(9)).await;
    }
}
