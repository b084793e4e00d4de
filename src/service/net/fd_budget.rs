//! Divides the open file limit between clients, the HTTP API and other instances, and reserves
//! descriptors for storage. The instance stops if storage cannot open a file, so incoming
//! connections must never use up the last one.

use crate::{
    base::limits::{RPC_CONNECTIONS_MAX, RPC_STRANGERS_MAX},
    platform::process::descriptors_max,
};

/// Reserved descriptors: about 20 for listeners, the log and the image, and as many for temporary
/// uses such as snapshots and closing connections.
const OWN: usize = 40;

/// The client listeners that [`OWN`] covers: one of each kind.
const OWN_LISTENERS: usize = 4;

/// The most spare descriptors that the HTTP API takes: for 1,024 watches, and for 4,096 requests
/// that wait for their turn.
const SPARE_MAX: usize = 1024 + 4096;

/// The number of descriptors that connections may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FdBudget {
    /// For clients.
    pub(crate) clients: usize,
    /// For the HTTP API.
    pub(crate) operators: usize,
    /// For other instances, inbound and outbound, after the handshake.
    pub(crate) members: usize,
    /// For connections to the raft port that have not completed the handshake.
    pub(crate) strangers: usize,
}

impl FdBudget {
    /// Divides the open file limit of this process.
    pub(crate) fn of_this_process() -> Self {
        Self::of(descriptors_max())
    }

    /// Returns the descriptors that no share needs, as far as the HTTP API may take them.
    pub(crate) fn spare() -> usize {
        let Self { clients, operators, members, strangers } = Self::of_this_process();
        let shared = OWN + clients + operators + members + strangers;
        descriptors_max().saturating_sub(shared).min(SPARE_MAX)
    }

    /// Returns the clients' share with this many listeners. Each extra listener takes two
    /// descriptors from it: its own, and one for an accepted connection that waits for admission.
    pub(crate) fn clients_beside(self, listeners: usize) -> usize {
        self.clients.saturating_sub(2 * listeners.saturating_sub(OWN_LISTENERS)).max(1)
    }

    fn of(descriptors: usize) -> Self {
        let operators = (descriptors / 8).clamp(1, 128);
        let members = (descriptors / 16).clamp(1, RPC_CONNECTIONS_MAX);
        let strangers = (descriptors / 16).clamp(1, RPC_STRANGERS_MAX);
        let left = descriptors.saturating_sub(OWN + operators + members + strangers);
        let clients = left.min(descriptors / 5 * 4).clamp(1, 100_000);
        Self { clients, operators, members, strangers }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All listeners together, the raft port among them.
    #[test]
    fn the_budget_reserves_descriptors_for_storage() {
        for descriptors in (56..5000).chain([100_000, usize::MAX]) {
            let FdBudget { clients, operators, members, strangers } = FdBudget::of(descriptors);
            let taken = clients + operators + members + strangers;
            assert!(taken + OWN <= descriptors, "{taken} of {descriptors}");
        }
    }

    #[test]
    fn the_shares_grow_with_the_descriptor_limit() {
        let of = |descriptors| {
            let FdBudget { clients, operators, members, strangers } = FdBudget::of(descriptors);
            (clients, operators, members, strangers)
        };
        assert_eq!(of(20), (1, 2, 1, 1), "too few to live on, but nothing breaks here");
        assert_eq!(of(64), (8, 8, 4, 4));
        assert_eq!(of(256), (152, 32, 16, 16));
        assert_eq!(of(1024), (760, 128, 64, 32));
        assert_eq!(of(4096), (3276, 128, 64, 32));
        assert_eq!(of(usize::MAX), (100_000, 128, 64, 32));
    }
}
