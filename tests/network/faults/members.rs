//! Membership changes of a cluster under load: an operator adds and removes instances.

use std::{path::Path, process::Command};

use super::{
    fleet::{Fleet, RAFT_PORT},
    replicas::tls_flags,
};
use crate::{
    program,
    support::{Finish as _, eventually, operator::read_status},
};

impl Fleet {
    /// Adds and starts a new instance, promotes it to a voter, and returns its id.
    pub(crate) fn grow(&mut self) -> u8 {
        let id = self.add_learner();
        self.start_one(id);
        self.insist(&["promote", &id.to_string()], "");
        self.wait_ready();
        self.name_all();
        id
    }

    /// Adds a learner on a new machine without starting it, and returns its id.
    pub(crate) fn add_learner(&mut self) -> u8 {
        let id = self.new_id();
        let address = format!("{id}={}:{RAFT_PORT}", self.net.ip(id));
        let said = self.insist(&["add", &address], "");
        let flags = said.lines().last().expect("it says how to start it").split_whitespace();
        let mut arguments: Vec<String> = flags.map(str::to_owned).collect();
        let certs = Path::new(&self.token()).with_file_name("certs");
        if certs.exists() {
            let status = read_status(self.any(), "/status");
            let mut command = Command::new(program());
            command.args(["cluster", "certs", "--initial-cluster", &address, "--cluster-id"]);
            let made = command.arg(status["cluster"].as_str().unwrap()).arg(&certs).finish();
            assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
            arguments.extend(tls_flags(&certs, id.into()));
        } else {
            arguments.push("--insecure-cluster".to_owned());
        }
        self.put(id, arguments);
        id
    }

    /// Removes an instance from the cluster, and stops it if it is running.
    pub(crate) fn shrink(&mut self, id: u8) {
        self.insist(&["remove", &id.to_string()], "is not a member");
        if let Some(mut gone) = self.drop_one(id) {
            let status = gone.stop();
            assert_eq!(status.code(), Some(0), "{}", gone.log());
        }
    }

    /// Retries a `cluster` command until it succeeds. An error that contains `done_before` also
    /// counts as success: an earlier attempt took effect, but its response was lost.
    fn insist(&self, words: &[&str], done_before: &str) -> String {
        eventually(&format!("`cluster {}` is done", words.join(" ")), || {
            let (code, said) = self.operate(self.running().next()?.0, words);
            let was_done = !done_before.is_empty() && said.contains(done_before);
            (code == 0 || was_done).then_some(said)
        })
    }
}
