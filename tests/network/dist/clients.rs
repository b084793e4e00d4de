//! Runs the clients' own tests on the released wheel, npm package and program, which are built with
//! a different linker and different optimisations than the builds that CI tests.

use std::{fs, path::Path, process::Command};

use tempfile::TempDir;

use super::{artifact, unpack};
use crate::{
    manual::ROOT,
    support::{
        privileged::require,
        python::{assert_unittest_passes_with, run_build_command},
    },
    web::{
        Desk,
        browser::{Browser, PACKAGE},
        life::run_cases_in_page,
        nodejs::run_cases_in_nodejs,
        project::Project,
    },
};

/// `.ci/install python-versions` gives these names to the oldest and the newest supported Python.
const PYTHONS: [&str; 2] = ["python3-oldest", "python3-newest"];

/// The released wheel in a virtual environment, and the released program for it to join.
struct InstalledWheel {
    venv: TempDir,
    archive: TempDir,
}

impl InstalledWheel {
    fn new(python: &str) -> Self {
        require(&[python]);
        let venv = TempDir::new().unwrap();
        run_build_command(Command::new(python).args(["-m", "venv"]).arg(venv.path()));
        let mut pip = Command::new(venv.path().join("bin/pip"));
        run_build_command(pip.args(["install", "--no-index"]).arg(artifact(".whl")));
        Self { venv, archive: unpack("EMNetChain-") }
    }

    fn pass(&self, tests: &str, variables: &[(&str, &str)]) {
        let mut python = Command::new(self.venv.path().join("bin/python"));
        let run = format!("{ROOT}/tests/protocol/python_wheel/run.py");
        python.args(["-IB", "-Wdefault", &run, tests]).envs(variables.iter().copied());
        assert_unittest_passes_with(&self.archive.path().join("EMNetChain"), &mut python);
    }
}

#[test]
#[ignore = "needs the tools of `make dist`, the oldest and the newest Python"]
fn the_wheel_passes_its_tests_on_the_oldest_and_the_newest_python() {
    let files = fs::read_dir(Path::new(ROOT).join("tests/protocol/python_wheel")).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    let names = Vec::from_iter(names.filter(|name| name.starts_with("test_")));
    assert!(!names.is_empty());
    for python in PYTHONS {
        let wheel = InstalledWheel::new(python);
        for name in &names {
            eprintln!("{python}: {name}");
            wheel.pass(name.trim_end_matches(".py"), &[]);
        }
    }
}

#[test]
#[ignore = "needs the tools of `make dist`, the oldest and the newest Python"]
fn a_thousand_programs_exit_cleanly_on_each_python() {
    for python in PYTHONS {
        let wheel = InstalledWheel::new(python);
        // Run in batches, because each run of the Python tests has a timeout.
        for exits in (250..=1000).step_by(250) {
            wheel.pass("test_exit", &[("EMNETCHAIN_TEST_EXITS", "250")]);
            eprintln!("{python}: {exits} clean exits");
        }
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, the tools of `make dist`"]
fn the_npm_package_passes_its_tests_in_nodejs_and_in_a_page() {
    let (archive, project) = (unpack("EMNetChain-"), Project::with_package(&artifact(".tgz"), ""));
    let start_service = || Desk::with_program(&archive.path().join("EMNetChain"), "");
    run_cases_in_nodejs(&project, start_service().net.host(1));

    // The cases leave their rooms changed, so the page gets a new service.
    project.run(&format!("cp -R '{PACKAGE}/test' node_modules/emnetchain/dist ."));
    let desk = start_service();
    run_cases_in_page(&Browser::serving(desk.net.host(1), project.path()));
}
