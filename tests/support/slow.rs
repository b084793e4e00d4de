//! Makes an instance's syncs slow, or makes them hang. A library that is loaded with `LD_PRELOAD`
//! sleeps before each `fsync` and `fdatasync`. It affects no other call, and a process whose syncs
//! hang can still be killed as usual. A tracer that delays system calls would also hold up the exit
//! of the process, and the calls of its other threads.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use tempfile::TempDir;

/// A delay that is longer than any test.
pub const FOR_EVER: Duration = Duration::from_secs(3600);

/// The C source of the preloaded library that delays `fsync` and `fdatasync`. The environment
/// variable `SYNCS_TAKE` names a control file, which has the delay in milliseconds, and a text that
/// the synced file's path must contain. A waiting sync keeps rereading that file, so that a test
/// can end the delay early.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long wanted(const char *path) {
    char text[256] = {0}, of[200] = {0};
    long time = 0;
    int file = open(getenv("SYNCS_TAKE"), O_RDONLY | O_CLOEXEC);
    if (file < 0) return 0;
    long count = read(file, text, sizeof text - 1);
    close(file);
    if (count <= 0 || sscanf(text, "%ld %199s", &time, of) < 1) return 0;
    return strstr(path, of) ? time : 0;
}

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void take_time(int file) {
    struct timespec piece = {0, 5000000};
    char link[64], path[512] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0) return;
    for (long began = now_ms(); now_ms() - began < wanted(path);) nanosleep(&piece, 0);
}

int fsync(int file) { take_time(file); return syscall(SYS_fsync, file); }
int fdatasync(int file) { take_time(file); return syscall(SYS_fdatasync, file); }
"#;

/// Compiles the library in a directory, and returns its path.
pub fn make_library(dir: &Path) -> PathBuf {
    let (source, library) = (dir.join("slow.c"), dir.join("slow.so"));
    fs::write(&source, LIBRARY).unwrap();
    let mut compiler = Command::new("cc");
    compiler.args(["-O1", "-shared", "-fPIC", "-o"]).args([&library, &source]);
    assert!(compiler.status().unwrap().success());
    library
}

/// Controls the sync latency of one instance.
#[derive(Debug)]
pub struct Syncs {
    library: PathBuf,
    /// The directory of the file that sets the delay.
    dir: PathBuf,
}

impl Syncs {
    /// Starts without a delay. The control file will be in `dir`, which must exist.
    pub fn new(library: &Path, dir: &Path) -> Self {
        Self { library: library.to_owned(), dir: dir.to_owned() }
    }

    /// Returns the wrapper command through which the instance must be started.
    pub fn wrapper(&self) -> Vec<String> {
        let (library, takes) = (self.library.display(), self.dir.join("takes"));
        let set = [format!("LD_PRELOAD={library}"), format!("SYNCS_TAKE={}", takes.display())];
        ["env".to_owned()].into_iter().chain(set).collect()
    }

    /// Makes every sync take this long, including the syncs that are already waiting.
    pub fn take(&self, time: Duration) {
        self.take_of("/", time);
    }

    /// As [`Self::take`], but only for files whose path contains `file`. Other files get no delay.
    pub fn take_of(&self, file: &str, time: Duration) {
        let draft = self.dir.join("draft");
        fs::write(&draft, format!("{} {file}", time.as_millis())).unwrap();
        fs::rename(draft, self.dir.join("takes")).unwrap();
    }
}

/// A directory on tmpfs, where a sync takes only the time that the test sets. A busy disk could add
/// enough to count as stalled.
pub struct SlowDisk {
    pub syncs: Syncs,
    pub dir: TempDir,
    /// The library is elsewhere, because tmpfs is often mounted with `noexec`.
    _library: TempDir,
}

impl SlowDisk {
    pub fn create() -> Self {
        let (dir, library) = (TempDir::new_in("/dev/shm").unwrap(), TempDir::new().unwrap());
        let syncs = Syncs::new(&make_library(library.path()), dir.path());
        Self { syncs, dir, _library: library }
    }
}
