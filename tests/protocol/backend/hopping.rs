//! A reader of the watch stream that switches between three instances rebuilds their rooms exactly.

use std::collections::BTreeMap;

use super::*;
use crate::support::{
    Finish as _, TestRng, backend::HttpConnection, cluster::Cluster, process::Terminal,
};

const CHAINS: [&str; 3] = ["blue", "default", "red"];

/// Rebuilds the rooms of `/api/v1/room` from events. Returns `None` if an event is inconsistent.
fn rebuild<'a>(events: impl Iterator<Item = &'a Value>) -> Option<BTreeMap<&'static str, Value>> {
    let blank = json!({"members": [], "host": null, "epoch": null, "version": 0, "closed": false});
    let mut rooms = BTreeMap::from(CHAINS.map(|chain| (chain, blank.clone())));
    for event in events {
        let mut fields = event.as_object()?.clone();
        let (name, chain) = (fields.remove("event")?, fields.remove("chain")?);
        let room = rooms.get_mut(chain.as_str()?)?;
        let before = room.clone();
        let members = room["members"].as_array_mut()?;
        match (name.as_str()?, members.iter().position(|it| it["id"] == event["id"])) {
            ("joined", None) => members.push(fields.into()),
            ("updated", Some(at)) => members[at] = fields.into(),
            ("left", Some(at)) => drop(members.remove(at)),
            ("host", at) if at == Some(0) || members.is_empty() => {
                (room["host"], room["epoch"]) = (event["id"].clone(), event["epoch"].clone());
            }
            ("state", _) => room["version"] = event["version"].clone(),
            ("closed" | "opened", _) => room["closed"] = json!(name == "closed"),
            _ => return None,
        }
        (*room != before).then_some(())?;
    }
    Some(rooms)
}

fn truth(service: &Service) -> Option<BTreeMap<&'static str, Value>> {
    let room = |chain| {
        let (status, mut room) = call(service, &format!("?chain={chain}"), &Value::Null);
        room.as_object_mut()?.retain(|key, _| key != "next" && key != "bans");
        (status == 200).then_some((chain, room))
    };
    CHAINS.into_iter().map(room).collect()
}

#[derive(Default)]
struct Reader {
    last_id: String,
    /// The events since the last reset.
    events: Vec<Value>,
    resets: Vec<Value>,
}

impl Reader {
    /// Reads the initial list, or up to `count` changes. Returns whether the reader has caught up.
    fn visit(&mut self, service: &Service, mut count: usize) -> bool {
        let open = || Some(watch(service, "*", &self.last_id)).filter(|it| it.status == 200);
        let mut stream = eventually("it serves", open);
        while count > 0
            && let Some((id, event)) = stream.event()
        {
            let is_change = !self.last_id.is_empty();
            let before = id.map(|id| std::mem::replace(&mut self.last_id, id));
            match event["event"].as_str().unwrap() {
                "heartbeat" | "listed" => return true,
                "reset" => {
                    self.events.clear();
                    self.resets.push(event["why"].clone());
                }
                _ if is_change => {
                    let [old, new] = [&before.unwrap(), &self.last_id].map(|id| {
                        Vec::from_iter(id.split('-').skip(1).map(|it| it.parse::<u64>().unwrap()))
                    });
                    let ordinal = if old[0] == new[0] { old[1] + 1 } else { 1 };
                    assert!(old < new && new[1] == ordinal, "{new:?} follows {old:?}");
                    self.events.push(event);
                    count -= 1;
                }
                _ => self.events.push(event),
            }
        }
        false
    }

    /// Catches up, switching instance after each event. Returns the `why` of each `reset` event.
    fn settle(&mut self, services: &[&Service]) -> Vec<Value> {
        let mut turns = services.iter().cycle();
        eventually("the reader has what the registry has", || {
            while !self.visit(turns.next()?, 1) {}
            let rebuilt = rebuild(self.events.iter()).expect("each event follows");
            (rebuilt == truth(turns.next()?)?).then_some(())
        });
        std::mem::take(&mut self.resets)
    }
}

struct Churn {
    chance: TestRng,
    players: Vec<Player>,
    count: u32,
}

impl Churn {
    /// Makes random changes. Some may fail, because a room is closed or an instance was killed.
    fn run(&mut self, services: &[&Service], steps: usize) {
        for _ in 0..steps {
            let (service, chain) = (self.chance.pick(services), self.chance.pick(&CHAINS));
            let user = format!("user{}", self.chance.below(5));
            self.count += 1;
            self.chance.shuffle(&mut self.players);
            match self.chance.below(12) {
                0 => drop(self.players.pop()),
                1 => drop(self.players.pop().map(Player::leave)),
                2 => {
                    let request = json!({"msg": "SET_DATA", "data": self.count.to_string()});
                    drop(self.players.last_mut().map(|it| it.ask(request)));
                }
                3 => drop(call(
                    service,
                    "/ban",
                    &json!({"chain": chain, "user": user, "seconds": 0}),
                )),
                4 => drop(call(
                    service,
                    self.chance.pick(&["/close", "/open"]),
                    &json!({"chain": "red"}),
                )),
                5 => {
                    let read = |at| call(at, &format!("/state?chain={chain}"), &Value::Null);
                    let write =
                        json!({"chain": chain, "version": read(service).1["version"], "data": ""});
                    let (written, seen) =
                        (call(service, "/state", &write), read(self.chance.pick(services)));
                    assert!(written == seen || written.0 != 200 || seen.0 == 503, "{seen:?}");
                }
                kind => {
                    let claims =
                        json!({"chain": chain, "sub": user, "emnet": {"exclusive": kind == 6}});
                    self.players.extend(Player::join(service.chain(), self.count, claims));
                }
            }
        }
    }
}

