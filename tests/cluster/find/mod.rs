//! `EMNetChain room find`: players connect to instance 1, and the operator asks instance 3.

mod departures;
mod refusals;

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    process::Command,
};

use emnetchain_common::base::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{
    Finish as _, Member, PATIENCE, Service,
    backend::{keys_file, sign},
    cluster::Cluster,
    eventually,
    identity::identified,
    operator::run,
    proofs::write_token,
};

const ROOM_TOKEN: &str = "the-token-of-a-private-room";

/// A cluster that verifies access tokens, but does not require them.
struct Scene {
    cluster: Cluster,
    dir: TempDir,
}

impl Scene {
    fn start(flags: &[&str]) -> Self {
        let dir = TempDir::new().unwrap();
        let keys = ["--access-keys-file", &keys_file(dir.path()), "--access-tokens", "optional"];
        Self { cluster: Cluster::start(&[&keys, flags].concat()), dir }
    }

    /// Runs a command that must succeed at instance 3, and returns its output.
    #[track_caller]
    fn operate(&self, words: &[&str]) -> String {
        let (code, said) = run(self.cluster.at(3), words);
        assert_eq!(code, 0, "{words:?}: {said}");
        said
    }

    fn give_token(&self, room: &str) {
        let file = self.dir.path().join("room.token");
        write_token(&file, ROOM_TOKEN);
        self.operate(&["room", "create", room, "--token-file", file.to_str().unwrap()]);
    }

    fn find(&self, text: &str) -> Value {
        self.operate(&["room", "find", text, "--json"]).parse().unwrap()
    }

    /// Waits until a search lists a result of this kind and reason, and returns it. Its sentence
    /// must name the room and the cause.
    #[track_caller]
    fn expect(&self, text: &str, [kind, reason]: [&str; 2], room: &str, cause: &str) -> Value {
        let found = eventually(&format!("{text} is found as {kind}, {reason}"), || {
            let report = self.find(text);
            let mut results = report["results"].as_array()?.iter();
            results.find(|it| it["kind"] == kind && it["reason"] == reason).cloned()
        });
        let says = found["says"].as_str().unwrap();
        assert_eq!(found["room"].as_str().unwrap_or_default(), room, "{found}");
        assert!(says.contains(room) && says.contains(cause), "{found}");
        found
    }

    /// Sends a CONNECT to instance 1, and waits for the answer. `fields` replace those of the
    /// CONNECT, except that `access` is an access token.
    fn knock(&self, number: u16, name: &str, room: &str, fields: Value) -> Visitor {
        Visitor::send(self.cluster.at(1), &greeting(number, name, room, fields))
    }

    #[track_caller]
    fn join(&self, number: u16, name: &str, room: &str, fields: Value) -> Visitor {
        let visitor = self.knock(number, name, room, fields);
        assert_eq!(visitor.answer["msg"], "WELCOME", "{}", visitor.answer);
        visitor
    }
}

/// Returns the lines with which a player joins.
fn greeting(number: u16, name: &str, room: &str, mut fields: Value) -> String {
    let mut connect = json!({
        "msg": "CONNECT", "v": 2, "head": Member(number).head(), "tail": Member(number).tail(),
        "secret": format!("secret{number:016}"), "seq": clock::unix_milliseconds(),
        "chain": room, "name": name,
    });
    let fields = fields.as_object_mut().unwrap();
    let access = fields.remove("access").map(|token| {
        connect["caps"] = json!(["access"]);
        format!("{}\n", json!({"msg": "ACCESS", "token": token}))
    });
    connect.as_object_mut().unwrap().append(fields);
    identified(&connect) + &access.unwrap_or_default()
}

/// Returns the fields of a player whose access token has these claims.
fn access(claims: Value) -> Value {
    json!({"access": sign(claims)})
}

/// A raw protocol 2 client.
struct Visitor {
    /// Its WELCOME or its ERROR.
    answer: Value,
    stream: BufReader<TcpStream>,
}

impl Visitor {
    fn send(service: &Service, lines: &str) -> Self {
        let stream = TcpStream::connect(service.chain()).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut visitor = Self { answer: Value::Null, stream: BufReader::new(stream) };
        visitor.answer = visitor.exchange(lines, "WELCOME");
        visitor
    }

    /// Returns the next message of this kind, or an ERROR.
    fn exchange(&mut self, lines: &str, kind: &str) -> Value {
        self.stream.get_mut().write_all(lines.as_bytes()).unwrap();
        let messages = (&mut self.stream).lines().map(|it| it.unwrap().parse::<Value>().unwrap());
        { messages }.find(|it| it["msg"] == kind || it["msg"] == "ERROR").expect(kind)
    }

    fn id(&self) -> &str {
        self.answer["node"].as_str().unwrap()
    }

    fn remove(&mut self, other: &Self, ban: u64) {
        let id = other.id()[1..].parse::<u64>().unwrap();
        let request =
            json!({"msg": "REMOVE", "id": id, "node": other.id(), "reason": "spam", "ban": ban});
        assert_eq!(self.exchange(&format!("{request}\n"), "DONE")["msg"], "DONE");
    }
}

