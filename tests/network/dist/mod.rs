//! The files of `make dist`, as users get them. The tutorial runs outside the checkout, and without
//! Rust.

mod c_library;
mod clients;
mod contents;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use tempfile::TempDir;

use crate::{
    manual::{ROOT, blocks, page},
    support::{
        net::{Access, Net},
        python::{run_build, run_build_command},
    },
    web::tutorial::follow_after_install,
};

/// Gives the host its own `/usr/local/bin`, in which `cargo` and `rustc` always fail.
const WITHOUT_RUST: &str = "
mount -t tmpfs tmpfs /usr/local/bin
ln -s /bin/false /usr/local/bin/cargo
ln -s /bin/false /usr/local/bin/rustc
";

/// Returns the released files: those in the folder `EMNETCHAIN_TEST_DIST`, or else of a new build.
fn artifacts() -> impl Iterator<Item = PathBuf> {
    static BUILT: LazyLock<String> = LazyLock::new(|| {
        std::env::var("EMNETCHAIN_TEST_DIST")
            .unwrap_or_else(|_| run_build(&Path::new(ROOT).join(".ci/dist")))
    });
    fs::read_dir(&*BUILT).unwrap().map(|file| file.unwrap().path())
}

/// Returns the file that has this text in its name.
fn artifact(text: &str) -> PathBuf {
    artifacts().find(|file| file.file_name().unwrap().to_str().unwrap().contains(text)).expect(text)
}

/// Unpacks an archive or the npm package, without its top directory.
fn unpack(text: &str) -> TempDir {
    let (dir, mut tar) = (TempDir::new().unwrap(), Command::new("tar"));
    tar.args(["--strip-components=1", "-xzf"]).arg(artifact(text)).current_dir(&dir);
    run_build_command(&mut tar);
    dir
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, python3, maturin, cargo-zigbuild"]
fn the_files_of_a_release_run_the_tutorial_twice() {
    let dir = TempDir::new().unwrap();
    for file in artifacts() {
        fs::copy(&file, dir.path().join(file.file_name().unwrap())).unwrap();
    }
    let mut net = Net::new();
    let host = net.add(1, Access::Home);
    host.shell(WITHOUT_RUST);
    let [install, _] = blocks(&page("proto-docs/install.md"), "shell");
    let check = "sha256sum --check SHA256SUMS
        ls program/{EMNetChain.1,completions/_EMNetChain,deploy/systemd/emnetchain.service}
        [ $(command -v EMNetChain) = /usr/local/bin/EMNetChain ]";
    let commands = format!("sudo() {{ \"$@\"; }}\n{}{check}", install.repeat(2));
    crate::terminal::open_shell(host, dir.path(), &commands).succeed();
    for _ in 0..2 {
        follow_after_install(host, dir.path());
    }
}
