//! Flow control for this node's log. Every node stores the unstable entries of all senders and
//! reassembles their messages, so the senders have to share those buffers. They need no extra
//! frames for that: each sender sees the other senders' entries in its own store.

use std::collections::BTreeMap;

use super::super::{LocalTime, store::MessageStore, timing::REPAIR_TIME, view::NodeView};
use crate::wire::delivery::{LogOffset, MessageLogId};

/// A large message of which some chunks, but not all, are in its log.
#[derive(Debug)]
struct LargeMessage {
    /// A Lamport timestamp. The message with the lower stamp has its turn first.
    stamp: u64,
    length: usize,
    /// When the message loses its turn unless another chunk arrives, so that a sender that has
    /// crashed does not block the other senders.
    expires_at: LocalTime,
}

/// Decides whether this node may append another chunk to its log.
#[derive(Debug, Default)]
pub(super) struct FlowControl {
    /// The bytes that have become stable since this sender was last idle. They are added to the
    /// initial window, which therefore doubles with each round trip, as in TCP's slow start.
    growth: usize,
    large: BTreeMap<MessageLogId, LargeMessage>,
    highest_stamp: u64,
}

impl FlowControl {
    pub(super) fn may_append(&self, store: &MessageStore, view: &NodeView) -> bool {
        self.has_window(store, view) && self.is_own_turn(view)
    }

    /// Returns whether this sender's window has room. A sender may use the part of the shared
    /// window that the other senders leave unused, or an equal share if that is more.
    fn has_window(&self, store: &MessageStore, view: &NodeView) -> bool {
        let limits = &view.limits;
        let own = store.own().unstable_bytes;
        let unused = limits.window.saturating_sub(store.unstable_bytes() - own);
        let share = (limits.window / store.active_logs().max(1)).max(limits.window_min);
        own < unused.max(share).min(limits.window_initial.saturating_add(self.growth))
    }

    /// Returns whether this node's large message, if it has one in progress, fits the receivers'
    /// buffers together with the large messages that other senders began earlier.
    fn is_own_turn(&self, view: &NodeView) -> bool {
        let Some(own) = self.large.get(&view.own_log) else { return true };
        let ahead = self.large.iter().filter(|(id, other)| {
            (other.stamp, **id) < (own.stamp, view.own_log) && view.now < other.expires_at
        });
        own.length + ahead.map(|(_, other)| other.length).sum::<usize>() <= view.limits.large
    }

    /// Returns the Lamport timestamp for this node's chunk at `position`. All chunks of a large
    /// message share a stamp that is higher than any seen before it. Other messages have stamp 0.
    pub(super) fn stamp(&self, position: LogOffset, length: usize, view: &NodeView) -> u64 {
        match self.large.get(&view.own_log) {
            Some(message) if position.chunk() > 0 => message.stamp,
            _ if length > view.limits.large_min => self.highest_stamp + 1,
            _ => 0,
        }
    }

    /// Returns when the next large message loses its turn, which may let this sender continue.
    pub(super) fn next_expiry(&self, now: LocalTime) -> Option<LocalTime> {
        self.large.values().map(|message| message.expires_at).filter(|at| *at > now).min()
    }

    pub(super) fn grow_window(&mut self, bytes: usize) {
        self.growth = self.growth.saturating_add(bytes);
    }

    pub(super) fn reset_window(&mut self) {
        self.growth = 0;
    }

    pub(super) fn note_large(
        &mut self,
        log: MessageLogId,
        stamp: u64,
        length: usize,
        now: LocalTime,
    ) {
        // The cap keeps this node's next stamp valid on the wire, whatever stamp a peer has sent.
        self.highest_stamp = self.highest_stamp.max(stamp).min(u64::MAX >> 3);
        self.large.insert(log, LargeMessage { stamp, length, expires_at: now + REPAIR_TIME });
    }

    pub(super) fn clear_large(&mut self, log: MessageLogId) {
        self.large.remove(&log);
    }
}
