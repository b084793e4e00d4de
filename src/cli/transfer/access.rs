//! Which entries of a transfer only their owner may read.

use std::fs::Metadata;

use emnetchain_common::platform::files::mode_and_owner;

use super::list::ENTRIES_MAX;

/// Who may read a file or folder at a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryAccess {
    /// Whoever the receiver's umask allows.
    Ordinary,
    /// Only the receiver's user.
    Private,
}

impl EntryAccess {
    /// A source is private unless everybody may read it: its group means nothing on another
    /// machine. The permissions of a pipe or a device say nothing about the data that it carries.
    pub(super) fn of(about: &Metadata) -> Self {
        let needed = if about.is_dir() { 0o055 } else { 0o044 };
        let is_open = mode_and_owner(about).is_none_or(|(mode, _)| mode & needed == needed);
        if is_open && (about.is_file() || about.is_dir()) { Self::Ordinary } else { Self::Private }
    }
}

/// A bit for each entry, lowest bit first, which is set if the entry is private. It ends with the
/// last byte that has a set bit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PrivateEntries(Vec<u8>);

impl PrivateEntries {
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes[..bytes.len().min(ENTRIES_MAX.div_ceil(8))].to_vec())
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn access(&self, entry: usize) -> EntryAccess {
        let is_set = self.0.get(entry / 8).is_some_and(|byte| byte & (1 << (entry % 8)) != 0);
        if is_set { EntryAccess::Private } else { EntryAccess::Ordinary }
    }
}

impl FromIterator<EntryAccess> for PrivateEntries {
    fn from_iter<I: IntoIterator<Item = EntryAccess>>(entries: I) -> Self {
        let mut bytes = Vec::new();
        for (entry, access) in entries.into_iter().enumerate() {
            if access == EntryAccess::Private {
                bytes.resize(entry / 8 + 1, 0);
                bytes[entry / 8] |= 1 << (entry % 8);
            }
        }
        Self(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_entry_has_one_bit_up_to_the_largest_list() {
        let access = |entry| match entry {
            1 | 8 | 99_999 => EntryAccess::Private,
            _ => EntryAccess::Ordinary,
        };
        assert_eq!(PrivateEntries::from_iter((0..40).map(access)).as_bytes(), [2, 1]);
        let sent = PrivateEntries::from_iter((0..ENTRIES_MAX).map(access));
        let received = PrivateEntries::from_bytes(&[sent.as_bytes(), &[0xff]].concat());
        assert!((0..=ENTRIES_MAX).all(|entry| received.access(entry) == access(entry)));
    }
}
