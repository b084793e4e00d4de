//! The soak's game: four players in a room of their own, who send in every frame. Each has a grace
//! that outlasts its faults, so no player may depart, and no reliable message may be lost.

use std::{collections::BTreeMap, path::Path};

use serde::Deserialize;
use serde_json::json;

use crate::{
    hosted::Hosted,
    is_soak,
    links::poll,
    manual::ROOT,
    support::{
        backend::sign,
        eventually,
        net::{Access, SERVICE_NAME},
        python::wheel_python,
    },
    terminal::Terminal,
};

const CHAIN: &str = "game";
const FIRST_SITE: u8 = 20;

/// The last player's links are relayed over TCP, so the faults of the service hit the game too.
pub(super) const PLAYERS: [Access; 4] =
    [Access::Home, Access::OpenWrt, Access::Carrier, Access::NoUdp];

#[derive(Clone, Copy, Debug)]
pub(super) enum PlayerFault {
    Pause,
    Unplug,
}

/// What `player.py` has sent and received so far.
#[derive(Debug, Deserialize)]
struct Report {
    id: String,
    members: usize,
    frames: u64,
    /// By sender, the number of frames up to the newest reliable message.
    inputs: BTreeMap<String, u64>,
    /// As `inputs`, for unreliable messages.
    positions: BTreeMap<String, u64>,
    positions_received: u64,
    departures: Vec<String>,
    errors: Vec<String>,
}

impl Report {
    /// Returns whether both kinds of message have arrived from a frame after the sender's report.
    fn is_ahead_of(&self, sender: &Self) -> bool {
        let has_later = |newest: &BTreeMap<_, _>| newest.get(&sender.id) > Some(&sender.frames);
        self.id == sender.id || (has_later(&self.inputs) && has_later(&self.positions))
    }
}

struct Player {
    terminal: Terminal,
    bytes_read: usize,
}

impl Player {
    fn ask(&mut self, command: &str) -> Report {
        self.terminal.type_line(command);
        let (_, line) = eventually("the player answers", || {
            // During an outage, the client explains on stderr that it is still retrying.
            let lines = self.terminal.lines_after(&mut self.bytes_read);
            lines.into_iter().find(|(_, line)| !line.starts_with("emnetchain: still retrying"))
        });
        serde_json::from_str(&line).expect("the player prints only reports")
    }
}

pub(super) struct Game {
    players: Vec<Player>,
    /// A restore ends all memberships, and the players may hear of that at any later time.
    pub(super) is_restored: bool,
}

impl Game {
    pub(super) fn start(hosted: &mut Hosted, ca: &Path) -> Self {
        // The short form runs unoptimised instances, which leave less CPU time to the players.
        let hertz = if is_soak() { "30" } else { "10" };
        let players = (FIRST_SITE..).zip(PLAYERS).map(|(site, access)| {
            hosted.add_client(site, access);
            let mut command = hosted.net.host(site).command(wheel_python());
            command.args(["-I", &format!("{ROOT}/tests/network/soak/player.py")]);
            command.arg(format!("emnets://{SERVICE_NAME}/{CHAIN}")).arg(ca);
            command.args([&sign(json!({"chain": CHAIN, "sub": format!("player{site}")})), hertz]);
            Player { terminal: Terminal::start(command), bytes_read: 0 }
        });
        let mut game = Self { players: players.collect(), is_restored: false };
        // Start only when all have joined, so that each player is owed every message from frame 0.
        eventually("the players have joined", || {
            game.ask_all("report").iter().all(|it| it.members == PLAYERS.len()).then_some(())
        });
        game.ask_all("play");
        game
    }

    fn ask_all(&mut self, command: &str) -> Vec<Report> {
        self.players.iter_mut().map(|player| player.ask(command)).collect()
    }

    pub(super) fn set(&self, hosted: &Hosted, slot: usize, fault: PlayerFault, is_on: bool) {
        let site = FIRST_SITE + slot as u8;
        match (fault, is_on) {
            (PlayerFault::Pause, true) => self.players[slot].terminal.signal("STOP"),
            (PlayerFault::Pause, false) => self.players[slot].terminal.signal("CONT"),
            (PlayerFault::Unplug, true) => hosted.net.unplug(site),
            (PlayerFault::Unplug, false) => hosted.net.plug_in(site),
        }
    }

    /// Waits until every player has new messages of both kinds from all other players, and checks
    /// that nothing has gone wrong so far.
    pub(super) fn expect_all_playing(&mut self) {
        let before = self.ask_all("report");
        let mut reports = Vec::new();
        let caught_up = poll(|| {
            reports = self.ask_all("report");
            let has_all = |report: &Report| before.iter().all(|sender| report.is_ahead_of(sender));
            reports.iter().all(has_all).then_some(())
        });
        assert!(reports.iter().all(|it| it.errors.is_empty()), "inputs are lost: {reports:#?}");
        let has_departure = reports.iter().any(|it| !it.departures.is_empty());
        assert!(self.is_restored || !has_departure, "a player has departed: {reports:#?}");
        assert!(caught_up.is_some(), "the game is stuck: {before:#?} became {reports:#?}");
    }

    /// Returns the process id of the first player, which the soak watches for leaks.
    pub(super) fn first_pid(&self) -> u32 {
        self.players[0].terminal.pid()
    }

    pub(super) fn print_totals(&mut self) {
        let reports = self.ask_all("report");
        let inputs: u64 = reports.iter().flat_map(|it| it.inputs.values()).sum();
        let positions: u64 = reports.iter().map(|it| it.positions_received).sum();
        eprintln!("the game: {inputs} reliable and {positions} unreliable deliveries");
    }
}
