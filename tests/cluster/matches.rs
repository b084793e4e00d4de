//! A crowd asks for quick matches at all instances at once, while the leader dies and answers are
//! lost.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::sleep,
};

use crate::{
    replicas::Cluster,
    support::{
        backend::{keys_file, sign},
        eventually,
        identity::identified,
    },
};

const PLAYERS: u32 = 1000;

/// The room of each player that has a session, or the error that has ended a player.
type Rooms = Arc<Mutex<BTreeMap<u32, Result<String, Value>>>>;

/// Joins the pool, and stays in its room at any instance.
async fn play(number: u32, pool: String, instances: Vec<SocketAddr>, rooms: Rooms) {
    let token = sign(json!({"chain": pool, "sub": number.to_string()}));
    let socket = |port| format!("{}:{port}", Ipv4Addr::from_bits(127 << 24 | number));
    let mut room = pool;
    for seq in 1.. {
        rooms.lock().unwrap().remove(&number);
        sleep(Duration::from_millis(if seq == 1 { 0 } else { 100 })).await;
        let Ok(mut stream) = TcpStream::connect(instances[(number + seq) as usize % 3]).await
        else {
            continue;
        };
        let connect = json!({
            "msg": "CONNECT", "v": 2, "head": socket(1), "tail": socket(2), "key": "one-run",
            "secret": format!("{number:022}"), "seq": seq, "chain": room, "caps": ["access"],
        });
        let request =
            format!("{}{}\n", identified(&connect), json!({"msg": "ACCESS", "token": token}));
        let _ = stream.write_all(request.as_bytes()).await;
        let mut lines = BufReader::new(stream).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let Ok(message) = line.parse::<Value>() else { break };
            match message["msg"].as_str().unwrap() {
                // Half of the players lose their first answer, and half of those the second too.
                "WELCOME" if seq <= (number % 4).saturating_sub(1) => break,
                "WELCOME" => {
                    room = message["chain"].as_str().unwrap().to_owned();
                    rooms.lock().unwrap().insert(number, Ok(room.clone()));
                }
                "ERROR" if message["retry"] == false => {
                    rooms.lock().unwrap().insert(number, Err(message));
                    return;
                }
                "ERROR" | "MOVE" => break,
                _ => {}
            }
        }
    }
}

fn assert_fewest_rooms(seats: u32) {
    let dir = TempDir::new().unwrap();
    let mut cluster =
        Cluster::start(&["--access-keys-file", &keys_file(dir.path()), "--metrics-chain-names=on"]);
    let (leader, rooms) = (cluster.leader(), Rooms::default());
    let instances = Vec::from_iter(cluster.ids().map(|id| cluster.at(id).chain()));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for number in 1..=PLAYERS {
        runtime.spawn(play(number, format!("duel~{seats}~"), instances.clone(), rooms.clone()));
    }
    while rooms.lock().unwrap().len() < 50 {
        std::thread::sleep(Duration::from_millis(1));
    }
    cluster.kill(leader);
    let welcomed = rooms.lock().unwrap().len();
    assert!(welcomed < PLAYERS as usize, "the leader has died too late");
    let service = cluster.at(cluster.running()[0]);
    let rooms = eventually("every player has a room", || {
        Some(rooms.lock().unwrap().clone()).filter(|rooms| rooms.len() == PLAYERS as usize)
    });

    let mut sizes = BTreeMap::<_, u32>::new();
    rooms.into_values().for_each(|room| *sizes.entry(room.unwrap()).or_default() += 1);
    assert_eq!(sizes.len() as u32, PLAYERS.div_ceil(seats));
    assert!(sizes.values().all(|size| *size <= seats), "{sizes:?}");
    // So nobody has a second seat, and there is no further room.
    service.expect_metric("emnetchain_clients", PLAYERS.into());
    service.expect_metric("emnetchain_chains", sizes.len() as f64);
    service.expect_metric("emnetchain_offered_rooms", (PLAYERS % seats).min(1).into());
    assert!(service.metric("emnetchain_matches_total{outcome=\"returned\"}") > 0.0);
    assert!(!service.get("/metrics").1.contains('~'), "a pool's room has series of its own");
    cluster.assert_equal_registries();
}

#[test]
#[ignore = "slow"]
fn a_thousand_players_get_the_fewest_rooms_through_a_failover() {
    [2, 4, 16].into_iter().for_each(assert_fewest_rooms);
}
