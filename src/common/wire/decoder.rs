//! An incremental decoder that splits a TCP stream into messages.
//!
//! Each message is returned as soon as its last byte arrives. The result depends only on the bytes,
//! never on how they were segmented. The decoder buffers at most one message, and nothing between
//! messages.

use super::{
    Dialect, Object, WireError,
    scanner::{Scanner, Step},
    version::{DeepProbe, VersionProbe},
};
use crate::base::limits::{ACCESS_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX};

/// Decodes the messages of one connection.
///
/// ```
/// # use emnetchain_common as emnetchain;
/// use emnetchain::wire::{Decoder, Dialect};
///
/// let mut decoder = Decoder::new(Dialect::Seed);
/// let mut packet: &[u8] = br#"{"msg":"CON"#;
/// assert!(decoder.next(&mut packet).is_none(), "not yet complete");
/// let mut packet: &[u8] = br#"NECT"} and more"#;
/// let object = decoder.next(&mut packet).expect("complete").expect("well-formed");
/// assert_eq!(object.text("msg"), Some("CONNECT"));
/// assert_eq!(packet, b" and more", "later input is not consumed");
/// ```
#[derive(Debug)]
pub struct Decoder {
    dialect: Dialect,
    awaits_access: bool,
    state: State,
    /// The message so far, from its opening brace on; empty unless [`State::Within`].
    text: Vec<u8>,
    /// Searches the rest of a too deeply nested message for `"v":2`, in parallel with normal
    /// decoding.
    deep: Option<Box<DeepProbe>>,
}

/// An output of the decoder.
#[derive(Debug)]
pub enum WireEvent {
    Message(Result<Object, WireError>),
    /// A message that was reported with this error, as too large or too deep, asks for protocol 2.
    RejectedV2(WireError),
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Skipping an oversized message without buffering it. The probe searches the message for
    /// `"v":2`, and is cleared once it has found that field.
    Oversized(Scanner, Option<VersionProbe>),
    /// Between messages. `junk` is set once an error has been reported, and suppresses further
    /// errors until the next message.
    Between { junk: bool },
    /// The peer speaks HTTP, so all input is discarded.
    Discarding,
    /// At the beginning of the connection, with this much of an HTTP request line seen.
    Opening(Http),
    /// Within a message.
    Within(Scanner),
}

/// The part of an HTTP request line that was seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Http {
    /// Part of a method, or all of it.
    Method,
    /// No byte yet.
    Nothing,
    /// A method and the following space.
    Space,
}

impl Decoder {
    /// Creates a decoder for a new connection. Does not allocate.
    pub fn new(dialect: Dialect) -> Self {
        let state = State::Opening(Http::Nothing);
        Self { dialect, awaits_access: false, state, text: Vec::new(), deep: None }
    }

    /// Accepts only JSON from the next message on.
    pub fn expect_json(&mut self) {
        self.dialect = Dialect::Json;
    }

    /// Sets whether the next message may be an ACCESS, which has a higher size limit.
    pub fn await_access(&mut self, awaits_access: bool) {
        self.awaits_access = awaits_access;
    }

    fn bytes_max(&self) -> usize {
        if self.awaits_access { ACCESS_MESSAGE_BYTES_MAX } else { MESSAGE_BYTES_MAX }
    }

    /// Consumes `input` up to the end of the next message or error. Returns `None` once `input` is
    /// exhausted. After an error, decoding resumes at the next message.
    pub fn next(&mut self, input: &mut &[u8]) -> Option<Result<Object, WireError>> {
        loop {
            self.deep = None; // the protocol is known
            if let WireEvent::Message(found) = self.next_event(input)? {
                return Some(found);
            }
        }
    }

    /// Consumes `input`, which is not empty, as far as the current state lasts.
    fn advance(&mut self, input: &mut &[u8]) -> Option<WireEvent> {
        match self.state {
            State::Oversized(scanner, probe) => self.skip_oversized(scanner, probe, input),
            State::Between { junk } => self.seek(junk, input).map(WireEvent::Message),
            State::Discarding => {
                *input = &[];
                None
            }
            State::Opening(seen) => self.detect_http(seen, input).map(Err).map(WireEvent::Message),
            State::Within(scanner) => self.collect(scanner, 0, input).map(WireEvent::Message),
        }
    }

