//! The frames that sign a log's entries and carry them over shortcuts, as specified in
//! `proto-docs/protocol/delivery.md`.

use std::ops::Range;

use bytes::{Buf as _, BufMut as _};
use ring::digest::{Context, SHA256};

use super::{
    certificate::{Signature, signing_context, take_array},
    delivery::{LogOffset, MessageChunk, MessageLogId, put_addressee},
    frames::put_frame,
};
use crate::base::ids::MemberId;

/// The most chunks under one signature.
pub const BATCH_CHUNKS_MAX: usize = 64;

/// The most members that a frame on a shortcut lists as having been sent a copy.
pub(crate) const SERVED_MAX: usize = 16;

/// The BLAKE3 hash of a chunk.
pub type ChunkDigest = [u8; 32];

/// Returns the digest of a chunk's position, payload and the fields that forwarders do not change.
pub fn chunk_digest(position: LogOffset, chunk: &MessageChunk) -> ChunkDigest {
    let mut header = Vec::with_capacity(20);
    position.put(&mut header);
    put_addressee(&mut header, chunk.to, chunk.kind);
    header.put_u32(chunk.length as u32);
    blake3::Hasher::new().update(&header).update(&chunk.bytes).finalize().into()
}

pub fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// A sender's signature over the digests of consecutive chunks. The batch is sent before the
/// chunks, so each chunk can be verified as it arrives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedBatch {
    pub log: MessageLogId,
    pub span: Range<LogOffset>,
    /// An upper bound on the service's log time at which the batch was signed.
    pub time: u64,
    pub digests: Vec<ChunkDigest>,
    pub signature: Signature,
}

impl SignedBatch {
    pub fn signed_bytes(&self, chain: &str, sender: MemberId) -> Vec<u8> {
        let mut out = signing_context("batch", chain);
        out.put_u64(sender.0);
        self.encode_fields(&mut out);
        out
    }

    fn encode_fields(&self, out: &mut Vec<u8>) {
        out.put_u64(self.log.0);
        self.span.start.put(out);
        self.span.end.put(out);
        out.put_u64(self.time);
        out.put_slice(self.digests.as_flattened());
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_frame(out, b'g', |out| {
            out.put_slice(&self.signature);
            self.encode_fields(out);
        });
    }

    pub(super) fn parse(body: &mut &[u8]) -> Option<Self> {
        let (signature, log) = (take_array(body)?, MessageLogId(body.try_get_u64().ok()?));
        let (span, time) =
            (LogOffset::take(body)?..LogOffset::take(body)?, body.try_get_u64().ok()?);
        let (digests, []) = body.as_chunks() else { return None };
        Some(Self { log, span, time, digests: digests.to_vec(), signature })
    }
}

pub(super) fn put_served(out: &mut Vec<u8>, served: &[MemberId]) {
    let served = &served[..served.len().min(SERVED_MAX)];
    out.put_u8(served.len() as u8);
    served.iter().for_each(|member| out.put_u64(member.0));
}

pub(super) fn take_served(body: &mut &[u8]) -> Option<Vec<MemberId>> {
    let count = body.try_get_u8().ok().filter(|count| usize::from(*count) <= SERVED_MAX)?;
    (0..count).map(|_| body.try_get_u64().ok().map(MemberId)).collect()
}
