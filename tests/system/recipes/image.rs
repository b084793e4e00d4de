//! Builds the image by the Dockerfile's instructions. This machine's `/usr`, `/etc` and Rust
//! toolchain stand in for the base image. An instruction that is not understood fails the test.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsStr,
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use super::{
    files::{instructions, repository},
    process::{PROGRAM, shell, succeed},
};
use crate::support::privileged::require;

/// The settings of an image, which a container may override.
#[derive(Clone, Default)]
pub(crate) struct ImageConfig {
    pub(crate) user: String,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) entrypoint: Vec<String>,
    pub(crate) cmd: Vec<String>,
    pub(crate) healthcheck: Vec<String>,
}

pub(crate) struct Image {
    pub(crate) root: TempDir,
    pub(crate) config: ImageConfig,
}

impl Image {
    /// Does what `docker build --build-arg PROFILE=dev` does.
    pub(crate) fn build() -> Self {
        require(&["bwrap", "strip", "ldd", "chroot", "curl"]);
        let lines = instructions("docker/Dockerfile");
        let last = lines.iter().position(|line| line == "FROM scratch").unwrap();
        let stage = build_stage(&lines[..last]);
        let (root, mut config) = (TempDir::new().unwrap(), ImageConfig::default());
        for line in &lines[last + 1..] {
            let exec_form = || serde_json::from_str(&line[line.find('[').unwrap()..]).unwrap();
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["COPY", "--from=build", owner, from, "/"] => {
                    let owner = owner.strip_prefix("--chown=").unwrap();
                    let stage = stage.path().display();
                    shell(root.path(), &format!("cp -a '{stage}{from}.' .; chown -R {owner} *"));
                }
                ["USER", user] => config.user = user.to_owned(),
                ["ENV", ref pairs @ ..] => config.env.extend(pairs.iter().map(|it| variable(it))),
                ["ENTRYPOINT", ..] => config.entrypoint = exec_form(),
                ["CMD", ..] => config.cmd = exec_form(),
                ["HEALTHCHECK", ..] => config.healthcheck = exec_form(),
                ["EXPOSE" | "VOLUME", ..] => {}
                _ => panic!("not replayed: {line}"),
            }
        }
        Self { root, config }
    }
}

fn variable(assignment: &str) -> (String, String) {
    let (name, value) = assignment.split_once('=').unwrap();
    (name.to_owned(), value.to_owned())
}

/// Runs the first stage, and returns its file system.
fn build_stage(lines: &[String]) -> TempDir {
    let (cache, _lock) = build_cache();
    let (stage, mut workdir, mut args) = (TempDir::new().unwrap(), "/", BTreeMap::new());
    for line in lines {
        match line.split_once(' ').unwrap() {
            ("FROM", base) => {
                assert!(base.starts_with(concat!("rust:", env!("CARGO_PKG_RUST_VERSION"))));
            }
            ("WORKDIR", dir) => workdir = dir,
            ("COPY", ". .") => copy_context(&stage.path().join(&workdir[1..])),
            ("ARG", "PROFILE=dist") => args.extend([variable("PROFILE=dev")]),
            ("ARG", assignment) => args.extend([variable(assignment)]),
            ("RUN", script) => {
                let mut run = base_image(stage.path());
                run.arg("--bind").arg(&cache).arg(format!("{workdir}/target")).envs(&args);
                // No time limit: this may compile every dependency.
                let output = run.args(["--chdir", workdir, "sh", "-c", script]).output().unwrap();
                let log = String::from_utf8_lossy(&output.stderr);
                assert!(output.status.success(), "{line}\n{log}");
            }
            _ => panic!("not replayed: {line}"),
        }
    }
    stage
}

/// Copies exactly the files that the ignore file admits.
fn copy_context(to: &Path) {
    let rules = instructions("docker/Dockerfile.dockerignore");
    assert_eq!(rules[0], "*");
    let admitted = rules[1..].iter().map(|rule| rule.strip_prefix('!').expect("an exception"));
    fs::create_dir_all(to).unwrap();
    let mut copy = Command::new("cp");
    succeed(copy.current_dir(repository()).args(["-a", "--parents"]).args(admitted).arg(to));
}

/// Returns a sandbox that has the toolchain, but neither the repository nor a network.
fn base_image(root: &Path) -> Command {
    let default_home = || env::home_dir().unwrap().join(".cargo");
    let cargo_home = env::var_os("CARGO_HOME").map_or_else(default_home, PathBuf::from);
    let sysroot = succeed(Command::new("rustc").args(["--print", "sysroot"]));
    let sysroot = sysroot.trim();
    let mut sandbox = Command::new("bwrap");
    sandbox.args(["--unshare-net", "--die-with-parent", "--bind"]).arg(root).arg("/");
    sandbox.args(["--proc", "/proc", "--dev", "/dev", "--tmpfs", "/tmp"]);
    for dir in ["/usr", "/bin", "/lib", "/lib64", "/etc", sysroot] {
        sandbox.args(["--ro-bind-try", dir, dir]);
    }
    sandbox.arg("--bind").args([&cargo_home, &cargo_home]);
    sandbox.env_clear().env("PATH", format!("{sysroot}/bin:/usr/bin:/bin"));
    sandbox.env("CARGO_HOME", cargo_home).env("CARGO_NET_OFFLINE", "true");
    // Otherwise the copied dependencies would not fit.
    let is_setting =
        |name: &OsStr| name == "CARGO_INCREMENTAL" || name == "CARGO_PROFILE_DEV_DEBUG";
    sandbox.envs(env::vars_os().filter(|(name, _)| is_setting(name)));
    sandbox
}

/// Locks a target directory that starts with this build's compiled dependencies. Building in the
/// real one would replace the program under other tests.
fn build_cache() -> (PathBuf, File) {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("image");
    fs::create_dir_all(&cache).unwrap();
    let lock = File::create(cache.join("lock")).unwrap();
    lock.lock().unwrap();
    let mut copy = Command::new(repository().join("tests/stages/copy-dependencies"));
    // No time limit: the first copy may be gigabytes.
    let status = copy.arg(Path::new(PROGRAM).parent().unwrap()).arg(cache.join("debug")).status();
    assert!(status.unwrap().success());
    (cache, lock)
}
