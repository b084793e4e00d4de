//! Decides when a link is dormant. The two ends need not agree.
//!
//! Connectivity checks are most of an idle node's traffic: about 230 bytes with the response, from
//! each end. A dormant link sends none. Its only traffic is a *heartbeat*, a QUIC ping and its
//! acknowledgement, which take about 100 bytes and serve both ends.
//!
//! A message only makes a dormant link *watch* its peer, with heartbeats that come sooner (see
//! [`super::liveness`]). Busy traffic, a late heartbeat or news from the service *rouses* the link,
//! which then resumes its checks.

use std::time::Duration;

use crate::{
    base::clock::Instant,
    client::core::link::spec::{LinkRole, LinkSpec},
};

/// How long a link stays awake after it was roused. A round of direct checks fits into this time.
const AWAKE_FOR: Duration = Duration::from_secs(4);

/// The silence before a heartbeat to a neighbour. A node learns from its links that its network has
/// changed. It must be back at the service within 4 s, or its membership may end.
const NEIGHBOUR_HEARTBEAT: Duration = Duration::from_millis(1500);

/// The same for a node with a grace, which keeps its membership. A longer time would delay the
/// messages that wait for its return.
const GRACE_HEARTBEAT: Duration = Duration::from_secs(3);

/// The same for another member. It only keeps NAT mappings, some of which expire after 30 s.
const MEMBER_HEARTBEAT: Duration = Duration::from_secs(20);

/// The initiator's heartbeats come this much sooner. Otherwise two heartbeats that have crossed
/// would cross for ever, at twice the cost. It is less than QUIC's delay of an acknowledgement, so
/// the ends still take turns, and both get samples of the round trip.
const INITIATOR_LEAD: Duration = Duration::from_millis(15);

/// A link is busy while it carries more than a data frame in this time, averaged over
/// [`AWAKE_FOR`]. Its data then costs more than checks do.
const BUSY_INTERVAL: Duration = Duration::from_millis(125);

/// A relayed link that is never busy is roused after this many data frames, so that it can look
/// for a direct path. They take several times the bytes of that search.
const FRAMES_PER_ROUND: u64 = 256;

/// How long a neighbour is watched after a rare message. It may fail after it has acknowledged the
/// packet, and before it has passed the message on.
const NEIGHBOUR_WATCH: Duration = Duration::from_millis(500);

/// The data that a link has carried since it was last counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DataLoad {
    None,
    Light,
    Busy,
}

/// The recent use of one link.
#[derive(Debug)]
pub(super) struct Dormancy {
    pub(super) heartbeat: Duration,
    /// How long the peer is watched after a rare message.
    rare_watch: Duration,
    awake_until: Instant,
    /// The transport's count of frames with data, and when it last rose.
    pub(super) data_frames: u64,
    pub(super) data_at: Option<Instant>,
    /// When the frames so far will have drained, at one in [`BUSY_INTERVAL`].
    drained_at: Instant,
    /// The first and the last of the latest messages that came less than [`AWAKE_FOR`] apart.
    series: Option<[Instant; 2]>,
}

impl Dormancy {
    pub(super) fn new(spec: LinkSpec, has_grace: bool, now: Instant) -> Self {
        let (heartbeat, rare_watch) = match spec.member().is_none() {
            true if has_grace => (GRACE_HEARTBEAT, NEIGHBOUR_WATCH),
            true => (NEIGHBOUR_HEARTBEAT, NEIGHBOUR_WATCH),
            false => (MEMBER_HEARTBEAT, Duration::ZERO),
        };
        let lead = if spec.role == LinkRole::Initiator { INITIATOR_LEAD } else { Duration::ZERO };
        Self {
            heartbeat: heartbeat - lead,
            rare_watch,
            awake_until: now + AWAKE_FOR,
            data_frames: 0,
            data_at: None,
            drained_at: now,
            series: None,
        }
    }

    pub(super) fn rouse(&mut self, now: Instant) {
        self.awake_until = now + AWAKE_FOR;
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.awake_until <= now
    }

    /// Notes that a message depends on the link, and returns until when to watch the peer. A link
    /// in steady use is watched all the time, because each new watch begins with a short timeout,
    /// which a brief stall would exceed.
    pub(super) fn note_message(&mut self, now: Instant) -> Instant {
        let series = self.series.filter(|[_, last]| now < *last + AWAKE_FOR);
        let first = series.map_or(now, |[first, _]| first);
        self.series = Some([first, now]);
        now + if now < first + AWAKE_FOR { self.rare_watch } else { AWAKE_FOR }
    }

    /// Takes the transport's count of frames with data.
    pub(super) fn count_data(&mut self, frames: u64, is_relayed: bool, now: Instant) -> DataLoad {
        let earlier = std::mem::replace(&mut self.data_frames, frames);
        if frames <= earlier {
            return DataLoad::None;
        }
        self.data_at = Some(now);
        if is_relayed && earlier / FRAMES_PER_ROUND < frames / FRAMES_PER_ROUND {
            self.rouse(now);
        }
        let added = BUSY_INTERVAL * u32::try_from(frames - earlier).unwrap_or(u32::MAX);
        let full_at = now + AWAKE_FOR;
        self.drained_at = (self.drained_at.max(now) + added).min(full_at);
        if self.drained_at == full_at { DataLoad::Busy } else { DataLoad::Light }
    }
}
