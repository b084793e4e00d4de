//! Authentication and encryption of messages. The service issues each process a certificate that
//! binds its key to its member id, and all signatures and envelopes are checked against those
//! certificates. `proto-docs/protocol/delivery.md` has the formats.
//!
//! - [`batch`]: signatures of log entries.
//! - [`seal`]: envelopes that only their recipient can open.
//! - [`parcel`]: both, for the messages that travel through the service.
//! - [`listed`]: the keys in the member list, which are sealed for if no certificate is known.
//! - [`datagram`]: signatures of unreliable broadcasts, and protection against their replay.
//!
//! # Invariants
//!
//! A certificate is accepted only if a service that this node has joined issued it for this chain.
//! An entry with a wrong signature is dropped. An entry without a signature keeps its place in its
//! log, and becomes a gap for its recipients.

mod batch;
mod datagram;
mod listed;
mod parcel;
mod seal;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

pub(super) use self::{
    batch::{BatchProof, CheckedFrame, ProofReader, ProofWriter},
    datagram::DatagramVerdict,
    seal::{OpenedEnvelope, SealPurpose},
};
use self::{datagram::DatagramSenders, listed::ListedKeys, seal::SealKeys};
use super::{
    clock::{LocalTime, ServiceClock, ServiceReading},
    timing::ABSENCE_MAX,
};
use crate::{
    base::{ids::MemberId, keys::MemberKey, log},
    client::core::{
        bound::TableBound,
        keys::{Certified, NodeKeys},
        random::RandomSource,
    },
    wire::{
        certificate::{IssuerKey, MemberCertificate, Signature, is_signed},
        signed::sha256,
    },
};

/// How many of the service's signing keys are trusted. The previous key stays valid because a
/// service that starts from empty data has a new key, and members rejoin it one by one.
const ISSUERS_MAX: usize = 2;

const MEMBERS_MAX: TableBound = TableBound::new(4096, 10);

/// At least this many recently verified signatures are cached. The same signature arrives on
/// several links, and need be verified only once.
const REMEMBERED_MIN: TableBound = TableBound::new(1024, 4);

/// This node's keys and certificate, and the certificates of the other members.
pub(crate) struct Keyring {
    keys: Arc<NodeKeys>,
    chain: String,
    issuers: Vec<IssuerKey>,
    own: Option<Arc<MemberCertificate>>,
    /// Each member's certificate, and the value of `accepted` when it was last seen.
    members: BTreeMap<MemberId, (Arc<MemberCertificate>, u64)>,
    accepted: u64,
    listed: ListedKeys,
    /// The members that the host or an operator has removed. They must be listed in order to drop
    /// their messages, because their certificates are still valid. The latest is last.
    removed: VecDeque<MemberId>,
    /// The cache of verified signatures, as two generations of digests. When the first set is full,
    /// it replaces the second.
    remembered: [BTreeSet<[u8; 32]>; 2],
    clock: ServiceClock,
    /// Reliable messages with a signed timestamp below this may be duplicates, because the node has
    /// forgotten a log that had such timestamps.
    forgotten_until: u64,
    seals: SealKeys,
    datagrams: DatagramSenders,
    rejected: u64,
    rng: RandomSource,
}

impl Keyring {
    pub(super) fn new(keys: Arc<NodeKeys>, rng: RandomSource) -> Self {
        Self {
            keys,
            chain: String::new(),
            issuers: Vec::new(),
            own: None,
            members: BTreeMap::new(),
            accepted: 0,
            listed: ListedKeys::default(),
            removed: VecDeque::new(),
            remembered: Default::default(),
            clock: ServiceClock::default(),
            forgotten_until: 0,
            seals: SealKeys::default(),
            datagrams: DatagramSenders::default(),
            rejected: 0,
            rng,
        }
    }

    /// Takes this node's certificate, which the service issued between `requested_at` and `now`.
    pub(super) fn certify(
        &mut self,
        certified: Certified,
        requested_at: LocalTime,
        now: LocalTime,
    ) {
        let Certified { issuer, chain, certificate, .. } = certified;
        let reading = ServiceReading { time: certificate.issued_at, requested_at, replied_at: now };
        if self.clock.handle_welcome(reading) {
            // Newcomers would be distrusted until the restored service had caught up.
            let unseen = ABSENCE_MAX.as_millis() as u64;
            for until in [&mut self.forgotten_until, &mut self.datagrams.forgotten_until] {
                *until = reading.time.saturating_sub(unseen).min(*until);
            }
        }
        let is_new_issuer = self.issuers.first() != Some(&issuer);
        if is_new_issuer {
            self.issuers.insert(0, issuer);
            self.issuers.truncate(ISSUERS_MAX);
            self.members.clear();
            self.listed = ListedKeys::default();
            self.removed.clear();
        }
        if is_new_issuer || self.own.as_ref().is_none_or(|own| own.member != certificate.member) {
            self.own = Some(Arc::new(certificate));
            self.seals = SealKeys::default();
        }
        self.chain = chain;
    }

