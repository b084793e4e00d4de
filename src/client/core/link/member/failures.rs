//! Remembers the members with which links have failed.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    base::{clock::Instant, ids::MemberId},
    client::core::bound::TableBound,
};

/// Beyond this, the member whose last failure is the oldest is forgotten.
const MEMBERS_MAX: TableBound = TableBound::new(1024, 3);

/// For each member, the failures in a row and the time of the last.
#[derive(Debug, Default)]
pub(super) struct FailureTable(BTreeMap<MemberId, (u32, Instant)>);

impl FailureTable {
    pub(super) fn record(&mut self, member: MemberId, now: Instant) {
        let count = self.0.remove(&member).map_or_default(|(count, _)| count);
        if self.0.len() == MEMBERS_MAX.get()
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, (_, at))| *at)
        {
            self.0.remove(&oldest);
        }
        self.0.insert(member, (count.saturating_add(1), now));
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.0.remove(&member);
    }

    pub(super) fn contains(&self, member: MemberId) -> bool {
        self.0.contains_key(&member)
    }

    /// Returns whether the time that `wait` gives for the member's failures has yet to pass.
    pub(super) fn is_waiting(
        &self,
        member: MemberId,
        wait: fn(u32) -> Duration,
        now: Instant,
    ) -> bool {
        self.0.get(&member).is_some_and(|(count, at)| now < *at + wait(*count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{clock, ids::MemberIdExt as _};

    #[test]
    fn a_full_table_forgets_the_oldest_failure() {
        let (mut table, now) = (FailureTable::default(), clock::now());
        for (age, number) in (0..=MEMBERS_MAX.get() as u64).rev().enumerate() {
            table.record(MemberId::from_raw(number), now + Duration::from_secs(age as u64));
        }
        assert_eq!(table.0.len(), MEMBERS_MAX.get());
        assert!(
            table.contains(MemberId::from_raw(0))
                && !table.contains(MemberId::from_raw(MEMBERS_MAX.get() as u64))
        );
    }
}
