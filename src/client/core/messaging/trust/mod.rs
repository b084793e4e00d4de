//! Whom a node believes: the service's certificates, and the signatures and seals that rest on
//! them. `proto-docs/protocol/delivery.md` has the protocol.
//!
//! - `batch`: the signatures of a log's entries, as they pass over a link.
//! - `seal`: envelopes that only their addressee can open.
//! - `datagram`: the signatures of unreliable broadcasts, and the replay window.

mod batch;
mod datagram;
mod seal;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(super) use self::{
    batch::{BatchProof, CheckedFrame, ProofReader, ProofWriter},
    datagram::DatagramVerdict,
    seal::{OpenedEnvelope, SealPurpose},
};
use self::{datagram::DatagramSenders, seal::SealKeys};
use super::{
    clock::{LocalTime, ServiceClock},
    timing::ABSENCE_MAX,
};
use crate::{
    base::{ids::MemberId, keys::MemberKey},
    client::core::{
        keys::{Certified, NodeKeys},
        random::RandomSource,
    },
    wire::{
        certificate::{IssuerKey, MemberCertificate, Signature, is_signed},
        signed::sha256,
    },
};

/// A service that starts over has a new key, and members rejoin it one by one.
const ISSUERS_MAX: usize = 2;

/// Released log filters name this path.
const LOG_TARGET: &str = "emnetchain::client::core::trust";

const MEMBERS_MAX: usize = 4096;

/// The number of valid signatures that are remembered at least, because several links bring each.
const REMEMBERED_MIN: usize = 1024;

/// A node's keys and the certificates of others.
pub(crate) struct Keyring {
    keys: Arc<NodeKeys>,
    chain: String,
    issuers: Vec<IssuerKey>,
    own: Option<Arc<MemberCertificate>>,
    members: BTreeMap<MemberId, Arc<MemberCertificate>>,
    /// The members that the host or an operator has removed. Their certificates stay valid.
    removed: BTreeSet<MemberId>,
    /// The digests of valid signatures: the latest, and those before.
    remembered: [BTreeSet<[u8; 32]>; 2],
    clock: ServiceClock,
    /// What was signed before this may have been delivered, and forgotten since.
    forgotten_until: u64,
    seals: SealKeys,
    datagrams: DatagramSenders,
    /// Whether all that is unverified or unsealed is refused.
    pub(super) is_strict: bool,
    rejected: u64,
    rng: RandomSource,
}

impl Keyring {
    pub(super) fn new(keys: Arc<NodeKeys>, is_strict: bool, rng: RandomSource) -> Self {
        Self {
            keys,
            chain: String::new(),
            issuers: Vec::new(),
            own: None,
            members: BTreeMap::new(),
            removed: BTreeSet::new(),
            remembered: Default::default(),
            clock: ServiceClock::default(),
            forgotten_until: 0,
            seals: SealKeys::default(),
            datagrams: DatagramSenders::default(),
            is_strict,
            rejected: 0,
            rng,
        }
    }

    /// Takes this node's certificate, which was issued between two local times.
    pub(super) fn certify(
        &mut self,
        certified: Certified,
        requested_at: LocalTime,
        now: LocalTime,
    ) {
        let Certified { issuer, chain, certificate, is_strict, .. } = certified;
        self.clock.set(certificate.issued_at, requested_at, now);
        let is_new_issuer = self.issuers.first() != Some(&issuer);
        if is_new_issuer {
            self.issuers.insert(0, issuer);
            self.issuers.truncate(ISSUERS_MAX);
            self.members.clear();
            self.removed.clear();
        }
        if is_new_issuer || self.own.as_ref().is_none_or(|own| own.member != certificate.member) {
            self.own = Some(Arc::new(certificate));
            self.seals = SealKeys::default();
        }
        self.chain = chain;
        self.is_strict |= is_strict;
    }

    /// Drops this node's certificate, because a service without any has given it another id.
    pub(super) fn decertify(&mut self) {
        self.own = None;
        self.members.clear();
        self.removed.clear();
    }

    pub(super) fn own(&self) -> Option<&Arc<MemberCertificate>> {
        self.own.as_ref()
    }

