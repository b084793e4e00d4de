//! When a node sends its keys, which certificates it takes, and how it paces its requests.

use std::{net::SocketAddr, time::Duration};

use ring::signature::{Ed25519KeyPair, KeyPair as _};

use super::*;
use crate::{
    base::{clock, ids::MemberIdExt as _},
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
const OLD_HELLO: &str = r#"{"msg":"HELLO","v":2,"ping":20,"caps":["ice"]}"#;
const OLD_WELCOME: &str = r#"{"msg":"WELCOME","node":"n1","chain":"","resumed":false}"#;

/// Returns a client that has made its first CONNECT.
fn connected(url: &str, data_bytes: usize, is_strict: bool) -> ServiceClient {
    let settings = JoinSettings {
        watches_away: false,
        grace: Duration::ZERO,
        url: url.parse().unwrap(),
        credentials: Credentials { data: "x".repeat(data_bytes), ..Credentials::default() },
        keys: NodeKeys::of_number(1),
        seq: 0,
        ports: [1, 2],
        requires_encryption: false,
        watches_members: false,
        watches_room: false,
        has_direct_links: true,
        is_strict,
    };
    let mut client = ServiceClient::new(settings, clock::now(), Arc::new(|| 0));
    reconnect(&mut client);
    client
}

fn reconnect(client: &mut ServiceClient) {
    let at = SocketAddr::from(([127, 0, 0, 1], 8081));
    client.connect([at; 2]);
    client.handle_connected(client.connection().unwrap(), at, Alternatives::None, Duration::ZERO);
}

fn hear(client: &mut ServiceClient, text: &str) {
    let object = serde_json::from_str(text).unwrap();
    client.handle_received(client.connection().unwrap(), Some(&object));
}

/// Returns the names of the messages in each write, and any refusal.
fn done(client: &mut ServiceClient) -> Vec<String> {
    let describe = |event| {
        if let ServiceEvent::Act(Action::Connect { request, .. } | Action::Write { request, .. }) =
            &event
        {
            let names = request.lines().filter_map(|line| line.split('"').nth(3));
            return Some(Vec::from_iter(names).join("+"));
        }
        if let ServiceEvent::Refused(trouble) = event { Some(trouble.text) } else { None }
    };
    client.events.drain(..).filter_map(describe).collect()
}

/// Has n1 of the default chain welcomed with this certificate, and returns what it takes.
fn welcome(client: &mut ServiceClient, (id, keys, chain): (u64, u64, &str)) -> Option<Certified> {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[3; 32]).unwrap();
    let issuer = IssuerKey(pair.public_key().as_ref().try_into().unwrap());
    let keys = NodeKeys::of_number(keys).public;
    let certificate = MemberCertificate::issue(&pair, chain, MemberId::from_raw(id), keys, 9000);
    let welcome = ServerMessage::Welcome { node: "n1".into(), chain: "", resumed: false };
    let line = WelcomeIdentity { issuer, certificate, is_strict: true, has_grace: false }
        .encode_in(&welcome);
    hear(client, str::from_utf8(&line).unwrap());
    let certified = |event| {
        if let ServiceEvent::Welcomed { certified, .. } = event { Some(certified) } else { None }
    };
    client.events.drain(..).find_map(certified).expect("it is welcomed")
}

const OWN: (u64, u64, &str) = (1, 1, "");

#[test]
fn identify_shares_the_first_write_unless_the_original_would_leave_some_of_it_unread() {
    assert_eq!(done(&mut connected("emnet://a.test", 500, false)), ["CONNECT+IDENTIFY"]);
    assert_eq!(done(&mut connected("emnets://a.test", 790, false)), ["CONNECT+IDENTIFY"]);
    for (hello, then) in [(HELLO, &["IDENTIFY"][..]), (OLD_HELLO, &[])] {
        let mut client = connected("emnet://a.test", 790, false);
        assert_eq!(done(&mut client), ["CONNECT"]);
        hear(&mut client, hello);
        assert_eq!(done(&mut client), then);
        reconnect(&mut client);
        hear(&mut client, hello);
        assert_eq!(done(&mut client), ["CONNECT+IDENTIFY"], "the service has protocol 2");
    }
}

#[test]
fn only_a_certificate_of_this_node_in_this_chain_is_taken() {
    for (subject, is_taken) in
        [(OWN, true), ((2, 1, ""), false), ((1, 2, ""), false), ((1, 1, "red"), false)]
    {
        let mut client = connected("emnet://a.test", 0, false);
        hear(&mut client, HELLO);
        let is_strict = welcome(&mut client, subject).map(|certified| certified.is_strict);
        assert_eq!((is_strict, client.has_identity()), (is_taken.then_some(true), is_taken));
    }
}

#[test]
fn each_certificate_is_dated_by_the_connect_that_it_answers() {
    let mut client = connected("emnet://a.test", 0, false);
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
fn a_strict_node_gives_up_without_a_certificate_and_links_with_nobody() {
    let neighbour = r#"{"msg":"CONNECT","part":"tail","ip":"127.0.0.1:9","link":5}"#;
    for replies in [&[OLD_HELLO, OLD_WELCOME, neighbour][..], &[neighbour]] {
        let mut client = connected("emnet://a.test", 0, true);
        replies.iter().for_each(|reply| hear(&mut client, reply));
        let is_only_refused =
            |it: &_| matches!(it, ServiceEvent::Act(_) | ServiceEvent::Refused(_));
        assert!(client.events.iter().all(is_only_refused), "{:?}", client.events);
        let last = done(&mut client).pop().unwrap();
        assert!(last.contains("too old for strict mode") && !client.is_established(), "{last}");
    }
    let mut other = connected("emnet://a.test", 0, false);
    [OLD_HELLO, OLD_WELCOME].into_iter().for_each(|reply| hear(&mut other, reply));
    assert!(other.is_established() && !other.has_identity());
}

#[test]
fn requests_about_members_stay_within_the_limit_of_the_service() {
    let mut client = connected("emnet://a.test", 0, false);
    hear(&mut client, HELLO);
    welcome(&mut client, OWN).unwrap();
    let flood = |client: &mut ServiceClient| {
        (0..2000)
            .for_each(|id| client.send_member_request(MemberId::from_raw(id), &LinkRequest::Relay));
        done(client).len()
    };
    assert_eq!(flood(&mut client), 768);
    client.set_time(client.now + Duration::from_secs(1));
    assert_eq!(flood(&mut client), 50);
}
