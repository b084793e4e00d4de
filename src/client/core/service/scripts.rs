//! A node and its service, as scripts that a person can read: `src/client/testscripts/`.
//!
//! - `join URL` begins a node with two sockets on loopback.
//! - `reached`, `distrusted WHY`, `said TEXT`, `welcomed`, `closed` and `failed WHY` are events
//!   on its latest connection; `call=N` names another connection.
//! - `wait SECONDS` lets time pass. `leave` makes the node leave.
//! - `up PART` and `down PART` open and close the link on that side.
//!
//! The output is the node's actions. Its random numbers are fixed.
//! `UPDATE_GOLDENFILES=1 cargo test --lib client::` writes the expected parts again.

use std::error::Error;

use goldenscript::{Command, Context};

use super::*;
use crate::{
    base::clock,
    client::{core::action::ConnectionId, event::LinkPath},
    wire::{Decoder, Dialect},
};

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
    /// `None` once the node has left or was refused, as the core then stops.
    client: Option<ServiceClient>,
    /// The latest connection.
    connection: u64,
    output: String,
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let connection =
            args.take_key("call").map_or(Ok(self.connection), |connection| connection.parse())?;
        let connection = ConnectionId(connection);
        let mut next = || args.next_pos().map(str::to_owned).ok_or("something is missing");
        let part = |name: String| if name == "head" { Part::Head } else { Part::Tail };
        match command.name.as_str() {
            "join" => self.client = Some(joining(&next()?)),
            "reached" => {
                let at = SocketAddr::from(([127, 0, 0, 1], 8081));
                let client = self.client();
                let reached = (at, client.url.chain.to_string());
                client.handle_connected(connection, reached, Alternatives::None, Duration::ZERO);
            }
            "said" => self.hear(connection, &next()?),
            "welcomed" => {
                let welcome = self.client().welcome();
                self.hear(connection, &welcome);
            }
            "distrusted" => self.client().handle_rejection(connection, Trouble::new(next()?)),
            "closed" => self.client().handle_disconnected(connection, None),
            "failed" => self.client().handle_disconnected(connection, Some(next()?)),
            "leave" => self.client().say_goodbye(true, Vec::new()),
            "wait" => self.wait(Duration::from_secs_f64(next()?.parse()?)),
            "up" => self.client().handle_link_path(part(next()?), LinkPath::Direct),
            "down" => self.client().handle_link_closed(part(next()?)),
            name => return Err(format!("unknown command {name}").into()),
        }
        args.reject_next()?;
        self.drive();
        Ok(std::mem::take(&mut self.output))
    }
}

fn joining(url: &str) -> ServiceClient {
    let settings = JoinSettings {
        url: url.parse().unwrap(),
        credentials: Credentials { secret: "s".into(), ..Credentials::default() },
        keys: NodeKeys::of_number(1001),
        seq: 0,
        ports: [1001, 1000],
        watches_members: false,
        watches_room: false,
        watches_away: false,
        grace: Duration::ZERO,
        has_direct_links: true,
    };
    ServiceClient::new(settings, clock::now(), Arc::new(|| 1 << 31))
}

impl Script {
    fn client(&mut self) -> &mut ServiceClient {
        self.client.as_mut().expect("a node is running")
    }

    fn hear(&mut self, connection: ConnectionId, text: &str) {
        let (mut decoder, mut text) = (Decoder::new(Dialect::Json), text.as_bytes());
        while let Some(decoded) = decoder.next(&mut text) {
            self.client().handle_received(connection, decoded.as_ref().ok());
        }
    }

    fn wait(&mut self, time: Duration) {
        let end = self.client().now + time;
        while let Some(client) = self.client.as_mut().filter(|client| client.now < end) {
            let deadlines = client.deadlines().into_iter().flatten().filter(|at| *at > client.now);
            client.set_time(deadlines.fold(end, Instant::min));
            self.drive();
        }
    }

    fn drive(&mut self) {
        while let Some(client) = &mut self.client {
            if client.events.is_empty() {
                client.drive();
            }
            let Some(event) = client.poll_event() else { return };
            if let Some(line) = self.describe(event) {
                self.output.extend([line.trim_end(), "\n"]);
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events are for messaging")]
    fn describe(&mut self, event: ServiceEvent) -> Option<String> {
        Some(match event {
            ServiceEvent::Act(Action::Connect { connection, to, request, .. }) => {
                self.connection = connection.0;
                let to: Vec<_> = to.iter().map(ToString::to_string).collect();
                format!("calls {} ({}): {request}", to.join(" or "), connection.0)
            }
            ServiceEvent::Act(Action::Write { connection, request }) => {
                format!("says ({}): {request}", connection.0)
            }
            ServiceEvent::Act(Action::Disconnect(connection)) => {
                format!("hangs up ({})", connection.0)
            }
            ServiceEvent::Act(Action::Discover { .. }) => {
                let route = ServiceRoute { local: [127, 0, 0, 1].into(), reflectors: Vec::new() };
                self.client().handle_discovered(Ok(route));
                return None;
            }
            ServiceEvent::Act(action) => panic!("{action:?}"),
            ServiceEvent::Status(Status { id, trouble, .. }) => {
                let trouble = trouble.map_or("good".into(), |trouble| trouble.to_string());
                format!("tells status: {}, {trouble}", id.as_deref().unwrap_or("-"))
            }
            ServiceEvent::Introduced { part, peer } => {
                format!("links {part} to {peer}, {:?}", peer.id)
            }
            ServiceEvent::Renewed { part, is_new: true } => format!("has a new {part} link"),
            ServiceEvent::Unusable { part, peer } => format!("cannot link {part} to {peer}"),
            ServiceEvent::Suspect { part } | ServiceEvent::SessionClosed { part } => {
                format!("checks the {part} link")
            }
            ServiceEvent::Bye => {
                self.client = None;
                "is gone".into()
            }
            ServiceEvent::Refused(trouble) => {
                self.client = None;
                format!("tells refused: {trouble}")
            }
            _ => return None,
        })
    }
}
