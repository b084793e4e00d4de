//! Python programs that use the wheel, and the example of the plain JSON protocol.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

/// The directory with the clients' pages and examples.
pub const PAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto-docs/clients");

/// The example of the plain JSON protocol, which needs only `python3`.
pub const PLAIN_EXAMPLE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto-docs/clients/examples/plain.py");

/// Returns the interpreter of an environment that has the wheel, which is built on first use. Run
/// it with `-I`, so that `PYTHONPATH` cannot put another package in the wheel's place.
/// `EMNETCHAIN_TEST_PYTHON` names the interpreter of another environment instead.
pub fn wheel_python() -> &'static Path {
    static PYTHON: LazyLock<PathBuf> = LazyLock::new(|| {
        if let Some(given) = std::env::var_os("EMNETCHAIN_TEST_PYTHON") {
            return given.into();
        }
        super::privileged::require(&["python3", "flock"]);
        // A soak test uses a release build. Ten debug builds starve each other of CPU, and BBR then
        // takes seconds to send a small backlog.
        let mut build = Command::new(Path::new(PAGES).join("native/build"));
        run_build_command(build.args(super::is_soak().then_some("release"))).into()
    });
    &PYTHON
}

/// Runs the build script of a client, and returns its output. The script takes a file lock, so
/// other test programs may run it too.
pub fn run_build(script: &Path) -> String {
    run_build_command(&mut Command::new(script))
}

/// As [`run_build`], with arguments.
pub fn run_build_command(build: &mut Command) -> String {
    // Cargo's variables for this test would make build scripts that watch them run again.
    for (name, _) in std::env::vars_os() {
        let is_for_test = |name: &str| {
            ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|it| name.starts_with(it))
        };
        if name.to_str().is_some_and(is_for_test) {
            build.env_remove(name);
        }
    }
    let output = build.output().expect("the script starts");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{stdout}{stderr}");
    stdout.trim_end().to_owned()
}

/// Runs a `unittest` program, and fails unless all of its tests have run and passed.
#[track_caller]
pub fn assert_unittest_passes(command: &mut Command) {
    assert_unittest_passes_with(&crate::program(), command);
}

/// As [`assert_unittest_passes`], with another build of the service.
#[track_caller]
pub fn assert_unittest_passes_with(program: &Path, command: &mut Command) {
    let output = command.env("EMNETCHAIN_BINARY", program).output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}");
    // Skips and expected failures turn the verdict into "OK (skipped=1)".
    assert!(report.lines().any(|line| line == "OK"), "not all tests ran:\n{report}");
    let count = report.lines().find_map(|line| line.strip_prefix("Ran ")?.split(' ').next());
    assert!(count.is_some_and(|count| count != "0"), "no test ran:\n{report}");
    assert!(!report.contains("ResourceWarning"), "something was left open:\n{report}");
}
