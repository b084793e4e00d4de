//! The files of `make dist`, used as the tutorial says: outside the checkout, and without Rust.

use std::{fs, path::Path};

use tempfile::TempDir;

use crate::{
    manual::{ROOT, blocks, page},
    support::{
        net::{Access, Net},
        python::run_build,
    },
    terminal::Terminal,
    web::{browser::build_package, tutorial::follow_after_install},
};

/// Gives the host a directory for programs, in which Rust's fail.
const WITHOUT_RUST: &str = "
mount -t tmpfs tmpfs /usr/local/bin
ln -s /bin/false /usr/local/bin/cargo
ln -s /bin/false /usr/local/bin/rustc
";

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, python3, maturin, cargo-zigbuild"]
fn the_files_of_a_release_run_the_tutorial() {
    build_package(); // for the browser's driver
    let (artifacts, dir) = (run_build(&Path::new(ROOT).join(".ci/dist")), TempDir::new().unwrap());
    for file in fs::read_dir(artifacts).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
    }
    let mut net = Net::new();
    let host = net.add(1, Access::Home);
    host.shell(WITHOUT_RUST);
    let [install, ..] = blocks::<8>(&page("proto-docs/tutorial.md"), "shell");
    let check = "sha256sum --check SHA256SUMS
        ls program/{EMNetChain.1,completions/_EMNetChain,deploy/systemd/emnetchain.service}
        [ $(command -v EMNetChain) = /usr/local/bin/EMNetChain ]";
    let commands = format!("sudo() {{ \"$@\"; }}\n{install}{check}");
    Terminal::shell(host, dir.path(), &commands).succeed();
    follow_after_install(host, dir.path());
}
