//! A pod's container: the image as a read-only root, its mounts, its user and its environment.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use super::{
    image::{Image, ImageConfig},
    process::{Terminal, shell},
};
use crate::support::net::Host;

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
    fn path(&self, inside: &str) -> PathBuf {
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

    pub(crate) fn start(&self) -> Terminal {
        Terminal::spawn(self.exec().args(&self.config.command))
    }
}
