//! Signs certificates with the cluster's key.

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use ring::signature::{Ed25519KeyPair, KeyPair as _};

use crate::{
    base::{
        clock,
        ids::{ChainName, MemberId, MemberIdExt as _, Timestamp},
        limits::INSTANCE_CERTIFICATE_RATE,
        mutex,
    },
    net::ratelimit::TokenBucket,
    registry::{Certification, IssuerSeed, KeyBinding, Notification},
    wire::{
        certificate::{IssuerKey, MemberCertificate},
        identity::{NoCertificate, Welcome},
        v2::ServerMessage,
    },
};

/// The signing state of one instance.
pub(super) struct Certifier {
    /// The cached key pair. Deriving it from the seed takes as long as a signature.
    pair: Mutex<Option<(IssuerSeed, Arc<Ed25519KeyPair>)>>,
    lookups: Mutex<TokenBucket>,
}

impl fmt::Debug for Certifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certifier").finish_non_exhaustive()
    }
}

impl Certifier {
    pub(super) fn new() -> Self {
        Self { pair: Mutex::default(), lookups: Mutex::new(TokenBucket::new(clock::now())) }
    }

    /// Encodes a WELCOME with its client's certificate; `None` for other notifications.
    pub(super) fn welcome(
        &self,
        news: &Notification,
        it: &Certification,
        parcels: bool,
    ) -> Option<Vec<u8>> {
        let Notification::Welcome { node, chain, is_resumed } = news else { return None };
        let Certification { issuer, keys, at, has_grace, .. } = *it;
        let (pair, member) = (self.pair(issuer), MemberId::from_raw(node.0));
        let key = pair.public_key().as_ref().try_into().expect("a public key has 32 bytes");
        let certificate = MemberCertificate::issue(&pair, &chain.0, member, keys, at.0);
        let welcome =
            Welcome { grace: has_grace, parcels, ..Welcome::new(member, &chain.0, *is_resumed) };
        Some(ServerMessage::Welcome(welcome.certified(IssuerKey(key), certificate)).encode())
    }

    /// Returns whether the instance may sign one more answer to KEYS.
    pub(super) fn admit_lookup(&self) -> bool {
        mutex::lock(&self.lookups).take(INSTANCE_CERTIFICATE_RATE, clock::now())
    }

    /// Returns the answer to KEYS for one id, which was `found` at log time `at`.
    pub(super) fn answer(
        &self,
        (issuer, chain, at): (IssuerSeed, &ChainName, Timestamp),
        member: MemberId,
        found: KeyBinding,
    ) -> Result<MemberCertificate, NoCertificate> {
        match found {
            KeyBinding::Bound(keys) => {
                Ok(MemberCertificate::issue(&self.pair(issuer), &chain.0, member, keys, at.0))
            }
            KeyBinding::Gone => Err(NoCertificate::Gone),
            KeyBinding::Keyless => Err(NoCertificate::Keyless),
            KeyBinding::Unassigned => Err(NoCertificate::Unassigned),
        }
    }

    fn pair(&self, issuer: IssuerSeed) -> Arc<Ed25519KeyPair> {
        let mut cached = mutex::lock(&self.pair);
        cached.take_if(|(seed, _)| *seed != issuer);
        let (_, pair) = cached.get_or_insert_with(|| {
            let pair = Ed25519KeyPair::from_seed_unchecked(&issuer.0);
            (issuer, Arc::new(pair.expect("any 32 bytes are a seed")))
        });
        Arc::clone(pair)
    }
}
