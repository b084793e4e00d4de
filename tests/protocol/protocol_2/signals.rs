//! Rules version 4 with real processes: signals between the clients of different instances.

use super::*;

/// Opens a session with the `ice` capability and addresses that the policy refuses.
fn ice_client(service: &Service, number: u32, seq: u64) -> Talker {
    let (secret, client) = (format!("{number:022}"), Client::connect(service.chain()));
    let mut talker = Talker { secret, seq, client };
    talker.say(&json!({
        "msg": "CONNECT", "head": "0.0.0.0:1", "tail": "0.0.0.0:2", "v": 2,
        "secret": talker.secret, "seq": seq, "caps": ["ice"],
    }));
    assert_eq!(talker.hear("HELLO")["caps"], json!(["ice"]));
    talker.hear("WELCOME");
    talker
}

fn signal(part: &str, link: &Value, data: &str) -> Value {
    json!({"msg": "SIGNAL", "part": part, "link": link, "data": data})
}

#[test]
fn signals_cross_instances_and_follow_a_session_that_moves() {
    let cluster = Cluster::start(&[]);
    let mut first = ice_client(cluster.at(1), 1, 1);
    first.hear_none("tail", "first");
    first.hear_none("head", "tip");
    let mut second = ice_client(cluster.at(2), 2, 1);
    let introduction = second.hear("CONNECT");
    let link = &introduction["link"];
    assert_eq!(introduction["ice"], true);
    second.hear_none("head", "tip");
    assert_eq!(&first.hear("CONNECT")["link"], link);

    let burst: Vec<_> = (0..16).map(|number| format!("{number:x}").repeat(1536)).collect();
    burst.iter().for_each(|data| second.say(&signal("tail", link, data)));
    for data in &burst {
        assert_eq!(first.hear("SIGNAL"), signal("head", link, data));
    }

    let mut moved = ice_client(cluster.at(3), 2, 2);
    assert_eq!(moved.hear("CONNECT"), introduction);
    moved.hear_none("head", "tip");
    first.say(&json!({"msg": "PATH", "part": "head", "link": link, "relayed": true}));
    first.say(&signal("head", link, "answer"));
    assert_eq!(moved.hear("SIGNAL"), signal("tail", link, "answer"));
    cluster.at(3).expect_metric(r#"emnetchain_v2_signals_total{outcome="delivered"}"#, 1.0);
    cluster.assert_equal_registries();
}
