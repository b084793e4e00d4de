//! Decides whether a batch *lingers*: waits for more commands although no batch is in flight.
//!
//! Every entry costs each instance a sync and several wake-ups, which is more than the join in it
//! costs. So when clients arrive independently of each other, a short wait saves much CPU time. But
//! a few clients that each await their last response gain nothing, and would only be slowed down.
//! The rate of commands cannot tell the two cases apart. So a busy proposer tries lingering, and
//! keeps it up for as long as commands still arrive late in the wait.

use std::time::{Duration, Instant};

/// The time from one batch to the next while batches linger, that is, wait for more commands.
const INTERVAL: Duration = Duration::from_millis(10);

/// A batch of this many commands shares its entry's cost well enough, and does not wait for more.
const ENOUGH_COMMANDS: usize = 32;

/// The proposer tries letting batches wait for more commands after this many batches have followed
/// their predecessors within [`INTERVAL`]. Failed trials then delay under 1 % of the batches.
const TRIAL_AFTER_BATCHES: u32 = 256;

/// Batches wait for more commands while there is credit. A batch earns a credit if it grew in the
/// second half of the interval or has `ENOUGH_COMMANDS`, and otherwise costs a credit.
const CREDIT_INITIAL: u32 = 2;
const CREDIT_MAX: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Linger {
    /// When the next batch stops waiting for more commands: [`INTERVAL`] after the last batch.
    due: Option<Instant>,
    credit: u32,
    /// How many batches have followed their predecessors within `INTERVAL` while there was no
    /// credit. At `TRIAL_AFTER_BATCHES`, batches begin to wait for more commands.
    close_batches: u32,
    /// Whether the next batch has grown in the second half of the interval.
    has_grown_late: bool,
}

impl Linger {
    /// Returns how much longer a batch of this many commands should wait.
    pub(super) fn pause(&self, commands: usize, now: Instant) -> Duration {
        let lingers = self.credit > 0 && commands < ENOUGH_COMMANDS;
        if lingers { self.time_left(now) } else { Duration::ZERO }
    }

    /// Records that commands have joined a batch that was already waiting.
    pub(super) fn record_growth(&mut self, now: Instant) {
        self.has_grown_late |= self.time_left(now) <= INTERVAL / 2;
    }

    /// Records that a batch of this many commands has been proposed.
    pub(super) fn record_batch(&mut self, commands: usize, now: Instant) {
        if self.credit == 0 {
            self.close_batches += u32::from(!self.time_left(now).is_zero());
            if self.close_batches == TRIAL_AFTER_BATCHES {
                (self.credit, self.close_batches) = (CREDIT_INITIAL, 0);
            }
        } else if self.has_grown_late || commands >= ENOUGH_COMMANDS {
            self.credit = CREDIT_MAX.min(self.credit + 1);
        } else {
            self.credit -= 1;
        }
        (self.due, self.has_grown_late) = (Some(now + INTERVAL), false);
    }

    fn time_left(&self, now: Instant) -> Duration {
        self.due.map_or(Duration::ZERO, |due| due.saturating_duration_since(now))
    }
}
