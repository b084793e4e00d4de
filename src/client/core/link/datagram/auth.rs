//! Authenticates link datagrams. The service passes each node's public key to its neighbours. The
//! two ends of a link derive a shared secret by X25519 (RFC 7748), which no other node can compute,
//! not even one that used to sit between them.
//!
//! A datagram starts with its kind and the receiver's tag (see [`crate::wire::link`]). On the wire,
//! a MAC replaces the tag: the first 8 bytes of an HMAC-SHA256 (RFC 2104) over the whole datagram,
//! tag included, and the sender's tag. Forgery needs the secret, replay from another link fails
//! because the tags differ, and reflection fails because each direction has its own key.

use std::fmt;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::hmac;
use x25519_dalek::{PublicKey, SharedSecret, StaticSecret};

use crate::wire::link::Tag;

/// The position of the tag, or of the MAC that replaces it.
const TAG_FIELD: std::ops::Range<usize> = 1..9;

/// A node's X25519 key pair, generated at startup.
pub(crate) struct NodeKey {
    secret: StaticSecret,
    /// The public key: 32 bytes in base64url.
    pub(crate) public: String,
}

impl NodeKey {
    /// Creates a key pair from random bytes.
    pub(crate) fn new(secret: [u8; 32]) -> Self {
        let secret = StaticSecret::from(secret);
        let public = BASE64_URL_SAFE_NO_PAD.encode(PublicKey::from(&secret));
        Self { secret, public }
    }

    /// Returns whether a neighbour's key gives the all-zero secret, which anyone can compute
    /// (RFC 7748, 6.1).
    pub(crate) fn is_weak_with(&self, peer_key: &str) -> bool {
        self.agree(peer_key).is_some_and(|shared| !shared.was_contributory())
    }

    fn agree(&self, peer_key: &str) -> Option<SharedSecret> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(peer_key).ok()?;
        Some(self.secret.diffie_hellman(&PublicKey::from(<[u8; 32]>::try_from(bytes).ok()?)))
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({})", self.public)
    }
}

/// The keys of a link, one for each direction.
#[derive(Clone)]
pub(crate) struct LinkKey {
    outgoing: hmac::Key,
    incoming: hmac::Key,
}

impl fmt::Debug for LinkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LinkKey(..)")
    }
}

impl LinkKey {
    /// Derives a link's keys. Returns `None` if the neighbour has no valid public key, as with a
    /// legacy client.
    pub(crate) fn new(own: &NodeKey, peer_key: &str) -> Option<Self> {
        let shared = own.agree(peer_key)?;
        let key = |sender: &str| {
            let key = [shared.as_bytes(), sender.as_bytes()].concat();
            hmac::Key::new(hmac::HMAC_SHA256, &key)
        };
        Some(Self { outgoing: key(&own.public), incoming: key(peer_key) })
    }

    /// Replaces the receiver's tag with the MAC. `own` is the sender's tag.
    pub(crate) fn sign(&self, datagram: &mut [u8], own: Tag) {
        let mac = mac(&self.outgoing, datagram, own);
        datagram[TAG_FIELD].copy_from_slice(&mac.to_be_bytes());
    }

    /// Checks the MAC against the sender's tag `peer` and each candidate receiver tag. Returns the
    /// datagram with the matching tag restored.
    pub(crate) fn verify(&self, datagram: &[u8], peer: Tag, tags: [Tag; 2]) -> Option<Vec<u8>> {
        let received_mac = u64::from_be_bytes(datagram.get(TAG_FIELD)?.try_into().ok()?);
        let mut datagram = datagram.to_vec();
        let is_signed_with = |tag: &Tag| {
            datagram[TAG_FIELD].copy_from_slice(&tag.0.to_be_bytes());
            mac(&self.incoming, &datagram, peer) == received_mac
        };
        tags.iter().any(is_signed_with).then_some(datagram)
    }
}

fn mac(key: &hmac::Key, datagram: &[u8], sender: Tag) -> u64 {
    let mut context = hmac::Context::with_key(key);
    context.update(datagram);
    // A hello or ack carries the sender's tag in its body, where the receiver first learns it.
    let is_hello = matches!(datagram.first(), Some(b'?' | b'!'));
    context.update(&if is_hello { Tag::UNKNOWN } else { sender }.0.to_be_bytes());
    let digest = context.sign();
    u64::from_be_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients in other languages compute the same.
    #[test]
    fn only_the_neighbour_can_sign_a_datagram() {
        let [ada, bob, eve] = [1, 2, 3].map(|byte| NodeKey::new([byte; 32]));
        let key = |own: &NodeKey, other: &NodeKey| LinkKey::new(own, &other.public).unwrap();
        let (here, there) = (key(&ada, &bob), key(&bob, &ada));
        let (own, other) = (Tag(7), Tag(8));
        let plain = [&b"m"[..], &other.0.to_be_bytes(), b"hi"].concat();
        let mut sent = plain.clone();
        here.sign(&mut sent, own);
        assert_eq!(ada.public, "pOCSkrZRwni5dyxWn1-puxPZBrRqtoyd-dwrRAn4ogk");
        assert_eq!(bob.public, "zo060cy2M-x7cMF4FKXHbs0CloUFDTRHRboFhw5YfVk");
        assert_eq!(sent, b"m2g:\xac\xe8\x96\xfa\xc2hi");
        assert_eq!(there.verify(&sent, own, [other, Tag::UNKNOWN]), Some(plain));
        assert_eq!(there.verify(&sent, own, [Tag(9), Tag::UNKNOWN]), None, "of another link");
        assert_eq!(there.verify(&sent, Tag(9), [other, Tag::UNKNOWN]), None, "of an older link");
        assert_eq!(here.verify(&sent, own, [other, Tag::UNKNOWN]), None, "sent back");
        for (one, two) in [(&ada, &eve), (&eve, &ada), (&bob, &eve), (&eve, &bob)] {
            assert_eq!(key(one, two).verify(&sent, own, [other; 2]), None, "{one:?} {two:?}");
        }
        assert_eq!(there.verify(b"m", own, [other; 2]), None);
        for byte in 0..sent.len() {
            let mut corrupt = sent.clone();
            corrupt[byte] ^= 1;
            assert_eq!(there.verify(&corrupt, own, [other, Tag::UNKNOWN]), None, "byte {byte}");
        }
        for none in ["", "ada", &ada.public[1..]] {
            assert!(LinkKey::new(&bob, none).is_none(), "{none:?}");
        }
    }
}
