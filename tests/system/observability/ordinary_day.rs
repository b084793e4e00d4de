//! Under a real Prometheus with the shipped rules, games that end raise no alert, and players that
//! cannot link do.

use std::{
    collections::{BTreeMap, VecDeque},
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::games::{Ending, Game};
use crate::support::{
    Service, TestRng, dashboards::Prometheus, operator::run, privileged::require,
};

const GAMES: u16 = 500;

/// The most joins at once, so that a busy machine makes the day longer and overloads nothing.
const JOINS_MAX: usize = 16;

const ENDINGS: [Ending; 4] = [Ending::Leave, Ending::CloseTab, Ending::Crash, Ending::Sleep];

/// The pauses between the ends of two players. Within the longer one, the others notice the loss.
const PAUSES: [Duration; 2] = [Duration::ZERO, Duration::from_secs(6)];

/// The slowest alert fires after three minutes.
const PATIENCE: Duration = Duration::from_mins(5);

/// Gauges that are 0 unless an alert about rooms is on its way.
const FAULTS: &str = r#"{__name__=~"emnetchain_(broken_links|longest_.*_seconds)"} > 0"#;

/// A game, and how it will end.
struct Plan {
    game: Game,
    size: usize,
    has_grace: bool,
    pause: Duration,
    endings: VecDeque<(usize, Ending)>,
    /// The players that never end.
    staying: usize,
    next_step: Instant,
}

/// Returns one of the orders of `size` players. Consecutive numbers give every order in turn.
fn order(size: usize, mut number: usize) -> Vec<usize> {
    let mut players = Vec::from_iter(0..size);
    let mut take = |left: usize| {
        let player = players.remove(number % left);
        number /= left;
        player
    };
    (1..=size).rev().map(&mut take).collect()
}

impl Plan {
    /// The first 128 games are all the ways in which a duel can end. The others have two to four
    /// players, who end in every order and in random ways. In a fifth of those, some players stay.
    fn new(number: u16, rng: &mut TestRng, start: Instant) -> Self {
        let index = usize::from(number);
        let (size, turn, ways, staying) = match index {
            0..128 => (2, index / 4, index / 8, 0),
            _ if index % 5 == 0 => (2 + index % 3, index / 12, rng.below(256), 1 + rng.below(2)),
            _ => (2 + index % 3, index / 12, rng.below(256), 0),
        };
        let ways = (0..size - staying).map(|nth| ENDINGS[(ways >> (2 * nth)) % 4]);
        Self {
            game: Game::new(number, format!("game{number}~{size}")),
            size,
            has_grace: index % 2 == 1,
            pause: PAUSES[index / 2 % 2],
            endings: order(size, turn).into_iter().zip(ways).collect(),
            staying,
            next_step: start,
        }
    }

    /// `joins` is the number of joins that are under way in all games.
    fn step(&mut self, service: &Service, joins: &mut usize, now: Instant) {
        self.game.play(now);
        match self.game.joined() {
            None => {}
            Some(joined) if joined < self.size => {
                if *joins < JOINS_MAX {
                    *joins += 1;
                    self.game.join(service.chain(), self.has_grace, now);
                    self.next_step = now + Duration::from_secs(1);
                }
            }
            Some(_) if now < self.next_step => {}
            Some(_) => {
                if let Some((player, ending)) = self.endings.pop_front() {
                    self.game.end(player, ending);
                    self.next_step = now + self.pause;
                }
            }
        }
    }
}

/// One instance is enough, because every instance derives its counts from the same registry.
fn start(dir: &TempDir) -> (Service, Prometheus) {
    let (service, prometheus) = (Service::start(dir.path(), &[]), Prometheus::start_as_shipped());
    prometheus.discover(vec![json!({ "targets": [service.address("HTTP")] })]);
    prometheus.expect("emnetchain_ready", |ready| ready == [1.0]);
    (service, prometheus)
}

/// Calls `play` five times a second, while another thread runs `check`.
fn while_playing(mut play: impl FnMut(Instant), check: impl FnOnce() + Send) {
    thread::scope(|scope| {
        let checker = scope.spawn(check);
        while !checker.is_finished() {
            play(clock::now());
            thread::sleep(Duration::from_millis(200));
        }
    });
}

/// Waits until a query gives these numbers.
fn expect_in_time(prometheus: &Prometheus, query: &str, expected: &[f64]) {
    let deadline = clock::now() + PATIENCE;
    while prometheus.ask(query) != expected {
        let seen = (prometheus.ask(query), prometheus.labels(query));
        assert!(clock::now() < deadline, "{query}: still {seen:?}");
        thread::sleep(Duration::from_secs(1));
    }
}

fn get(service: &Service, path: &str) -> Value {
    let (code, body) = service.get(path);
    assert_eq!(code, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

/// Compares every view of an instance with the number of members that each room should have.
fn assert_counts(service: &Service, members: &BTreeMap<String, usize>) {
    let (all, rooms) = (members.values().sum::<usize>(), members.values().filter(|it| **it > 0));
    let rooms = rooms.count();
    let list = get(service, "/api/v1/chains?limit=1000");
    let listed = list["chains"].as_array().unwrap();
    assert_eq!((&list["total"], &list["broken"]), (&listed.len().into(), &0.into()));
    assert_eq!(listed.iter().filter(|room| room["members"] != 0).count(), rooms);
    for room in listed {
        let members = members[room["name"].as_str().unwrap()];
        let counts = ["members", "links", "broken_links"].map(|key| &room[key]);
        assert_eq!(counts, [members, members.saturating_sub(1), 0], "{room}");
    }
    let totals = &get(service, "/status")["chains"];
    let counts = ["members", "count", "links", "broken_links"].map(|key| &totals[key]);
    assert_eq!(counts, [all, rooms, all - rooms, 0], "{totals}");
    assert!(totals["clients"].as_u64() > Some(2 * all as u64), "the crashed stay registered");
    let (_, status) = run(service, &["cluster", "status"]);
    assert!(status.contains(&format!("{rooms} with {all} members, ")), "{status}");
}

#[test]
#[ignore = "needs prometheus"]
fn games_that_end_in_every_way_raise_no_alert_and_leave_true_counts() {
    require(&["prometheus"]);
    let dir = TempDir::new().unwrap();
    let (service, prometheus) = start(&dir);
    let (mut rng, now) = (TestRng::new(), clock::now());
    let mut plans = Vec::from_iter((0..GAMES).map(|number| Plan::new(number, &mut rng, now)));
    let members = BTreeMap::from_iter(plans.iter().map(|it| (it.game.room.clone(), it.staying)));
    let joins = plans.iter().map(|it| it.size as f64).sum();
    let all = members.values().sum::<usize>() as f64;
    let rooms = members.values().filter(|it| **it > 0).count() as f64;

    let play = |now| {
        let mut joins = plans.iter().filter(|it| it.game.joined().is_none()).count();
        plans.iter_mut().for_each(|plan| plan.step(&service, &mut joins, now));
    };
    while_playing(play, || {
        expect_in_time(&prometheus, "sum(emnetchain_v2_joins_total)", &[joins]);
        // The last to go are those that have slept together: they miss three pings.
        expect_in_time(&prometheus, "emnetchain_members", &[all]);
        prometheus.expect(FAULTS, <[f64]>::is_empty);
        for (room, count) in &members {
            let page = get(&service, &format!("/api/v1/room?chain={room}"));
            assert_eq!(page["members"].as_array().unwrap().len(), *count, "{room}");
        }
        assert_counts(&service, &members);
        for (panel, count) in [
            ("overview: Members", all),
            ("overview: Rooms", rooms),
            ("overview: Links", all - rooms),
            ("overview: Broken links", 0.0),
            ("chains: Members", all),
        ] {
            prometheus.expect_panel(panel, |shown| shown == [count]);
        }
        prometheus.expect_panel("overview: Relayed links", |it| matches!(it, [0.01..0.99]));
        assert_eq!(prometheus.labels("ALERTS"), [""; 0], "none is pending");
        let fired = prometheus.labels(r#"last_over_time(ALERTS{alertstate="firing"}[1h])"#);
        assert_eq!(fired, [""; 0]);
    });
}

#[test]
#[ignore = "needs prometheus"]
fn present_players_that_cannot_link_raise_alerts_until_one_of_them_goes() {
    require(&["prometheus"]);
    let dir = TempDir::new().unwrap();
    let (service, prometheus) = start(&dir);
    let mut games = [(0, "apart"), (1, "split")].map(|(n, room)| Game::new(n, room.to_owned()));
    for (game, size) in games.iter_mut().zip([2, 3]) {
        while game.joined() != Some(size) {
            if game.joined().is_some() {
                game.join(service.chain(), false, clock::now());
            }
            thread::sleep(Duration::from_millis(50));
            game.play_with(|_, _| size == 3, clock::now());
        }
    }
    let [apart, split] = &mut games;
    // The middle player loses the service and the first player, but the last one still hears it.
    split.end(1, Ending::Sleep);
    let play = |now| {
        apart.play_with(|_, _| false, now);
        split.play_with(|player, peer| (player, peer) == (2, 1), now);
    };
    while_playing(play, || {
        for alert in ["EMNetChainLinksWithoutPath", "EMNetChainChainBroken"] {
            let firing = format!(r#"ALERTS{{alertname="{alert}",alertstate="firing"}}"#);
            expect_in_time(&prometheus, &firing, &[1.0]);
        }
        let (_, broken) = run(&service, &["room", "list", "--broken"]);
        assert!(broken.contains("\nsplit  2 "), "{broken}");
    });

    apart.end(1, Ending::Crash);
    split.end(2, Ending::CloseTab);
    let play = |now| games.iter_mut().for_each(|game| game.play(now));
    while_playing(play, || {
        prometheus.expect(FAULTS, <[f64]>::is_empty);
        prometheus.expect("ALERTS", <[f64]>::is_empty);
    });
}
