//! The broadcast trees, which reach the members that a sender does not serve itself. This is the
//! Plumtree protocol, on the links to neighbours and on the shortcuts.
//!
//! A node at first forwards each sender's broadcasts on all those links. It *prunes* a link that
//! keeps bringing duplicates: it asks the peer to stop. The links that remain form a tree of the
//! quickest paths from that sender, in which the link that brings the broadcasts is the node's
//! *parent*. A node that loses its parent *grafts* its pruned links, and the tree forms again.
//!
//! # Invariants
//!
//! A node never prunes its parent, and never forwards to it. The chain connects all members, so if
//! a tree misses any node, it misses a node whose neighbour it reaches. That neighbour still sends
//! the reliable broadcasts after a short wait, and announces the unreliable broadcasts. Either
//! makes the node graft. So no state here can lose a reliable message, or cut a node off for long.

use std::{collections::BTreeMap, time::Duration};

use super::{
    super::{clock::LocalTime, timing::TRANSIT_TIME},
    MessageTransport,
    peers::{BroadcastCopy, PeerStates},
};
use crate::{
    base::ids::{MemberId, Part, PartExt as _, Sides},
    client::{
        core::{bound::TableBound, channel::LinkId},
        event::LinkPath,
    },
    wire::{delivery::MessageLogId, mesh::SMALL_ROOM_MAX, tree::TreeFrame},
};

/// The most senders that have a tree. The idlest tree makes room for another.
const TREES_MAX: TableBound = TableBound::new(1024, 4);

/// A link is pruned after this many duplicates in a row. A single duplicate may only show that a
/// packet was lost or a process was busy, and would leave the tree with a slow path.
const DUPLICATES_MAX: u8 = 3;

/// Announcements are at least this many broadcasts and this long apart, which bounds their share of
/// the traffic. For a sender that broadcasts rarely, the second time applies alone.
const ANNOUNCE_BROADCASTS: u32 = 4;
const ANNOUNCE_INTERVAL: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(4)];

/// A tree forms again after this many broadcasts and this time, because members have come and gone
/// meanwhile, and its paths may no longer be the quickest.
const RENEW_BROADCASTS: u32 = 512;
const RENEW_INTERVAL: Duration = Duration::from_secs(60);

/// How long the uplink must have room before a node forwards on a shortcut again.
const STOP_LASTS: Duration = Duration::from_secs(2);

/// The place of one link in one sender's tree.
#[derive(Debug, Default)]
struct TreeBranch {
    serial: u64,
    /// The duplicates that the link has brought since it last brought a first copy.
    duplicates: u8,
    /// When this node pruned the link, unless it has grafted the link since.
    pruned_at: Option<LocalTime>,
    is_pruned_by_peer: bool,
    /// Whether this node has forwarded on the link since it last had no room for that.
    is_forwarding: bool,
    stopped_until: LocalTime,
}

/// This node's place in one sender's tree.
#[derive(Debug, Default)]
struct SenderTree {
    /// The serial of the link that brought the latest first copy.
    parent: Option<u64>,
    branches: Vec<TreeBranch>,
    active_at: LocalTime,
    /// The first copies since the tree began to form, and when it did.
    formed: (u32, LocalTime),
    /// The highest number among the sender's unreliable broadcasts.
    highest: u64,
    /// The number to announce next, when it arrived, and the broadcasts that have followed it.
    checkpoint: (u64, LocalTime, u32),
}

impl SenderTree {
    fn branch(&mut self, serial: u64) -> &mut TreeBranch {
        let at = self.branches.iter().position(|it| it.serial == serial).unwrap_or_else(|| {
            self.branches.push(TreeBranch { serial, ..TreeBranch::default() });
            self.branches.len() - 1
        });
        &mut self.branches[at]
    }

    /// Grafts every pruned link, so that the next broadcasts arrive on all of them.
    fn graft(&mut self, log: MessageLogId, peers: &mut PeerStates, now: LocalTime) {
        for peer in peers.iter_mut() {
            let branch = self.branches.iter_mut().find(|it| it.serial == peer.link.serial);
            let Some(branch) = branch else { continue };
            branch.duplicates = 0;
            if branch.pruned_at.take().is_some() {
                peer.queue_tree_frame(TreeFrame::Graft(log));
            }
        }
        self.parent = None;
        self.formed = (0, now);
    }
}

/// The trees of all senders, by their logs.
#[derive(Debug, Default)]
pub(crate) struct BroadcastTrees(BTreeMap<MessageLogId, SenderTree>);

impl BroadcastTrees {
    fn open(
        &mut self,
        log: MessageLogId,
        peers: &mut PeerStates,
        now: LocalTime,
    ) -> &mut SenderTree {
        if self.0.len() >= TREES_MAX.get()
            && !self.0.contains_key(&log)
            && let Some((&idlest, tree)) = self.0.iter_mut().min_by_key(|(_, it)| it.active_at)
        {
            tree.graft(idlest, peers, now);
            self.0.remove(&idlest);
        }
        let tree = self.0.entry(log).or_default();
        tree.active_at = now;
        tree
    }
}

