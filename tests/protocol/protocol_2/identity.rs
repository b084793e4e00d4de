//! Keys, certificates and the requests about other members, with real processes.

use super::*;
use crate::support::identity::TestKeys;

/// A client of a named chain, and the first reply to its CONNECT after HELLO.
struct Visitor {
    talker: Talker,
    reply: Value,
}

fn connect(chain: &str, number: u16, seq: u64) -> Value {
    json!({
        "msg": "CONNECT", "head": Member(number).head(), "tail": Member(number).tail(), "v": 2,
        "secret": format!("{number:022}"), "seq": seq, "chain": chain, "caps": ["ice", "id"],
    })
}

impl Visitor {
    /// Sends these messages in one write.
    fn saying(service: &Service, messages: &[Value]) -> Self {
        let text: String = messages.iter().map(|message| format!("{message}\n")).collect();
        let client = Client::say(service.chain(), text);
        let mut talker = Talker { secret: String::new(), seq: 0, client };
        assert_eq!(talker.hear("HELLO")["caps"], json!(["ice", "id", "room"]));
        Self { reply: talker.hear_any(), talker }
    }

    fn with(service: &Service, chain: &str, number: u16, seq: u64, keys: &TestKeys) -> Self {
        let identify = keys.identify(chain, &format!("{number:022}"), seq);
        Self::saying(service, &[connect(chain, number, seq), identify])
    }

    fn join(service: &Service, chain: &str, number: u16) -> Self {
        Self::with(service, chain, number, 1, &TestKeys::new(number.into(), true))
    }

    fn id(&self) -> Value {
        self.reply["node"].clone()
    }

    /// Returns the next message that is not about this client's neighbours.
    fn hear(&mut self) -> Value {
        let is_update =
            |it: &Value| ["CONNECT", "NONE", "SUSPECT"].iter().any(|msg| it["msg"] == *msg);
        std::iter::repeat_with(|| self.talker.hear_any()).find(|it| !is_update(it)).unwrap()
    }

    fn ask(&mut self, request: &Value) -> Value {
        self.talker.say(request);
        self.hear()
    }

    fn key_of(&mut self, node: &Value) -> Value {
        self.ask(&json!({"msg": "KEYS", "nodes": [node]}))
    }

    fn signal(&mut self, node: &Value, data: &str) {
        self.talker.say(&json!({"msg": "SIGNAL", "node": node, "data": data}));
    }

    /// Asserts that no message is pending, and that all earlier requests have been handled.
    #[track_caller]
    fn ping(&mut self) {
        assert_eq!(self.ask(&json!({"msg": "PING"}))["msg"], "PONG");
    }
}

pub(super) fn service(flags: &[&str]) -> (Service, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Service::start(dir.path(), flags), dir)
}

#[test]
fn all_instances_certify_with_one_key_and_connect_any_two_members() {
    let cluster = Cluster::start(&[]);
    let [mut a, b, mut c] =
        [1_u16, 2, 3].map(|id| Visitor::join(cluster.at(usize::from(id)), "blue", id));
    let issuer = a.reply["issuer"].clone();
    for (number, visitor) in (1..).zip([&a, &b, &c]) {
        TestKeys::new(number, true).assert_certified(&visitor.reply, &issuer, "blue");
        assert_eq!([&visitor.reply["issuer"], &visitor.reply["strict"]], [&issuer, &json!(true)]);
    }
    TestKeys::new(1, true).assert_certified(&c.key_of(&a.id()), &issuer, "blue");
    c.signal(&a.id(), "offer");
    let signal = |from: Value, number, data| {
        let ip = Member(number).head();
        json!({"msg": "SIGNAL", "node": from, "ip": ip, "data": data})
    };
    assert_eq!(a.hear(), signal(c.id(), 3, "offer"));
    a.signal(&c.id(), "answer");
    assert_eq!(c.hear(), signal(a.id(), 1, "answer"));
    cluster.assert_equal_registries();
}

