//! PARCEL messages between clients of real instances.

use super::{identity::service, signals::is_stored, *};
use crate::support::identity::identify_for;

/// A client that keeps its address private, with its WELCOME and its key.
struct Guest {
    talker: Talker,
    welcome: Value,
    key: Value,
}

impl Guest {
    fn join(service: &Service, chain: &str, number: u16, has_parcels: bool) -> Self {
        let secret = format!("{number:022}");
        let connect = json!({
            "msg": "CONNECT", "head": Member(number).head(), "tail": Member(number).tail(), "v": 2,
            "secret": secret, "seq": 1, "chain": chain, "caps": ["ice", "id"],
        });
        let mut identify = identify_for(&connect);
        identify["parcels"] = has_parcels.into();
        let client = Client::say(service.chain(), format!("{connect}\n{identify}\n"));
        let mut talker = Talker { secret, seq: 1, client };
        talker.hear("HELLO");
        Self { welcome: talker.hear("WELCOME"), talker, key: identify["signing"].take() }
    }

    fn send(&mut self, to: &Self, data: &str) {
        self.talker.say(&to.parcel(data));
    }

    /// Returns a parcel for this client, or from it.
    fn parcel(&self, data: &str) -> Value {
        json!({"msg": "PARCEL", "node": self.welcome["node"], "data": data})
    }

    /// Returns the next message other than NONE.
    fn hear(&mut self) -> Value {
        std::iter::repeat_with(|| self.talker.hear_any()).find(|it| it["msg"] != "NONE").unwrap()
    }
}

fn outcome(name: &str) -> String {
    format!(r#"emnetchain_parcels_total{{outcome="{name}"}}"#)
}

#[test]
fn a_join_brings_both_keys_and_parcels_cross_instances_without_an_address() {
    let cluster = Cluster::start(&[]);
    let mut first = Guest::join(cluster.at(1), "blue", 1, true);
    let mut second = Guest::join(cluster.at(2), "blue", 2, true);
    assert_eq!(first.welcome["parcels"], true);
    assert_eq!([&first.hear()["signing"], &second.hear()["signing"]], [&second.key, &first.key]);
    let longest = "x".repeat(3072);
    second.send(&first, &longest);
    assert_eq!(first.hear(), second.parcel(&longest));
    first.send(&second, "answer");
    assert_eq!(second.hear(), first.parcel("answer"));
    cluster.at(2).expect_metric(&outcome("delivered"), 1.0);
}

#[test]
fn parcels_stay_in_their_room_and_off_the_disk_and_go_only_to_clients_that_ask() {
    let (mut service, dir) = service(&[]);
    let mut first = Guest::join(&service, "blue", 1, true);
    let mut old = Guest::join(&service, "blue", 2, false);
    let mut stranger = Guest::join(&service, "red", 3, true);
    assert_eq!([&old.hear()["signing"], &old.welcome["parcels"].clone()], [&Value::Null; 2]);
    stranger.send(&first, "foreign");
    first.send(&old, "unwanted");
    service.expect_metric(&outcome("unknown"), 1.0);
    service.expect_metric(&outcome("unwanted"), 1.0);
    old.send(&first, "confidential");
    assert_eq!(first.hear()["msg"], "CONNECT");
    assert_eq!(first.hear(), old.parcel("confidential"));
    service.kill();
    assert!(!is_stored(dir.path(), "confidential"));
}

#[test]
fn parcels_beyond_their_quota_cost_neither_signals_nor_the_sessions_messages() {
    let (service, _dir) = service(&[]);
    let mut first = Guest::join(&service, "blue", 1, true);
    let mut second = Guest::join(&service, "blue", 2, true);
    let link = second.hear()["link"].take();
    // At a session's ten messages a second, these would take a minute.
    (0..600).for_each(|_| second.send(&first, "x"));
    second.talker.say(&json!({"msg": "SIGNAL", "part": "tail", "link": link, "data": "offer"}));
    while first.hear()["msg"] != "SIGNAL" {}
    let accepted = service.metric(&outcome("accepted"));
    assert!((8.0..=10.0).contains(&accepted), "8 pass, and one in 5 s: {accepted}");
    service.expect_metric(&outcome("rate"), 600.0 - accepted);
}

#[test]
fn a_parcel_that_is_too_long_or_no_base64url_is_an_error() {
    let (service, _dir) = service(&[]);
    for (number, data) in [(1, "x".repeat(3073)), (2, "a\"b".to_owned())] {
        let mut guest = Guest::join(&service, &format!("room{number}"), number, true);
        guest.talker.say(&guest.parcel(&data));
        let error = guest.hear();
        assert_eq!([&error["code"], &error["field"]], ["BAD_MESSAGE", "data"], "{error}");
    }
}
