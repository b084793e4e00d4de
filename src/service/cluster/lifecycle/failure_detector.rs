//! The leader's detection of dead instances.
//!
//! When the leader has not heard from an instance for [`LOST_AFTER`], it begins that instance's
//! next incarnation on its behalf. The pending requests of the clients that were connected there
//! then wait for the resume grace period and no longer. If the instance is alive after all, it sees
//! that its incarnation has ended and begins another.
//!
//! An instance that answers heartbeats, but is more than [`LAGGING_LOST_AFTER`] behind the log,
//! is lost too: its clients get their updates too late, or not at all.
//!
//! A client that the registry is probing must answer sooner than these timeouts. So once an
//! instance has been silent for [`FRESH`], or cannot reach the leader, the leader marks it as
//! unresponsive. Its probed clients then get more time to answer.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use openraft::{Raft, ServerState, async_runtime::WatchReceiver};

use crate::{
    base::{
        clock,
        ids::{Incarnation, InstanceId},
        log,
    },
    cluster::{
        Cluster,
        liveness::{
            connectivity::Connectivity,
            lease::{FRESH, LOST_AFTER, silence_of},
            ticker::Ticker,
        },
        replication::{
            proposer::{EntryWriter as _, WriteError},
            writer::LocalWriter,
        },
    },
    registry::Command,
    storage::{RegistryView, StateMachine, raft_types::TypeConfig},
    telemetry::metrics::Metrics,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long an instance may lack a committed entry before it counts as lost. This allows for
/// several syncs of a slow disk in a row, as when the log is compacted.
const LAGGING_LOST_AFTER: Duration = Duration::from_secs(8);

pub(super) struct FailureDetector<'a> {
    instance: InstanceId,
    raft: &'a Raft<TypeConfig, StateMachine>,
    local: &'a LocalWriter,
    connectivity: &'a Connectivity,
    view: &'a RegistryView,
    metrics: &'a Metrics,
    ticker: Ticker,
}

impl<'a> FailureDetector<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let Cluster { instance, raft, local, view, metrics, ticker, .. } = cluster;
        let connectivity = cluster.connectivity();
        Self { instance: *instance, raft, local, connectivity, view, metrics, ticker: *ticker }
    }

    /// Runs until Raft stops.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        // The two loops run concurrently, because without a quorum a write blocks its loop.
        tokio::select! {
            biased;
            stopped = self.end_lost_incarnations() => stopped,
            stopped = self.excuse_unreached_members() => stopped,
        }
    }

    async fn excuse_unreached_members(&self) -> Result<(), WriteError> {
        loop {
            self.ticker.next().await;
            let commands = Vec::from_iter(self.unresponsive().map(Command::Unresponsive));
            if !commands.is_empty()
                && let Err(error @ WriteError::Stopped(_)) = self.local.write(None, commands).await
            {
                return Err(error);
            }
        }
    }

    /// Returns the instances that are silent, lagging or cut off from this leader, and that have
    /// clients which the registry is probing.
    fn unresponsive(&self) -> impl Iterator<Item = InstanceId> {
        let states = self.raft.metrics();
        let states = states.borrow_watched();
        let members = states.membership_config.membership().nodes().map(|(id, _)| InstanceId(*id));
        let is_impaired = |id: InstanceId| {
            silence_of(&states, id.0).is_none_or(|silence| silence > FRESH)
                || self.local.stalls().of_follower(id).delay > FRESH
                || self.connectivity.cannot_forward(id, self.instance)
        };
        let is_unheard = |id: &InstanceId| {
            states.state == ServerState::Leader && *id != self.instance && is_impaired(*id)
        };
        Vec::from_iter(members.filter(is_unheard)).into_iter().filter(|id| {
            self.view.read(|registry| {
                // An instance that is down stays unheard, but soon has no sessions. Checking that
                // spares every tick a scan of all probed members.
                registry.instances_with_sessions().iter().any(|(it, _)| it == id)
                    && registry.probed_at(*id).next().is_some()
            })
        })
    }

    async fn end_lost_incarnations(&self) -> Result<(), WriteError> {
        let mut window =
            ObservationWindow { term: 0, since: clock::now(), last_check: clock::now() };
        // Log each lost incarnation once. Without a quorum, every check finds it again.
        let mut logged = BTreeMap::new();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            for (instance, last) in self.lost(&mut window) {
                if logged.insert(instance, last) != Some(last) {
                    log::warn!(
                        instance = instance.0,
                        "instance {} does not respond or lags far behind, and is presumed failed; \
                         its clients must reconnect",
                        instance.0
                    );
                }
                let start = Command::Start { instance, incarnation: last.next() };
                match self.local.write(None, vec![start]).await {
                    Ok(_) => self.metrics.lives_ended.inc(),
                    Err(WriteError::Again(_)) => {}
                    Err(error @ WriteError::Stopped(_)) => return Err(error),
                }
            }
        }
    }

    /// Returns the other instances that still have sessions although they are silent, lagging or no
    /// longer members, each with its current incarnation. The list is empty unless this instance
    /// leads.
    fn lost(&self, window: &mut ObservationWindow) -> Vec<(InstanceId, Incarnation)> {
        let now = clock::now();
        let states = self.raft.metrics();
        let states = states.borrow_watched();
        if states.state != ServerState::Leader {
            return Vec::new();
        }
        let observed = window.observed(now, states.current_term);
        let with_sessions: Vec<_> = self.view.read(|registry| registry.instances_with_sessions());
        let is_gone = |id: InstanceId| {
            let is_member = states.membership_config.membership().get_node(&id.0).is_some();
            let is_lagging = self.local.stalls().of_follower(id).delay > LAGGING_LOST_AFTER;
            !is_member || is_lagging || is_lost(silence_of(&states, id.0), observed)
        };
        with_sessions.into_iter().filter(|(id, _)| *id != self.instance && is_gone(*id)).collect()
    }
}

