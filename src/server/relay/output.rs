//! The relay's outgoing messages. Datagrams are collected during a batch of input and leave in a
//! few system calls; messages for a connection wait in its bounded queue.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::Arc,
    task::{Context, Waker},
};

use crate::{
    net::listen::{Datagrams, Ends, SendBatch},
    relay::{ClientTransport, DropReason, FiveTuple, TurnOutput},
};

/// The bytes that may wait for a connection beyond its socket buffer. More would only add delay.
const QUEUE_BYTES_MAX: usize = 64 * 1024;

/// Room beyond that for responses, so that a slow receiver can still refresh its allocation.
const RESPONSE_BYTES: usize = 4096;

/// Whole messages that wait for a connection's task.
#[derive(Debug, Default)]
struct StreamQueue {
    bytes: Vec<u8>,
    task: Option<Waker>,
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

    /// Takes what is queued for a connection. Its task is woken by the next message.
    pub(super) fn take_queued(&mut self, stream: u64, context: &Context<'_>) -> Vec<u8> {
        let Some(queue) = self.streams.get_mut(&stream) else { return Vec::new() };
        queue.task = Some(context.waker().clone());
        std::mem::take(&mut queue.bytes)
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
        // Only the type of a response has this bit (RFC 8489, 5).
        let is_response = matches!(parts, [[0x01, ..], ..]);
        if queue.bytes.len() >= QUEUE_BYTES_MAX + if is_response { RESPONSE_BYTES } else { 0 } {
            return Err(DropReason::QueueFull);
        }
        parts.iter().for_each(|part| queue.bytes.extend_from_slice(part));
        if let Some(task) = queue.task.take() {
            task.wake();
        }
        Ok(())
    }
}
