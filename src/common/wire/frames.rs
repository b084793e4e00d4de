//! The framing of messages inside a link's QUIC connection, as specified in
//! `proto-docs/protocol/encrypted-links.md`.
//!
//! A stream is a sequence of frames: a kind (one byte), the length of the body (four bytes), and
//! the body. Integers are big-endian. Frames of unknown kinds are skipped, whatever their length.
//!
//! | kind | frame | body |
//! |---|---|---|
//! | `m` | message | the payload |
//! | `b` | broadcast | origin (8 bytes), count (8 bytes), the payload |
//! | `a` | acknowledgement | the number of messages accepted so far, modulo 2³² (4 bytes) |
//!
//! A QUIC datagram is a kind and a body. `d` is an unreliable message; unknown kinds are ignored.
//! [`super::multicast`] has the kinds of end-to-end delivery.

use super::link::BroadcastId;
use crate::base::limits::LINK_MESSAGE_BYTES_MAX;

const HEADER_BYTES: usize = 5;
const BROADCAST_ID_BYTES: usize = 16;

/// A frame on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamFrame<'a> {
    Message { broadcast: Option<BroadcastId>, bytes: &'a [u8] },
    Ack(u32),
}

/// A frame of a known kind has an impossible length. The stream cannot be decoded further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedFrame;

impl<'a> StreamFrame<'a> {
    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut put = |kind: u8, parts: &[&[u8]]| {
            put_frame(out, kind, |out| parts.iter().for_each(|part| out.extend_from_slice(part)));
        };
        match *self {
            Self::Message { broadcast: None, bytes } => put(b'm', &[bytes]),
            Self::Message { broadcast: Some(id), bytes } => {
                put(b'b', &[&id.origin.to_be_bytes(), &id.count.to_be_bytes(), bytes]);
            }
            Self::Ack(count) => put(b'a', &[&count.to_be_bytes()]),
        }
    }

    pub fn parse(kind: u8, body: &'a [u8]) -> Option<Self> {
        Some(match kind {
            b'a' => Self::Ack(u32::from_be_bytes(body.try_into().ok()?)),
            b'b' => {
                let (origin, rest) = body.split_first_chunk()?;
                let (count, bytes) = rest.split_first_chunk()?;
                let (origin, count) = (u64::from_be_bytes(*origin), u64::from_be_bytes(*count));
                Self::Message { broadcast: Some(BroadcastId { origin, count }), bytes }
            }
            b'm' => Self::Message { broadcast: None, bytes: body },
            _ => return None,
        })
    }

    /// Returns the longest body of a kind, or `None` if the kind is unknown.
    pub fn length_max(kind: u8) -> Option<usize> {
        match kind {
            b'a' => Some(4),
            b'b' => Some(BROADCAST_ID_BYTES + LINK_MESSAGE_BYTES_MAX),
            b'm' => Some(LINK_MESSAGE_BYTES_MAX),
            _ => None,
        }
    }
}

/// Appends a frame whose body `write` appends.
pub(super) fn put_frame(out: &mut Vec<u8>, kind: u8, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&[kind, 0, 0, 0, 0]);
    let start = out.len();
    write(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
}

/// Finds the frames in a stream, however it is segmented. If it is given input only after
/// [`Self::next_raw`] has returned `None`, it holds at most that input and one frame.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that have been decoded.
    consumed: usize,
    /// The number of bytes that remain of a frame of an unknown kind.
    skip: usize,
}

impl FrameDecoder {
    /// Appends the next bytes of the stream.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the kind and body of the next frame, or `None` if it is incomplete. `length_max`
    /// returns the longest body of a kind, or `None` if the kind is unknown.
    pub fn next_raw(
        &mut self,
        length_max: fn(u8) -> Option<usize>,
    ) -> Result<Option<(u8, &[u8])>, MalformedFrame> {
        loop {
            let skipped = self.skip.min(self.buffer.len() - self.consumed);
            self.skip -= skipped;
            self.consumed += skipped;
            let unread = &self.buffer[self.consumed..];
            let Some((&[kind, length @ ..], rest)) = unread.split_first_chunk::<HEADER_BYTES>()
            else {
                return Ok(None);
            };
            let length = u32::from_be_bytes(length) as usize;
            let Some(length_max) = length_max(kind) else {
                self.consumed += HEADER_BYTES;
                self.skip = length;
                continue;
            };
            if length > length_max {
                return Err(MalformedFrame);
            }
            let Some(body) = rest.get(..length) else { return Ok(None) };
            self.consumed += HEADER_BYTES + length;
            return Ok(Some((kind, body)));
        }
    }
}

