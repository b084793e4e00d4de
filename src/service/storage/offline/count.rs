//! Counts a registry in the same way for every tool, so that an operator can compare their lines.

use crate::registry::{Record, Registry};

/// The clients and links that are stored, also those that are cut off.
#[derive(Clone, Copy, Default)]
pub(super) struct RecordCount {
    pub(super) clients: u64,
    pub(super) links: u64,
}

impl RecordCount {
    pub(super) fn of(registry: &Registry) -> Self {
        let mut count = Self::default();
        registry.image().records.iter().for_each(|(_, record)| count.add(record));
        count
    }

    pub(super) fn add(&mut self, record: &Record) {
        if let Some(client) = record.client() {
            self.clients += 1;
            // A link belongs to the earlier of the two.
            self.links += u64::from(client.head_side.is_linked());
        }
    }
}
