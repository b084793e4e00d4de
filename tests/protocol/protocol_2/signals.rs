//! SIGNAL messages between clients of different instances (real processes).

use super::*;

/// Opens a session whose 0.0.0.0 addresses the service replaces with placeholders.
fn ice_client(service: &Service, number: u32, seq: u64) -> Talker {
    let (secret, client) = (format!("{number:022}"), Client::connect(service.chain()));
    let mut talker = Talker { secret, seq, client };
    talker.client.send(identified(&json!({
        "msg": "CONNECT", "head": "0.0.0.0:1", "tail": "0.0.0.0:2", "v": 2,
        "secret": talker.secret, "seq": seq,
    })));
    talker.hear("HELLO");
    talker.hear("WELCOME");
    talker
}

fn first_client(service: &Service) -> Talker {
    let mut first = ice_client(service, 1, 1);
    first.hear_none("tail", "first");
    first.hear_none("head", "tip");
    first
}

/// Joins the second client. Returns the client and the number of its link to the first client.
fn second_client(service: &Service) -> (Talker, Value) {
    let mut second = ice_client(service, 2, 1);
    let link = second.hear("CONNECT")["link"].clone();
    second.hear_none("head", "tip");
    (second, link)
}

fn signal(part: &str, link: &Value, data: &str) -> Value {
    json!({"msg": "SIGNAL", "part": part, "link": link, "data": data})
}

/// Returns a signal as it is received. Both clients have placeholder addresses and use loopback.
fn forwarded(part: &str, link: &Value, data: &str) -> Value {
    let mut signal = signal(part, link, data);
    signal["near"] = json!("private");
    signal
}

#[test]
fn signals_cross_instances_and_follow_a_session_that_moves() {
    let cluster = Cluster::start(&[]);
    let mut first = first_client(cluster.at(1));
    let mut second = ice_client(cluster.at(2), 2, 1);
    let introduction = second.hear("CONNECT");
    let link = &introduction["link"];
    assert_eq!(introduction["ice"], true);
    second.hear_none("head", "tip");
    assert_eq!(&first.hear("CONNECT")["link"], link);

    let burst: Vec<_> = (0..16).map(|number| format!("{number:x}").repeat(1536)).collect();
    burst.iter().for_each(|data| second.say(&signal("tail", link, data)));
    for data in &burst {
        assert_eq!(first.hear("SIGNAL"), forwarded("head", link, data));
    }

    let mut moved = ice_client(cluster.at(3), 2, 2);
    assert_eq!(moved.hear("CONNECT"), introduction);
    moved.hear_none("head", "tip");
    // Instance 1 holds this signal until it learns of the move, or it would misroute the answer.
    moved.say(&signal("tail", link, "offer"));
    assert_eq!(first.hear("SIGNAL"), forwarded("head", link, "offer"));
    first.say(&json!({"msg": "PATH", "part": "head", "link": link, "relayed": true}));
    first.say(&signal("head", link, "answer"));
    assert_eq!(moved.hear("SIGNAL"), forwarded("tail", link, "answer"));
    cluster.at(3).expect_metric(r#"emnetchain_v2_signals_total{outcome="delivered"}"#, 1.0);
    cluster.assert_equal_registries();
}

#[test]
fn a_sender_cannot_forge_the_near_field_of_a_signal() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &[]);
    let mut first = first_client(&service);
    let (mut second, link) = second_client(&service);
    first.hear("CONNECT");
    let mut claim = signal("tail", &link, "offer");
    claim["near"] = json!("address");
    second.say(&claim);
    assert_eq!(first.hear("SIGNAL"), forwarded("head", &link, "offer"));
}

/// Returns whether any file below a directory contains a text.
pub(super) fn is_stored(dir: &Path, text: &str) -> bool {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| match path.is_dir() {
        true => is_stored(&path, text),
        false => fs::read(path).unwrap().windows(text.len()).any(|it| it == text.as_bytes()),
    })
}

#[test]
fn signals_do_not_reach_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut service = Service::start(dir.path(), &[]);
    let mut first = first_client(&service);
    let (mut second, link) = second_client(&service);
    first.hear("CONNECT");
    second.say(&signal("tail", &link, "a credential"));
    assert_eq!(first.hear("SIGNAL"), forwarded("head", &link, "a credential"));
    service.kill();
    assert!(!is_stored(dir.path(), "a credential"));
}

/// When the frozen follower resumes, the signal and the log entry that links the clients are both
/// waiting. The entry needs a disk sync and the leader's commit, so the signal is ready first.
#[test]
fn a_lagging_instance_announces_a_link_before_its_signals() {
    let cluster = Cluster::start(&[]);
    let leader = cluster.leader();
    let follower = cluster.at(leader % 3 + 1);
    let mut first = first_client(follower);
    follower.signal("STOP");
    let (mut second, link) = second_client(cluster.at(leader));
    let link = &link;
    second.say(&signal("tail", link, "early"));
    second.say(&json!({"msg": "PING"}));
    second.hear("PONG");
    follower.signal("CONT");
    assert_eq!(&first.hear("CONNECT")["link"], link);
    // Resend the signal, because the first copy may have expired on a slow machine.
    second.say(&signal("tail", link, "early"));
    assert_eq!(first.hear("SIGNAL"), forwarded("head", link, "early"));
}
