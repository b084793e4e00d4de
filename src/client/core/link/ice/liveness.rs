//! Detects a neighbour that has gone, or that never came. It counts intervals of silence instead of
//! seconds, so that a machine that has slept first gives the neighbour a chance to answer.
//!
//! A dormant link has a long quiet time, which ends with a heartbeat. While a message depends on
//! such a link, it *watches* its peer: it has the timeouts of an active link, still without checks.

use std::time::Duration;

use super::{
    pace::CheckPace,
    timing::{RoundTrips, on_path},
};
use crate::base::clock::Instant;

/// The silence after which counting begins. Checks are answered more often than this.
const QUIET_TIME: Duration = Duration::from_millis(750);

/// The same on an idle link.
const IDLE_QUIET_TIME: Duration = Duration::from_secs(35);

const INTERVAL: Duration = Duration::from_millis(250);

/// How long the service's hint that the neighbour is gone shortens the timeouts.
const SUSPICION_LASTS: Duration = Duration::from_secs(2);

/// A new neighbour is reported this many intervals before the timeout, so that both ends report
/// before either has the service end the link.
const REPORT_AHEAD: u32 = 4;

/// What the link is doing, which determines its timeout. The times are the least.
#[derive(Clone, Copy, Debug)]
pub(super) enum LinkStage {
    /// 4 s: only a direct path is in sight.
    Connecting(RoundTrips),
    /// 8 s: a relay takes about a dozen round trips.
    ConnectingByRelay(RoundTrips),
    /// 2 s. Holds the path's round trip.
    Direct(Duration),
    /// 4.5 s while it may be the relay that has failed, because the link can move to another.
    Relayed(Duration),
}

/// The outcome of [`Liveness::handle_timeout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkSilence {
    Brief,
    /// A dormant link is due to ping its peer, which is no sign of a failure.
    Heartbeat,
    /// The quiet time has just ended.
    Begun,
    /// Another interval has passed.
    Growing,
    /// The same, and the timeout is near.
    Long,
    Expired,
}

/// The failure detector of one link.
#[derive(Debug)]
pub(super) struct Liveness {
    intervals: u32,
    due_at: Instant,
    suspect_until: Instant,
    quiet_time: Duration,
    alive_at: Instant,
    is_neighbour: bool,
    is_dormant: bool,
    /// Whether a dormant link has sent a heartbeat since the last sign of life.
    awaits_heartbeat: bool,
    /// Whether the link has left dormancy, or has begun to watch, since the last sign of life.
    is_roused: bool,
    /// Whether the peer keeps its membership if it is reported before it can notice the failure.
    pub(super) peer_has_grace: bool,
    /// The first sign of life from this time on ends the watch.
    watch_until: Instant,
    /// The intervals that were spent waiting for a watching link's heartbeat. They count towards
    /// the timeout.
    waited: u32,
    /// Whether the relay is known not to be the cause of the current silence.
    is_peer_blamed: bool,
    /// How long a peer may be silent while the link connects, if it repeats its description, and
    /// the interval in which it was last heard.
    patience: Option<Duration>,
    heard_in: u32,
}

impl Liveness {
    pub(super) fn new(is_neighbour: bool, now: Instant) -> Self {
        Self {
            intervals: 0,
            due_at: now,
            suspect_until: now,
            quiet_time: QUIET_TIME,
            alive_at: now,
            is_neighbour,
            is_dormant: false,
            awaits_heartbeat: false,
            is_roused: false,
            peer_has_grace: false,
            watch_until: now,
            waited: 0,
            is_peer_blamed: false,
            patience: None,
            heard_in: 0,
        }
    }

    /// Gives a neighbour no longer to speak than on a link that is up, or twice that if it has
    /// failed to before: its round trip is unknown until it has.
    pub(super) fn expect_descriptions(&mut self, is_retry: bool) {
        self.patience = Some(INTERVAL * if is_retry { 16 } else { 8 });
    }

    /// Notes a sign of life that does not show that the link works.
    pub(super) fn mark_heard(&mut self) {
        self.heard_in = self.intervals.saturating_sub(1);
        self.is_peer_blamed = false;
    }

    /// A neighbour that is introduced anew describes itself through the service, so a failed relay
    /// cannot explain its silence.
    pub(super) fn await_description(&mut self) {
        self.is_peer_blamed = true;
    }

    /// Follows a change of pace. `heartbeat` is the quiet time of a dormant link.
    pub(super) fn set_pace(&mut self, pace: CheckPace, heartbeat: Duration, now: Instant) {
        let was_dormant = std::mem::replace(&mut self.is_dormant, pace == CheckPace::Dormant);
        self.quiet_time = match pace {
            CheckPace::Active => QUIET_TIME,
            CheckPace::Idle => IDLE_QUIET_TIME,
            CheckPace::Dormant => heartbeat,
        };
        if self.is_counting() || self.waited > 0 {
            return;
        }
        if self.is_dormant {
            self.due_at = now.max(self.alive_at + self.current_quiet_time());
        } else if was_dormant {
            self.shorten_timeout(now);
        } else {
            self.due_at = now + self.quiet_time;
        }
    }

