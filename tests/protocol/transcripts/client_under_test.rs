//! Tests a plain JSON client against a transcript, by acting as the service. The program chooses
//! its own sockets and ids, which then replace the values in the transcript. The other clients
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

/// The interval at which the sockets are polled.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// Runs a transcript in which `command` makes the connections in `part`. Fails at a mismatch.
pub(crate) fn play(script: &Script, part: &[String], command: &str) -> Result<(), String> {
    let stage = Stage::new();
    let program = start_program(command, &stage.addresses());
    let mut play =
        Play { stage, program, roles: BTreeMap::new(), stand_ins: BTreeMap::new(), nearly: None };
    let outcome = play.take_all(script, part);
    outcome.map_err(|why| format!("{why}\n--- {command}\n{}", play.program.output()))
}

struct Play {
    stage: Stage,
    program: Terminal,
    /// The transcript's connections that the program must make, by name.
    roles: BTreeMap<String, Role>,
    /// Maps the sockets in the transcript to the values that the client chose.
    stand_ins: BTreeMap<String, String>,
    /// Why the client's latest message was not the expected one.
    nearly: Option<String>,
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
        }
        Ok(())
    }

    fn take(&mut self, step: &Step, part: &[String]) -> Result<(), String> {
        let is_ours = |name: &String| part.contains(name);
        match step {
            Step::Open { name, server } if is_ours(name) => {
                let role = Role { server: *server, call: None, first: Words::Null };
                self.roles.insert(name.clone(), role);
            }
            Step::Send { name, bytes } if is_ours(name) => return self.hear(name, &spell(bytes)?),
            Step::Hear { name, bytes } if is_ours(name) => return self.say(name, &spell(bytes)?),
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
            | Step::Hear { .. }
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
            if let Some(ip) = words.get("ip").and_then(Value::as_str) {
                let address = self.stage.neighbour(ip);
                said = said.replace(&format!("\"{ip}\""), &format!("\"{address}\""));
                // A response to RECONNECT has no `part`. It concerns the request's socket, `ip`.
                let part = words.get("part").and_then(Value::as_str).unwrap_or("ip");
                let own = self.roles[name].first[part].as_str().unwrap_or_default();
                partners.push((ip.to_owned(), own.to_owned()));
            }
        }
        self.call(name)?.say(&said);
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
        self.nearly = None;
        let heard = self.look_for(PATIENCE, |play| {
            if let Some(outcome) = play.find(name, &wanted) {
                return Some(outcome);
            }
            play.program.exited().map(|status| Err(format!("the program has ended, {status}")))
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
        for (key, value) in wanted.as_object().into_iter().flatten() {
            let given = &said[key];
            let is_right = match key.as_str() {
                "head" | "ip" | "tail" => self.stands_for(value, given),
                "id" => given.is_string(),
                _ => given == value,
            };
            if !is_right {
                return Err(format!("wrong {key:?}"));
            }
        }
        Ok(())
    }

    /// Returns whether the client's value `given` may replace the transcript's value `wanted`.
    fn stands_for(&self, wanted: &Value, given: &Value) -> bool {
        let (Some(wanted), Some(given)) = (wanted.as_str(), given.as_str()) else { return false };
        match self.stand_ins.get(wanted) {
            Some(known) => known == given,
            None => is_socket(given) && !self.stand_ins.values().any(|known| known == given),
        }
    }

    /// Records the sockets that the client used in a matching message.
    fn learn(&mut self, name: &str, call: usize, wanted: &Words, said: Words) {
        for key in ["head", "ip", "tail"] {
            if let (Some(wanted), Some(given)) = (wanted[key].as_str(), said[key].as_str()) {
                self.stand_ins.insert(wanted.to_owned(), given.to_owned());
            }
        }
        let role = self.roles.get_mut(name).expect("it was looked for");
        role.call = Some(call);
        if role.first.is_null() {
            role.first = said;
        }
    }

    /// Returns whether a client may send this message although the transcript lacks it. Its
    /// neighbours never respond, so it may report them as lost.
    fn may_say(&self, said: &Words) -> bool {
        said["msg"] == "RECONNECT" && self.stand_ins.values().any(|own| said["ip"] == *own)
    }
}

/// Returns a transcript's text. The messages of a plain JSON client have no variables.
fn spell(pieces: &[Piece]) -> Result<String, String> {
    let texts = pieces.iter().map(|piece| match piece {
        Piece::Bytes(bytes) => Ok(String::from_utf8_lossy(bytes)),
        Piece::Name(name) => Err(format!("a client's part cannot contain the variable {name}")),
    });
    texts.collect()
}

/// The client runs on this machine, so its sockets must have loopback addresses.
fn is_socket(text: &str) -> bool {
    text.parse::<SocketAddr>().is_ok_and(|socket| socket.ip().is_loopback() && socket.port() > 0)
}
