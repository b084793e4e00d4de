//! Matched games go on through a restore that follows `deploy/backup.md` (rule 47 of
//! `proto-docs/protocol/chains.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    process::Command,
    time::Duration,
};

use emnetchain::client::{ChainBuilder, Node, NodeEvent, RoomError};
use emnetchain_common::platform::process::raise_descriptor_limit;
use tempfile::TempDir;
use tokio::{
    task::block_in_place,
    time::{sleep, timeout},
};

use crate::support::{
    Finish as _, PATIENCE, Service,
    cluster::{Cluster, member_list},
    eventually, free_address,
    operator::{done, run},
};

/// The players that arrive during each restore.
const NEWCOMERS: usize = 24;

struct Games {
    url: String,
    /// The live players of each room.
    rooms: BTreeMap<String, Vec<Node>>,
}

fn seats_of(room: &str) -> usize {
    room.split('~').nth(1).unwrap().parse().unwrap()
}

async fn join(builder: ChainBuilder) -> Node {
    let node = builder.join().await.unwrap();
    timeout(2 * PATIENCE, node.joined()).await.expect("it is admitted").unwrap();
    node
}

/// Returns the code of the error that has ended a node, if any has.
fn refusal(node: &mut Node) -> Option<String> {
    std::iter::from_fn(|| node.try_next()).find_map(|event| {
        if let NodeEvent::Refused(why) = event { Some(why.code.clone()) } else { None }
    })
}

impl Games {
    fn player(&self, game: &str, seats: u16) -> ChainBuilder {
        Node::builder(&self.url).room(game).seats(seats).quick_match(true)
    }

    /// Returns the node's room.
    fn add(&mut self, node: Node) -> String {
        let room = node.room().unwrap().to_owned();
        self.rooms.entry(room.clone()).or_default().push(node);
        room
    }

    /// Matches players at once, and returns the room of one of them.
    async fn seat(&mut self, count: usize, game: &str, seats: u16) -> String {
        let mut room = String::new();
        let joins =
            Vec::from_iter((0..count).map(|_| tokio::spawn(join(self.player(game, seats)))));
        for join in joins {
            room = self.add(join.await.unwrap());
        }
        room
    }

    async fn set_closed(&self, room: &str, is_closed: bool) {
        for player in &self.rooms[room] {
            match player.set_closed(is_closed).await {
                Err(RoomError::NotHost) => {}
                result => return result.unwrap(),
            }
        }
        panic!("{room} has no host");
    }

    /// Replaces a player of a game. If the game `is_closed`, its host opens it for that.
    async fn replace_player(&mut self, room: &str, is_closed: bool) {
        self.rooms.get_mut(room).unwrap().pop().unwrap().leave().await.unwrap();
        if is_closed {
            self.set_closed(room, false).await;
        }
        assert_eq!(self.seat(1, "duel", seats_of(room) as u16).await, room);
        if is_closed {
            self.set_closed(room, true).await;
        }
    }

    /// Waits until each player's list of members has exactly the live players of its room.
    async fn assert_all_play(&mut self) {
        for (room, players) in &mut self.rooms {
            assert!(players.len() <= seats_of(room), "{room} is overfull");
            let are_together = async {
                while !are_together(room, players).await {
                    sleep(Duration::from_millis(100)).await;
                }
            };
            let result = timeout(2 * PATIENCE, are_together).await;
            result.unwrap_or_else(|_| panic!("the players of {room} have not met again"));
        }
    }
}

async fn are_together(room: &str, players: &mut [Node]) -> bool {
    for player in &mut *players {
        assert_eq!(refusal(player), None, "a live player of {room} has ended");
    }
    for player in &*players {
        let Ok(members) = player.members().await else { return false };
        let listed = BTreeSet::from_iter(members.iter().map(|it| Some(it.id)));
        if listed != players.iter().map(|it| it.id()).collect() {
            return false;
        }
    }
    true
}

/// Runs a command that needs no instance, and returns its output.
fn offline(words: &[&str], path: &Path) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let output = command.args(words).arg(path).env_clear().finish();
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts all instances. Their HTTP ports are fixed too, because `cluster replace` restarts them.
fn start(cluster: &mut Cluster, addresses: &[String], flags: &[&str]) {
    for (id, chain) in (1..).zip(addresses) {
        let mut arguments = cluster.arguments(id);
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let addresses = [&**chain, "127.0.0.1:0", &free_address().to_string()];
        let service = Service::try_start_at(addresses, &[], &cluster.data_dir(id), arguments);
        cluster.put(id, service.unwrap());
    }
}