    /// Returns the bytes allocated for the incomplete message.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.text.capacity()
    }

    /// Detects an HTTP request line. The first byte that does not match is left for [`Self::seek`].
    fn detect_http(&mut self, seen: Http, input: &mut &[u8]) -> Option<WireError> {
        let seen = match (seen, input[0]) {
            (Http::Nothing | Http::Method, b'A'..=b'Z') => Http::Method,
            (Http::Method, b' ') => Http::Space,
            (Http::Space, b'/' | b'*') => {
                self.state = State::Discarding;
                return Some(WireError::Http);
            }
            (Http::Nothing, _) => {
                self.state = State::Between { junk: false };
                return None;
            }
            (Http::Method | Http::Space, _) => {
                self.state = State::Between { junk: true };
                return Some(WireError::Junk);
            }
        };
        *input = &input[1..];
        self.state = State::Opening(seen);
        None
    }

    /// Skips to the next `{`, and starts to collect that message. A run of other bytes than
    /// whitespace before it is reported once, as junk.
    fn seek(&mut self, junk: bool, input: &mut &[u8]) -> Option<Result<Object, WireError>> {
        let wanted = |byte: &u8| *byte == b'{' || !(junk || byte.is_ascii_whitespace());
        let Some(at) = input.iter().position(wanted) else {
            *input = &[];
            return None;
        };
        if input[at] == b'{' {
            *input = &input[at..];
            return self.collect(Scanner::new(), 1, input);
        }
        *input = &input[at + 1..];
        self.state = State::Between { junk: true };
        Some(Err(WireError::Junk))
    }

    /// Buffers a message up to its end, the size limit or the end of `input`, of which the scanner
    /// has already consumed `seen` bytes. A message that is wholly in `input` is parsed without
    /// copying.
    fn collect(
        &mut self,
        mut scanner: Scanner,
        seen: usize,
        input: &mut &[u8],
    ) -> Option<Result<Object, WireError>> {
        let fault = |error| Some(Err(error));
        let space = self.bytes_max().saturating_sub(self.text.len());
        for (at, byte) in input.iter().enumerate().skip(seen) {
            if at == space {
                let probe = VersionProbe::after(self.text.iter().chain(&input[..at]));
                self.text = Vec::new();
                self.state = State::Oversized(scanner, Some(probe));
                *input = &input[at..];
                return fault(WireError::TooLarge);
            }
            match scanner.step(*byte) {
                Step::Colon | Step::Comma | Step::Within => {}
                Step::End => {
                    let (last, rest) = input.split_at(at + 1);
                    *input = rest;
                    self.state = State::Between { junk: false };
                    if self.text.is_empty() {
                        return Some(Object::parse(last, self.dialect));
                    }
                    self.keep(last);
                    return Some(Object::parse(&std::mem::take(&mut self.text), self.dialect));
                }
                Step::Restart => {
                    // Leave the brace in `input` to start the next message, and keep the buffer for
                    // reuse.
                    self.text.clear();
                    *input = &input[at..];
                    self.state = State::Between { junk: true };
                    return fault(WireError::Malformed);
                }
                Step::TooDeep => {
                    let probe = VersionProbe::after(self.text.iter().chain(&input[..at]));
                    self.probe_deeper(probe, WireError::TooDeep);
                    self.text = Vec::new();
                    self.state = State::Between { junk: true };
                    *input = &input[at + 1..];
                    return fault(WireError::TooDeep);
                }
            }
        }
        self.keep(std::mem::take(input));
        self.state = State::Within(scanner);
        None
    }

    fn probe_deeper(&mut self, probe: VersionProbe, error: WireError) {
        self.deep.get_or_insert_with(|| Box::new(DeepProbe::new(probe, error)));
    }

    /// Buffers part of a message. The capacity grows in powers of two, up to the limit.
    fn keep(&mut self, part: &[u8]) {
        let needed = self.text.len() + part.len();
        if needed > self.text.capacity() {
            let capacity = needed.next_power_of_two().min(self.bytes_max());
            self.text.reserve_exact(capacity - self.text.len());
        }
        self.text.extend_from_slice(part);
    }

    /// Skips a message that was already reported as too large.
    fn skip_oversized(
        &mut self,
        mut scanner: Scanner,
        mut probe: Option<VersionProbe>,
        input: &mut &[u8],
    ) -> Option<WireEvent> {
        while let [byte, rest @ ..] = *input {
            let step = scanner.step(*byte);
            probe = probe.map(|probe| probe.next(*byte, step));
            let is_v2 = probe.take_if(|probe| *probe == VersionProbe::Found).is_some();
            if step != Step::Restart {
                *input = rest;
            }
            if let Some(probe) = probe.filter(|_| step == Step::TooDeep) {
                self.probe_deeper(probe, WireError::TooLarge);
            }
            if matches!(step, Step::End | Step::Restart | Step::TooDeep) {
                self.state = State::Between { junk: true };
                return is_v2.then_some(WireEvent::RejectedV2(WireError::TooLarge));
            }
            if is_v2 {
                self.state = State::Oversized(scanner, None);
                return Some(WireEvent::RejectedV2(WireError::TooLarge));
            }
        }
        self.state = State::Oversized(scanner, probe);
        None
    }
}

