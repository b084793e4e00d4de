//! The encrypted transport between two nodes: one QUIC connection, as a sans-IO state machine.
//! It knows nothing of addresses; the caller carries its packets over whichever path works.
//!
//! - `identity`: keys, and TLS with a pinned peer.
//! - `endpoint`: the library's configuration, and the creation of connections.
//! - `streams`: reliable messages and their acknowledgements.
//! - `unreliable`: the queue of unreliable messages.
//! - `strain`: whether the path is congested, for the choice of a broadcast's path.
//! - `loss`: the loss rate that programs can read.
//! - `congestion`, `floor`: the congestion controller, and the rate that unreliable messages keep.
//! - `light`: the exceptions from congestion control for light traffic.
//!
//! [`crate::wire::frames`] has the framing.

mod congestion;
mod endpoint;
mod floor;
mod identity;
mod light;
mod loss;
mod strain;
mod streams;
#[cfg(test)]
mod tests;
mod unreliable;

use std::{num::NonZeroUsize, time::Duration};

use bytes::Bytes;
use noq_proto::{
    Connection, ConnectionError, Event, PathId, StreamEvent, TransportErrorCode, VarInt,
    rustls::AlertDescription,
};

pub use self::congestion::Congestion;
pub(super) use self::streams::LinkStreams;
pub(crate) use self::{congestion::PACKET_BYTES_MAX, identity::IdentityKey};
use self::{
    congestion::{INITIAL_ROUND_TRIP, SharedController},
    endpoint::{QuicAcceptor, QuicConnection},
    loss::LossMeter,
    streams::Decoded,
    unreliable::UnreliableQueue,
};
use crate::{
    base::clock::Instant,
    client::core::channel::{LinkLoad, NeighbourMessage, OutStream},
    wire::frames::{encode_clock, parse_clock},
};

/// The number of handshakes that a server pursues at once. It cannot tell the neighbour's Initial
/// from a delayed one of an earlier link until one of them completes.
const HANDSHAKES_MAX: usize = 4;

/// The application error code of a protocol violation. An orderly close has one more than its
/// acknowledgement.
const CODE_VIOLATION: VarInt = VarInt::from_u32(0);

/// Unreliable messages up to this size leave room for an acknowledgement in their packet.
const BESIDE_ACK_BYTES_MAX: u64 = PACKET_BYTES_MAX as u64 - 64;

/// The settings of a node's transports.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransportOptions {
    pub(crate) congestion: Congestion,
    /// The rate of unreliable messages, in bits per second, up to which congestion control does not
    /// hold them back.
    pub(crate) unreliable_rate: u64,
}

impl TransportOptions {
    fn controller(self, now: Instant) -> SharedController {
        SharedController::new(self.congestion, self.unreliable_rate, now)
    }
}

/// Why a transport ended, other than by [`QuicTransport::close`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransportEnd {
    /// The peer closed it, with its last acknowledgement unless it was still in the handshake.
    Closed { ack: Option<u32> },
    /// The handshake failed, or an end violated the protocol.
    Failed(String),
}

impl From<ConnectionError> for TransportEnd {
    fn from(error: ConnectionError) -> Self {
        if let ConnectionError::ApplicationClosed(close) = &error
            && let Some(ack) = close.error_code.into_inner().checked_sub(1)
        {
            return Self::Closed { ack: ack.try_into().ok() };
        }
        // The peer's reason phrase is left out, because this text may be shown to the user.
        let code = if let ConnectionError::ConnectionClosed(close) = &error {
            close.error_code
        } else if matches!(error, ConnectionError::ApplicationClosed(_)) {
            TransportErrorCode::PROTOCOL_VIOLATION
        } else if is_wrong_key(&error) {
            return Self::Failed("the neighbour presented the wrong key".into());
        } else {
            return Self::Failed(error.to_string());
        };
        if code == TransportErrorCode::APPLICATION_ERROR {
            Self::Closed { ack: None }
        } else if code == access_denied() {
            Self::Failed("the neighbour refused this node's key".into())
        } else {
            Self::Failed(format!("the neighbour reported an error: {code}"))
        }
    }
}

