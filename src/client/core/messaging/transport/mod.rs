//! The state that all end-to-end messages need in order to travel: the logs, the keys and the
//! links. This module verifies and dates the entries that arrive, and *floods* small new entries:
//! it sends them over the shortcuts, so that they arrive sooner than along the chain. In a
//! small room, the [`mesh`] takes the place of flooding.
//!
//! # Invariants
//!
//! A forwarded entry that contradicts its signature never reaches the logs. An entry that the mesh
//! brings straight from its sender is verified by the link. Only signed entries are flooded,
//! and only when this node first sees them, so flooding ends. The chain makes sure that every
//! member gets every entry, so a flooded copy may be dropped at any point without loss.

mod lookup;
mod mesh;
mod peers;

use std::sync::Arc;

use self::{lookup::KeyLookups, mesh::MeshState, peers::PeerStates};
pub(super) use self::{lookup::Keying, mesh::ChainStart, peers::InboundMessage};
use super::{
    clock::{LinkClock, LocalTime},
    logs::ChainLogs,
    timing::{self, TRANSIT_TIME},
    trust::{BatchProof, CheckedFrame, Keyring},
};
use crate::{
    base::ids::MemberId,
    client::core::channel::{FrameChannel, LinkId},
    wire::{entry_stream::EntryStreamFrame, mesh::SMALL_MESSAGE_BYTES_MAX, multicast::EntryFrame},
};

/// Returns whether an entry is worth sending over shortcuts: it must be small and recent. An older
/// entry is part of a backlog, for which lower latency no longer matters.
fn is_urgent(frame: &EntryFrame) -> bool {
    let is_small =
        frame.chunk.as_ref().is_some_and(|chunk| chunk.length <= SMALL_MESSAGE_BYTES_MAX);
    is_small && u128::from(frame.age) <= 2 * TRANSIT_TIME.as_millis() && !frame.is_fetched
}

/// The logs, keys and links that reliable and unreliable messages share.
pub(super) struct MessageTransport {
    pub(super) logs: ChainLogs,
    pub(super) keyring: Keyring,
    pub(super) peers: PeerStates,
    pub(super) lookups: KeyLookups,
    pub(super) mesh: MeshState,
}

impl MessageTransport {
    /// Reads, verifies and dates the entries that have arrived on a link, and passes them to the
    /// logs.
    pub(super) fn receive_entries(&mut self, id: LinkId, channel: &mut dyn FrameChannel) {
        let now = self.now();
        while let Some(peer) = self.peers.get_mut(id)
            && peer.may_be_read(now)
            && let Some(frame) = channel.poll_entry()
        {
            peer.count_read();
            if let EntryStreamFrame::FanOut(frame) = &frame {
                self.handle_fan_out(id, frame);
                continue;
            }
            if let EntryStreamFrame::Clock(uptime) = frame {
                peer.written_at = Some(LinkClock::read(&mut peer.clock, uptime, now));
            }
            let checked = peer.reader.read(frame, peer.certificate.as_deref(), &mut self.keyring);
            let Some(CheckedFrame { mut frame, proof, served }) = checked else { continue };
            // The age counts from when the peer wrote the frame, not from now. Otherwise a node
            // that reads it after a pause would pass an old message to a newcomer as new. If the
            // signed timestamp proves an earlier date, that date is used.
            let date = peer.written_at.unwrap_or(now).minus_millis(frame.age);
            let signed = proof.as_ref().and_then(|it| self.keyring.proven_date(it.batch.time));
            frame.age = self.logs.age_of(signed.map_or(date, |signed| signed.min(date)));
            match (proof, served, id) {
                (Some(proof), Some(mut served), _) => {
                    // A shortcut's copy is ignored if it may be a replay, or if its date is
                    // unreliable after a pause. Nothing is lost, because the chain brings the entry
                    // too.
                    let is_fresh = self.keyring.is_fresh(proof.batch.time)
                        && !peer.may_misdate(self.logs.resumed_at(), now);
                    if is_fresh && is_urgent(&frame) && self.logs.handle_early(&frame, &proof, None)
                    {
                        served.extend(peer.member().into_iter().chain([proof.signer.member]));
                        self.flood(&frame, &proof, served, false);
                    }
                }
                (proof, None, LinkId::Neighbour(part)) => {
                    let may_flood = is_urgent(&frame)
                        && self.peers.has_shortcuts()
                        && !self.is_mesh_peer(frame.log);
                    if let Some(it) =
                        proof.as_ref().filter(|_| may_flood && self.logs.is_news(&frame))
                    {
                        self.flood(&frame, it, vec![it.signer.member], true);
                    }
                    self.logs.handle_entry(part, (frame, proof));
                }
                (None, Some(_), _) | (_, None, LinkId::Member(_)) => {}
            }
        }
    }

    pub(super) fn now(&self) -> LocalTime {
        self.logs.now()
    }

    /// Signs the new entries of this node's log, and sends the small entries ahead of the chain: to
    /// the peers of the mesh, and over the shortcuts to any other members.
    pub(super) fn sign_and_spread(&mut self) {
        loop {
            let Some(entries) = self.logs.sign_next_batch(&self.keyring) else { return };
            let mut urgent = Vec::new();
            let mut batch_proof = None;
            let mut has_broadcast = false;
            for (frame, proof) in entries {
                has_broadcast |= frame.chunk.as_ref().is_some_and(|chunk| chunk.to.is_none());
                if is_urgent(&frame) {
                    urgent.push(frame);
                    batch_proof = proof;
                }
            }
            if has_broadcast {
                self.note_broadcast();
            }
            let Some(proof) = batch_proof else { continue };
            let served = self.fan_out(&urgent, &proof);
            if self.peers.has_shortcuts() {
                for frame in &urgent {
                    self.flood(frame, &proof, served.clone(), true);
                }
            }
        }
    }

    /// Sends an entry ahead of the chain to the linked members that are not in `served`, the list
    /// of members that have been sent it already.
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
            peer.write_early(&frame, proof, now);
        }
    }
}
