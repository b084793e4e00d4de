//! Prepares a registry from a backup for a new cluster.
//!
//! Member ids, epochs, link numbers and versions of states are all serials. The lost cluster has
//! issued serials that the backup does not know, and so has every earlier restore of the same
//! backup. If the new cluster issued them again, an outdated write would pass its version check, a
//! ban would hit another user, and nodes would discard new links as stale.
//!
//! Two restores share nothing but the backup and the clock. So a restored cluster continues its
//! serials from the Unix time in microseconds. No cluster issues a million serials a second, so
//! that number is above all earlier serials.
//!
//! A restored state may be older than one that members have read. It gets a new version, so that
//! they take it for the newer state, and so that a write for its old version fails.

use std::ops::Range;

use super::{Record, Registry, Serial};

/// The Unix times in microseconds that a working clock may show: the years 2005 to 2219. The end
/// leaves room below 2^53, above which a number is not exact in JavaScript.
const PLAUSIBLE_TIMES: Range<u64> = 1 << 50..7 << 50;

/// If the clock is implausible, at least this many serials are skipped after the backup's last
/// serial. A busy cluster takes years to issue that many.
const SERIALS_SKIPPED: u64 = 1 << 40;

fn first_serial(of_backup: Serial, unix_micros: u64) -> Serial {
    if PLAUSIBLE_TIMES.contains(&unix_micros) && unix_micros > of_backup.0 {
        return Serial(unix_micros);
    }
    // Even a wrong clock is unlikely to show the same time in two restores.
    Serial(of_backup.0 + SERIALS_SKIPPED + unix_micros % SERIALS_SKIPPED)
}

impl Registry {
    /// Prepares this registry, taken from a backup, to be continued by a new cluster with other
    /// stores. It ends all memberships, clears the history id, and advances the serials according
    /// to the Unix time `unix_ms`. Every state gets a new version, and a recovery begins. The ids
    /// of the old instances stay known, so that none is reused. The next [`Self::members_changed`]
    /// names the instance that continues.
    pub fn leave_history_at(&mut self, unix_ms: u64) {
        self.end_all_memberships();
        let meta = &mut self.dataset.meta;
        meta.next_serial = first_serial(meta.next_serial, unix_ms.saturating_mul(1000));
        meta.history = None;
        for known in meta.instances.values_mut() {
            known.store = None;
        }
        self.begin_restore_recovery();
        self.renumber_states();
    }

    fn renumber_states(&mut self) {
        for serial in Vec::from_iter(self.index.rooms.by_chain.values().copied()) {
            let room = self.dataset.records.get(serial).and_then(Record::room);
            if let Some(mut room) = room.filter(|it| it.state.version > 0).cloned() {
                room.state.version = self.next_serial().0;
                self.edit(serial, |record| *record = Record::Room(Box::new(room)));
            }
        }
        self.update_removal_orders();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const TODAY: u64 = 1_800_000_000 * SECOND;

    #[test]
    fn a_later_restore_of_any_backup_begins_above_an_earlier_restore_on_any_clock() {
        // The last two are backups of clusters that were themselves restored.
        for backup in [7, SERIALS_SKIPPED + 7, TODAY - 60 * SECOND].map(Serial) {
            for clock in [TODAY, 30 * SECOND, TODAY - 3600 * SECOND, 9 * TODAY] {
                let [first, second] = [clock, clock + SECOND].map(|at| first_serial(backup, at).0);
                assert!(backup.0 + SECOND <= first && first + SECOND <= second, "{backup:?}");
                assert!(second < 1 << 53);
            }
        }
    }
}