/// Steps 1 to 4 of the procedure. Instance 1 then serves alone.
fn restore(cluster: &mut Cluster, addresses: &[String], backup: &str) {
    for id in cluster.ids() {
        cluster.kill(id);
        fs::remove_dir_all(cluster.data_dir(id)).unwrap();
    }
    let said = offline(&["restore", backup, "--node-id", "1", "--data-dir"], &cluster.data_dir(1));
    let id = said.split_once(": cluster ").unwrap().1.split_once(',').unwrap().0;
    let members = member_list(&Vec::from_iter(cluster.ids().map(|id| cluster.raft(id))));
    fs::remove_dir_all(cluster.certificates()).unwrap();
    let certs = ["cluster", "certs", "--cluster-id", id, "--initial-cluster", &members];
    offline(&certs, &cluster.certificates());
    start(cluster, addresses, &["--cluster-id", id]);
}

/// Step 5 of the procedure.
fn add_instances(cluster: &Cluster) {
    eventually("instance 1 serves", || cluster.is_ready(1).then_some(()));
    for (id, verb) in [(1, "add"), (2, "replace"), (3, "replace")] {
        done(cluster.at(1), &[verb, &format!("{id}={}", cluster.raft(id))]);
    }
    cluster.wait_ready();
}

/// Completes a restore while newcomers ask for matches. None may get an older room.
async fn complete_restore(cluster: &Cluster, games: &mut Games) {
    let arrivals = (0..NEWCOMERS).map(|number| {
        let player = games.player("duel", [2, 4][number % 2]);
        tokio::spawn(async move {
            sleep(Duration::from_millis(100) * number as u32).await;
            join(player).await
        })
    });
    let arrivals = Vec::from_iter(arrivals);
    block_in_place(|| add_instances(cluster));
    let older = BTreeSet::from_iter(games.rooms.keys().cloned());
    for arrival in arrivals {
        let room = games.add(arrival.await.unwrap());
        assert!(!older.contains(&room), "a newcomer has entered {room}");
    }
    games.assert_all_play().await;
    let players = games.rooms.values().map(Vec::len).sum::<usize>();
    block_in_place(|| cluster.at(1).expect_metric("emnetchain_clients", players as f64));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_hundred_players_keep_their_games_through_two_restores_of_one_backup() {
    raise_descriptor_limit().unwrap();
    let (dir, mut cluster) = (TempDir::new().unwrap(), Cluster::new(&[]));
    let backup = dir.path().join("chain.backup").display().to_string();
    let addresses = Vec::from_iter(cluster.ids().map(|_| free_address().to_string()));
    cluster.make_certificates();
    start(&mut cluster, &addresses, &[]);
    cluster.wait_ready();
    let mut games = Games { url: addresses.join(","), rooms: BTreeMap::new() };

    // The backup has 100 players in games, half of them closed, and a waiting room in each pool.
    games.seat(52, "duel", 2).await;
    games.seat(48, "duel", 4).await;
    let older = Vec::from_iter(games.rooms.keys().cloned().zip([true, false].into_iter().cycle()));
    for (room, _) in older.iter().filter(|(_, is_closed)| *is_closed) {
        games.set_closed(room, true).await;
    }
    games.seat(1, "duel", 2).await;
    games.seat(2, "duel", 4).await;
    let closed = games.seat(3, "other", 4).await;
    games.set_closed(&closed, true).await;
    assert_eq!(run(cluster.at(1), &["backup", &backup]).0, 0);

    games.seat(1, "duel", 2).await;
    let young = games.seat(50, "duel", 2).await;
    games.seat(46, "duel", 4).await;
    for (room, is_closed) in older.iter().step_by(3) {
        games.replace_player(room, *is_closed).await;
    }
    let waiting = games.seat(1, "other", 4).await;
    assert_eq!(games.rooms.values().flatten().count(), 200 + 4);

    block_in_place(|| restore(&mut cluster, &addresses, &backup));
    Box::pin(complete_restore(&cluster, &mut games)).await;
    block_in_place(|| restore(&mut cluster, &addresses, &backup));
    // Newcomers that name a room arrive before its players are back.
    let mut strangers = Vec::new();
    for (room, code) in
        [(&*young, "ROOM_FULL"), (&*closed, "ROOM_CLOSED"), ("a~2~9", "ROOM_CLOSED")]
    {
        strangers.push((Node::builder(&games.url).room(room).join().await.unwrap(), code));
    }
    Box::pin(complete_restore(&cluster, &mut games)).await;

    // They get their answers when the recovery has ended. Then a free seat is offered again.
    for (mut stranger, code) in strangers {
        assert!(timeout(3 * PATIENCE, stranger.joined()).await.unwrap().is_err());
        assert_eq!(refusal(&mut stranger).as_deref(), Some(code));
    }
    assert_eq!(games.seat(1, "other", 4).await, waiting);
    games.assert_all_play().await;
    block_in_place(|| cluster.assert_equal_registries());
}