    pub(super) fn own_key(&self) -> MemberKey {
        self.keys.public.signing
    }

    /// Returns the latest certificate of a member.
    pub(super) fn certificate_of(&self, member: MemberId) -> Option<&Arc<MemberCertificate>> {
        self.members.get(&member)
    }

    pub(super) fn mark_removed(&mut self, member: MemberId) {
        if self.removed.len() >= MEMBERS_MAX {
            self.removed.pop_first();
        }
        self.removed.insert(member);
    }

    pub(super) fn is_removed(&self, member: MemberId) -> bool {
        self.removed.contains(&member)
    }

    pub(super) fn forget_member(&mut self, member: MemberId) {
        self.members.remove(&member);
    }

    /// Returns a certificate if the service has issued it, and keeps it unless it has a later one.
    pub(super) fn accept(
        &mut self,
        certificate: MemberCertificate,
    ) -> Option<Arc<MemberCertificate>> {
        let known = self.members.get(&certificate.member).cloned();
        if let Some(known) = known.as_ref().filter(|known| ***known == certificate) {
            return Some(Arc::clone(known));
        }
        let mut bytes = Vec::new();
        certificate.encode(&mut bytes);
        let digest = sha256(&[&bytes]);
        if !self.is_remembered(&digest) {
            if !self.issuers.iter().any(|issuer| certificate.is_issued_by(*issuer, &self.chain)) {
                return None;
            }
            self.remember(digest);
        }
        let certificate = Arc::new(certificate);
        if known.is_none_or(|known| known.issued_at < certificate.issued_at) {
            if self.members.len() >= MEMBERS_MAX {
                self.members.pop_first();
            }
            self.members.insert(certificate.member, Arc::clone(&certificate));
        }
        Some(certificate)
    }

    /// Returns whether a certificate's member has signed a message, and counts it if not.
    fn verify(
        &mut self,
        signer: &MemberCertificate,
        message: &[u8],
        signature: &Signature,
    ) -> bool {
        let key = &signer.keys.signing.0;
        let digest = sha256(&[key, signature, message]);
        let is_valid = self.is_remembered(&digest) || is_signed(key, message, signature);
        if is_valid {
            self.remember(digest)
        } else {
            self.reject(signer.member, "signature")
        }
        is_valid
    }

    fn is_remembered(&self, digest: &[u8; 32]) -> bool {
        self.remembered.iter().any(|digests| digests.contains(digest))
    }

    fn remember(&mut self, digest: [u8; 32]) {
        if self.remembered[0].len() >= REMEMBERED_MIN {
            self.remembered[1] = std::mem::take(&mut self.remembered[0]);
        }
        self.remembered[0].insert(digest);
    }

    /// Counts a frame with a wrong signature, digest or seal.
    fn reject(&mut self, sender: MemberId, what: &str) {
        self.rejected += 1;
        if self.rejected.is_power_of_two() {
            tracing::warn!(
                target: LOG_TARGET,
                %sender, total = self.rejected, "dropped a message with a wrong {what}"
            );
        }
    }

    pub(super) fn rejected(&self) -> u64 {
        self.rejected
    }

    /// Returns whether something with this signed time can be new to this process. Otherwise it is
    /// a replay, for all that the node can tell.
    pub(super) fn is_fresh(&self, time: u64) -> bool {
        time >= self.forgotten_until && self.clock.date_before_start(time).is_none()
    }

    /// Returns the date that a signed time proves, if that is shortly before this node's start. No
    /// delay explains an earlier one: it is a replay or a wrong clock, and must not pass silently.
    pub(super) fn proven_date(&self, time: u64) -> Option<LocalTime> {
        self.clock.date_before_start(time).filter(|date| *date + ABSENCE_MAX >= LocalTime::START)
    }

    /// Notes that the node no longer knows what it has had of a sender that last signed at `time`.
    pub(super) fn forget_until(&mut self, time: u64, now: LocalTime) {
        self.forgotten_until = self.forgotten_until.max(time.min(self.clock.latest(now)) + 1);
    }
}
