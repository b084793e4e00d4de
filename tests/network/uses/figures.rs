//! The time and the memory of file transfers. The long form measures them with a release build;
//! the short form checks a chain of nine with a small file.

use std::{fs, path::Path, thread, time::Duration};

use emnetchain_common::base::clock;

use super::{
    Lab,
    transfer::{MB, Receiver, patiently},
};
use crate::{
    is_soak,
    support::slow::{FOR_EVER, Syncs, make_library},
    terminal::Terminal,
};

const RECEIVERS: usize = 8;

const MEMORY_MAX: u64 = 100 * MB;

/// Returns the size of the long form's file: 200 MB, or `EMNETCHAIN_TEST_FILE_MB`.
fn file_bytes() -> u64 {
    std::env::var("EMNETCHAIN_TEST_FILE_MB").map_or(200, |text| text.parse().unwrap()) * MB
}

/// Returns the peak resident memory of a process that is still running.
fn peak_memory(process: &Terminal) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.pid())).ok()?;
    let kib = status.lines().find_map(|line| line.strip_circumfix("VmHWM:", "kB"))?;
    Some(kib.trim().parse::<u64>().unwrap() * 1024)
}

/// Sends a file in a new chain, prints the figures, and returns the time from the start of `send`
/// until the last receiver has the file. The receiver `victim` is killed halfway through.
fn measure(lab: &Lab, file: &Path, count: usize, victim: Option<usize>) -> Duration {
    let bytes = file.metadata().unwrap().len();
    let chain = format!("{bytes}-{count}-{}", victim.is_some());
    let mut receivers = lab.receivers(&chain, count);
    let started = clock::now();
    let mut sender = lab.sender(&chain, file, count, "30s");
    if let Some(victim) = victim {
        patiently("it has half", || (receivers[victim].bytes() >= bytes / 2).then_some(()));
        receivers.remove(victim).terminal.signal("KILL");
    }
    let (mut time, mut sender_memory) = (None, None);
    let status = patiently("the sender exits", || {
        sender_memory = sender_memory.max(peak_memory(&sender));
        let status = sender.exit_status();
        time = time.or(receivers.iter().all(Receiver::has_file).then(|| clock::now() - started));
        status
    });
    assert_eq!(status.code(), Some(if victim.is_some() { 69 } else { 0 }));
    receivers.iter().for_each(|receiver| receiver.assert_has_only(file));
    let receiver_memory = receivers.iter().map(|it| peak_memory(&it.terminal).unwrap()).max();
    let (time, memory) = (time.unwrap(), [sender_memory.unwrap(), receiver_memory.unwrap()]);
    eprintln!(
        "{} MB to {count}{}: {:.1} s; peak memory of the sender {} MB, of a receiver {} MB",
        bytes / MB,
        if victim.is_some() { ", of which a middle one is killed" } else { "" },
        time.as_secs_f64(),
        memory[0] / MB,
        memory[1] / MB,
    );
    assert!(memory.iter().all(|bytes| *bytes < MEMORY_MAX), "{memory:?}");
    time
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn transfer_time_is_compared_for_one_and_eight_receivers() {
    let lab = Lab::new(RECEIVERS + 1);
    if !is_soak() {
        measure(&lab, &lab.random_file(2 * MB), RECEIVERS, None);
        return;
    }
    eprintln!("lines without a limit:");
    measure(&lab, &lab.random_file(10 * file_bytes()), 3, None);

    eprintln!("lines of 50 Mbit/s in each direction:");
    lab.sites.iter().for_each(|site| lab.net.shape(*site, 50 * MB));
    let file = lab.random_file(file_bytes());
    let [one, all] = [1, RECEIVERS].map(|count| measure(&lab, &file, count, None));
    // Without pipelining, the ratio would equal the number of receivers. It is reported but not
    // asserted, because nine nodes can saturate the CPU and it then varies with the machine's load.
    let ratio = all.div_duration_f64(one);
    eprintln!("{RECEIVERS} receivers take {ratio:.2} times as long as one");
    measure(&lab, &file, RECEIVERS, Some(RECEIVERS / 2));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_stalled_disk_holds_up_the_sender_instead_of_filling_the_memory() {
    /// The event queue, the window and the history have 8 MiB each. Allocations are rounded up, and
    /// freed pages are returned late.
    const GROWTH_MAX: u64 = 55 * MB;

    let lab = Lab::new(2);
    let syncs = Syncs::new(&make_library(lab.dir.path()), lab.dir.path());
    // The receiver syncs its new folder as it starts.
    let receiver = lab.wrapped_receiver("files", 1, &syncs.wrapper());
    syncs.take(FOR_EVER);
    let (file, idle) = (lab.random_file(128 * MB), peak_memory(&receiver.terminal).unwrap());
    let mut sender = lab.sender("files", &file, 1, "5min");
    let progress = || (receiver.bytes(), peak_memory(&receiver.terminal).unwrap());
    let (_, peak) = patiently("neither the file nor the memory grows", || {
        let before = progress();
        thread::sleep(Duration::from_secs(2));
        (before.0 > 0 && progress() == before).then_some(before)
    });
    eprintln!("a stalled disk: a receiver grows from {} MB to {} MB", idle / MB, peak / MB);
    assert!(!receiver.has_file() && peak - idle < GROWTH_MAX, "{idle} to {peak}");
    syncs.take(Duration::ZERO);
    assert!(patiently("the sender exits", || sender.exit_status()).success());
    receiver.assert_has_only(&file);
}
