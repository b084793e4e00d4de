//! Additions to protocol 2: optional capabilities, and the messages that came with them. They live
//! beside [`super::v2`], whose public enums cannot grow without breaking programs that match them.

use std::net::IpAddr;

use serde::Serialize;

use super::{
    AddressPolicy, Object, Value,
    identity::{Identify, MemberRequest},
    members::PageRequest,
    presence::PresenceRequest,
    room::{RoomRequest, parse_access},
    v2::{
        ACCESS_CAPABILITY, ClientMessage, Connect, ErrorReply, ICE_CAPABILITY, IDENTITY_CAPABILITY,
        MEMBERS_CAPABILITY, PRESENCE_CAPABILITY, PROBE_CAPABILITY, ROOM_CAPABILITY, Secret,
        ServerMessage, bad, client::strings, link_end, signal_data,
    },
};
use crate::base::{ids::Part, vicinity::Vicinity};

/// Asks a client to show that it is running.
pub const PROBE: &[u8] = b"{\"msg\":\"PROBE\"}\n";

/// Tells a client that its WELCOME is delayed, and that the instance is making progress.
pub const WAIT: &[u8] = b"{\"msg\":\"WAIT\"}\n";

/// The error code for the clients of a chain that an operator has dropped.
pub const CHAIN_DROPPED: &str = "CHAIN_DROPPED";

/// The error code for a client without `ice` in a chain that requires encryption.
pub const ENCRYPTION_REQUIRED: &str = "ENCRYPTION_REQUIRED";

/// The error code for a client without keys in a strict chain.
pub const IDENTITY_REQUIRED: &str = "IDENTITY_REQUIRED";

/// Any request of protocol 2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2Request {
    /// A request that needs no capability. Never a CONNECT.
    Basic(ClientMessage),
    /// A CONNECT, with the capabilities that are in effect for it, and the sides whose links need a
    /// relay at once.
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
}

impl V2Request {
    /// Parses a request from a client at `source`. Unless HELLO has `confirmed` the capabilities
    /// `ice` and `id`, they and their messages are treated as unknown, as an older service would
    /// treat them.
    pub fn parse(
        object: &Object,
        policy: AddressPolicy,
        source: IpAddr,
        confirmed: Capabilities,
    ) -> Result<Self, ErrorReply> {
        if confirmed.identity
            && let Some(request) = MemberRequest::parse(object)?
        {
            return Ok(Self::Member(request));
        }
        if let Some(request) = RoomRequest::parse(object)? {
            return Ok(Self::Room(request));
        }
        Ok(match object.text("msg") {
            Some("CONNECT") => {
                let mut caps = Capabilities::announced_in(object).unwrap_or_default();
                caps.ice &= confirmed.ice;
                caps.identity &= confirmed.identity && caps.ice;
                let connect = Box::new(Connect::parse(object, policy, source, caps.ice)?);
                let is_named =
                    |part: &Part| strings(object, "relay").iter().any(|it| it == part.as_str());
                Self::Connect(
                    connect,
                    caps,
                    [Part::Tail, Part::Head].into_iter().filter(is_named).collect(),
                )
            }
            Some("IDENTIFY") if confirmed.identity => {
                Self::Identify(Box::new(Identify::parse(object)?))
            }
            Some("ACCESS") => Self::Access(parse_access(object)?),
            Some("SIGNAL") if confirmed.ice => {
                let (part, link) = link_end(object)?;
                Self::Signal { part, link, data: signal_data(object)? }
            }
            Some("PATH") if confirmed.ice => {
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
            Some("PRESENCE") => Self::Presence(PresenceRequest::parse(object)?),
            Some(_) | None => Self::Basic(ClientMessage::parse(object, policy, source)?),
        })
    }
}

/// The capabilities that a client announces in `caps` and that this version knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    pub probe: bool,
    pub ice: bool,
    pub members: bool,
    pub presence: bool,
    pub identity: bool,
    pub room: bool,
    pub access: bool,
    /// Whether the service recognises every retry of a room request. Clients do not announce this.
    pub receipts: bool,
}

impl Capabilities {
    /// Reads the capabilities in a message. Returns `None` if `caps` is missing or is not a list of
    /// strings. That is no error, because earlier versions ignored the field whatever its type.
    pub fn announced_in(message: &Object) -> Option<Self> {
        let Some(Value::Texts(names)) = message.get("caps") else { return None };
        let has = |capability: &str| names.iter().any(|name| name == capability);
        Some(Self {
            probe: has(PROBE_CAPABILITY),
            ice: has(ICE_CAPABILITY),
            members: has(MEMBERS_CAPABILITY),
            presence: has(PRESENCE_CAPABILITY) || has(MEMBERS_CAPABILITY),
            identity: has(IDENTITY_CAPABILITY),
            room: has(ROOM_CAPABILITY) || has(IDENTITY_CAPABILITY),
            access: has(ACCESS_CAPABILITY),
            receipts: false,
        })
    }

