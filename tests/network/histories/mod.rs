//! The simulator's random scripts, played by a page and Python nodes behind NATs on three
//! instances, and judged by the simulator's oracle. A seed fixes the script, but not the timing.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;
use emnetchain_fuzz::guarantees;
use serde_json::{Value, json};
use tempfile::TempDir;

use self::guarantees::{
    Millis, NEVER, Oracle, SECOND,
    excuses::ExcuseCounts,
    record::{Outcome, Record, Seen, Sent},
    script::{Act, Fault, Script},
};
use crate::{
    hosted::{Hosted, INSTANCES},
    is_soak,
    links::{FIRST_SITE, KINDS, node::Node, start_service},
    manual::ROOT,
    support::{TestRng, net::Access, python::wheel_python},
    web::{
        browser::{Browser, SITE, Tab, build_package},
        new_urls,
    },
};

/// The member that is a web page. It never exits, since a new tab would be another member.
const PAGE: char = 'a';

/// How long a busy machine may delay a node, or the report of a node's event.
const LAG: Millis = 3 * SECOND;

/// A history that has not settled after this long is judged as it is.
const SETTLE_MAX: Millis = 60 * SECOND;

#[derive(Default)]
struct Player {
    python: Option<Node>,
    key: Value,
    events_read: usize,
    open_commands: usize,
}

struct Stage<'a> {
    hosted: &'a mut Hosted,
    tab: Tab<'a>,
    urls: [String; 2],
    secrets: TempDir,
    chance: TestRng,
    began: Instant,
    record: Record,
    /// One player for each process in `record.lives`.
    players: Vec<Player>,
    /// The end time of each active fault, by its index in `record.faults`.
    repairs: BTreeMap<usize, Millis>,
    killed_instances: Vec<u8>,
}

fn site(member: char) -> u8 {
    FIRST_SITE + (member as u8 - b'a')
}

fn outcome(result: &Value) -> Outcome {
    match result["code"].as_str() {
        None => Outcome::Flushed,
        Some("lost") => Outcome::Lost,
        Some("not_received") => Outcome::NotReceived { is_expected: result["isExpected"] == true },
        Some("alone") => Outcome::Alone,
        Some("unconfirmed" | "not_confirmed") => Outcome::NotConfirmed,
        Some(_) => panic!("no flush ends with {result}"),
    }
}