fn access_denied() -> TransportErrorCode {
    TransportErrorCode::crypto(AlertDescription::AccessDenied.into())
}

fn is_wrong_key(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::TransportError(error) if error.code == access_denied())
}

/// One end of an encrypted link. Call [`Self::poll_transmit`] until it returns `None` after any
/// other call, including those that read.
#[derive(Debug)]
pub(crate) struct QuicTransport {
    options: TransportOptions,
    /// Present while a server waits for a handshake to complete.
    acceptor: Option<QuicAcceptor>,
    /// The handshakes in progress while there is an acceptor; otherwise at most one connection.
    connections: Vec<QuicConnection>,
    /// Present from the end of the handshake.
    streams: Option<LinkStreams>,
    unreliable: UnreliableQueue,
    frames_received: u64,
    /// The datagrams with a clock reading that were queued or received.
    clock_frames: u64,
    data_frames: u64,
    /// The peer's latest clock reading, and the next other datagram, until they are taken.
    reading: Option<u64>,
    datagram: Option<Bytes>,
    loss: LossMeter,
    end: Option<TransportEnd>,
    /// When the next transmission was due at the end of the last one.
    due_at: Option<Instant>,
    /// Whether the last transmission left nothing waiting, and nothing has happened since. The
    /// library is then left alone until `due_at`, so that a node's turn costs little for each link
    /// that it does not concern.
    is_quiet: bool,
    /// Whether a frame or a message was queued since the last transmission.
    has_new_frames: bool,
    /// The buffer that the library writes packets to.
    buffer: Vec<u8>,
}

impl QuicTransport {
    /// Creates an end that accepts only the key `peer`. A client starts its handshake at once.
    /// `seed` must be secret and random.
    pub(crate) fn new(
        own: &IdentityKey,
        peer: [u8; 32],
        is_client: bool,
        options: TransportOptions,
        seed: [u8; 32],
        now: Instant,
    ) -> Self {
        let connect = || endpoint::connect(own, peer, options.controller(now), seed, now);
        Self {
            options,
            acceptor: (!is_client).then(|| QuicAcceptor::new(own, peer, seed)),
            connections: is_client.then(connect).into_iter().collect(),
            streams: None,
            unreliable: UnreliableQueue::default(),
            frames_received: 0,
            clock_frames: 0,
            data_frames: 0,
            reading: None,
            datagram: None,
            loss: LossMeter::default(),
            end: None,
            due_at: None,
            is_quiet: false,
            has_new_frames: false,
            buffer: Vec::new(),
        }
    }

    /// Processes a UDP payload.
    pub(crate) fn handle_packet(&mut self, bytes: &[u8], now: Instant) {
        if !endpoint::is_expected(bytes) {
            return;
        }
        self.is_quiet = false;
        let mut is_known = false;
        for connection in &mut self.connections {
            is_known |= connection.handle_packet(bytes, now);
        }
        if let Some(acceptor) = self.acceptor.as_ref().filter(|_| !is_known)
            && let Some(connection) = acceptor.accept(bytes, self.options.controller(now), now)
        {
            self.connections.retain(|connection| !connection.inner.is_closed());
            self.connections.truncate(HANDSHAKES_MAX - 1);
            self.connections.insert(0, connection);
        }
        self.handle_events(now);
    }

    /// Returns whether a packet since the last call was new and provably from the peer, which none
    /// is until the handshake has completed. This costs too much to ask for every packet.
    pub(crate) fn poll_activity(&mut self) -> bool {
        let Some((connection, _)) = self.established() else { return false };
        let frames = connection.frames_received();
        std::mem::replace(&mut self.frames_received, frames) < frames
    }

