//! Both directions of the `members` capability (`proto-docs/protocol/members.md`). Each member is a
//! message of its own, so that a page of any length consists of flat objects of bounded size.

use serde::Serialize;

use super::Object;
use super::v2::{ErrorReply, bad};
use crate::base::limits::MEMBER_PAGE_MAX;
use crate::base::{departure::DepartureReason, keys::MemberKey, room::Grants};

/// A request for one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "msg", rename = "MEMBERS")]
pub struct PageRequest {
    /// The lowest rank that is wanted.
    pub from: u64,
    /// The most members that are wanted; 0 for the host alone.
    pub limit: usize,
    /// Whether the client subscribes to later changes.
    pub watch: bool,
    /// Whether to list each member's current data and its later changes, instead of the data that
    /// the member joined with.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub current: bool,
    /// Whether to send the room's state before the end of the page.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub state: bool,
}

/// Why the service refuses to send a page. A refusal also ends a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageRefusal {
    /// The subscriber has missed departures.
    Lagged,
    /// The session represents no client.
    NotJoined,
    /// The operator has switched the list off.
    Off,
    /// The instance has no leader, so its list may be stale.
    Unavailable,
}

/// The message that ends a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageEnd {
    /// The `from` of the next page.
    pub next: u64,
    pub has_more: bool,
    /// The host's number and its epoch, unless the chain has no member.
    pub host: Option<(u64, u64)>,
}

/// A message of the service. A `node` is the number in an id such as `n17`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListMessage<'a> {
    Member {
        node: u64,
        rank: u64,
        name: &'a str,
        data: &'a str,
        key: Option<MemberKey>,
        user: Option<&'a str>,
        grants: Grants,
        is_away: bool,
    },
    Left {
        node: u64,
        rank: u64,
        why: Option<DepartureReason>,
    },
    End(PageEnd),
    Refused(PageRefusal),
}

impl PageRefusal {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lagged => "lagged",
            Self::NotJoined => "not_joined",
            Self::Off => "off",
            Self::Unavailable => "unavailable",
        }
    }

    /// Parses a reason. An unknown reason, from a newer service, is treated as temporary.
    fn parse(why: &str) -> Self {
        let known = [Self::Lagged, Self::NotJoined, Self::Off];
        known.into_iter().find(|it| it.as_str() == why).unwrap_or(Self::Unavailable)
    }
}

impl PageRequest {
    /// Returns the request as one line, newline included.
    pub fn encode(&self) -> String {
        to_line(self)
    }

    pub(super) fn parse(object: &Object) -> Result<Self, ErrorReply> {
        let integer = |field: &'static str, default| match object.get(field) {
            Some(_) => {
                object.integer(field).ok_or_else(|| bad(field, "must be a whole number from 0 on"))
            }
            None => Ok(default),
        };
        let switch = |field: &'static str| match object.get(field) {
            Some(_) => object.truth(field).ok_or_else(|| bad(field, "must be a boolean")),
            None => Ok(false),
        };
        let (watch, current, state) = (switch("watch")?, switch("current")?, switch("state")?);
        let limit = usize::try_from(integer("limit", u64::MAX)?).unwrap_or(usize::MAX);
        Ok(Self {
            from: integer("from", 0)?,
            limit: limit.min(MEMBER_PAGE_MAX),
            watch,
            current,
            state,
        })
    }
}

impl<'a> ListMessage<'a> {
    /// Decodes a message. Returns `None` if it has another type or lacks a field.
    pub fn parse(object: &'a Object) -> Option<Self> {
        let node = |key| object.text(key)?.strip_prefix('n')?.parse::<u64>().ok();
        Some(match (object.text("msg")?, object.text("why")) {
            ("MEMBER", _) => {
                let [name, data] = ["name", "data"].map(|key| object.text(key).unwrap_or_default());
                let key = object.text("signing").and_then(|key| key.parse().ok());
                Self::Member {
                    node: node("node")?,
                    rank: object.integer("rank")?,
                    name,
                    data,
                    key,
                    user: object.text("user"),
                    grants: Grants {
                        moderate: object.truth("moderate"),
                        exclusive: object.truth("exclusive") == Some(true),
                        write: object.truth("write") == Some(true),
                    },
                    is_away: object.truth("away") == Some(true),
                }
            }
            ("LEFT", why) => {
                let why = why.and_then(DepartureReason::parse);
                Self::Left { node: node("node")?, rank: object.integer("rank")?, why }
            }
            ("MEMBERS", Some(why)) => Self::Refused(PageRefusal::parse(why)),
            ("MEMBERS", None) => Self::End(PageEnd {
                next: object.integer("next")?,
                has_more: object.truth("more")?,
                host: node("host").zip(object.integer("epoch")),
            }),
            _ => return None,
        })
    }

