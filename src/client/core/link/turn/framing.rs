//! TURN messages on the wire: framing on a stream, validation, and the two ways to wrap a payload.

use std::net::SocketAddr;

use turn_client_proto::types::{
    channel::ChannelData,
    prelude::DelayedTransmitBuild as _,
    stun::{
        attribute::{AttributeType, Fingerprint, MessageIntegrity, Nonce},
        message::{Message, MessageHeader},
        prelude::AttributeStaticType as _,
    },
    transmit::DelayedMessage,
};

use crate::base::turn::{FIRST_CHANNEL, TurnFraming};

/// The largest payload that is sent. It is far above any path's MTU.
pub(super) const PAYLOAD_BYTES_MAX: usize = 16 * 1024;

/// Longer STUN messages are ignored: the library's 16-bit offsets overflow near 64 KiB.
const STUN_BYTES_MAX: usize = 2 * PAYLOAD_BYTES_MAX;

/// The number of channels that an allocation may bind. Each new peer address takes one.
pub(super) const CHANNELS_MAX: usize = 64;

/// With so few channels, the first bytes of a text protocol are not mistaken for one.
pub(super) const STREAM: TurnFraming = TurnFraming {
    channels: FIRST_CHANNEL..=FIRST_CHANNEL + CHANNELS_MAX as u16 - 1,
    message_bytes_max: usize::MAX,
};

/// Parses a STUN message, refusing the irregular ones that the library would accept and then panic
/// on: trailing bytes, missing padding, attributes after the integrity, a nonce that is not ASCII.
pub(super) fn parse_stun(bytes: &[u8]) -> Option<Message<'_>> {
    let length = usize::from(MessageHeader::from_bytes(bytes).ok()?.data_length());
    let mut rest = bytes.get(MessageHeader::LENGTH..)?;
    if rest.len() != length || bytes.len() > STUN_BYTES_MAX {
        return None;
    }
    let mut previous = None;
    while !rest.is_empty() {
        let ([a, b, c, d], after) = rest.split_first_chunk()?;
        let kind = AttributeType::new(u16::from_be_bytes([*a, *b]));
        let length = usize::from(u16::from_be_bytes([*c, *d]));
        rest = after.get(length.next_multiple_of(4)..)?;
        let is_misplaced = previous == Some(Fingerprint::TYPE)
            || (previous == Some(MessageIntegrity::TYPE) && kind != Fingerprint::TYPE);
        if is_misplaced || (kind == Nonce::TYPE && !after[..length].is_ascii()) {
            return None;
        }
        previous = Some(kind);
    }
    Message::from_bytes(bytes).ok()
}

/// Wraps a payload as ChannelData, which a stream requires to be padded.
pub(super) fn channel_data(channel: u16, payload: &[u8], is_stream: bool) -> Vec<u8> {
    let length = 4 + payload.len();
    let mut bytes = vec![0; if is_stream { length.next_multiple_of(4) } else { length }];
    ChannelData::new(channel, payload).write_into_unchecked(&mut bytes[..length]);
    bytes
}

/// Wraps a payload as a Send indication.
pub(super) fn send_indication(peer: SocketAddr, payload: &[u8]) -> Vec<u8> {
    DelayedMessage::for_server(peer, payload).build()
}
