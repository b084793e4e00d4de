//! Fuzz targets for the decoders of the client-facing ports.

use std::net::IpAddr;

use super::{
    AddressPolicy, Decoder, Dialect, Object, Value, WireError,
    certificate::{CERTIFICATE_BYTES, IssuerKey, MemberCertificate},
    chain::ConnectRequest,
    emnet,
    object::TEXTS_MAX,
    reflector::{answer, is_reflection},
    repair::ReconnectRequest,
    v2::{ClientMessage, Connect, ServerMessage},
};
use crate::{
    base::{
        ids::{Endpoint, MemberId, PeerId, Socket},
        limits::{
            MEMBER_PAGE_MAX, MESSAGE_BYTES_MAX, MESSAGE_DEPTH_MAX, PEER_TEXT_BYTES_MAX,
            SIGNAL_BYTES_MAX,
        },
        vicinity::Vicinity,
    },
    fuzz::{Target, TestRng, pieces},
};

const KIB: usize = 1024;
const SOURCES: [&str; 4] = ["127.0.0.1", "203.0.113.9", "2001:db8::9", "::ffff:203.0.113.9"];
const POLICIES: [AddressPolicy; 3] =
    [AddressPolicy::Auto, AddressPolicy::Any, AddressPolicy::SourceIp];

type Found = Result<Object, WireError>;

fn decode(dialect: Dialect, pieces: &[&[u8]]) -> Vec<Found> {
    let mut decoder = Decoder::new(dialect);
    let mut found = Vec::new();
    for mut input in pieces.iter().copied() {
        while let Some(next) = decoder.next(&mut input) {
            found.push(next);
        }
        assert!(input.is_empty() && decoder.capacity() <= MESSAGE_BYTES_MAX);
    }
    found
}

fn depth(json: &serde_json::Value) -> usize {
    let deepest = match json {
        serde_json::Value::Array(items) => items.iter().map(depth).max(),
        serde_json::Value::Object(fields) => fields.values().map(depth).max(),
        serde_json::Value::Null
        | serde_json::Value::Bool(_)
        | serde_json::Value::Number(_)
        | serde_json::Value::String(_) => return 0,
    };
    1 + deepest.unwrap_or(0)
}

/// Checks that an input which serde_json reads as an object decodes to a single message with the
/// same fields.
fn assert_matches_serde_json(input: &[u8], found: &[Found]) {
    let text = input.trim_ascii();
    let json = serde_json::from_slice::<serde_json::Value>(text).ok();
    let Some(json) = json.filter(|json| json.is_object()) else { return };
    if text.len() > MESSAGE_BYTES_MAX || depth(&json) > MESSAGE_DEPTH_MAX {
        return;
    }
    let [Ok(object)] = found else { panic!("one object, and not {found:?}") };
    for (key, value) in json.as_object().expect("it was looked at") {
        let same = match object.get(key) {
            Some(Value::Text(text)) => value.as_str() == Some(text),
            Some(Value::Number(number)) => value.as_f64() == Some(*number),
            // Only the first items of a long array are kept.
            Some(Value::Texts(texts)) => {
                value.as_array().is_some_and(|all| texts.iter().eq(all.iter().take(TEXTS_MAX)))
            }
            Some(Value::Truth(truth)) => value.as_bool() == Some(*truth),
            Some(Value::Other) => value.is_null() || value.is_array() || value.is_object(),
            None => false,
        };
        assert!(same, "{key}: {value} is {:?}", object.get(key));
    }
}

/// Fuzzes a port's decoder, with each input both whole and in pieces. `request` parses a message,
/// and encodes it again if it is a valid request. That text must parse to the same request.
fn fuzz_port(
    name: &'static str,
    dialect: Dialect,
    request: impl Fn(&Object, AddressPolicy, IpAddr) -> Option<String>,
) {
    // The memory limit is high because the results are held twice, and the two bytes of an empty
    // message decode to about 150 bytes.
    Target::new(name, 2048 * KIB).run(8000, |input, chance| {
        let found = decode(dialect, &[input]);
        let again = decode(dialect, &pieces(input, chance));
        let shown = |found: &[Found]| format!("{found:?}"); // a number may be NaN
        assert!(found == again || shown(&found) == shown(&again), "{found:?} and {again:?}");
        assert_matches_serde_json(input, &found);
        let source: IpAddr = chance.pick(&SOURCES).parse().expect("an address");
        let policy = chance.pick(&POLICIES);
        let mut taken = false;
        for object in found.iter().filter_map(|found| found.as_ref().ok()) {
            let Some(text) = request(object, policy, source) else { continue };
            let same = decode(dialect, &[text.as_bytes()]);
            let [Ok(object)] = &same[..] else { panic!("{text} is {same:?}") };
            assert_eq!(request(object, policy, source), Some(text));
            taken = true;
        }
        taken
    });
}