    /// Returns the message as one line, newline included.
    pub fn encode(self) -> Vec<u8> {
        #[derive(Serialize)]
        #[serde(tag = "msg", rename_all = "UPPERCASE")]
        enum Fields<'a> {
            Member {
                node: String,
                rank: u64,
                #[serde(skip_serializing_if = "str::is_empty")]
                name: &'a str,
                #[serde(skip_serializing_if = "str::is_empty")]
                data: &'a str,
                #[serde(skip_serializing_if = "Option::is_none")]
                signing: Option<String>,
                #[serde(skip_serializing_if = "Option::is_none")]
                user: Option<&'a str>,
                #[serde(skip_serializing_if = "Option::is_none")]
                moderate: Option<bool>,
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                exclusive: bool,
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                write: bool,
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                away: bool,
            },
            Left {
                node: String,
                rank: u64,
                #[serde(skip_serializing_if = "Option::is_none")]
                why: Option<&'a str>,
            },
            Members {
                next: u64,
                more: bool,
                #[serde(skip_serializing_if = "Option::is_none")]
                host: Option<String>,
                #[serde(skip_serializing_if = "Option::is_none")]
                epoch: Option<u64>,
            },
            #[serde(rename = "MEMBERS")]
            Refused { why: &'a str },
        }
        let id = |node: u64| format!("n{node}");
        let fields = match self {
            Self::Member { node, rank, name, data, key, user, grants, is_away } => {
                let Grants { moderate, exclusive, write } = grants;
                let signing = key.map(|key| key.to_string());
                Fields::Member {
                    node: id(node),
                    rank,
                    name,
                    data,
                    signing,
                    user,
                    moderate,
                    exclusive,
                    write,
                    away: is_away,
                }
            }
            Self::Left { node, rank, why } => {
                Fields::Left { node: id(node), rank, why: why.map(DepartureReason::as_str) }
            }
            Self::End(PageEnd { next, has_more, host }) => {
                let (host, epoch) = host.unzip();
                Fields::Members { next, more: has_more, host: host.map(id), epoch }
            }
            Self::Refused(why) => Fields::Refused { why: why.as_str() },
        };
        to_line(&fields).into_bytes()
    }
}

#[cfg(any(test, feature = "test-util"))]
thread_local! {
    /// The number of messages that this thread has encoded, for tests of the encoding cost.
    pub static LINES_ENCODED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

pub(super) fn to_line(message: &impl Serialize) -> String {
    #[cfg(any(test, feature = "test-util"))]
    LINES_ENCODED.set(LINES_ENCODED.get() + 1);
    serde_json::to_string(message).expect("strings and numbers encode") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(text: &str) -> Result<PageRequest, Option<&'static str>> {
        PageRequest::parse(&serde_json::from_str(text).unwrap()).map_err(|error| error.field)
    }

    #[test]
    fn a_request_has_defaults_and_a_bound_and_names_an_invalid_field() {
        let whole = PageRequest {
            from: 0,
            limit: MEMBER_PAGE_MAX,
            watch: false,
            current: false,
            state: false,
        };
        assert_eq!([request("{}"), request(r#"{"limit":1e9}"#)], [Ok(whole); 2]);
        let given = PageRequest { from: 7, limit: 0, watch: true, ..whole };
        assert_eq!(given.encode(), "{\"msg\":\"MEMBERS\",\"from\":7,\"limit\":0,\"watch\":true}\n");
        assert_eq!(request(&given.encode()), Ok(given));
        for (field, value) in [("from", "-1"), ("from", "\"n7\""), ("limit", "0.5"), ("watch", "1")]
        {
            assert_eq!(request(&format!(r#"{{"{field}":{value}}}"#)), Err(Some(field)));
        }
    }

    #[test]
    fn messages_round_trip() {
        for message in [
            ListMessage::Member {
                node: 3,
                rank: 9,
                name: "ada",
                data: "}\n\u{1}é",
                key: Some(MemberKey([7; 32])),
                user: Some("ada@example"),
                grants: Grants::new(Some(false), true),
                is_away: true,
            },
            ListMessage::Member {
                node: 3,
                rank: 3,
                name: "",
                data: "",
                key: None,
                user: None,
                grants: Grants::default(),
                is_away: false,
            },
            ListMessage::Left { node: 3, rank: 9, why: None },
            ListMessage::Left { node: 3, rank: 9, why: Some(DepartureReason::Restarted) },
            ListMessage::End(PageEnd { next: 10, has_more: true, host: Some((3, 9)) }),
            ListMessage::End(PageEnd { next: 0, has_more: false, host: None }),
            ListMessage::Refused(PageRefusal::Off),
            ListMessage::Refused(PageRefusal::Unavailable),
        ] {
            let object = serde_json::from_slice(&message.encode()).unwrap();
            assert_eq!(ListMessage::parse(&object), Some(message));
        }
    }
}
