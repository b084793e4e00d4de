//! A single-pass tokeniser that finds where a message ends, one byte at a time.
//!
//! A quote starts a string only where a key or value may start; elsewhere it is ordinary text. For
//! valid JSON this matches JSON's grammar. It also limits the damage from malformed input: an
//! opening brace where no value may start begins a new message, so a message truncated outside a
//! string does not swallow the next message.

use crate::base::limits::MESSAGE_DEPTH_MAX;

/// The meaning of one byte of a message for its structure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The colon after a key of the outermost object.
    Colon,
    /// The comma after a field of the outermost object.
    Comma,
    /// The brace that closes the message.
    End,
    /// A brace that opens a new message, because the current message was truncated.
    Restart,
    /// A bracket that exceeds the depth limit. The scanner cannot continue.
    TooDeep,
    /// Anything else.
    Within,
}

/// Where in a message the next byte lies.
#[derive(Clone, Copy, Debug)]
enum ScanState {
    /// In a string, after a backslash.
    Escape,
    /// Where a key or a value may begin.
    Start,
    /// In a string.
    String,
    /// In an unquoted key or value, or after a complete key or value.
    Text,
}

/// The scanner's state within one message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scanner {
    place: ScanState,
    /// Whether the scanner is before or inside a field's key.
    in_key: bool,
    /// One bit for each open bracket, the innermost lowest: 1 for an object, 0 for an array.
    open: u32,
    /// The number of open brackets.
    depth: usize,
}

const _: () = assert!(MESSAGE_DEPTH_MAX <= u32::BITS as usize, "each open bracket has its bit");

impl Scanner {
    /// Returns the state after a message's opening brace.
    pub(super) fn new() -> Self {
        Self { place: ScanState::Start, in_key: true, open: 1, depth: 1 }
    }

    /// Takes the next byte.
    #[inline]
    pub(super) fn step(&mut self, byte: u8) -> Step {
        let outermost = self.depth == 1;
        match (self.place, byte) {
            (ScanState::Escape, _) => self.place = ScanState::String,
            (ScanState::String, b'\\') => self.place = ScanState::Escape,
            (ScanState::String, b'"') => self.place = ScanState::Text,
            (ScanState::String, _) | (ScanState::Start, b' ' | b'\t' | b'\n' | b'\r') => {}
            (ScanState::Start, b'"') => self.place = ScanState::String,
            (ScanState::Start, b'{') if !self.in_key => return self.open(true),
            (ScanState::Start, b'[') if !self.in_key => return self.open(false),
            (ScanState::Start | ScanState::Text, b'{') => return Step::Restart,
            (ScanState::Start | ScanState::Text, b'}') => return self.close_object(),
            (ScanState::Start | ScanState::Text, b']') if !self.in_object() => self.close(),
            (ScanState::Start | ScanState::Text, b':') if self.in_key => {
                self.place = ScanState::Start;
                self.in_key = false;
                return if outermost { Step::Colon } else { Step::Within };
            }
            (ScanState::Start | ScanState::Text, b',') => {
                self.in_key = self.in_object();
                self.place = ScanState::Start;
                return if outermost { Step::Comma } else { Step::Within };
            }
            (ScanState::Start | ScanState::Text, _) => self.place = ScanState::Text,
        }
        Step::Within
    }

    fn in_object(&self) -> bool {
        self.open & 1 == 1
    }

    fn open(&mut self, object: bool) -> Step {
        if self.depth == MESSAGE_DEPTH_MAX {
            return Step::TooDeep;
        }
        self.depth += 1;
        self.open = self.open << 1 | u32::from(object);
        self.place = ScanState::Start;
        self.in_key = object;
        Step::Within
    }

    /// Closes the innermost bracket, which completes a value.
    fn close(&mut self) {
        self.depth -= 1;
        self.open >>= 1;
        self.place = ScanState::Text;
        self.in_key = false;
    }

    /// Closes the innermost object, and with it the arrays that were left open inside.
    fn close_object(&mut self) -> Step {
        while !self.in_object() {
            self.close(); // ends at the latest at the outermost bracket, which is an object
        }
        self.close();
        if self.depth == 0 { Step::End } else { Step::Within }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans the text after a message's opening brace, and returns all steps except `Within`.
    fn steps(text: &str) -> Vec<Step> {
        let mut scanner = Scanner::new();
        let steps = text.bytes().map(|byte| scanner.step(byte));
        steps.filter(|step| *step != Step::Within).collect()
    }

    #[test]
    fn a_bracket_nests_in_a_value_but_not_in_a_key() {
        assert_eq!(steps(r#""a":[1,2],"b":{"c":[3,4]}}"#), {
            [Step::Colon, Step::Comma, Step::Colon, Step::End]
        });
        // Where a key is expected, `[` is part of the key's text.
        assert_eq!(steps("[,a:1}"), [Step::Comma, Step::Colon, Step::End]);
        let many = "[".repeat(2 * MESSAGE_DEPTH_MAX);
        assert_eq!(steps(&format!("{many}}}")), [Step::End]);
        assert_eq!(steps(&format!("a:{many}")).last(), Some(&Step::TooDeep));
        assert_eq!(steps("{"), [Step::Restart]);
    }
}
