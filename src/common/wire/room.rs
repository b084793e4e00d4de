//! Both directions of access tokens and of the `room` capability
//! (`proto-docs/protocol/rooms.md`).

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Serialize;

use super::v2::{ErrorReply, Secret, bad};
use super::{
    Object,
    members::to_line,
    v2::client::{Credentials, strings},
};
use crate::base::room::{Expulsion, StateBytes};
use crate::base::{
    ids::MemberId,
    limits::ROOM_STATE_PART_BYTES,
    room::{MemberAction, RoomError},
};

/// The error code for an access token that is missing or invalid.
pub const BAD_ACCESS_TOKEN: &str = "BAD_ACCESS_TOKEN";

/// The error code for an access token that has expired.
pub const TOKEN_EXPIRED: &str = "TOKEN_EXPIRED";

/// The error code for a member that was removed, and for its user and secret during the ban.
pub const REMOVED: &str = "REMOVED";

/// The error code for a node that a newer node of the same user has replaced.
pub const REPLACED: &str = "REPLACED";

/// The error code for a newcomer to a closed room.
pub const ROOM_CLOSED: &str = "ROOM_CLOSED";

/// The error code for a newcomer to a room whose seats are all taken.
pub const ROOM_FULL: &str = "ROOM_FULL";

/// The union of the fields of this module's messages.
#[derive(Default, Serialize)]
struct RoomFields<'a> {
    msg: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ban: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    closed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    forbidden: bool,
}

fn named(msg: &str) -> RoomFields<'_> {
    RoomFields { msg, ..RoomFields::default() }
}

/// Returns the number of messages that carry this many bytes of state.
pub fn state_parts(bytes: usize) -> usize {
    bytes.div_ceil(ROOM_STATE_PART_BYTES).max(1)
}

/// Encodes one of the messages that carry a state.
fn state_part(fields: RoomFields<'_>, state: &[u8], index: usize) -> String {
    let part = state.chunks(ROOM_STATE_PART_BYTES).nth(index).unwrap_or_default();
    let (data, more) = (BASE64_STANDARD.encode(part), index + 1 < state_parts(state.len()));
    to_line(&RoomFields { data: Some(&data), more, ..fields })
}

fn part_in(object: &Object) -> Option<Vec<u8>> {
    let part = BASE64_STANDARD.decode(object.text("data")?).ok()?;
    (part.len() <= ROOM_STATE_PART_BYTES).then_some(part)
}

impl Credentials {
    /// Returns ACCESS as one line, newline included; nothing without an access token.
    pub fn access(&self) -> String {
        let token = Some(self.access_token.as_str()).filter(|token| !token.is_empty());
        token.map(|_| to_line(&RoomFields { token, ..named("ACCESS") })).unwrap_or_default()
    }
}

pub(super) fn parse_access(object: &Object) -> Result<Secret, ErrorReply> {
    let token = object.text("token").ok_or_else(|| bad("token", "must be a string"))?;
    Ok(Secret(token.to_owned()))
}

/// Returns the lines of a request.
pub fn request_lines(id: u64, action: &MemberAction) -> Vec<String> {
    let request = |msg| RoomFields { id: Some(id), ..named(msg) };
    let fields = match action {
        MemberAction::SetData(data) => RoomFields { data: Some(data), ..request("SET_DATA") },
        MemberAction::SetState { epoch, version, data } => {
            let (epoch, version) = (Some(*epoch), Some(*version));
            let part =
                |at| state_part(RoomFields { epoch, version, ..request("SET_STATE") }, &data.0, at);
            return (0..state_parts(data.0.len())).map(part).collect();
        }
        MemberAction::Remove(order) => RoomFields {
            node: Some(MemberId(order.member).to_string()),
            reason: Some(&order.reason),
            ban: Some(order.ban_ms.div_ceil(1000)),
            ..request("REMOVE")
        },
        MemberAction::SetClosed(closed) => RoomFields { closed: Some(*closed), ..request("CLOSE") },
    };
    vec![to_line(&fields)]
}

