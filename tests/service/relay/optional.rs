//! Links between members that are not neighbours yield their connection slots (`deploy/sizing.md`,
//! "Optional links").

use serde_json::{Value, json};

use super::{
    client::{Asker, End, Wire, link, signers},
    exchange,
    messages::{Ask, SUCCESS, code},
    start,
};
use crate::support::{Client, Service, identity::TestKeys};

const ADMITTED: &str = "emnetchain_optional_links_admitted";
const REJECTED: &str = "emnetchain_rejected_total{reason=\"optional_link\"}";

/// Joins as a member that accepts links from all members. Returns the member and its id.
fn join(service: &Service, chain: &str, number: u8) -> (Asker, Value) {
    let secret = format!("{number:022}");
    let connect = json!({
        "msg": "CONNECT", "v": 2, "seq": 1, "chain": chain, "secret": secret, "caps": ["ice", "id"],
        "head": format!("127.0.1.{number}:1"), "tail": format!("127.0.1.{number}:2"),
    });
    let identify = TestKeys::new(number.into(), true).identify(chain, &secret, 1);
    let mut member = Asker(Client::say(service.chain(), format!("{connect}\n{identify}\n")));
    member.next("HELLO");
    let welcome: Value = serde_json::from_str(&member.0.object()).unwrap();
    assert_eq!(welcome["msg"], "WELCOME", "member {number}: {welcome}");
    (member, welcome["node"].clone())
}

/// Connects to the relay over TCP, with the grant for a link with another member.
fn connect(service: &Service, member: &mut Asker, other: &Value) -> End {
    member.0.send(format!("{}\n", json!({"msg": "RELAY", "node": other})));
    let [own, _] = signers(&member.next("RELAY"));
    End::new(Wire::tcp(service.chain()), own)
}

fn allocate(mut end: End) -> End {
    assert_eq!(code(&end.ask(Ask::Allocate)), SUCCESS);
    end
}

/// Expects the connection to be closed for lack of a slot. The relay runs on its own thread, so the
/// response to the allocation may or may not arrive first.
fn expect_no_slot(End { mut wire, mut signer, .. }: End) {
    let mut challenge = None;
    signer.ask(Ask::Allocate, |request| {
        wire.send(request);
        challenge.get_or_insert_with(|| wire.receive()).clone()
    });
    wire.expect_end();
}

#[test]
fn a_mesh_yields_its_relay_slots_to_sessions_and_to_links_between_neighbours() {
    // 28 slots, of which optional links may fill 21.
    let (service, _dir) = start(&["--connections-max", "32"]);
    let (mut members, ids): (Vec<_>, Vec<_>) = (1..=6).map(|it| join(&service, "mesh", it)).unzip();
    let mut ends = Vec::new();
    for (own, member) in members.iter_mut().enumerate() {
        for (_, other) in ids.iter().enumerate().filter(|(other, _)| own.abs_diff(*other) > 1) {
            let end = connect(&service, member, other);
            if ends.len() < 15 {
                ends.push(allocate(end));
                service.expect_metric(ADMITTED, ends.len() as f64);
            } else {
                expect_no_slot(end);
            }
        }
    }
    service.expect_metric(REJECTED, 5.0);
    let mut neighbours =
        link([(); 2].map(|()| Wire::tcp(service.chain())), signers(&members[0].ask()));
    let mut newcomers = Vec::from_iter((7..=11).map(|it| join(&service, "new", it)));
    service.expect_metric(ADMITTED, 15.0);
    service.expect_metric("emnetchain_sessions_admitted", 13.0);

    newcomers.extend((12..=26).map(|it| join(&service, "new", it)));
    service.expect_metric("emnetchain_sessions_admitted", 28.0);
    ends.iter_mut().for_each(|end| end.wire.expect_end());
    exchange(&mut neighbours);
    for reason in ["full", "displaced"] {
        assert_eq!(
            service.metric(&format!("emnetchain_rejected_total{{reason=\"{reason}\"}}")),
            0.0
        );
    }

    drop(newcomers);
    service.expect_metric("emnetchain_sessions_admitted", 8.0);
    allocate(connect(&service, &mut members[0], &ids[5])).sync();
}