    /// Counts the frames with data that were sent or received, which excludes pings, clock
    /// readings and QUIC's acknowledgements.
    pub(crate) fn data_frames(&mut self) -> u64 {
        self.read_datagrams();
        let Some((connection, _)) = self.established() else { return 0 };
        let stats = connection.inner.stats();
        let frames = [stats.frame_tx, stats.frame_rx].map(|it| it.stream + it.datagram);
        // QUIC counts a reading only once it has left the queue.
        let count = frames.iter().sum::<u64>().saturating_sub(self.clock_frames);
        self.data_frames = self.data_frames.max(count);
        self.data_frames
    }

    /// Handles the timers that are due. Spurious calls are harmless.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.is_resting(now) {
            return;
        }
        self.is_quiet = false;
        self.connections.iter_mut().for_each(|connection| connection.handle_timeout(now));
        self.handle_events(now);
    }

    fn is_resting(&self, now: Instant) -> bool {
        self.is_quiet && !self.has_new_frames && self.due_at.is_none_or(|at| now < at)
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        if self.is_quiet {
            return self.due_at;
        }
        self.connections.iter().filter_map(|connection| connection.inner.poll_timeout()).min()
    }

    /// Returns up to `segments_max` packets, and the size of each. The last may be shorter.
    pub(crate) fn poll_transmit(
        &mut self,
        now: Instant,
        segments_max: usize,
    ) -> Option<(Vec<u8>, usize)> {
        if self.is_resting(now) {
            return None;
        }
        self.is_quiet = false;
        if let (Some(streams), [connection]) = (&mut self.streams, &mut self.connections[..]) {
            if matches!(self.end, Some(TransportEnd::Failed(_))) {
                connection.inner.close(now, CODE_VIOLATION, Bytes::new());
            }
            let has_new_frames = std::mem::take(&mut self.has_new_frames);
            if has_new_frames && self.unreliable.holds_at_most(BESIDE_ACK_BYTES_MAX) {
                connection.hasten_ack();
            }
            streams.flush(&mut connection.inner);
            connection.controller.prepare_transmission(now);
            if let Some(due_at) = self.due_at.take().filter(|at| *at < now) {
                connection.controller.set_lateness(now - due_at);
            }
            self.unreliable.feed(&mut connection.inner, &connection.controller, now);
        }
        let segments = NonZeroUsize::new(segments_max).unwrap_or(NonZeroUsize::MIN);
        let transmit = self.connections.iter_mut().find_map(|connection| {
            if connection.inner.is_closed() {
                connection.controller.stop_pacing();
            }
            self.buffer.clear();
            connection.inner.poll_transmit(now, segments, &mut self.buffer)
        });
        let Some(transmit) = transmit else {
            self.connections.iter().for_each(|it| it.controller.set_lateness(Duration::ZERO));
            self.due_at = self.poll_timeout();
            self.is_quiet = self.unreliable.is_empty()
                && self.streams.as_ref().is_some_and(LinkStreams::is_flushed);
            return None;
        };
        debug_assert!(transmit.segment_size.unwrap_or(transmit.size) <= PACKET_BYTES_MAX.into());
        self.unreliable.handle_transmitted();
        // The buffer has room for a full batch, which is wasted on a single packet.
        let mut packets = match transmit.segment_size {
            Some(_) => std::mem::take(&mut self.buffer),
            None => self.buffer.clone(),
        };
        packets.truncate(transmit.size);
        Some((packets, transmit.segment_size.unwrap_or(transmit.size)))
    }

    /// Returns whether the peer has proven its key. A client sends data from then on, with the last
    /// flight of its handshake. It stays true after the end.
    pub(crate) fn is_established(&self) -> bool {
        self.streams.is_some()
    }

    /// Returns why the transport has ended. Messages that arrived before stay readable.
    pub(crate) fn end(&self) -> Option<&TransportEnd> {
        self.end.as_ref()
    }

    /// Queues a reliable message. Returns false if there is no room, or no open connection.
    pub(crate) fn send_message(&mut self, message: &[u8]) -> bool {
        let is_queued = self.established().is_some_and(|(connection, streams)| {
            !connection.inner.is_closed() && streams.send(&mut connection.inner, message)
        });
        self.has_new_frames |= is_queued;
        is_queued
    }

    /// Tells the peer how many messages were accepted so far. Only the latest count is sent.
    pub(crate) fn send_ack(&mut self, count: u32) {
        if let Some(streams) = &mut self.streams {
            streams.send_ack(count);
            self.has_new_frames = true;
        }
    }

    /// Returns the peer's latest acknowledgement, if one has arrived since the last call.
    pub(crate) fn poll_ack(&mut self) -> Option<u32> {
        self.poll_frame(LinkStreams::poll_ack)
    }

    pub(super) fn poll_frame<T>(
        &mut self,
        poll: fn(&mut LinkStreams, &mut Connection) -> Decoded<T>,
    ) -> Option<T> {
        let (connection, streams) = self.established()?;
        let frame = poll(streams, &mut connection.inner).unwrap_or_else(|_| {
            self.fail("the neighbour sent a malformed frame");
            None
        });
        // Reading may free room, which the peer must be told.
        self.is_quiet &= frame.is_none();
        frame
    }

    /// Has `encode` append frames to a stream while there is room, and it returns that it has.
    pub(in crate::client::core) fn send_frames(
        &mut self,
        stream: OutStream,
        mut encode: impl FnMut(&mut Vec<u8>) -> bool,
    ) {
        let window = self.window();
        if let Some((connection, streams)) = self.connections.first_mut().zip(self.streams.as_mut())
        {
            streams.send_frames(&mut connection.inner, stream, window, |out| {
                let length = out.len();
                let has_more = encode(out);
                self.has_new_frames |= out.len() > length;
                has_more
            });
        }
    }

    /// Returns the next reliable message without consuming it.
    pub(in crate::client::core) fn peek_message(&mut self) -> Option<&NeighbourMessage> {
        self.next_message()?.as_ref()
    }

    /// Consumes the next reliable message. Unread messages eventually block the sender.
    pub(in crate::client::core) fn take_message(&mut self) -> Option<NeighbourMessage> {
        self.next_message()?.take()
    }

    /// Queues a QUIC datagram, which is dropped if it cannot be sent soon.
    pub(crate) fn send_datagram(&mut self, datagram: Bytes, now: Instant) {
        if let Some((connection, _)) = self.established() {
            connection.controller.offer(datagram.len(), now);
        }
        self.unreliable.push(datagram, now);
        self.has_new_frames = true;
    }

    pub(crate) fn poll_datagram(&mut self) -> Option<Bytes> {
        self.read_datagrams();
        self.datagram.take()
    }

    /// Returns the peer's uptime, if a new reading has arrived.
    pub(crate) fn take_clock(&mut self) -> Option<u64> {
        self.read_datagrams();
        self.reading.take()
    }

    /// Takes the clock readings that precede the next other datagram.
    fn read_datagrams(&mut self) {
        while self.datagram.is_none()
            && let Some(datagram) = self.established().and_then(|it| it.0.inner.datagrams().recv())
        {
            let reading = parse_clock(&datagram);
            self.clock_frames += u64::from(reading.is_some());
            self.reading = self.reading.max(reading);
            self.datagram = reading.is_none().then_some(datagram);
        }
    }

    /// Sends this process's uptime, in a datagram that does not count as data.
    pub(crate) fn send_clock(&mut self, uptime: u64, now: Instant) {
        self.clock_frames += 1;
        self.send_datagram(encode_clock(uptime).into(), now);
    }

    /// Sends a packet that the peer will acknowledge.
    pub(crate) fn ping(&mut self) {
        self.is_quiet = false;
        self.connections.iter_mut().for_each(|connection| connection.inner.ping());
    }

    /// Restarts congestion control and the retransmission backoff, and probes the new path at once.
    /// The library cannot reset its smoothed round-trip time, which adapts within a few samples.
    pub(crate) fn path_changed(&mut self, now: Instant) {
        self.is_quiet = false;
        if let Some((connection, _)) = self.established() {
            connection.controller.restart(now);
        }
        for connection in &mut self.connections {
            connection.inner.handle_network_change(None, now);
        }
    }

    /// Closes the connection with a last acknowledgement, and discards what is unsent.
    pub(crate) fn close(&mut self, ack: u32, now: Instant) {
        self.is_quiet = false;
        let code = VarInt::from_u64(u64::from(ack) + 1).expect("33 bits fit");
        if self.acceptor.take().is_some() {
            self.connections.truncate(1);
        }
        for connection in &mut self.connections {
            connection.inner.close(now, code, Bytes::new());
        }
    }

    /// Returns whether the peer has closed the connection too, as it does in answer to a close.
    pub(crate) fn is_closed_by_peer(&mut self) -> bool {
        self.connections.iter_mut().all(|it| it.inner.stats().frame_rx.connection_close > 0)
    }

    /// Returns the smoothed round-trip time.
    pub(crate) fn round_trip(&self) -> Duration {
        let connection = self.connections.first();
        connection.and_then(|it| it.inner.rtt(PathId::ZERO)).unwrap_or(INITIAL_ROUND_TRIP)
    }

    /// Returns the recent share of lost packets. This costs too much to ask for every packet.
    pub(crate) fn sample_loss(&mut self, now: Instant) -> f64 {
        let Some(stats) = self.connections.first_mut().map(|it| it.inner.stats()) else {
            return 0.0;
        };
        self.loss.sample(stats.sent_packets, stats.lost_packets, now)
    }

    pub(in crate::client::core) fn take_load(&mut self, now: Instant) -> Option<LinkLoad> {
        self.established()?.0.controller.take_load(now)
    }

    /// Returns the congestion window in bytes, without the floor, or 0 if there is no connection.
    pub(crate) fn window(&self) -> u64 {
        self.connections.first().map_or_default(|connection| connection.controller.inner_window())
    }

    fn established(&mut self) -> Option<(&mut QuicConnection, &mut LinkStreams)> {
        self.connections.first_mut().zip(self.streams.as_mut())
    }

    fn next_message(&mut self) -> Option<&mut Option<NeighbourMessage>> {
        let (connection, streams) = self.established()?;
        if streams.read_ahead(&mut connection.inner).is_err() {
            self.fail("the neighbour sent a malformed message");
        }
        let message = self.streams.as_mut()?.next_message();
        self.is_quiet &= message.is_none();
        Some(message)
    }

    /// Ends the transport. The next transmission tells the peer.
    fn fail(&mut self, why: &str) {
        self.is_quiet = false;
        self.end.get_or_insert_with(|| TransportEnd::Failed(why.into()));
    }

    fn handle_events(&mut self, now: Instant) {
        while let Some((at, event)) = (self.connections.iter_mut().enumerate())
            .find_map(|(at, connection)| Some((at, connection.inner.poll()?)))
        {
            if let Event::ConnectionLost { reason } = event {
                // Anyone can start a handshake and abort it, so a server keeps waiting.
                if self.acceptor.is_none() || is_wrong_key(&reason) {
                    self.select(at);
                    self.end.get_or_insert(reason.into());
                }
            } else if matches!(event, Event::Connected) {
                self.select(at);
                self.open_streams(now);
            } else if matches!(event, Event::Stream(StreamEvent::Opened { .. }))
                && let Some((connection, streams)) = self.established()
            {
                streams.accept(&mut connection.inner);
            } else if let Event::Stream(StreamEvent::Readable { id }) = event
                && let Some(streams) = &mut self.streams
            {
                streams.mark_readable(id);
            }
        }
    }

    /// Abandons all other handshakes.
    fn select(&mut self, at: usize) {
        self.acceptor = None;
        self.connections.swap(0, at);
        self.connections.truncate(1);
    }

    fn open_streams(&mut self, now: Instant) {
        let connection = &mut self.connections[0].inner;
        if let Some(streams) = LinkStreams::open(connection) {
            self.streams.insert(streams).accept(connection);
        } else {
            connection.close(now, CODE_VIOLATION, Bytes::new());
            self.fail("the neighbour does not allow the link's streams");
        }
    }
}
