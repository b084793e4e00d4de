//! The scripts that decide whether CI passes must be able to fail.

use std::{fs, process::Command};

use tempfile::TempDir;

use crate::root;

pub(crate) fn run(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

fn run_stages(stages: &str, waived: &str) -> (i32, String) {
    run_stages_by("run_stages", stages, waived)
}

fn run_stages_by(function: &str, stages: &str, waived: &str) -> (i32, String) {
    let script = r#"
        set -euo pipefail
        source tests/stages/runner.sh
        STAGES=(good bad no-tool)
        stage() {
            case $1 in
                good) echo "good ran" ;;
                bad) false; echo "continued after an error" ;;
                no-tool) ./no-such-tool | cat ;;
            esac
        }
        check_names $0
        $1 $0
        report"#;
    let mut bash = Command::new("bash");
    run(bash.args(["-c", script, stages, function]).env("WAIVE", waived).current_dir(root()))
}

#[test]
#[ignore = "needs bash"]
fn a_failed_stage_fails_the_run_but_later_stages_run() {
    let (code, output) = run_stages("bad no-tool good", "");
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("good ran") && !output.contains("continued"), "{output}");
    assert!(output.contains("failed stages: bad no-tool\nwaived stages: none\n"), "{output}");
    assert_eq!(run_stages("good", "").0, 0);
}

#[test]
#[ignore = "needs bash, renice"]
fn a_background_stage_is_judged_like_a_foreground_stage() {
    let (code, output) = run_stages_by("start_stages", "bad no-tool good", "no-tool");
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("good ran") && !output.contains("continued"), "{output}");
    assert!(output.contains("failed stages: bad\n"), "{output}");
    assert_eq!(run_stages_by("start_stages", "good", "").0, 0);
}

#[test]
#[ignore = "needs bash"]
fn the_mutants_stage_fails_unless_85_percent_are_caught() {
    const CARGO: &str = r#"
        cargo() {
            [ "$2" != --list ] || { echo 'src/service/relay/mod.rs:1:1: replace it'; return; }
            local out=$CARGO_TARGET_DIR/mutants/mutants.out
            mkdir "$out"
            seq "$CAUGHT" >"$out/caught.txt"
            seq "$MISSED" >"$out/missed.txt"
            touch "$out/timeout.txt"
            return "$STATUS"
        }
        export -f cargo
        tests/stages/mutants"#;
    let dir = TempDir::new().unwrap();
    let passes = |caught: u8, missed: u8, status: u8| {
        let mut bash = Command::new("bash");
        bash.args(["-c", CARGO]).env("CARGO_TARGET_DIR", dir.path()).current_dir(root());
        bash.envs(
            [("CAUGHT", caught), ("MISSED", missed), ("STATUS", status)]
                .map(|(name, number)| (name, number.to_string())),
        );
        run(&mut bash).0 == 0
    };
    assert!(passes(85, 15, 2) && passes(1, 0, 0));
    assert!(!passes(84, 16, 2) && !passes(0, 0, 0));
    assert!(!passes(100, 0, 4), "the tests fail without any mutant");
}

#[test]
#[ignore = "needs bash"]
fn a_waiver_covers_only_the_stage_that_it_names() {
    let (code, output) = run_stages("bad good", "bad");
    assert_eq!(code, 0, "{output}");
    assert!(output.ends_with("waived stages: bad\n"), "{output}");
    assert_eq!(run_stages("bad no-tool", "bad").0, 1);
    assert_eq!(run_stages("bad no-tool", "no-tool bad").0, 0);
    for (stages, waived) in [("good", "tool"), ("good", "*"), ("good typo", "")] {
        let (code, output) = run_stages(stages, waived);
        assert!(code == 2 && !output.contains("good ran"), "{output}");
    }
}

/// Runs a command of `tests/stages/tests.sh` with a stand-in for Cargo, whose call fails if it
/// matches `failing`.
fn select(command: &str, failing: &str) -> (i32, String) {
    let script = r#"
        set -euo pipefail
        source tests/stages/tests.sh
        cargo() {
            case $* in
                $FAILING) return 1 ;;
                'nextest run'*) echo "ran ${*: -4}" ;;
                *'group(@global)') printf 'app %s\n' slow long ;;
                *'group(release)') echo 'app root' ;;
                'nextest list'*extra-tests) printf 'app %s\n' quick extra ;;
                'nextest list'*) echo 'app quick' ;;
                harness*) printf 'test %s\n' 'slow ... ignored, slow' 'long ... ignored, long' ;;
            esac
        }
        "#;
    let mut bash = Command::new("bash");
    run(bash.args(["-c", &[script, command].concat()]).env("FAILING", failing).current_dir(root()))
}

#[test]
#[ignore = "needs bash, awk"]
fn ci_and_a_release_divide_the_tests_that_cargo_test_leaves_out() {
    assert_eq!(select("tests_of_ci | run_tests", ""), (0, "ran -- --exact extra slow\n".into()));
    assert_eq!(
        select("tests_of_release | run_tests", ""),
        (0, "ran -- --exact root long\n".into())
    );
}

#[test]
#[ignore = "needs bash, awk"]
fn a_stage_fails_if_its_list_of_tests_is_empty_or_incomplete() {
    assert_ne!(select(": | run_tests", "").0, 0);
    for failing in ["*oneline", "*extra-tests", "*global*", "harness*"] {
        assert_ne!(select("tests_of_ci | run_tests", failing).0, 0, "{failing}");
    }
    for failing in ["*group(release)", "*global*", "harness*"] {
        assert_ne!(select("tests_of_release | run_tests", failing).0, 0, "{failing}");
    }
}

#[test]
#[ignore = "needs bash"]
fn scripts_find_a_program_wherever_cargo_puts_it_and_never_a_stale_one() {
    let dir = TempDir::new().unwrap();
    let build = |source: &str| {
        fs::write(dir.path().join("src/main.rs"), source).unwrap();
        let script = r#"set -euo pipefail; source "$0"; path=$(built app cargo build); "$path""#;
        let mut bash = Command::new("bash");
        bash.args(["-c", script]).arg(root().join(".ci/cargo.sh")).current_dir(&dir);
        run(bash.env_remove("CARGO_TARGET_DIR").env("CARGO_BUILD_TARGET_DIR", "another folder"))
    };
    let create = "cargo init --quiet --vcs none --name app && cargo generate-lockfile --quiet";
    assert_eq!(run(Command::new("bash").args(["-c", create]).current_dir(&dir)).0, 0);
    assert_eq!(build(r#"fn main() { print!("it ran") }"#), (0, "it ran".into()));
    let (code, output) = build("no program");
    assert!(code != 0 && !output.contains("it ran"), "{output}");
}
