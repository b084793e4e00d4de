//! The addresses in the configured member list that may be newer than those in the membership.
//!
//! Only a quorum can change the membership, and members that have moved together cannot form one at
//! their recorded addresses. So the operator gives every instance the new list. But a list that
//! differs from the membership may just as well predate a move with `cluster add`. Therefore a
//! listed address is dropped, for the life of the process, once it is known not to be news: the
//! membership has had that address, or the member has answered at its recorded address.

use std::{collections::BTreeMap, sync::Mutex};

use crate::base::{ids::InstanceId, mutex};

/// The listed addresses that have not been dropped, by the id in the list.
#[derive(Debug, Default)]
pub(in crate::cluster) struct ListedMembers(Mutex<BTreeMap<InstanceId, ListedAddress>>);

#[derive(Debug)]
struct ListedAddress {
    address: String,
    /// Whether the last connection to the member needed this address.
    is_in_use: bool,
}

impl ListedMembers {
    /// Sets the list that this instance was started with.
    pub(in crate::cluster) fn set(&self, list: BTreeMap<InstanceId, String>) {
        let entry = |(id, address)| (id, ListedAddress { address, is_in_use: false });
        *mutex::lock(&self.0) = list.into_iter().map(entry).collect();
    }

    /// Calls `change` with a member's entry. A replacement stays listed under its first id.
    fn with<T>(&self, id: InstanceId, change: impl FnOnce(&mut ListedAddress) -> T) -> Option<T> {
        let mut list = mutex::lock(&self.0);
        let mut entries = list.iter_mut().rev();
        entries.find(|(listed, _)| is_listed_as(id, **listed)).map(|(_, entry)| change(entry))
    }

    /// Returns the listed address of a member, if it differs from the `recorded` address.
    pub(in crate::cluster) fn other_than(&self, id: InstanceId, recorded: &str) -> Option<String> {
        self.with(id, |entry| entry.address.clone()).filter(|listed| listed != recorded)
    }

    /// Stops using the listed address of a member.
    pub(in crate::cluster) fn forget(&self, id: InstanceId) {
        mutex::lock(&self.0).retain(|listed, _| !is_listed_as(id, *listed));
    }

    /// Forgets the listed address of a member if the membership has that address.
    pub(in crate::cluster) fn forget_if_recorded(&self, id: InstanceId, recorded: &str) {
        if self.other_than(id, recorded).is_none() {
            self.forget(id);
        }
    }

    /// Records whether a new connection to a member has needed its listed address.
    pub(in crate::cluster) fn record_use(&self, id: InstanceId, is_in_use: bool) {
        self.with(id, |entry| entry.is_in_use = is_in_use);
    }

    /// Returns whether the last connection to a member needed its listed address.
    pub(in crate::cluster) fn is_in_use(&self, id: InstanceId) -> bool {
        self.with(id, |entry| entry.is_in_use) == Some(true)
    }
}

fn is_listed_as(id: InstanceId, listed: InstanceId) -> bool {
    id == listed || id.replaces(listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_address_applies_to_a_replacement_until_it_has_been_recorded() {
        let (listed, replacement) = (ListedMembers::default(), InstanceId(1_000_002));
        listed.set([(InstanceId(2), "new:1".to_owned())].into());
        listed.forget_if_recorded(replacement, "old:1");
        assert_eq!(listed.other_than(replacement, "old:1").as_deref(), Some("new:1"));
        assert_eq!(listed.other_than(InstanceId(3), "old:1"), None);
        listed.forget_if_recorded(replacement, "new:1");
        assert_eq!(listed.other_than(replacement, "newer:1"), None);
    }
}
