//! The frames of addressed messages, which travel on a direct link or sealed in the sender's log,
//! as specified in `proto-docs/protocol/delivery.md`.

use bytes::{Buf as _, BufMut as _};

use super::{
    call::{CALL_TAG_BYTES, tag_bytes},
    certificate::{CERTIFICATE_BYTES, MemberCertificate, take_array},
    delivery::{CHUNK_BYTES, ControlFrame, take_counter},
    frames::put_frame,
    mesh::{
        NEIGHBOURS_BYTES_MAX, NeighbourReport, SHORT_PROGRESS_BYTES_MAX, put_report, take_report,
    },
    tree::{TREE_FRAME_BYTES_MAX, TreeFrame},
};
use crate::base::{ids::MemberId, limits::RELIABLE_BYTES_MAX};

const ORDER_BYTES: usize = 36;

/// A sequence number that rises with each message of a process, on any path. It may skip values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageNumber(pub u64);

impl MessageNumber {
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The number of messages in a log, including the internal ordering messages (barriers). A message
/// is identified by the log's length just after it was appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogLength(pub u64);

impl LogLength {
    pub const ZERO: Self = Self(0);
    pub const MAX: Self = Self(u64::MAX);
}

/// Where an addressed message stands among its sender's other messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageOrder {
    pub number: MessageNumber,
    /// The length of the sender's log after the last broadcast before this message.
    pub follows: LogLength,
    /// Beyond this length, the log may have broadcasts that were sent after this message.
    pub precedes: LogLength,
    /// The recipient must first process this many messages of the log, because they may include
    /// earlier messages to the same recipient.
    pub after: LogLength,
    /// Milliseconds since the last log message that `after` covers was sent.
    pub after_age: u32,
}

impl MessageOrder {
    fn put(self, out: &mut Vec<u8>) {
        out.put_u64(self.number.0);
        out.put_u64(self.follows.0);
        out.put_u64(self.precedes.0);
        out.put_u64(self.after.0);
        out.put_u32(self.after_age);
    }

    fn take(body: &mut &[u8]) -> Option<Self> {
        let number = MessageNumber(take_counter(body)?);
        let mut length = || take_counter(body).map(LogLength);
        let (follows, precedes, after) = (length()?, length()?, length()?);
        Some(Self { number, follows, precedes, after, after_age: body.try_get_u32().ok()? })
    }
}

/// A piece of a message on the direct stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectFrame<B = Vec<u8>> {
    /// In the first piece: the message's order, its length, and whether it belongs to a call.
    pub start: Option<(MessageOrder, usize, bool)>,
    pub bytes: B,
}

impl<B: AsRef<[u8]>> DirectFrame<B> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let kind = self.start.map_or(b'+', |(.., is_call)| if is_call { b'R' } else { b'M' });
        put_frame(out, kind, |out| {
            if let Some((order, length, _)) = self.start {
                order.put(out);
                out.put_u32(length as u32);
            }
            out.put_slice(self.bytes.as_ref());
        });
    }
}

impl DirectFrame {
    pub fn length_max(kind: u8) -> Option<usize> {
        match kind {
            b'M' | b'R' => Some(ORDER_BYTES + 4 + CHUNK_BYTES),
            b'+' => Some(CHUNK_BYTES),
            _ => None,
        }
    }

    pub fn parse(kind: u8, mut body: &[u8]) -> Option<Self> {
        let mut start = None;
        if kind != b'+' {
            let (order, length) =
                (MessageOrder::take(&mut body)?, body.try_get_u32().ok()? as usize);
            let longest = RELIABLE_BYTES_MAX + tag_bytes(kind == b'R');
            (body.len()..=longest).contains(&length).then_some(())?;
            start = Some((order, length, kind == b'R'));
        }
        Some(Self { start, bytes: body.to_vec() })
    }
}

/// Acknowledges that all messages below `next` are delivered or lost. `lost` counts the losses
/// since the previous acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectAck {
    pub next: MessageNumber,
    pub lost: u64,
}

/// A frame of the control stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlStreamFrame {
    Chain(ControlFrame),
    /// The certificate of the node that sends this frame.
    Hello(MemberCertificate),
    /// The writer reads the messages of calls.
    Calls,
    Ack(DirectAck),
    /// The writer's uptime in milliseconds.
    Clock(u64),
    Neighbours(NeighbourReport),
    Tree(TreeFrame),
}

impl ControlStreamFrame {
    pub fn length_max(kind: u8) -> Option<usize> {
        match kind {
            b'i' => Some(CERTIFICATE_BYTES),
            b'C' => Some(0),
            b't' => Some(8),
            b'q' => Some(16),
            b'a' => Some(SHORT_PROGRESS_BYTES_MAX),
            b'n' => Some(NEIGHBOURS_BYTES_MAX),
            b'y' | b'm' | b'g' | b'x' | b'h' => Some(TREE_FRAME_BYTES_MAX),
            _ => ControlFrame::length_max(kind),
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Chain(frame) => frame.encode(out),
            Self::Tree(frame) => frame.encode(out),
            Self::Calls => put_frame(out, b'C', |_| {}),
            Self::Clock(uptime) => put_frame(out, b't', |out| out.put_u64(*uptime)),
            Self::Neighbours(report) => put_frame(out, b'n', |out| put_report(out, report)),
            Self::Hello(certificate) => put_frame(out, b'i', |out| certificate.encode(out)),
            Self::Ack(DirectAck { next, lost }) => put_frame(out, b'q', |out| {
                out.put_u64(next.0);
                out.put_u64(*lost);
            }),
        }
    }

