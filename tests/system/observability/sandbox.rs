//! The sandbox of the systemd unit: it exposes little, and allows every system call of the program.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    process::Command,
};

use tempfile::TempDir;

use crate::support::{
    Client, Member, Service, chain, eventually, privileged::require, reconnect, repaired,
};

/// The highest acceptable score of `systemd-analyze security`, on its scale from 0 to 10.
const EXPOSURE_MAX: f64 = 1.5;

fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy_owned(said);
    assert!(output.status.success(), "{program} {arguments:?}: {said}");
    said
}

#[test]
#[ignore = "needs systemd-analyze"]
fn privileged_the_unit_has_a_low_exposure_score() {
    require(&["systemd-analyze"]);
    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/systemd/emnetchain.service");
    let arguments = ["security", "--offline=true", "--no-pager", unit.to_str().unwrap()];
    let said = output("systemd-analyze", &arguments);
    let level = said.split("Overall exposure level for emnetchain.service: ").nth(1).unwrap();
    let level: f64 = level.split(' ').next().unwrap().parse().unwrap();
    assert!(level <= EXPOSURE_MAX, "{said}");
}

/// Exercises the service with joins, a repair and scrapes of its metrics.
fn use_it(service: &Service) {
    let [a, b, c] = [1, 2, 3].map(Member);
    let _tip = chain(service, &[a, b, c]);
    let mut left = Client::say(service.repair(), reconnect("x", &a.head()));
    let mut right = Client::say(service.repair(), reconnect("y", &c.tail()));
    assert_eq!(left.object(), repaired(&c.tail()));
    assert_eq!(right.object(), repaired(&a.head()));
    assert_eq!(service.metric("emnetchain_ready"), 1.0);
    assert!(service.metric("process_start_time_seconds") > 0.0, "it sees its own process");
    eventually("it knows the disk", || {
        (service.metric("emnetchain_disk_free_bytes") > 0.0).then_some(())
    });
}

#[test]
#[ignore = "needs systemd-analyze, strace"]
fn privileged_the_unit_allows_every_system_call_of_the_service() {
    require(&["systemd-analyze", "strace"]);
    let dir = TempDir::new().unwrap();
    let trace = dir.path().join("trace");
    let trace_name = trace.to_str().unwrap();
    let wrapper = ["strace", "-D", "-f", "-qq", "-o", trace_name];
    let arguments = ["--udp-addr", "127.0.0.1:0"].map(str::to_owned).to_vec();
    let data = dir.path().join("data");
    let mut service = Service::try_start_through(&wrapper, &data, arguments).unwrap();
    use_it(&service);
    service.signal("HUP");
    assert!(service.stop().success());
    let text = eventually("the trace is complete", || {
        let text = fs::read_to_string(&trace).unwrap();
        text.contains(" exit_group(").then_some(text)
    });
    let call = |line: &str| {
        let call = line.split_whitespace().nth(1)?.split_once('(')?.0;
        call.chars().all(|c| c.is_ascii_alphanumeric() || c == '_').then(|| call.to_owned())
    };
    let made: BTreeSet<String> = text.lines().filter_map(call).collect();
    assert!(made.len() > 30 && made.contains("fdatasync"), "{made:?}");
    let sets = sets_of_calls();
    let (mut allowed, mut denied) = (BTreeSet::new(), BTreeSet::new());
    expand(&sets, "@system-service", &mut allowed);
    expand(&sets, "@privileged", &mut denied);
    expand(&sets, "@resources", &mut denied);
    let forbidden: Vec<_> =
        made.iter().filter(|it| !allowed.contains(*it) || denied.contains(*it)).collect();
    assert!(forbidden.is_empty(), "the unit forbids {forbidden:?}");
}

/// Returns systemd's system call groups, such as `@system-service`, with their members.
fn sets_of_calls() -> BTreeMap<String, Vec<String>> {
    let mut sets: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut current = String::new();
    for line in output("systemd-analyze", &["syscall-filter", "--no-pager"]).lines() {
        if line.starts_with('@') {
            line.clone_into(&mut current);
        } else if line.starts_with(' ') && !line.trim().starts_with('#') {
            sets.entry(current.clone()).or_default().push(line.trim().to_owned());
        }
    }
    sets
}

fn expand(sets: &BTreeMap<String, Vec<String>>, name: &str, into: &mut BTreeSet<String>) {
    for member in &sets[name] {
        if member.starts_with('@') {
            expand(sets, member, into);
        } else {
            into.insert(member.clone());
        }
    }
}
