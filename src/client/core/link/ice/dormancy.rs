//! Decides when a link between two nodes with a grace is dormant.
//!
//! Connectivity checks are most of an idle node's traffic: about 230 bytes with the response, from
//! each end. A dormant link sends none. Its only traffic is a *heartbeat*, a QUIC ping and its
//! acknowledgement, which take about 100 bytes and serve both ends. Data, a late heartbeat or news
//! from the service *rouses* the link, which then checks its peer at once.

use std::time::Duration;

use crate::base::clock::Instant;

/// How long a link stays awake after it was roused. A round of direct checks fits into this time.
const AWAKE_FOR: Duration = Duration::from_secs(4);

/// The silence before a heartbeat to a neighbour. A node learns from its links that it was offline
/// and has lost its place, so a longer time would delay the messages that wait for its return.
const NEIGHBOUR_HEARTBEAT: Duration = Duration::from_secs(3);

/// The same for another member. It only keeps NAT mappings, some of which expire after 30 s.
const MEMBER_HEARTBEAT: Duration = Duration::from_secs(20);

/// The recent use of one link.
#[derive(Debug)]
pub(super) struct Dormancy {
    pub(super) heartbeat: Duration,
    awake_until: Instant,
    /// The transport's count of frames with data, and when it last rose.
    data_frames: u64,
    pub(super) data_at: Option<Instant>,
}

impl Dormancy {
    pub(super) fn new(is_neighbour: bool, now: Instant) -> Self {
        let heartbeat = if is_neighbour { NEIGHBOUR_HEARTBEAT } else { MEMBER_HEARTBEAT };
        Self { heartbeat, awake_until: now + AWAKE_FOR, data_frames: 0, data_at: None }
    }

    pub(super) fn rouse(&mut self, now: Instant) {
        self.awake_until = now + AWAKE_FOR;
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.awake_until <= now
    }

    /// Takes the transport's count, and returns whether the link has carried data since the last.
    pub(super) fn count_data(&mut self, frames: u64, now: Instant) -> bool {
        let has_data = std::mem::replace(&mut self.data_frames, frames) < frames;
        if has_data {
            self.data_at = Some(now);
        }
        has_data
    }
}
