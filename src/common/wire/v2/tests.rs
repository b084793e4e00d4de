//! The bytes of protocol 2, and what each side does with invalid fields.

use super::{
    ClientMessage, Code, Connect, ErrorReply, ServerMessage, capability,
    client::{Credentials, PREFLIGHT},
    is_asked_for,
};
use crate::{
    base::{
        farewell::{HELD_MESSAGES_MAX, HeldMessage},
        ids::{MemberId, Part},
        limits::{
            MEMBER_PAGE_MAX, MESSAGE_BYTES_MAX, ROOM_STATE_BYTES_MAX, ROOM_STATE_PART_BYTES,
            SIGNAL_BYTES_MAX,
        },
        room::{Expulsion, MemberAction, RoomError, StateBytes},
    },
    wire::{
        AddressPolicy, Decoder, Dialect, Object,
        fields::INTEGER_MAX,
        members::{PageRefusal, PageRequest},
        room::{done_line, removed_lines, request_lines, state_line, state_parts},
    },
};

const SECRET: &str = "0123456789-_abcdefghij";

/// Completes a message that is given from the value of `msg` on.
fn line(text: &str) -> String {
    format!("{{\"msg\":{text}}}\n")
}

fn object(line: impl AsRef<[u8]>) -> Object {
    assert!(line.as_ref().len() <= MESSAGE_BYTES_MAX);
    serde_json::from_slice(line.as_ref()).unwrap()
}

fn request(text: &str) -> Result<ClientMessage, ErrorReply> {
    ClientMessage::decode(&object(line(text)))
}

