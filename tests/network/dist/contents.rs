//! Checks the licence notices and the package metadata in the released files.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

use super::{artifact, c_library::archive, unpack};
use crate::{manual::ROOT, support::python::run_build_command};

/// Returns the file of the wheel whose path has this ending.
fn read_from_wheel(ending: &str) -> String {
    let script = "import sys, zipfile
wheel = zipfile.ZipFile(sys.argv[1])
[name] = [name for name in wheel.namelist() if name.endswith(sys.argv[2])]
sys.stdout.buffer.write(wheel.read(name))";
    let mut python = Command::new("python3");
    run_build_command(python.args(["-c", script]).arg(artifact(".whl")).arg(ending))
}

fn read(directory: impl AsRef<Path>, file: &str) -> String {
    fs::read_to_string(directory.as_ref().join(file)).expect(file)
}

#[test]
#[ignore = "needs the tools of `make dist`"]
fn each_package_has_its_dependencies_licence_notices() {
    for (package, notices) in [
        ("EMNetChain", read(unpack("EMNetChain-"), "LICENSE-THIRD-PARTY")),
        ("emnetchain-c", read(unpack(&archive("gnu")), "share/doc/emnetchain/LICENSE-THIRD-PARTY")),
        ("emnetchain-python", read_from_wheel(".dist-info/licenses/LICENSE-THIRD-PARTY")),
        ("emnetchain-web", read(unpack(".tgz"), "dist/LICENSE-THIRD-PARTY")),
    ] {
        let mut tree = Command::new("cargo");
        tree.args(["tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none"]);
        let crates = run_build_command(tree.args(["--package", package]).current_dir(ROOT));
        for line in crates.lines().filter(|line| !line.contains(ROOT)) {
            let name = line.split(' ').next().unwrap();
            assert!(notices.contains(&format!("\n- {name} ")), "{package} lacks {name}");
        }
        assert!(notices.contains("isis agora lovecruft"), "curve25519-dalek's copyright holder");
    }
}

#[test]
#[ignore = "needs the tools of `make dist`"]
fn packages_state_minimum_runtimes_and_readmes_have_no_relative_links() {
    let (package, metadata) = (unpack(".tgz"), read_from_wheel(".dist-info/METADATA"));
    let manifest: Value = read(&package, "package.json").parse().unwrap();
    assert_eq!(manifest["engines"]["node"], ">=26");
    assert!(metadata.contains("Requires-Python: >=3.9"));
    for readme in [read(&package, "README.md"), metadata] {
        for link in readme.split("](").skip(1).map(|rest| rest.split(')').next().unwrap()) {
            assert!(link.starts_with('#') || link.starts_with("https://"), "{link}");
        }
    }
}
