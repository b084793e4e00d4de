//! The plaintext of a *parcel*: consecutive messages of one log, which travel sealed through the
//! service until their recipient has a link. `proto-docs/protocol/delivery.md` specifies it.

use bytes::{Buf as _, BufMut as _};

use super::{
    certificate::{Signature, take_array},
    delivery::{
        LogOffset, MessageChunk, MessageKind, MessageLogId, put_addressee, take_addressee,
        take_counter,
    },
    direct::ENVELOPE_BYTES,
    signed::{BATCH_CHUNKS_MAX, ChunkDigest, SignedBatch, chunk_digest},
};
use crate::base::limits::PARCEL_CHARACTERS_MAX;

const HEADER_BYTES: usize = 64 + 3 * 8 + 4;

/// What a message takes in a parcel besides its payload.
pub const MESSAGE_OVERHEAD_BYTES: usize = 14;

/// The room for messages, with their overhead, in a parcel that is sealed and in base64.
pub const MESSAGES_BYTES_MAX: usize = PARCEL_CHARACTERS_MAX / 4 * 3 - ENVELOPE_BYTES - HEADER_BYTES;

/// Whole messages of their sender's log, under the signature of one batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parcel {
    pub signature: Signature,
    /// The batch's timestamp.
    pub signed_at: u64,
    /// The sender's best guess of the service's time, which shows how long the parcel has taken.
    pub sent_at: u64,
    /// The number of the first message in the log.
    pub first: u64,
    /// The age in milliseconds of the newest message before `first`.
    pub earlier_age: u32,
    /// Each message's age in milliseconds, and its only chunk.
    pub messages: Vec<(u32, MessageChunk)>,
}

impl Parcel {
    /// Returns the positions in the log from the first message on.
    pub fn positions(&self) -> impl Iterator<Item = LogOffset> + use<> {
        (self.first..).map(LogOffset::of_message)
    }

    fn digests(&self) -> Vec<ChunkDigest> {
        let chunks = self.positions().zip(&self.messages);
        chunks.map(|(position, (_, chunk))| chunk_digest(position, chunk)).collect()
    }

    /// Returns the batch that the signature covers.
    pub fn batch(&self, log: MessageLogId) -> SignedBatch {
        let [start, end] =
            [0, self.messages.len() as u64].map(|count| LogOffset::of_message(self.first + count));
        let (time, signature) = (self.signed_at, self.signature);
        SignedBatch { log, span: start..end, time, digests: self.digests(), signature }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.signature.to_vec();
        out.put_u64(self.signed_at);
        out.put_u64(self.sent_at);
        LogOffset::of_message(self.first).put(&mut out);
        out.put_u32(self.earlier_age);
        for (age, chunk) in &self.messages {
            out.put_u32(*age);
            put_addressee(&mut out, chunk.to, chunk.kind);
            out.put_u16(chunk.length as u16);
            out.put_slice(&chunk.bytes);
        }
        out
    }

    pub fn parse(mut body: &[u8]) -> Option<Self> {
        let body = &mut body;
        let (signature, signed_at) = (take_array(body)?, take_counter(body)?);
        let sent_at = take_counter(body)?;
        // The positions of all messages must be valid in the frames that forward them.
        let start = LogOffset::take(body).filter(|it| it.chunk() == 0 && it.message() < 1 << 48)?;
        let earlier_age = body.try_get_u32().ok()?;
        if body.is_empty() || body.len() > MESSAGES_BYTES_MAX {
            return None;
        }
        let mut messages = Vec::new();
        while !body.is_empty() {
            let (age, (to, kind)) = (body.try_get_u32().ok()?, take_addressee(body)?);
            let length = usize::from(body.try_get_u16().ok()?);
            if kind == MessageKind::Signed || messages.len() == BATCH_CHUNKS_MAX {
                return None;
            }
            let bytes = body.split_off(..length)?.into();
            messages.push((age, MessageChunk { to, kind, length, bytes, ..Default::default() }));
        }
        Some(Self { signature, signed_at, sent_at, first: start.message(), earlier_age, messages })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::Target;

    fn parcel(count: usize, length: usize) -> Parcel {
        let chunk = MessageChunk { length, bytes: vec![b'x'; length].into(), ..Default::default() };
        let messages = vec![(5, chunk); count];
        Parcel { signature: [7; 64], signed_at: 1, sent_at: 2, first: 3, earlier_age: 4, messages }
    }

    #[test]
    fn a_parcel_has_the_specified_bytes() {
        let fields = b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\x0c\0\0\0\0\x04";
        let message = b"\0\0\0\x05\xff\xff\xff\xff\xff\xff\xff\xff\0\x02xx";
        assert_eq!(parcel(1, 2).encode(), [&[7; 64][..], fields, message].concat());
    }

    #[test]
    fn a_parcel_has_one_batch_and_a_bounded_size() {
        let longest = MESSAGES_BYTES_MAX - MESSAGE_OVERHEAD_BYTES;
        let is_valid = |count, length| Parcel::parse(&parcel(count, length).encode()).is_some();
        assert!(is_valid(1, longest) && is_valid(BATCH_CHUNKS_MAX, 0));
        assert!(!is_valid(1, longest + 1) && !is_valid(BATCH_CHUNKS_MAX + 1, 0) && !is_valid(0, 0));
    }

    #[test]
    fn fuzz_parcels() {
        let valid = [parcel(1, 2).encode(), parcel(3, 40).encode()];
        Target::new("parcel", 1 << 20).with(valid).run(3000, |input, _| {
            Parcel::parse(input).is_some_and(|parcel| {
                assert_eq!(parcel.encode(), input);
                !parcel.batch(MessageLogId(1)).span.is_empty()
            })
        });
    }
}
