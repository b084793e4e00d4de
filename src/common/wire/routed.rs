//! Unreliable messages that nodes forward, as specified in `proto-docs/protocol/delivery.md`.

use bytes::{Buf as _, BufMut as _};

use super::{
    certificate::{MemberCertificate, Signature, signing_context, take_array},
    delivery::{MessageKind, MessageLogId, put_addressee, take_addressee, take_counter},
    signed::{put_served, take_served},
};
use crate::base::{ids::MemberId, limits::UNRELIABLE_BYTES_MAX};

const HEADER_BYTES: usize = 19;

/// The bytes of a signed or sealed message that fit in one datagram.
const PIECE_BYTES: usize = UNRELIABLE_BYTES_MAX - 5;

/// A QUIC datagram with an unreliable message, or with a [`DatagramPiece`] of a signed or sealed
/// message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoutedDatagram<'a> {
    pub from: MemberId,
    /// `None` for a broadcast.
    pub to: Option<MemberId>,
    pub kind: MessageKind,
    /// The remaining hop limit. It is needed because stale links can briefly form a loop.
    pub hops_left: u16,
    pub bytes: &'a [u8],
}

impl<'a> RoutedDatagram<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES + self.bytes.len());
        out.put_u8(b'u');
        out.put_u64(self.from.0);
        put_addressee(&mut out, self.to, self.kind);
        out.put_u16(self.hops_left);
        out.put_slice(self.bytes);
        out
    }

    pub fn parse(datagram: &'a [u8]) -> Option<Self> {
        let mut body = datagram.strip_prefix(b"u")?;
        let from = MemberId(body.try_get_u64().ok().filter(|id| *id != u64::MAX)?);
        let ((to, kind), hops_left) = (take_addressee(&mut body)?, body.try_get_u16().ok()?);
        let bytes = (body.len() <= UNRELIABLE_BYTES_MAX).then_some(body)?;
        Some(Self { from, to, kind, hops_left, bytes })
    }
}

/// A signed or sealed message, or one of its two halves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatagramPiece<'a> {
    /// Identifies the message, so that its two halves can be matched.
    pub id: u32,
    /// `None` for a whole message. Otherwise, whether this piece is the first half.
    pub is_first: Option<bool>,
    pub bytes: &'a [u8],
}

impl<'a> DatagramPiece<'a> {
    /// Returns the encoded pieces of a message.
    pub fn cut(id: u32, message: &[u8]) -> Vec<Vec<u8>> {
        let piece = |tag: u8, bytes: &[u8]| [&id.to_be_bytes()[..], &[tag], bytes].concat();
        if message.len() <= PIECE_BYTES {
            return vec![piece(0, message)];
        }
        let (first, second) = message.split_at(message.len() / 2);
        vec![piece(1, first), piece(2, second)]
    }

    pub fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let (id, tag) = (bytes.try_get_u32().ok()?, bytes.try_get_u8().ok()?);
        (tag <= 2).then_some(Self { id, is_first: (tag > 0).then_some(tag == 1), bytes })
    }
}

/// An unreliable broadcast with its signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedDatagram<'a> {
    /// Set only on a shortcut: the members that have already been sent this broadcast.
    pub served: Option<Vec<MemberId>>,
    pub certificate: Option<MemberCertificate>,
    pub log: MessageLogId,
    pub number: u64,
    /// An upper bound on the service's log time at which the broadcast was signed.
    pub time: u64,
    pub signature: Signature,
    pub bytes: &'a [u8],
}

impl<'a> SignedDatagram<'a> {
    pub fn signed_bytes(&self, chain: &str, sender: MemberId) -> Vec<u8> {
        let mut out = signing_context("datagram", chain);
        out.put_u64(sender.0);
        self.encode_fields(&mut out);
        out
    }

    fn encode_fields(&self, out: &mut Vec<u8>) {
        [self.log.0, self.number, self.time].into_iter().for_each(|field| out.put_u64(field));
        out.put_slice(self.bytes);
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out =
            vec![u8::from(self.served.is_some()) | u8::from(self.certificate.is_some()) << 1];
        self.served.iter().for_each(|served| put_served(&mut out, served));
        self.certificate.iter().for_each(|certificate| certificate.encode(&mut out));
        out.put_slice(&self.signature);
        self.encode_fields(&mut out);
        out
    }

    pub fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let body = &mut bytes;
        let flags = body.try_get_u8().ok()?;
        let served = if flags & 1 == 0 { None } else { Some(take_served(body)?) };
        let certificate = if flags & 2 == 0 { None } else { Some(MemberCertificate::take(body)?) };
        let (signature, log) = (take_array(body)?, MessageLogId(body.try_get_u64().ok()?));
        let (number, time) = (take_counter(body)?, body.try_get_u64().ok()?);
        (bytes.len() <= UNRELIABLE_BYTES_MAX).then_some(Self {
            served,
            certificate,
            log,
            number,
            time,
            signature,
            bytes,
        })
    }
}
