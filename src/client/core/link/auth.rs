//! Proof that a datagram is the neighbour's. Each node tells the service a public key, which tells
//! it to the neighbours. Both ends of a link make one secret of them (X25519, RFC 7748), which no
//! other node can make, even one that stood between them before.
//!
//! A datagram begins with its kind and the receiver's tag (see [`crate::wire::link`]). On its way the
//! first 8 bytes of an HMAC-SHA256 (RFC 2104) stand in the place of the tag: made of the whole
//! datagram with the tag in it, and of the sender's tag. A forger would need the secret, a datagram
//! of another link has other tags, and one that comes back to its sender was made with the other
//! end's key.

use std::fmt;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::hmac;
use x25519_dalek::{PublicKey, SharedSecret, StaticSecret};

use crate::wire::link::Tag;

/// Where the tag is.
const PLACE: std::ops::Range<usize> = 1..9;

/// The key of a node, drawn when it begins.
pub(crate) struct NodeKey {
    secret: StaticSecret,
    /// The part for the neighbours: 32 bytes in base64url.
    pub(crate) public: String,
}

impl NodeKey {
    /// Returns the key with these random bytes.
    pub(crate) fn new(secret: [u8; 32]) -> Self {
        let secret = StaticSecret::from(secret);
        let public = BASE64_URL_SAFE_NO_PAD.encode(PublicKey::from(&secret));
        Self { secret, public }
    }

    /// Returns whether a neighbour's key gives the all-zero secret, which anyone can compute
    /// (RFC 7748, 6.1).
    pub(crate) fn is_weak_with(&self, neighbours: &str) -> bool {
        self.agree(neighbours).is_some_and(|shared| !shared.was_contributory())
    }

    fn agree(&self, neighbours: &str) -> Option<SharedSecret> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(neighbours).ok()?;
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
    /// Returns the keys of a link between two nodes; `None` if the neighbour has told no key, as
    /// one that speaks the legacy protocol.
    pub(crate) fn new(own: &NodeKey, neighbours: &str) -> Option<Self> {
        let shared = own.agree(neighbours)?;
        let key = |sender: &str| {
            let key = [shared.as_bytes(), sender.as_bytes()].concat();
            hmac::Key::new(hmac::HMAC_SHA256, &key)
        };
        Some(Self { outgoing: key(&own.public), incoming: key(neighbours) })
    }

    /// Puts the proof in the place of the tag; `own` is the sender's.
    pub(crate) fn close(&self, datagram: &mut [u8], own: Tag) {
        let proof = prove(&self.outgoing, datagram, own);
        datagram[PLACE].copy_from_slice(&proof.to_be_bytes());
    }

    /// Returns the datagram with its tag, if a neighbour with the tag `its` closed it with one of
    /// these.
    pub(crate) fn open(&self, datagram: &[u8], its: Tag, tags: [Tag; 2]) -> Option<Vec<u8>> {
        let told = u64::from_be_bytes(datagram.get(PLACE)?.try_into().ok()?);
        let mut datagram = datagram.to_vec();
        let is_closed_with = |tag: &Tag| {
            datagram[PLACE].copy_from_slice(&tag.0.to_be_bytes());
            prove(&self.incoming, &datagram, its) == told
        };
        tags.iter().any(is_closed_with).then_some(datagram)
    }
}

fn prove(key: &hmac::Key, datagram: &[u8], sender: Tag) -> u64 {
    let mut proof = hmac::Context::with_key(key);
    proof.update(datagram);
    // A greeting has it in its content, and the neighbour learns it there.
    let is_greeting = matches!(datagram.first(), Some(b'?' | b'!'));
    proof.update(&if is_greeting { Tag::UNKNOWN } else { sender }.0.to_be_bytes());
    let proof = proof.sign();
    u64::from_be_bytes(*proof.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients in other languages compute the same.
    #[test]
    fn only_the_neighbour_can_close_a_datagram() {
        let [ada, bob, eve] = [1, 2, 3].map(|byte| NodeKey::new([byte; 32]));
        let key = |own: &NodeKey, other: &NodeKey| LinkKey::new(own, &other.public).unwrap();
        let (here, there) = (key(&ada, &bob), key(&bob, &ada));
        let (own, other) = (Tag(7), Tag(8));
        let plain = [&b"m"[..], &other.0.to_be_bytes(), b"hi"].concat();
        let mut sent = plain.clone();
        here.close(&mut sent, own);
        assert_eq!(ada.public, "pOCSkrZRwni5dyxWn1-puxPZBrRqtoyd-dwrRAn4ogk");
        assert_eq!(bob.public, "zo060cy2M-x7cMF4FKXHbs0CloUFDTRHRboFhw5YfVk");
        assert_eq!(sent, b"m2g:\xac\xe8\x96\xfa\xc2hi");
        assert_eq!(there.open(&sent, own, [other, Tag::UNKNOWN]), Some(plain));
        assert_eq!(there.open(&sent, own, [Tag(9), Tag::UNKNOWN]), None, "of another link");
        assert_eq!(there.open(&sent, Tag(9), [other, Tag::UNKNOWN]), None, "of an older link");
        assert_eq!(here.open(&sent, own, [other, Tag::UNKNOWN]), None, "sent back");
        for (one, two) in [(&ada, &eve), (&eve, &ada), (&bob, &eve), (&eve, &bob)] {
            assert_eq!(key(one, two).open(&sent, own, [other; 2]), None, "{one:?} {two:?}");
        }
        assert_eq!(there.open(b"m", own, [other; 2]), None);
        for byte in 0..sent.len() {
            let mut bent = sent.clone();
            bent[byte] ^= 1;
            assert_eq!(there.open(&bent, own, [other, Tag::UNKNOWN]), None, "byte {byte}");
        }
        for none in ["", "ada", &ada.public[1..]] {
            assert!(LinkKey::new(&bob, none).is_none(), "{none:?}");
        }
    }
}
