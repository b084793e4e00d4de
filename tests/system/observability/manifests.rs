//! Checks that the flags, environment variables and instance lists in `deploy/` are valid.

use std::{fs, path::Path};

use emnetchain_service::config::{Config, InitialCluster, Setting};

use super::{read, words};

/// Flags that have no corresponding configuration key.
const OTHER_FLAGS: [&str; 13] = [
    "origin",
    "at",
    "broken",
    "config",
    "from",
    "help",
    "json",
    "limit",
    "name",
    "stdin",
    "timeout",
    "token-file",
    "version",
];

/// Returns the relative path and the contents of every text file in `deploy/`.
fn pages() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy");
    let (mut folders, mut pages) = (vec![root.clone()], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_none_or(|extension| extension != "png") {
                let name = path.strip_prefix(&root).unwrap().to_string_lossy().into_owned();
                pages.push((name, fs::read_to_string(path).unwrap()));
            }
        }
    }
    pages
}

#[test]
fn every_variable_in_the_deploy_files_is_a_config_key() {
    let mut count = 0;
    for (name, text) in pages() {
        for word in words(&text, "EMNETCHAIN_") {
            let key = word.strip_prefix("EMNETCHAIN_").unwrap().to_lowercase();
            let is_known = key == "config" || Config::key(&key).is_some();
            assert!(is_known, "{name}: there is no {word}");
            count += 1;
        }
    }
    assert!(count > 10, "only {count} were found");
}

#[test]
fn every_flag_in_the_deploy_files_exists() {
    let mut count = 0;
    for (name, text) in pages() {
        let mut is_command = false;
        for line in text.lines() {
            // Check only `EMNetChain` commands, which may continue over several lines.
            is_command = line.contains("EMNetChain ") || (is_command && line.starts_with(' '));
            let command = line.split(" | ").next().unwrap_or_default();
            // Skip the flags of a wrapping program, as in `kubectl exec POD -- EMNetChain`.
            let command = command.split_once("EMNetChain ").map_or(command, |(_, ours)| ours);
            for flag in command.split("--").skip(1).filter(|_| is_command) {
                let end = flag.find(|c: char| !c.is_ascii_lowercase() && c != '-');
                let flag = &flag[..end.unwrap_or(flag.len())];
                let is_key = Config::KEYS.iter().any(|key| key.flag() == flag);
                assert!(is_key || OTHER_FLAGS.contains(&flag), "{name}: there is no --{flag}");
                count += 1;
            }
            is_command &= line.ends_with('\\');
        }
    }
    assert!(count > 10, "only {count} were found");
}

#[test]
fn the_initial_cluster_of_each_manifest_lists_its_three_instances() {
    for (page, template) in [
        ("docker/compose.yml", "emnetchain-{}:7000"),
        ("kubernetes/statefulset.yaml", "emnetchain-{}.emnetchain-raft:7000"),
    ] {
        let text = read(page);
        let line = text.lines().find(|line| line.contains("1=emnetchain-1")).unwrap();
        let members = InitialCluster::parse(&line[line.find("1=").unwrap()..]).unwrap();
        assert_eq!(members.0.len(), 3, "{page}");
        for (id, member) in members.0 {
            assert_eq!(member.raft_addr, template.replace("{}", &id.0.to_string()), "{page}");
        }
    }
    let pods = read("kubernetes/statefulset.yaml");
    for line in ["podManagementPolicy: Parallel", "ordinals: {start: 1}", "replicas: 3"] {
        assert!(pods.contains(line), "a StatefulSet without `{line}` cannot be founded");
    }
    assert!(read("kubernetes/services.yaml").contains("publishNotReadyAddresses: true"));
}
