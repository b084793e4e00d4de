//! Tests a client program against a transcript, by acting as the service. The program chooses its
//! own sockets, secret and ids, which then replace the values in the transcript. The other clients
//! exist only in the service's messages, and as sockets that never respond.

use std::{collections::BTreeMap, net::SocketAddr, thread, time::Duration};

use emnetchain_common::base::clock;
use serde_json::{Deserializer, Value};

use super::{
    stage::start_program,
    stage::{Call, Stage, Words},
    transcript::{Piece, Script, Server, Step},
};
use crate::support::process::Terminal;
use crate::support::{PATIENCE, SILENCE};

/// How long a client may take to send its new partner something.
const GREETING_MAX: Duration = Duration::from_secs(10);

/// How long a refused client is observed. It must not retry within this time.
const AWAY: Duration = Duration::from_secs(3);

/// The interval at which the sockets are polled.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// The step between the numbers that the fake service assigns, to expose off-by-one errors.
const NUMBERS_APART: u64 = 7;

/// The error for a plain JSON client, which names the transcripts that such a client can pass.
const LEGACY: &str = "it does not ask for protocol 2 by \"v\":2; legacy clients play \
                      CONFORMANCE_ONLY=chain_,repair_,restart_";

/// Runs a transcript in which `command` makes the connections in `part`. Fails at a mismatch.
pub(crate) fn play(script: &Script, part: &[String], command: &str) -> Result<(), String> {
    let stage = Stage::new();
    let program = start_program(command, &stage.addresses());
    let mut play = Play {
        stage,
        program,
        roles: BTreeMap::new(),
        numbers: BTreeMap::new(),
        stand_ins: BTreeMap::new(),
        seq: None,
        nearly: None,
        is_refused: false,
        has_left: false,
    };
    let outcome = play.take_all(script, part);
    outcome.map_err(|why| format!("{why}\n--- {command}\n{}", play.program.output()))
}

struct Play {
    stage: Stage,
    program: Terminal,
    /// The transcript's connections that the program must make, by name.
    roles: BTreeMap<String, Role>,
    /// The numbers that the service has assigned, by their names in the transcript.
    numbers: BTreeMap<String, u64>,
    /// Maps the sockets and the secret in the transcript to the values that the client chose.
    stand_ins: BTreeMap<String, String>,
    /// The `seq` that the client sent most recently.
    seq: Option<u64>,
    /// Why the client's latest message was not the expected one.
    nearly: Option<String>,
    /// Whether the service's last message was an ERROR.
    is_refused: bool,
    /// Whether the program has exited or disconnected after SIGTERM.
    has_left: bool,
}

/// One connection of the transcript.
struct Role {
    server: Server,
    /// The index in `Stage::calls`, once the client has sent a matching message on the connection.
    call: Option<usize>,
    /// The first message, which names the client's sockets.
    first: Words,
}

impl Play {
    fn take_all(&mut self, script: &Script, part: &[String]) -> Result<(), String> {
        for (number, step) in &script.steps {
            self.take(step, part).map_err(|why| format!("line {number}: {why}"))?;
            if self.has_left {
                return Ok(());
            }
        }
        let returns = |play: &mut Self| {
            let is_new = |call: &Call| call.words.iter().any(|words| words["msg"] == "CONNECT");
            play.stage.calls.iter().any(is_new).then_some(())
        };
        let is_back = self.is_refused && self.look_for(AWAY, returns)?.is_some();
        if is_back {
            Err("at the end: it was refused, and asks again at once".into())
        } else {
            Ok(())
        }
    }

