//! The facts about this node that all parts of the logs read and none of them changes: the time,
//! the node's identity, its buffer limits and the state of its two sides.

use super::LocalTime;
use crate::{
    base::{
        ids::{MemberId, Part, PartExt as _, Sides},
        limits::RELIABLE_BYTES_MAX,
    },
    wire::delivery::MessageLogId,
};

const MIB: usize = 1 << 20;

/// The sizes of the buffers, in bytes. Tests scale them down so that they overflow quickly.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogLimits {
    /// The flow-control window: how many bytes of unstable entries all senders may have together.
    pub(crate) window: usize,
    /// The fewest bytes of the window that a sender gets, however many senders are active.
    pub(crate) window_min: usize,
    /// A sender's window in bytes after it has been idle. It starts small because senders that
    /// begin at the same moment have not seen each other's entries, and would each claim the whole
    /// window.
    pub(crate) window_initial: usize,
    /// The hard limit on unstable entries, in bytes. Above it the node stops waiting for some of
    /// their acknowledgements. It is reached only if senders do not keep to the window.
    pub(crate) unstable: usize,
    /// The most bytes of stable entries that are kept for members that return from an absence.
    pub(crate) history: usize,
    /// Messages of more bytes than this count as large. Their senders take turns, because every
    /// receiver has to buffer each message until it is complete.
    pub(crate) large_min: usize,
    /// The total bytes of the large messages that all senders may have in progress together.
    pub(crate) large: usize,
    /// The limit on partly received messages, in bytes. Above it the receiver drops the message
    /// that has gone longest without a new chunk.
    pub(crate) reassembly: usize,
    /// The size in bytes of the largest message that the application accepts.
    pub(crate) message: usize,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self {
            window: 8 * MIB,
            window_min: 32 * 1024,
            window_initial: 256 * 1024,
            unstable: 48 * MIB,
            history: 8 * MIB + MIB / 2,
            large_min: 256 * 1024,
            large: 2 * RELIABLE_BYTES_MAX,
            reassembly: 3 * RELIABLE_BYTES_MAX,
            message: RELIABLE_BYTES_MAX,
        }
    }
}

impl LogLimits {
    /// Returns how many bytes of messages the history is sure to hold: 8 MiB of its 8.5 MiB. The
    /// rest is for the overhead of chunks, and for barriers and probes.
    pub(crate) fn kept_messages(&self) -> usize {
        self.history - self.history / 17
    }
}

/// The state of the node's head or tail side, which decides who acknowledges entries there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SideMode {
    /// There is no link, but a neighbour is expected. Entries stay unstable until it arrives.
    #[default]
    Waiting,
    /// The neighbour with this id is linked, and replicates the logs.
    Linked(Option<MemberId>),
    /// The chain ends here: no member on this side is present, so no acknowledgement is needed.
    End,
    /// There may be members on this side, but no link came up in time. Entries stop waiting for
    /// this side, and their senders are told that delivery is in doubt.
    Broken,
}

impl SideMode {
    pub(super) fn is_linked(self) -> bool {
        matches!(self, Self::Linked(_))
    }

    pub(super) fn neighbour(self) -> Option<MemberId> {
        match self {
            Self::Linked(id) => id,
            Self::Waiting | Self::End | Self::Broken => None,
        }
    }
}

/// A read-only snapshot of the node's situation, which is made anew for each call into a part.
#[derive(Debug)]
pub(super) struct NodeView {
    pub(super) now: LocalTime,
    /// The earliest date that a message can have if it was sent after this process started. It is
    /// before the start, because another clock has measured the message's age.
    pub(super) owed_since: LocalTime,
    pub(super) own_log: MessageLogId,
    /// This node's member id, or `None` until the service has assigned it.
    pub(super) id: Option<MemberId>,
    pub(super) modes: Sides<SideMode>,
    /// Whether the service has confirmed that no other member is present.
    pub(super) is_confirmed_alone: bool,
    pub(super) is_receiving: bool,
    pub(super) limits: LogLimits,
}

impl NodeView {
    pub(super) fn has_neighbour(&self) -> bool {
        self.modes.iter().any(|mode| mode.is_linked())
    }

    pub(super) fn has_side(&self, mode: SideMode) -> bool {
        self.modes.0.contains(&mode)
    }

    pub(super) fn has_two_ends(&self) -> bool {
        self.modes == Sides([SideMode::End; 2])
    }

    /// Returns whether entries need no acknowledgement from a side, because the chain ends there.
    ///
    /// A node that was cut off can look like both ends of the chain, although no other node has its
    /// messages. So without any neighbour, the service must confirm that the node is alone.
    pub(super) fn is_end(&self, part: Part) -> bool {
        self.modes[part] == SideMode::End
            && (self.modes[part.opposite()].is_linked() || self.is_confirmed_alone)
    }

    pub(super) fn side_of_neighbour(&self, member: MemberId) -> Option<Part> {
        Part::BOTH.into_iter().find(|part| self.modes[*part].neighbour() == Some(member))
    }

    /// Guesses the side on which a member lies. Members with lower ids joined earlier, and are on
    /// the tail side unless a repair of the chain has moved them.
    pub(super) fn likely_side_of(&self, member: MemberId) -> Part {
        let by_id = if Some(member) < self.id { Part::Tail } else { Part::Head };
        self.side_of_neighbour(member).unwrap_or(by_id)
    }

    /// Returns the milliseconds from `time` until now, which is how frames carry a date.
    pub(super) fn age_of(&self, time: LocalTime) -> u32 {
        u32::try_from(self.now.millis_since(time)).unwrap_or(u32::MAX)
    }
}
