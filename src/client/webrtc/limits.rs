//! Bounds what a peer can make sctp-proto hold.
//!
//! The library limits only the bytes of incomplete messages. It keeps any number of chunks that
//! follow a gap, of streams and of fragments, and queues all that it is given to send. It also ends
//! the association over some harmless chunks, such as a late copy of INIT. So this module reads the
//! chunk headers of the packets in both directions (RFC 9260, section 3).

use super::DataChannelError;

/// The channel's only stream.
pub(super) const STREAM: u16 = 0;

/// The window that this end advertises while it holds no incomplete message.
pub(super) const RECEIVE_WINDOW_BYTES: u32 = 1 << 20;

/// The common header of a packet, and the header of a DATA chunk.
pub(super) const DATA_OVERHEAD: usize = PACKET_HEADER + DATA_HEADER;
const PACKET_HEADER: usize = 12;
const DATA_HEADER: usize = 16;

/// How far a chunk's sequence number (TSN) may be ahead of the last that was acknowledged without a
/// gap, in either direction. That is over 2 MB of full QUIC packets.
pub(super) const CHUNKS_AHEAD_MAX: u32 = 4096;

/// The fragments of incomplete messages. Only a loss leaves any, and only until its gap is closed.
pub(super) const FRAGMENTS_MAX: u32 = 2 * CHUNKS_AHEAD_MAX;

/// The bytes that wait for the congestion window, as in a page.
pub(super) const UNSENT_BYTES_MAX: usize = 128 * 1024;

/// Slow start ends at the peer's first window, and the library's sums would overflow near 4 GiB.
const PEER_WINDOW_BYTES_MAX: u32 = 1 << 30;

/// The types of chunk that a listener needs.
const DATA: u8 = 0;
const INIT: u8 = 1;
const INIT_ACK: u8 = 2;
const SACK: u8 = 3;
const HEARTBEAT: u8 = 4;
const ABORT: u8 = 6;
const COOKIE_ECHO: u8 = 10;
const FORWARD_TSN: u8 = 192;

/// The flags of a DATA chunk: unordered, and both the first and the last fragment of a message.
const UNORDERED: u8 = 0b100;
const UNFRAGMENTED: u8 = 0b011;

/// A chunk, with its header.
#[derive(Clone, Copy)]
struct SctpChunk<'a>(&'a [u8]);

impl SctpChunk<'_> {
    fn kind(self) -> u8 {
        self.0[0]
    }

    fn has_flags(self, flags: u8) -> bool {
        self.0[1] & flags == flags
    }

    /// Returns the 32 bits at this offset, or 0 if the chunk is too short for the library to parse.
    fn field(self, offset: usize) -> u32 {
        self.0.get(offset..).and_then(<[u8]>::first_chunk).map_or(0, |it| u32::from_be_bytes(*it))
    }

    /// The same for 16 bits.
    fn short_field(self, offset: usize) -> usize {
        let bytes = self.0.get(offset..).and_then(<[u8]>::first_chunk);
        bytes.map_or(0, |it| u16::from_be_bytes(*it).into())
    }

    /// Returns the TSN of DATA, or the cumulative TSN of SACK.
    fn tsn(self) -> u32 {
        self.field(4)
    }

    /// Returns the receiver's window in INIT, INIT ACK or SACK.
    fn window(self) -> u32 {
        self.field(8)
    }

    /// Returns the TSN before the first, from INIT or INIT ACK.
    fn initial_tsn(self) -> u32 {
        self.field(16).wrapping_sub(1)
    }
}

/// Splits a packet into its chunks. Returns `None` if it is malformed.
fn chunks(packet: &[u8]) -> Option<Vec<SctpChunk<'_>>> {
    let mut rest = packet.get(PACKET_HEADER..)?;
    let mut found = Vec::new();
    while let [_, _, high, low, ..] = *rest {
        let length = usize::from(u16::from_be_bytes([high, low]));
        found.push(SctpChunk(rest.get(..length).filter(|_| length >= 4)?));
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Some(found)
}

/// Returns by how much a TSN is ahead of another. The numbers wrap.
fn distance(tsn: u32, other: u32) -> i32 {
    tsn.wrapping_sub(other).cast_signed()
}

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
