//! Both directions of FAREWELL (`proto-docs/protocol/members.md`, "Farewells").

use serde::Serialize;

use super::{
    Object, Value,
    members::to_line,
    object::INTEGER_MAX,
    v2::{ErrorReply, bad, client::strings},
};
use crate::base::{
    farewell::{HELD_MESSAGES_MAX, HeldMessage},
    ids::MemberId,
};

/// What the service remembers for one client, of the farewells in its room.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FarewellNews {
    /// The broadcasts, and the messages for this client.
    pub held: Vec<HeldMessage>,
    /// The newest of the messages for which the service had no room.
    pub forgotten: Option<HeldMessage>,
}

#[derive(Serialize)]
#[serde(tag = "msg", rename = "FAREWELL")]
struct FarewellFields {
    held: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    forgotten: Option<String>,
}

impl FarewellNews {
    /// Decodes the service's message. Returns `None` if it has another type.
    pub fn parse(object: &Object) -> Option<Self> {
        (object.text("msg")? == "FAREWELL").then(|| Self {
            held: strings(object, "held").iter().filter_map(|text| from_text(text)).collect(),
            forgotten: object.text("forgotten").and_then(from_text),
        })
    }

    /// Returns the message as one line, newline included.
    pub fn encode(&self) -> String {
        let held = self.held.iter().map(to_text).collect();
        to_line(&FarewellFields { held, forgotten: self.forgotten.as_ref().map(to_text) })
    }
}

/// Returns a node's request as one line, newline included.
pub fn farewell_line(held: Vec<HeldMessage>) -> String {
    FarewellNews { held, forgotten: None }.encode()
}

pub(super) fn parse_farewell(object: &Object) -> Result<Vec<HeldMessage>, ErrorReply> {
    let held = match object.get("held") {
        Some(Value::Texts(texts)) if texts.len() <= HELD_MESSAGES_MAX => {
            texts.iter().map(|text| from_text(text)).collect()
        }
        Some(_) | None => None,
    };
    held.ok_or_else(|| {
        let form = "\"LOG SENDER RECIPIENT COUNT AGE\"";
        bad("held", &format!("must be a list of at most {HELD_MESSAGES_MAX} strings {form}"))
    })
}

fn to_text(&HeldMessage { log, sender, to, count, age_ms }: &HeldMessage) -> String {
    let to = to.map_or("all".to_owned(), |to| format!("n{to}"));
    format!("{log:016x} n{sender} {to} {count} {}", age_ms.min(INTEGER_MAX))
}

fn from_text(text: &str) -> Option<HeldMessage> {
    let [log, sender, to, count, age] = Vec::from_iter(text.split(' ')).try_into().ok()?;
    let member = |text: &str| text.parse().ok().map(MemberId::number);
    let integer = |text: &str| text.parse().ok().filter(|it| *it <= INTEGER_MAX);
    Some(HeldMessage {
        log: u64::from_str_radix(log, 16).ok()?,
        sender: member(sender)?,
        to: if to == "all" { None } else { Some(member(to)?) },
        count: integer(count)?,
        age_ms: integer(age)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::MESSAGE_BYTES_MAX;

    const BROADCAST: HeldMessage =
        HeldMessage { log: 0xa1, sender: 12, to: None, count: 5, age_ms: 1200 };

    fn object(text: &str) -> Object {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn both_directions_have_their_specified_bytes() {
        let addressed = HeldMessage { to: Some(7), ..BROADCAST };
        let request = r#"{"msg":"FAREWELL","held":["00000000000000a1 n12 all 5 1200"]}"#;
        assert_eq!(farewell_line(vec![BROADCAST]), format!("{request}\n"));
        assert_eq!(parse_farewell(&object(request)), Ok(vec![BROADCAST]));

        let news = FarewellNews { held: Vec::new(), forgotten: Some(addressed) };
        let text = r#"{"msg":"FAREWELL","held":[],"forgotten":"00000000000000a1 n12 n7 5 1200"}"#;
        assert_eq!(news.encode(), format!("{text}\n"));
        assert_eq!(FarewellNews::parse(&object(text)), Some(news));
    }

    #[test]
    fn the_longest_farewell_fits_into_a_message_and_a_longer_list_is_refused() {
        let (member, max) = (u64::MAX - 1, INTEGER_MAX);
        let longest = HeldMessage {
            log: u64::MAX,
            sender: member,
            to: Some(member),
            count: max,
            age_ms: max,
        };
        let line = farewell_line(vec![longest; HELD_MESSAGES_MAX]);
        assert!(line.len() <= MESSAGE_BYTES_MAX);
        assert_eq!(parse_farewell(&object(&line)).unwrap().len(), HELD_MESSAGES_MAX);
        assert!(parse_farewell(&object(&farewell_line(vec![BROADCAST; 18]))).is_err());
    }

    #[test]
    fn an_invalid_list_is_named() {
        let texts = ["a1 n12 all 5", "g n12 all 5 1", "a1 12 all 5 1", "a1 n12 any 5 1"];
        let texts = texts.into_iter().chain(["a1 n12 all -5 1", "a1 n12 all 5 9007199254740992"]);
        for held in texts.map(|it| format!("[\"{it}\"]")).chain(["7".into(), "[7]".into()]) {
            let error = parse_farewell(&object(&format!(r#"{{"held":{held}}}"#)));
            assert_eq!(error.unwrap_err().field, Some("held"), "{held}");
        }
    }
}