/// A message of a room request. Only SET_STATE spans several messages, each with the next part of
/// the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoomRequest {
    pub id: u64,
    pub action: MemberAction,
    pub has_more: bool,
}

impl RoomRequest {
    /// Parses SET_DATA, SET_STATE, REMOVE or CLOSE. Returns `None` for other messages.
    pub(super) fn parse(object: &Object) -> Result<Option<Self>, ErrorReply> {
        let number =
            |field| object.integer(field).ok_or_else(|| bad(field, "must be a whole number"));
        let text = |field| object.text(field).ok_or_else(|| bad(field, "must be a string"));
        let mut has_more = false;
        let action = match object.text("msg") {
            Some("SET_DATA") => MemberAction::SetData(text("data")?.to_owned()),
            Some("SET_STATE") => {
                let why = format!("must be base64 of {ROOM_STATE_PART_BYTES} bytes at most");
                let data = StateBytes(part_in(object).ok_or_else(|| bad("data", &why))?.into());
                has_more = object.truth("more") == Some(true);
                MemberAction::SetState {
                    epoch: number("epoch")?,
                    version: number("version")?,
                    data,
                }
            }
            Some("REMOVE") => {
                let node = text("node")?.parse::<MemberId>();
                let node = node.map_err(|_| bad("node", "must be an id such as \"n17\""))?;
                let ban_ms = number("ban")?.saturating_mul(1000);
                MemberAction::Remove(Expulsion::new(node.0, text("reason")?.to_owned(), ban_ms))
            }
            Some("CLOSE") => MemberAction::SetClosed(
                object.truth("closed").ok_or_else(|| bad("closed", "must be a boolean"))?,
            ),
            Some(_) | None => return Ok(None),
        };
        Ok(Some(Self { id: number("id")?, action, has_more }))
    }
}

