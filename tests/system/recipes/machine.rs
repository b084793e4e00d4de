//! A Debian 13 machine on a host of the test network, with systemd, Docker and nginx.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use tempfile::TempDir;

use super::{
    checkout::Checkout,
    files::repository,
    process::{Terminal, succeed},
};
use crate::support::{Finish as _, eventually, net::Host, privileged::require};

/// A control group below the test's own, for one systemd to manage.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new(name: &str) -> Self {
        let mounts = succeed(Command::new("findmnt").args(["-fnt", "cgroup2", "-o", "TARGET"]));
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap();
        let own = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap();
        let path = Path::new(mounts.trim()).join(own).join(name);
        fs::create_dir(&path).unwrap();
        Self(path)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // The group cannot be removed until its killed processes have exited.
        for _ in 0..100 {
            Command::new("find").arg(&self.0).args(["-type", "d", "-delete"]).finish();
            if !self.0.exists() {
                break;
            }
            thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Returns a file system that `.ci/install machines` has made.
fn installed(name: &str) -> PathBuf {
    let default = || env::home_dir().unwrap().join(".cache");
    let cache = env::var_os("XDG_CACHE_HOME").map_or_else(default, PathBuf::from);
    let path = cache.join("emnetchain").join(name);
    assert!(path.is_dir(), "this test needs `.ci/install machines`");
    path
}

/// Commands run in a folder that looks like a checkout after `cargo build --release`.
pub(crate) struct Machine {
    /// The checkout in which commands run. That of the last release must be chosen at the boot.
    pub(crate) checkout: Checkout,
    running: Option<(Terminal, Cgroup)>,
    network: [String; 4],
    disk: TempDir,
}

impl Machine {
    pub(crate) fn boot(host: &Host) -> Self {
        Self::boot_in(host, Checkout::Current)
    }

    pub(crate) fn boot_in(host: &Host, checkout: Checkout) -> Self {
        require(&["bwrap", "findmnt", "prometheus"]);
        let disk = TempDir::with_prefix("emnetchain-test-").unwrap();
        let mut machine = Self { checkout, running: None, network: host.wrapper(), disk };
        machine.power_on();
        machine
    }

    pub(crate) fn power_on(&mut self) {
        let cgroup = Cgroup::new(self.disk.path().file_name().unwrap().to_str().unwrap());
        let mut boot = Command::new(&self.network[0]);
        boot.args(&self.network[1..]).args(["unshare", "--mount", "sh"]);
        boot.arg(repository().join("tests/system/recipes/boot.sh"));
        boot.arg(&cgroup.0).arg(installed("machine")).arg(self.disk.path());
        for checkout in BTreeSet::from([Checkout::Current, self.checkout]) {
            let inside = Path::new(checkout.mount_point());
            for entry in fs::read_dir(checkout.root()).unwrap().map(Result::unwrap) {
                if entry.file_name() != "target" {
                    boot.arg("--ro-bind").arg(entry.path()).arg(inside.join(entry.file_name()));
                }
            }
            let built = inside.join("target/release/EMNetChain");
            boot.arg("--ro-bind").arg(checkout.program()).arg(built);
        }
        boot.args(["--ro-bind", "/usr/bin/prometheus", "/opt/prometheus"]);
        boot.arg("--ro-bind").arg(installed("base-image")).arg("/opt/base-image");
        let sandbox = Terminal::spawn(&mut boot);
        // Before this line is printed, a command could land outside the machine.
        sandbox.expect("booting");
        self.running = Some((sandbox, cgroup));
        self.wait_for("systemctl is-active basic.target");
        self.wait_for("systemctl is-active multi-user.target");
    }

    /// Kills all of the machine's processes.
    pub(crate) fn cut_power(&mut self) {
        self.running = None;
    }

    pub(crate) fn reboot(&mut self) {
        // This signal asks systemd for an orderly shutdown.
        succeed(Command::new("kill").args(["-s", "RTMIN+4", &self.init_pid()]));
        self.running.take().unwrap().0.wait();
        self.power_on();
    }

    fn init_pid(&self) -> String {
        let pid = self.running.as_ref().expect("the machine is on").0.pid();
        fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap().trim().to_owned()
    }

    /// Returns the machine's `/root`, as the test sees it.
    pub(crate) fn home(&self) -> PathBuf {
        self.disk.path().join("home")
    }

    pub(crate) fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--root", "--target", &self.init_pid(), "bash", "-ec"]);
        let folder = self.checkout.mount_point();
        command.arg(format!("cd {folder}; {script}")).env_clear().env("HOME", "/root");
        command.env("PATH", format!("/usr/local/bin:/usr/sbin:/usr/bin:{folder}/target/release"));
        command
    }

    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        succeed(&mut self.command(script))
    }

    /// Runs a script that must fail, and returns its standard error.
    #[track_caller]
    pub(crate) fn fail(&self, script: &str) -> String {
        let output = self.command(script).finish();
        assert!(!output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, script: &str) {
        eventually(script, || self.command(script).finish().status.success().then_some(()));
    }

    /// Makes the images that Docker would pull; the test network has no uplink.
    pub(crate) fn make_base_images(&self) {
        self.run("bash /src/tests/system/recipes/base-images.sh");
    }
}