#[test]
fn member_keys_can_be_replaced_and_survive_a_service_restart() {
    let (service, _dir) = service(&["--member-list", "off"]);
    let (a, b) = (Visitor::join(&service, "blue", 1), Visitor::join(&service, "blue", 2));
    let stranger = Visitor::join(&service, "red", 4);
    let (issuer, [old, new]) = (&a.reply["issuer"], [2, 20].map(|it| TestKeys::new(it, true)));
    let service = service.kill_and_restart();

    let mut a = Visitor::with(&service, "blue", 1, 2, &TestKeys::new(1, true));
    let nodes = [b.id(), stranger.id(), json!("n99999")];
    let before =
        old.assert_certified(&a.ask(&json!({"msg": "KEYS", "nodes": nodes})), issuer, "blue");
    for (node, why) in nodes[1..].iter().zip(["gone", "unassigned"]) {
        assert_eq!(a.hear(), json!({"msg": "KEY", "node": node, "why": why}));
    }
    let rebound = Visitor::with(&service, "blue", 2, 2, &new);
    assert!(new.assert_certified(&rebound.reply, issuer, "blue") >= before);
    new.assert_certified(&a.key_of(&b.id()), issuer, "blue");
    assert_eq!(a.ask(&json!({"msg": "PEERS"}))["nodes"], json!([]), "the list is off");

    // A second CONNECT on the same session gets a certificate too.
    a.talker.say(&connect("blue", 1, 3));
    let welcome = a.ask(&TestKeys::new(1, true).identify("blue", &format!("{:022}", 1), 3));
    TestKeys::new(1, true).assert_certified(&welcome, issuer, "blue");
}

