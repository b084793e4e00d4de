//! One end of a *pipe*, the data channel between two web pages, as specified in
//! `proto-docs/protocol/websocket.md`. The browser pastes these fields into SDP, so their syntax is
//! strict.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use serde::{Deserialize, Serialize};

/// These limits keep a link description within the size of a SIGNAL.
pub const CANDIDATES_MAX: usize = 5;
const UFRAG_BYTES_MAX: usize = 16;
const PWD_BYTES_MAX: usize = 32;

/// The parameters that WebRTC needs to connect to an end of a pipe. All fields are empty until that
/// end has created its pipe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PipeEnd {
    #[serde(skip_serializing_if = "str::is_empty")]
    pub ufrag: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub pwd: String,
    /// The SHA-256 of this end's DTLS certificate, in hexadecimal.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub fingerprint: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub candidates: Vec<String>,
}

/// A UDP candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PipeCandidate(Option<SocketAddr>);

impl PipeCandidate {
    /// Parses `IP:PORT`, or `UUID.local:PORT`, by which a browser hides an interface's address.
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse() {
            return (!text.contains('%')).then_some(Self(Some(address)));
        }
        let (name, port) = text.split_once(".local:")?;
        let is_uuid =
            name.len() == 36 && name.bytes().all(|it| it.is_ascii_hexdigit() || it == b'-');
        let is_port = port.parse().is_ok_and(|number: u16| number.to_string() == port);
        (is_uuid && is_port).then_some(Self(None))
    }

    /// Returns the candidate's address, or `None` for an mDNS name, which resolves only on the LAN.
    pub fn address(self) -> Option<SocketAddr> {
        self.0
    }
}

impl PipeEnd {
    /// Returns the IPv4 addresses among the first `CANDIDATES_MAX` candidates.
    pub fn ipv4(&self) -> impl Iterator<Item = Ipv4Addr> {
        let candidates = self.candidates.iter().take(CANDIDATES_MAX);
        candidates.filter_map(|text| Some(*text.parse::<SocketAddrV4>().ok()?.ip()))
    }

    /// Returns a copy with at most `CANDIDATES_MAX` candidates, all valid and usable. Returns
    /// `None` if this end is empty or malformed.
    pub fn filtered(&self, is_usable: impl Fn(&PipeCandidate) -> bool) -> Option<Self> {
        let is_ice_text = |text: &str, max| {
            (1..=max).contains(&text.len())
                && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"+/".contains(&it))
        };
        let is_valid = is_ice_text(&self.ufrag, UFRAG_BYTES_MAX)
            && is_ice_text(&self.pwd, PWD_BYTES_MAX)
            && self.fingerprint.len() == 64
            && self.fingerprint.bytes().all(|it| it.is_ascii_hexdigit());
        let is_kept = |text: &&String| PipeCandidate::parse(text).as_ref().is_some_and(&is_usable);
        let candidates = self.candidates.iter().filter(is_kept).take(CANDIDATES_MAX);
        is_valid.then(|| Self { candidates: candidates.cloned().collect(), ..self.clone() })
    }
}

/// Returns the end whose encoding is the longest.
#[cfg(any(test, feature = "test-util"))]
pub fn longest() -> PipeEnd {
    let candidate = "0123abcd-0123-abcd-0123-0123456789ab.local:65535".to_owned();
    PipeEnd {
        ufrag: "u".repeat(UFRAG_BYTES_MAX),
        pwd: "p".repeat(PWD_BYTES_MAX),
        fingerprint: "f".repeat(64),
        candidates: vec![candidate; CANDIDATES_MAX],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::Target;

    #[test]
    fn a_candidate_with_an_arbitrary_host_name_is_refused() {
        for text in ["printer.local:80", "a.example:80", "192.0.2.1", "[fe80::1%2]:80"] {
            assert_eq!(PipeCandidate::parse(text), None, "{text}");
        }
        assert_eq!(longest().filtered(|_| true), Some(longest()));
        assert_eq!(PipeEnd::default().filtered(|_| true), None);
    }

    #[test]
    fn fuzz_pipe_ends() {
        let mut valid = longest();
        valid.candidates[0] = "[2001:db8::1]:9".into();
        let valid = serde_json::to_vec(&valid).unwrap();
        Target::new("pipe", 1 << 20).with([valid]).run(3000, |input, _| {
            let end = serde_json::from_slice(input).ok();
            let Some(end) = end.and_then(|it: PipeEnd| it.filtered(|_| true)) else { return false };
            let text = [end.ufrag, end.pwd, end.fingerprint, end.candidates.concat()].concat();
            assert!(text.bytes().all(|it| it.is_ascii_graphic()), "it could add to the SDP");
            true
        });
    }
}
