//! Marks lines on standard error with their priority, so that `journalctl -p` can filter them.
//!
//! The journal reads a prefix such as `<4>` from each line, and removes it; see sd-daemon(3).

use tracing::Level;

/// Returns whether standard error goes to systemd's journal. `JOURNAL_STREAM` alone does not prove
/// that, because a child process inherits the variable even if its output is redirected.
#[cfg(target_os = "linux")]
pub fn receives_stderr() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(std::io::stderr())
        .is_ok_and(|stderr| stream == format!("{}:{}", stderr.st_dev, stderr.st_ino))
}

/// Returns false: only Linux has systemd.
#[cfg(not(target_os = "linux"))]
pub fn receives_stderr() -> bool {
    false
}

/// Prefixes every line of a message, because the journal stores each line as a separate entry.
pub fn with_priority(level: Level, message: &[u8]) -> Vec<u8> {
    let prefix: &[u8] = match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        _ => b"<7>",
    };
    let lines = message.split_inclusive(|byte| *byte == b'\n');
    lines.flat_map(|line| [prefix, line]).collect::<Vec<_>>().concat()
}
