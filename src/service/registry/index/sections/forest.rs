//! Sequences of sections as AVL trees with join and split (Blelloch, Ferizovic and Sun, "Just Join
//! for Parallel Ordered Sets", 2016).
//!
//! The trees are balanced by height alone. Clients see serials and can influence which serials
//! their sections get, so a tree's shape must not depend on them. A tree of n nodes is at most 1.44
//! log2(n + 2) high, whatever the order of operations. Replicas may have trees of different shapes,
//! but no result depends on the shape.

use std::{
    num::NonZeroU32,
    ops::{Index, IndexMut},
};

use super::SectionCounts;

/// The position of a node in the arena. Each node stands for a record, so 32 bits are enough.
/// It counts from 1, so that an `Option` of it takes no more.
pub(super) type Slot = NonZeroU32;

/// Indexes into the children of a node.
const LEFT: usize = 0;
const RIGHT: usize = 1;

#[derive(Clone, Debug)]
struct TreeNode<T> {
    value: T,
    own: SectionCounts,
    /// The sum of `own` over this node and its descendants.
    sum: SectionCounts,
    height: u8,
    parent: Option<Slot>,
    children: [Option<Slot>; 2],
}

/// A set of trees whose nodes share one vector, so that walking from node to node is cheap.
#[derive(Clone, Debug)]
pub(super) struct Forest<T> {
    nodes: Vec<TreeNode<T>>,
    /// The slots of removed nodes, for reuse.
    vacant: Vec<Slot>,
}

impl<T> Index<Slot> for Forest<T> {
    type Output = T;

    fn index(&self, slot: Slot) -> &T {
        &self.node(slot).value
    }
}

impl<T> IndexMut<Slot> for Forest<T> {
    fn index_mut(&mut self, slot: Slot) -> &mut T {
        &mut self.node_mut(slot).value
    }
}

impl<T> Forest<T> {
    pub(super) const fn new() -> Self {
        Self { nodes: Vec::new(), vacant: Vec::new() }
    }

    fn node(&self, slot: Slot) -> &TreeNode<T> {
        &self.nodes[slot.get() as usize - 1]
    }

    fn node_mut(&mut self, slot: Slot) -> &mut TreeNode<T> {
        &mut self.nodes[slot.get() as usize - 1]
    }

    /// Adds a tree of one node.
    pub(super) fn insert(&mut self, value: T) -> Slot {
        let (own, sum) = Default::default();
        let node = TreeNode { value, own, sum, height: 1, parent: None, children: [None; 2] };
        if let Some(slot) = self.vacant.pop() {
            *self.node_mut(slot) = node;
            return slot;
        }
        // Most chains with sections have two or three; `push` alone would reserve four.
        if self.nodes.len() == self.nodes.capacity() {
            self.nodes.reserve_exact(self.nodes.len() / 2 + 1);
        }
        self.nodes.push(node);
        let slot = u32::try_from(self.nodes.len()).ok().and_then(Slot::new);
        slot.expect("that many records do not fit into memory")
    }

    /// Removes a node, which must be a tree of its own.
    pub(super) fn remove(&mut self, slot: Slot) {
        self.vacant.push(slot);
    }

    pub(super) fn own(&self, slot: Slot) -> SectionCounts {
        self.node(slot).own
    }

    pub(super) fn set_own(&mut self, slot: Slot, own: SectionCounts) {
        let before = std::mem::replace(&mut self.node_mut(slot).own, own);
        let mut at = Some(slot);
        while let Some(slot) = at {
            let node = self.node_mut(slot);
            node.sum = node.sum.plus(own).minus(before);
            at = node.parent;
        }
    }

    /// Returns the sums over the tree that a node is in.
    pub(super) fn total(&self, slot: Slot) -> SectionCounts {
        self.node(self.root(slot)).sum
    }

    /// Returns the sums over the nodes that precede a node in its tree.
    pub(super) fn total_before(&self, slot: Slot) -> SectionCounts {
        let left_of = |at| self.node(at).children[LEFT].map_or_default(|left| self.sum(left));
        let (mut at, mut total) = (slot, left_of(slot));
        while let Some(parent) = self.node(at).parent {
            if self.node(parent).children[RIGHT] == Some(at) {
                total = total.plus(self.own(parent)).plus(left_of(parent));
            }
            at = parent;
        }
        total
    }

    pub(super) fn root(&self, slot: Slot) -> Slot {
        let mut at = slot;
        while let Some(parent) = self.node(at).parent {
            at = parent;
        }
        at
    }

    /// Returns the first and the last node of the tree that a node is in.
    pub(super) fn ends(&self, slot: Slot) -> [Slot; 2] {
        let root = self.root(slot);
        [LEFT, RIGHT].map(|side| {
            let mut at = root;
            while let Some(child) = self.node(at).children[side] {
                at = child;
            }
            at
        })
    }

