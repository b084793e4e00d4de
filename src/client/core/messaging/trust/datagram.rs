//! Signs, seals and verifies unreliable messages. Each has a sequence number, and a sliding window
//! for each sender rejects duplicates and replays.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    super::{clock::LocalTime, timing::SIGNED_TIME_MARGIN},
    Keyring,
    seal::{OpenedEnvelope, SealPurpose},
};
use crate::{
    base::ids::MemberId,
    client::core::bound::TableBound,
    wire::{
        certificate::MemberCertificate,
        delivery::MessageLogId,
        direct::{MessageNumber, MessageOrder},
        routed::SignedDatagram,
    },
};

const SENDERS_MAX: TableBound = TableBound::new(1024, 2);

/// The size of the replay window. A message is dropped as a possible replay if this many messages
/// with higher numbers have arrived from its sender before it.
const WINDOW_MESSAGES: usize = 512;

#[derive(Debug)]
struct DatagramSender {
    certificate: Arc<MemberCertificate>,
    /// The replay window: the highest sequence numbers that were accepted from this sender.
    passed: BTreeSet<u64>,
    signed_at: u64,
    active_at: LocalTime,
}

impl DatagramSender {
    fn is_replay(&self, number: u64) -> bool {
        let is_full = self.passed.len() >= WINDOW_MESSAGES;
        self.passed.contains(&number) || is_full && self.passed.first() > Some(&number)
    }
}

/// The replay window of each sender, and the sequence number of this node's own last datagram.
#[derive(Debug, Default)]
pub(super) struct DatagramSenders {
    senders: BTreeMap<MessageLogId, DatagramSender>,
    sent: u64,
    /// Messages with a signed timestamp below this may be replays of a sender that was forgotten.
    pub(super) forgotten_until: u64,
}

/// The result of verifying an unreliable broadcast.
#[derive(Debug)]
pub(crate) enum DatagramVerdict {
    Verified(Arc<MemberCertificate>),
    /// The sequence number has been accepted before, or is too old for the replay window.
    Repeated(Arc<MemberCertificate>),
    /// The signature is right, but its timestamp is too old for this node to rule out a replay.
    Stale(Arc<MemberCertificate>),
    /// The signature is wrong, or the sender's certificate is not known.
    Unverified,
}

impl Keyring {
    /// Returns the sequence number for this node's next unreliable message.
    pub(crate) fn next_datagram_number(&mut self) -> u64 {
        self.datagrams.sent += 1;
        self.datagrams.sent
    }

    /// Records the sequence number of a broadcast that its sender has sent straight over a link.
    /// Returns `false` if a signed copy has already arrived by another path.
    pub(crate) fn accept_direct_datagram(
        &mut self,
        sender: &Arc<MemberCertificate>,
        number: u64,
        now: LocalTime,
    ) -> bool {
        let is_new = self.datagrams.senders.get(&sender.log).is_none_or(|it| !it.is_replay(number));
        if is_new {
            self.pass(sender, number, self.clock.latest_of(sender.issued_at, now), now);
        }
        is_new
    }