/// The length of the chain.
impl MessageTransport {
    /// Returns the number of nodes on one side, or `None` while a new link leaves it unknown.
    /// Counting stops at [`SMALL_ROOM_MAX`], so that a join in a long chain changes few counts.
    pub(crate) fn count_side(&self, part: Part) -> Option<u8> {
        match self.peers.get(part.into()) {
            Some(peer) => Some(peer.beyond?.saturating_add(1).min(SMALL_ROOM_MAX as u8)),
            None => Some(0),
        }
    }

    /// Returns the number of nodes in the chain, or `None` while a new link leaves it unknown.
    pub(super) fn count_chain(&self) -> Option<usize> {
        Some(usize::from(self.count_side(Part::Tail)? + 1 + self.count_side(Part::Head)?))
    }

    /// Tells each peer that this node takes part in trees, and each neighbour what lies beyond.
    pub(super) fn report_beyond(&mut self) {
        let now = self.now();
        let counts = Sides(Part::BOTH.map(|part| self.count_side(part)));
        // A new neighbour's frame is about to come. Reporting an unknown number meanwhile would
        // send two frames along the whole chain for every join.
        let is_awaited = Sides(Part::BOTH.map(|part| {
            let peer = self.peers.get(part.into());
            peer.is_some_and(|it| it.beyond.is_none() && now < it.opened_at + TRANSIT_TIME)
        }));
        for peer in self.peers.iter_mut() {
            match peer.link.id {
                LinkId::Neighbour(part) => {
                    peer.report_beyond(counts[part.opposite()], is_awaited[part.opposite()]);
                }
                LinkId::Member(_) => peer.report_beyond(None, false),
            }
        }
    }
}

/// The receiver's side: which links bring a sender's broadcasts to this node.
impl MessageTransport {
    /// Records that a link has brought a broadcast before any other link. Returns `false` if the
    /// link was pruned, which shows that the tree has failed to bring the broadcast in time.
    pub(crate) fn note_first_copy(&mut self, log: MessageLogId, id: LinkId) -> bool {
        let now = self.now();
        let Some(serial) = self.peers.get(id).map(|peer| peer.link.serial) else { return true };
        let tree = self.trees.open(log, &mut self.peers, now);
        let pruned_at = tree.branch(serial).pruned_at;
        // A copy that was sent before the peer saw the request shows nothing.
        if pruned_at.is_some_and(|at| now < at + TRANSIT_TIME) {
            return true;
        }
        let (count, since) = tree.formed;
        tree.formed.0 = count.saturating_add(1);
        if pruned_at.is_some() || (count >= RENEW_BROADCASTS && since + RENEW_INTERVAL <= now) {
            tree.graft(log, &mut self.peers, now);
        }
        tree.parent = Some(serial);
        tree.branch(serial).duplicates = 0;
        pruned_at.is_none()
    }

    /// Records that a link has brought a broadcast that this node already had.
    pub(crate) fn note_duplicate(&mut self, log: MessageLogId, id: LinkId) {
        let now = self.now();
        let (Some(tree), Some(peer)) = (self.trees.0.get_mut(&log), self.peers.get_mut(id)) else {
            return;
        };
        if tree.parent.is_none_or(|parent| parent == peer.link.serial) {
            return;
        }
        // A link that is pruned already is pruned again, because the peer may have forgotten.
        let branch = tree.branch(peer.link.serial);
        if branch.pruned_at.is_none_or(|at| at + TRANSIT_TIME <= now) {
            branch.duplicates = branch.duplicates.saturating_add(1);
        }
        if branch.duplicates >= DUPLICATES_MAX && peer.queue_tree_frame(TreeFrame::Prune(log)) {
            branch.duplicates = 0;
            branch.pruned_at = Some(now);
        }
    }

    pub(crate) fn handle_tree_frame(&mut self, id: LinkId, frame: TreeFrame) {
        let now = self.now();
        let Some(peer) = self.peers.get_mut(id) else { return };
        let serial = peer.link.serial;
        let log = match frame {
            TreeFrame::Beyond(count) => return peer.beyond = count,
            TreeFrame::Prune(log)
            | TreeFrame::Graft(log)
            | TreeFrame::Stop(log)
            | TreeFrame::Announce(log, _) => log,
        };
        // Only a verified broadcast creates a tree, so a peer cannot fill the table with frames.
        let Some(tree) = self.trees.0.get_mut(&log) else { return };
        let is_broken = match frame {
            TreeFrame::Prune(_) | TreeFrame::Graft(_) | TreeFrame::Beyond(_) => {
                tree.branch(serial).is_pruned_by_peer = matches!(frame, TreeFrame::Prune(_));
                false
            }
            TreeFrame::Stop(_) => tree.parent == Some(serial),
            TreeFrame::Announce(_, number) => tree.highest < number,
        };
        if is_broken {
            tree.graft(log, &mut self.peers, now);
        }
    }

