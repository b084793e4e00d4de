//! Bounds what a peer can make sctp-proto hold.
//!
//! The library limits only the bytes of incomplete messages. It keeps any number of chunks that
//! follow a gap, of streams and of fragments, and queues all that it is given to send. It also ends
//! the association over some harmless chunks, such as a late copy of INIT. So this module reads the
//! chunk headers of the packets in both directions.

use super::{
    DataChannelError,
    chunks::{
        ABORT, COOKIE_ECHO, DATA, DATA_HEADER, FORWARD_TSN, HEARTBEAT, INIT, INIT_ACK, SACK,
        SctpChunk, UNFRAGMENTED, UNORDERED, chunks, distance,
    },
};

/// The channel's only stream.
pub(super) const STREAM: u16 = 0;

/// The window that this end advertises while it holds no incomplete message.
pub(super) const RECEIVE_WINDOW_BYTES: u32 = 1 << 20;

/// How far a chunk's sequence number (TSN) may be ahead of the last that was acknowledged without a
/// gap, in either direction. That is over 2 MB of full QUIC packets.
pub(super) const CHUNKS_AHEAD_MAX: u32 = 4096;

/// The fragments of incomplete messages. Only a loss leaves any, and only until its gap is closed.
pub(super) const FRAGMENTS_MAX: u32 = 2 * CHUNKS_AHEAD_MAX;

/// The bytes that wait for the congestion window, as in a page.
pub(super) const UNSENT_BYTES_MAX: usize = 128 * 1024;

/// Slow start ends at the peer's first window, and the library's sums would overflow near 4 GiB.
const PEER_WINDOW_BYTES_MAX: u32 = 1 << 30;

/// What the headers have shown of one association.
#[derive(Debug, Default)]
pub(super) struct SctpLimits {
    /// The peer's TSN up to which this end has acknowledged everything.
    received: u32,
    /// At least as many as the fragments that the library holds.
    fragments: u32,
    /// This end's highest TSN, and the TSN up to which the peer has acknowledged everything.
    sent: u32,
    acknowledged: u32,
    last_sack: u32,
    unsent_bytes: usize,
}

impl SctpLimits {
    /// Returns whether a packet from the peer may go to the library.
    pub(super) fn admit(&mut self, packet: &[u8], is_open: bool) -> Result<bool, DataChannelError> {
        let is_allowed = |chunk: &SctpChunk<'_>| match chunk.kind() {
            DATA => {
                is_open
                    && chunk.0.len() > DATA_HEADER
                    && chunk.has_flags(UNORDERED)
                    && chunk.short_field(8) == usize::from(STREAM)
                    && distance(chunk.tsn(), self.received).unsigned_abs() <= CHUNKS_AHEAD_MAX
            }
            INIT => !is_open && chunk.window() <= PEER_WINDOW_BYTES_MAX,
            // The library would take surplus bytes in these two for further chunks.
            SACK => chunk.0.len() == 16 + 4 * (chunk.short_field(12) + chunk.short_field(14)),
            HEARTBEAT => chunk.0.len() <= 4 + chunk.short_field(6).next_multiple_of(4),
            ABORT | COOKIE_ECHO | FORWARD_TSN => true,
            _ => false,
        };
        let Some(chunks) = chunks(packet).filter(|it| it.iter().all(is_allowed)) else {
            return Ok(false);
        };
        for chunk in chunks {
            match chunk.kind() {
                DATA => self.fragments += u32::from(!chunk.has_flags(UNFRAGMENTED)),
                INIT => self.received = chunk.initial_tsn(),
                SACK => self.last_sack = chunk.tsn(),
                _ => {}
            }
        }
        if self.fragments > FRAGMENTS_MAX { Err(DataChannelError::Limit) } else { Ok(true) }
    }

    /// Notes that the library has accepted the SACK in the last packet.
    pub(super) fn confirm_sack(&mut self) {
        if distance(self.last_sack, self.acknowledged) > 0 {
            self.acknowledged = self.last_sack;
        }
    }

    /// Reads a packet that this end sends.
    pub(super) fn note_sent(&mut self, packet: &[u8]) {
        for chunk in chunks(packet).unwrap_or_default() {
            match chunk.kind() {
                DATA => {
                    self.sent = chunk.tsn();
                    let payload = chunk.0.len() - DATA_HEADER;
                    self.unsent_bytes = self.unsent_bytes.saturating_sub(payload);
                }
                INIT_ACK => [self.sent, self.acknowledged] = [chunk.initial_tsn(); 2],
                SACK => {
                    self.received = chunk.tsn();
                    // The window shows the bytes that are held, and each fragment has at least one.
                    let held = RECEIVE_WINDOW_BYTES.saturating_sub(chunk.window());
                    self.fragments = self.fragments.min(held);
                }
                _ => {}
            }
        }
    }

    /// Returns whether a message may be queued, and counts it if so. The library has `buffered`
    /// bytes, unsent or in flight.
    pub(super) fn reserve(&mut self, length: usize, buffered: usize) -> bool {
        // The library drops the rest of a message unsent if an earlier fragment is lost.
        self.unsent_bytes = self.unsent_bytes.min(buffered);
        let has_room = self.unsent_bytes < UNSENT_BYTES_MAX
            && distance(self.sent, self.acknowledged).unsigned_abs() < CHUNKS_AHEAD_MAX;
        if has_room {
            self.unsent_bytes += length;
        }
        has_room
    }
}