/// Asserts that an accepted socket cannot direct other clients' packets at a third party.
fn assert_safe_to_announce(policy: AddressPolicy, source: IpAddr, socket: &Socket) {
    let (endpoint, source) = (socket.endpoint(), source.to_canonical());
    assert!(endpoint.port != 0 && !endpoint.ip.is_unspecified() && !endpoint.ip.is_multicast());
    if !source.is_loopback() {
        assert!(!endpoint.ip.is_loopback(), "{source} announces {endpoint}");
        assert!(policy == AddressPolicy::Any || endpoint.ip == source);
    }
}

#[test]
fn chain() {
    fuzz_port("chain", Dialect::Seed, |object, policy, source| {
        let ConnectRequest { head, tail } = ConnectRequest::parse(object, policy, source).ok()?;
        for socket in [&head.0, &tail.0] {
            assert_safe_to_announce(policy, source, socket);
        }
        let (head, tail) = (head.0.to_string(), tail.0.to_string());
        Some(serde_json::json!({"msg": "CONNECT", "head": head, "tail": tail}).to_string())
    });
}

#[test]
fn repair() {
    fuzz_port("repair", Dialect::Seed, |object, policy, source| {
        let ReconnectRequest { id, orphan } =
            ReconnectRequest::parse(object, policy, source).ok()?;
        assert_safe_to_announce(policy, source, &orphan.0);
        let ip = orphan.0.to_string();
        Some(serde_json::json!({"msg": "RECONNECT", "id": &*id.0, "ip": ip}).to_string())
    });
}

#[test]
fn emnet() {
    fuzz_port("emnet", Dialect::Json, |object, _, _| {
        Some(match emnet::PeerRequest::parse(object).ok()? {
            emnet::PeerRequest::AddPeer(text) => {
                assert!(text.len() <= PEER_TEXT_BYTES_MAX);
                let reply = emnet::Reply::Found(&text).encode();
                let reply: serde_json::Value = serde_json::from_slice(&reply).expect("JSON");
                assert_eq!(reply["IP"], text);
                serde_json::json!({"msg": "ADD_PEER", "IP_Peer": text}).to_string()
            }
            emnet::PeerRequest::AskIp(id) => {
                assert!(id.0 < PeerId::COUNT);
                serde_json::json!({"msg": "ASK_IP", "id": id.0}).to_string()
            }
        })
    });
}

/// Encodes a valid request again. An unverified address never gets past the parser, the fields that
/// enter the Raft log have a bounded size, and a forwarded signal fits the recipient's size limit.
fn checked_request(object: &Object, policy: AddressPolicy, source: IpAddr) -> Option<String> {
    let request = ClientMessage::decode(object).ok().filter(|it| *it != ClientMessage::Unknown)?;
    if let ClientMessage::Connect(connect) = &request {
        let (head, tail) = connect.sockets(policy, source).ok()?;
        for socket in [&head.0, &tail.0].into_iter().filter(|socket| !socket.is_placeholder()) {
            assert_safe_to_announce(policy, source, socket);
        }
        assert_ne!(head.0.endpoint(), tail.0.endpoint());
        let Connect { chain, name, key, data, .. } = &**connect;
        assert!(chain.len() + name.len() + key.len() + data.len() <= 400);
    }
    if let ClientMessage::Signal { data, .. } | ClientMessage::MemberSignal { data, .. } = &request
    {
        // The longest form of a forwarded signal.
        let ip = (std::net::Ipv6Addr::from_bits(u128::MAX), u16::MAX).into();
        let (node, near) = (MemberId(u64::MAX), Vicinity::SameAddress);
        let forwarded = ServerMessage::MemberSignal { node, ip, data, near }.encode();
        assert!(data.len() <= SIGNAL_BYTES_MAX && forwarded.len() <= MESSAGE_BYTES_MAX);
    }
    if let ClientMessage::Members(page) = &request {
        assert!(page.limit <= MEMBER_PAGE_MAX);
    }
    Some(request.encode())
}

#[test]
fn v2() {
    fuzz_port("v2", Dialect::Json, checked_request);
}

