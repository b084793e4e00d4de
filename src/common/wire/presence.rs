//! Both directions of the `presence` capability (`proto-docs/protocol/members.md`).

use serde::Serialize;

use super::v2::{ErrorReply, bad};
use super::{Object, members::to_line};
use crate::base::ids::{MemberId, Sides};

/// Asks who else is present in the sender's chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PresenceRequest {
    /// If set, the request also asks whether this node may still receive a message.
    pub node: Option<MemberId>,
}

/// Who else is present in the asker's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PresenceReply {
    /// For each side, whether a present member may be there. If both are false, the asker is alone.
    pub is_present: Sides<bool>,
    /// If the asker is alone: how long ago the last client that may return stopped being a member.
    pub absent_ms: Option<u64>,
    /// The node of the request, and whether it is still a client of the chain, present or absent.
    pub node: Option<(MemberId, bool)>,
}

/// The instance cannot answer at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PresenceRefusal;

#[derive(Default, Serialize)]
#[serde(tag = "msg", rename = "PRESENCE")]
struct PresenceFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    tail: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    head: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    absent: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    returns: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'static str>,
}

impl PresenceRequest {
    /// Returns the request as one line, newline included.
    pub fn encode(self) -> String {
        let node = self.node.map(|node| node.to_string());
        to_line(&PresenceFields { node, ..PresenceFields::default() })
    }

    pub(super) fn parse(object: &Object) -> Result<Self, ErrorReply> {
        let node = || node_in(object).ok_or_else(|| bad("node", "must be an id such as \"n17\""));
        Ok(Self { node: object.get("node").map(|_| node()).transpose()? })
    }
}

impl PresenceReply {
    /// Decodes a message. Returns `None` if it has another type or lacks a field.
    pub fn parse(object: &Object) -> Option<Result<Self, PresenceRefusal>> {
        if object.text("msg")? != "PRESENCE" {
            return None;
        }
        if object.text("why").is_some() {
            return Some(Err(PresenceRefusal));
        }
        Some(Ok(Self {
            is_present: Sides([object.truth("tail")?, object.truth("head")?]),
            absent_ms: object.integer("absent"),
            node: node_in(object).zip(object.truth("returns")),
        }))
    }

    /// Returns a reply or a refusal as one line, newline included.
    pub fn encode(answer: Result<Self, PresenceRefusal>) -> Vec<u8> {
        let fields = match answer {
            Ok(Self { is_present: Sides([tail, head]), absent_ms, node }) => PresenceFields {
                tail: Some(tail),
                head: Some(head),
                absent: absent_ms,
                node: node.map(|(node, _)| node.to_string()),
                returns: node.map(|(_, returns)| returns),
                why: None,
            },
            Err(_) => PresenceFields { why: Some("unavailable"), ..PresenceFields::default() },
        };
        to_line(&fields).into_bytes()
    }
}

fn node_in(object: &Object) -> Option<MemberId> {
    object.text("node")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(text: &str) -> Object {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn requests_have_their_specified_bytes_and_an_invalid_node_is_named() {
        for (node, text) in [
            (None, r#"{"msg":"PRESENCE"}"#),
            (Some(MemberId(12)), r#"{"msg":"PRESENCE","node":"n12"}"#),
        ] {
            assert_eq!(PresenceRequest { node }.encode(), format!("{text}\n"));
            assert_eq!(PresenceRequest::parse(&object(text)), Ok(PresenceRequest { node }));
        }
        for node in ["12", r#""12""#, r#""n""#, r#""n-1""#, "null"] {
            let error = PresenceRequest::parse(&object(&format!(r#"{{"node":{node}}}"#)));
            assert_eq!(error.unwrap_err().field, Some("node"), "{node}");
        }
    }

    #[test]
    fn answers_have_their_specified_bytes() {
        let plain = PresenceReply { is_present: Sides([true, false]), absent_ms: None, node: None };
        let full = PresenceReply {
            is_present: Sides([false; 2]),
            absent_ms: Some(4200),
            node: Some((MemberId(12), true)),
        };
        for (answer, fields) in [
            (Ok(plain), r#""tail":true,"head":false"#),
            (Ok(full), r#""tail":false,"head":false,"absent":4200,"node":"n12","returns":true"#),
            (Err(PresenceRefusal), r#""why":"unavailable""#),
        ] {
            let text = format!("{{\"msg\":\"PRESENCE\",{fields}}}\n");
            assert_eq!(String::from_utf8(PresenceReply::encode(answer)).unwrap(), text);
            assert_eq!(PresenceReply::parse(&object(&text)), Some(answer));
        }
        for other in [r#"{"msg":"PRESENCE","tail":true}"#, r#"{"msg":"MEMBERS","why":"off"}"#] {
            assert_eq!(PresenceReply::parse(&object(other)), None);
        }
    }
}
