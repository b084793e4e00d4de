//! A raw client's keys and certificates, written from `proto-docs/protocol/identity.md` alone.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::{
    digest::{SHA256, digest},
    signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey},
};
use serde_json::{Value, json};

/// Keys that are derived from a number.
pub struct TestKeys {
    pair: Ed25519KeyPair,
    nonce: [u8; 8],
    is_direct: bool,
}

fn text(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn bytes(text: &Value) -> Vec<u8> {
    BASE64_URL_SAFE_NO_PAD.decode(text.as_str().unwrap()).unwrap()
}

/// Returns the lines with which a raw client joins: this CONNECT with the capabilities `ice` and
/// `id` added, and its IDENTIFY. The keys follow from the secret, and refuse direct links.
pub fn identified(connect: &Value) -> String {
    let mut connect = connect.clone();
    let mut caps = connect["caps"].as_array().cloned().unwrap_or_default();
    caps.extend(["ice", "id"].map(Value::from));
    connect["caps"] = caps.into();
    format!("{connect}\n{}\n", identify_for(&connect))
}

/// Returns the IDENTIFY for a CONNECT, with keys that follow from its secret.
pub fn identify_for(connect: &Value) -> Value {
    let secret = connect["secret"].as_str().unwrap();
    let chain = connect["chain"].as_str().filter(|name| *name != "default").unwrap_or_default();
    let number = *digest(&SHA256, secret.as_bytes()).as_ref().first_chunk().unwrap();
    let keys = TestKeys::new(u64::from_be_bytes(number), false);
    keys.identify(chain, secret, connect["seq"].as_u64().unwrap())
}

impl TestKeys {
    pub fn new(number: u64, is_direct: bool) -> Self {
        let nonce = number.to_be_bytes();
        let pair = Ed25519KeyPair::from_seed_unchecked(&nonce.repeat(4)).unwrap();
        Self { pair, nonce, is_direct }
    }

    /// Returns the member key.
    pub fn key(&self) -> String {
        text(self.pair.public_key())
    }

    fn public(&self) -> Vec<u8> {
        [self.pair.public_key().as_ref(), &self.nonce].concat()
    }

    /// Returns the IDENTIFY for a CONNECT with these fields.
    pub fn identify(&self, chain: &str, secret: &str, seq: u64) -> Value {
        let signed = [
            format!("emnetchain identify 1\0{chain}\0").as_bytes(),
            digest(&SHA256, secret.as_bytes()).as_ref(),
            &seq.to_be_bytes(),
            &self.public(),
            &[self.is_direct.into()],
        ]
        .concat();
        json!({
            "msg": "IDENTIFY", "signing": self.key(),
            "nonce": text(self.nonce), "direct": self.is_direct,
            "proof": text(self.pair.sign(&signed)),
        })
    }

    /// Asserts that a WELCOME or a KEY certifies these keys for its `node`. Returns the
    /// certificate's time.
    #[track_caller]
    pub fn assert_certified(&self, message: &Value, issuer: &Value, chain: &str) -> u64 {
        let certificate = bytes(&message["certificate"]);
        let (fields, signature) = certificate.split_at(56);
        let signed = [format!("emnetchain certificate 1\0{chain}\0").as_bytes(), fields].concat();
        UnparsedPublicKey::new(&ED25519, bytes(issuer)).verify(&signed, signature).unwrap();
        let number = |at: usize| u64::from_be_bytes(fields[at..at + 8].try_into().unwrap());
        assert_eq!(message["node"], format!("n{}", number(0)));
        assert_eq!(fields[8..48], self.public());
        number(48)
    }
}
