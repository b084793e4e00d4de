//! Probes, abandoned clients and dropped chains, with real processes.

use serde_json::json;
use tempfile::TempDir;

use super::{Talker, error_of};
use crate::support::{
    Client, Member, Service, identity::identified, operator::run, proofs::write_token,
};

/// Joins a chain with the probe capability, and reads up to WELCOME.
fn join(service: &Service, chain: &str, number: u16) -> Talker {
    let (member, secret) = (Member(number), format!("{number:022}"));
    let mut talker = Talker { secret, seq: 1, client: Client::connect(service.chain()) };
    talker.client.send(identified(&json!({
        "msg": "CONNECT", "head": member.head(), "tail": member.tail(), "v": 2, "seq": 1,
        "secret": talker.secret, "chain": chain, "caps": ["probe", "teleport"],
    })));
    assert_eq!(talker.hear("HELLO")["caps"], json!(["probe", "ice", "id", "room"]));
    talker.hear("WELCOME");
    talker
}

/// Joins clients `number` and `number + 1`. Returns both clients and the number of their link.
fn room(service: &Service, chain: &str, number: u16) -> (Talker, Talker, u64) {
    let mut first = join(service, chain, number);
    first.hear_none("tail", "first");
    first.hear_none("head", "tip");
    let mut second = join(service, chain, number + 1);
    second.hear_partner("tail", &Member(number).head());
    second.hear_none("head", "tip");
    let link = first.hear_partner("head", &Member(number + 1).tail());
    (first, second, link)
}

#[test]
fn a_client_reported_lost_is_probed() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let (mut first, mut second, link) = room(&service, "red", 0);
    // The probe capability enters the Raft log right after CONNECT, so before the LOST.
    first.lose("head", link);
    first.hear_none("head", "lost");
    first.hear_none("head", "tip");
    second.hear_none("tail", "lost");
    second.hear("PROBE");
    second.say(&json!({"msg": "PING"}));
    second.hear("PONG");
    let link = second.hear_partner("tail", &Member(0).head());
    assert_eq!(first.hear_partner("head", &Member(1).tail()), link);
    service.expect_metric("emnetchain_v2_probes_answered_total", 1.0);
}

#[test]
fn abandoned_rooms_expire_and_a_client_with_a_live_neighbour_stays() {
    for flag in ["--abandoned-retention", "--client-retention"] {
        let dir = TempDir::new().unwrap();
        let service = Service::start(dir.path(), &[flag, "1s"]);
        let (_connected, disconnected, _) = room(&service, "live", 0);
        drop(disconnected);
        for number in 1..=3 {
            room(&service, &format!("dead{number}"), 2 * number);
        }
        service.expect_metric("emnetchain_expired_total{what=\"client\"}", 6.0);
        service.expect_metric("emnetchain_clients", 2.0);
        let live = service.get("/api/v1/chain?name=live").1;
        assert!(live.contains(r#""state":"linked""#), "{live}");
    }
}

#[test]
fn explain_gives_the_shorter_of_two_retentions() {
    let dir = TempDir::new().unwrap();
    let flags = ["--abandoned-retention", "2h", "--client-retention", "10min"];
    let service = Service::start(dir.path(), &flags);
    room(&service, "red", 0);
    service.expect_metric("emnetchain_abandoned_clients", 2.0);
    let (_, page) = service.get(&format!("/api/v1/explain?address={}", Member(0).head()));
    assert!(page.contains("expires in 9 min") || page.contains("expires in 10 min"), "{page}");
}

#[test]
fn abandoned_clients_are_evicted_before_connected_ones() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--clients-max", "20", "--metrics-chain-names=on"]);
    for number in 0..15 {
        room(&service, &format!("dead{number}"), 2 * number);
        service.expect_metric("emnetchain_abandoned_clients", f64::from(2 * number + 2).min(20.0));
    }
    let _connected = [100, 101, 102, 103].map(|number| join(&service, "live", number));
    service.expect_metric("emnetchain_chain_clients{chain=\"live\"}", 4.0);
    service.expect_metric("emnetchain_abandoned_clients", 16.0);
}

#[test]
fn a_newcomer_behind_abandoned_clients_becomes_first() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--gather", "200ms"]);
    drop((0..50).map(|number| join(&service, "red", number)).collect::<Vec<_>>());
    service.expect_metric("emnetchain_abandoned_clients", 50.0);
    let mut newcomer = join(&service, "red", 50);
    newcomer.hear_none("tail", "waiting");
    newcomer.hear_none("head", "tip");
    newcomer.hear_none("tail", "first");
    service.expect_metric("emnetchain_broken_links", 0.0);
}

#[test]
fn chain_drop_removes_clients_and_chain_delete_warns_of_a_public_room() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let (first, second, _) = room(&service, "red", 0);
    let _other = join(&service, "blue", 2);
    let token = dir.path().join("token");
    write_token(&token, "open-sesame");
    let operate = |words: &[&str]| run(&service, &[&["chain"], words].concat());
    assert_eq!(operate(&["create", "red"]).0, 0);

    let (code, output) = operate(&["drop", "red"]);
    assert!(code == 0 && output.contains("removed 2 clients"), "{output}");
    assert_eq!([first.client, second.client].map(error_of), ["CHAIN_DROPPED"; 2]);
    service.expect_metric("emnetchain_clients", 1.0);
    let (code, output) = operate(&["drop", "red"]);
    assert!(code == 69 && output.contains("has no clients"), "{output}");
    let (code, output) = operate(&["delete", "blue"]);
    assert!(code == 69 && output.contains("room drop"), "{output}");

    assert_eq!(operate(&["change", "red", "--token-file", token.to_str().unwrap()]).0, 0);
    let (code, output) = operate(&["delete", "red"]);
    assert!(code == 0 && output.contains("WARNING: the room is public now"), "{output}");
    assert_eq!(operate(&["create", "red", "--max", "5"]).0, 0);
    assert!(!operate(&["delete", "red"]).1.contains("WARNING"), "it had no token");
}
