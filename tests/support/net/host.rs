//! One machine of the test network: a network namespace and a mount namespace.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Read as _},
    marker::PhantomData,
    os::fd::AsRawFd as _,
    path::Path,
    process::{Command, Stdio},
};

use super::super::{Finish as _, process::ChildGuard};

/// Prepares the namespaces, reports that, and keeps them until its standard input closes.
/// Duplicate address detection would leave new IPv6 addresses unusable for a second.
const HOLD: &str = r#"
    mount --bind "$1" /etc/resolv.conf
    cd /proc/sys/net
    for key in ipv6/conf/all/accept_dad ipv6/conf/default/accept_dad \
        ipv4/conf/all/rp_filter ipv4/conf/default/rp_filter; do echo 0 > $key; done
    for key in ipv4/ip_forward ipv6/conf/all/forwarding; do echo 1 > $key; done
    ip link set lo up
    echo
    exec cat
"#;

/// A machine. It shares the test's files, but its own mounts are private.
#[derive(Debug)]
pub struct Host {
    holder: ChildGuard,
}

impl Host {
    pub(super) fn new(resolv_conf: &Path) -> Self {
        let mut holder = Command::new("unshare")
            .args(["--net", "--mount", "--propagation", "slave", "sh", "-ec", HOLD, "sh"])
            .arg(resolv_conf)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("unshare starts");
        let ready = holder.stdout.take().expect("piped").read_exact(&mut [0]);
        ready.expect("namespaces can be created (this needs root)");
        Self { holder: ChildGuard(holder) }
    }

    /// Returns the id of the process that keeps this host's namespaces alive.
    pub(super) fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// Returns the prefix that makes a command line run on this host, in the directory `/`. The
    /// program keeps the process id, so signals and exit codes are its own.
    pub fn wrapper(&self) -> [String; 4] {
        let target = format!("--target={}", self.pid());
        ["nsenter", &target, "--net", "--mount"].map(str::to_owned)
    }

    /// Returns a command that runs on this host.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let [nsenter, arguments @ ..] = self.wrapper();
        let mut command = Command::new(nsenter);
        command.args(arguments).arg(program);
        // The real machine's proxy cannot be reached from the test network.
        for name in ["https_proxy", "http_proxy", "all_proxy", "no_proxy"] {
            command.env_remove(name).env_remove(name.to_ascii_uppercase());
        }
        command
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub fn shell(&self, script: &str) -> String {
        let output = self.command("sh").args(["-ec", script]).finish();
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Applies nftables commands.
    pub fn nft(&self, rules: &str) {
        self.shell(&format!("nft -f - <<'END'\n{rules}\nEND"));
    }

    /// Calls a function in this host's network. Sockets that it opens stay there. It must not
    /// look up names: the resolver's settings are in the mount namespace.
    pub fn within<T>(&self, function: impl FnOnce() -> T) -> T {
        let _entered = self.enter_thread();
        function()
    }

    pub(super) fn enter_thread(&self) -> Entered {
        let previous = File::open("/proc/thread-self/ns/net").unwrap();
        set_network(&File::open(format!("/proc/{}/ns/net", self.pid())).unwrap());
        Entered { previous, _same_thread: PhantomData }
    }
}

/// Moves the thread back to its previous network when dropped.
#[derive(Debug)]
pub(super) struct Entered {
    previous: File,
    /// Like a lock's guard, it may be shared with other threads but not sent to one.
    _same_thread: PhantomData<std::sync::MutexGuard<'static, ()>>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        set_network(&self.previous);
    }
}

#[allow(unsafe_code, reason = "the standard library has no setns")]
fn set_network(namespace: &File) {
    // SAFETY: the call takes an open descriptor and no memory.
    let result = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
    assert_eq!(result, 0, "setns: {}", io::Error::last_os_error());
}
