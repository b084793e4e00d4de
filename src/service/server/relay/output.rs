//! The relay's outgoing messages. Datagrams are collected during a batch of input and leave in a
//! few system calls; messages for a connection wait in its bounded queue.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::Arc,
    task::{Context, Waker},
    time::{Duration, Instant},
};

use crate::{
    net::listen::{Datagrams, Ends, SendBatch},
    relay::{ClientTransport, DropReason, FiveTuple, TurnOutput},
};

/// The bytes that may wait for a connection beyond its socket buffer. While the socket is full, the
/// limit is the amount that the connection carries in [`QUEUE_TIME`], within these bounds. TCP
/// hides a slow line from the link's congestion control, so the relay must drop packets as a router
/// would.
const QUEUE_BYTES_MIN: usize = 8 * 1024;
const QUEUE_BYTES_MAX: usize = 64 * 1024;
const QUEUE_TIME: Duration = Duration::from_millis(60);

/// The least time over which a connection's rate is measured.
const RATE_INTERVAL: Duration = Duration::from_millis(200);

/// Room beyond the largest queue for responses, so that a slow receiver can still refresh its
/// allocation.
const RESPONSE_BYTES: usize = 4096;

/// Whole messages that wait for a connection's task.
#[derive(Debug, Default)]
struct StreamQueue {
    bytes: Vec<u8>,
    task: Option<Waker>,
    /// Whether the task waits for room in its socket.
    is_blocked: bool,
    /// The bytes that the task has taken since `measured_at`.
    taken: u64,
    measured_at: Option<Instant>,
    /// The bytes that the connection carried per [`QUEUE_TIME`] before `measured_at`.
    carried: usize,
}

impl StreamQueue {
    fn mark_blocked(&mut self, now: Instant) {
        self.is_blocked = true;
        if let Some(since) = self.measured_at {
            if now < since + RATE_INTERVAL {
                return;
            }
            self.carried = (self.taken as f64 * QUEUE_TIME.div_duration_f64(now - since)) as usize;
        }
        self.measured_at = Some(now);
        self.taken = 0;
    }

    fn limit(&self) -> usize {
        match self.is_blocked {
            true => self.carried.clamp(QUEUE_BYTES_MIN, QUEUE_BYTES_MAX),
            false => QUEUE_BYTES_MAX,
        }
    }
}

/// The sockets and connections of the relay.
#[derive(Debug, Default)]
pub(super) struct RelayPorts {
    sockets: Vec<(Arc<Datagrams>, SendBatch)>,
    streams: BTreeMap<u64, StreamQueue>,
    last_stream: u64,
}

impl RelayPorts {
    /// Adds a UDP socket, and returns its number.
    pub(super) fn add_socket(&mut self, socket: Arc<Datagrams>) -> u64 {
        self.sockets.push((socket, SendBatch::default()));
        self.sockets.len() as u64 - 1
    }

    /// Adds a connection, and returns its number.
    pub(super) fn add_stream(&mut self) -> u64 {
        self.last_stream += 1;
        self.streams.insert(self.last_stream, StreamQueue::default());
        self.last_stream
    }

    pub(super) fn remove_stream(&mut self, stream: u64) {
        self.streams.remove(&stream);
    }

    /// Takes the bytes that are queued for a connection. The next message will wake its task.
    pub(super) fn take_queued(&mut self, stream: u64, context: &Context<'_>) -> Vec<u8> {
        let Some(queue) = self.streams.get_mut(&stream) else { return Vec::new() };
        queue.task = Some(context.waker().clone());
        queue.is_blocked = false;
        queue.taken += queue.bytes.len() as u64;
        std::mem::take(&mut queue.bytes)
    }

    /// Notes that a connection's socket is full, until the next [`Self::take_queued`].
    pub(super) fn mark_blocked(&mut self, stream: u64, now: Instant) {
        if let Some(queue) = self.streams.get_mut(&stream) {
            queue.mark_blocked(now);
        }
    }

    /// Sends the collected datagrams, and returns how many could not be sent.
    pub(super) fn flush(&mut self) -> usize {
        self.sockets.iter_mut().map(|(socket, batch)| socket.send_batch(batch)).sum()
    }
}

/// The ports, with the rate limit that applies to the present input.
pub(super) struct LimitedPorts<'a, F> {
    pub(super) ports: &'a mut RelayPorts,
    pub(super) may_answer: F,
}

impl<F: FnMut(IpAddr) -> bool> TurnOutput for LimitedPorts<'_, F> {
    fn may_answer(&mut self, to: &FiveTuple) -> bool {
        (self.may_answer)(to.client.ip().to_canonical())
    }

    fn send(&mut self, to: &FiveTuple, parts: &[&[u8]]) -> Result<(), DropReason> {
        if to.transport == ClientTransport::Udp {
            let (_, batch) = &mut self.ports.sockets[to.socket as usize];
            batch.push(Ends { from: to.client, to: to.server }, parts);
            return Ok(());
        }
        let queue = self.ports.streams.get_mut(&to.socket).ok_or(DropReason::SendError)?;
        // Only a STUN response's type begins with the byte 0x01 (RFC 8489, 5).
        let is_response = matches!(parts, [[0x01, ..], ..]);
        let limit = if is_response { QUEUE_BYTES_MAX + RESPONSE_BYTES } else { queue.limit() };
        if queue.bytes.len() >= limit {
            return Err(DropReason::QueueFull);
        }
        parts.iter().for_each(|part| queue.bytes.extend_from_slice(part));
        if let Some(task) = queue.task.take() {
            task.wake();
        }
        Ok(())
    }
}
