//! FAREWELL in protocol 2 (`proto-docs/protocol/members.md`, "Farewells").

use serde::{Deserialize, Serialize};

use super::fields::{
    INTEGER_MAX, is_default,
    text::{self, text_form},
};
use crate::base::{farewell::HeldMessage, ids::MemberId};

/// What the service remembers for one client, of the farewells in its room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FarewellNews {
    /// The broadcasts, and the messages for this client.
    #[serde(default, with = "text::lossy")]
    pub held: Vec<HeldMessage>,
    /// The newest of the messages for which the service had no room.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub forgotten: Option<HeldMessage>,
}

text_form!(HeldMessage, from_text, to_text, "\"LOG SENDER RECIPIENT COUNT AGE\"");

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
