//! How a node joins by protocol 2, and what it concludes from the service's messages.

use std::net::SocketAddr;

use super::{
    VERSION,
    capability::{ACCESS, ICE, IDENTITY, MEMBERS, PROBE},
    client_message::{ClientMessage, Connect, Secret},
};
use crate::{
    base::{
        ids::{ChainName, Part},
        keys::PublicKeys,
    },
    wire::{
        certificate::Signature,
        fields::INTEGER_MAX,
        identity::{Identify, ProofSubject},
    },
};

/// Asks for HELLO without joining.
pub const PREFLIGHT: ClientMessage = ClientMessage::Preflight { v: VERSION, caps: [ICE] };

/// The fields of CONNECT that stay the same for a node's lifetime, and its access token. Empty
/// fields are omitted.
#[derive(Clone, Default)]
pub struct Credentials {
    pub secret: String,
    pub chain: String,
    pub token: String,
    pub name: String,
    pub key: String,
    pub data: String,
    /// The access token can be renewed, and is sent in a separate ACCESS message.
    pub access_token: String,
}

impl Credentials {
    /// Returns whether they include a shared token or an access token.
    pub fn has_token(&self) -> bool {
        !self.token.is_empty() || !self.access_token.is_empty()
    }

    /// Returns the number of bytes that these fields add to a CONNECT.
    pub fn encoded_len(&self) -> usize {
        let length = |fields| ClientMessage::Connect(Box::new(fields)).encode().len();
        length(self.fields()) - length(Connect::default())
    }

    fn fields(&self) -> Connect {
        let Self { secret, chain, token, name, key, data, .. } = self.clone();
        let (secret, token) = (Secret(secret), Secret(token));
        Connect { secret, chain, token, name, key, data, ..Connect::default() }
    }

    /// Returns the CONNECT that joins, resumes or changes sockets. It promises an IDENTIFY, and
    /// with an access token an ACCESS.
    pub fn connect(&self, sockets: [SocketAddr; 2], seq: u64, relay: Vec<Part>) -> ClientMessage {
        let [tail, head] = sockets.map(|socket| socket.to_string());
        let mut caps = Vec::from([PROBE, ICE, MEMBERS, IDENTITY].map(String::from));
        caps.extend((!self.access_token.is_empty()).then(|| ACCESS.to_owned()));
        let connect = Connect { head, tail, v: VERSION, seq, caps, relay, ..self.fields() };
        ClientMessage::Connect(Box::new(connect))
    }

    /// Returns the IDENTIFY for the CONNECT with this `seq`. `sign` signs with the private half of
    /// `keys.signing`.
    pub fn identify(
        &self,
        seq: u64,
        keys: PublicKeys,
        has_direct_links: bool,
        sign: impl FnOnce(&[u8]) -> Signature,
    ) -> Box<Identify> {
        let chain = ChainName::parse(&self.chain).unwrap_or_default();
        let subject = ProofSubject { chain: &chain.0, secret: &self.secret, seq };
        Box::new(Identify::new(keys, has_direct_links, subject, sign))
    }

    /// Returns ACCESS as one line, newline included; nothing without an access token.
    pub fn access(&self) -> String {
        match self.access_token.as_str() {
            "" => String::new(),
            token => ClientMessage::Access { token: Secret(token.to_owned()) }.encode(),
        }
    }
}

/// What lies beyond one side of a node, according to the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beyond {
    /// More nodes; also assumed until the service reports otherwise.
    Nodes,
    /// The neighbour is gone, and no replacement has asked for the link.
    Gap,
    /// Nothing: this node is the first, or the tip.
    End,
}

impl Beyond {
    /// Interprets the `why` of NONE.
    pub fn of_none(why: &str) -> Self {
        match why {
            "first" | "tip" => Self::End,
            "unreachable" => Self::Nodes,
            _ => Self::Gap,
        }
    }
}

/// Extracts the server's stored `seq` from the text of a TAKEN_OVER error.
pub fn highest_seq(text: &str) -> Option<u64> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    numbers.find_map(|digits| digits.parse().ok()).filter(|seq| *seq <= INTEGER_MAX)
}