/// Decodes a valid CONNECT with these fields added or overridden.
fn connect(fields: &str) -> Result<Box<Connect>, ErrorReply> {
    let sockets = r#""head":"203.0.113.5:1","tail":"203.0.113.5:2""#;
    let text = format!(r#""CONNECT",{sockets},"secret":"{SECRET}","seq":7,"caps":["ice","id"]"#);
    let ClientMessage::Connect(connect) = request(&(text + fields))? else { panic!("{fields}") };
    Ok(connect)
}

/// Returns the head that the service takes from such a CONNECT.
fn head(fields: &str) -> Result<String, ErrorReply> {
    let (head, _) = connect(fields)?.sockets(AddressPolicy::Auto, [203, 0, 113, 5].into())?;
    Ok(head.0.to_string())
}

#[test]
fn a_node_joins_with_the_specified_bytes() {
    let sockets = ["10.0.0.1:5", "[fe80::1%3]:6"].map(|text| text.parse().unwrap());
    let [secret, chain, token, name, key, data] =
        [SECRET, "c", "a -._+/=", "n", "k", "\"\\\n,:}é"].map(String::from);
    let credentials =
        Credentials { secret, chain, token, name, key, data, ..Credentials::default() };
    let fields = concat!(
        r#","secret":"0123456789-_abcdefghij","chain":"c","token":"a -._+/=","name":"n","#,
        r#""key":"k","data":"\"\\\n,:}é""#
    );
    let start = r#""CONNECT","head":"[fe80::1%3]:6","tail":"10.0.0.1:5","v":2,"seq":7"#;
    let text = format!(r#"{start},"caps":["probe","ice","members","id"],"relay":["head"]{fields}"#);
    let connect = credentials.connect(sockets, 7, vec![Part::Head]);
    assert_eq!(connect.encode(), line(&text));
    assert_eq!(request(&text), Ok(connect));
    assert_eq!(credentials.encoded_len(), fields.len());
    assert_eq!(PREFLIGHT.encode(), line(r#""PING","v":2,"caps":["ice"]"#));
    assert_eq!(ClientMessage::decode(&object(PREFLIGHT.encode())), Ok(ClientMessage::Ping));
}

#[test]
fn requests_round_trip_with_their_specified_bytes() {
    for text in [
        r#""ACCESS","token":"a.b.c""#,
        r#""PING""#,
        r#""STATUS""#,
        r#""LEAVE""#,
        r#""FAREWELL","held":["00000000000000a1 n12 all 5 1200"]"#,
        r#""LOST","part":"head","link":9"#,
        r#""SIGNAL","part":"tail","link":9,"data":"a\nb""#,
        r#""SIGNAL","node":"n5","data":"a""#,
        r#""PARCEL","node":"n5","data":"a-_0""#,
        r#""PATH","part":"tail","link":9,"relayed":false"#,
        r#""RELAY","part":"tail","link":9,"shared":false"#,
        r#""RELAY","node":"n5""#,
        r#""MEMBERS","from":7,"limit":0,"watch":true"#,
        r#""MEMBERS","from":0,"limit":0,"watch":false,"closed":true"#,
        r#""MEMBERS","from":0,"limit":9,"watch":false,"current":true,"state":true"#,
        r#""PRESENCE""#,
        r#""PRESENCE","node":"n12""#,
        r#""KEYS","nodes":["n1","n2"]"#,
        r#""PEERS""#,
    ] {
        assert_eq!(request(text).unwrap().encode(), line(text));
    }
}

#[test]
fn room_requests_have_their_specified_bytes() {
    let state = |data: &[u8]| MemberAction::SetState {
        epoch: 3,
        version: 9,
        data: StateBytes(data.into()),
    };
    for (action, text) in [
        (MemberAction::SetData("ready".into()), r#""SET_DATA","id":7,"data":"ready""#),
        (state(b"hi"), r#""SET_STATE","id":7,"epoch":3,"version":9,"data":"aGk=""#),
        (state(b""), r#""SET_STATE","id":7,"epoch":3,"version":9,"data":"""#),
        (
            MemberAction::Remove(Expulsion::new(5, "idle".into(), 60_000)),
            r#""REMOVE","id":7,"node":"n5","reason":"idle","ban":60"#,
        ),
        (MemberAction::SetClosed(true), r#""CLOSE","id":7,"closed":true"#),
    ] {
        assert_eq!(request_lines(7, &action), line(text));
        assert_eq!(request(text).unwrap().encode(), line(text));
    }
}

#[test]
fn server_messages_round_trip_with_their_specified_bytes() {
    let grant = r#""udp":["10.0.0.1:7"],"tcp":[],"port":0,"user":"a","pass":"b","peeruser":"c""#;
    let key = "B".repeat(42) + "A";
    for text in [
        r#""HELLO","v":2,"ping":20,"seen":"10.0.0.1","servers":["a:1"],"udp":[],"caps":[]"#,
        r#""WELCOME","node":"n1","chain":"","resumed":false"#,
        r#""PONG""#,
        r#""PONG","time":0"#,
        r#""MOVE","servers":["a:1"],"within":5"#,
        r#""BYE","id":"12""#,
        r#""CONNECT","part":"tail","ip":"192.0.2.9:7","link":9007199254740991,"why":"join""#,
        r#""NONE","part":"tail","link":1,"why":"first""#,
        r#""SUSPECT","part":"head","link":1"#,
        r#""SIGNAL","part":"head","link":1,"data":"","near":"private""#,
        r#""SIGNAL","node":"n5","ip":"[100::1]:2","data":"a","near":"address""#,
        &format!(r#""RELAY","part":"head","link":1,{grant},"peerpass":"d","ttl":60"#),
        &format!(r#""RELAY","node":"n5",{grant},"peerpass":"d","ttl":60,"id":0"#),
        r#""RELAY","part":"head","link":0,"why":"off""#,
        r#""RELAY","node":"n5","why":"unknown""#,
        r#""MEMBER","node":"n3","rank":3"#,
        &format!(r#""MEMBER","node":"n3","rank":9,"name":"a","data":"}}\né","signing":"{key}""#),
        r#""MEMBER","node":"n3","rank":9,"user":"","moderate":false,"exclusive":true,"away":true"#,
        r#""LEFT","node":"n3","rank":9"#,
        r#""LEFT","node":"n3","rank":9,"why":"restarted""#,
        r#""MEMBERS","next":10,"more":true,"host":"n3","epoch":9"#,
        r#""MEMBERS","next":0,"more":false"#,
        r#""MEMBERS","next":0,"more":false,"closed":false"#,
        r#""MEMBERS","why":"off""#,
        r#""PRESENCE","tail":true,"head":false"#,
        r#""PRESENCE","tail":false,"head":false,"absent":4200,"node":"n12","returns":true"#,
        r#""PRESENCE","why":"unavailable""#,
        r#""FAREWELL","held":[],"forgotten":"00000000000000a1 n12 n7 5 1200""#,
        r#""KEY","node":"n5","why":"gone""#,
        r#""PEERS","nodes":[],"count":0"#,
        r#""STATE","why":"disabled""#,
    ] {
        let encoded = ServerMessage::decode(&object(line(text))).encode();
        assert_eq!(String::from_utf8(encoded).unwrap(), line(text));
    }
}

#[test]
fn an_error_says_whether_and_when_to_retry() {
    for (code, text) in [
        (Code::TakenOver, r#""ERROR","code":"TAKEN_OVER","field":"seq","retry":false,"text":"a""#),
        (
            Code::NotReady,
            r#""ERROR","code":"NOT_READY","field":"seq","retry":true,"after":1,"text":"a""#,
        ),
    ] {
        let reply = ErrorReply { code, field: Some("seq"), text: "a".into() };
        assert_eq!(ServerMessage::from(&reply).encode(), line(text).as_bytes());
        assert_eq!(ServerMessage::decode(&object(line(text))), ServerMessage::from(&reply));
        assert_eq!(Code::parse(code.as_str()), Some(code));
    }
}

#[test]
fn an_invalid_field_of_a_connect_is_named() {
    let long = |field: &str, length| format!(r#","{field}":"{}""#, "x".repeat(length));
    for (fields, code, field) in [
        (r#","head":"here""#.to_owned(), Code::BadAddress, "head"),
        (r#","tail":"203.0.113.5:1""#.to_owned(), Code::BadAddress, "tail"),
        (r#","tail":7"#.to_owned(), Code::BadMessage, "tail"),
        (long("secret", 21), Code::BadMessage, "secret"),
        (long("secret", 65), Code::BadMessage, "secret"),
        (format!(r#","secret":"{SECRET}+""#), Code::BadMessage, "secret"),
        (r#","seq":-1"#.to_owned(), Code::BadMessage, "seq"),
        (r#","seq":1.5"#.to_owned(), Code::BadMessage, "seq"),
        (r#","seq":9007199254740992"#.to_owned(), Code::BadMessage, "seq"),
        (long("chain", 65), Code::BadMessage, "chain"),
        (r#","chain":"a b""#.to_owned(), Code::BadMessage, "chain"),
        (long("token", 129), Code::BadMessage, "token"),
        (long("name", 33), Code::BadMessage, "name"),
        (long("key", 45), Code::BadMessage, "key"),
        (long("data", 257), Code::BadMessage, "data"),
        (r#","data":7"#.to_owned(), Code::BadMessage, "data"),
    ] {
        let complaint = head(&fields).expect_err(&fields);
        assert_eq!((complaint.code, complaint.field), (code, Some(field)), "{complaint:?}");
        assert!(!complaint.text.contains(SECRET));
    }
    let longest = [("chain", 64), ("token", 128), ("name", 32), ("key", 44), ("data", 256)];
    assert!(head(&longest.map(|(field, length)| long(field, length)).concat()).is_ok());
    assert_eq!(request(r#""CONNECT","caps":["ice"]"#).unwrap_err().code, Code::IdentityRequired);
}

#[test]
fn a_socket_that_the_policy_refuses_becomes_a_placeholder() {
    let head = |socket: &str| head(&format!(r#","head":"{socket}""#)).unwrap();
    for refused in ["10.0.0.1:1", "198.51.100.1:1", "0.0.0.0:0", "[100::7]:2"] {
        assert_eq!(head(refused), "[100::]:2", "{refused}");
    }
    assert_eq!(head("203.0.113.5:1"), "203.0.113.5:1");
}

#[test]
fn an_invalid_field_of_another_request_is_named() {
    let signal = |data: &str| format!(r#""SIGNAL","part":"tail","link":1,"data":{data}"#);
    let filled = |length| signal(&format!(r#""{}""#, "\\n".repeat(length)));
    assert!(request(&filled(SIGNAL_BYTES_MAX)).is_ok());
    let check = |text: &str, field| {
        assert_eq!(request(text).map_err(|error| error.field), Err(Some(field)), "{text}");
    };
    for (text, field) in [
        (filled(SIGNAL_BYTES_MAX + 1).as_str(), "data"),
        (&signal("7"), "data"),
        (&signal(r#""\u0001""#), "data"),
        (r#""SIGNAL","part":"side","link":1,"data":"""#, "part"),
        (r#""LOST","part":"tail""#, "link"),
        (r#""PATH","part":"head","relayed":true"#, "link"),
        (r#""PATH","part":"head","link":1,"relayed":"yes""#, "relayed"),
        (r#""MEMBERS","from":-1"#, "from"),
        (r#""MEMBERS","from":"n7""#, "from"),
        (r#""MEMBERS","limit":0.5"#, "limit"),
        (r#""MEMBERS","watch":1"#, "watch"),
        (r#""SET_DATA","data":"x""#, "id"),
        (r#""SET_DATA","id":1,"data":5"#, "data"),
        (r#""SET_STATE","id":1,"epoch":1,"version":0,"data":"?""#, "data"),
        (r#""SET_STATE","id":1,"version":0,"data":"""#, "epoch"),
        (r#""REMOVE","id":1,"node":"5","reason":"","ban":0"#, "node"),
        (r#""REMOVE","id":1,"node":"n5","reason":"","ban":-1"#, "ban"),
        (r#""CLOSE","id":1"#, "closed"),
    ] {
        check(text, field);
    }
    for node in ["12", r#""12""#, r#""n""#, r#""n-1""#, "null"] {
        check(&format!(r#""PRESENCE","node":{node}"#), "node");
    }
    let texts = ["a1 n12 all 5", "g n12 all 5 1", "a1 12 all 5 1", "a1 n12 any 5 1"];
    let texts = texts.into_iter().chain(["a1 n12 all -5 1", "a1 n12 all 5 9007199254740992"]);
    for held in texts.map(|it| format!("[\"{it}\"]")).chain(["7".into(), "[7]".into()]) {
        check(&format!(r#""FAREWELL","held":{held}"#), "held");
    }
}

#[test]
fn the_service_tolerates_unknown_requests_fields_and_capabilities() {
    for text in [r#""SING""#, "7", r#""SIGNAL+node","node":"n1","data":"""#] {
        assert_eq!(request(text), Ok(ClientMessage::Unknown));
    }
    let lost = ClientMessage::Lost { part: Part::Tail, link: 12 };
    assert_eq!(request(r#""LOST","link":1,"loud":{},"link":12.0,"part":"tail""#), Ok(lost));
    let caps = |caps: &str| capability::confirmed(&object(format!(r#"{{"caps":{caps}}}"#)));
    assert_eq!(caps(r#"["teleport","id","probe"]"#).unwrap(), ["probe", "id", "room"]);
    assert_eq!([caps(r#"["teleport"]"#), caps("[]")], [Some(vec![]), Some(vec![])]);
    assert_eq!([caps(r#""probe""#), caps("[1]"), caps("null")], [None, None, None]);
}

#[test]
fn a_client_tolerates_unknown_messages_fields_and_reasons() {
    let check =
        |text: &str, expected| assert_eq!(ServerMessage::decode(&object(line(text))), expected);
    check(r#""SING""#, ServerMessage::Unknown);
    check(r#""PRESENCE","tail":true"#, ServerMessage::Unknown);
    let moved = |within| ServerMessage::Move { servers: vec![], within };
    check(r#""MOVE","within":"soon","servers":7,"new":{"a":[1]}"#, moved(0));
    check(r#""MOVE","within":-1"#, moved(0));
    check(r#""MOVE","within":1e300"#, moved(3600));
    check(r#""ERROR","code":"NEW","retry":false"#, ServerMessage::final_error("NEW", ""));
    assert_eq!(Code::parse("NEW"), None);
    let why = PageRefusal::Unavailable;
    check(r#""MEMBERS","why":"new""#, ServerMessage::MembersRefused { why });
    check(r#""REMOVED","nodes":["x","n1"]"#, ServerMessage::Removed { nodes: vec![MemberId(1)] });
    // A rounded link number would name another link.
    for link in ["-1", "1.5", "9007199254740993"] {
        check(&format!(r#""SUSPECT","part":"head","link":{link}"#), ServerMessage::Unknown);
    }
}

#[test]
fn only_valid_json_with_v_2_selects_protocol_2() {
    let asks = |text: &str| {
        is_asked_for(&Decoder::new(Dialect::Seed).next(&mut text.as_bytes()).unwrap().unwrap())
    };
    assert!(asks(r#"{"msg":"PING","v":2}"#));
    assert!(!asks(r#"{msg:"PING","v":2}"#));
    assert!(!asks(r#"{"msg":"PING","v":"2"}"#));
    assert!(!asks(r#"{"msg":"PING"}"#));
}

#[test]
fn a_request_for_a_page_has_defaults_and_a_bound() {
    let limit = MEMBER_PAGE_MAX;
    let whole =
        PageRequest { from: 0, limit, watch: false, current: false, state: false, closed: false };
    for text in [r#""MEMBERS""#, r#""MEMBERS","limit":1e9"#] {
        assert_eq!(request(text), Ok(ClientMessage::Members(whole)));
    }
}

#[test]
fn the_longest_farewell_fits_into_a_message_and_a_longer_list_is_refused() {
    let (member, max) = (u64::MAX - 1, INTEGER_MAX);
    let longest =
        HeldMessage { log: u64::MAX, sender: member, to: Some(member), count: max, age_ms: max };
    let farewell = |count| ClientMessage::Farewell { held: vec![longest; count] };
    let received = |count| ClientMessage::decode(&object(farewell(count).encode()));
    assert_eq!(received(HELD_MESSAGES_MAX), Ok(farewell(HELD_MESSAGES_MAX)));
    assert!(received(HELD_MESSAGES_MAX + 1).is_err());
}

#[test]
fn a_state_of_any_size_arrives_whole() {
    for size in [0, 1, ROOM_STATE_PART_BYTES, ROOM_STATE_PART_BYTES + 1, ROOM_STATE_BYTES_MAX] {
        let state = Vec::from_iter((0..size).map(|at| (at % 251) as u8));
        let (sent, mut received) = (Ok((9, StateBytes(state.as_slice().into()))), Vec::new());
        for index in 0..state_parts(size) {
            let part = object(state_line(&sent, index));
            let ServerMessage::State { version, data, more } = ServerMessage::decode(&part) else {
                panic!("{part:?}")
            };
            assert_eq!((version, more), (9, index + 1 < state_parts(size)));
            received.extend_from_slice(&data.0);
        }
        assert_eq!(received, state);
    }
}

#[test]
fn answers_to_room_requests_and_long_lists_round_trip() {
    for result in RoomError::OF_SERVICE.map(Err).into_iter().chain([Ok(0), Ok(12)]) {
        let forbidden = result == Err(RoomError::Forbidden);
        let why = result.err().map(|why| if forbidden { RoomError::NotHost } else { why });
        let done = ServerMessage::Done { id: 4, version: result.unwrap_or(0), why, forbidden };
        assert_eq!(ServerMessage::decode(&object(done_line(4, result))), done);
    }
    let members = Vec::from_iter((0..70).map(MemberId));
    let lines = String::from_utf8(removed_lines(&members)).unwrap();
    let listed = lines.lines().flat_map(|line| {
        let part = object(line);
        let ServerMessage::Removed { nodes } = ServerMessage::decode(&part) else { panic!() };
        nodes
    });
    assert_eq!(Vec::from_iter(listed), members);
}