    /// Encodes a HELLO that confirms these capabilities.
    pub fn confirm_in(self, hello: &ServerMessage<'_>) -> Vec<u8> {
        #[derive(Serialize)]
        struct Hello<'a> {
            #[serde(flatten)]
            hello: &'a ServerMessage<'a>,
            caps: Vec<&'a str>,
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            receipts: bool,
        }
        let caps = [
            self.probe.then_some(PROBE_CAPABILITY),
            self.ice.then_some(ICE_CAPABILITY),
            self.members.then_some(MEMBERS_CAPABILITY),
            self.presence.then_some(PRESENCE_CAPABILITY),
            self.identity.then_some(IDENTITY_CAPABILITY),
            self.room.then_some(ROOM_CAPABILITY),
            self.access.then_some(ACCESS_CAPABILITY),
        ];
        line(&Hello { hello, caps: caps.into_iter().flatten().collect(), receipts: self.receipts })
    }
}

/// Encodes an introduction of two clients that both have the `ice` capability.
pub fn ice_introduction(connect: &ServerMessage<'_>) -> Vec<u8> {
    #[derive(Serialize)]
    struct Introduction<'a> {
        #[serde(flatten)]
        connect: &'a ServerMessage<'a>,
        ice: bool,
    }
    line(&Introduction { connect, ice: true })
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

/// Encodes the final ERROR for a client without `ice` whose chain requires encryption.
pub fn encryption_required() -> Vec<u8> {
    let text = "this chain requires encrypted links; use a client with the ice capability";
    final_error(ENCRYPTION_REQUIRED, text)
}

/// Encodes the final ERROR for a client without keys whose chain is strict.
pub fn identity_required() -> Vec<u8> {
    let text = "this chain is strict, and admits only clients that sign and seal their messages; \
                use the Rust library or the native Python package, version 0.4 or later";
    final_error(IDENTITY_REQUIRED, text)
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

    fn parse(fields: &str, is_ice_confirmed: bool) -> Result<V2Request, ErrorReply> {
        let object = serde_json::from_str(&format!("{{{fields}}}")).unwrap();
        let confirmed = Capabilities { ice: is_ice_confirmed, ..Capabilities::default() };
        V2Request::parse(&object, AddressPolicy::Auto, [203, 0, 113, 5].into(), confirmed)
    }

    #[test]
    fn only_a_confirmed_ice_client_gets_a_placeholder() {
        let head = |head: &str, caps: &str, is_confirmed| {
            let fields = format!(
                r#""msg":"CONNECT","head":"{head}","tail":"203.0.113.5:2","seq":1,
                "secret":"0123456789-_abcdefghij","caps":["{caps}"]"#
            );
            match parse(&fields, is_confirmed) {
                Ok(V2Request::Connect(connect, ..)) => connect.head.0.to_string(),
                other => format!("{:?}", other.unwrap_err().code),
            }
        };
        for refused in ["10.0.0.1:1", "198.51.100.1:1", "0.0.0.0:0", "[100::7]:2"] {
            assert_eq!(head(refused, "ice", true), "[100::]:2", "{refused}");
            assert_eq!(head(refused, "ice", false), "BadAddress");
            assert_eq!(head(refused, "probe", true), "BadAddress");
        }
        assert_eq!(head("203.0.113.5:1", "ice", true), "203.0.113.5:1");
        assert_eq!(["here", "203.0.113.5:2"].map(|it| head(it, "ice", true)), ["BadAddress"; 2]);
    }

    #[test]
    fn an_invalid_field_of_a_signal_or_path_is_named() {
        let signal = |data: &str| format!(r#""msg":"SIGNAL","part":"tail","link":1,"data":{data}"#);
        let filled = |length| signal(&format!(r#""{}""#, "\\n".repeat(length)));
        assert!(parse(&filled(SIGNAL_BYTES_MAX), true).is_ok());
        for (fields, field) in [
            (filled(SIGNAL_BYTES_MAX + 1), "data"),
            (signal("7"), "data"),
            (signal(r#""\u0001""#), "data"),
            (r#""msg":"SIGNAL","part":"side","link":1,"data":"""#.to_owned(), "part"),
            (r#""msg":"PATH","part":"head","relayed":true"#.to_owned(), "link"),
            (r#""msg":"PATH","part":"head","link":1,"relayed":"yes""#.to_owned(), "relayed"),
        ] {
            assert_eq!(parse(&fields, true).unwrap_err().field, Some(field), "{fields}");
            assert_eq!(parse(&fields, false), Ok(V2Request::Basic(ClientMessage::Unknown)));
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
