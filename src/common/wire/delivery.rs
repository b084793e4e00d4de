//! The frames of end-to-end delivery, as specified in `proto-docs/protocol/delivery.md`. They use
//! the framing of [`super::frames`].

use std::{ops::Range, sync::Arc};

use bytes::{Buf, BufMut};

use super::frames::put_frame;
use crate::base::{ids::MemberId, limits::RELIABLE_BYTES_MAX};

/// The payload size of a chunk. Only the last chunk of a message may be shorter.
pub const CHUNK_BYTES: usize = 16 * 1024;

/// The low bits of a position, which number the chunks of a message.
const CHUNK_BITS: u32 = (RELIABLE_BYTES_MAX / CHUNK_BYTES).ilog2();

/// Positions and message numbers stay below this, so that arithmetic on them cannot overflow.
const COUNTER_LIMIT: u64 = 1 << 62;

const ENTRY_HEADER_BYTES: usize = 28;
const CHUNK_HEADER_BYTES: usize = 21;
const PROGRESS_BYTES: usize = 48;

/// Stands for no member: an unknown sender, or all addressees.
const NOBODY: u64 = u64::MAX;

/// Special values of the recipient field, which encode a message's kind.
const BARRIER: u64 = NOBODY - 1;
const SIGNED: u64 = NOBODY - 2;
const SEALED: u64 = 1 << 62;

/// No member has this id, and a higher id cannot be addressed.
pub const ADDRESSEE_MAX: MemberId = MemberId(SEALED - 1);

/// Identifies the log of a process's reliable messages. It is a hash of the process's public key
/// and a random nonce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageLogId(pub u64);

/// A place in a log: the number of a message, and of a chunk in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogOffset(u64);

impl LogOffset {
    pub(super) fn put(self, out: &mut Vec<u8>) {
        out.put_u64(self.0);
    }

    pub(super) fn take(body: &mut &[u8]) -> Option<Self> {
        take_counter(body).map(Self)
    }

    pub fn of_message(number: u64) -> Self {
        Self(number << CHUNK_BITS)
    }

    pub fn message(self) -> u64 {
        self.0 >> CHUNK_BITS
    }

    pub fn chunk(self) -> usize {
        (self.0 % (1 << CHUNK_BITS)) as usize
    }

    pub fn next_message(self) -> Self {
        Self::of_message(self.message() + 1)
    }

    /// Returns the numbers of the messages that have a chunk from here up to `end`.
    pub fn messages_until(self, end: Self) -> Range<u64> {
        self.message()..end.message() + u64::from(end.chunk() > 0)
    }

    /// Returns the byte range of the chunk at this position, within a message of `length` bytes.
    pub fn span(self, length: usize) -> Range<usize> {
        let start = self.chunk() * CHUNK_BYTES;
        start..length.min(start + CHUNK_BYTES)
    }

    /// Returns the position after this chunk of a message of `length` bytes.
    pub fn after(self, length: usize) -> Self {
        if self.span(length).end == length { self.next_message() } else { Self(self.0 + 1) }
    }
}

/// The type of a message's payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MessageKind {
    /// The application's bytes.
    #[default]
    Plain,
    /// An envelope that is encrypted for its recipient.
    Sealed,
    /// Only in a log: lists the addressed messages that must be delivered before the rest of the
    /// log.
    Barrier,
    /// Only in a datagram: a broadcast with its signature.
    Signed,
}

/// A piece of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageChunk {
    /// `None` for a broadcast.
    pub to: Option<MemberId>,
    pub kind: MessageKind,
    /// The length of the whole message.
    pub length: usize,
    /// A Lamport timestamp, which orders the large messages of all senders.
    pub stamp: u64,
    /// Whether the recipient already has the chunk, which is then forwarded without its payload.
    pub is_received: bool,
    pub bytes: Arc<[u8]>,
}

/// Why a range of a log (a hole) is sent without its chunks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HoleCause {
    /// The chunks are no longer kept.
    #[default]
    Evicted,
    /// The chunks are older than the receiver wants.
    Omitted,
    /// A fetch asked for the chunks, but reached no node that had them. A later fetch may succeed.
    NotFound,
}

/// A frame of the entry stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryFrame {
    pub log: MessageLogId,
    pub sender: Option<MemberId>,
    pub span: Range<LogOffset>,
    /// The entry's age in milliseconds at the time that the frame was written.
    pub age: u32,
    /// `None` for a hole, which is a range of chunks that are not sent. A hole has the age of its
    /// newest chunk.
    pub chunk: Option<MessageChunk>,
    pub cause: HoleCause,
    /// Whether the frame answers [`ControlFrame::Fetch`], and so does not continue the receiver's
    /// log.
    pub is_fetched: bool,
}

