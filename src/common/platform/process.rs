//! The open file limit of the process, and its CPU, memory and descriptor metrics.

use std::io;

/// Raises the soft open file limit, which is low by default, as far as permitted. Windows has no
/// such limit.
///
/// # Errors
/// If the limit stays as it is.
pub fn raise_descriptor_limit() -> io::Result<()> {
    system::raise_descriptor_limit()
}

/// Returns the number of files that the process may have open; [`usize::MAX`] without a limit.
pub fn descriptors_max() -> usize {
    system::descriptors_max().unwrap_or(usize::MAX)
}

/// Returns the metrics of the process itself: its time, memory and descriptors, from `/proc`. Only
/// Linux has that; elsewhere `/metrics` has no line named `process_*`.
pub fn figures() -> Vec<prometheus::proto::MetricFamily> {
    #[cfg(target_os = "linux")]
    return linux::figures();
    #[cfg(not(target_os = "linux"))]
    Vec::new()
}

#[cfg(target_os = "linux")]
mod linux {
    use std::{fs, sync::LazyLock};

    use prometheus::{Counter, IntGauge, core::Collector as _, proto::MetricFamily};

    use super::Stat;

    /// The unit of times in `/proc` (`USER_HZ`), which is part of the kernel's ABI.
    const TICKS_PER_SECOND: u64 = 100;

    /// Read once: the boot time moves with the wall clock, and a change would look like a restart.
    static BOOT_TIME: LazyLock<Option<u64>> = LazyLock::new(|| {
        let text = fs::read_to_string("/proc/stat").ok()?;
        text.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()
    });

    /// The collector of the prometheus crate truncates processor time to whole seconds.
    pub(super) fn figures() -> Vec<MetricFamily> {
        let Some(stat) = Stat::of("self") else { return Vec::new() };
        let resident = stat.resident_pages * rustix::param::page_size() as u64;
        let start = BOOT_TIME.map(|boot| boot + stat.start_ticks / TICKS_PER_SECOND);
        let limit = super::system::descriptors_max().map(|limit| limit as u64);
        let gauges = [
            ("open_fds", "Number of open file descriptors.", open_descriptors()),
            ("max_fds", "Maximum number of open file descriptors.", limit),
            ("virtual_memory_bytes", "Virtual memory size in bytes.", Some(stat.virtual_bytes)),
            ("resident_memory_bytes", "Resident memory size in bytes.", Some(resident)),
            ("start_time_seconds", "Start time of the process since unix epoch in seconds.", start),
            ("threads", "Number of OS threads in the process.", Some(stat.threads)),
        ];
        let gauges = gauges.into_iter().filter_map(|(name, help, value)| {
            let gauge = IntGauge::new(format!("process_{name}"), help).ok()?;
            gauge.set(value?.try_into().ok()?);
            Some(gauge.collect())
        });
        let help = "Total user and system CPU time spent in seconds.";
        let cpu = Counter::new("process_cpu_seconds_total", help).map(|counter| {
            counter.inc_by(stat.cpu_ticks as f64 / TICKS_PER_SECOND as f64);
            counter.collect()
        });
        gauges.chain(cpu).flatten().collect()
    }

    /// Since Linux 6.2 the directory's size is the count, which saves listing every connection.
    fn open_descriptors() -> Option<u64> {
        match fs::metadata("/proc/self/fd").ok()?.len() {
            0 => Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64),
            count => Some(count),
        }
    }
}

/// Fields of `/proc/PID/stat`.
#[cfg(any(target_os = "linux", test, feature = "test-util"))]
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "tests read only the time"))]
struct Stat {
    cpu_ticks: u64,
    threads: u64,
    start_ticks: u64,
    virtual_bytes: u64,
    resident_pages: u64,
}

#[cfg(any(target_os = "linux", test, feature = "test-util"))]
impl Stat {
    fn of(process: &str) -> Option<Self> {
        let bytes = std::fs::read(format!("/proc/{process}/stat")).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        // The second field is the program's name, which may hold any bytes.
        let (_, rest) = text.rsplit_once(')')?;
        // Numbered as in proc_pid_stat(5).
        let field = |number: usize| rest.split_whitespace().nth(number - 3)?.parse::<u64>().ok();
        Some(Self {
            cpu_ticks: field(14)? + field(15)?,
            threads: field(20)?,
            start_ticks: field(22)?,
            virtual_bytes: field(23)?,
            resident_pages: field(24)?,
        })
    }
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
#[cfg(any(test, feature = "test-util"))]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
pub mod of {
    use std::fs;

    /// Returns the processor time of a process, in ticks.
    pub fn cpu_ticks(process: u32) -> u64 {
        super::Stat::of(&process.to_string()).unwrap().cpu_ticks
    }

    /// Returns the resident memory that a process has allocated, in KiB. Its program's pages do not
    /// count, because the kernel drops and reloads them at any time.
    pub fn resident_kib(process: u32) -> usize {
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
