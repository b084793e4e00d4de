//! The framing of messages inside a link's QUIC connection, as specified in
//! `proto-docs/protocol/encrypted-links.md`.
//!
//! A stream is a sequence of frames: a kind (one byte), the length of the body (four bytes), and
//! the body. Integers are big-endian. Frames of unknown kinds are skipped, whatever their length.
//!
//! | kind | frame | body |
//! |---|---|---|
//! | `m` | message | the payload |
//! | `b` | unsigned broadcast | up to 1,216 bytes, which are discarded |
//! | `a` | acknowledgement | the number of messages accepted so far, modulo 2³² (4 bytes) |
//!
//! A QUIC datagram is a kind and a body. `t` is a clock reading; unknown kinds are ignored.
//! [`super::delivery`] has the kinds of end-to-end delivery.

use crate::base::limits::LINK_MESSAGE_BYTES_MAX;

const HEADER_BYTES: usize = 5;
const UNSIGNED_BYTES_MAX: usize = 16 + LINK_MESSAGE_BYTES_MAX;

/// A frame on the two streams that carry messages for the neighbour alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamFrame<'a> {
    Message(&'a [u8]),
    /// A node of 0.7.0 forwards this for a plain JSON neighbour. It cannot be skipped like an
    /// unknown frame, because its writer counts it among the messages to be acknowledged.
    Unsigned,
    Ack(u32),
}

/// A frame of a known kind has an impossible length. The stream cannot be decoded further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedFrame;

impl<'a> StreamFrame<'a> {
    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut put = |kind, body: &[u8]| put_frame(out, kind, |out| out.extend_from_slice(body));
        match *self {
            Self::Message(bytes) => put(b'm', bytes),
            Self::Unsigned => put(b'b', &[]),
            Self::Ack(count) => put(b'a', &count.to_be_bytes()),
        }
    }

    pub fn parse(kind: u8, body: &'a [u8]) -> Option<Self> {
        Some(match kind {
            b'a' => Self::Ack(u32::from_be_bytes(body.try_into().ok()?)),
            b'b' => Self::Unsigned,
            b'm' => Self::Message(body),
            _ => return None,
        })
    }

    /// Returns the longest body of a kind, or `None` if the kind is unknown.
    pub fn length_max(kind: u8) -> Option<usize> {
        match kind {
            b'a' => Some(4),
            b'b' => Some(UNSIGNED_BYTES_MAX),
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

    const KNOWN: &[u8] = b"m\0\0\0\x02hia\0\0\0\x04\0\0\x01\x02";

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
        decoder.push(b"b\0\0\0\x11\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x01!");
        for frame in [StreamFrame::Message(b"hi"), StreamFrame::Ack(258), StreamFrame::Unsigned] {
            assert_eq!(decoder.next(), Ok(Some(frame)));
        }
        assert_eq!(recode(&[KNOWN]), (KNOWN.to_vec(), Ok(())));
    }

    #[test]
    fn unknown_kinds_are_skipped_without_buffering() {
        let stream = [b"z\0\x01\0\0", &[b'm'; 65_536][..], KNOWN].concat();
        assert_eq!(recode(&stream.chunks(100).collect::<Vec<_>>()), (KNOWN.to_vec(), Ok(())));
    }

    #[test]
    fn impossible_lengths_are_errors() {
        for stream in [&b"m\0\0\x04\xb1"[..], b"b\0\0\x04\xc1", b"a\0\0\0\x01x", b"a\0\0\0\x05"] {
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
            result.is_ok() && !frames.is_empty()
        });
    }
}
