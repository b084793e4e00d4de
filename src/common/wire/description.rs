//! The description of one end of a link, which neighbours exchange by SIGNAL, as specified in
//! `proto-docs/protocol/encrypted-links.md`. Each description is complete, so a lost description is
//! simply resent.

use std::net::SocketAddr;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use super::pipe::PipeEnd;

/// The maximum lengths of a description's lists. They limit the connectivity checks that a
/// neighbour can cause, and keep a description within the size of a SIGNAL.
pub const HOSTS_MAX: usize = 6;
pub const RELAY_ADDRESSES_MAX: usize = 4;
pub const ALLOCATIONS_MAX: usize = 4;

/// The longest ICE or TURN credential.
const CREDENTIAL_BYTES_MAX: usize = 64;

/// One end of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkDescription {
    /// The Ed25519 public key that the neighbour pins.
    #[serde(serialize_with = "serialize_key", deserialize_with = "deserialize_key")]
    pub identity: [u8; 32],
    /// The ICE credentials. A new `ufrag` means that this end has restarted the link.
    pub ufrag: String,
    pub pwd: String,
    /// The socket's address as STUN reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public: Option<SocketAddr>,
    /// The socket's addresses on the host's interfaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<SocketAddr>,
    /// The neighbour's address towards which this end has opened its NAT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opened: Option<SocketAddr>,
    /// A relay that this end has obtained, with the neighbour's credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<RelayTicket>,
    /// This end's relayed addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allocations: Vec<RelayedCandidate>,
    /// This end's round trip to the service, in milliseconds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub rtt: u32,
    /// The number of the attempt at a direct path that `opened` belongs to. Each new attempt
    /// repeats the connectivity checks.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub round: u32,
    /// Present if this end is a web page. It describes this end of the WebRTC data channel for the
    /// current attempt at a direct path, and is empty if there is no such channel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rtc: Option<PipeEnd>,
    /// Whether this end has a grace period, and so keeps its membership if it is reported early.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grace: bool,
    /// The milliseconds since this end's process started.
    pub uptime: u64,
}

/// The addresses and credentials with which a link's end creates a TURN allocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayTicket {
    /// Identifies the ticket at both ends. The end that obtained the ticket chooses the id.
    pub id: u32,
    pub udp: Vec<SocketAddr>,
    pub tcp: Vec<SocketAddr>,
    /// Whether the relay is an instance of the service, and so has its TLS certificate.
    pub builtin: bool,
    /// Whether it accepts [`crate::base::turn::STREAM_NONCE`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub presign: bool,
    pub user: String,
    pub pass: String,
}

/// The address that a relay has allocated, with the id of the `RelayTicket` that was used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayedCandidate {
    pub id: u32,
    pub address: SocketAddr,
}

impl LinkDescription {
    /// Decodes a description, and truncates its lists. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let mut this: Self = serde_json::from_str(text).ok()?;
        this.hosts.truncate(HOSTS_MAX);
        this.allocations.truncate(ALLOCATIONS_MAX);
        this.relay = this.relay.and_then(RelayTicket::validated);
        let is_ice_text = |text: &str| is_credential(text) && !text.contains(':');
        (is_ice_text(&this.ufrag) && is_ice_text(&this.pwd) && this.uptime < 1 << 48)
            .then_some(this)
    }

    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers encode")
    }
}

impl RelayTicket {
    /// Truncates the lists. Returns `None` if the credentials are malformed.
    pub fn validated(mut self) -> Option<Self> {
        self.udp.truncate(RELAY_ADDRESSES_MAX);
        self.tcp.truncate(RELAY_ADDRESSES_MAX);
        (is_credential(&self.user) && is_credential(&self.pass)).then_some(self)
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

fn is_credential(text: &str) -> bool {
    (1..=CREDENTIAL_BYTES_MAX).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_graphic())
}

fn serialize_key<S: Serializer>(key: &[u8; 32], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_URL_SAFE_NO_PAD.encode(key))
}

fn deserialize_key<'de, D: Deserializer<'de>>(deserializer: D) -> Result<[u8; 32], D::Error> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(String::deserialize(deserializer)?).ok();
    bytes.and_then(|it| it.try_into().ok()).ok_or_else(|| D::Error::custom("not a 32-byte key"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{base::limits::SIGNAL_BYTES_MAX, fuzz::Target};

    fn longest() -> LinkDescription {
        let address = "[1111:2222:3333:4444:5555:6666:7777:8888]:65535".parse().unwrap();
        let [udp, tcp] = [0, 1].map(|_| vec![address; RELAY_ADDRESSES_MAX]);
        let [user, pass] = [0, 1].map(|_| "x".repeat(CREDENTIAL_BYTES_MAX));
        // A node allocates only IPv4 addresses at a relay.
        let relayed = RelayedCandidate { id: u32::MAX, address: ([255; 4], 65535).into() };
        LinkDescription {
            identity: [7; 32],
            ufrag: "u".repeat(16),
            pwd: "p".repeat(32),
            public: Some(address),
            hosts: vec![address; HOSTS_MAX],
            opened: Some(address),
            relay: Some(RelayTicket {
                id: u32::MAX,
                udp,
                tcp,
                builtin: true,
                presign: true,
                user,
                pass,
            }),
            allocations: vec![relayed; ALLOCATIONS_MAX],
            rtt: 2000,
            round: u32::MAX,
            rtc: None,
            grace: true,
            uptime: (1 << 48) - 1,
        }
    }

    #[test]
    fn the_longest_description_fits_a_signal() {
        let text = longest().encode();
        assert!(text.len() <= SIGNAL_BYTES_MAX, "{}", text.len());
        assert_eq!(LinkDescription::parse(&text), Some(longest()));
    }

    #[test]
    fn fuzz_descriptions() {
        let target = Target::new("description", 1 << 20).with([longest().encode().into_bytes()]);
        target.run(3000, |input, _| {
            let parsed = LinkDescription::parse(&String::from_utf8_lossy(input));
            parsed.is_some_and(|it| {
                assert!(it.hosts.len() <= HOSTS_MAX && it.allocations.len() <= ALLOCATIONS_MAX);
                assert_eq!(LinkDescription::parse(&it.encode()), Some(it));
                true
            })
        });
    }
}
