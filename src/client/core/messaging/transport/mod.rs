//! The state that all end-to-end messages need in order to travel: the logs, the keys and the
//! links. This module verifies and dates the entries that arrive, and spreads small new entries
//! ahead of the chain. `proto-docs/protocol/mesh.md` has the design.
//!
//! | module | decides |
//! |---|---|
//! | [`uplink`] | how many copies of a broadcast this node sends itself |
//! | [`mesh`] | in a small room, which members get those copies from the sender |
//! | [`tree`] | otherwise, on which links a node passes a broadcast on |
//! | [`parcels`] | which messages travel through the service until a newcomer's link is up |
//!
//! # Invariants
//!
//! A forwarded entry that contradicts its signature never reaches the logs. An entry that the mesh
//! brings straight from its sender is verified by the link. Only signed entries are passed along a
//! tree, and only when this node first sees them, so forwarding ends. The chain makes sure that
//! every member gets every entry, so any other copy may be dropped at any point without loss.

mod lookup;
mod mesh;
mod parcels;
mod peers;
mod tree;
mod uplink;

use std::sync::Arc;

use self::{
    lookup::KeyLookups,
    mesh::MeshState,
    parcels::ParcelAddressees,
    peers::PeerStates,
    tree::BroadcastTrees,
    uplink::{UplinkBudget, UplinkSample},
};
pub(super) use self::{
    lookup::Keying,
    peers::{BroadcastCopy, InboundMessage},
};
use super::{
    clock::{LinkClock, LocalTime},
    logs::ChainLogs,
    timing::{self, TRANSIT_TIME},
    trust::{BatchProof, CheckedFrame, Keyring},
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part, Sides},
    },
    client::core::channel::{FrameChannel, FrameLinks, LinkId},
    wire::{
        delivery::EntryFrame,
        entry_stream::EntryStreamFrame,
        mesh::{FanOutFrame, SMALL_MESSAGE_BYTES_MAX},
    },
};

/// Returns whether an entry is worth sending ahead of the chain: it must be small and recent. An
/// older entry is part of a backlog, for which lower latency no longer matters.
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
    pub(super) parcels: ParcelAddressees,
    pub(super) mesh: MeshState,
    pub(super) trees: BroadcastTrees,
    pub(super) uplink: UplinkBudget,
}

impl MessageTransport {
    /// Follows the links that are open, and returns whether any has changed.
    pub(super) fn update_links(&mut self, links: &impl FrameLinks) -> bool {
        let has_changed = self.peers.update(links.open_links(), &mut self.logs, &mut self.keyring);
        if has_changed {
            self.repair_trees();
        }
        has_changed
    }

