//! Hides lost chunks from sctp-proto, so that QUIC alone reacts to them, as on every other path.
//!
//! The library would halve its window after each loss, and then grow it by one packet in each round
//! trip. QUIC could not use the path's capacity for many seconds, and the library has no setting
//! against that. So each SACK is rewritten to acknowledge its gaps too, and this module takes over
//! the FORWARD TSN chunks with which the browser is told to skip them (RFC 3758).

use std::collections::VecDeque;

use super::chunks::{
    BLOCK_COUNT, CUMULATIVE_TSN, DATA, DUPLICATE_COUNT, ENTRIES, FORWARD_TSN, LAST_FRAGMENT,
    PACKET_HEADER, SACK, SctpChunk, chunks, distance, seal,
};

/// A chunk counts as lost once a chunk that is this far ahead of it has arrived.
const REORDERING: u32 = 3;

/// What this end has sent, as far as a gap can be skipped.
#[derive(Debug, Default)]
pub(super) struct LossFilter {
    /// The common header of this end's packets.
    header: [u8; PACKET_HEADER],
    /// This end's highest TSN.
    sent: u32,
    /// The unacknowledged TSNs in the middle of a message, at which a skip must not end.
    unfinished: VecDeque<u32>,
    /// The value of `sent` at the last skip, until the browser has received a later chunk.
    skipped_at: Option<u32>,
    /// The TSN up to which the browser is to skip.
    due_skip: Option<u32>,
}

impl LossFilter {
    /// Reads a packet that this end sends.
    pub(super) fn note_sent(&mut self, packet: &[u8]) {
        for chunk in chunks(packet).into_iter().flatten().filter(|it| it.kind() == DATA) {
            self.header.copy_from_slice(&packet[..PACKET_HEADER]);
            self.sent = chunk.tsn();
            self.unfinished.extend((!chunk.has_flags(LAST_FRAGMENT)).then_some(self.sent));
        }
    }

    /// Removes the gaps from the SACKs in a packet from the browser.
    pub(super) fn hide_gaps(&mut self, packet: &mut [u8]) {
        let (mut offset, mut edits) = (PACKET_HEADER, Vec::new());
        for chunk in chunks(packet).unwrap_or_default() {
            let [blocks, duplicates] =
                [BLOCK_COUNT, DUPLICATE_COUNT].map(|it| chunk.short_field(it));
            if chunk.kind() == SACK && chunk.0.len() == ENTRIES + 4 * (blocks + duplicates) {
                let highest = self.handle_sack(chunk, blocks);
                edits.extend((blocks > 0).then_some((offset, highest, blocks + duplicates)));
            }
            offset += chunk.0.len().next_multiple_of(4);
        }
        for &(offset, highest, entries) in &edits {
            let sack = &mut packet[offset..];
            sack[CUMULATIVE_TSN..][..4].copy_from_slice(&highest.to_be_bytes());
            // The blocks become duplicate TSNs, which the library ignores.
            sack[BLOCK_COUNT..ENTRIES].copy_from_slice(&(entries as u32).to_be_bytes());
        }
        if !edits.is_empty() {
            seal(packet);
        }
    }

    /// Returns the highest TSN that a SACK acknowledges.
    fn handle_sack(&mut self, sack: SctpChunk<'_>, blocks: usize) -> u32 {
        // A block ends with the offset of its last TSN.
        let ahead = if blocks > 0 { sack.short_field(ENTRIES + 4 * blocks - 2) } else { 0 };
        let highest = sack.tsn().wrapping_add(ahead as u32);
        let mut end = highest.wrapping_sub(REORDERING);
        while self.unfinished.pop_front_if(|it| distance(*it, end) < 0).is_some() {}
        // A message has at most two fragments.
        if self.unfinished.front() == Some(&end) {
            end = end.wrapping_sub(1);
        }
        // That allows one skip in each round trip, and repeats a skip that was lost.
        self.skipped_at.take_if(|at| distance(highest, *at) > 0);
        if self.skipped_at.is_none() && distance(end, sack.tsn()) > 0 {
            (self.skipped_at, self.due_skip) = (Some(self.sent), Some(end));
        }
        highest
    }

    /// Takes the packet with a FORWARD TSN that is due. It must be sent before further data.
    pub(super) fn poll_packet(&mut self) -> Option<Vec<u8>> {
        let end = self.due_skip.take()?.to_be_bytes();
        let mut packet = [&self.header[..], &[FORWARD_TSN, 0, 0, 8], &end].concat();
        seal(&mut packet);
        Some(packet)
    }
}
