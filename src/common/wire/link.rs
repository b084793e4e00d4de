//! The format of the UDP datagrams between neighbours, as specified in
//! `proto-docs/protocol/link.md`.
//!
//! Each end of a link picks a random [`Tag`] and announces it in its hellos. Every later datagram
//! to that end must carry the tag, like SCTP's verification tag (RFC 9260, 8.5). An off-path
//! attacker can therefore neither close the link nor inject messages, even with a spoofed source
//! address. Against on-path attackers, nodes that have keys replace the tag with a MAC (see
//! `client::core::link::datagram::auth`). Nothing is encrypted.

use std::fmt;

use crate::base::limits::LINK_MESSAGE_BYTES_MAX;

/// The verification tag of one end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag(pub u64);

impl Tag {
    /// Used until the neighbour has announced its tag.
    pub const UNKNOWN: Self = Self(0);
}

/// The repair id that both neighbours of a node use when it is gone. Every hello carries the
/// sender's leave id, so that the neighbours share an id even after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaveId(pub u128);

/// The form used in RECONNECT.
impl fmt::Display for LeaveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A datagram: the receiver's tag, and the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Datagram<'a> {
    pub to: Tag,
    pub payload: LinkPayload<'a>,
}

/// The kinds of datagram, each with its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkPayload<'a> {
    /// `!`: acknowledges a hello, echoing its timestamp.
    HelloAck(HelloBody),
    /// `?`: a heartbeat, which is always acknowledged.
    Hello(HelloBody),
    /// `x`: closes the link. Both ends use the id in their RECONNECTs.
    Leave(LeaveId),
    /// `m` for the neighbour only, `b` for a broadcast: a message that is acknowledged.
    Reliable { number: u32, broadcast: Option<BroadcastId>, bytes: &'a [u8] },
    /// `d`: a message that may be lost. The number detects duplicates.
    Unreliable { number: u64, bytes: &'a [u8] },
    /// `a`: all messages below this number have arrived.
    Ack(u32),
}

/// The fields of a hello and of its acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HelloBody {
    /// The sender's tag of this link.
    pub from: Tag,
    /// The id to use when the sender is gone.
    pub leave_id: LeaveId,
    /// Microseconds on the clock of the hello's sender, which the acknowledgement echoes.
    pub time: u64,
}

/// Identifies a broadcast, for deduplication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BroadcastId {
    /// The random id of the originating node.
    pub origin: u64,
    /// The origin's sequence number, from 1.
    pub count: u64,
}

impl<'a> Datagram<'a> {
    /// Decodes a datagram. Returns `None` if it is malformed.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        let (to, rest) = take_u64(rest)?;
        let payload = match kind {
            b'!' => LinkPayload::HelloAck(HelloBody::parse(rest)?),
            b'?' => LinkPayload::Hello(HelloBody::parse(rest)?),
            b'a' => LinkPayload::Ack(u32::from_be_bytes(rest.try_into().ok()?)),
            b'b' => {
                let (number, rest) = take_u32(rest)?;
                let (origin, rest) = take_u64(rest)?;
                let (count, bytes) = take_u64(rest)?;
                LinkPayload::Reliable {
                    number,
                    broadcast: Some(BroadcastId { origin, count }),
                    bytes,
                }
            }
            b'd' => {
                let (number, bytes) = take_u64(rest)?;
                LinkPayload::Unreliable { number, bytes }
            }
            b'm' => {
                let (number, bytes) = take_u32(rest)?;
                LinkPayload::Reliable { number, broadcast: None, bytes }
            }
            b'x' => LinkPayload::Leave(LeaveId(u128::from_be_bytes(rest.try_into().ok()?))),
            _ => return None,
        };
        let fits = match payload {
            LinkPayload::Reliable { bytes, .. } | LinkPayload::Unreliable { bytes, .. } => {
                bytes.len() <= LINK_MESSAGE_BYTES_MAX
            }
            LinkPayload::HelloAck(_)
            | LinkPayload::Hello(_)
            | LinkPayload::Leave(_)
            | LinkPayload::Ack(_) => true,
        };
        fits.then_some(Self { to: Tag(to), payload })
    }

    /// Returns the bytes to send.
    pub fn to_bytes(self) -> Vec<u8> {
        let with = |kind: u8, parts: &[&[u8]]| {
            let mut bytes = vec![kind];
            bytes.extend(self.to.0.to_be_bytes());
            parts.iter().for_each(|part| bytes.extend(*part));
            bytes
        };
        match self.payload {
            LinkPayload::HelloAck(body) => with(b'!', &[&body.to_bytes()]),
            LinkPayload::Hello(body) => with(b'?', &[&body.to_bytes()]),
            LinkPayload::Leave(id) => with(b'x', &[&id.0.to_be_bytes()]),
            LinkPayload::Reliable { number, broadcast: None, bytes } => {
                with(b'm', &[&number.to_be_bytes(), bytes])
            }
            LinkPayload::Reliable {
                number,
                broadcast: Some(BroadcastId { origin, count }),
                bytes,
            } => with(
                b'b',
                &[&number.to_be_bytes(), &origin.to_be_bytes(), &count.to_be_bytes(), bytes],
            ),
            LinkPayload::Unreliable { number, bytes } => {
                with(b'd', &[&number.to_be_bytes(), bytes])
            }
            LinkPayload::Ack(next) => with(b'a', &[&next.to_be_bytes()]),
        }
    }
}

