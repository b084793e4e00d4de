//! Tells TURN from the other protocols on its ports, and finds message boundaries in a stream.

use turn_client_proto::types::{
    channel::ChannelData,
    message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, REFRESH, SEND},
    stun::message::MessageHeader,
};

use crate::base::turn::{BadFraming, CHANNEL_HEADER_BYTES, FIRST_CHANNEL, TurnFraming};

/// The longest message. No packet of a link is larger than an Ethernet frame.
pub(crate) const TURN_MESSAGE_BYTES_MAX: usize = 4096;

/// The channel numbers of RFC 5766, which clients of that version still choose from.
pub(super) const CHANNELS: std::ops::RangeInclusive<u16> = FIRST_CHANNEL..=0x7fff;

/// The bits that the first bytes of a STUN request have in common, and their values: a low method,
/// an aligned length within the limit, and the magic cookie.
const OPENING_MASK: [u8; 8] = [0xff, 0xf0, 0xf0, 0x03, 0xff, 0xff, 0xff, 0xff];
const OPENING: [u8; 8] = [0, 0, 0, 0, 0x21, 0x12, 0xa4, 0x42];

/// Returns whether a stream begins with a STUN request; `None` if more bytes are needed to tell.
pub(crate) fn opens_turn(bytes: &[u8]) -> Option<bool> {
    let mut pattern = bytes.iter().zip(OPENING_MASK).zip(OPENING);
    let matches = pattern.all(|((byte, mask), value)| byte & mask == value);
    (!matches || bytes.len() >= OPENING.len()).then_some(matches)
}

/// Returns whether a datagram is for the relay. Binding requests and everything that is not TURN
/// are for the reflector, whose legacy clients send arbitrary text.
pub(crate) fn is_turn_datagram(datagram: &[u8]) -> bool {
    match channel_length(datagram) {
        Some(length) => (length..=length.next_multiple_of(4)).contains(&datagram.len()),
        None => MessageHeader::from_bytes(datagram).is_ok_and(|header| {
            let methods = [ALLOCATE, REFRESH, SEND, CREATE_PERMISSION, CHANNEL_BIND];
            methods.contains(&header.get_type().method()) && !header.get_type().is_response()
        }),
    }
}

/// Splits the first message off a client's stream.
pub(crate) fn split_message<'a>(stream: &mut &'a [u8]) -> Result<Option<&'a [u8]>, BadFraming> {
    TurnFraming { channels: CHANNELS, message_bytes_max: TURN_MESSAGE_BYTES_MAX }.split(stream)
}

/// Returns the length of the ChannelData message that `bytes` begin with, without padding.
fn channel_length(bytes: &[u8]) -> Option<usize> {
    let (channel, length) = ChannelData::parse_header(bytes).ok()?;
    CHANNELS.contains(&channel).then_some(CHANNEL_HEADER_BYTES + length)
}
