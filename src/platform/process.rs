//! The open file limit of the process, and its CPU, memory and descriptor metrics.

use std::io;

/// Raises the soft open file limit, which is low by default, as far as permitted. Windows has no
/// such limit.
///
/// # Errors
/// If the limit stays as it is.
pub(crate) fn raise_descriptor_limit() -> io::Result<()> {
    system::raise_descriptor_limit()
}

/// Returns the number of files that the process may have open; [`usize::MAX`] without a limit.
pub(crate) fn descriptors_max() -> usize {
    system::descriptors_max().unwrap_or(usize::MAX)
}

/// Returns the metrics of the process itself: its time, memory and descriptors, from `/proc`. Only
/// Linux has that; elsewhere `/metrics` has no line named `process_*`.
pub(crate) fn figures() -> Vec<prometheus::proto::MetricFamily> {
    #[cfg(target_os = "linux")]
    return linux::figures();
    #[cfg(not(target_os = "linux"))]
    Vec::new()
}

#[cfg(target_os = "linux")]
mod linux {
    use prometheus::{
        Counter, core::Collector as _, process_collector::ProcessCollector, proto::MetricFamily,
    };

    const CPU: &str = "process_cpu_seconds_total";

    /// The unit of times in `/proc` (`USER_HZ`), which is part of the kernel's ABI.
    const TICKS_PER_SECOND: f64 = 100.0;

    pub(super) fn figures() -> Vec<MetricFamily> {
        let mut families = ProcessCollector::for_self().collect();
        // The library truncates it to whole seconds, so its rate is 0 under light load.
        families.retain(|family| family.name() != CPU);
        let counter = Counter::new(CPU, "Total user and system CPU time spent in seconds.");
        if let (Ok(counter), Some(ticks)) = (counter, super::cpu_ticks("self")) {
            counter.inc_by(ticks as f64 / TICKS_PER_SECOND);
            families.extend(counter.collect());
        }
        families
    }
}

/// Returns the processor time of a process in `/proc`, in ticks.
#[cfg(any(target_os = "linux", test))]
fn cpu_ticks(process: &str) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let user_and_system = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    user_and_system.map(|ticks| ticks.parse::<u64>().ok()).sum()
}

#[cfg(unix)]
mod system {
    use std::io;

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    /// macOS reports an unlimited hard limit but rejects values above this (`OPEN_MAX`).
    const APPLE_DESCRIPTORS_MAX: u64 = 10_240;

    pub(super) fn raise_descriptor_limit() -> io::Result<()> {
        let limit = getrlimit(Resource::Nofile);
        let wanted = match limit.maximum {
            None if cfg!(target_vendor = "apple") => Some(APPLE_DESCRIPTORS_MAX),
            maximum => maximum,
        };
        let is_enough = limit.current.is_none() || wanted.is_some_and(|w| limit.current >= Some(w));
        if !is_enough {
            setrlimit(Resource::Nofile, Rlimit { current: wanted, ..limit })?;
        }
        Ok(())
    }

    pub(super) fn descriptors_max() -> Option<usize> {
        getrlimit(Resource::Nofile).current?.try_into().ok()
    }
}

#[cfg(windows)]
mod system {
    use std::io;

    #[expect(clippy::unnecessary_wraps, reason = "other systems may refuse it")]
    pub(super) fn raise_descriptor_limit() -> io::Result<()> {
        Ok(())
    }

    pub(super) fn descriptors_max() -> Option<usize> {
        None
    }
}

/// Figures of other processes, for tests; they are read from `/proc`, so only Linux has them.
#[cfg(test)]
pub(crate) mod of {
    use std::fs;

    /// Returns the processor time of a process, in ticks.
    pub(crate) fn cpu_ticks(process: u32) -> u64 {
        super::cpu_ticks(&process.to_string()).unwrap()
    }

    /// Returns the resident memory that a process has allocated, in KiB. Its program's pages do not
    /// count, because the kernel drops and reloads them at any time.
    pub(crate) fn resident_kib(process: u32) -> usize {
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }
}

#[cfg(test)]
mod tests {
    #[cfg(target_os = "linux")]
    #[test]
    fn the_limit_of_open_files_is_what_the_kernel_says() {
        use super::*;

        raise_descriptor_limit().unwrap();
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
        let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
        let soft = line.split_whitespace().nth(3).unwrap();
        assert_eq!(soft.parse().unwrap_or(usize::MAX), descriptors_max());
        assert!(figures().iter().any(|family| family.name() == "process_open_fds"));
    }
}