    pub fn parse(kind: u8, mut body: &[u8]) -> Option<Self> {
        let body = &mut body;
        match kind {
            b'i' => MemberCertificate::take(body).map(Self::Hello),
            b'q' => Some(Self::Ack(DirectAck {
                next: MessageNumber(take_counter(body)?),
                lost: take_counter(body)?,
            })),
            b'C' => Some(Self::Calls),
            b't' => take_counter(body).map(Self::Clock),
            b'a' => ControlFrame::parse_short(body).map(Self::Chain),
            b'n' => take_report(body).map(Self::Neighbours),
            b'y' | b'm' | b'g' | b'x' | b'h' => TreeFrame::parse(kind, body).map(Self::Tree),
            _ => ControlFrame::parse(kind, body).map(Self::Chain),
        }
    }
}

/// The most recipients in a barrier, which then fills one chunk. A barrier is a log entry that
/// tells recipients to wait for addressed messages on another path.
pub const BARRIER_ADDRESSEES_MAX: usize = CHUNK_BYTES / 16;

/// Encodes a barrier: a log entry that tells each listed member to wait for the addressed message
/// with the given number, before it processes the rest of the log.
pub fn encode_barrier(named: &[(MemberId, MessageNumber)]) -> Vec<u8> {
    named
        .iter()
        .flat_map(|(member, number)| [member.0, number.0])
        .flat_map(u64::to_be_bytes)
        .collect()
}

/// Encodes the notice that an addressed message will never arrive. It has a barrier's message kind.
pub fn encode_withdrawal(member: MemberId, number: MessageNumber) -> Vec<u8> {
    [encode_barrier(&[(member, number)]), vec![0]].concat()
}

/// Returns whether a message of kind `Barrier` is a withdrawal: the notice that an addressed
/// message will never arrive. A withdrawal is marked by an extra byte.
pub fn is_withdrawal(barrier: &[u8]) -> bool {
    barrier.len() == 17
}

/// Returns the number of the addressed message that a barrier tells `member` to wait for, or that
/// it withdraws.
pub fn number_in_barrier(barrier: &[u8], member: MemberId) -> Option<MessageNumber> {
    let mut pairs = barrier.as_chunks::<16>().0.iter();
    let mut number = pairs.find_map(|pair| pair.strip_prefix(&member.0.to_be_bytes()))?;
    take_counter(&mut number).map(MessageNumber)
}

/// The overhead of an envelope, which is the encrypted form of an addressed message.
pub const ENVELOPE_BYTES: usize = ENVELOPE_HEAD_BYTES + SEALED_HEADER_BYTES + 16;
pub const ENVELOPE_HEAD_BYTES: usize = 1 + CERTIFICATE_BYTES + 32 + 8;
pub const SEALED_HEADER_BYTES: usize = ORDER_BYTES + 8;

/// The first byte of an encrypted message (an envelope) that continues in the log's next message.
const SPLIT: u8 = 1;

/// The bit in that byte which says that the envelope is sealed for a call.
pub const CALL_ENVELOPE: u8 = 2;

/// The unencrypted start of an envelope, which is an addressed message that is encrypted for its
/// recipient. The ciphertext of a [`SealedHeader`] and the message follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvelopeHead {
    pub sender: MemberCertificate,
    /// HPKE's encapsulated key.
    pub encapsulated: [u8; 32],
    /// The nonce, which counts the envelopes with that key.
    pub counter: u64,
}

impl EnvelopeHead {
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(0);
        self.sender.encode(out);
        out.put_slice(&self.encapsulated);
        out.put_u64(self.counter);
    }

    pub fn parse(envelope: &[u8]) -> Option<Self> {
        let body = &mut envelope.get(1..)?;
        let (sender, encapsulated) = (MemberCertificate::take(body)?, take_array(body)?);
        Some(Self { sender, encapsulated, counter: body.try_get_u64().ok()? })
    }
}

/// Returns a probe, which tests whether the chain reaches a recipient. It is the start of an
/// encrypted message (an envelope) that is never continued, so its recipient sends a receipt, and
/// delivers nothing. The log's next message must not be an envelope.
pub fn encode_probe() -> Vec<u8> {
    let mut probe = vec![0; ENVELOPE_BYTES];
    probe[0] = SPLIT;
    probe
}

/// If an encrypted message is too long for one message of a log, removes its first `ENVELOPE_BYTES`
/// and any tag's length, and returns them, marked as continued. Otherwise returns `None`.
pub fn split_envelope(envelope: &mut Vec<u8>) -> Option<Vec<u8>> {
    (envelope.len() > RELIABLE_BYTES_MAX).then(|| {
        let length = ENVELOPE_BYTES + tag_bytes(is_call_envelope(envelope));
        envelope[0] |= SPLIT;
        envelope.drain(..length).collect()
    })
}

pub fn is_envelope_start(message: &[u8]) -> bool {
    message.len() == ENVELOPE_BYTES && message[0] == SPLIT
        || message.len() == ENVELOPE_BYTES + CALL_TAG_BYTES && message[0] == SPLIT | CALL_ENVELOPE
}

pub fn is_call_envelope(envelope: &[u8]) -> bool {
    envelope.first().is_some_and(|flags| flags & CALL_ENVELOPE != 0)
}

/// The metadata that is encrypted together with an envelope's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealedHeader {
    pub order: MessageOrder,
    /// An upper bound on the service's log time at which the message was sealed.
    pub time: u64,
}

impl SealedHeader {
    pub fn encode(self, out: &mut Vec<u8>) {
        self.order.put(out);
        out.put_u64(self.time);
    }

    pub fn parse(mut plaintext: &[u8]) -> Option<Self> {
        let order = MessageOrder::take(&mut plaintext)?;
        Some(Self { order, time: plaintext.try_get_u64().ok()? })
    }
}
