//! Watches memory, descriptors and disk for growth.

use std::collections::BTreeMap;

use crate::{
    hosted::Hosted,
    support::{descriptors, resident_kib},
};

/// How much a gauge's peak may grow, in KiB or descriptors. Some growth is normal: the legacy
/// clients' records and the watch's events accumulate, and a log purge removes only whole segments.
const MEMORY: u64 = 8 * 1024;
const DESCRIPTORS: u64 = 8;
const REGISTRY: u64 = 8 * 1024;
const LOG: u64 = 64 * 1024;

/// The allowance and the readings of each gauge.
#[derive(Default)]
pub(super) struct Gauges(BTreeMap<String, (u64, Vec<u64>)>);

impl Gauges {
    fn note(&mut self, name: String, allowance: u64, reading: u64) {
        self.0.entry(name).or_insert((allowance, Vec::new())).1.push(reading);
    }

    pub(super) fn read_process(&mut self, name: &str, pid: u32) {
        self.note(format!("{name}: memory"), MEMORY, resident_kib(pid));
        self.note(format!("{name}: descriptors"), DESCRIPTORS, descriptors(pid) as u64);
    }

    pub(super) fn read_instance(&mut self, hosted: &Hosted, id: u8) {
        hosted.at(id, |instance| {
            self.note("an instance: memory".to_owned(), MEMORY, resident_kib(instance.pid()));
            // The crowd moves between the instances, so its connections do not count here. They are
            // read twice, because members may be moving right now.
            let connections = || instance.metric_total("emnetchain_connections");
            let (before, open, after) = (connections(), descriptors(instance.pid()), connections());
            let others = open.saturating_sub(before.max(after)) as u64;
            self.note("an instance: descriptors but connections".to_owned(), DESCRIPTORS, others);
        });
        let size = |arguments| {
            let command = format!("cd /var/lib/emnetchain; du -sk {arguments}");
            hosted.net.host(id).shell(&command).split_whitespace().next().unwrap().parse().unwrap()
        };
        self.note("an instance: log".to_owned(), LOG, size("raft"));
        self.note("an instance: other files".to_owned(), REGISTRY, size("--exclude raft ."));
    }

    /// Prints each gauge's peak in each third of the run. The first third is warm-up. Returns the
    /// gauges whose last peak exceeds the second peak by more than their allowance.
    pub(super) fn report(&self) -> Vec<String> {
        let mut grown = Vec::new();
        for (name, (allowance, readings)) in &self.0 {
            let thirds = readings.chunks(readings.len().div_ceil(3));
            let peaks = Vec::from_iter(thirds.map(|third| *third.iter().max().unwrap()));
            eprintln!("{name}: {peaks:?}");
            if matches!(peaks[..], [_, second, last] if last > second + allowance) {
                grown.push(name.clone());
            }
        }
        grown
    }
}
