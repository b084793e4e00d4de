//! An instance behind a slow or lossy line catches up, from log entries or from a snapshot.

use std::{process::Command, thread, time::Duration};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    line::{Cost, Line, use_cubic, wait_until},
    states::{STATE_BYTES, write_states},
};
use crate::{
    faults::{
        disk::Disks,
        fleet::{Fleet, Protection},
    },
    program,
    support::{Client, Finish as _, eventually, operator::read_status},
};

pub(super) fn status(fleet: &Fleet, id: u8, key: &str) -> u64 {
    read_status(fleet.at(id), "/status")[key].as_u64().expect(key)
}

/// A follower misses state writes, and returns to a new leader, which must find where its log ends.
pub(super) fn by_entries(line: Line, protection: Protection) {
    let mut fleet = Fleet::start(3, protection, Disks::Plain, &[]);
    fleet.ids().into_iter().for_each(|id| use_cubic(&fleet, id));
    let former = eventually("there is a leader", || fleet.leader());
    let [leader, follower] = fleet.others(former)[..] else { unreachable!("there are three") };
    fleet.take(follower).kill();
    write_states(&fleet, former, 0..line.states);
    eventually("the leadership moves", || {
        (fleet.operate(former, &["transfer-leader", &leader.to_string()]).0 == 0).then_some(())
    });
    line.put_before(&mut fleet, follower);
    let plain = Cost::of_plain_tcp(&fleet, line, leader, follower, line.states * STATE_BYTES);
    let (goal, deadline) = (status(&fleet, leader, "applied_index"), plain.deadline());
    fleet.start_one(follower);
    let has_caught_up = || status(&fleet, follower, "applied_index") >= goal;
    let cost = Cost::of(&fleet, follower, || wait_until(deadline, "it catches up", has_caught_up));
    cost.compare(plain, &format!("entries, {}, {protection:?}", line.name));
    fleet.wait_ready();
    fleet.assert_equal_registries();
}

/// A single instance whose log no longer begins at the first entry, so that a learner needs a
/// snapshot.
pub(super) struct Compacted {
    pub(super) fleet: Fleet,
    rooms: usize,
}

impl Compacted {
    pub(super) fn start(protection: Protection) -> Self {
        let fleet = Fleet::start(1, protection, Disks::Plain, &["--emnet-addr=0.0.0.0:8082"]);
        use_cubic(&fleet, 1);
        let server = fleet.at(1);
        let mut client = Client::connect((server.chain().ip(), 8082).into());
        while status(&fleet, 1, "applied_index") < 11_000 {
            for _ in 0..250 {
                // Adding and looking up a peer writes two log entries, but leaves no record.
                client.send(r#"{"msg":"ADD_PEER","IP_Peer":"a"}"#);
                let added: Value = client.object().parse().unwrap();
                client.send(json!({"msg": "ASK_IP", "id": added["id"]}).to_string());
                client.object();
            }
        }
        Self { fleet, rooms: 0 }
    }

    /// Adds states until there are this many, takes a snapshot, and returns its size.
    pub(super) fn snapshot_of(&mut self, states: usize) -> usize {
        write_states(&self.fleet, 1, self.rooms..states);
        self.rooms = states;
        let (dir, server) = (TempDir::new().unwrap(), self.fleet.at(1));
        let mut backup = Command::new(program());
        backup.arg("backup").arg(dir.path().join("backup"));
        backup.args(["--admin-token-file", &self.fleet.token()]);
        let output =
            backup.arg(format!("--http-addr={}?insecure", server.address("HTTP"))).finish();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        // Wait for the purge: the instance checks once a second whether it can purge its log.
        thread::sleep(Duration::from_secs(2));
        server.metric("emnetchain_snapshot_bytes") as usize
    }

    /// Lets a new learner receive a snapshot. `meanwhile` is called with the learner's id, once
    /// that learner has started.
    pub(super) fn transfer(&mut self, line: Line, name: &str, meanwhile: fn(&Fleet, u8)) {
        let bytes = self.snapshot_of(line.states);
        let fleet = &mut self.fleet;
        let id = fleet.add_learner();
        use_cubic(fleet, id);
        line.put_before(fleet, id);
        let plain = Cost::of_plain_tcp(fleet, line, 1, id, bytes);
        let (goal, deadline) = (status(fleet, 1, "applied_index"), plain.deadline());
        fleet.start_one(id);
        let cost = Cost::of(fleet, id, || {
            meanwhile(fleet, id);
            wait_until(deadline, "it catches up", || status(fleet, id, "applied_index") >= goal);
        });
        let received = "emnetchain_snapshots_total{origin=\"received\"}";
        fleet.at(id).expect_metric(received, 1.0);
        cost.compare(plain, &format!("{name}, {}", line.name));
        fleet.wait_ready();
        fleet.assert_equal_registries();
        fleet.shrink(id);
    }
}
