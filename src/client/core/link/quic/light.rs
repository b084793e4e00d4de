//! Keeps congestion control from delaying traffic that is too light to congest a path.
//!
//! BBR only learns the rate that it has seen. For a game, that is the game's own average: BBR then
//! paces each frame's messages across the whole frame time, and every five seconds it shrinks its
//! window to half of the bytes that the game has in flight. Two exceptions prevent that:
//!
//! - [`LightLoad`]: an application-limited link has a minimum window, and is not paced within it.
//! - [`OvertakingCredit`]: a few unreliable messages may pass a window that a transfer has filled.
//!
//! Both are renewed by acknowledgements, so a path that delivers nothing gets nothing more.

use std::time::Duration;

/// The rate in bytes per second that the minimum window carries: about half a Mbit/s.
const LIGHT_RATE: f64 = 64_000.0;

/// A link that sends this much without running out of data has a transfer. It equals QUIC's initial
/// window, which is the burst that RFC 9002, 7.7 allows.
const BURST_BYTES: u64 = 12_000;

/// Overtaking packets may take one in this many of the bytes that the path delivers.
const OVERTAKING_ONE_IN: u64 = 4;

/// The credit that can be saved up: about eight packets.
const OVERTAKING_BYTES_MAX: u64 = 10_000;

/// Tells an application-limited link from a link with a backlog.
#[derive(Debug, Default)]
pub(super) struct LightLoad {
    /// The bytes sent since an acknowledgement last found the link with nothing to send.
    burst: u64,
}

impl LightLoad {
    pub(super) fn handle_sent(&mut self, bytes: u64) {
        self.burst += bytes;
    }

    pub(super) fn handle_app_limited(&mut self) {
        self.burst = 0;
    }

    /// Returns the minimum window, or 0 while the link has a backlog. A queue on the path fills the
    /// window, which causes a backlog, and so returns control to the algorithm.
    pub(super) fn window(&self, round_trip: Duration) -> u64 {
        if self.burst < BURST_BYTES { (LIGHT_RATE * round_trip.as_secs_f64()) as u64 } else { 0 }
    }
}

/// Limits the packets that exceed the window for the sake of unreliable messages. They need a limit
/// because the library fills each of them up with the transfer's data.
#[derive(Debug, Default)]
pub(super) struct OvertakingCredit {
    bytes: u64,
    is_granted: bool,
}

impl OvertakingCredit {
    pub(super) fn handle_acknowledged(&mut self, bytes: u64) {
        self.bytes = (self.bytes + bytes / OVERTAKING_ONE_IN).min(OVERTAKING_BYTES_MAX);
    }

    /// Lets the next packet exceed the window, if the credit covers it. Returns whether that is a
    /// new grant.
    pub(super) fn request(&mut self, packet_bytes: u64) -> bool {
        if self.is_granted || self.bytes < packet_bytes {
            return false;
        }
        self.bytes -= packet_bytes;
        self.is_granted = true;
        true
    }

    pub(super) fn is_granted(&self) -> bool {
        self.is_granted
    }

    pub(super) fn handle_sent(&mut self) {
        self.is_granted = false;
    }
}
