//! Read access to the members of a chain, in rank order (rule 28). `rules::members` begins and ends
//! memberships.

use super::{Account, DepartureReason, Registry, Serial};
use crate::base::ids::{ChainName, SessionId};

/// A membership that began or ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberChange {
    /// The chain.
    pub chain: ChainName,
    /// The client.
    pub client: Serial,
    /// The rank of the membership.
    pub rank: Serial,
    /// Whether it ended.
    pub has_ended: bool,
    /// Why it ended; `None` if it began.
    pub why: Option<DepartureReason>,
}

impl Registry {
    /// Returns the members of a chain with a rank of at least `from`, in rank order, each with its
    /// rank. The member with the lowest rank is the host. Each step takes O(log n).
    pub fn chain_members(
        &self,
        chain: &ChainName,
        from: Serial,
    ) -> impl Iterator<Item = (Serial, &Account)> + use<'_> {
        let ranks = self.index.chains.of_nodes(chain).map(|chain| &chain.ranks);
        let next = move |from: Serial| ranks?.first_in(from..Serial(u64::MAX));
        std::iter::successors(next(from), move |rank| next(Serial(rank.0 + 1)))
            .filter_map(|rank| Some((rank, self.member_at(rank)?)))
    }

    /// Returns the member that has a rank.
    pub(crate) fn member_at(&self, rank: Serial) -> Option<&Account> {
        self.account_of(self.index.rejoined.get(&rank).copied().unwrap_or(rank))
    }

    /// Returns the account of the client that a session represents.
    pub fn account_at(&self, session: SessionId) -> Option<&Account> {
        self.account_of(self.index.accounts.at(session)?)
    }
}
