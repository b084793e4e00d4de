//! Signs a log's chunks in batches, and passes certificates and signatures over a link ahead of the
//! chunks that they cover.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use super::{super::clock::LocalTime, Keyring};
use crate::{
    base::ids::MemberId,
    wire::{
        certificate::MemberCertificate,
        multicast::{EntryFrame, LogOffset, MessageLogId},
        signed::{ChunkDigest, EntryStreamFrame, SignedBatch, chunk_digest},
    },
};

/// Both ends of a link forget all logs when one more than this is introduced.
const LOGS_MAX: usize = 1024;

/// A valid signature, and its signer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BatchProof {
    pub(crate) signer: Arc<MemberCertificate>,
    pub(crate) batch: SignedBatch,
}

impl Keyring {
    /// Signs chunks of the own log, if this node has a certificate.
    pub(crate) fn sign_batch(
        &self,
        span: Range<LogOffset>,
        digests: Vec<ChunkDigest>,
        now: LocalTime,
    ) -> Option<Arc<BatchProof>> {
        let signer = Arc::clone(self.own.as_ref()?);
        let time = self.clock.latest(now);
        let log = signer.log;
        let mut batch = SignedBatch { log, span, time, digests, signature: [0; 64] };
        batch.signature = self.keys.sign(&batch.signed_bytes(&self.chain, signer.member));
        Some(Arc::new(BatchProof { signer, batch }))
    }
}

fn introduce<T>(logs: &mut BTreeMap<MessageLogId, T>, log: MessageLogId, state: T) {
    if logs.len() >= LOGS_MAX && !logs.contains_key(&log) {
        logs.clear();
    }
    logs.insert(log, state);
}

/// The last proof of each log that a link has been sent.
#[derive(Debug, Default)]
pub(crate) struct ProofWriter(BTreeMap<MessageLogId, Arc<BatchProof>>);

impl ProofWriter {
    /// Appends what the peer lacks to verify a chunk.
    pub(crate) fn write(&mut self, proof: &Arc<BatchProof>, out: &mut Vec<u8>) {
        let sent = self.0.get(&proof.batch.log);
        if sent.is_some_and(|sent| Arc::ptr_eq(sent, proof)) {
            return;
        }
        if sent.is_none_or(|sent| sent.signer != proof.signer) {
            EntryStreamFrame::Certificate((*proof.signer).clone()).encode(out);
        }
        proof.batch.encode(out);
        introduce(&mut self.0, proof.batch.log, Arc::clone(proof));
    }
}

/// What a link has been told about a log.
#[derive(Debug, Default)]
struct LogProofs {
    /// `None` if this node does not know the issuer. The log then counts as unsigned.
    signer: Option<Arc<MemberCertificate>>,
    /// The span of the last batch, and its proof unless the signature is wrong.
    batch: Option<(Range<LogOffset>, Option<Arc<BatchProof>>)>,
}

/// An entry that is either unsigned or authentic.
#[derive(Debug)]
pub(crate) struct CheckedFrame {
    pub(crate) frame: EntryFrame,
    pub(crate) proof: Option<Arc<BatchProof>>,
    /// Set if it has taken a shortcut: the members that have been sent it too.
    pub(crate) served: Option<Vec<MemberId>>,
}

/// Verifies the entries that arrive on a link.
#[derive(Debug, Default)]
pub(crate) struct ProofReader(BTreeMap<MessageLogId, LogProofs>);

impl ProofReader {
    /// Takes a frame, and returns it if it is an entry that its signature does not contradict.
    pub(crate) fn read(
        &mut self,
        frame: EntryStreamFrame,
        keyring: &mut Keyring,
    ) -> Option<CheckedFrame> {
        let (mut frame, served) = match frame {
            EntryStreamFrame::Entry(frame) => (frame, None),
            EntryStreamFrame::Early(frame, served) => (frame, Some(served)),
            EntryStreamFrame::Clock(_) => return None,
            EntryStreamFrame::Certificate(certificate) => {
                let log = certificate.log;
                let proofs = LogProofs { signer: keyring.accept(certificate), batch: None };
                introduce(&mut self.0, log, proofs);
                return None;
            }
            EntryStreamFrame::Batch(batch) => {
                let proofs = self.0.get_mut(&batch.log)?;
                let signer = proofs.signer.clone()?;
                let span = batch.span.clone();
                let signed = batch.signed_bytes(&keyring.chain, signer.member);
                let is_valid = keyring.verify(&signer, &signed, &batch.signature);
                proofs.batch =
                    Some((span, is_valid.then(|| Arc::new(BatchProof { signer, batch }))));
                return None;
            }
        };
        let position = frame.span.start;
        let batch = self.0.get(&frame.log).and_then(|proofs| proofs.batch.as_ref());
        let batch = batch.filter(|(span, _)| span.contains(&position));
        let chunk = frame.chunk.as_ref().filter(|chunk| !chunk.is_received);
        let (Some((_, proof)), Some(chunk)) = (batch, chunk) else {
            return Some(CheckedFrame { frame, proof: None, served });
        };
        let proof = proof.as_ref()?;
        if !proof.batch.digests.contains(&chunk_digest(position, chunk)) {
            keyring.reject(proof.signer.member, "digest");
            return None;
        }
        frame.sender = Some(proof.signer.member);
        Some(CheckedFrame { frame, proof: Some(Arc::clone(proof)), served })
    }
}