impl HelloBody {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let (from, rest) = take_u64(bytes)?;
        let (id, time) = rest.split_first_chunk()?;
        let time = u64::from_be_bytes(time.try_into().ok()?);
        let leave_id = LeaveId(u128::from_be_bytes(*id));
        (from != Tag::UNKNOWN.0).then_some(Self { from: Tag(from), leave_id, time })
    }

    fn to_bytes(self) -> Vec<u8> {
        let (from, id) = (self.from.0.to_be_bytes(), self.leave_id.0.to_be_bytes());
        [&from[..], &id, &self.time.to_be_bytes()].concat()
    }
}

fn take_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u64::from_be_bytes(*number), rest))
}

fn take_u32(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u32::from_be_bytes(*number), rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The table in `proto-docs/protocol/link.md`, which clients in other languages follow.
    #[test]
    fn datagrams_match_the_specified_encoding() {
        let body = HelloBody { from: Tag(2), leave_id: LeaveId(3), time: 4 };
        let broadcast = Some(BroadcastId { origin: 6, count: 7 });
        let id = "00000000000000000000000000000003";
        for (payload, expected) in [
            (LinkPayload::Hello(body), format!("3f 1 0000000000000002{id}0000000000000004")),
            (LinkPayload::HelloAck(body), format!("21 1 0000000000000002{id}0000000000000004")),
            (LinkPayload::Leave(LeaveId(3)), format!("78 1 {id}")),
            (
                LinkPayload::Unreliable { number: 5, bytes: b"hi" },
                "64 1 00000000000000056869".to_owned(),
            ),
            (
                LinkPayload::Reliable { number: 5, broadcast: None, bytes: b"hi" },
                "6d 1 000000056869".into(),
            ),
            (
                LinkPayload::Reliable { number: 5, broadcast, bytes: b"hi" },
                "62 1 00000005000000000000000600000000000000076869".into(),
            ),
            (LinkPayload::Ack(5), "61 1 00000005".into()),
        ] {
            let datagram = Datagram { to: Tag(1), payload };
            let bytes = datagram.to_bytes();
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, expected.replace(" 1 ", "0000000000000001"));
            assert_eq!(Datagram::parse(&bytes), Some(datagram));
        }
    }

    #[test]
    fn a_message_fits_into_any_ipv6_packet() {
        let bytes = &[0; LINK_MESSAGE_BYTES_MAX + 1];
        let broadcast = Some(BroadcastId { origin: 1, count: 1 });
        let payload = |bytes| LinkPayload::Reliable { number: 0, broadcast, bytes };
        let largest = Datagram { to: Tag(1), payload: payload(&bytes[1..]) }.to_bytes();
        assert!(largest.len() <= 1280 - 40 - 8, "RFC 8200: every link carries 1,280 bytes");
        assert!(Datagram::parse(&largest).is_some());
        let larger = Datagram { to: Tag(1), payload: payload(bytes) }.to_bytes();
        assert_eq!(Datagram::parse(&larger), None);
    }

    proptest! {
        #[test]
        fn any_parsed_datagram_encodes_to_the_same_bytes(
            bytes in prop::collection::vec(any::<u8>(), 0..80),
        ) {
            if let Some(datagram) = Datagram::parse(&bytes) {
                prop_assert_eq!(datagram.to_bytes(), bytes);
            }
        }
    }
}
