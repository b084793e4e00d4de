//! The per-section counts that the section trees aggregate.

/// Counts of clients, for one section or summed over several sections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct SectionCounts {
    /// Clients.
    pub(in crate::registry) clients: u64,
    /// Clients whose heads are not linked.
    pub(in crate::registry) unlinked_heads: u64,
    /// Clients that count as first.
    pub(in crate::registry) marked: u64,
    /// Clients with a pending request.
    pub(in crate::registry) asking: u64,
    /// Nodes that are not members, or are away.
    pub(in crate::registry) absent: u64,
}

impl SectionCounts {
    pub(in crate::registry) fn present(self) -> u64 {
        self.clients - self.absent
    }

    pub(in crate::registry) fn plus(self, other: Self) -> Self {
        self.with(other, |one, other| one + other)
    }

    /// Subtracts `other`, which must be included in these counts.
    pub(in crate::registry) fn minus(self, other: Self) -> Self {
        self.with(other, |one, other| one - other)
    }

    fn with(self, other: Self, of: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            clients: of(self.clients, other.clients),
            unlinked_heads: of(self.unlinked_heads, other.unlinked_heads),
            marked: of(self.marked, other.marked),
            asking: of(self.asking, other.asking),
            absent: of(self.absent, other.absent),
        }
    }
}
