//! The members' keys as the member list has given them. They let a node seal for a listed member
//! while the service is down, without the n² requests that fetching every certificate would take.
//! A listed key verifies no message: only a certificate names the sending process.

use std::collections::{BTreeMap, VecDeque};

use super::{Keyring, MEMBERS_MAX};
use crate::base::{ids::MemberId, keys::MemberKey};

#[derive(Debug, Default)]
pub(super) struct ListedKeys {
    /// The members of the latest list, however many that has.
    present: BTreeMap<MemberId, MemberKey>,
    /// The members that have dropped out of the list, the latest last. An absent member is among
    /// them, and is still owed its messages.
    former: VecDeque<(MemberId, MemberKey)>,
}

impl ListedKeys {
    pub(super) fn get(&self, member: MemberId) -> Option<MemberKey> {
        let former = || self.former.iter().rfind(|it| it.0 == member).map(|it| it.1);
        self.present.get(&member).copied().or_else(former)
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.present.remove(&member);
        self.former.retain(|it| it.0 != member);
    }

    fn retire(&mut self, member: MemberId, key: MemberKey) {
        if self.former.len() >= MEMBERS_MAX.get() {
            self.former.pop_front();
        }
        self.former.push_back((member, key));
    }
}

impl Keyring {
    /// Returns the key to seal with for a member.
    pub(crate) fn key_of(&self, member: MemberId) -> Option<MemberKey> {
        self.certificate_of(member).map(|it| it.keys.signing).or_else(|| self.listed.get(member))
    }

    /// Takes a member's key from the list. A certificate for another key is from before a restart.
    pub(crate) fn list(&mut self, member: MemberId, key: MemberKey) {
        if self.certificate_of(member).is_some_and(|it| it.keys.signing != key) {
            self.members.remove(&member);
        }
        self.listed.present.insert(member, key);
    }

    pub(crate) fn unlist(&mut self, member: MemberId) {
        if let Some(key) = self.listed.present.remove(&member) {
            self.listed.retire(member, key);
        }
    }

    /// Takes a complete list in place of the previous list.
    pub(crate) fn set_list(&mut self, members: impl Iterator<Item = (MemberId, MemberKey)>) {
        let previous = std::mem::take(&mut self.listed.present);
        members.for_each(|(member, key)| self.list(member, key));
        for (member, key) in previous {
            if !self.listed.present.contains_key(&member) {
                self.listed.retire(member, key);
            }
        }
    }
}
