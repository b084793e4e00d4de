//! Reassembles the fragments of DTLS handshake messages (RFC 6347, section 4.2.3).
//!
//! dimpl joins only fragments that do not overlap. But a peer may cut a message anew when it
//! repeats it, as Firefox does after its first, larger datagram was lost. So the library is given
//! whole messages.

use bytes::{Buf as _, BufMut as _};

const HANDSHAKE: u8 = 22;

/// The bytes of a record's header before its length, and the bytes of a fragment's header.
const RECORD_PREFIX: usize = 11;
const FRAGMENT_HEADER: usize = 12;

/// The longest message that fits one record.
const MESSAGE_BYTES_MAX: usize = (1 << 14) - FRAGMENT_HEADER;

/// The most incomplete messages. A flight has at most five messages.
const MESSAGES_MAX: usize = 5;

/// A message's type, length and sequence number, with which each of its fragments begins.
type MessageHeader = [u8; 6];

/// The messages of which some bytes are missing, oldest first.
#[derive(Debug, Default)]
pub(super) struct HandshakeFragments(Vec<(MessageHeader, Vec<Option<u8>>)>);

impl HandshakeFragments {
    /// Splits a datagram into its records, each of which the library takes as a datagram. A
    /// fragment is replaced by its whole message if it completes that message, and is withheld
    /// otherwise.
    pub(super) fn reassemble(&mut self, mut datagram: &[u8]) -> Vec<Vec<u8>> {
        let mut records = Vec::new();
        while let Some((prefix, mut rest)) = datagram.split_at_checked(RECORD_PREFIX)
            && let Ok(length) = rest.try_get_u16()
            && let Some((mut body, rest)) = rest.split_at_checked(length.into())
        {
            // Only the first epoch is plaintext.
            if prefix[0] == HANDSHAKE && prefix[3..5] == [0, 0] {
                while let Some(message) = self.take_fragment(&mut body) {
                    records.extend(message.map(|message| record(prefix, &message)));
                }
            } else {
                records.push(record(prefix, body));
            }
            datagram = rest;
        }
        records
    }

    /// Takes the next fragment of a record, and returns its message if that is now whole. Returns
    /// `None` at the record's end, or if the fragment is malformed.
    fn take_fragment(&mut self, body: &mut &[u8]) -> Option<Option<Vec<u8>>> {
        let (header, mut rest) = body.split_first_chunk()?;
        let [offset, length] = [(); 2].map(|()| rest.try_get_uint(3).ok().map(|it| it as usize));
        let (offset, (bytes, rest)) = (offset?, rest.split_at_checked(length?)?);
        *body = rest;
        let header: MessageHeader = *header;
        let total = (&header[1..]).get_uint(3) as usize;
        if total > MESSAGE_BYTES_MAX || offset + bytes.len() > total {
            return None;
        }
        let known = self.0.iter().position(|(it, _)| *it == header);
        let mut message = known.map_or_else(|| vec![None; total], |at| self.0.remove(at).1);
        message[offset..].iter_mut().zip(bytes).for_each(|(slot, byte)| *slot = Some(*byte));
        let Some(whole) = message.iter().copied().collect::<Option<Vec<u8>>>() else {
            self.0.drain(..(self.0.len() + 1).saturating_sub(MESSAGES_MAX));
            self.0.push((header, message));
            return Some(None);
        };
        Some(Some([&header[..], &[0; 3], &header[1..4], &whole].concat()))
    }
}

fn record(prefix: &[u8], body: &[u8]) -> Vec<u8> {
    let mut record = prefix.to_vec();
    record.put_u16(body.len() as u16);
    record.put_slice(body);
    record
}