#[test]
fn a_client_joins_only_with_the_proof_for_its_own_connect() {
    let (service, _dir) = service(&[]);
    let (keys, secret) = (TestKeys::new(1, true), format!("{:022}", 1));
    let first = connect("blue", 1, 5);
    let changed = |field: &str, value: Value| {
        let mut identify = keys.identify("blue", &secret, 5);
        identify[field] = value;
        identify
    };
    for (second, field) in [
        (keys.identify("red", &secret, 5), "proof"),
        (keys.identify("blue", &format!("{:022}", 2), 5), "proof"),
        (keys.identify("blue", &secret, 4), "proof"),
        (changed("signing", TestKeys::new(2, true).key().into()), "proof"),
        (changed("nonce", "AAAAAAAAAAA".into()), "proof"),
        (changed("direct", false.into()), "proof"),
        (changed("nonce", "AA".into()), "nonce"),
        (changed("grace", 30_001.into()), "grace"),
        (changed("grace", "30s".into()), "grace"),
        (json!({"msg": "PEERS"}), "msg"),
    ] {
        let error = Visitor::saying(&service, &[first.clone(), second]).reply;
        assert_eq!([&error["code"], &error["field"]], ["BAD_MESSAGE", field], "{error}");
    }
    let overdue = Visitor::saying(&service, &[first]).reply;
    assert_eq!([&overdue["code"], &overdue["retry"]], [&json!("NOT_READY"), &json!(true)]);
    assert_eq!(Visitor::with(&service, "blue", 1, 5, &keys).reply["resumed"], false);
    service.expect_metric(r#"emnetchain_identifications_total{outcome="bad_proof"}"#, 6.0);
}

#[test]
fn signals_and_relay_grants_need_members_of_one_chain_allowing_direct_links() {
    let (service, _dir) = service(&[]);
    let (mut a, mut b) = (Visitor::join(&service, "blue", 1), Visitor::join(&service, "blue", 2));
    let mut private = Visitor::with(&service, "blue", 3, 1, &TestKeys::new(3, false));
    let stranger = Visitor::join(&service, "red", 5);
    let relay = |node: Value| json!({"msg": "RELAY", "node": node});
    for node in [a.id(), private.id(), stranger.id(), json!("n99999")] {
        a.signal(&node, "x");
        assert_eq!(
            a.ask(&relay(node.clone())),
            json!({"msg": "RELAY", "node": node, "why": "unknown"})
        );
    }
    private.signal(&a.id(), "x");
    private.ping();
    service.expect_metric(r#"emnetchain_member_signals_total{outcome="unknown"}"#, 5.0);
    let peers = a.ask(&json!({"msg": "PEERS"}));
    assert_eq!(peers, json!({"msg": "PEERS", "nodes": [b.id()], "count": 3}));

    let (ours, theirs) = (a.ask(&relay(b.id())), b.ask(&relay(a.id())));
    let end = |user: &Value| user.as_str().unwrap().split_once(':').unwrap().1.to_owned();
    assert_eq!((&ours["id"], end(&ours["user"])), (&theirs["id"], end(&theirs["peeruser"])));
    assert_ne!(end(&ours["user"]), end(&theirs["user"]));
    // Grants for member links do not count against the lower limit on grants for chain links.
    assert!((0..100).all(|_| a.ask(&relay(b.id()))["user"].is_string()));
    assert!(a.ask(&json!({"msg": "RELAY", "part": "head", "link": 1}))["user"].is_string());
}

#[test]
fn a_host_signals_a_hundred_members_at_once_but_cannot_flood_one() {
    let (service, _dir) = service(&[]);
    let mut host = Visitor::join(&service, "blue", 0);
    let mut members: Vec<_> =
        (1..=100).map(|number| Visitor::join(&service, "blue", number)).collect();
    let data = "x".repeat(400);
    (0..4).for_each(|_| members.iter().for_each(|member| host.signal(&member.id(), &data)));
    // If the limit of ten messages a second applied to these signals, this PING would time out.
    host.ping();
    for member in &mut members {
        assert!((0..4).all(|_| member.hear()["node"] == host.id()));
        member.signal(&host.id(), &data);
    }
    assert!((0..100).all(|_| host.hear()["data"] == data));

    (0..100).for_each(|_| members[0].signal(&host.id(), "flood"));
    members[0].ping();
    let dropped = service.metric(r#"emnetchain_member_signals_total{outcome="rate"}"#);
    assert!((40.0..=85.0).contains(&dropped), "16 pass, and two a second: {dropped}");

    let request = json!({"msg": "KEYS", "nodes": vec![members[0].id(); 32]});
    (0..32).for_each(|_| members[1].talker.say(&request));
    members[1].talker.say(&json!({"msg": "PING"}));
    let signed = std::iter::repeat_with(|| members[1].hear()).take_while(|it| it["msg"] == "KEY");
    let signed = signed.count();
    assert!((512..1024).contains(&signed), "512 are signed, and 20 a second: {signed}");
}

#[test]
fn signals_to_a_member_that_does_not_read_are_dropped_and_its_session_stays_open() {
    let (service, _dir) = service(&["--write-deadline", "1s"]);
    let mut sleeper = Visitor::join(&service, "blue", 0);
    let mut senders: Vec<_> =
        (1..=20).map(|number| Visitor::join(&service, "blue", number)).collect();
    let outcome = |name: &str| format!(r#"emnetchain_member_signals_total{{outcome="{name}"}}"#);
    // Wait until each sender has had its burst of 16 signals accepted, and 8 more at two a second.
    eventually("its buffers stay full", || {
        senders.iter_mut().for_each(|it| it.signal(&sleeper.id(), &"x".repeat(1536)));
        let accepted = service.metric(&outcome("accepted"));
        (accepted >= 20.0 * (16.0 + 8.0) && service.metric(&outcome("slow_reader")) >= 120.0)
            .then_some(())
    });
    sleeper.talker.say(&json!({"msg": "PING"}));
    while sleeper.hear()["msg"] != "PONG" {}
    service.expect_metric(r#"emnetchain_rejected_total{reason="slow_reader"}"#, 0.0);
}

#[test]
fn a_strict_chain_admits_only_clients_with_keys_and_shows_them() {
    let (service, _dir) = service(&[]);
    let chain = |words: &[&str]| run(&service, &[&["chain"], words].concat());
    let (code, said) = chain(&["create", "default", "--strict", "yes"]);
    assert!(code == 0 && said.contains("only if they sign and seal"), "{said}");
    assert_eq!(chain(&["change", "default", "--max", "5"]).0, 0);
    assert!(chain(&["list"]).1.trim_end().ends_with("strict"));
    let (code, said) = chain(&["change", "default", "--legacy", "yes"]);
    assert!(code != 0 && said.contains("legacy clients have no keys"), "{said}");

    let _legacy = Client::say(service.chain(), Member(2).connect());
    service.expect_metric(r#"emnetchain_rejected_total{reason="bad_token"}"#, 1.0);
    let (admitted, keys) = (Visitor::join(&service, "", 3), TestKeys::new(3, true));
    assert_eq!(admitted.reply["strict"], true);
    let shown: Value = serde_json::from_str(&service.get("/api/v1/chain?name=").1).unwrap();
    let serial = &shown["window"][0]["serial"];
    assert_eq!(shown["keys"], json!([{"serial": serial, "key": keys.key(), "direct_links": true}]));
    assert!(chain(&["show", "default", "--json"]).1.contains(&keys.key()));
}