/// The time for which this instance has been the leader without a pause.
struct ObservationWindow {
    term: u64,
    since: Instant,
    last_check: Instant,
}

impl ObservationWindow {
    /// Records a check at `now` in `term`, and returns the length of the window.
    fn observed(&mut self, now: Instant, term: u64) -> Duration {
        // A leader that was itself paused could not receive responses, so it restarts the window.
        let was_paused = now - self.last_check > 4 * CHECK_INTERVAL;
        if self.term != term || was_paused {
            self.term = term;
            self.since = now;
        }
        self.last_check = now;
        now - self.since
    }
}

/// Returns whether a member is presumed dead after this `silence` (`None` if it was never heard).
/// The silence counts only up to `observed`, the time for which this instance has led without a
/// pause.
fn is_lost(silence: Option<Duration>, observed: Duration) -> bool {
    silence.unwrap_or(observed).min(observed) > LOST_AFTER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_counts_the_time_in_which_it_led_and_was_awake() {
        let (start, ms) = (clock::now(), Duration::from_millis);
        let mut window = ObservationWindow { term: 0, since: start, last_check: start };
        // Each row has the time of a check, its term, and the expected length of the window.
        for (at, term, observed) in [
            (500, 1, 0),
            (1000, 1, 500),
            (3000, 1, 2500),
            (3500, 2, 0),
            (4000, 2, 500),
            (6000, 2, 2500),
            (8001, 2, 0),
            (8501, 2, 500),
        ] {
            assert_eq!(window.observed(start + ms(at), term), ms(observed), "at {at} ms");
        }
    }

    #[test]
    fn only_silence_within_the_observation_window_makes_a_member_lost() {
        let (least, more) = (LOST_AFTER, LOST_AFTER + Duration::from_millis(1));
        for (silence, observed, expected) in [
            (Some(least), more, false),
            (Some(more), least, false),
            (Some(more), more, true),
            (None, least, false),
            (None, more, true),
            (Some(Duration::ZERO), more, false),
        ] {
            assert_eq!(is_lost(silence, observed), expected, "{silence:?} {observed:?}");
        }
    }
}