impl Stage<'_> {
    fn play(mut self, script: &Script) -> Record {
        // Real processes take time to start, so the script's clock waits for each step.
        let mut last_at = 0;
        for step in &script.steps {
            self.wait(step.at - std::mem::replace(&mut last_at, step.at), |_| false);
            self.perform(step.member, step.act);
        }
        let is_settled = |stage: &Self| Oracle::new(&stage.record).is_settled();
        self.wait(NEVER, |stage| stage.repairs.is_empty());
        self.wait(SETTLE_MAX, is_settled);
        for member in Vec::from_iter(self.record.lives.iter().map(|life| life.member)) {
            self.perform(member, Act::Send { to: None, bytes: 0 });
            self.perform(member, Act::Flush);
        }
        self.wait(SETTLE_MAX, is_settled);
        self.record
    }

    fn time_of(&self, at: Instant) -> Millis {
        (at - self.began).as_millis() as Millis
    }

    /// Reads events and ends the faults that are due, for `time` or until `is_so` returns true.
    fn wait(&mut self, time: Millis, is_so: impl Fn(&Self) -> bool) {
        let end = self.time_of(clock::now()) + time;
        loop {
            let now = self.time_of(clock::now());
            for (index, _) in Vec::from_iter(self.repairs.extract_if(.., |_, at| *at <= now)) {
                let (member, fault, _) = self.record.faults[index];
                self.set_fault(member, fault, false);
                self.record.faults[index].2.end = self.time_of(clock::now());
            }
            (0..self.players.len()).for_each(|life| self.read_events(life));
            self.record.now = self.time_of(clock::now());
            if self.record.now >= end || is_so(self) {
                return;
            }
            thread::sleep(Duration::from_millis(25));
        }
    }

    /// Performs a step, unless only the simulator can do it, or the member is paused or busy.
    fn perform(&mut self, member: char, act: Act) {
        let (now, life) = (self.record.now, self.record.running(member));
        let awake = life.filter(|_| self.record.suffers(member, &[Fault::Pause]).is_none());
        let idle = awake.filter(|life| !self.record.lives[*life].is_calling());
        match (act, idle) {
            (Act::Start, _) if life.is_none() => self.start(member),
            (Act::Kill | Act::Leave | Act::Detach, _) if member == PAGE => {}
            (Act::Kill, _) if let Some(life) = awake => {
                self.signal(life, "KILL");
                self.record.lives[life].kill(now);
            }
            (Act::Send { to, bytes }, Some(life)) => {
                let to = to.and_then(|member| self.record.id_of(member));
                let sent = &mut self.record.lives[life].sent;
                let text = Record::payload((life, sent.len()), bytes);
                sent.push(Sent { at: now, to, bytes });
                self.command(life, &json!({"to": to.map(|id| format!("n{id}")), "text": text}));
            }
            (Act::Flush | Act::Leave | Act::Detach, Some(life)) => {
                self.record.lives[life].begin_call(act, now);
                self.command(life, &json!({"call": act.to_string()}));
            }
            (Act::Suffer(Fault::Pause | Fault::Suspend, time), Some(life)) => {
                // Finish pending commands first, or a send would lag behind its recorded time.
                self.wait(SETTLE_MAX, |stage| stage.players[life].open_commands == 0);
                self.begin_fault(member, Fault::Pause, time);
            }
            (Act::Suffer(fault @ (Fault::Cut | Fault::Outage), time), _) => {
                self.begin_fault(member, fault, time);
            }
            _ => {}
        }
    }

    fn start(&mut self, member: char) {
        let (life, mode) = (self.record.start(member), self.record.mode.name());
        let [native, web] = &self.urls;
        let python = if member == PAGE {
            self.tab.run(&format!("histories.start({web:?}, {mode:?})"));
            None
        } else {
            let mut command = self.hosted.net.host(site(member)).command(wheel_python());
            command.args([
                "-I",
                &format!("{ROOT}/tests/network/histories/member.py"),
                native,
                mode,
            ]);
            command.arg(self.secrets.path().join(member.to_string()));
            Some(Node::start_as(|_| command))
        };
        self.players.push(Player { python, ..Player::default() });
        self.wait(SETTLE_MAX, |stage| stage.players[life].key.is_string());
        assert!(self.players[life].key.is_string(), "{member} does not start");
    }

    fn command(&mut self, life: usize, command: &Value) {
        self.players[life].open_commands += 1;
        match &mut self.players[life].python {
            Some(node) => node.terminal.type_line(&command.to_string()),
            None => _ = self.tab.tell("evaluate", format!("histories.perform({command})")),
        }
    }

    fn signal(&self, life: usize, name: &str) {
        self.players[life].python.as_ref().unwrap().terminal.signal(name);
    }

    fn begin_fault(&mut self, member: char, fault: Fault, time: Millis) {
        if self.record.suffers(member, &[fault]).is_none() {
            self.repairs.insert(self.record.faults.len(), self.record.now + time);
            self.record.faults.push((member, fault, self.record.now..NEVER));
            self.set_fault(member, fault, true);
        }
    }

    fn set_fault(&mut self, member: char, fault: Fault, is_on: bool) {
        match (fault, is_on) {
            (Fault::Cut, true) => self.hosted.net.unplug(site(member)),
            (Fault::Cut, false) => self.hosted.net.plug_in(site(member)),
            (Fault::Outage, true) => {
                self.killed_instances = self.chance.shuffled(&INSTANCES);
                self.killed_instances.truncate(1 + self.chance.below(INSTANCES.len()));
                self.killed_instances.iter().for_each(|id| self.hosted.kill(*id));
            }
            (Fault::Outage, false) => {
                self.killed_instances.iter().for_each(|id| self.hosted.start(*id));
                self.hosted.wait_ready();
            }
            _ if member == PAGE => _ = self.tab.ask("freeze", is_on),
            _ => self
                .signal(self.record.running(member).unwrap(), if is_on { "STOP" } else { "CONT" }),
        }
    }

    fn read_events(&mut self, life: usize) {
        let Player { python, events_read, .. } = &mut self.players[life];
        let events = match python {
            Some(node) => node.events()[*events_read..].to_vec(),
            None => self.tab.events_of("history").split_off(*events_read),
        };
        *events_read += events.len();
        events.iter().for_each(|(at, event)| self.note(life, self.time_of(*at), event));
    }

    /// Learns a node's id from another member, because a node discards its events once it leaves.
    fn note_member(&mut self, id: Option<u64>, key: &Value, at: Millis) {
        let lives = &mut self.record.lives;
        let is_old = lives.iter().any(|life| life.id == id && life.exit == Some(Act::Leave));
        if let Some(index) = self.players.iter().rposition(|player| player.key == *key)
            && let life = &mut lives[index]
            && life.id.is_none()
            && life.end.start <= at
            && !is_old
        {
            (life.id, life.joined_at) = (id, at);
        }
    }

    fn note(&mut self, index: usize, at: Millis, event: &Value) {
        let from = event["id"].as_str().and_then(|id| id.strip_prefix('n')?.parse().ok());
        if event["event"] == "joined" {
            return self.note_member(from, &event["key"], at);
        }
        let message = event["text"].as_str().and_then(|text| self.record.identify(text.as_bytes()));
        let message = message.map_or(Seen::Garbage, |id| {
            let is_verified = event["key"] == self.players[id.0].key;
            Seen::Message { id, from, is_broadcast: event["isBroadcast"] == true, is_verified }
        });
        let (life, player) = (&mut self.record.lives[index], &mut self.players[index]);
        match event["event"].as_str().unwrap() {
            "started" => (life.start.end, player.key) = (at, event["key"].clone()),
            "status" if from.is_some() && from != life.id => (life.id, life.joined_at) = (from, at),
            "result" if life.exit.is_none() => life.end_call(outcome(event), at),
            "done" => player.open_commands -= 1,
            "message" => life.seen.push((at, message)),
            "gap" => life.seen.push((at, Seen::Gap(from))),
            "up" => life.seen.push((at, Seen::Up(from))),
            "down" => life.seen.push((at, Seen::Down)),
            "left" => life.seen.push((at, Seen::Left(from.unwrap()))),
            "refused" | "close" => life.seen.push((at, Seen::Refused)),
            _ => {}
        }
    }
}