fn running(cluster: &Cluster) -> Vec<&Service> {
    cluster.wait_ready();
    cluster.running().into_iter().map(|id| cluster.at(id)).collect()
}

#[test]
#[ignore = "long"]
fn a_watcher_stays_consistent_through_kills_restarts_a_snapshot_and_a_restore() {
    let dir = TempDir::new().unwrap();
    let flags = ["--access-keys-file", &keys_file(dir.path())];
    let purges = ["--log-level", "info,emnetchain::storage::log_store=debug"];
    let mut cluster = Cluster::start(&[flags, purges].concat());
    let (mut reader, mut churn) =
        (Reader::default(), Churn { chance: TestRng::new(), players: Vec::new(), count: 0 });
    assert_eq!(reader.settle(&running(&cluster)), ["new"]);
    for _ in 0..2 {
        churn.run(&running(&cluster), 30);
        let leader = cluster.leader();
        cluster.kill(leader);
        churn.run(&running(&cluster), 15);
        assert!(reader.settle(&running(&cluster)).is_empty());
        let dead = cluster.status(cluster.leader())["members"][leader - 1].take();
        assert_eq!(dead["lag"], Value::Null, "its successor has never heard from it");
        cluster.start_these(&[leader]);
        assert!(reader.settle(&running(&cluster)).is_empty());
    }
    let events = &reader.events;
    for omitted in (0..events.len()).filter(|at| events[*at]["event"] == "joined") {
        let planted = events[..omitted].iter().chain(&events[omitted + 1..]);
        assert_ne!(rebuild(planted), rebuild(events.iter()), "an omission is noticed");
    }

    churn.run(&running(&cluster), 15);
    cluster.ids().for_each(|id| cluster.kill(id));
    cluster.start_these(&[1, 2, 3]);
    churn.run(&running(&cluster), 15);
    assert!(reader.settle(&running(&cluster)).iter().all(|why| why == "expired"));

    // Force a snapshot: each read adds a log entry, and a backup lets the log purge old entries.
    let behind = cluster.followers()[0];
    cluster.kill(behind);
    churn.run(&running(&cluster), 15);
    let last_entry = |id| cluster.status(id)["last_log_index"].as_u64().unwrap();
    let goal =
        last_entry(cluster.leader()) + emnetchain_common::base::limits::LOG_ENTRIES_KEPT * 32 / 25;
    // Concurrent reads at one instance would share entries, so each instance has a single reader.
    let read_on = |id| {
        for _ in (0..500).take_while(|_| last_entry(id) < goal) {
            let mut connection = HttpConnection::open(cluster.at(id).address("HTTP")).unwrap();
            (0..100).for_each(|_| _ = connection.call("/state?chain=a", &Value::Null).unwrap());
        }
    };
    std::thread::scope(|scope| {
        cluster.running().into_iter().for_each(|id| drop(scope.spawn(move || read_on(id))));
    });
    for (number, service) in running(&cluster).into_iter().enumerate() {
        command(service, &format!("backup {}/{number}", dir.path().display()));
    }
    // A leader keeps the entries that it is trying to send, so the third instance must lead.
    cluster.kill(cluster.leader());
    cluster.at(cluster.running()[0]).expect_log("log purged");
    cluster.start_these(&[behind]);
    churn.run(&running(&cluster), 15);
    cluster.at(behind).expect_log("snapshot installed");
    assert_eq!(reader.settle(&[cluster.at(behind)]), ["expired"]);
    assert!(reader.settle(&running(&cluster)).is_empty());

    let (data, node) = (dir.path().join("restored"), ["--node-id", "11"]);
    let mut restore = program();
    restore.arg("restore").arg(dir.path().join("0")).arg("--data-dir").arg(&data).args(node);
    assert!(restore.finish().status.success());
    let restored = Service::start(&data, &[flags, node].concat());
    assert_eq!(reader.settle(&[&restored]), ["restored"]);
    churn.run(&[&restored], 15);
    assert!(reader.settle(&[&restored]).is_empty());
}

#[test]
#[ignore = "long"]
fn the_watch_command_fails_over_and_streams_end_without_a_leader() {
    let dir = TempDir::new().unwrap();
    let mut cluster = Cluster::start(&["--access-keys-file", &keys_file(dir.path())]);
    let all = [1, 2, 3].map(|id| cluster.at(id).address("HTTP").to_string()).join(",");
    let watcher =
        Terminal::spawn(program().args(["chain", "watch", "--json", "--http-addr", &all]));
    watcher.expect("listed");
    let _ada = join(cluster.at(2), 1, "blue", "ada").unwrap();
    cluster.kill(1);
    let _bob = eventually("bob joins", || join(cluster.at(3), 2, "blue", "bob").ok());
    watcher.expect("bob");
    assert_eq!(["\"reset\"", "\"ada\""].map(|it| watcher.output().matches(it).count()), [1, 1]);

    let mut stream = eventually("it serves", || {
        Some(watch(cluster.at(3), "quiet", "")).filter(|it| it.status == 200)
    });
    cluster.kill(2);
    assert!((0..15).any(|_| stream.event().is_none()));
}
