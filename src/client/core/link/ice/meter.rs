//! Measures the round-trip time that programs read.
//!
//! QUIC's own estimate does not suit them. It has samples only while this end sends, and it needs
//! some twenty of them to follow a change or to forget a pause. So the samples here are the answers
//! to checks, and QUIC's latest sample while checks are rare or absent.

use std::time::Duration;

use crate::base::clock::Instant;

/// An idle link pings for a sample when it has had none for this time, and has only received this
/// many data frames. With less data, heartbeats or checks give the samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const FRAMES_PER_PING: u64 = 4;

/// A sample is an outlier if it differs from the median by this time, and by half of the median.
const OUTLIER_MIN: Duration = Duration::from_millis(30);

/// The median of a link's last three samples.
#[derive(Debug)]
pub(super) struct RoundTripMedian {
    /// The newest is first.
    samples: Option<[Duration; 3]>,
    sampled_at: Instant,
    /// QUIC's estimate at the last turn.
    smoothed: Duration,
    /// Whether the newest sample is an outlier, and whether a ping is due to confirm it.
    has_outlier: bool,
    is_ping_due: bool,
    /// When the next sample is due if the link has carried data.
    stale_at: Instant,
    /// The count of data frames when this end last sent such a ping or data, or became idle.
    /// `None` while the link is active.
    pub(super) data_frames: Option<u64>,
}

impl RoundTripMedian {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            samples: None,
            sampled_at: now,
            smoothed: Duration::ZERO,
            has_outlier: false,
            is_ping_due: false,
            stale_at: now,
            data_frames: None,
        }
    }

    /// Returns the round trip. It is QUIC's estimate until there is a sample.
    pub(super) fn get(&self) -> Duration {
        self.samples.map_or(self.smoothed, |[a, b, c]| c.clamp(a.min(b), a.max(b)))
    }

    /// Takes a round trip that has just ended, unless it overlaps the previous sample. A pause
    /// delays many answers, but so yields only one sample, which the median ignores.
    pub(super) fn record(&mut self, sample: Duration, now: Instant) {
        if now < self.sampled_at + sample {
            return;
        }
        self.samples = Some(self.samples.map_or([sample; 3], |[a, b, _]| [sample, a, b]));
        self.sampled_at = now;
        self.stale_at = now + SAMPLE_INTERVAL;
        let median = self.get();
        let is_outlier = sample.abs_diff(median) > OUTLIER_MIN.max(median / 2);
        self.is_ping_due = is_outlier && !self.has_outlier;
        self.has_outlier = is_outlier;
    }

    /// Takes QUIC's estimate. The library does not show its latest sample, but that has moved the
    /// estimate by an eighth of their difference (RFC 9002, 5.3). An active link may have many
    /// samples in a turn, and relies on its checks instead.
    pub(super) fn follow_transport(&mut self, smoothed: Duration, is_idle: bool, now: Instant) {
        let previous = std::mem::replace(&mut self.smoothed, smoothed);
        if !is_idle {
            self.data_frames = None;
        } else if smoothed != previous {
            self.record((smoothed * 8).saturating_sub(previous * 7), now);
        }
    }

    /// Returns whether an idle link, which has just heard its peer, is to ping it for a sample.
    /// A link that only receives would otherwise have none, because it needs no heartbeats.
    pub(super) fn poll_ping(&mut self, mut data_frames: impl FnMut() -> u64, now: Instant) -> bool {
        let earlier = *self.data_frames.get_or_insert_with(&mut data_frames);
        if self.stale_at <= now {
            let frames = data_frames();
            if frames >= earlier + FRAMES_PER_PING {
                self.data_frames = Some(frames);
                self.stale_at = now + SAMPLE_INTERVAL;
                self.is_ping_due = true;
            }
        }
        std::mem::take(&mut self.is_ping_due)
    }
}
