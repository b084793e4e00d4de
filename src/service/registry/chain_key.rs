//! Names one of the two chains of a room (rule 45).

use serde::{Deserialize, Serialize};

use crate::base::ids::ChainName;

/// Which of a room's two chains. Operators see them in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ChainKind {
    /// The chain of the protocol 2 clients. Before rules version 14, it has every client.
    #[default]
    Nodes,
    /// The chain of the plain JSON clients.
    Plain,
}

impl ChainKind {
    pub(super) const BOTH: [Self; 2] = [Self::Nodes, Self::Plain];
}

/// Identifies a chain. The linking rules see only one chain at a time, so they cannot make
/// neighbours of clients whose keys differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChainKey {
    pub(super) room: ChainName,
    pub(super) kind: ChainKind,
}

impl ChainKey {
    pub(super) fn new(room: &ChainName, kind: ChainKind) -> Self {
        Self { room: room.clone(), kind }
    }
}