    /// Keeps up to date what the choice of a broadcast's path depends on.
    pub(super) fn drive_paths(&mut self, links: &mut impl FrameLinks, instant: Instant) {
        self.drive_mesh(links);
        self.report_beyond();
        let now = self.now();
        if !self.uplink.is_sample_due(now) {
            return;
        }
        let mut sample = UplinkSample::default();
        for peer in self.peers.iter() {
            sample.has_backlog |= peer.has_backlog;
            if let Some(load) = links.frames(peer.link.id).and_then(|it| it.take_load(instant)) {
                sample.active += 1;
                sample.congested += usize::from(load.is_congested || peer.has_backlog);
                sample.delivered += load.delivered;
            }
        }
        self.uplink.handle_sample(sample, now);
    }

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
            if let EntryStreamFrame::Clock(uptime)
            | EntryStreamFrame::Short { frame: FanOutFrame { uptime, .. }, .. } = frame
            {
                peer.written_at = Some(LinkClock::read(&mut peer.clock, uptime, now));
            }
            let checked = peer.reader.read(frame, peer.certificate.as_deref(), &mut self.keyring);
            let Some(CheckedFrame { mut frame, proof, served }) = checked else { continue };
            // The age counts from when the peer wrote the frame, not from now. Otherwise a node
            // that reads it after a pause would pass an old message to a newcomer as new.
            frame.age = self.logs.age_of(peer.written_at.unwrap_or(now).minus_millis(frame.age));
            match (proof, served, id) {
                (Some(proof), Some(served), _) => {
                    if self.takes_early(id, &proof) && is_urgent(&frame) {
                        self.handle_early(id, &frame, &proof, served);
                    }
                }
                (proof, None, LinkId::Neighbour(part)) => {
                    if let Some(proof) = proof.as_ref().filter(|_| is_urgent(&frame)) {
                        self.spread_from_chain(part, &frame, proof);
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

    /// Returns whether the chain takes part in an entry's tree, so that it carries the entry only
    /// to the neighbours that have not pruned this node.
    ///
    /// Otherwise the chain carries the entry away from its sender, and the tree only brings early
    /// copies. That is so while a new link leaves the chain's length unknown. An addressed entry
    /// always takes the chain, where its receipt is issued.
    fn is_chain_pruned(&self, frame: &EntryFrame) -> bool {
        frame.chunk.as_ref().is_some_and(|chunk| chunk.to.is_none())
            && self.count_chain().is_some()
            && !self.is_mesh_peer(frame.log)
    }

    /// Returns whether to take a batch that has bypassed the chain. It is ignored if it may be a
    /// replay, or may have waited through a pause on a member link, whose clock is not read
    /// regularly. Nothing is lost, because the chain brings its entries too.
    fn takes_early(&self, id: LinkId, proof: &BatchProof) -> bool {
        let resumed_at = self.logs.resumed_at();
        let is_waking = resumed_at > LocalTime::START && self.now() < resumed_at + TRANSIT_TIME;
        let may_be_misdated = is_waking && matches!(id, LinkId::Member(_));
        !proof.may_be_replayed() && !may_be_misdated
    }

    /// Takes a verified entry that has bypassed the chain, and passes it on if it is new.
    fn handle_early(
        &mut self,
        id: LinkId,
        frame: &EntryFrame,
        proof: &Arc<BatchProof>,
        mut served: Vec<MemberId>,
    ) {
        if !self.logs.is_news(frame) {
            return self.note_duplicate(frame.log, id);
        }
        let lazy = self.is_chain_pruned(frame).then(|| self.pruned_sides(frame.log));
        if self.logs.handle_early(frame, proof, lazy) {
            self.note_first_copy(frame.log, id);
            served.extend(self.peers.get(id).and_then(|peer| peer.member()));
            self.forward(frame, proof, served, lazy.is_some());
        }
    }

    /// Passes a verified entry that the chain has brought on along its sender's tree, if it is new.
    fn spread_from_chain(&mut self, part: Part, frame: &EntryFrame, proof: &Arc<BatchProof>) {
        // A peer in the mesh has chosen the paths of its entries itself.
        if self.is_mesh_peer(frame.log) {
            return;
        }
        let is_pruned = self.is_chain_pruned(frame);
        if self.logs.is_news(frame) {
            // If the tree has failed here, it has probably failed the next neighbour too.
            if self.note_first_copy(frame.log, part.into()) && is_pruned {
                let mut lazy = self.pruned_sides(frame.log);
                lazy[part] = false;
                self.logs.note_served(frame.log, frame.span.clone(), lazy);
            }
            self.forward(frame, proof, Vec::new(), true);
        } else if is_pruned {
            self.note_duplicate(frame.log, part.into());
        }
    }

    /// Signs the new entries of this node's log, and sends the small entries ahead of the chain: to
    /// the peers of the mesh, and along this node's tree to any other members.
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
            self.uplink.offer(urgent.iter().map(|it| copy_of(it).length).sum(), self.now());
            let fanned_out = self.fan_out(&urgent, &proof);
            for frame in &urgent {
                if !self.is_small_room() && self.is_chain_pruned(frame) {
                    let lazy = self.pruned_sides(frame.log);
                    self.logs.note_served(frame.log, frame.span.clone(), lazy);
                }
                self.forward(frame, &proof, fanned_out.clone(), true);
            }
        }
    }

    /// Sends an entry along its sender's tree, except to the members in `served`. If `is_in_log`,
    /// the neighbours get it from the log.
    fn forward(
        &mut self,
        frame: &EntryFrame,
        proof: &Arc<BatchProof>,
        mut served: Vec<MemberId>,
        is_in_log: bool,
    ) {
        if is_in_log && !self.peers.has_shortcuts() {
            return;
        }
        served.push(proof.signer.member);
        let now = self.now();
        let by_chain = Sides([is_in_log; 2]);
        for id in self.choose_branches(frame.log, copy_of(frame), &mut served, by_chain) {
            let served = self.served_list(&served);
            if let Some(peer) = self.peers.get_mut(id) {
                peer.write_early(frame.clone(), proof, served, now);
            }
        }
    }
}

fn copy_of(frame: &EntryFrame) -> BroadcastCopy {
    BroadcastCopy { length: frame.chunk.as_ref().map_or_default(|it| it.length), is_reliable: true }
}
