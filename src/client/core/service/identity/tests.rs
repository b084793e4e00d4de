//! Which certificates a node takes, and how it paces its requests.

use std::{net::SocketAddr, time::Duration};

use ring::signature::{Ed25519KeyPair, KeyPair as _};

use super::*;
use crate::{
    base::{clock, ids::MemberIdExt as _, keys::PublicKeys},
    client::core::{
        action::Action,
        service::{Alternatives, JoinSettings},
    },
    wire::{
        certificate::{IssuerKey, MemberCertificate},
        v2::{ServerMessage, client::Credentials},
    },
};

const HELLO: &str = r#"{"msg":"HELLO","v":2,"ping":20,"caps":["ice","id"]}"#;

/// Returns a client that has made its first CONNECT.
fn connected() -> ServiceClient {
    let settings = JoinSettings {
        watches_away: false,
        grace: Duration::ZERO,
        url: "emnet://a.test".parse().unwrap(),
        credentials: Credentials::default(),
        keys: NodeKeys::of_number(1),
        seq: 0,
        ports: [1, 2],
        watches_members: false,
        watches_room: false,
        has_direct_links: true,
    };
    let mut client = ServiceClient::new(settings, clock::now(), Arc::new(|| 0));
    reconnect(&mut client);
    client
}

fn reconnect(client: &mut ServiceClient) {
    let at = SocketAddr::from(([127, 0, 0, 1], 8081));
    client.connect([at; 2]);
    client.handle_connected(
        client.connection().unwrap(),
        (at, at.to_string()),
        Alternatives::None,
        Duration::ZERO,
    );
}

fn hear(client: &mut ServiceClient, text: &str) {
    let object = serde_json::from_str(text).unwrap();
    client.handle_received(client.connection().unwrap(), Some(&object));
}

fn writes(client: &mut ServiceClient) -> usize {
    client
        .events
        .drain(..)
        .filter(|it| matches!(it, ServiceEvent::Act(Action::Write { .. })))
        .count()
}

/// Returns a WELCOME for n1 of the default chain, with a certificate of this subject.
pub(super) fn welcome_line((id, keys, chain): (u64, PublicKeys, &str)) -> String {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[3; 32]).unwrap();
    let issuer = IssuerKey(pair.public_key().as_ref().try_into().unwrap());
    let certificate = MemberCertificate::issue(&pair, chain, MemberId::from_raw(id), keys, 9000);
    let welcome = Welcome::new(MemberId::from_raw(1), "", false).certified(issuer, certificate);
    String::from_utf8(ServerMessage::Welcome(welcome).encode()).unwrap()
}

/// Has the client welcomed with this certificate, and returns what it takes.
fn welcome(client: &mut ServiceClient, (id, keys, chain): (u64, u64, &str)) -> Option<Certified> {
    hear(client, &welcome_line((id, NodeKeys::of_number(keys).public, chain)));
    let certified = |event| {
        if let ServiceEvent::Welcomed(certified) = event { Some(*certified) } else { None }
    };
    client.events.drain(..).find_map(certified)
}

const OWN: (u64, u64, &str) = (1, 1, "");

#[test]
fn only_a_certificate_of_this_node_in_this_chain_is_taken() {
    for (subject, is_taken) in
        [(OWN, true), ((2, 1, ""), false), ((1, 2, ""), false), ((1, 1, "red"), false)]
    {
        let mut client = connected();
        hear(&mut client, HELLO);
        assert_eq!(welcome(&mut client, subject).is_some(), is_taken);
        assert_eq!(client.is_established(), is_taken);
    }
}

#[test]
fn each_certificate_is_dated_by_the_connect_that_it_answers() {
    let mut client = connected();
    let [second, third] = [1, 2].map(|seconds| client.now + Duration::from_secs(seconds));
    client.set_time(second);
    reconnect(&mut client);
    hear(&mut client, HELLO);
    client.set_time(third);
    client.with_identify(String::new());
    let times = [(); 2].map(|()| welcome(&mut client, OWN).unwrap().requested_at);
    assert_eq!(times, [second, third]);
}

#[test]
fn a_node_without_a_certificate_hangs_up_and_links_with_nobody() {
    let mut client = connected();
    let connection = client.connection().unwrap();
    let welcome = r#"{"msg":"WELCOME","node":"n1","chain":"","resumed":false}"#;
    let neighbour = r#"{"msg":"CONNECT","part":"tail","ip":"127.0.0.1:9","link":5,"ice":true}"#;
    for text in [HELLO, welcome, neighbour] {
        client.handle_received(connection, Some(&serde_json::from_str(text).unwrap()));
    }
    let is_harmless = |it: &_| matches!(it, ServiceEvent::Act(_) | ServiceEvent::Status(_));
    assert!(client.events.iter().all(is_harmless), "{:?}", client.events);
    assert!(client.status().trouble.unwrap().text.contains("must upgrade"));
    assert_eq!(client.connection(), None);
}

#[test]
fn a_first_token_waits_for_a_connection_that_is_opened_for_it() {
    let mut client = connected();
    client.set_access_token("a.b.c".to_owned());
    assert!(!client.with_identify(String::new()).contains("a.b.c"));
    client.events.clear();
    reconnect(&mut client);
    let has_it = |event: &_| {
        matches!(event, ServiceEvent::Act(Action::Connect { has_token: true, request, .. })
            if request.contains("a.b.c"))
    };
    assert!(client.events.iter().any(has_it), "{:?}", client.events);
    client.set_access_token("d.e.f".to_owned());
    assert!(client.with_identify(String::new()).contains("d.e.f"));
}

#[test]
fn a_member_survives_an_instance_that_finds_its_token_too_large() {
    let error = r#"{"msg":"ERROR","code":"TOO_LARGE","retry":false,"text":"4096 bytes at most"}"#;
    for (length, is_to_blame) in [(4069, false), (4070, true)] {
        let mut client = connected();
        hear(&mut client, HELLO);
        welcome(&mut client, OWN).unwrap();
        client.set_access_token("x".repeat(length));
        reconnect(&mut client);
        // The error is about the token that was sent, whatever has replaced it since.
        client.set_access_token("a.b.c".to_owned());
        hear(&mut client, HELLO);
        hear(&mut client, error);
        let names_token = |it: &Trouble| it.is_about_access_token() && it.text.contains("token");
        assert_eq!(client.status().trouble.is_some_and(|it| names_token(&it)), is_to_blame);
        let has_ended = client.events.iter().any(|it| matches!(it, ServiceEvent::Refused(_)));
        assert!(!(is_to_blame && has_ended));
    }
}

#[test]
fn requests_about_members_stay_within_the_limit_of_the_service() {
    let mut client = connected();
    hear(&mut client, HELLO);
    welcome(&mut client, OWN).unwrap();
    let flood = |client: &mut ServiceClient| {
        (0..2000)
            .for_each(|id| client.send_member_request(MemberId::from_raw(id), &LinkRequest::Relay));
        writes(client)
    };
    assert_eq!(flood(&mut client), 768);
    client.set_time(client.now + Duration::from_secs(1));
    assert_eq!(flood(&mut client), 50);
}