    /// Signs a broadcast, if this node has a certificate.
    pub(crate) fn sign_datagram<'a>(
        &self,
        number: u64,
        bytes: &'a [u8],
        now: LocalTime,
    ) -> Option<SignedDatagram<'a>> {
        let own = self.own.as_ref()?;
        let mut datagram = SignedDatagram {
            served: None,
            certificate: None,
            log: own.log,
            number,
            time: self.clock.latest(now),
            signature: [0; 64],
            bytes,
        };
        datagram.signature = self.keys.sign(&datagram.signed_bytes(&self.chain, own.member));
        Some(datagram)
    }

    /// Verifies an unreliable broadcast, and records its sequence number. `peer` is the certificate
    /// of the link's other end. If that peer is the sender, neither the signature nor its time is
    /// checked, because the link has authenticated the peer, and carries no replays.
    pub(crate) fn check_datagram(
        &mut self,
        from: MemberId,
        datagram: &SignedDatagram<'_>,
        peer: Option<&Arc<MemberCertificate>>,
        now: LocalTime,
    ) -> DatagramVerdict {
        let known = self.datagrams.senders.get(&datagram.log);
        if let Some(known) = known.filter(|it| it.is_replay(datagram.number)) {
            return DatagramVerdict::Repeated(Arc::clone(&known.certificate));
        }
        let peer = peer.filter(|it| it.member == from && it.log == datagram.log);
        let known = [peer, known.map(|it| &it.certificate), self.certificate_of(from)];
        let is_signer = |it: &&Arc<MemberCertificate>| it.member == from && it.log == datagram.log;
        let known = known.into_iter().flatten().find(is_signer).cloned();
        let attached = || self.accept(datagram.certificate.clone()?);
        let Some(signer) = known.or_else(attached).filter(|it| it.log == datagram.log) else {
            return DatagramVerdict::Unverified;
        };
        let signed = datagram.signed_bytes(&self.chain, signer.member);
        if peer.is_none() && !self.verify(&signer, &signed, &datagram.signature) {
            return DatagramVerdict::Unverified;
        }
        if peer.is_none() && !self.is_fresh_datagram(datagram.time) {
            return DatagramVerdict::Stale(signer);
        }
        self.pass(&signer, datagram.number, datagram.time, now);
        DatagramVerdict::Verified(signer)
    }

    /// Returns whether a timestamp rules out a replay that the windows would not detect.
    pub(crate) fn is_fresh_datagram(&self, time: u64) -> bool {
        time >= self.datagrams.forgotten_until && !self.predates_start(time)
    }

    pub(crate) fn seal_datagram(
        &mut self,
        to: MemberId,
        bytes: &[u8],
        now: LocalTime,
    ) -> Option<Vec<u8>> {
        let number = MessageNumber(self.next_datagram_number());
        let order = MessageOrder { number, ..MessageOrder::default() };
        self.seal(to, SealPurpose::Unreliable, order, bytes, now)
    }

    /// Decrypts a sealed unreliable message. Returns `None` if it is invalid or a replay.
    pub(crate) fn open_datagram(
        &mut self,
        envelope: Vec<u8>,
        now: LocalTime,
    ) -> Option<OpenedEnvelope> {
        let opened = self.open(SealPurpose::Unreliable, envelope)?;
        let known = self.datagrams.senders.get(&opened.sender.log);
        let number = opened.header.order.number.0;
        if known.is_some_and(|it| it.is_replay(number)) {
            return None;
        }
        self.pass(&opened.sender, number, opened.header.time, now);
        Some(opened)
    }

    /// Records a sequence number in its sender's replay window. If there are too many senders, the
    /// window of the sender that has been idle longest is discarded. A sender whose timestamps are
    /// ahead of the service, as after an outage, is spared, because only its window detects
    /// replays.
    fn pass(
        &mut self,
        certificate: &Arc<MemberCertificate>,
        number: u64,
        time: u64,
        now: LocalTime,
    ) {
        let senders = &mut self.datagrams.senders;
        let log = certificate.log;
        let sender = senders.entry(log).or_insert_with(|| {
            let (certificate, passed) = (Arc::clone(certificate), BTreeSet::new());
            DatagramSender { certificate, passed, signed_at: time, active_at: now }
        });
        sender.passed.insert(number);
        if sender.passed.len() > WINDOW_MESSAGES {
            sender.passed.pop_first();
        }
        sender.certificate = Arc::clone(certificate);
        (sender.signed_at, sender.active_at) = (time.max(sender.signed_at), now);
        let present = self.clock.estimate(now + SIGNED_TIME_MARGIN);
        if senders.len() > SENDERS_MAX.get()
            && let Some((&idlest, _)) =
                senders.iter().min_by_key(|(_, it)| (it.signed_at > present, it.active_at))
            && let Some(sender) = senders.remove(&idlest)
        {
            let bound = self.forgetting_bound(sender.signed_at, now);
            self.datagrams.forgotten_until = self.datagrams.forgotten_until.max(bound);
        }
    }
}