impl Decoder {
    /// Consumes `input` up to the next message or error, for a connection whose protocol is not
    /// known yet. Unlike [`Decoder::next`], it also reports when a too large or too deeply
    /// nested message asks for protocol 2.
    pub fn next_event(&mut self, input: &mut &[u8]) -> Option<WireEvent> {
        loop {
            let ended = self.deep.take_if(|deep| deep.has_found() || deep.has_ended());
            if let Some(deep) = ended.filter(|deep| deep.has_found()) {
                return Some(WireEvent::RejectedV2(deep.error));
            }
            let (&byte, rest) = input.split_first()?;
            let found = if self.deep.is_none() {
                self.advance(input)
            } else {
                // Byte by byte, so that the order of the events does not depend on segmentation.
                let mut first = &input[..1];
                let found = self.advance(&mut first);
                if let Some(deep) = self.deep.as_mut().filter(|_| first.is_empty()) {
                    deep.step(byte);
                    *input = rest;
                }
                found
            };
            if found.is_some() {
                return found;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decoder_without_a_message_is_cheap() {
        assert!(size_of::<Decoder>() <= 64, "{} bytes", size_of::<Decoder>());
        let mut decoder = Decoder::new(Dialect::Seed);
        assert_eq!(decoder.capacity(), 0);
        for mut input in [&b"junk and more junk"[..], b"{}", b"{\"a\":[1,2,3]} ", b"{,{}"] {
            while decoder.next(&mut input).is_some() {}
            assert_eq!(decoder.capacity(), 0);
        }
    }

    #[test]
    fn only_an_awaited_access_may_exceed_the_usual_limit() {
        for (awaits_access, limit) in [(false, MESSAGE_BYTES_MAX), (true, ACCESS_MESSAGE_BYTES_MAX)]
        {
            for (length, size) in [(limit, 7), (limit, limit), (limit + 1, 7), (limit + 1, 9000)] {
                let mut decoder = Decoder::new(Dialect::Json);
                decoder.await_access(awaits_access);
                let message = format!(r#"{{"a":"{}"}}"#, "x".repeat(length - 8));
                let found = message.as_bytes().chunks(size).find_map(|mut packet| {
                    assert!(decoder.capacity() <= limit);
                    decoder.next(&mut packet)
                });
                assert_eq!(found.unwrap().err(), (length > limit).then_some(WireError::TooLarge));
            }
        }
    }

    #[test]
    fn an_endless_message_uses_bounded_memory_and_reports_one_error() {
        let request = br#"{"msg":"CONNECT"}"#;
        for (begin, forever) in [
            ("", "["),
            ("{", "a"),
            ("{", "a:1,"),
            ("{\"a\":\"", "b"),
            ("{\"a\":\"", "\\"),
            ("{\"a\":[", "1,"),
            ("{\"a\":[", "[],"),
            ("{\"a\":", "["),
        ] {
            let mut decoder = Decoder::new(Dialect::Seed);
            let mut faults = 0;
            let packet = forever.repeat(65_536 / forever.len());
            for mut input in std::iter::once(begin).chain([packet.as_str(); 4]).map(str::as_bytes) {
                while let Some(found) = decoder.next(&mut input) {
                    assert!(found.is_err());
                    faults += 1;
                }
                assert!(decoder.capacity() <= MESSAGE_BYTES_MAX);
            }
            assert_eq!(faults, 1, "{begin}{forever}{forever}...");
            let heard = (0..2).any(|_| {
                let mut input = &request[..];
                std::iter::from_fn(|| decoder.next(&mut input))
                    .any(|found| found.is_ok_and(|object| object.text("msg") == Some("CONNECT")))
            });
            assert!(heard, "one of two messages behind {begin}{forever}{forever}...");
        }
    }
}
