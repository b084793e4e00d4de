//! The datagrams between two neighbours, byte for byte (`proto-docs/clients/README.md` has the
//! table for other languages).
//!
//! Each side of a link draws a random [`Tag`] and names it in its hellos; from then on every
//! datagram to it must begin with that tag, as in SCTP (RFC 9260, 8.5). A program that cannot
//! read the link's datagrams can therefore neither end the link nor speak on it, even if it forges
//! its source address. To keep out one that can read them as well, nodes that have keys put a proof
//! in the place of the tag (see [`crate::client::core::link::auth`]). Nothing is encrypted.

use std::fmt;

use crate::base::limits::LINK_MESSAGE_BYTES_MAX;

/// The number by which one side of a link knows that a datagram is meant for this link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag(pub(crate) u64);

impl Tag {
    /// Stands for the tag of a neighbour that has not told it yet.
    pub(crate) const UNKNOWN: Self = Self(0);
}

/// The repair id that both neighbours of a node use when it is gone. Each node tells its own in
/// every hello, so even the neighbours of one that crashed ask for each other by one id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaveId(pub(crate) u128);

/// The text in a RECONNECT.
impl fmt::Display for LeaveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// One datagram: the tag of the side that it is for, and what it says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Datagram<'a> {
    pub(crate) to: Tag,
    pub(crate) content: Content<'a>,
}

/// The meaning of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content<'a> {
    /// `!`: the answer to a hello, with the hello's time.
    Alive(Greeting),
    /// `?`: a question that every neighbour answers.
    Hello(Greeting),
    /// `x`: this link is over; the id is for the RECONNECTs of both sides.
    Left(LeaveId),
    /// `m` to the neighbour alone, `b` to the whole chain: a message that is acknowledged.
    Numbered { number: u32, cast: Option<Cast>, bytes: &'a [u8] },
    /// `d`: a message that may be lost. The number keeps it from being taken twice.
    Plain { number: u64, bytes: &'a [u8] },
    /// `a`: all messages below this number have arrived.
    Taken(u32),
}

/// The part that a hello and its answer have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Greeting {
    /// The sender's tag of this link.
    pub(crate) from: Tag,
    /// The id to use when the sender is gone.
    pub(crate) leave_id: LeaveId,
    /// Microseconds on the clock of the side that said hello; the answer repeats them.
    pub(crate) time: u64,
}

/// Marks a message for the whole chain, so that no node takes it twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cast {
    /// The random number of the node that sent it first.
    pub(crate) origin: u64,
    /// Counts that node's messages to the chain, from 1.
    pub(crate) count: u64,
}

impl<'a> Datagram<'a> {
    /// Reads a datagram; `None` if it is none of ours.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        let (to, rest) = take_u64(rest)?;
        let content = match kind {
            b'!' => Content::Alive(Greeting::parse(rest)?),
            b'?' => Content::Hello(Greeting::parse(rest)?),
            b'a' => Content::Taken(u32::from_be_bytes(rest.try_into().ok()?)),
            b'b' => {
                let (number, rest) = take_u32(rest)?;
                let (origin, rest) = take_u64(rest)?;
                let (count, bytes) = take_u64(rest)?;
                Content::Numbered { number, cast: Some(Cast { origin, count }), bytes }
            }
            b'd' => {
                let (number, bytes) = take_u64(rest)?;
                Content::Plain { number, bytes }
            }
            b'm' => {
                let (number, bytes) = take_u32(rest)?;
                Content::Numbered { number, cast: None, bytes }
            }
            b'x' => Content::Left(LeaveId(u128::from_be_bytes(rest.try_into().ok()?))),
            _ => return None,
        };
        let fits = match content {
            Content::Numbered { bytes, .. } | Content::Plain { bytes, .. } => {
                bytes.len() <= LINK_MESSAGE_BYTES_MAX
            }
            Content::Alive(_) | Content::Hello(_) | Content::Left(_) | Content::Taken(_) => true,
        };
        fits.then_some(Self { to: Tag(to), content })
    }

    /// Returns the bytes to send.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let with = |kind: u8, parts: &[&[u8]]| {
            let mut bytes = vec![kind];
            bytes.extend(self.to.0.to_be_bytes());
            parts.iter().for_each(|part| bytes.extend(*part));
            bytes
        };
        match self.content {
            Content::Alive(greeting) => with(b'!', &[&greeting.to_bytes()]),
            Content::Hello(greeting) => with(b'?', &[&greeting.to_bytes()]),
            Content::Left(id) => with(b'x', &[&id.0.to_be_bytes()]),
            Content::Numbered { number, cast: None, bytes } => {
                with(b'm', &[&number.to_be_bytes(), bytes])
            }
            Content::Numbered { number, cast: Some(Cast { origin, count }), bytes } => with(
                b'b',
                &[&number.to_be_bytes(), &origin.to_be_bytes(), &count.to_be_bytes(), bytes],
            ),
            Content::Plain { number, bytes } => with(b'd', &[&number.to_be_bytes(), bytes]),
            Content::Taken(next) => with(b'a', &[&next.to_be_bytes()]),
        }
    }
}

impl Greeting {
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

    /// The table of `proto-docs/clients/README.md`, which clients in other languages follow.
    #[test]
    fn the_bytes_are_those_of_the_table() {
        let greeting = Greeting { from: Tag(2), leave_id: LeaveId(3), time: 4 };
        let cast = Some(Cast { origin: 6, count: 7 });
        let id = "00000000000000000000000000000003";
        for (content, expected) in [
            (Content::Hello(greeting), format!("3f 1 0000000000000002{id}0000000000000004")),
            (Content::Alive(greeting), format!("21 1 0000000000000002{id}0000000000000004")),
            (Content::Left(LeaveId(3)), format!("78 1 {id}")),
            (Content::Plain { number: 5, bytes: b"hi" }, "64 1 00000000000000056869".to_owned()),
            (Content::Numbered { number: 5, cast: None, bytes: b"hi" }, "6d 1 000000056869".into()),
            (
                Content::Numbered { number: 5, cast, bytes: b"hi" },
                "62 1 00000005000000000000000600000000000000076869".into(),
            ),
            (Content::Taken(5), "61 1 00000005".into()),
        ] {
            let datagram = Datagram { to: Tag(1), content };
            let bytes = datagram.to_bytes();
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, expected.replace(" 1 ", "0000000000000001"));
            assert_eq!(Datagram::parse(&bytes), Some(datagram));
        }
    }

    #[test]
    fn a_message_fits_into_any_ipv6_packet() {
        let bytes = &[0; LINK_MESSAGE_BYTES_MAX + 1];
        let cast = Some(Cast { origin: 1, count: 1 });
        let content = |bytes| Content::Numbered { number: 0, cast, bytes };
        let largest = Datagram { to: Tag(1), content: content(&bytes[1..]) }.to_bytes();
        assert!(largest.len() <= 1280 - 40 - 8, "RFC 8200: every link carries 1,280 bytes");
        assert!(Datagram::parse(&largest).is_some());
        let larger = Datagram { to: Tag(1), content: content(bytes) }.to_bytes();
        assert_eq!(Datagram::parse(&larger), None);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_as_they_would_be_written(
            bytes in prop::collection::vec(any::<u8>(), 0..80),
        ) {
            if let Some(datagram) = Datagram::parse(&bytes) {
                prop_assert_eq!(datagram.to_bytes(), bytes);
            }
        }
    }
}
