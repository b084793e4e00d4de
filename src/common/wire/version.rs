//! Finds `"v":2` in a message that is too large or too deeply nested, so that its sender can get an
//! error.

use super::{
    WireError,
    scanner::{Scanner, Step},
};
use crate::base::limits::MESSAGE_DEPTH_MAX;

const FIELD: &[u8] = br#""v":2"#;

/// Matches the fields of the outermost object against [`FIELD`], byte by byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VersionProbe {
    /// This many bytes of the current field match.
    Matching(u8),
    /// The current field does not match.
    Mismatch,
    Found,
}

impl VersionProbe {
    /// Returns the state after the start of a message, its opening brace included.
    pub(super) fn after<'a>(start: impl Iterator<Item = &'a u8>) -> Self {
        let mut scanner = Scanner::new();
        start.skip(1).fold(Self::Matching(0), |probe, byte| probe.next(*byte, scanner.step(*byte)))
    }

    pub(super) fn next(self, byte: u8, step: Step) -> Self {
        let ends_field = matches!(step, Step::Comma | Step::End);
        match self {
            Self::Found => self,
            Self::Matching(at) if ends_field && usize::from(at) == FIELD.len() => Self::Found,
            Self::Matching(_) | Self::Mismatch if ends_field => Self::Matching(0),
            Self::Matching(at) if FIELD.get(usize::from(at)) == Some(&byte) => {
                Self::Matching(at + 1)
            }
            // White space may stand anywhere but between the quotes.
            Self::Matching(0 | 3..) if byte.is_ascii_whitespace() => self,
            Self::Matching(_) | Self::Mismatch => Self::Mismatch,
        }
    }
}

/// Searches the rest of a message that is nested too deeply for the [`Scanner`]. Protocol 2 is
/// strict JSON, so counting the brackets outside strings is enough.
#[derive(Debug)]
pub(super) struct DeepProbe {
    /// The error that the message was rejected with.
    pub(super) error: WireError,
    probe: VersionProbe,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl DeepProbe {
    /// Continues the search for `"v":2` after the bracket that has exceeded the depth limit.
    pub(super) fn new(probe: VersionProbe, error: WireError) -> Self {
        Self { error, probe, depth: MESSAGE_DEPTH_MAX + 1, is_in_string: false, is_escaped: false }
    }

    pub(super) fn has_found(&self) -> bool {
        self.probe == VersionProbe::Found
    }

    pub(super) fn has_ended(&self) -> bool {
        self.depth == 0
    }

    /// Takes the next byte of a message that has not ended.
    pub(super) fn step(&mut self, byte: u8) {
        let is_escaped = std::mem::take(&mut self.is_escaped);
        match byte {
            _ if is_escaped => {}
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => self.is_escaped = byte == b'\\',
            b'{' | b'[' => self.depth = self.depth.saturating_add(1),
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
        let step = match self.depth {
            0 => Step::End,
            1 if byte == b',' && !self.is_in_string => Step::Comma,
            _ => Step::Within,
        };
        self.probe = self.probe.next(byte, step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::limits::MESSAGE_BYTES_MAX,
        wire::{Decoder, Dialect, decoder::WireEvent},
    };

    /// Decodes a message in packets of this size, and returns the errors for a protocol 2 client.
    fn errors_for_v2(message: &str, size: usize) -> Vec<WireError> {
        let (mut decoder, mut errors) = (Decoder::new(Dialect::Seed), Vec::new());
        for mut packet in message.as_bytes().chunks(size) {
            while let Some(event) = decoder.next_event(&mut packet) {
                if let WireEvent::RejectedV2(error) = event {
                    errors.push(error);
                }
            }
        }
        errors
    }

    #[test]
    fn version_2_is_found_before_and_after_a_value_that_is_nested_too_deeply() {
        let large = format!(r#"{{"b":"{}","a":DEEP,"v":2}}"#, "x".repeat(MESSAGE_BYTES_MAX));
        for (template, expected) in [
            (r#"{"v":2,"a":DEEP}"#, Some(WireError::TooDeep)),
            (r#"{"a":DEEP,"b":"]\",\\", "v" : 2}"#, Some(WireError::TooDeep)),
            (&large, Some(WireError::TooLarge)),
            (r#"{"a":DEEP,"b":[1,{"c":1,"v":2}],"d":",\"v\":2,"}"#, None),
            (r#"{"a":DEEP}{"b":1,"v":2}"#, None),
        ] {
            for (open, close) in [("[", "]"), (r#"{"a":"#, "}")] {
                for depth in [MESSAGE_DEPTH_MAX, MESSAGE_DEPTH_MAX + 1, 100] {
                    let value = format!("{}0{}", open.repeat(depth), close.repeat(depth));
                    for size in [1, 7, usize::MAX] {
                        let errors = errors_for_v2(&template.replace("DEEP", &value), size);
                        assert_eq!(errors, expected.as_slice(), "{template}, {depth}, {size}");
                    }
                }
            }
        }
    }

    #[test]
    fn only_the_outermost_version_2_counts_however_the_message_is_split() {
        for (template, expected) in [
            (r#"{"v":2,"a":"PAD"}"#, 1),
            (r#"{"a":"PAD", "v" : 2 }"#, 1),
            (r#"{"a":"PAD","v":2,"v":2}"#, 1),
            (r#"{"a":"PAD","v":20," v":2,"v":"2",v:2}"#, 0),
            (r#"{"a":"PAD,\"v\":2,","b":{"c":1,"v":2}}"#, 0),
            (r#"{"a":"PAD","b":2}{"v":2}"#, 0),
        ] {
            // Vary the padding, so that the size limit falls on each byte of the following field in
            // turn.
            for padding in MESSAGE_BYTES_MAX - 13..MESSAGE_BYTES_MAX {
                let message = template.replace("PAD", &"x".repeat(padding));
                for size in [1, 1500, usize::MAX] {
                    let found = errors_for_v2(&message, size).len();
                    assert_eq!(found, expected, "{template}, {padding}, {size}");
                }
            }
        }
    }
}