    fn take(&mut self, step: &Step, part: &[String]) -> Result<(), String> {
        let is_ours = |name: &String| part.contains(name);
        match step {
            Step::Open { name, server } if is_ours(name) => {
                let role = Role { server: *server, call: None, first: Words::Null };
                self.roles.insert(name.clone(), role);
            }
            Step::Send { name, bytes } if is_ours(name) => {
                let expected = self.spell(bytes);
                return self.hear(name, &expected);
            }
            // Expand messages to other clients too, so that numbers rise in transcript order.
            Step::Hear { name, bytes } => {
                let text = self.spell(bytes);
                return if is_ours(name) { self.say(name, &text) } else { Ok(()) };
            }
            Step::HearEnd { name } if is_ours(name) => self.call(name)?.close(),
            Step::Silence { names } if names.iter().any(is_ours) => {
                self.look_for(SILENCE, |_| None::<()>)?;
                for name in names.iter().filter(|name| is_ours(name)) {
                    self.call(name)?;
                }
            }
            Step::Restart => {
                self.stage.calls.clear();
                self.roles.clear();
            }
            // Skip the steps of other clients, and the steps that a client's part cannot contain.
            Step::Exit { .. }
            | Step::HalfClose { .. }
            | Step::HearEnd { .. }
            | Step::Open { .. }
            | Step::Reset { .. }
            | Step::Send { .. }
            | Step::Silence { .. }
            | Step::Wait { .. } => {}
        }
        Ok(())
    }

    /// Returns the named connection, or an error if the client has closed it.
    fn call(&mut self, name: &str) -> Result<&mut Call, String> {
        let at = self.roles.get(name).and_then(|role| role.call);
        let call = at.and_then(|at| self.stage.calls.get_mut(at)).filter(|call| !call.is_over);
        call.ok_or_else(|| "the client has closed this connection, and hears no more".to_owned())
    }

    /// Returns a transcript's text, with each variable replaced by its number.
    fn spell(&mut self, pieces: &[Piece]) -> String {
        let mut text = String::new();
        for piece in pieces {
            match piece {
                Piece::Bytes(bytes) => text.push_str(&String::from_utf8_lossy(bytes)),
                Piece::Name(name) => {
                    let next = (self.numbers.len() as u64 + 1) * NUMBERS_APART;
                    text += &self.numbers.entry(name.clone()).or_insert(next).to_string();
                }
            }
        }
        text
    }

    /// Polls the sockets until `look` returns a value, or `time` has passed.
    fn look_for<T>(
        &mut self,
        time: Duration,
        mut look: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let deadline = clock::now() + time;
        loop {
            self.stage.listen()?;
            let found = look(self);
            if found.is_some() || clock::now() > deadline {
                return Ok(found);
            }
            thread::sleep(LOOK_EVERY);
        }
    }

    /// Sends `text` to the client, and checks that the right socket contacts each partner it names.
    fn say(&mut self, name: &str, text: &str) -> Result<(), String> {
        let mut said = text.to_owned();
        let mut partners = Vec::new();
        for words in Deserializer::from_str(text).into_iter::<Words>() {
            let words = words.map_err(|error| error.to_string())?;
            self.is_refused = words["msg"] == "ERROR";
            if let Some(ip) = words.get("ip").and_then(Value::as_str) {
                let address = self.stage.neighbour(ip);
                said = said.replace(&format!("\"{ip}\""), &format!("\"{address}\""));
                // A response to RECONNECT has no `part`. It concerns the request's socket, `ip`.
                let part = words.get("part").and_then(Value::as_str).unwrap_or("ip");
                let own = self.roles[name].first[part].as_str().unwrap_or_default();
                partners.push((ip.to_owned(), own.to_owned()));
            }
        }
        let call = self.call(name)?;
        call.is_greeted |= text.contains("\"HELLO\"");
        call.say(&said);
        for (ip, own) in partners {
            let greeted = |play: &mut Self| play.stage.is_greeted(&ip, &own).then_some(());
            if self.look_for(GREETING_MAX, greeted)?.is_none() {
                return Err(format!("the client's socket {own} sends nothing to its partner {ip}"));
            }
        }
        Ok(())
    }

    /// Waits until the client sends the `expected` message.
    fn hear(&mut self, name: &str, expected: &str) -> Result<(), String> {
        let wanted: Words = serde_json::from_str(expected).map_err(|error| error.to_string())?;
        let is_last = wanted["msg"] == "LEAVE";
        if is_last {
            self.program.signal("TERM");
        }
        self.nearly = None;
        let heard = self.look_for(PATIENCE, |play| {
            if let Some(outcome) = play.find(name, &wanted) {
                return Some(outcome);
            }
            let status = play.program.exited();
            // A program may exit on SIGTERM without sending LEAVE.
            play.has_left = is_last && (status.is_some() || play.call(name).is_err());
            if play.has_left {
                return Some(Ok(()));
            }
            status.map(|status| Err(format!("the program has ended, {status}")))
        })?;
        let missing = self.nearly.take().unwrap_or_else(|| "it does not come".to_owned());
        let outcome = heard.unwrap_or(Err(missing));
        outcome.map_err(|why| format!("expected {}: {why}", expected.trim()))
    }

