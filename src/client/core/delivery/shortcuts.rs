//! Floods small, signed entries over the shortcuts. Each node passes one on when it first sees it.

use std::sync::Arc;

use super::Courier;
use crate::{
    base::ids::MemberId,
    client::core::{channel::LinkId, trust::BatchProof},
    wire::{multicast::EntryFrame, signed::EntryStreamFrame},
};

/// The longest message that takes shortcuts.
const MESSAGE_BYTES_MAX: usize = 4096;

/// An entry that has been held for more milliseconds is part of a backlog, and in no hurry.
const AGE_MAX: u32 = 2000;

fn is_urgent(frame: &EntryFrame) -> bool {
    let is_small = frame.chunk.as_ref().is_some_and(|chunk| chunk.length <= MESSAGE_BYTES_MAX);
    is_small && frame.age <= AGE_MAX && !frame.is_fetched
}

impl Courier {
    /// Signs the own entries that are new, and floods them.
    pub(super) fn sign_and_flood(&mut self) {
        let has_shortcuts = self.peers.has_shortcuts();
        loop {
            let Some(entries) = self.multicast.sign_next_batch(&self.keyring) else { return };
            let urgent =
                entries.take_while(|_| has_shortcuts).filter(|(frame, _)| is_urgent(frame));
            for (frame, proof) in Vec::from_iter(urgent) {
                proof.iter().for_each(|proof| self.flood(&frame, proof, Vec::new(), true));
            }
        }
    }

    /// Floods an entry that the chain has brought, unless a shortcut was faster.
    pub(super) fn flood_from_chain(&mut self, frame: &EntryFrame, proof: &Arc<BatchProof>) {
        if is_urgent(frame) && self.peers.has_shortcuts() && self.multicast.is_news(frame) {
            self.flood(frame, proof, vec![proof.signer.member], true);
        }
    }

    /// Takes a verified entry from a shortcut.
    pub(super) fn handle_early(
        &mut self,
        id: LinkId,
        frame: &EntryFrame,
        proof: &Arc<BatchProof>,
        mut served: Vec<MemberId>,
    ) {
        if is_urgent(frame)
            && self.keyring.is_fresh(proof.batch.time)
            && self.multicast.handle_early(frame, proof)
        {
            let source = self.peers.get(id).and_then(|peer| peer.member());
            served.extend(source.into_iter().chain([proof.signer.member]));
            self.flood(frame, proof, served, false);
        }
    }

    fn flood(
        &mut self,
        frame: &EntryFrame,
        proof: &Arc<BatchProof>,
        mut served: Vec<MemberId>,
        is_on_chain: bool,
    ) {
        let now = self.now();
        let chosen = self.peers.choose_shortcuts(&mut served, is_on_chain, now);
        if chosen.is_empty() {
            return;
        }
        let frame = EntryStreamFrame::Early(frame.clone(), served);
        for id in chosen {
            let Some(peer) = self.peers.get_mut(id) else { continue };
            let before = peer.early.len();
            peer.writer.write(proof, &mut peer.early);
            frame.encode(&mut peer.early);
            peer.count_early(peer.early.len() - before);
        }
    }
}
