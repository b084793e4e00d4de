//! The capabilities of protocol 2, and the requests and messages beyond those of [`super::v2`].

use std::net::IpAddr;

use serde::Serialize;

use super::{
    AddressPolicy, Object, Value,
    farewell::parse_farewell,
    identity::{Identify, MemberRequest},
    members::PageRequest,
    presence::PresenceRequest,
    room::{RoomRequest, parse_access},
    v2::{
        ACCESS_CAPABILITY, ClientMessage, Code, Connect, ErrorReply, ICE_CAPABILITY,
        IDENTITY_CAPABILITY, MEMBERS_CAPABILITY, PRESENCE_CAPABILITY, PROBE_CAPABILITY,
        ROOM_CAPABILITY, Secret, ServerMessage, bad, client::strings, link_end, signal_data,
    },
};
use crate::base::{farewell::HeldMessage, ids::Part, vicinity::Vicinity};

/// Asks a client to show that it is running.
pub const PROBE: &[u8] = b"{\"msg\":\"PROBE\"}\n";

/// Tells a client that its WELCOME is delayed, and that the instance is making progress.
pub const WAIT: &[u8] = b"{\"msg\":\"WAIT\"}\n";

/// The error code for the clients of a chain that an operator has dropped.
pub const CHAIN_DROPPED: &str = "CHAIN_DROPPED";

/// Any request of protocol 2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2Request {
    /// A request that needs no capability. Never a CONNECT.
    Basic(ClientMessage),
    /// A CONNECT, with its capabilities, and the sides whose links need a relay at once.
    Connect(Box<Connect>, Capabilities, Vec<Part>),
    /// Forward `data` to the partner of a link.
    Signal { part: Part, link: u64, data: String },
    /// Record whether a link is direct or relayed.
    Path { part: Part, link: u64, is_relayed: bool },
    /// Issue relay credentials. If `is_shared`, both ends of the link get the same grant.
    Relay { part: Part, link: u64, is_shared: bool },
    /// Send a page of the member list.
    Members(PageRequest),
    /// Say who else is present.
    Presence(PresenceRequest),
    /// Complete the preceding CONNECT with these keys.
    Identify(Box<Identify>),
    /// A request about other members.
    Member(MemberRequest),
    /// Complete the preceding CONNECT with this access token.
    Access(Secret),
    /// Change the room, or the sender's data.
    Room(RoomRequest),
    /// Remember these messages for the other clients, because the sender is ending.
    Farewell(Vec<HeldMessage>),
}

impl V2Request {
    /// Parses a request from a client at `source`.
    pub fn parse(
        object: &Object,
        policy: AddressPolicy,
        source: IpAddr,
    ) -> Result<Self, ErrorReply> {
        if let Some(request) = MemberRequest::parse(object)? {
            return Ok(Self::Member(request));
        }
        if let Some(request) = RoomRequest::parse(object)? {
            return Ok(Self::Room(request));
        }
        Ok(match object.text("msg") {
            Some("CONNECT") => {
                // Checked first, because earlier nodes retry after some other errors.
                let caps = Capabilities::announced_in(object).filter(|it| it.ice && it.identity);
                let caps = caps.ok_or_else(too_old)?;
                let connect = Box::new(Connect::parse(object, policy, source)?);
                let is_named =
                    |part: &Part| strings(object, "relay").iter().any(|it| it == part.as_str());
                Self::Connect(
                    connect,
                    caps,
                    [Part::Tail, Part::Head].into_iter().filter(is_named).collect(),
                )
            }
            Some("IDENTIFY") => Self::Identify(Box::new(Identify::parse(object)?)),
            Some("ACCESS") => Self::Access(parse_access(object)?),
            Some("SIGNAL") => {
                let (part, link) = link_end(object)?;
                Self::Signal { part, link, data: signal_data(object)? }
            }
            Some("PATH") => {
                let (part, link) = link_end(object)?;
                let is_relayed = object.truth("relayed");
                let is_relayed = is_relayed.ok_or_else(|| bad("relayed", "must be a boolean"))?;
                Self::Path { part, link, is_relayed }
            }
            Some("RELAY") => {
                let (part, link) = link_end(object)?;
                Self::Relay { part, link, is_shared: object.truth("shared") == Some(true) }
            }
            Some("MEMBERS") => Self::Members(PageRequest::parse(object)?),
            Some("FAREWELL") => Self::Farewell(parse_farewell(object)?),
            Some("PRESENCE") => Self::Presence(PresenceRequest::parse(object)?),
            Some(_) | None => Self::Basic(ClientMessage::parse(object, policy, source)?),
        })
    }
}