    /// Finds and removes the `wanted` message among the received messages. Returns a mismatch if
    /// the client has sent a message that is not allowed at this point.
    fn find(&mut self, name: &str, wanted: &Words) -> Option<Result<(), String>> {
        let role = &self.roles[name];
        let taken: Vec<_> = self.roles.values().filter_map(|role| role.call).collect();
        let mut came = Vec::new();
        for (at, call) in self.stage.calls.iter().enumerate() {
            let is_free = role.call.is_none() && call.server == role.server && !taken.contains(&at);
            if is_free || role.call == Some(at) {
                came.extend(call.words.iter().cloned().enumerate().map(|(nth, it)| (at, nth, it)));
            }
        }
        for (at, nth, said) in came {
            match self.compare(wanted, &said) {
                Ok(()) => {
                    self.stage.calls[at].words.remove(nth);
                    self.learn(name, at, wanted, said);
                    return Some(Ok(()));
                }
                Err(why) => {
                    let why = format!("{why} in {said}");
                    if !self.may_say(&said) {
                        return Some(Err(why));
                    }
                    self.nearly = Some(why);
                }
            }
        }
        None
    }

    /// Compares a received message with the expected message, and describes the first difference.
    fn compare(&self, wanted: &Words, said: &Words) -> Result<(), String> {
        if !wanted["v"].is_null() && said["v"].is_null() {
            return Err(LEGACY.to_owned());
        }
        for (key, value) in wanted.as_object().into_iter().flatten() {
            let given = &said[key];
            let is_right = match key.as_str() {
                "head" | "ip" | "tail" => self.stands_for(value, given, is_socket),
                "id" => given.is_string(),
                "name" | "key" | "data" => true, // the client may choose any value
                "secret" => self.stands_for(value, given, is_secret),
                "seq" => given.as_u64() > self.seq,
                _ => given == value,
            };
            if !is_right {
                return Err(format!("wrong {key:?}"));
            }
        }
        Ok(())
    }

    /// Returns whether the client's value `given` may replace the transcript's value `wanted`.
    fn stands_for(&self, wanted: &Value, given: &Value, has_form: fn(&str) -> bool) -> bool {
        let (Some(wanted), Some(given)) = (wanted.as_str(), given.as_str()) else { return false };
        match self.stand_ins.get(wanted) {
            Some(known) => known == given,
            None => has_form(given) && !self.stand_ins.values().any(|known| known == given),
        }
    }

    /// Records the sockets and the secret that the client used in a matching message.
    fn learn(&mut self, name: &str, call: usize, wanted: &Words, said: Words) {
        for key in ["head", "ip", "secret", "tail"] {
            if let (Some(wanted), Some(given)) = (wanted[key].as_str(), said[key].as_str()) {
                self.stand_ins.insert(wanted.to_owned(), given.to_owned());
            }
        }
        self.seq = said["seq"].as_u64().or(self.seq);
        let role = self.roles.get_mut(name).expect("it was looked for");
        role.call = Some(call);
        if role.first.is_null() {
            role.first = said;
        }
    }

    /// Returns whether a client may send this message although the transcript lacks it. Its
    /// neighbours never respond, so it may report them as lost. It may also send its keys before it
    /// knows whether the service supports them.
    fn may_say(&self, said: &Words) -> bool {
        match said["msg"].as_str() {
            Some("IDENTIFY") => self.seq.is_some(),
            Some("LOST") => self.numbers.values().any(|number| said["link"] == *number),
            Some("RECONNECT") => self.stand_ins.values().any(|own| said["ip"] == *own),
            Some(_) | None => false,
        }
    }
}

fn is_secret(text: &str) -> bool {
    let is_sign = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (22..=64).contains(&text.len()) && text.bytes().all(is_sign)
}

/// The client runs on this machine, so its sockets must have loopback addresses.
fn is_socket(text: &str) -> bool {
    text.parse::<SocketAddr>().is_ok_and(|socket| socket.ip().is_loopback() && socket.port() > 0)
}