/// A message of the service about the room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoomUpdate {
    /// The answer to a request. On success it holds the state's new version for SET_STATE, or else
    /// 0.
    Done {
        id: u64,
        result: Result<u64, RoomError>,
    },
    Removed(Vec<MemberId>),
    /// The next part of the state, or the reason that the state is unavailable.
    State(Result<StatePart, RoomError>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatePart {
    pub version: u64,
    pub bytes: Vec<u8>,
    pub has_more: bool,
}

impl RoomUpdate {
    /// Decodes a message. Returns `None` if it has another type or lacks a field.
    pub fn parse(object: &Object) -> Option<Self> {
        let (why, version) = (object.text("why").map(RoomError::parse), object.integer("version"));
        Some(match (object.text("msg")?, why) {
            ("DONE", why) => {
                let is_forbidden = object.truth("forbidden") == Some(true);
                let why = is_forbidden.then_some(RoomError::Forbidden).or(why);
                let result = why.map_or(Ok(version.unwrap_or_default()), Err);
                Self::Done { id: object.integer("id")?, result }
            }
            ("REMOVED", _) => {
                let nodes = strings(object, "nodes").iter();
                Self::Removed(nodes.filter_map(|node| node.parse().ok()).collect())
            }
            ("STATE", Some(why)) => Self::State(Err(why)),
            ("STATE", None) => {
                let has_more = object.truth("more") == Some(true);
                Self::State(Ok(StatePart { version: version?, bytes: part_in(object)?, has_more }))
            }
            _ => return None,
        })
    }
}

pub fn done_line(id: u64, result: Result<u64, RoomError>) -> Vec<u8> {
    // On the wire, `Forbidden` is `not_host` with a flag.
    let forbidden = result == Err(RoomError::Forbidden);
    let result = if forbidden { Err(RoomError::NotHost) } else { result };
    let (version, why) = (result.ok().filter(|it| *it > 0), result.err().map(RoomError::as_str));
    to_line(&RoomFields { id: Some(id), version, why, forbidden, ..named("DONE") }).into()
}

/// Encodes the ids in as many REMOVED messages as they need.
pub fn removed_lines(members: &[MemberId]) -> Vec<u8> {
    let line = |part: &[MemberId]| {
        let nodes = part.iter().map(MemberId::to_string).collect();
        to_line(&RoomFields { nodes, ..named("REMOVED") })
    };
    members.chunks(super::object::TEXTS_MAX).map(line).collect::<String>().into()
}

/// Encodes one of the [`state_parts`] of a state with its version, or the refusal.
pub fn state_line(state: &Result<(u64, StateBytes), RoomError>, index: usize) -> Vec<u8> {
    match state {
        Ok((version, data)) => {
            state_part(RoomFields { version: Some(*version), ..named("STATE") }, &data.0, index)
        }
        Err(why) => to_line(&RoomFields { why: Some(why.as_str()), ..named("STATE") }),
    }
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::{MESSAGE_BYTES_MAX, ROOM_STATE_BYTES_MAX};

    fn object(line: impl AsRef<[u8]>) -> Object {
        assert!(line.as_ref().len() <= MESSAGE_BYTES_MAX);
        serde_json::from_slice(line.as_ref()).unwrap()
    }

    fn state(data: &[u8]) -> MemberAction {
        MemberAction::SetState { epoch: 3, version: 9, data: StateBytes(data.into()) }
    }

    #[test]
    fn requests_have_their_specified_bytes() {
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
            let line = format!("{{\"msg\":{text}}}\n");
            assert_eq!(request_lines(7, &action), [line.as_str()]);
            let parsed = RoomRequest::parse(&object(line));
            assert_eq!(parsed, Ok(Some(RoomRequest { id: 7, action, has_more: false })));
        }
    }

    #[test]
    fn an_invalid_field_is_named() {
        for (text, field) in [
            (r#""SET_DATA","data":"x""#, "id"),
            (r#""SET_DATA","id":1,"data":5"#, "data"),
            (r#""SET_STATE","id":1,"epoch":1,"version":0,"data":"?""#, "data"),
            (r#""SET_STATE","id":1,"version":0,"data":"""#, "epoch"),
            (r#""REMOVE","id":1,"node":"5","reason":"","ban":0"#, "node"),
            (r#""REMOVE","id":1,"node":"n5","reason":"","ban":-1"#, "ban"),
            (r#""CLOSE","id":1"#, "closed"),
        ] {
            let error = RoomRequest::parse(&object(format!("{{\"msg\":{text}}}"))).unwrap_err();
            assert_eq!(error.field, Some(field), "{text}");
        }
    }

    #[test]
    fn a_state_of_any_size_arrives_whole() {
        for size in [0, 1, ROOM_STATE_PART_BYTES, ROOM_STATE_PART_BYTES + 1, ROOM_STATE_BYTES_MAX] {
            let data = Vec::from_iter((0..size).map(|at| (at % 251) as u8));
            let (sent, mut received) = (Ok((9, StateBytes(data.as_slice().into()))), Vec::new());
            for index in 0..state_parts(size) {
                let update = RoomUpdate::parse(&object(state_line(&sent, index)));
                let Some(RoomUpdate::State(Ok(part))) = update else { panic!("{update:?}") };
                assert_eq!((part.version, part.has_more), (9, index + 1 < state_parts(size)));
                received.extend(part.bytes);
            }
            assert_eq!(received, data);
        }
    }

    #[test]
    fn answers_and_long_lists_round_trip() {
        for result in RoomError::OF_SERVICE.map(Err).into_iter().chain([Ok(0), Ok(12)]) {
            let parsed = RoomUpdate::parse(&object(done_line(4, result)));
            assert_eq!(parsed, Some(RoomUpdate::Done { id: 4, result }));
        }
        let members = Vec::from_iter((0..70).map(MemberId));
        let lines = String::from_utf8(removed_lines(&members)).unwrap();
        let listed = lines.lines().flat_map(|line| match RoomUpdate::parse(&object(line)) {
            Some(RoomUpdate::Removed(members)) => members,
            other => panic!("{other:?}"),
        });
        assert_eq!(Vec::from_iter(listed), members);
    }
}
