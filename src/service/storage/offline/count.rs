//! Counts clients and links identically for every tool, so that an operator can compare the output.

use crate::registry::{Record, Registry};

/// The numbers of stored clients and links, including runs that are cut off from their chain.
#[derive(Clone, Copy, Default)]
pub(super) struct RecordCount {
    pub(super) clients: u64,
    pub(super) links: u64,
}

impl RecordCount {
    pub(super) fn of(registry: &Registry) -> Self {
        let mut count = Self::default();
        registry.dataset().records.iter().for_each(|(_, record)| count.add(record));
        count
    }

    pub(super) fn add(&mut self, record: &Record) {
        if let Some(client) = record.client() {
            self.clients += 1;
            // Count each link once, at the head of its older client.
            self.links += u64::from(client.head_side.is_linked());
        }
    }
}
