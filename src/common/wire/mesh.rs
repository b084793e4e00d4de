//! The frames with which the members of a small room broadcast straight to each other, as specified
//! in `proto-docs/protocol/mesh.md`. They leave out all that the link already proves, such as the
//! sender's log and certificate, and have integers of variable length.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::{
    certificate::{Signature, take_array},
    delivery::{
        CHUNK_BYTES, ControlFrame, EntryFrame, HoleCause, LogOffset, LogProgress, MessageChunk,
        MessageKind, MessageLogId,
    },
    frames::put_frame,
    routed::RoutedDatagram,
    signed::{BATCH_CHUNKS_MAX, SignedBatch, chunk_digest},
};
use crate::base::{
    ids::{MemberId, Part, Sides},
    limits::UNRELIABLE_BYTES_MAX,
};

/// The size of the largest room in which a sender sends a copy directly to each member.
pub const SMALL_ROOM_MAX: usize = 16;

/// The size in bytes of the longest message that may bypass the chain.
pub const SMALL_MESSAGE_BYTES_MAX: usize = CHUNK_BYTES;

/// The most payload bytes in one [`FanOutFrame`].
const FAN_OUT_PAYLOAD_MAX: usize = CHUNK_BYTES;

/// The maximum sizes of the frames' bodies. A fan-out frame has ample room for all its headers.
pub(super) const FAN_OUT_BYTES_MAX: usize = FAN_OUT_PAYLOAD_MAX + 1024;
pub(super) const NEIGHBOURS_BYTES_MAX: usize = 2 * 17;
pub(super) const SHORT_PROGRESS_BYTES_MAX: usize = 8 + 2 * VARINT_BYTES_MAX;

const VARINT_BYTES_MAX: usize = 10;

/// Message numbers and uptimes stay below this, so that arithmetic on them cannot overflow.
const NUMBER_LIMIT: u64 = 1 << 50;

/// Appends an unsigned LEB128 integer.
fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

fn take_varint(body: &mut &[u8]) -> Option<u64> {
    let length = body.iter().take(VARINT_BYTES_MAX).position(|byte| *byte < 0x80)? + 1;
    let mut digits = body.split_off(..length)?.iter().rev();
    digits.try_fold(0_u64, |value, digit| Some(value.checked_mul(0x80)? | u64::from(digit & 0x7f)))
}

fn take_number(body: &mut &[u8]) -> Option<u64> {
    take_varint(body).filter(|number| *number < NUMBER_LIMIT)
}

/// The neighbour that a node has on one side, as it reports it to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedNeighbour {
    Nobody,
    /// The neighbour has presented no valid certificate.
    Unidentified,
    /// An identified member. The log id distinguishes its process from the member's earlier
    /// processes.
    Process(MemberId, MessageLogId),
}

/// The body of a NEIGHBOURS frame. `None` says that the node no longer takes part in the mesh.
pub type NeighbourReport = Option<Sides<ReportedNeighbour>>;

pub(super) fn put_report(out: &mut Vec<u8>, report: &NeighbourReport) {
    for neighbour in report.iter().flat_map(Sides::iter) {
        match neighbour {
            ReportedNeighbour::Nobody => out.put_u8(0),
            ReportedNeighbour::Unidentified => out.put_u8(2),
            ReportedNeighbour::Process(member, log) => {
                out.put_u8(3);
                out.put_u64(member.0);
                out.put_u64(log.0);
            }
        }
    }
}

pub(super) fn take_report(body: &mut &[u8]) -> Option<NeighbourReport> {
    if body.is_empty() {
        return Some(None);
    }
    let mut take = || match body.try_get_u8().ok()? {
        0 => Some(ReportedNeighbour::Nobody),
        1 | 2 => Some(ReportedNeighbour::Unidentified),
        3 => {
            let member = MemberId(body.try_get_u64().ok()?);
            Some(ReportedNeighbour::Process(member, MessageLogId(body.try_get_u64().ok()?)))
        }
        _ => None,
    };
    Some(Some(Sides([take()?, take()?])))
}

impl ControlFrame {
    /// Encodes the frame for a peer that takes part in the mesh. A progress report that has no
    /// losses and covers whole messages then takes about 16 bytes instead of 53.
    pub fn encode_short(&self, out: &mut Vec<u8>) {
        if let Self::Progress(log, LogProgress { have, acked, lost }) = self
            && *lost == (0..0)
            && have.chunk() == 0
            && acked.chunk() == 0
            && acked <= have
            && have.message() < NUMBER_LIMIT
        {
            return put_frame(out, b'a', |out| {
                out.put_u64(log.0);
                put_varint(out, have.message());
                put_varint(out, have.message() - acked.message());
            });
        }
        self.encode(out);
    }

