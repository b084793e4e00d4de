//! Players that speak protocol 2 as a node does, but have no links of their own. One thread plays
//! thousands of them, which whole nodes with QUIC would not allow.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::support::{Member, identity::identify_for};

/// How long a node takes to notice that its neighbour is silent.
const LINK_TIMEOUT: Duration = Duration::from_secs(4);

/// The interval that HELLO asks for.
const PING_INTERVAL: Duration = Duration::from_secs(20);

const GRACE_MS: u64 = 10_000;

const PARTS: [&str; 2] = ["tail", "head"];

/// How a player stops playing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Leave,
    /// It closes its connection without LEAVE.
    CloseTab,
    /// Its connection is reset.
    Crash,
    /// It falls silent, and its connection stays open.
    Sleep,
}

/// What a player knows of one of its links.
struct Link {
    number: Value,
    /// The neighbour's position in the game.
    peer: usize,
    has_path: bool,
    heard: Instant,
}

struct Player {
    stream: Option<TcpStream>,
    unread: Vec<u8>,
    links: [Option<Link>; 2],
    pinged: Instant,
    is_welcomed: bool,
    has_ended: bool,
}

impl Player {
    fn send(&mut self, message: &Value) {
        let mut stream = self.stream.as_ref().unwrap();
        stream.write_all(format!("{message}\n").as_bytes()).unwrap();
    }

    fn receive(&mut self) -> Vec<Value> {
        let read = self.stream.as_ref().unwrap().read_to_end(&mut self.unread);
        let is_open = read.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        assert!(is_open, "{read:?} after {}", String::from_utf8_lossy(&self.unread));
        let end = self.unread.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let lines: Vec<u8> = self.unread.drain(..end).collect();
        serde_json::Deserializer::from_slice(&lines).into_iter().map(Result::unwrap).collect()
    }

    fn handle(&mut self, message: &Value, now: Instant) {
        let link = &mut self.links[usize::from(message["part"] == "head")];
        match message["msg"].as_str().unwrap() {
            // A probe repeats the state of both sockets.
            "CONNECT" if link.as_ref().is_some_and(|it| it.number == message["link"]) => {}
            "CONNECT" => {
                let peer = message["name"].as_str().unwrap().parse().unwrap();
                let number = message["link"].clone();
                *link = Some(Link { number, peer, has_path: false, heard: now });
            }
            "NONE" => *link = None,
            "PROBE" => self.send(&json!({ "msg": "PING" })),
            "WELCOME" => self.is_welcomed = true,
            "ERROR" => panic!("{message}"),
            _ => {}
        }
    }

    /// Reports a link that has begun to work, or that has been silent for too long.
    fn check_link(&mut self, side: usize, hears: impl Fn(usize) -> bool, now: Instant) {
        let Some(link) = &mut self.links[side] else { return };
        let (part, number) = (PARTS[side], link.number.clone());
        if hears(link.peer) {
            link.heard = now;
            if !std::mem::replace(&mut link.has_path, true) {
                let relayed = link.peer == 2;
                self.send(
                    &json!({"msg": "PATH", "part": part, "link": number, "relayed": relayed}),
                );
            }
        } else if now > link.heard + LINK_TIMEOUT {
            self.links[side] = None;
            self.send(&json!({ "msg": "LOST", "part": part, "link": number }));
        }
    }
}

/// The players of one room, in the order in which they have joined.
pub(super) struct Game {
    pub(super) room: String,
    number: u16,
    players: Vec<Player>,
}

impl Game {
    /// `number` must be unique, because the players' secrets and sockets follow from it.
    pub(super) fn new(number: u16, room: String) -> Self {
        Self { room, number, players: Vec::new() }
    }

    /// Returns the number of players that have joined; `None` while one waits for its WELCOME.
    pub(super) fn joined(&self) -> Option<usize> {
        self.players.iter().all(|it| it.is_welcomed).then_some(self.players.len())
    }

    pub(super) fn join(&mut self, instance: SocketAddr, has_grace: bool, now: Instant) {
        let position = self.players.len();
        let member = Member(4 * self.number + u16::try_from(position).unwrap());
        let connect = json!({
            "msg": "CONNECT", "v": 2, "head": member.head(), "tail": member.tail(), "seq": 1,
            "secret": format!("{:022}", member.0), "chain": self.room, "name": position.to_string(),
            "caps": ["ice", "id", "probe"],
        });
        let mut identify = identify_for(&connect);
        identify["grace"] = if has_grace { GRACE_MS } else { 0 }.into();
        let stream = TcpStream::connect(instance).unwrap();
        stream.set_nonblocking(true).unwrap();
        let mut player = Player {
            stream: Some(stream),
            unread: Vec::new(),
            links: [None, None],
            pinged: now,
            is_welcomed: false,
            has_ended: false,
        };
        player.send(&connect);
        player.send(&identify);
        self.players.push(player);
    }

    pub(super) fn end(&mut self, position: usize, ending: Ending) {
        let player = &mut self.players[position];
        player.has_ended = true;
        match ending {
            Ending::Leave => player.send(&json!({ "msg": "LEAVE" })),
            Ending::CloseTab => player.stream.as_ref().unwrap().shutdown(Shutdown::Write).unwrap(),
            Ending::Crash => {
                let stream = player.stream.take().unwrap();
                socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
            }
            Ending::Sleep => {}
        }
    }

    /// Lets each player answer the service. Two players hear each other while both are playing.
    pub(super) fn play(&mut self, now: Instant) {
        let has_ended = Vec::from_iter(self.players.iter().map(|it| it.has_ended));
        self.play_with(|_, peer| !has_ended[peer], now);
    }

    /// Like [`Self::play`], but `hears` says whether a player hears a neighbour.
    pub(super) fn play_with(&mut self, hears: impl Fn(usize, usize) -> bool, now: Instant) {
        for (position, player) in self.players.iter_mut().enumerate() {
            if player.has_ended {
                continue;
            }
            for message in player.receive() {
                player.handle(&message, now);
            }
            for side in 0..2 {
                player.check_link(side, |peer| hears(position, peer), now);
            }
            if now > player.pinged + PING_INTERVAL {
                player.pinged = now;
                player.send(&json!({ "msg": "PING" }));
            }
        }
    }
}