impl EntryFrame {
    pub(crate) fn length_max(kind: u8) -> Option<usize> {
        match kind.to_ascii_lowercase() {
            b'c' => Some(ENTRY_HEADER_BYTES + CHUNK_HEADER_BYTES + CHUNK_BYTES),
            b'h' | b'o' | b'n' => Some(ENTRY_HEADER_BYTES + 8),
            _ => None,
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let kind = match (&self.chunk, self.cause) {
            (Some(_), _) => b'c',
            (None, HoleCause::Evicted) => b'h',
            (None, HoleCause::Omitted) => b'o',
            (None, HoleCause::NotFound) => b'n',
        };
        let kind = if self.is_fetched { kind.to_ascii_uppercase() } else { kind };
        put_frame(out, kind, |out| self.encode_body(out));
    }

    pub(super) fn encode_body(&self, out: &mut Vec<u8>) {
        out.put_u64(self.log.0);
        put_member(out, self.sender);
        out.put_u64(self.span.start.0);
        out.put_u32(self.age);
        let Some(chunk) = &self.chunk else { return out.put_u64(self.span.end.0) };
        put_addressee(out, chunk.to, chunk.kind);
        out.put_u32(chunk.length as u32);
        out.put_u64(chunk.stamp);
        out.put_u8(chunk.is_received.into());
        if !chunk.is_received {
            out.put_slice(&chunk.bytes);
        }
    }

    pub fn parse(kind: u8, mut body: &[u8]) -> Option<Self> {
        let body = &mut body;
        let (log, sender) = (MessageLogId(body.try_get_u64().ok()?), take_member(body)?);
        let (start, age) = (LogOffset(take_counter(body)?), body.try_get_u32().ok()?);
        let (is_fetched, kind) = (kind.is_ascii_uppercase(), kind.to_ascii_lowercase());
        let cause = match kind {
            b'o' => HoleCause::Omitted,
            b'n' => HoleCause::NotFound,
            _ => HoleCause::Evicted,
        };
        let frame = |span, chunk| Self { log, sender, span, age, chunk, cause, is_fetched };
        if kind != b'c' {
            let span = start..LogOffset(take_counter(body)?);
            return (!span.is_empty()).then(|| frame(span, None));
        }
        let ((to, kind), length) = (take_addressee(body)?, body.try_get_u32().ok()? as usize);
        let (stamp, flags) = (take_counter(body)?, body.try_get_u8().ok()?);
        let (is_received, part) = (flags & 1 == 1, start.span(length));
        let is_valid = length <= RELIABLE_BYTES_MAX
            && (!part.is_empty() || start.chunk() == 0)
            && (to.is_some() || !is_received)
            && body.len() == if is_received { 0 } else { part.len() };
        is_valid.then(|| {
            let bytes = Arc::from(*body);
            let chunk = Some(MessageChunk { to, kind, length, stamp, is_received, bytes });
            frame(start..start.after(length), chunk)
        })
    }
}

/// Merges `run` into `kept` if the ranges touch, and otherwise keeps the later range. The resulting
/// end does not depend on the order of the calls.
pub fn add_run(kept: &mut Range<u64>, run: Range<u64>) {
    if run.is_empty() || run.end < kept.start {
        return;
    }
    let is_apart = Range::is_empty(kept) || kept.end < run.start;
    let start = if is_apart { run.start } else { run.start.min(kept.start) };
    *kept = start..run.end.max(kept.end);
}

/// The outcome, on one side of a node, of the messages that a DOUBT frame reported as possibly
/// lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DoubtVerdict {
    /// All present members have processed the messages below this number after all.
    pub confirmed: u64,
    /// The latest range of messages that a recipient has certainly missed.
    pub missed: Range<u64>,
}

/// A node's state of one log, as told to a neighbour.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogProgress {
    /// The node has all entries before this position.
    pub have: LogOffset,
    /// The node and all nodes beyond it have processed all entries before this position.
    pub acked: LogOffset,
    /// The latest range of messages that a recipient has missed, or may have missed.
    pub lost: Range<u64>,
}

