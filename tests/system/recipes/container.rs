//! A container: the image as a read-only root, its mounts, its user and its environment.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use super::{
    image::{Image, ImageConfig},
    process::{Process, shell, succeed},
};
use crate::support::{Finish as _, eventually, net::Host};

pub(crate) struct Container {
    pub(crate) config: ImageConfig,
    dir: TempDir,
    network: [String; 4],
    /// Shell commands, run in the root directory.
    mounts: Vec<String>,
}

impl Container {
    /// Creates a container in the network of `host`, with this `/etc/hosts`.
    pub(crate) fn new(image: &Image, host: &Host, hosts_file: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let layer = image.root.path().display();
        shell(dir.path(), &format!("cp -al '{layer}' root; mkdir -p root/{{etc,proc}}"));
        fs::write(dir.path().join("root/etc/hosts"), hosts_file).unwrap();
        let mounts = vec!["mount -t proc proc proc".to_owned()];
        Self { config: image.config.clone(), dir, network: host.wrapper(), mounts }
    }

    /// Returns where a path of the image is on this machine.
    pub(crate) fn path(&self, inside: &str) -> PathBuf {
        self.dir.path().join("root").join(&inside[1..])
    }

    pub(crate) fn bind(&mut self, source: &Path, target: &str) {
        let point = self.path(target);
        if source.is_file() {
            fs::create_dir_all(point.parent().unwrap()).unwrap();
            fs::write(point, "").unwrap();
        } else {
            fs::create_dir_all(point).unwrap();
        }
        self.mounts.push(format!("mount --bind '{}' .{target}", source.display()));
    }

    /// Mounts a new volume which, as in Docker, starts as the image's directory.
    pub(crate) fn volume(&mut self, target: &str) {
        let volume = self.dir.path().join(format!("volume-{}", self.mounts.len()));
        succeed(Command::new("cp").arg("-a").arg(self.path(target)).arg(&volume));
        self.bind(&volume, target);
    }

    pub(crate) fn tmpfs(&mut self, target: &str, options: &str) {
        fs::create_dir_all(self.path(target)).unwrap();
        self.mounts.push(format!("mount -t tmpfs -o {options} tmpfs .{target}"));
    }

    /// Returns a command that runs its arguments in the container.
    pub(crate) fn exec(&self) -> Command {
        let script = format!(
            r#"mount --bind -o ro "$0" "$0"; cd "$0"; {}; exec chroot --userspec={} . "$@""#,
            self.mounts.join("; "),
            self.config.user
        );
        let mut command = Command::new(&self.network[0]);
        command.args(&self.network[1..]).args(["unshare", "--mount", "sh", "-ec", &script]);
        command.arg(self.path("/"));
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").envs(&self.config.env);
        command
    }

    pub(crate) fn entrypoint(&self) -> Command {
        let mut command = self.exec();
        command.args(&self.config.entrypoint);
        command
    }

    pub(crate) fn start(&self) -> Process {
        Process::spawn(self.entrypoint().args(&self.config.cmd))
    }

    /// Waits until the health check gives this result, and returns its standard error.
    pub(crate) fn wait_for_health(&self, is_healthy: bool) -> String {
        eventually(if is_healthy { "it is healthy" } else { "it is unhealthy" }, || {
            let output = self.exec().args(&self.config.healthcheck).finish();
            (output.status.success() == is_healthy)
                .then(|| String::from_utf8(output.stderr).unwrap())
        })
    }
}