#[test]
fn a_member_is_found_by_its_name_user_id_address_socket_and_room() {
    let scene = Scene::start(&[]);
    let ada = scene.join(1, "Ada Lovelace", "blue", access(json!({"chain": "blue", "sub": "u-7"})));
    let _bob = scene.join(2, "Bob", "red", json!({}));
    for text in ["Ada Lovelace", "LOVE", "u-7", ada.id(), &Member(1).tail(), "blue"] {
        let found = scene.expect(text, ["member", "connected"], "blue", "connected to instance 1");
        assert_eq!(
            [&found["name"], &found["user"], &found["id"]],
            ["Ada Lovelace", "u-7", ada.id()]
        );
        assert_eq!(scene.find(text)["results"].as_array().unwrap().len(), 1, "{text}");
    }
    scene.expect("bob", ["member", "connected"], "red", "");
    assert_eq!(scene.find("127.0.0.1")["results"].as_array().unwrap().len(), 2);
    let nothing = scene.operate(&["room", "find", "192.0.2.1"]);
    assert!(nothing.starts_with("No member") && nothing.contains("doctor"), "{nothing}");
    let (code, said) = run(scene.cluster.at(3), &["room", "find", &"x".repeat(257)]);
    assert!(code != 0 && said.contains("1 to 256 bytes"), "{said}");
}

#[test]
fn a_search_names_the_instance_that_does_not_answer_and_lists_the_rest() {
    let scene = Scene::start(&[]);
    scene.knock(1, "ada", "blue", json!({"token": ROOM_TOKEN}));
    scene.cluster.at(2).signal("STOP");
    let report = scene.find("ada");
    scene.cluster.at(2).signal("CONT");
    assert_eq!(
        (&report["unanswered"], &report["results"][0]["instance"]),
        (&json!([2]), &json!(1))
    );
    let note = report["notes"][0].as_str().unwrap();
    assert!(note.starts_with("Instance 2 did not answer within 2 s"), "{note}");
}

#[test]
fn names_stay_readable_and_neither_forge_nor_reorder_lines() {
    let scene = Scene::start(&[]);
    for (number, (name, shown)) in (1..).zip([
        ("<b>ada</b> & \"co\"", "<b>ada</b> & \"co\""),
        ("x\n  user     root\u{1b}[2J", "x\u{fffd}  user     root\u{fffd}[2J"),
        ("👩\u{200d}👩\u{200d}👧 ❤\u{fe0f}", "👩\u{200d}👩\u{200d}👧 ❤\u{fe0f}"),
        ("שרה\u{200f} 2", "\u{2068}שרה 2\u{2069}"),
        ("\u{2069}\u{202e}cba", "\u{fffd}\u{fffd}cba"),
    ]) {
        let room = format!("room{number}");
        let _member = scene.join(number, name, &room, json!({}));
        scene.knock(10 + number, name, &room, json!({"token": ROOM_TOKEN}));
        assert_eq!(scene.expect(name, ["member", "connected"], &room, "")["name"], name);
        let said = scene.operate(&["room", "find", &room]);
        assert_eq!(said.matches(&format!("\n  name     {shown}\n")).count(), 2, "{said}");
        assert_eq!(said.lines().count(), 9, "{said}");
        for words in [["room", "show", &room], ["room", "members", &room]] {
            let said = scene.operate(&words);
            assert!(said.contains(shown), "{said}");
        }
        let explained = scene.operate(&["explain", &Member(number).head()]);
        assert!(explained.contains(&format!("name is: {}", shown.trim_start_matches('\u{2068}'))));
    }
}

#[test]
fn the_runbooks_commands_find_why_a_player_cannot_connect() {
    let scene = Scene::start(&[]);
    scene.operate(&["room", "ban", "blue", "u-7", "--for", "1h", "--reason", "cheating"]);
    scene.knock(1, "Ada", "blue", access(json!({"chain": "blue", "sub": "u-7"})));
    let page = include_str!("../../../deploy/RUNBOOK.md");
    let section = page.split("\n## ").find(|it| it.starts_with("A player cannot connect\n"));
    let blocks = section.unwrap().split("```shell\n").skip(1);
    let commands = Vec::from_iter(blocks.flat_map(|it| it.split("```").next().unwrap().lines()));
    let (service, url) = (scene.cluster.at(3), scene.cluster.at(1).chain().to_string());
    let expected = ["an operator banned it", "Ada", "cheating", "closed", "ok    join"];
    scene.operate(&["room", "close", "blue"]);
    assert_eq!(commands.len(), expected.len());
    for (line, expected) in commands.into_iter().zip(expected) {
        let values = [("NAME", "ada"), ("IP", "127.0.0.1"), ("ROOM", "blue"), ("URL", &url)];
        let value = |word| values.iter().find(|(name, _)| *name == word).map_or(word, |it| it.1);
        let words = Vec::from_iter(line.strip_prefix("EMNetChain ").unwrap().split(' ').map(value));
        let said = if words[0] == "doctor" {
            let output = Command::new(env!("CARGO_BIN_EXE_EMNetChain")).args(words).finish();
            String::from_utf8(output.stdout).unwrap()
        } else {
            run(service, &words).1
        };
        assert!(said.contains(expected), "{line}: {said}");
    }
}