/// A frame of the control stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlFrame {
    Progress(MessageLogId, LogProgress),
    /// The addressee has the chunk at this position.
    Receipt(MessageLogId, LogOffset),
    /// Ends the summary of its logs that a node sends when a link starts.
    Synced,
    /// Begins the summary. The node started this many milliseconds before the link, and wants no
    /// older messages.
    Uptime(u64),
    /// Asks for a range of a log again, but for nothing that was over `age` milliseconds old when
    /// the link started.
    Fetch {
        log: MessageLogId,
        span: Range<LogOffset>,
        age: u64,
    },
    /// Qualifies the losses in the next [`Self::Progress`]: the messages below this number may
    /// still arrive.
    Doubt(MessageLogId, u64),
    Verdict(MessageLogId, DoubtVerdict),
    /// Acknowledgements are delayed by a slow reader on this side, which is still making progress.
    Busy,
    /// A node on this side has been absent, and may have missed whole logs that had an entry within
    /// this many milliseconds.
    Absence(u64),
}

impl ControlFrame {
    pub(crate) fn length_max(kind: u8) -> Option<usize> {
        match kind {
            b'p' => Some(PROGRESS_BYTES),
            b'f' | b'v' => Some(32),
            b'r' | b'd' => Some(16),
            b'w' | b'z' => Some(8),
            b's' | b'k' => Some(0),
            _ => None,
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut put = |kind, fields: &[u64]| {
            put_frame(out, kind, |out| fields.iter().for_each(|field| out.put_u64(*field)));
        };
        match self {
            Self::Progress(log, LogProgress { have, acked, lost }) => {
                // The last field is unused.
                put(b'p', &[log.0, have.0, acked.0, lost.start, lost.end, 0]);
            }
            Self::Receipt(log, position) => put(b'r', &[log.0, position.0]),
            Self::Synced => put(b's', &[]),
            Self::Uptime(age) => put(b'w', &[*age]),
            Self::Fetch { log, span, age } => put(b'f', &[log.0, span.start.0, span.end.0, *age]),
            Self::Doubt(log, end) => put(b'd', &[log.0, *end]),
            Self::Verdict(log, DoubtVerdict { confirmed, missed }) => {
                put(b'v', &[log.0, *confirmed, missed.start, missed.end]);
            }
            Self::Busy => put(b'k', &[]),
            Self::Absence(age) => put(b'z', &[*age]),
        }
    }

    pub(crate) fn parse(kind: u8, mut body: &[u8]) -> Option<Self> {
        match kind {
            b's' => return Some(Self::Synced),
            b'k' => return Some(Self::Busy),
            b'z' => return take_counter(&mut body).map(Self::Absence),
            b'w' => return take_counter(&mut body).map(Self::Uptime),
            _ => {}
        }
        let log = MessageLogId(body.try_get_u64().ok()?);
        let mut next = || take_counter(&mut body);
        let first = LogOffset(next()?);
        Some(match kind {
            b'r' => Self::Receipt(log, first),
            b'd' => Self::Doubt(log, first.0),
            b'v' => {
                Self::Verdict(log, DoubtVerdict { confirmed: first.0, missed: next()?..next()? })
            }
            b'f' => Self::Fetch { log, span: first..LogOffset(next()?), age: next()? },
            _ => {
                let acked = LogOffset(next()?);
                Self::Progress(log, LogProgress { have: first, acked, lost: next()?..next()? })
            }
        })
    }
}

fn put_member(out: &mut Vec<u8>, member: Option<MemberId>) {
    out.put_u64(member.map_or(NOBODY, |member| member.0));
}

fn take_member(body: &mut &[u8]) -> Option<Option<MemberId>> {
    body.try_get_u64().ok().map(|id| (id != NOBODY).then_some(MemberId(id)))
}

pub(super) fn put_addressee(out: &mut Vec<u8>, to: Option<MemberId>, kind: MessageKind) {
    out.put_u64(match (to, kind) {
        (_, MessageKind::Barrier) => BARRIER,
        (_, MessageKind::Signed) => SIGNED,
        (None, _) => NOBODY,
        (Some(to), MessageKind::Sealed) => to.0 | SEALED,
        (Some(to), MessageKind::Plain) => to.0,
    });
}

pub(super) fn take_addressee(body: &mut &[u8]) -> Option<(Option<MemberId>, MessageKind)> {
    Some(match body.try_get_u64().ok()? {
        NOBODY => (None, MessageKind::Plain),
        BARRIER => (None, MessageKind::Barrier),
        SIGNED => (None, MessageKind::Signed),
        id if id >> 62 == 1 => (Some(MemberId(id ^ SEALED)), MessageKind::Sealed),
        id => (Some(MemberId(id)), MessageKind::Plain),
    })
}

pub(super) fn take_counter(body: &mut &[u8]) -> Option<u64> {
    body.try_get_u64().ok().filter(|counter| *counter < COUNTER_LIMIT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fuzz::Target, wire::frames::FrameDecoder};

    const CHUNK: &[u8] = b"c\0\0\0\x33\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x11\0\0\0\0\0\0\x04\0\
        \0\0\0\x05\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\x02\0\0\0\0\0\0\0\0\0hi";

    fn entries(stream: &[u8]) -> Option<Vec<EntryFrame>> {
        let (mut decoder, mut frames) = (FrameDecoder::default(), Vec::new());
        decoder.push(stream);
        while let Some((kind, body)) = decoder.next_raw(EntryFrame::length_max).ok()? {
            frames.push(EntryFrame::parse(kind, body)?);
        }
        Some(frames)
    }

    fn controls(stream: &[u8]) -> Option<Vec<ControlFrame>> {
        let (mut decoder, mut frames) = (FrameDecoder::default(), Vec::new());
        decoder.push(stream);
        while let Some((kind, body)) = decoder.next_raw(ControlFrame::length_max).ok()? {
            frames.push(ControlFrame::parse(kind, body)?);
        }
        Some(frames)
    }

    #[test]
    fn a_chunk_has_the_specified_bytes() {
        let bytes = Arc::from(*b"hi");
        let frame = EntryFrame {
            log: MessageLogId(7),
            sender: Some(MemberId(17)),
            span: LogOffset(1024)..LogOffset(2048),
            age: 5,
            chunk: Some(MessageChunk {
                to: None,
                kind: MessageKind::Plain,
                length: 2,
                stamp: 0,
                is_received: false,
                bytes,
            }),
            cause: HoleCause::default(),
            is_fetched: false,
        };
        let mut out = Vec::new();
        frame.encode(&mut out);
        assert_eq!((&out[..], entries(CHUNK)), (CHUNK, Some(vec![frame])));
    }

    #[test]
    fn a_chunk_must_fit_its_message() {
        // The cases are a second chunk of a two-byte message, two wrong lengths, and a broadcast
        // without its payload.
        for (at, byte) in [(28, 1), (44, 3), (41, 2), (53, 1)] {
            let mut stream = CHUNK.to_vec();
            stream[at] = byte;
            assert_eq!(entries(&stream), None, "{at}");
        }
    }

    #[test]
    fn the_position_after_a_last_chunk_starts_the_next_message() {
        let last = LogOffset(1023);
        assert_eq!(last.span(RELIABLE_BYTES_MAX).len(), CHUNK_BYTES);
        assert_eq!(last.after(RELIABLE_BYTES_MAX).message(), 1);
        assert_eq!(LogOffset(0).after(0).message(), 1);
        assert_eq!(last.messages_until(LogOffset(2049)), 0..3);
    }

    /// Every decoded frame survives a round trip.
    #[test]
    fn fuzz() {
        let (log, mut control, mut hole) = (MessageLogId(7), Vec::new(), Vec::new());
        ControlFrame::Progress(log, LogProgress::default()).encode(&mut control);
        ControlFrame::Receipt(log, LogOffset(3)).encode(&mut control);
        let span = LogOffset(1)..LogOffset(9);
        for frame in [
            ControlFrame::Synced,
            ControlFrame::Uptime(5),
            ControlFrame::Fetch { log, span: span.clone(), age: 5 },
            ControlFrame::Doubt(log, 2),
            ControlFrame::Verdict(log, DoubtVerdict { confirmed: 2, missed: 0..1 }),
            ControlFrame::Busy,
            ControlFrame::Absence(7),
        ] {
            frame.encode(&mut control);
        }
        for (cause, is_fetched) in
            [(HoleCause::Evicted, false), (HoleCause::Omitted, false), (HoleCause::NotFound, true)]
        {
            let (span, sender, chunk) = (span.clone(), None, None);
            EntryFrame { log, sender, span, age: 0, chunk, cause, is_fetched }.encode(&mut hole);
        }
        let corpus = [CHUNK.to_vec(), control, hole];
        Target::new("delivery", 1 << 20).with(corpus).run(5000, |input, _| {
            let (mut first, mut second) = (Vec::new(), Vec::new());
            let found = (entries(input).unwrap_or_default(), controls(input).unwrap_or_default());
            found.0.iter().for_each(|frame| frame.encode(&mut first));
            found.1.iter().for_each(|frame| frame.encode(&mut second));
            assert_eq!(entries(&first).zip(controls(&second)), Some(found));
            !first.is_empty() || !second.is_empty()
        });
    }
}