    pub(super) fn own(&self) -> Option<&Arc<MemberCertificate>> {
        self.own.as_ref()
    }

    pub(super) fn own_key(&self) -> MemberKey {
        self.keys.public.signing
    }

    /// Returns the latest certificate of a member.
    pub(super) fn certificate_of(&self, member: MemberId) -> Option<&Arc<MemberCertificate>> {
        self.members.get(&member).map(|(certificate, _)| certificate)
    }

    pub(super) fn mark_removed(&mut self, member: MemberId) {
        if self.removed.len() >= MEMBERS_MAX.get() {
            self.removed.pop_front();
        }
        self.removed.push_back(member);
    }

    pub(super) fn is_removed(&self, member: MemberId) -> bool {
        self.removed.contains(&member)
    }

    /// Takes the service's answer about a member, which has no key if there is no certificate.
    ///
    /// The answer replaces a known certificate even if that has a later date, because restoring the
    /// service from a backup sets its clock back.
    pub(super) fn replace(&mut self, member: MemberId, certificate: Option<MemberCertificate>) {
        self.members.remove(&member);
        let key = certificate.and_then(|it| self.accept(it)).map(|it| it.keys.signing);
        if key != self.listed.get(member) {
            self.listed.forget(member);
        }
    }

    /// Verifies that the service has issued a certificate, and returns it if so. It becomes the
    /// member's current certificate, unless a more recent certificate is known.
    pub(super) fn accept(
        &mut self,
        certificate: MemberCertificate,
    ) -> Option<Arc<MemberCertificate>> {
        self.accepted += 1;
        let known = self.members.get_mut(&certificate.member);
        if let Some((known, seen)) = known.filter(|known| *known.0 == certificate) {
            *seen = self.accepted;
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
        let known = self.certificate_of(certificate.member);
        if known.is_none_or(|known| known.issued_at < certificate.issued_at) {
            self.members.insert(certificate.member, (Arc::clone(&certificate), self.accepted));
            if self.members.len() > MEMBERS_MAX.get()
                && let Some((&idlest, _)) = self.members.iter().min_by_key(|(_, (_, seen))| *seen)
            {
                self.members.remove(&idlest);
            }
        }
        Some(certificate)
    }

    /// Returns whether `signer` has signed a message. A wrong signature is counted as rejected.
    fn verify(
        &mut self,
        signer: &MemberCertificate,
        message: &[u8],
        signature: &Signature,
    ) -> bool {
        let key = signer.keys.signing.as_bytes();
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
        if self.remembered[0].len() >= REMEMBERED_MIN.get() {
            self.remembered[1] = std::mem::take(&mut self.remembered[0]);
        }
        self.remembered[0].insert(digest);
    }

    /// Counts a frame with a wrong signature, digest or seal.
    fn reject(&mut self, sender: MemberId, what: &str) {
        self.rejected += 1;
        if self.rejected.is_power_of_two() {
            log::warn!(%sender, total = self.rejected, "dropped a message with a wrong {what}");
        }
    }

    pub(super) fn rejected(&self) -> u64 {
        self.rejected
    }

    pub(super) fn handle_pong(&mut self, reading: ServiceReading) {
        self.clock.handle_pong(reading);
    }

    /// Returns an upper bound on the service's time at a local time.
    pub(super) fn service_time(&self, time: LocalTime) -> u64 {
        self.clock.estimate(time)
    }

    /// Returns whether a signed timestamp is from before this process started, so that a forwarder
    /// may be replaying a message which the member's previous process has had.
    pub(super) fn predates_start(&self, time: u64) -> bool {
        self.clock.predates_start(time)
    }

    /// Returns whether a reliable message with this timestamp may be from a forgotten log.
    pub(super) fn may_be_forgotten(&self, time: u64) -> bool {
        time < self.forgotten_until
    }

    /// Records that the node has forgotten a log whose last timestamp was `time`.
    pub(super) fn forget_until(&mut self, time: u64, used_at: LocalTime) {
        self.forgotten_until = self.forgotten_until.max(self.forgetting_bound(time, used_at));
    }

    /// Returns the lowest timestamp that stays trusted when a sender is forgotten. It never lies in
    /// the service's future, where a false timestamp or an outage would disqualify newcomers.
    fn forgetting_bound(&self, time: u64, used_at: LocalTime) -> u64 {
        time.min(self.clock.estimate(used_at)).saturating_add(1)
    }
}
