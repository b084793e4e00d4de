//! A node's private keys, and what the service has certified about them.

use std::{fmt, sync::Arc};

use ring::signature::{Ed25519KeyPair, KeyPair as _};

use crate::{
    base::{
        clock::Instant,
        keys::{MemberKey, MemberKeyExt as _, PublicKeys},
    },
    wire::certificate::{IssuerKey, MemberCertificate, Signature, sign},
};

/// The secret from which a node's key is made. It must be random.
pub(crate) type KeySeed = [u8; 32];

/// The keys of one process.
pub(crate) struct NodeKeys {
    pub(crate) public: PublicKeys,
    pub(super) seed: KeySeed,
    signing: Ed25519KeyPair,
}

impl fmt::Debug for NodeKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeKeys").field("public", &self.public).finish_non_exhaustive()
    }
}

impl NodeKeys {
    /// `nonce` must be random.
    pub(crate) fn new(seed: KeySeed, nonce: u64) -> Arc<Self> {
        let signing = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
        let key = signing.public_key().as_ref().try_into().expect("a public key has 32 bytes");
        let public = PublicKeys { signing: MemberKey::from_raw(key), nonce };
        Arc::new(Self { public, seed, signing })
    }

    /// `message` must begin with a [`signing_context`](crate::wire::certificate::signing_context).
    pub(crate) fn sign(&self, message: &[u8]) -> Signature {
        sign(&self.signing, message)
    }

    /// Returns keys that follow from a number.
    #[cfg(test)]
    pub(crate) fn of_number(number: u64) -> Arc<Self> {
        let mut seed = [1; 32];
        seed[..8].copy_from_slice(&number.to_be_bytes());
        Self::new(seed, number)
    }
}

/// What a session's WELCOME says about this node's keys.
#[derive(Clone, Debug)]
pub(super) struct Certified {
    pub(super) issuer: IssuerKey,
    /// The chain's name, as the service writes it.
    pub(super) chain: String,
    pub(super) certificate: MemberCertificate,
    /// When the node asked, which was before the certificate was issued.
    pub(super) requested_at: Instant,
}

/// What the service knows about another member's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyAnswer {
    /// Nothing has verified it yet.
    Certified(Box<MemberCertificate>),
    /// It is a client of the chain, present or absent, and has no keys.
    Keyless,
    /// It has left, or belongs to another chain.
    Gone,
    /// The instance has not assigned that id, or not yet.
    Unassigned,
}