    /// The far side of a gap may begin to check only when this side has reported the failure. So
    /// each side gets half of the usual 2 s: no quiet time, and four intervals.
    ///
    /// A peer without a grace gets the whole 2 s from its last sign of life. If its network has
    /// changed, it needs that time to notice, and to be back before the report ends its membership.
    fn shorten_timeout(&mut self, now: Instant) {
        self.is_roused = true;
        self.awaits_heartbeat = false;
        self.due_at = match (self.peer_has_grace, now < self.suspect_until) {
            (true, _) => now.max(self.alive_at + INTERVAL),
            (false, true) => now + INTERVAL,
            (false, false) => (now + INTERVAL).max(self.alive_at + QUIET_TIME + INTERVAL),
        };
    }

    /// Watches the peer until the first sign of life after `until`.
    pub(super) fn watch(&mut self, until: Instant, now: Instant) {
        if self.is_dormant && !self.is_watching() && !self.is_counting() {
            self.shorten_timeout(now);
        }
        self.watch_until = self.watch_until.max(until);
    }

    fn is_watching(&self) -> bool {
        self.is_roused || self.alive_at < self.watch_until
    }

    fn current_quiet_time(&self) -> Duration {
        if self.is_dormant && self.is_watching() { QUIET_TIME } else { self.quiet_time }
    }

    pub(super) fn is_counting(&self) -> bool {
        self.intervals > 0
    }

    pub(super) fn mark_alive(&mut self, now: Instant) {
        self.intervals = 0;
        self.waited = 0;
        self.alive_at = now;
        self.awaits_heartbeat = false;
        self.is_roused = false;
        self.is_peer_blamed = false;
        let quiet = if now < self.suspect_until { INTERVAL } else { self.current_quiet_time() };
        self.due_at = now + quiet;
    }

    /// Gives the current silence of a relayed link the timeout of a direct link. A suspicion would
    /// also shorten the next quiet time, which would begin another silence, and so on for ever.
    pub(super) fn blame_peer(&mut self) {
        self.is_peer_blamed |= self.is_counting();
    }

    pub(super) fn suspect(&mut self, now: Instant) {
        self.suspect_until = now + SUSPICION_LASTS;
        if self.intervals == 0 && self.waited == 0 {
            self.due_at = now;
        }
    }

    /// `measured` is the path's current round trip, which may exceed the lowest in `stage`.
    pub(super) fn handle_timeout(
        &mut self,
        stage: LinkStage,
        measured: Duration,
        now: Instant,
    ) -> LinkSilence {
        if now < self.due_at {
            return LinkSilence::Brief;
        }
        if let LinkStage::Direct(time) | LinkStage::Relayed(time) = stage
            && self.is_dormant
            && !std::mem::replace(&mut self.awaits_heartbeat, true)
        {
            let mut wait = on_path(time.max(measured.min(INTERVAL)), 2, INTERVAL);
            if self.is_watching() {
                // That leaves the checks at least half of the timeout.
                self.waited = if wait > INTERVAL { 2 } else { 1 };
                wait = INTERVAL * self.waited;
            } else if !self.is_neighbour {
                // Nothing depends on the link, so it may outlast a pause. QUIC repeats the ping.
                wait = wait.max(IDLE_QUIET_TIME.saturating_sub(self.quiet_time));
            }
            self.due_at = now + wait;
            return LinkSilence::Heartbeat;
        }
        let timeout = match stage {
            LinkStage::Connecting(times) => times.to_peer(8, 16 * INTERVAL),
            LinkStage::ConnectingByRelay(times) => times.to_peer(16, 32 * INTERVAL),
            LinkStage::Relayed(time) if now >= self.suspect_until && !self.is_peer_blamed => {
                on_path(time, 8, 15 * INTERVAL)
            }
            LinkStage::Direct(time) | LinkStage::Relayed(time) => {
                on_path(time, 2, INTERVAL * if self.is_roused { 4 } else { 5 })
            }
        };
        let limit = timeout.div_duration_f32(INTERVAL) as u32;
        if let LinkStage::Connecting(times) | LinkStage::ConnectingByRelay(times) = stage
            && let Some(patience) = self.patience
            && INTERVAL * (self.intervals - self.heard_in) >= times.to_peer(4, patience)
        {
            return LinkSilence::Expired;
        }
        self.intervals += 1;
        self.due_at = now + INTERVAL;
        match self.intervals + self.waited {
            intervals if intervals > limit => LinkSilence::Expired,
            intervals if intervals > limit - REPORT_AHEAD => LinkSilence::Long,
            _ if self.intervals == 1 => LinkSilence::Begun,
            _ => LinkSilence::Growing,
        }
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        self.due_at
    }
}
