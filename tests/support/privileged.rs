//! Checks the prerequisites of tests that need root or extra tools. Such tests run only on request.

/// Fails the test unless every tool is on `PATH`.
///
/// A test that needs root or packages is marked `#[ignore]`, so it only runs on request. A missing
/// tool is then a failure: passing without it would report coverage that does not exist.
#[track_caller]
pub fn require(tools: &[&str]) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let installed = |tool: &str| std::env::split_paths(&path).any(|dir| dir.join(tool).is_file());
    let missing: Vec<_> = tools.iter().filter(|tool| !installed(tool)).collect();
    assert!(missing.is_empty(), "this test needs {missing:?}; `.ci/install` installs every tool");
}

/// Makes the clocks of a program run 5 % slow.
#[track_caller]
pub fn slow_clock(command: &mut std::process::Command) {
    require(&["faketime"]);
    // The program `faketime` would stay as the parent of the child, and outlive a signal.
    command.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1").env("FAKETIME", "+0 x0.95");
}
