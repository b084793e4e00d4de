//! The scripts that decide whether CI passes must be able to fail.

use std::{fs, process::Command};

use tempfile::TempDir;

use crate::{files, root};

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

#[test]
#[ignore = "needs bash, awk"]
fn each_ignored_test_belongs_to_exactly_one_stage() {
    let dir = TempDir::new().unwrap();
    for (module, text) in [("disk", "#[ignore]"), ("slow_disk", "#[ignore]"), ("helper", "")] {
        let folder = dir.path().join("tests/app").join(module);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("mod.rs"), text).unwrap();
    }
    fs::write(dir.path().join("tests/app/disk/long.rs"), "").unwrap();
    let script = r#"
        set -euo pipefail
        source "$0"
        for stage in $(ignored_stages app); do
            IFS=- read -r _ program suite <<<"$stage"
            echo "$stage:" $(printf '%s\n' "$@" | select_tests "$program" "$suite")
        done"#;
    let mut bash = Command::new("bash");
    bash.args(["-c", script]).arg(root().join("tests/stages/suites.sh")).current_dir(&dir);
    bash.args(["disk", "disk::a", "file::disk::b", "helper::c", "slow_disk::disk::d"]);
    bash.args(["disk::long", "disk::long::e"]);
    let expected = "ignored-app: disk file::disk::b helper::c\n\
                    ignored-app-disk: disk::a disk::long\n\
                    ignored-app-disk-long: disk::long::e\n\
                    ignored-app-slow_disk: slow_disk::disk::d\n";
    assert_eq!(run(&mut bash), (0, expected.to_owned()));
}

#[test]
#[ignore = "needs bash, awk"]
fn each_ignored_test_is_sorted_by_its_reason() {
    let script = r#"
        set -euo pipefail
        source tests/stages/suites.sh
        program() {
            [[ $* != *--list ]] || { echo 'a: test'; return; }
            printf 'test %s\n' 'a ... ignored, slow' 'b ... ignored, needs IPv6' 'c ... ok' \
                'd ... ignored, needs root' 'e ... ignored' 'result: ok. 1 passed; 4 ignored;'
        }
        echo $(ignored_tests extra program) / $(ignored_tests other program)"#;
    let output = run(Command::new("bash").args(["-c", script]).current_dir(root()));
    assert_eq!(output, (0, "a b / d e\n".to_owned()));
}

#[test]
#[ignore = "needs bash, git"]
fn a_stage_runs_again_unless_it_has_passed_with_the_same_inputs() {
    let script = r#"
        set -euo pipefail
        source "$0/runner.sh"
        source "$0/passed.sh"
        stage() { echo ran; eval "$ACTION"; }
        run_unless_passed check client"#;
    let (dir, target) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let has_run = |before: &str, action: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("{before}; {script}")]).arg(root().join("tests/stages"));
        bash.env("ACTION", action).env("CARGO_TARGET_DIR", target.path()).current_dir(&dir);
        let (code, output) = run(&mut bash);
        assert_eq!(code, 0, "{output}");
        output.contains("ran")
    };
    assert!(has_run("git init -q; echo 1 >service; echo 1 >client; git add .", "false"));
    assert!(has_run(":", "echo 2 >service"), "a failure is not remembered");
    assert!(has_run("echo 1 >service", ":"), "an input changed during the stage");
    assert!(!has_run(":", ":") && !has_run("echo 2 >client", ":"));
    for change in ["echo 3 >service", "touch new", "rm service", "export EMNETCHAIN_TEST_SEED=1"] {
        assert!(has_run(change, ":"), "{change}");
    }
}

#[test]
fn the_services_test_stages_use_no_client_library() {
    let folders = ["sim", "model", "network/faults", "network/partial", "network/thin"];
    for file in folders.iter().flat_map(|it| files(&format!("tests/{it}"), &[".rs"])) {
        let text = fs::read_to_string(&file).unwrap();
        let uses = ["emnetchain::client", "client::Node", "\"node\"", "::node(", "python::"];
        assert!(!uses.iter().any(|it| text.contains(it)), "{}", file.display());
    }
}

#[test]
#[ignore = "needs awk"]
fn only_listed_additions_to_the_api_are_accepted() {
    let dir = TempDir::new().unwrap();
    let accepts = |listed: &str, lint: &str, findings: &str| {
        let report = format!("--- failure {lint}: text ---\n\nFailed in:\n{findings}");
        fs::write(dir.path().join("listed"), listed).unwrap();
        fs::write(dir.path().join("report"), report).unwrap();
        let mut awk = Command::new("awk");
        awk.args(["-v", "status=100", "-f"]).arg(root().join("tests/releases/findings.awk"));
        run(awk.args(["listed", "report"]).current_dir(&dir)).0 == 0
    };
    let (listed, added) = ("variant Command:Mark", "enum_variant_added");
    let mark = "  variant Command:Mark in src/service/registry/command.rs:9\n";
    assert!(accepts(listed, added, mark));
    assert!(!accepts("", added, mark));
    assert!(!accepts(listed, "enum_variant_marked_non_exhaustive", mark));
    assert!(!accepts(listed, added, &format!("{mark}{}", mark.replace("Mark", "Marker"))));
    assert!(!accepts(listed, added, "  variant Command:Mark in src/cli/mod.rs:9\n"));
    assert!(!accepts(listed, added, ""), "a failure that cannot be parsed is still a failure");
}