    pub(super) fn parse_short(body: &mut &[u8]) -> Option<Self> {
        let log = MessageLogId(body.try_get_u64().ok()?);
        let have = take_number(body)?;
        let acked = have.checked_sub(take_number(body)?)?;
        let [have, acked] = [have, acked].map(LogOffset::of_message);
        Some(Self::Progress(log, LogProgress { have, acked, lost: 0..0 }))
    }
}

/// One whole signed batch of small messages without a recipient, straight from their sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FanOutFrame {
    pub sender: MemberId,
    /// The sender's uptime in milliseconds, to which the ages of the messages refer.
    pub uptime: u64,
    /// The members that the sender knows of, but to which it has not sent this frame.
    pub unserved: Vec<MemberId>,
    /// The number of the first message in the sender's log.
    first: u64,
    time: u64,
    signature: Signature,
    /// Each message with its age in milliseconds.
    messages: Vec<(u32, MessageChunk)>,
}

impl FanOutFrame {
    /// Packs all entries of a signed batch. Returns `None` unless the entries cover the whole
    /// batch, are all small broadcasts without a Lamport timestamp, and together fit into one
    /// frame.
    pub fn pack(
        sender: MemberId,
        uptime: u64,
        batch: &SignedBatch,
        entries: &[EntryFrame],
    ) -> Option<Self> {
        let suits = |chunk: &MessageChunk| {
            chunk.to.is_none() && chunk.length <= SMALL_MESSAGE_BYTES_MAX && chunk.stamp == 0
        };
        let messages = entries.iter().map(|it| Some((it.age, it.chunk.clone().filter(suits)?)));
        let messages = messages.collect::<Option<Vec<_>>>()?;
        let bytes = messages.iter().map(|(_, chunk)| chunk.length).sum::<usize>();
        let first = batch.span.start.message();
        let span =
            LogOffset::of_message(first)..LogOffset::of_message(first + entries.len() as u64);
        (bytes <= FAN_OUT_PAYLOAD_MAX && span == batch.span).then_some(Self {
            sender,
            uptime,
            unserved: Vec::new(),
            first,
            time: batch.time,
            signature: batch.signature,
            messages,
        })
    }

    pub(super) fn is_single(&self) -> bool {
        self.messages.len() == 1
    }

    /// Restores the batch and its entries, in the form in which they travel along the chain.
    pub fn unpack(&self, log: MessageLogId) -> (SignedBatch, Vec<EntryFrame>) {
        let start = LogOffset::of_message(self.first);
        let Self { time, signature, .. } = *self;
        let mut batch =
            SignedBatch { log, span: start..start, time, digests: Vec::new(), signature };
        let mut entries = Vec::new();
        for (age, chunk) in &self.messages {
            let position = batch.span.end;
            batch.span.end = position.next_message();
            batch.digests.push(chunk_digest(position, chunk));
            entries.push(EntryFrame {
                log,
                sender: Some(self.sender),
                span: position..batch.span.end,
                age: *age,
                chunk: Some(chunk.clone()),
                cause: HoleCause::default(),
                is_fetched: false,
            });
        }
        (batch, entries)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_frame(out, b'b', |out| self.encode_body(out));
    }

    pub(super) fn encode_body(&self, out: &mut Vec<u8>) {
        out.put_slice(&self.signature);
        let count = self.unserved.len() as u64;
        for field in [self.sender.0, self.uptime, self.first, self.time, count] {
            put_varint(out, field);
        }
        for member in &self.unserved {
            put_varint(out, member.0);
        }
        for (age, chunk) in &self.messages {
            let is_barrier = chunk.kind == MessageKind::Barrier;
            put_varint(out, u64::from(*age) << 1 | u64::from(is_barrier));
            put_varint(out, chunk.length as u64);
            out.put_slice(&chunk.bytes);
        }
    }

    pub(super) fn parse(body: &mut &[u8]) -> Option<Self> {
        let signature = take_array(body)?;
        let sender = MemberId(take_varint(body)?);
        let uptime = take_number(body)?;
        let first = take_number(body)?;
        let time = take_varint(body)?;
        let count = take_varint(body).filter(|count| *count <= SMALL_ROOM_MAX as u64)?;
        let unserved =
            (0..count).map(|_| take_varint(body).map(MemberId)).collect::<Option<_>>()?;
        let mut messages = Vec::new();
        while !body.is_empty() && messages.len() < BATCH_CHUNKS_MAX {
            let header = take_varint(body)?;
            let kind = if header & 1 == 1 { MessageKind::Barrier } else { MessageKind::Plain };
            let length = take_varint(body).filter(|it| *it <= SMALL_MESSAGE_BYTES_MAX as u64)?;
            let length = length as usize;
            let bytes = Arc::from(body.split_off(..length)?);
            let chunk = MessageChunk { kind, length, bytes, ..MessageChunk::default() };
            messages.push((u32::try_from(header >> 1).ok()?, chunk));
        }
        body.is_empty().then_some(Self {
            sender,
            uptime,
            unserved,
            first,
            time,
            signature,
            messages,
        })
    }
}

