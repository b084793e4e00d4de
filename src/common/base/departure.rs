//! Why a membership ended: the registry decides it, and clients read it.

use std::fmt;

/// Why a node is no longer a member of its chain. Later releases may add variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum DepartureReason {
    /// The node left gracefully, and its id will not return.
    Left,
    /// The node has crashed, is asleep or is offline; the service cannot tell which. It may return.
    Silent,
    /// The service removed the node at the request of the host or an operator, or evicted it from a
    /// full table. Its id will not return.
    Removed,
    /// The node's program restarted with the same secret. It joins again at once, with the same id.
    Restarted,
}

impl DepartureReason {
    /// Returns the reason's name in protocol 2 and in `node --json`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Left => "left",
            Self::Silent => "silent",
            Self::Removed => "removed",
            Self::Restarted => "restarted",
        }
    }

    /// Returns `None` for an unknown reason, which a newer service may send.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let all = [Self::Left, Self::Silent, Self::Removed, Self::Restarted];
        all.into_iter().find(|reason| reason.as_str() == name)
    }
}

impl fmt::Display for DepartureReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
