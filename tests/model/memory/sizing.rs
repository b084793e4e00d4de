//! Checks that the table limits in each deployment manifest fit its memory limit, according to the
//! sizing table in `deploy/sizing.md`.

use std::{fmt::Debug, fs, path::Path, str::FromStr};

const BOUNDS: [&str; 5] =
    ["clients_max", "connections_max", "repairs_max", "peers_max", "relay_allocations_max"];

fn read(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(name)).unwrap()
}

/// Returns the first number after `marker`, and the text that follows it.
fn number_after<'a>(text: &'a str, marker: &str) -> (u64, &'a str) {
    let (_, rest) = text.split_once(marker).unwrap_or_else(|| panic!("no {marker}"));
    let rest = rest.trim_start_matches(|c: char| !c.is_ascii_digit());
    let (digits, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap());
    (digits.parse().unwrap(), rest)
}

/// Returns the value in one cell of the sizing table.
fn documented<T: FromStr<Err: Debug>>(row: &str, column: usize) -> T {
    let page = read("sizing.md").replace(['`', ','], "");
    let line = page.lines().find(|line| line.starts_with(&format!("| {row} |"))).unwrap();
    line.split('|').nth(column + 1).unwrap().trim().parse().unwrap()
}

/// Returns the documented bytes for one copy of an entry.
pub(crate) fn budget(row: &str) -> u64 {
    (1000.0 * documented::<f64>(row, 1)).round() as u64
}

#[test]
fn the_table_limits_of_each_manifest_fit_its_memory_limit() {
    let with_copies = |row| budget(row) * documented::<u64>(row, 2);
    for (name, marker, gibibytes) in [
        ("kubernetes/statefulset.yaml", "limits: {memory:", "Gi"),
        ("docker/compose.yml", "mem_limit:", "g"),
    ] {
        let manifest = read(name);
        let (limit, unit) = number_after(&manifest, marker);
        assert!(unit.starts_with(gibibytes), "{name}: the limit is in another unit");
        let mut needed = with_copies("fixed") + with_copies("rooms") + with_copies("watch history");
        needed += documented::<u64>("watch streams", 4) * with_copies("watch streams");
        for key in BOUNDS {
            let (bound, _) = number_after(&manifest, &format!("EMNETCHAIN_{}", key.to_uppercase()));
            assert_eq!(bound, documented::<u64>(key, 4), "{name} and sizing.md differ on {key}");
            let beside = match key {
                "clients_max" => with_copies("user and data") + with_copies("farewells"),
                "connections_max" => with_copies("unfinished write"),
                _ => 0,
            };
            needed += bound * (with_copies(key) + beside);
        }
        assert!(needed <= limit << 30, "{name}: the bounds need {needed} bytes");
    }
}

/// A memory limit without lower table limits would turn a full registry into a crash loop.
#[test]
fn the_systemd_unit_sets_no_memory_limit() {
    let unit = read("systemd/emnetchain.service");
    assert!(!unit.contains("MemoryMax=") && !unit.contains("MemoryHigh="));
}
