//! Signs own entries just before they are first sent, so that all that have gathered by then share
//! one signature.

use super::{Multicast, ProvenEntry};
use crate::{
    client::core::trust::Keyring,
    wire::signed::{BATCH_CHUNKS_MAX, chunk_digest},
};

impl Multicast {
    /// Signs the next batch. Returns its entries, or `None` if there is nothing to sign.
    pub(crate) fn sign_next_batch(
        &mut self,
        keyring: &Keyring,
    ) -> Option<impl Iterator<Item = ProvenEntry>> {
        let log = self.logs.get_mut(&self.own).filter(|_| keyring.own().is_some())?;
        let first = log.index_of(self.signed_until);
        let batch = first..log.entries.len().min(first + BATCH_CHUNKS_MAX);
        let span = log.entries.get(first)?.span.start..log.entries[batch.end - 1].span.end;
        let entries = log.entries.range(batch.clone());
        let digests =
            entries.filter_map(|it| Some(chunk_digest(it.span.start, it.chunk.as_ref()?)));
        self.signed_until = span.end;
        let proof = keyring.sign_batch(span, digests.collect(), self.millis);
        for entry in log.entries.range_mut(batch.clone()).filter(|it| it.chunk.is_some()) {
            entry.proof.clone_from(&proof);
        }
        let entries = self.logs[&self.own].entries.range(batch);
        Some(entries.map(|entry| self.frame_of(self.own, entry.clone())))
    }
}