/// The service's messages survive a round trip.
#[test]
fn identity() {
    fuzz_port("identity", Dialect::Json, |object, _, _| {
        let message =
            Some(ServerMessage::decode(object)).filter(|it| *it != ServerMessage::Unknown);
        String::from_utf8(message?.encode()).ok().filter(|line| line.len() <= MESSAGE_BYTES_MAX)
    });
}

/// Parsing consumes exactly a certificate's length, and no modified certificate verifies.
#[test]
fn certificate() {
    use ring::signature::{Ed25519KeyPair, KeyPair as _};

    use crate::base::keys::{MemberKey, PublicKeys};

    let pair = Ed25519KeyPair::from_seed_unchecked(&[3; 32]).unwrap();
    let issuer = IssuerKey(pair.public_key().as_ref().try_into().unwrap());
    let keys = PublicKeys { signing: MemberKey([1; 32]), nonce: 300 };
    let issued = MemberCertificate::issue(&pair, "blue", MemberId(17), keys, 9000);
    assert!(issued.is_issued_by(issuer, "blue") && !issued.is_issued_by(issuer, "red"));
    let encode = |certificate: &MemberCertificate| {
        let mut bytes = Vec::new();
        certificate.encode(&mut bytes);
        bytes
    };
    Target::new("certificate", 4 * KIB).with([encode(&issued)]).run(1000, |input, _| {
        let mut rest = input;
        let taken = MemberCertificate::take(&mut rest);
        assert_eq!(taken.is_some(), input.len() >= CERTIFICATE_BYTES);
        let Some(taken) = taken else { return false };
        assert_eq!((&encode(&taken)[..], rest), input.split_at(CERTIFICATE_BYTES));
        assert_eq!(taken.is_issued_by(issuer, "blue"), taken == issued);
        true
    });
}

/// Corrects a STUN message's length field, and its FINGERPRINT if present.
fn fix_length_and_fingerprint(input: &[u8]) -> Vec<u8> {
    let mut message = input.to_vec();
    if let Some(length) = message.len().checked_sub(20) {
        message[2..4].copy_from_slice(&u16::try_from(length).expect("short").to_be_bytes());
        let at = message.len() - 8;
        if length >= 8 && message[at..at + 4] == [0x80, 0x28, 0, 4] {
            let check = crc32fast::hash(&message[..at]) ^ 0x5354_554e;
            message[at + 4..].copy_from_slice(&check.to_be_bytes());
        }
    }
    message
}

fn source(chance: &mut TestRng) -> Endpoint {
    let ip: IpAddr = chance.pick(&SOURCES).parse().expect("an address");
    let port = u16::try_from(chance.between(1, 65_535)).expect("in range");
    Endpoint { ip: ip.to_canonical(), port }
}

#[test]
fn stun() {
    Target::new("stun", 64 * KIB).inputs_below(1500).run(20_000, |input, chance| {
        let repaired = chance.percent(60).then(|| fix_length_and_fingerprint(input));
        let input = repaired.as_deref().unwrap_or(input);
        let source = source(chance);
        let Ok(answered) = answer(input, source) else { return false };
        let bytes = answered.as_bytes();
        assert!(source.port >= 1024 && !is_reflection(input));
        assert!(is_reflection(bytes), "an answer is known as one");
        assert!(answer(bytes, source).is_err(), "an answer is not answered");
        if answered.kind() == "text" {
            assert_eq!(bytes, source.to_string().as_bytes());
            return false;
        }
        assert_eq!(bytes[4..20], input[4..20], "the transaction");
        assert_eq!(usize::from(u16::from_be_bytes([bytes[2], bytes[3]])), bytes.len() - 20);
        assert!(bytes.len() <= input.len() + 32, "{} for {}", bytes.len(), input.len());
        true
    });
}

/// Shows that the harness can fail.
#[test]
fn fuzz_finds_a_planted_fault_and_names_its_seed() {
    let target = Target::new("chain", 1 << 20);
    let found = |one: fn(&[u8]) -> bool| {
        let run = || target.run(20_000, |input, _| one(input));
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err()
    };
    let is_object = |input: &[u8]| input.starts_with(b"{");
    assert!(!found(is_object));
    assert!(found(|input| input.len() != 42 && input[0] == b'{'), "a panic");
    assert!(found(|input| Vec::<u8>::with_capacity(input.len() * 1000).is_empty()), "memory");
    assert!(found(|_| true), "nothing is ever refused");
}