/// A QUIC datagram with an unreliable broadcast of the link's peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MeshDatagram<'a> {
    /// The copy for the receiver itself. It has no signature, so it cannot be forwarded.
    Direct { number: u64, bytes: &'a [u8] },
    /// A signed copy, which the receiver is to pass to its neighbour on one side.
    Onward(Part, RoutedDatagram<'a>),
}

impl<'a> MeshDatagram<'a> {
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Direct { number, bytes } => {
                let mut out = Vec::with_capacity(1 + VARINT_BYTES_MAX + bytes.len());
                out.put_u8(b'b');
                put_varint(&mut out, *number);
                out.put_slice(bytes);
                out
            }
            Self::Onward(Part::Tail, routed) => [&b"T"[..], &routed.encode()].concat(),
            Self::Onward(Part::Head, routed) => [&b"H"[..], &routed.encode()].concat(),
        }
    }

    pub fn parse(datagram: &'a [u8]) -> Option<Self> {
        let (kind, mut bytes) = datagram.split_first()?;
        match kind {
            b'b' => {
                let number = take_number(&mut bytes)?;
                (bytes.len() <= UNRELIABLE_BYTES_MAX).then_some(Self::Direct { number, bytes })
            }
            b'T' => Some(Self::Onward(Part::Tail, RoutedDatagram::parse(bytes)?)),
            b'H' => Some(Self::Onward(Part::Head, RoutedDatagram::parse(bytes)?)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fuzz::Target, wire::direct::ControlStreamFrame};

    /// Member 17, up for 300 ms, sends message 2 ("hi", 5 ms old) and an empty barrier. They were
    /// signed at time 9, and member 4 is unserved.
    fn fan_out_body() -> Vec<u8> {
        [&[7; 64][..], b"\x11\xac\x02\x02\x09\x01\x04\x0a\x02hi\x01\0"].concat()
    }

    #[test]
    fn a_fan_out_frame_has_the_specified_bytes() {
        let frame = FanOutFrame::parse(&mut &fan_out_body()[..]).unwrap();
        let (batch, entries) = frame.unpack(MessageLogId(3));
        assert_eq!(batch.span, LogOffset::of_message(2)..LogOffset::of_message(4));
        assert_eq!((batch.time, entries[0].age), (9, 5));
        assert_eq!(&*entries[0].chunk.as_ref().unwrap().bytes, b"hi");
        assert_eq!(entries[1].chunk.as_ref().unwrap().kind, MessageKind::Barrier);

        let packed = FanOutFrame::pack(MemberId(17), 300, &batch, &entries).unwrap();
        let mut out = Vec::new();
        FanOutFrame { unserved: vec![MemberId(4)], ..packed }.encode(&mut out);
        assert_eq!(out, [&b"b\0\0\0\x4d"[..], &fan_out_body()].concat());
        // The receiver computes the digests, so a part of a batch would break the signature.
        assert_eq!(FanOutFrame::pack(MemberId(17), 300, &batch, &entries[..1]), None);
    }

    #[test]
    fn progress_is_short_unless_it_reports_a_loss() {
        for (lost, length) in [(0..0, 16), (3..4, 53)] {
            let [have, acked] = [300, 298].map(LogOffset::of_message);
            let frame = ControlFrame::Progress(MessageLogId(7), LogProgress { have, acked, lost });
            let mut out = Vec::new();
            frame.encode_short(&mut out);
            assert_eq!(out.len(), length);
            let parsed = ControlStreamFrame::parse(out[0], &out[5..]);
            assert_eq!(parsed, Some(ControlStreamFrame::Chain(frame)));
        }
    }

    /// Every decoded frame survives a round trip.
    #[test]
    fn fuzz() {
        let corpus = [fan_out_body(), b"b\x05hi".to_vec(), [&[0, 3][..], &[1; 16]].concat()];
        Target::new("mesh", 1 << 20).with(corpus).run(5000, |input, _| {
            let mut outs = [Vec::new(), Vec::new(), Vec::new()];
            if let Some(frame) = FanOutFrame::parse(&mut &input[..]) {
                assert_eq!(frame.unpack(MessageLogId(1)).1.len(), frame.messages.len());
                frame.encode(&mut outs[0]);
                assert_eq!(FanOutFrame::parse(&mut &outs[0][5..]), Some(frame));
            }
            if let Some(report) = take_report(&mut &input[..]) {
                put_report(&mut outs[1], &report);
                assert_eq!(take_report(&mut &outs[1][..]), Some(report));
            }
            if let Some(frame) = ControlFrame::parse_short(&mut &input[..]) {
                frame.encode_short(&mut outs[2]);
                assert_eq!(ControlFrame::parse_short(&mut &outs[2][5..]), Some(frame));
            }
            if let Some(datagram) = MeshDatagram::parse(input) {
                assert_eq!(MeshDatagram::parse(&datagram.encode()), Some(datagram));
            }
            outs.iter().any(|out| !out.is_empty())
        });
    }
}
