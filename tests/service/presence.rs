//! PRESENCE, and the reason in LEFT, with plain sockets (`proto-docs/protocol/members.md`).

use serde_json::{Value, json};

use crate::support::{Client, Member, Service, eventually, identity::identified};

/// A protocol 2 session that skips the messages that it does not wait for.
struct Asker {
    client: Client,
    node: Value,
}

impl Asker {
    /// `seq` is also sent as the member data, so a higher `seq` looks like a restarted program.
    fn join(service: &Service, number: u16, chain: &str, seq: u64) -> Self {
        let mut asker = Self { client: Client::connect(service.chain()), node: Value::Null };
        asker.client.send(identified(&json!({
            "msg": "CONNECT", "head": Member(number).head(), "tail": Member(number).tail(), "v": 2,
            "secret": format!("{number:022}"), "seq": seq, "data": seq.to_string(), "chain": chain,
            "caps": ["members"],
        })));
        assert_eq!(
            asker.next("HELLO")["caps"],
            json!(["ice", "members", "presence", "id", "room"])
        );
        asker.node = asker.next("WELCOME")["node"].clone();
        asker
    }

    fn say(&mut self, message: &Value) {
        self.client.send(format!("{message}\n"));
    }

    fn next(&mut self, kind: &str) -> Value {
        loop {
            let message: Value = serde_json::from_str(&self.client.object()).unwrap();
            if message["msg"] == kind {
                return message;
            }
        }
    }

    fn ask(&mut self) -> Value {
        self.say(&json!({"msg": "PRESENCE"}));
        self.next("PRESENCE")
    }

    fn returns(&mut self, node: &Value) -> bool {
        self.say(&json!({"msg": "PRESENCE", "node": node}));
        let reply = self.next("PRESENCE");
        assert_eq!(&reply["node"], node);
        reply["returns"].as_bool().unwrap()
    }

    fn leave(mut self) {
        self.say(&json!({"msg": "LEAVE"}));
        self.next("BYE");
    }
}

fn sides(tail: bool, head: bool) -> Value {
    json!({"msg": "PRESENCE", "tail": tail, "head": head})
}

#[test]
fn a_node_learns_who_is_present_without_the_member_list() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &["--member-list", "off"]);
    let mut first = Asker::join(&service, 0, "blue", 1);
    let stranger = Asker::join(&service, 1, "red", 1);
    assert_eq!(first.ask(), sides(false, false));
    let mut second = Asker::join(&service, 2, "blue", 1);
    assert_eq!([first.ask(), second.ask()], [sides(false, true), sides(true, false)]);
    let node = second.node.clone();
    assert!(first.returns(&node));
    assert!(!first.returns(&stranger.node) && !first.returns(&json!("n999999")));

    second.leave();
    assert_eq!(first.ask(), sides(false, false), "one that has left is not absent");
    assert!(!first.returns(&node));
    service.expect_metric(r#"emnetchain_presence_requests_total{outcome="answered"}"#, 8.0);

    first.say(&json!({"msg": "PRESENCE", "node": 7}));
    assert_eq!(first.next("ERROR")["field"], "node");
}

#[test]
fn the_absence_time_of_a_killed_host_grows_while_the_raft_log_is_idle() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &[]);
    let Asker { client: host, node } = Asker::join(&service, 0, "blue", 1);
    let mut heir = Asker::join(&service, 1, "blue", 1);
    host.reset();
    eventually("its absence lasts", || (heir.ask()["absent"].as_u64()? >= 300).then_some(()));
    assert!(heir.returns(&node));

    // After a restart, log time resumes from the last entry, so add an entry by sending STATUS.
    heir.say(&json!({"msg": "STATUS"}));
    heir.next("STATUS");
    let service = service.kill_and_restart();
    let reply = Asker::join(&service, 1, "blue", 2).ask();
    assert_eq!([&reply["tail"], &reply["head"]], [false, false]);
    assert!(reply["absent"].is_u64(), "{reply}");
}

#[test]
fn a_subscriber_learns_why_each_membership_ended() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &[]);
    let [leaver, crasher, restarter, mut watcher] =
        [0, 1, 2, 3].map(|number| Asker::join(&service, number, "blue", 1));
    watcher.say(&json!({"msg": "MEMBERS", "watch": true}));
    watcher.next("MEMBERS");
    let mut expect = |node: &Value, why: &str| {
        let left = watcher.next("LEFT");
        assert_eq!((&left["node"], left["why"].as_str()), (node, Some(why)));
    };
    let node = leaver.node.clone();
    leaver.leave();
    expect(&node, "left");
    let _again = Asker::join(&service, 2, "blue", 2);
    expect(&restarter.node, "restarted");
    crasher.client.reset();
    expect(&crasher.node, "silent");
}
