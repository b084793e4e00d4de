//! Finds `"v":2` in a message that is too large to keep, so that its sender can get an error.

use super::scanner::{Scanner, Step};

const FIELD: &[u8] = br#""v":2"#;

/// Matches the fields of the outermost object against [`FIELD`], byte by byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VersionProbe {
    /// This many bytes of the current field match.
    Matching(u8),
    /// The current field is another one.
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

#[cfg(test)]
mod tests {
    use crate::{
        base::limits::MESSAGE_BYTES_MAX,
        wire::{Decoder, Dialect, decoder::WireEvent},
    };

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
            // The limit falls on each byte of the field behind the padding in turn.
            for padding in MESSAGE_BYTES_MAX - 13..MESSAGE_BYTES_MAX {
                let message = template.replace("PAD", &"x".repeat(padding));
                for size in [1, 1500, usize::MAX] {
                    let (mut decoder, mut found) = (Decoder::new(Dialect::Seed), 0);
                    for mut packet in message.as_bytes().chunks(size) {
                        while let Some(event) = decoder.next_event(&mut packet) {
                            found += usize::from(matches!(event, WireEvent::OversizedV2));
                        }
                    }
                    assert_eq!(found, expected, "{template}, {padding}, {size}");
                }
            }
        }
    }
}