fn play(script: &Script) -> Record {
    let (mut hosted, mut chance) = (start_service(&[]), TestRng::from_seed(script.seed));
    for member in PAGE..=script.steps.iter().map(|step| step.member).max().unwrap() {
        let access = if member == PAGE { Access::Home } else { chance.pick(&KINDS).0 };
        hosted.add_client(site(member), access);
    }
    let browser = Browser::start(hosted.net.host(site(PAGE)));
    let stage = Stage {
        hosted: &mut hosted,
        tab: browser.open(&format!("{SITE}/test/")),
        urls: new_urls(),
        secrets: TempDir::new().unwrap(),
        chance,
        began: clock::now(),
        record: Record { mode: script.mode, lag: LAG, ..Record::default() },
        players: Vec::new(),
        repairs: BTreeMap::new(),
        killed_instances: Vec::new(),
    };
    stage.play(script)
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, python3, maturin"]
fn real_clients_keep_the_delivery_guarantees_under_random_faults() {
    build_package();
    wheel_python();
    let mut chance = TestRng::new();
    let mut counts = ExcuseCounts::default();
    for _ in 0..if is_soak() { 12 } else { 1 } {
        let script = Script::random(chance.next());
        let record = play(&script);
        let found = Oracle::new(&record).judge();
        assert!(found.is_empty(), "{script}\n{record}{found:#?}");
        counts.add_history(Oracle::new(&record).needed_excuses());
        let seen = record.lives.iter().flat_map(|life| &life.seen);
        let count = seen.filter(|(_, seen)| matches!(seen, Seen::Message { .. })).count();
        eprintln!("{} processes, {:?}, {count} deliveries", record.lives.len(), record.faults);
    }
    eprint!("{counts}");
}