    /// Forgets the links that have ended, and grafts the trees in which such a link was the parent.
    pub(super) fn repair_trees(&mut self) {
        let now = self.now();
        for (log, tree) in &mut self.trees.0 {
            let link = |serial| self.peers.iter().find(|peer| peer.link.serial == serial);
            tree.branches.retain(|branch| link(branch.serial).is_some());
            if tree.parent.is_some_and(|it| link(it).is_none_or(|peer| !peer.is_tree_link())) {
                tree.graft(*log, &mut self.peers, now);
            }
        }
    }
}

/// The forwarder's side: which links this node passes a sender's broadcasts to.
impl MessageTransport {
    /// Returns for each side whether the neighbour there has pruned this node from a sender's tree.
    pub(super) fn pruned_sides(&self, log: MessageLogId) -> Sides<bool> {
        let branches = self.trees.0.get(&log).map_or(&[][..], |tree| &tree.branches);
        Sides(Part::BOTH.map(|part| {
            let serial = self.peers.get(part.into()).map(|peer| peer.link.serial);
            branches.iter().any(|it| it.is_pruned_by_peer && Some(it.serial) == serial)
        }))
    }

    /// Records a new unreliable broadcast, and now and then announces an earlier broadcast to the
    /// neighbours that have pruned this node. A working tree has long brought them that broadcast.
    pub(crate) fn announce(&mut self, log: MessageLogId, number: u64) {
        let now = self.now();
        let tree = self.trees.open(log, &mut self.peers, now);
        tree.highest = tree.highest.max(number);
        let (earlier, since, count) = tree.checkpoint;
        if now < since + ANNOUNCE_INTERVAL[usize::from(count + 1 < ANNOUNCE_BROADCASTS)] {
            tree.checkpoint.2 = (count + 1).min(ANNOUNCE_BROADCASTS);
            return;
        }
        tree.checkpoint = (number, now, 0);
        let pruned = self.pruned_sides(log);
        for part in Part::BOTH.into_iter().filter(|part| pruned[*part]) {
            if let Some(peer) = self.peers.get_mut(part.into()) {
                peer.queue_tree_frame(TreeFrame::Announce(log, earlier));
            }
        }
    }

    /// Chooses the links on which to pass on a new broadcast.
    ///
    /// `served` lists the members that have been sent the broadcast; they are skipped, and the
    /// chosen members are added. A neighbour on a side in `by_chain` is added without being chosen.
    /// The neighbours always get their copies, and the shortcuts share the rest of the budget.
    pub(crate) fn choose_branches(
        &mut self,
        log: MessageLogId,
        copy: BroadcastCopy,
        served: &mut Vec<MemberId>,
        by_chain: Sides<bool>,
    ) -> Vec<LinkId> {
        let now = self.now();
        let tree = self.trees.open(log, &mut self.peers, now);
        let known = std::mem::take(served);
        let (mut chosen, mut shortcuts, mut neighbours) = (Vec::new(), Vec::new(), 0);
        for peer in self.peers.iter_mut().filter(|peer| peer.is_tree_link()) {
            let Some(member) = peer.member() else { continue };
            if known.contains(&member)
                || served.contains(&member)
                || tree.parent == Some(peer.link.serial)
                || tree.branch(peer.link.serial).is_pruned_by_peer
            {
                continue;
            }
            let LinkId::Neighbour(part) = peer.link.id else {
                shortcuts.push((member, peer));
                continue;
            };
            neighbours += 1;
            // A copy that the chain is sure to bring as well must not use up the relay's quota.
            let is_needed = !copy.is_reliable;
            if by_chain[part] {
                served.push(member);
            } else if (is_needed || peer.link.path == LinkPath::Direct) && peer.takes(copy, now) {
                served.push(member);
                chosen.push(peer.link.id);
            }
        }
        if !shortcuts.is_empty() && log != self.logs.own_log() {
            self.uplink.offer(copy.length, now);
        }
        let mut room = self.uplink.allow(neighbours + shortcuts.len()).saturating_sub(neighbours);
        for (member, peer) in shortcuts {
            let branch = tree.branch(peer.link.serial);
            let has_room = room > 0 && peer.takes(copy, now);
            if !has_room {
                branch.stopped_until = now + STOP_LASTS;
            }
            let is_forwarding = branch.stopped_until <= now;
            if std::mem::replace(&mut branch.is_forwarding, is_forwarding) && !is_forwarding {
                peer.queue_tree_frame(TreeFrame::Stop(log));
            }
            room -= usize::from(has_room);
            if is_forwarding {
                served.push(member);
                chosen.push(peer.link.id);
            }
        }
        served.extend(known);
        chosen
    }

    /// Returns the members to name as served in a copy. Pruning makes such a list needless, except
    /// in a small room, where it names the members that the mesh has served.
    pub(crate) fn served_list(&self, served: &[MemberId]) -> Vec<MemberId> {
        if self.is_small_room() { served.to_vec() } else { Vec::new() }
    }
}
