//! Sanitises untrusted text for display, so that it cannot inject terminal escapes or bidirectional
//! overrides, or flood a log.

use std::{borrow::Cow, fmt::Write as _};

use serde_json::Value;

/// Marks, embeddings, overrides and isolates of the bidirectional algorithm (Unicode Standard Annex
/// 9), and the two separators that some programs take for the end of a line.
const LAYOUT_CONTROLS: [std::ops::RangeInclusive<char>; 4] = [
    '\u{61c}'..='\u{61c}',
    '\u{200e}'..='\u{200f}',
    '\u{2028}'..='\u{202e}',
    '\u{2066}'..='\u{2069}',
];

/// The longest error message that is shown in full. Only a message that quotes its input can be
/// longer.
const MESSAGE_BYTES_MAX: usize = 2000;

/// The bytes that remain at each end of a longer message: its subject is at the start, and the
/// expected form usually at the end.
const KEPT_BYTES: usize = 400;

/// Leaves out the middle of an overlong error message, or of an input that a message quotes.
pub fn shorten(text: &str) -> Cow<'_, str> {
    if text.len() <= MESSAGE_BYTES_MAX {
        return text.into();
    }
    let (from, to) =
        (text.floor_char_boundary(KEPT_BYTES), text.ceil_char_boundary(text.len() - KEPT_BYTES));
    format!("{}[… {} bytes left out …]{}", &text[..from], to - from, &text[to..]).into()
}

fn is_plain(c: char) -> bool {
    !c.is_control() && !LAYOUT_CONTROLS.iter().any(|range| range.contains(&c))
}

/// Returns the text with each control character replaced by U+FFFD.
pub fn plain(text: &str) -> String {
    text.chars().map(|c| if is_plain(c) { c } else { char::REPLACEMENT_CHARACTER }).collect()
}

/// Returns a value as JSON, in which control characters are escaped.
pub fn escaped(json: &Value) -> String {
    escape_controls(json.to_string())
}

/// Escapes the control characters that remain in compact JSON text.
pub fn escape_controls(json: String) -> String {
    if json.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        return json;
    }
    // JSON's syntax is printable ASCII, so a control character can only be inside a string.
    json.chars().fold(String::new(), |mut out, c| {
        if is_plain(c) {
            out.push(c);
        } else {
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        }
        out
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\u{9b}2J\u{7f}\u{202e}b\u{2069}\u{200f}é";

    #[test]
    fn control_and_bidirectional_characters_are_replaced() {
        assert_eq!(plain(HOSTILE), "a\u{fffd}2J\u{fffd}\u{fffd}b\u{fffd}\u{fffd}é");
        assert_eq!(plain("tab\t and\nline"), "tab\u{fffd} and\u{fffd}line");
    }

    #[test]
    fn only_a_long_message_loses_its_middle() {
        let longest = "x".repeat(MESSAGE_BYTES_MAX);
        assert_eq!(shorten(&longest), longest);
        let (start, end) = ("a".to_owned() + &"é".repeat(199), "é".repeat(199) + "z");
        let long = format!("a{}z", "é".repeat(1000));
        assert_eq!(shorten(&long), format!("{start}[… 1204 bytes left out …]{end}"));
    }

    #[test]
    fn escaped_json_parses_to_the_same_value() {
        let json = serde_json::json!({"name": HOSTILE});
        let escaped = escaped(&json);
        assert_eq!(escaped, r#"{"name":"a\u009b2J\u007f\u202eb\u2069\u200fé"}"#);
        assert_eq!(serde_json::from_str::<Value>(&escaped).unwrap(), json);
    }
}
