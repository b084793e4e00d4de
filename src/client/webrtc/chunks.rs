//! The headers of SCTP packets and of their chunks (RFC 9260, section 3).

use std::ops::Range;

use bytes::Bytes;

/// The common header of a packet, and the header of a DATA chunk.
pub(super) const DATA_OVERHEAD: usize = PACKET_HEADER + DATA_HEADER;
pub(super) const PACKET_HEADER: usize = 12;
pub(super) const DATA_HEADER: usize = 16;

/// Where the common header has the checksum.
const CHECKSUM: Range<usize> = 8..PACKET_HEADER;

/// The types of chunk that a listener needs.
pub(super) const DATA: u8 = 0;
pub(super) const INIT: u8 = 1;
pub(super) const INIT_ACK: u8 = 2;
pub(super) const SACK: u8 = 3;
pub(super) const HEARTBEAT: u8 = 4;
pub(super) const ABORT: u8 = 6;
pub(super) const COOKIE_ECHO: u8 = 10;
pub(super) const FORWARD_TSN: u8 = 192;

/// The flags of a DATA chunk: unordered, the last fragment of a message, and its only fragment.
pub(super) const UNORDERED: u8 = 0b100;
pub(super) const LAST_FRAGMENT: u8 = 0b001;
pub(super) const UNFRAGMENTED: u8 = 0b011;

/// The offsets in a SACK: of its cumulative TSN, of its numbers of gap blocks and of duplicate
/// TSNs, and of the list of both. Each entry has four bytes.
pub(super) const CUMULATIVE_TSN: usize = 4;
pub(super) const BLOCK_COUNT: usize = 12;
pub(super) const DUPLICATE_COUNT: usize = 14;
pub(super) const ENTRIES: usize = 16;

/// A chunk, with its header.
#[derive(Clone, Copy)]
pub(super) struct SctpChunk<'a>(pub(super) &'a [u8]);

impl SctpChunk<'_> {
    pub(super) fn kind(self) -> u8 {
        self.0[0]
    }

    pub(super) fn has_flags(self, flags: u8) -> bool {
        self.0[1] & flags == flags
    }

    /// Returns the 32 bits at this offset, or 0 if the chunk is too short for the library to parse.
    pub(super) fn field(self, offset: usize) -> u32 {
        self.0
            .get(offset..)
            .and_then(<[u8]>::first_chunk)
            .map_or_default(|it| u32::from_be_bytes(*it))
    }

    /// The same for 16 bits.
    pub(super) fn short_field(self, offset: usize) -> usize {
        let bytes = self.0.get(offset..).and_then(<[u8]>::first_chunk);
        bytes.map_or_default(|it| u16::from_be_bytes(*it).into())
    }

    /// Returns the TSN of DATA, or the cumulative TSN of SACK.
    pub(super) fn tsn(self) -> u32 {
        self.field(4)
    }

    /// Returns the receiver's window in INIT, INIT ACK or SACK.
    pub(super) fn window(self) -> u32 {
        self.field(8)
    }

    /// Returns the TSN before the first, from INIT or INIT ACK.
    pub(super) fn initial_tsn(self) -> u32 {
        self.field(16).wrapping_sub(1)
    }
}

/// Splits a packet into its chunks. Returns `None` if it is malformed.
pub(super) fn chunks(packet: &[u8]) -> Option<Vec<SctpChunk<'_>>> {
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
pub(super) fn distance(tsn: u32, other: u32) -> i32 {
    tsn.wrapping_sub(other).cast_signed()
}

/// Cuts a packet that holds only a SACK down to a length. The library lists every gap, however
/// many there are. The earliest gaps stay, as RFC 9260 asks in section 6.2.
pub(super) fn shorten_sack(packet: Bytes, length_max: usize) -> Bytes {
    let all = (packet.len() > length_max).then(|| chunks(&packet)).flatten();
    let Some(&[sack]) = all.as_deref().filter(|it| it[0].kind() == SACK) else { return packet };
    let blocks = sack.short_field(BLOCK_COUNT).min((length_max - PACKET_HEADER - ENTRIES) / 4);
    let length = ENTRIES + 4 * blocks;
    let mut short = packet[..PACKET_HEADER + length].to_vec();
    for (offset, value) in [(2, length), (BLOCK_COUNT, blocks), (DUPLICATE_COUNT, 0)] {
        short[PACKET_HEADER + offset..][..2].copy_from_slice(&(value as u16).to_be_bytes());
    }
    seal(&mut short);
    short.into()
}

/// Sets the checksum of a packet.
pub(super) fn seal(packet: &mut [u8]) {
    static CRC32C: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);
    packet[CHECKSUM].fill(0);
    let checksum = CRC32C.checksum(packet);
    packet[CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
}