/// Returns the QUIC datagram that carries an unreliable message.
pub fn encode_unreliable(bytes: &[u8]) -> Vec<u8> {
    [b"d", bytes].concat()
}

/// Returns the unreliable message in a QUIC datagram, if it holds one.
pub fn parse_unreliable(datagram: &[u8]) -> Option<&[u8]> {
    datagram.strip_prefix(b"d").filter(|bytes| bytes.len() <= LINK_MESSAGE_BYTES_MAX)
}

/// Returns the QUIC datagram that carries a process's uptime. It omits leading zeros, because an
/// idle link sends little else.
pub fn encode_clock(uptime: u64) -> Vec<u8> {
    [b"t", &uptime.to_be_bytes()[uptime.leading_zeros() as usize / 8..]].concat()
}

/// Returns the uptime in a QUIC datagram, if it holds one.
pub fn parse_clock(datagram: &[u8]) -> Option<u64> {
    let digits = datagram.strip_prefix(b"t").filter(|digits| digits.len() <= 6)?;
    Some(digits.iter().fold(0, |uptime, digit| uptime << 8 | u64::from(*digit)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::{Target, pieces};

    const KNOWN: &[u8] = b"m\0\0\0\x02hi\
        b\0\0\0\x11\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x01!\
        a\0\0\0\x04\0\0\x01\x02";

    impl FrameDecoder {
        fn next(&mut self) -> Result<Option<StreamFrame<'_>>, MalformedFrame> {
            let Some((kind, body)) = self.next_raw(StreamFrame::length_max)? else {
                return Ok(None);
            };
            StreamFrame::parse(kind, body).map(Some).ok_or(MalformedFrame)
        }
    }

    /// Decodes a stream, and encodes its frames again.
    fn recode(pieces: &[&[u8]]) -> (Vec<u8>, Result<(), MalformedFrame>) {
        let (mut decoder, mut out) = (FrameDecoder::default(), Vec::new());
        for piece in pieces {
            decoder.push(piece);
            assert!(decoder.buffer.len() <= piece.len() + 1221);
            loop {
                match decoder.next() {
                    Ok(Some(frame)) => frame.encode(&mut out),
                    Ok(None) => break,
                    Err(error) => return (out, Err(error)),
                }
            }
        }
        (out, Ok(()))
    }

    #[test]
    fn frames_have_the_specified_bytes() {
        let mut decoder = FrameDecoder::default();
        decoder.push(KNOWN);
        let broadcast = Some(BroadcastId { origin: 7, count: 1 });
        for frame in [
            StreamFrame::Message { broadcast: None, bytes: b"hi" },
            StreamFrame::Message { broadcast, bytes: b"!" },
            StreamFrame::Ack(258),
        ] {
            assert_eq!(decoder.next(), Ok(Some(frame)));
        }
        assert_eq!(recode(&[KNOWN]), (KNOWN.to_vec(), Ok(())));
        assert_eq!(parse_unreliable(&encode_unreliable(b"x")), Some(&b"x"[..]));
        assert_eq!(parse_unreliable(b"ex"), None);
        assert_eq!(parse_unreliable(&encode_unreliable(&[0; 1201])), None);
    }

    #[test]
    fn unknown_kinds_are_skipped_without_buffering() {
        let stream = [b"z\0\x01\0\0", &[b'm'; 65_536][..], KNOWN].concat();
        assert_eq!(recode(&stream.chunks(100).collect::<Vec<_>>()), (KNOWN.to_vec(), Ok(())));
    }

    #[test]
    fn impossible_lengths_are_errors() {
        for stream in [&b"m\0\0\x04\xb1"[..], b"b\0\0\0\x01x", b"a\0\0\0\x01x", b"a\0\0\0\x05"] {
            assert_eq!(recode(&[stream]), (Vec::new(), Err(MalformedFrame)));
        }
    }

    /// Segmentation does not change the result, and decoded frames survive a round trip.
    #[test]
    fn fuzz() {
        let corpus = [KNOWN.to_vec(), [b"z\0\0\0\x03abc", KNOWN].concat()];
        Target::new("frames", 1 << 20).with(corpus).run(5000, |input, chance| {
            let (frames, result) = recode(&[input]);
            assert_eq!(recode(&pieces(input, chance)), (frames.clone(), result));
            assert_eq!(recode(&[&frames]), (frames.clone(), Ok(())));
            assert!(parse_unreliable(input).is_none_or(|bytes| encode_unreliable(bytes) == input));
            result.is_ok() && !frames.is_empty()
        });
    }
}
