//! A room's host and three back ends increment a counter as instances are killed. Each success must
//! count once, and no definite error may count. The long form has 100 kills.
//!
//! The room's state is a JSON array: the counter, and for each writer the number of its last
//! attempt that took effect. A writer numbers its attempts from 1. For each it logs the number that
//! the attempt replaces, and the outcome. Following these numbers back from the final state gives
//! exactly the attempts that took effect.

#![expect(clippy::print_stdout, reason = "the totals show that the kills have hit requests")]

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::successors,
    net::SocketAddr,
    process::Command,
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    thread,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{
    Service, TestRng,
    backend::{HttpConnection, call, keys_file},
    build_example,
    cluster::Cluster,
    eventually, free_address, is_soak,
    process::Terminal,
    slow::{Syncs, make_library},
};

fn write_of(version: &Value, numbers: &[usize]) -> Value {
    let data = BASE64_STANDARD.encode(json!(numbers).to_string());
    json!({"chain": "game", "version": version, "data": data})
}

/// Returns the version and the numbers, and the connection; `None` if the instance does not serve.
fn read(at: SocketAddr) -> Option<(Value, Vec<usize>, HttpConnection)> {
    let mut connection = HttpConnection::open(at).ok()?;
    let (_, mut state) = connection.call("/state?chain=game", &Value::Null).ok()?;
    let data = BASE64_STANDARD.decode(state["data"].as_str()?).unwrap();
    Some((state["version"].take(), serde_json::from_slice(&data).unwrap(), connection))
}

/// Increments until the sender of `running` is dropped, and returns its log.
fn back_end(place: usize, at: SocketAddr, mut chance: TestRng, running: &Receiver<()>) -> String {
    let mut log = Vec::new();
    // The pauses let the host win some races.
    let mut pause = || running.recv_timeout(Duration::from_millis(chance.under(500)));
    while pause() == Err(RecvTimeoutError::Timeout) {
        let Some((version, mut numbers, mut connection)) = read(at) else { continue };
        numbers[0] += 1;
        let previous = std::mem::replace(&mut numbers[place], log.len() + 1);
        let outcome = match connection.call("/state", &write_of(&version, &numbers)) {
            Ok((200, _)) => "done",
            Ok((504, _)) => "unknown (504)",
            Ok(_) => "refused",
            Err(_) => "unknown",
        };
        log.push(format!("{previous} {outcome}\n"));
    }
    log.concat()
}

/// Checks a writer's log against its last attempt that took effect. Returns how many took effect.
fn check_log(log: &str, last: usize) -> usize {
    let attempts = Vec::from_iter(log.lines().map(|line| line.split_once(' ').unwrap()));
    let previous = |number: &usize| Some(attempts[number.checked_sub(1)?].0.parse().unwrap());
    let applied = BTreeSet::from_iter(successors(Some(last), previous).filter(|it| *it > 0));
    let mut totals = BTreeMap::<_, usize>::new();
    for (number, (_, outcome)) in (1..).zip(&attempts) {
        *totals.entry((*outcome, applied.contains(&number))).or_default() += 1;
    }
    println!("attempts by outcome, and whether they took effect: {totals:?}");
    assert_eq!(totals.get(&("refused", true)), None, "definite errors have counted");
    assert_eq!(totals.get(&("done", false)), None, "successes have not counted");
    applied.len()
}

#[test]
#[ignore = "long"]
fn each_success_counts_once_through_kills() {
    let host_program = build_example("counting_host");
    let (dir, mut chance) = (TempDir::new().unwrap(), TestRng::new());
    let [chain, http] = [(); 2].map(|()| [(); 3].map(|()| free_address()));
    let syncs = Syncs::new(&make_library(dir.path()), dir.path());
    let wrapper = syncs.wrapper();
    let wrapper = Vec::from_iter(wrapper.iter().map(String::as_str));
    let start = |cluster: &mut Cluster, id: usize| {
        let addresses = [&chain[id - 1].to_string(), "127.0.0.1:0", &http[id - 1].to_string()];
        let (data, arguments) = (cluster.data_dir(id), cluster.arguments(id));
        cluster.put(id, Service::try_start_at(addresses, &wrapper, &data, arguments).unwrap());
    };
    let keys = keys_file(dir.path());
    let mut cluster = Cluster::new(&["--access-keys-file", &keys, "--access-tokens", "optional"]);
    cluster.ids().for_each(|id| start(&mut cluster, id));
    let leader = cluster.leader();
    assert_eq!(call(cluster.at(leader), "/state", &write_of(&json!(0), &[0; 5])).0, 200);
    // With slow commits, most kills fall between a write and its answer.
    syncs.take(Duration::from_millis(40));
    let url = format!("emnet://{}/game", chain[0]);
    let mut host = Terminal::named("host", Command::new(host_program).arg(url));
    let back_ends = [0, 1, 2].map(|number| {
        let ((sender, running), chance) = (channel(), chance.fork());
        (sender, thread::spawn(move || back_end(2 + number, http[number], chance, &running)))
    });
    for _ in 0..if is_soak() { 100 } else { 8 } {
        host.expect_times("done", host.output().matches("done").count() + 1);
        let has_host =
            |id: &usize| cluster.status(*id)["connections"]["chain"].as_u64().unwrap() > 0;
        let of_host = cluster.ids().find(has_host).filter(|_| chance.percent(75));
        let victim = of_host.unwrap_or_else(|| cluster.leader());
        thread::sleep(Duration::from_millis(chance.under(100)));
        // A host that is slow to reconnect lets a back end write before its retry.
        host.signal("STOP");
        cluster.kill(victim);
        thread::sleep(Duration::from_millis(chance.under(800)));
        host.signal("CONT");
        start(&mut cluster, victim);
        cluster.wait_ready();
    }
    host.type_line("stop");
    host.expect_exit(0);
    let logs = back_ends.map(|(_, thread)| thread).map(|thread| thread.join().unwrap());
    let (_, numbers, _) = eventually("the state is read", || read(http[0]));
    assert!(logs.concat().contains("done"), "the back ends have competed with the host");
    let logs = [host.output()].into_iter().chain(logs);
    let applied: usize = logs.zip(&numbers[1..]).map(|(log, last)| check_log(&log, *last)).sum();
    assert_eq!(numbers[0], applied);
}
