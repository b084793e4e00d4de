//! Runs `dashboards.test.cjs`, which checks the dashboards with Grafana's own libraries.

use std::{fs, path::Path, process::Command};

use serde_json::Value;
use tempfile::TempDir;

use super::read;
use crate::support::privileged::require;

const LOCK: &str = include_str!("package-lock.json");

#[test]
fn the_lock_file_matches_the_shipped_grafana_and_names_no_registry() {
    let lock: Value = serde_json::from_str(LOCK).unwrap();
    for library in ["data", "schema"] {
        let version = &lock["packages"][format!("node_modules/@grafana/{library}")]["version"];
        let image = format!("grafana/grafana:{}", version.as_str().unwrap());
        assert!(read("docker/compose.yml").contains(&image), "{image}");
    }
    assert!(!LOCK.contains("\"resolved\""), "use npm's --omit-lockfile-registry-resolved");
}

#[test]
#[ignore = "needs node, npm"]
fn dashboards_match_the_schema_and_tiles_are_red_without_data() {
    require(&["node", "npm"]);
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    // A copy keeps node_modules out of the source tree.
    let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for name in ["package.json", "package-lock.json", "schema.ts", "dashboards.test.cjs"] {
        fs::copy(root.join("tests/system/observability/grafana").join(name), dir.path().join(name))
            .unwrap();
    }
    let run = |command: &mut Command| {
        let output = command.current_dir(&dir).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&text));
    };
    run(Command::new("npm").args(["ci", "--ignore-scripts", "--no-audit", "--prefer-offline"]));
    run(Command::new("node")
        .arg("dashboards.test.cjs")
        .arg(root.join("deploy/grafana/dashboards")));
}