    /// Returns the nearest node after `slot` (or before it, unless `forward`) whose own counts
    /// satisfy `has`. The search skips whole subtrees, so `has` must be true for a subtree's sum if
    /// it is true for any of its nodes.
    pub(super) fn beyond(
        &self,
        slot: Slot,
        forward: bool,
        has: impl Fn(SectionCounts) -> bool,
    ) -> Option<Slot> {
        let (near, far) = if forward { (LEFT, RIGHT) } else { (RIGHT, LEFT) };
        let holder = |at, side: usize| self.node(at).children[side].filter(|it| has(self.sum(*it)));
        let mut at = slot;
        let mut below = holder(at, far);
        while below.is_none() {
            // An ancestor that is reached from its near side comes next, then its far subtree.
            let parent = self.node(at).parent?;
            let is_next = self.node(parent).children[near] == Some(at);
            at = parent;
            if is_next {
                if has(self.own(at)) {
                    return Some(at);
                }
                below = holder(at, far);
            }
        }
        let mut at = below?;
        loop {
            if let Some(nearer) = holder(at, near) {
                at = nearer;
            } else if has(self.own(at)) {
                return Some(at);
            } else {
                at = self.node(at).children[far]?;
            }
        }
    }

    /// Appends the tree that contains `other` to the tree that ends with `last`.
    pub(super) fn append(&mut self, last: Slot, other: Slot) {
        let right = self.root(other);
        // Only a damaged dataset links a run with itself; the tree must not become a cycle.
        if right != self.root(last) {
            let [left, _] = self.split(last);
            self.join([left, Some(right)], last);
        }
    }

    /// Makes the nodes after `last` a tree of their own.
    pub(super) fn split_after(&mut self, last: Slot) {
        let [left, _] = self.split(last);
        self.join([left, None], last);
    }

    /// Takes a node out of its tree. Returns the roots of the trees before it and after it.
    fn split(&mut self, slot: Slot) -> [Option<Slot>; 2] {
        let mut parts = self.node(slot).children;
        let (mut at, mut next) = (slot, self.node(slot).parent);
        while let Some(parent) = next {
            next = self.node(parent).parent;
            // The ancestor and its other subtree lie on this side of the split.
            let mut children = self.node(parent).children;
            let side = if children[RIGHT] == Some(at) { LEFT } else { RIGHT };
            children[1 - side] = parts[side];
            parts[side] = Some(self.join(children, parent));
            at = parent;
        }
        parts.into_iter().flatten().for_each(|root| self.node_mut(root).parent = None);
        parts
    }

    /// Joins two trees with the node `middle` between them, and returns the new root. Takes time in
    /// proportion to the difference of their heights, which adds up to O(log n) over a split.
    fn join(&mut self, mut trees: [Option<Slot>; 2], middle: Slot) -> Slot {
        let Some((side, top)) = self.too_high(trees) else { return self.attach(middle, trees) };
        let mut children = self.node(top).children;
        trees[side] = children[1 - side];
        children[1 - side] = Some(self.join(trees, middle));
        self.balance(top, children)
    }

    /// Like [`Self::attach`], for subtrees whose heights may differ by two.
    fn balance(&mut self, slot: Slot, mut children: [Option<Slot>; 2]) -> Slot {
        let Some((side, mut high)) = self.too_high(children) else {
            return self.attach(slot, children);
        };
        let below = self.node(high).children;
        if self.height(below[1 - side]) > self.height(below[side]) {
            high = self.rotate(high, below, 1 - side);
        }
        children[side] = Some(high);
        self.rotate(slot, children, side)
    }

    /// Lifts the child on one side above its parent, and returns it.
    fn rotate(&mut self, slot: Slot, mut children: [Option<Slot>; 2], side: usize) -> Slot {
        let lifted = children[side].expect("the higher side is not empty");
        let mut of_lifted = self.node(lifted).children;
        children[side] = of_lifted[1 - side];
        of_lifted[1 - side] = Some(self.attach(slot, children));
        self.attach(lifted, of_lifted)
    }

    /// Makes a node the root over two subtrees, and returns it.
    fn attach(&mut self, slot: Slot, children: [Option<Slot>; 2]) -> Slot {
        let (mut sum, mut height) = (self.own(slot), 0);
        for child in children.into_iter().flatten() {
            let child = self.node_mut(child);
            child.parent = Some(slot);
            sum = sum.plus(child.sum);
            height = height.max(child.height);
        }
        let node = self.node_mut(slot);
        node.sum = sum;
        node.height = height + 1;
        node.parent = None;
        node.children = children;
        slot
    }

    /// Returns the side and the root of a tree that is at least two higher than the other.
    fn too_high(&self, trees: [Option<Slot>; 2]) -> Option<(usize, Slot)> {
        let [left, right] = trees.map(|tree| self.height(tree));
        let side = if left > right { LEFT } else { RIGHT };
        trees[side].filter(|_| left.abs_diff(right) > 1).map(|root| (side, root))
    }

    fn height(&self, tree: Option<Slot>) -> u8 {
        tree.map_or_default(|root| self.node(root).height)
    }

    fn sum(&self, slot: Slot) -> SectionCounts {
        self.node(slot).sum
    }

    /// Returns the height of the tree that a node is in, and asserts that it is an AVL tree.
    #[cfg(test)]
    pub(super) fn checked_height(&self, slot: Slot) -> u8 {
        fn check<T>(forest: &Forest<T>, slot: Slot, parent: Option<Slot>) -> u8 {
            let node = forest.node(slot);
            let height =
                |child: Option<Slot>| child.map_or_default(|it| check(forest, it, Some(slot)));
            let [left, right] = node.children.map(height);
            assert!(left.abs_diff(right) <= 1, "subtrees of heights {left} and {right}");
            assert_eq!((node.height, node.parent), (1 + left.max(right), parent));
            node.height
        }
        check(self, self.root(slot), None)
    }
}