fn too_old() -> ErrorReply {
    let text = "this client is too old for the service, which needs the capabilities ice and id; \
                upgrade its EMNetChain library or program";
    ErrorReply { code: Code::IdentityRequired, field: None, text: text.to_owned() }
}

/// The capabilities that a client announces in `caps` and that this version knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    pub probe: bool,
    pub ice: bool,
    pub members: bool,
    pub identity: bool,
    pub access: bool,
}

impl Capabilities {
    /// Reads the capabilities in a message. Returns `None` if `caps` is missing or is not a list of
    /// strings.
    pub fn announced_in(message: &Object) -> Option<Self> {
        let Some(Value::Texts(names)) = message.get("caps") else { return None };
        let has = |capability: &str| names.iter().any(|name| name == capability);
        Some(Self {
            probe: has(PROBE_CAPABILITY),
            ice: has(ICE_CAPABILITY),
            members: has(MEMBERS_CAPABILITY),
            identity: has(IDENTITY_CAPABILITY),
            access: has(ACCESS_CAPABILITY),
        })
    }

    /// Encodes a HELLO that confirms these capabilities.
    pub fn confirm_in(self, hello: &ServerMessage<'_>) -> Vec<u8> {
        #[derive(Serialize)]
        struct Hello<'a> {
            #[serde(flatten)]
            hello: &'a ServerMessage<'a>,
            caps: Vec<&'a str>,
            /// Promises that the service recognises every retry of a room request.
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            receipts: bool,
        }
        let caps = [
            self.probe.then_some(PROBE_CAPABILITY),
            self.ice.then_some(ICE_CAPABILITY),
            self.members.then_some(MEMBERS_CAPABILITY),
            self.members.then_some(PRESENCE_CAPABILITY),
            self.identity.then_some(IDENTITY_CAPABILITY),
            self.identity.then_some(ROOM_CAPABILITY),
            self.access.then_some(ACCESS_CAPABILITY),
        ];
        line(&Hello { hello, caps: caps.into_iter().flatten().collect(), receipts: self.identity })
    }
}

/// Encodes a SIGNAL for its recipient.
pub fn signal(part: Part, link: u64, data: &str, vicinity: Vicinity) -> Vec<u8> {
    #[derive(Serialize)]
    struct Forwarded<'a> {
        msg: &'a str,
        part: &'a str,
        link: u64,
        data: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        near: Option<&'a str>,
    }
    line(&Forwarded { msg: "SIGNAL", part: part.as_str(), link, data, near: vicinity.as_str() })
}

/// Encodes an ERROR after which the same request will fail again.
pub fn final_error(code: &str, text: &str) -> Vec<u8> {
    #[derive(Serialize)]
    struct Error<'a> {
        msg: &'a str,
        code: &'a str,
        retry: bool,
        text: &'a str,
    }
    line(&Error { msg: "ERROR", code, retry: false, text })
}

pub(super) fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("strings and numbers encode");
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::SIGNAL_BYTES_MAX;

    fn parse(fields: &str) -> Result<V2Request, ErrorReply> {
        let object = serde_json::from_str(&format!("{{{fields}}}")).unwrap();
        V2Request::parse(&object, AddressPolicy::Auto, [203, 0, 113, 5].into())
    }

    #[test]
    fn an_invalid_field_of_a_signal_or_path_is_named() {
        let signal = |data: &str| format!(r#""msg":"SIGNAL","part":"tail","link":1,"data":{data}"#);
        let filled = |length| signal(&format!(r#""{}""#, "\\n".repeat(length)));
        assert!(parse(&filled(SIGNAL_BYTES_MAX)).is_ok());
        for (fields, field) in [
            (filled(SIGNAL_BYTES_MAX + 1), "data"),
            (signal("7"), "data"),
            (signal(r#""\u0001""#), "data"),
            (r#""msg":"SIGNAL","part":"side","link":1,"data":"""#.to_owned(), "part"),
            (r#""msg":"PATH","part":"head","relayed":true"#.to_owned(), "link"),
            (r#""msg":"PATH","part":"head","link":1,"relayed":"yes""#.to_owned(), "relayed"),
        ] {
            assert_eq!(parse(&fields).unwrap_err().field, Some(field), "{fields}");
        }
    }

    #[test]
    fn unknown_capabilities_and_other_types_are_ignored() {
        let read = |caps: &str| {
            let connect = serde_json::from_str(&format!(r#"{{"caps":{caps}}}"#)).unwrap();
            Capabilities::announced_in(&connect).map(|it| it.probe)
        };
        assert_eq!(read(r#"["teleport","probe"]"#), Some(true));
        assert_eq!([read(r#"["teleport"]"#), read("[]")], [Some(false); 2]);
        assert_eq!([read(r#""probe""#), read("[1]"), read("null")], [None; 3]);
    }
}
