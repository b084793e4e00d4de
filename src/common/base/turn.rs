//! Finds the boundaries of TURN messages in a stream (RFC 8656, 12.5), for the relay and its
//! clients.

use std::ops::RangeInclusive;

use turn_client_proto::types::stun::message::{MAGIC_COOKIE, MessageHeader};

/// The lowest channel number (RFC 8656, 12).
pub const FIRST_CHANNEL: u16 = 0x4000;

/// The realm of the built-in relay.
pub const REALM: &str = "emnetchain";

/// The nonce that the built-in relay accepts on every stream. A nonce proves the client's address,
/// which TCP has done, and prevents replays. Whoever can capture a request from a stream can also
/// read the credential from the session, because either both have TLS or neither has.
pub const STREAM_NONCE: &str = "stream";

pub const CHANNEL_HEADER_BYTES: usize = 4;

/// The stream does not carry TURN, or a message is too long. It cannot be resynchronised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadFraming;

/// The channel numbers and the message size that the reader of a stream accepts.
#[derive(Debug)]
pub struct TurnFraming {
    pub channels: RangeInclusive<u16>,
    pub message_bytes_max: usize,
}

impl TurnFraming {
    /// Splits the first message off a stream, with its padding. Returns `None` if it is incomplete.
    pub fn split<'a>(&self, stream: &mut &'a [u8]) -> Result<Option<&'a [u8]>, BadFraming> {
        let Some((&[a, b, c, d], rest)) = stream.split_first_chunk() else { return Ok(None) };
        let (kind, length) = (u16::from_be_bytes([a, b]), usize::from(u16::from_be_bytes([c, d])));
        let has_cookie = rest.iter().zip(MAGIC_COOKIE.to_be_bytes()).all(|(is, must)| *is == must);
        let total = if self.channels.contains(&kind) {
            CHANNEL_HEADER_BYTES + length.next_multiple_of(4)
        } else if kind < FIRST_CHANNEL && has_cookie {
            MessageHeader::LENGTH + length
        } else {
            return Err(BadFraming);
        };
        if total > self.message_bytes_max {
            return Err(BadFraming);
        }
        Ok(stream.split_off(..total))
    }
}

/// Returns whether a client's message is a request. Unlike a request, relayed data may be dropped
/// under congestion. The type of a TURN request is below 16 (RFC 8489, 5).
pub fn is_request(message: &[u8]) -> bool {
    matches!(message, [0, 0..16, ..])
}
