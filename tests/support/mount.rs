//! Private file systems for a test, on which it can simulate a power cut or a freeze. No other
//! process sees them.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use tempfile::TempDir;

/// A Python script that makes ext4 drop all unsynced data, as a power cut does. It opens all file
/// systems before it cuts the first, so that the cuts are as close to simultaneous as possible.
const CUT_POWER: &str = "
import fcntl, os, struct, sys
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587d, 2
for disk in [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]:
    fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, struct.pack('I', NO_LOG_FLUSH))
";

/// A file system in its own mount namespace. Both disappear when this is dropped.
#[derive(Debug)]
pub struct Mount {
    holder: Child,
    dir: TempDir,
    /// The `nsenter` command that enters the namespace.
    enter: Vec<String>,
}

impl Mount {
    /// Mounts by a shell command, which finds the mount point in `$0`.
    pub fn new(mount: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let script = format!("{mount}\necho mounted\nread _");
        let (holder, line) =
            start_holder(&["unshare", "-m", "sh", "-ec", &script, path(dir.path())]);
        assert_eq!(line, "mounted\n", "{mount}");
        let namespace = format!("--mount=/proc/{}/ns/mnt", holder.id());
        Self { holder, dir, enter: vec!["nsenter".to_owned(), namespace] }
    }

    /// An ext4 file system in a file.
    pub fn ext4(image: &Path) -> Self {
        let file = fs::File::create(image).unwrap();
        file.set_len(64 << 20).unwrap();
        run(&["mkfs.ext4", "-q", "-F", path(image)]);
        Self::new(&format!("mount -o loop {} \"$0\"", path(image)))
    }

    /// Returns the path for the service's data directory, which is valid inside the namespace.
    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns a command line that enters the namespace, and runs `then` there.
    pub fn wrapper<'a>(&'a self, then: &[&'a str]) -> Vec<&'a str> {
        self.enter.iter().map(String::as_str).chain(then.iter().copied()).collect()
    }

    /// Runs a shell command inside the namespace, with the mount point in `$0`.
    pub fn run(&self, command: &str) {
        run(&self.wrapper(&["sh", "-ec", command, path(self.dir.path())]));
    }

    /// Discards all unsynced data. Every later operation fails until [`Self::restore_power`].
    pub fn cut_power(&self) {
        cut_power_of([self]);
    }

    /// Blocks all writes, as a volume snapshot or an unreachable storage network does.
    pub fn freeze(&self) -> Frozen {
        // However the test ends, the script's input closes, and the script thaws the file system.
        let script = "fsfreeze -f \"$0\"; echo frozen; read _ || true; fsfreeze -u \"$0\"";
        let command = self.wrapper(&["sh", "-ec", script, path(self.dir.path())]);
        let (keeper, line) = start_holder(&command);
        let frozen = Frozen(keeper);
        assert_eq!(line, "frozen\n");
        frozen
    }

    /// Remounts the file system, with the data that had reached the disk.
    pub fn restore_power(&self, image: &Path) {
        self.run(&format!("umount \"$0\"; mount -o loop {} \"$0\"", path(image)));
    }
}

/// As [`Mount::cut_power`], for several file systems at once.
pub fn cut_power_of<'a>(mounts: impl IntoIterator<Item = &'a Mount>) {
    // `/proc/PID/root` of a process in the namespace gives access to the mounts there.
    let seen =
        |mount: &Mount| format!("/proc/{}/root{}", mount.holder.id(), mount.dir.path().display());
    let paths: Vec<String> = mounts.into_iter().map(seen).collect();
    let command = ["python3", "-c", CUT_POWER].into_iter().chain(paths.iter().map(String::as_str));
    run(&command.collect::<Vec<_>>());
}

/// A file system on which all writes wait until this is dropped.
#[derive(Debug)]
pub struct Frozen(Child);

impl Drop for Frozen {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let status = self.0.wait().unwrap();
        assert!(std::thread::panicking() || status.success(), "it is frozen still: {status}");
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // The namespace ends with its last process, and the mounts with it.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

/// Converts a path into a command-line argument.
pub fn path(path: &Path) -> &str {
    path.to_str().expect("temporary folders have plain names")
}

/// Runs a command, which must succeed.
pub fn run(command: &[&str]) {
    let status = Command::new(command[0]).args(&command[1..]).status().unwrap();
    assert!(status.success(), "{command:?}: {status}");
}

/// Starts a program that sets something up, prints a line, and keeps that state until its input
/// closes. Returns the child and the line.
fn start_holder(command: &[&str]) -> (Child, String) {
    let mut keeper = Command::new(command[0])
        .args(&command[1..])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(keeper.stdout.take().unwrap()).read_line(&mut line).unwrap();
    (keeper, line)
}
