//! Signs a log's chunks in batches, and passes certificates and signatures over a link ahead of the
//! chunks that they cover.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use super::{super::clock::LocalTime, Keyring};
use crate::{
    base::ids::MemberId,
    client::core::bound::TableBound,
    wire::{
        certificate::MemberCertificate,
        delivery::{EntryFrame, LogOffset, MessageLogId},
        entry_stream::EntryStreamFrame,
        signed::{ChunkDigest, SignedBatch, chunk_digest},
    },
};

/// The most logs for which a link keeps signature state. When one more is introduced, both ends
/// clear their tables, so they stay in agreement without an extra frame.
const LOGS_MAX: TableBound = TableBound::new(1024, 3);

/// A signature over a batch of chunks, with the certificate of its signer. Either this node has
/// verified the signature, or the signer itself has sent the batch over an authenticated link.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BatchProof {
    pub(crate) signer: Arc<MemberCertificate>,
    pub(crate) batch: SignedBatch,
    /// Whether the batch has come straight from its signer, so that it is no replay.
    is_direct: bool,
    /// Whether the timestamp is from before this process started.
    pub(crate) predates_start: bool,
}

impl BatchProof {
    /// Returns whether a forwarder may be replaying a batch from before this process started.
    pub(crate) fn may_be_replayed(&self) -> bool {
        self.predates_start && !self.is_direct
    }
}

impl Keyring {
    /// Signs the digests of a range of this node's log. Returns `None` without a certificate.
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
        Some(self.prove(signer, batch, true))
    }

    /// Makes the proof of a batch that the caller has verified.
    pub(crate) fn prove(
        &self,
        signer: Arc<MemberCertificate>,
        batch: SignedBatch,
        is_direct: bool,
    ) -> Arc<BatchProof> {
        let predates_start = self.predates_start(batch.time);
        Arc::new(BatchProof { signer, batch, is_direct, predates_start })
    }
}

fn introduce<T>(logs: &mut BTreeMap<MessageLogId, T>, log: MessageLogId, state: T) {
    if logs.len() >= LOGS_MAX.get() && !logs.contains_key(&log) {
        logs.clear();
    }
    logs.insert(log, state);
}

/// Remembers the signature that was last sent on a link for each log, so that the chunks of one
/// batch need only one copy of it.
#[derive(Debug, Default)]
pub(crate) struct ProofWriter(BTreeMap<MessageLogId, Arc<BatchProof>>);

impl ProofWriter {
    /// Appends the certificate and the signature that the peer needs to verify a chunk, unless it
    /// has been sent them already.
    pub(crate) fn write(&mut self, proof: &Arc<BatchProof>, out: &mut Vec<u8>) {
        if self.0.get(&proof.batch.log).is_none_or(|sent| !Arc::ptr_eq(sent, proof)) {
            self.write_certificate(proof, out);
            proof.batch.encode(out);
        }
    }

    /// Like [`Self::write`], for a chunk whose own frame has the signature.
    pub(crate) fn write_certificate(&mut self, proof: &Arc<BatchProof>, out: &mut Vec<u8>) {
        if self.0.get(&proof.batch.log).is_none_or(|sent| sent.signer != proof.signer) {
            EntryStreamFrame::Certificate((*proof.signer).clone()).encode(out);
        }
        introduce(&mut self.0, proof.batch.log, Arc::clone(proof));
    }
}

/// The certificate and the latest signature that a link's peer has sent for one log.
#[derive(Debug, Default)]
struct LogProofs {
    /// The certificate of the log's sender. `None` if no issuer that this node knows has signed it,
    /// in which case the log's entries count as unsigned.
    signer: Option<Arc<MemberCertificate>>,
    /// The range of the log that the latest batch covers, and its proof. The proof is `None` if the
    /// signature was wrong, and chunks in that range are then dropped.
    batch: Option<(Range<LogOffset>, Option<Arc<BatchProof>>)>,
}

/// An entry that has passed verification: it either matches its signature or has none.
#[derive(Debug)]
pub(crate) struct CheckedFrame {
    pub(crate) frame: EntryFrame,
    pub(crate) proof: Option<Arc<BatchProof>>,
    /// `Some` if the entry was sent ahead of the chain. It lists the members that have been sent
    /// the entry too, so that this node need not forward it to them.
    pub(crate) served: Option<Vec<MemberId>>,
}

/// Verifies the entries that arrive on a link.
#[derive(Debug, Default)]
pub(crate) struct ProofReader(BTreeMap<MessageLogId, LogProofs>);

impl ProofReader {
    /// Takes a frame of the entry stream. Certificates and signatures are stored for the entries
    /// that follow. An entry is returned, unless it contradicts its signature.
    ///
    /// `peer` is the certificate of the link's other end. The link has authenticated that member,
    /// so its own entries need neither their signature nor their digests checked. They keep the
    /// signature for the members to which they are forwarded, and those members check it.
    pub(crate) fn read(
        &mut self,
        frame: EntryStreamFrame,
        peer: Option<&MemberCertificate>,
        keyring: &mut Keyring,
    ) -> Option<CheckedFrame> {
        let is_peer = |signer: &MemberCertificate| peer == Some(signer);
        let (mut frame, served) = match frame {
            EntryStreamFrame::Entry(frame) => (frame, None),
            EntryStreamFrame::Early(frame, served) => (frame, Some(served)),
            EntryStreamFrame::Clock(_) | EntryStreamFrame::FanOut(_) => return None,
            EntryStreamFrame::Short { log, is_early, frame } => {
                let (batch, mut entries) = frame.unpack(log);
                self.read(EntryStreamFrame::Batch(batch), peer, keyring);
                (entries.pop()?, is_early.then(Vec::new))
            }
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
                let is_direct = is_peer(&signer);
                let is_valid = is_direct || {
                    let signed = batch.signed_bytes(&keyring.chain, signer.member);
                    keyring.verify(&signer, &signed, &batch.signature)
                };
                proofs.batch =
                    Some((span, is_valid.then(|| keyring.prove(signer, batch, is_direct))));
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
        if !is_peer(&proof.signer) && !proof.batch.digests.contains(&chunk_digest(position, chunk))
        {
            keyring.reject(proof.signer.member, "digest");
            return None;
        }
        frame.sender = Some(proof.signer.member);
        Some(CheckedFrame { frame, proof: Some(Arc::clone(proof)), served })
    }
}
