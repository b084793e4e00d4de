//! Notices that the system was suspended. `Instant` stands still meanwhile, except on Windows.

use std::time::Duration;

/// A smaller difference may come from reading two clocks one after the other.
const SUSPEND_MIN: Duration = Duration::from_secs(1);

/// Reports each suspend once.
#[derive(Debug)]
pub struct SuspendWatch {
    reported: Duration,
}

impl SuspendWatch {
    #[expect(clippy::new_without_default, reason = "it reads the clocks")]
    pub fn new() -> Self {
        Self { reported: suspended() }
    }

    /// Returns for how long the system was suspended since the last report.
    pub fn poll(&mut self) -> Option<Duration> {
        let time = suspended().checked_sub(self.reported).filter(|time| *time >= SUSPEND_MIN)?;
        self.reported += time;
        Some(time)
    }
}

/// Returns the time in suspend since boot. A preemption between the two readings lowers it.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
#[allow(unsafe_code, reason = "std has no clock that counts a suspend")]
fn suspended() -> Duration {
    #[cfg(not(target_vendor = "apple"))]
    let clocks = [libc::CLOCK_BOOTTIME, libc::CLOCK_MONOTONIC];
    #[cfg(target_vendor = "apple")]
    let clocks = [libc::CLOCK_MONOTONIC_RAW, libc::CLOCK_UPTIME_RAW];
    let [total, awake] = clocks.map(|clock| {
        let mut time = std::mem::MaybeUninit::<libc::timespec>::uninit();
        // SAFETY: the pointer is valid, and the call has filled the value if it returns 0.
        let time = unsafe {
            (libc::clock_gettime(clock, time.as_mut_ptr()) == 0).then(|| time.assume_init())?
        };
        Some(Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec.try_into().ok()?))
    });
    total.zip(awake).map_or_default(|(total, awake)| total.saturating_sub(awake))
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn suspended() -> Duration {
    Duration::ZERO
}
