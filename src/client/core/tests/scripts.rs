//! One node and its service, as scripts that a person can read: `src/client/testscripts/`.
//!
//! - `join URL` begins a node with two sockets on loopback.
//! - `reached`, `distrusted WHY`, `said TEXT`, `closed` and `failed WHY` are what becomes of its
//!   latest call; `call=N` names another one.
//! - `wait SECONDS` lets time pass. `leave` is the application's.
//! - `up PART IP:PORT` has the neighbour there answer a hello.
//! - `hello PART IP:PORT TAG` has the neighbour there begin a link, and shows the words back.
//!
//! The output is what the node does about it; other datagrams are left out. Chance is always the
//! same. `UPDATE_GOLDENFILES=1 cargo test --lib client::` writes the expected parts again.

use std::{error::Error, fmt::Write as _};

use goldenscript::{Command, Context};

use super::*;
use crate::wire::link::{HelloBody, Tag};

#[test]
fn every_script_holds() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/testscripts");
    let mut all: Vec<_> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    all.sort();
    assert!(!all.is_empty());
    for path in all {
        goldenscript::run(&mut Script::default(), &path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

#[derive(Default)]
struct Script {
    node: Option<Core>,
    now: Option<Instant>,
    /// The latest call.
    connection: u64,
    /// The tag that the node has told the neighbour on each side.
    tags: [u64; 2],
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let connection =
            args.take_key("call").map_or(Ok(self.connection), |connection| connection.parse())?;
        let connection = ConnectionId(connection);
        let mut next = || args.next_pos().map(str::to_owned).ok_or("something is missing");
        let at = SocketAddr::from(([127, 0, 0, 1], 8081));
        let mut output = String::new();
        match command.name.as_str() {
            "join" => {
                let now = clock::now();
                let settings = settings(&next()?, [1001, 1000], "s");
                let node = Core::new(settings, now, Arc::new(|| 1 << 31));
                (self.node, self.now) = (Some(node), Some(now));
                self.give(Input::Timeout, &mut output);
            }
            "reached" => self.give(
                Input::Connected {
                    connection,
                    handshake: Duration::ZERO,
                    at,
                    alternatives: Alternatives::None,
                },
                &mut output,
            ),
            "said" => {
                let text = next()?;
                let mut decoder = Decoder::new(Dialect::Seed);
                let mut text = text.as_bytes();
                while let Some(decoded) = decoder.next(&mut text) {
                    self.give(Input::Received { connection, decoded }, &mut output);
                }
            }
            "distrusted" => {
                self.give(
                    Input::Rejected { connection, trouble: Trouble::new(next()?) },
                    &mut output,
                );
            }
            "closed" => self.give(Input::Disconnected { connection, why: None }, &mut output),
            "failed" => {
                self.give(Input::Disconnected { connection, why: Some(next()?) }, &mut output)
            }
            "leave" => self.give(close(CloseMode::Leave), &mut output),
            "wait" => {
                let end = self.now() + Duration::from_secs_f64(next()?.parse()?);
                while let Some(node) = self.node.as_ref().filter(|node| node.poll_timeout() <= end)
                {
                    self.now = Some(node.poll_timeout());
                    self.give(Input::Timeout, &mut output);
                }
                self.now = Some(end);
            }
            "up" => {
                let part = if next()? == "head" { Part::Head } else { Part::Tail };
                let from = next()?.parse()?;
                let body = HelloBody { from: Tag(7), leave_id: LeaveId(9), time: 0 };
                let to = Tag(self.tags[usize::from(part == Part::Head)]);
                let bytes = Datagram { to, payload: LinkPayload::HelloAck(body) }.to_bytes();
                self.give(Input::Datagram { socket: part, from, bytes: &bytes }, &mut output);
            }
            "hello" => {
                let part = if next()? == "head" { Part::Head } else { Part::Tail };
                let from = next()?.parse()?;
                output = self.begin_link(part, from, Tag(next()?.parse()?));
            }
            name => return Err(format!("unknown command {name}").into()),
        }
        args.reject_next()?;
        Ok(output)
    }
}

impl Script {
    /// Delivers a hello with a new tag, and describes the datagrams that the node sends back.
    fn begin_link(&mut self, part: Part, from: SocketAddr, tag: Tag) -> String {
        let mut output = String::new();
        let body = HelloBody { from: tag, leave_id: LeaveId(9), time: 0 };
        let bytes = Datagram { to: Tag(0), payload: LinkPayload::Hello(body) }.to_bytes();
        let input = Input::Datagram { socket: part, from, bytes: &bytes };
        let now = self.now();
        for action in self.node.as_mut().expect("a node has joined").handle_input(input, now) {
            let Action::Transmit { bytes, .. } = action else { continue };
            output.push_str(match Datagram::parse(&bytes).map(|it| it.payload) {
                Some(LinkPayload::Hello(_)) => "asks whether it is there\n",
                Some(LinkPayload::HelloAck(_)) => "answers\n",
                Some(_) | None => "says something else\n",
            });
        }
        output
    }

    fn now(&self) -> Instant {
        self.now.expect("a node has joined")
    }

    fn give(&mut self, input: Input<'_>, output: &mut String) {
        let now = self.now();
        let node = self.node.as_mut().expect("a node has joined");
        let actions = node.handle_input(input, now);
        if node.is_closed() {
            self.node = None;
        }
        for action in actions {
            match action {
                Action::Connect { connection, to, request, .. } => {
                    self.connection = connection.0;
                    let to: Vec<_> = to.iter().map(ToString::to_string).collect();
                    let _ =
                        write!(output, "calls {} ({}): {request}", to.join(" or "), connection.0);
                    output.push_str(if request.ends_with('\n') { "" } else { "\n" });
                }
                Action::Write { connection, request } => {
                    _ = write!(output, "says ({}): {request}", connection.0)
                }
                Action::Disconnect(connection) => {
                    _ = writeln!(output, "hangs up ({})", connection.0)
                }
                Action::Rebind(part) => panic!("no other node has the {part}'s address"),
                Action::Discover { .. } => {
                    let local = [127, 0, 0, 1].into();
                    let route = ServiceRoute { local, reflectors: Vec::new() };
                    self.give(Input::Discovered(Ok(route)), output);
                }
                Action::Transmit { socket: part, bytes, .. } => {
                    if let Some(Datagram { payload: LinkPayload::Hello(hello), .. }) =
                        Datagram::parse(&bytes)
                    {
                        self.tags[usize::from(part == Part::Head)] = hello.from.0;
                    }
                }
                Action::Emit(event) => {
                    if let Some(event) = event.into_chain_event() {
                        _ = writeln!(output, "tells {}", describe(&event));
                    }
                }
                Action::TransmitBatch { .. }
                | Action::OpenNat { .. }
                | Action::Pipe(..)
                | Action::OpenRelay { .. }
                | Action::WriteRelay { .. }
                | Action::AnswerCall { .. }
                | Action::AnswerQuery { .. }
                | Action::CloseRelay(_) => {}
            }
        }
        if self.node.is_none() {
            output.push_str("is gone\n");
        }
    }
}

fn describe(event: &Event) -> String {
    match event {
        Event::Up { part, peer } => format!("{part} up: {peer}, {:?}", peer.id),
        Event::Down { part, why } => format!("{part} down: {why}"),
        Event::Refused(trouble) => format!("refused: {trouble}"),
        Event::Status(Status { id, trouble, .. }) => {
            let trouble = trouble.as_ref().map(ToString::to_string);
            format!(
                "status: {}, {}",
                id.as_deref().unwrap_or("-"),
                trouble.unwrap_or("good".into())
            )
        }
        Event::Broadcast { .. } | Event::Message { .. } | Event::Missed { .. } => {
            format!("{event:?}")
        }
    }
}
