//! Encrypts addressed messages, so that the members that forward them can neither read nor forge
//! them. HPKE's authenticated mode derives a key for each sender and recipient. That key is
//! exported and used with an explicit counter as the nonce, because HPKE's own encryption contexts
//! allow neither loss nor reordering. A counter is never used twice with the same key.

use std::{collections::BTreeMap, sync::Arc};

use curve25519_dalek::edwards::CompressedEdwardsY;
use hpke::{
    Deserializable as _, Kem, OpModeR, OpModeS, Serializable as _, aead::ExportOnlyAead,
    kdf::HkdfSha256, kem::X25519HkdfSha256 as SealingKem, setup_receiver, setup_sender_with_rng,
};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey},
    digest::{SHA512, digest},
};

use super::{super::clock::LocalTime, Keyring};
use crate::{
    base::{ids::MemberId, keys::MemberKey},
    client::core::{bound::TableBound, random::CoreRandom},
    wire::{
        certificate::{MemberCertificate, signing_context},
        delivery::MessageLogId,
        direct::{
            CALL_ENVELOPE, ENVELOPE_BYTES, ENVELOPE_HEAD_BYTES, EnvelopeHead, MessageOrder,
            SEALED_HEADER_BYTES, SealedHeader,
        },
    },
};

/// The most keys that are cached for each direction. A full cache is cleared, and keys are derived
/// again when they are needed.
const PAIRS_MAX: TableBound = TableBound::new(1024, 3);

const EXPORT_CONTEXT: &[u8] = b"key";

/// What an envelope holds. The value is authenticated, so that neither a forwarder nor the service
/// can replay one kind as another.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SealPurpose {
    Reliable = 1,
    Unreliable = 2,
    Parcel = 3,
    Call = 4,
}

impl SealPurpose {
    pub(crate) fn of_reliable(is_call: bool) -> Self {
        if is_call { Self::Call } else { Self::Reliable }
    }
}

#[derive(Debug)]
struct SendingKey {
    recipient: MemberKey,
    encapsulated: [u8; 32],
    key: LessSafeKey,
    counter: u64,
}

#[derive(Debug)]
struct ReceivingKey {
    sender: Arc<MemberCertificate>,
    encapsulated: [u8; 32],
    key: LessSafeKey,
}

/// The cached symmetric keys for the envelopes that this node sends and receives.
#[derive(Debug, Default)]
pub(super) struct SealKeys {
    sending: BTreeMap<MemberId, SendingKey>,
    receiving: BTreeMap<MessageLogId, ReceivingKey>,
}

/// A message that provably comes from `sender`.
#[derive(Debug)]
pub(crate) struct OpenedEnvelope {
    pub(crate) sender: Arc<MemberCertificate>,
    pub(crate) header: SealedHeader,
    pub(crate) bytes: Vec<u8>,
}

impl Keyring {
    /// Encrypts a message for a member. Returns `None` if this node has no certificate, or knows no
    /// usable key of that member.
    pub(crate) fn seal(
        &mut self,
        to: MemberId,
        purpose: SealPurpose,
        order: MessageOrder,
        message: &[u8],
        now: LocalTime,
    ) -> Option<Vec<u8>> {
        self.seal_with((to, self.key_of(to)?), purpose, order, message, now)
    }

    /// Like [`Self::seal`], for a recipient whose key the caller has.
    pub(super) fn seal_with(
        &mut self,
        (to, recipient): (MemberId, MemberKey),
        purpose: SealPurpose,
        order: MessageOrder,
        message: &[u8],
        now: LocalTime,
    ) -> Option<Vec<u8>> {
        let time = self.clock.latest(now);
        if self.seals.sending.get(&to).is_none_or(|known| known.recipient != recipient) {
            let key = self.encapsulate(to, recipient)?;
            if self.seals.sending.len() >= PAIRS_MAX.get() {
                self.seals.sending.clear();
            }
            self.seals.sending.insert(to, key);
        }
        let sender = (**self.own.as_ref()?).clone();
        let SendingKey { encapsulated, key, counter, .. } = self.seals.sending.get_mut(&to)?;
        *counter += 1;
        let mut out = Vec::with_capacity(ENVELOPE_BYTES + message.len());
        EnvelopeHead { sender, encapsulated: *encapsulated, counter: *counter }.encode(&mut out);
        if matches!(purpose, SealPurpose::Call) {
            out[0] = CALL_ENVELOPE;
        }
        SealedHeader { order, time }.encode(&mut out);
        out.extend_from_slice(message);
        let aad = Aad::from([purpose as u8]);
        let plaintext = &mut out[ENVELOPE_HEAD_BYTES..];
        let tag = key.seal_in_place_separate_tag(nonce(*counter), aad, plaintext).ok()?;
        out.extend_from_slice(tag.as_ref());
        Some(out)
    }

    /// Decrypts an envelope. If its header is well-formed but it cannot be authenticated, it is
    /// counted as rejected.
    pub(crate) fn open(
        &mut self,
        purpose: SealPurpose,
        mut bytes: Vec<u8>,
    ) -> Option<OpenedEnvelope> {
        let EnvelopeHead { sender, encapsulated, counter } = EnvelopeHead::parse(&bytes)?;
        let member = sender.member;
        let log = sender.log;
        let known = self.seals.receiving.get(&log);
        let is_known =
            known.is_some_and(|it| *it.sender == sender && it.encapsulated == encapsulated);
        let new = if is_known { None } else { self.decapsulate(sender, encapsulated) };
        let key = if is_known { self.seals.receiving.get(&log) } else { new.as_ref() };
        let opened = key.and_then(|ReceivingKey { sender, key, .. }| {
            let aad = Aad::from([purpose as u8]);
            let ciphertext = &mut bytes[ENVELOPE_HEAD_BYTES..];
            let plaintext = key.open_in_place(nonce(counter), aad, ciphertext).ok()?;
            Some((Arc::clone(sender), SealedHeader::parse(plaintext)?, plaintext.len()))
        });
        let Some((sender, header, length)) = opened else {
            self.reject(member, "seal");
            return None;
        };
        if let Some(new) = new {
            if self.seals.receiving.len() >= PAIRS_MAX.get() {
                self.seals.receiving.clear();
            }
            self.seals.receiving.insert(log, new);
        }
        bytes.truncate(ENVELOPE_HEAD_BYTES + length);
        bytes.drain(..ENVELOPE_HEAD_BYTES + SEALED_HEADER_BYTES);
        Some(OpenedEnvelope { sender, header, bytes })
    }

    fn encapsulate(&self, to: MemberId, recipient: MemberKey) -> Option<SendingKey> {
        let info = self.pair_info(self.own.as_ref()?, to);
        let mode = OpModeS::Auth((self.private_key()?, sealing_key(self.own_key())?));
        let (encapsulated, context) =
            setup_sender_with_rng::<ExportOnlyAead, HkdfSha256, SealingKem>(
                &mode,
                &sealing_key(recipient)?,
                &info,
                &mut CoreRandom(&self.rng),
            )
            .ok()?;
        let mut secret = [0; 32];
        context.export(EXPORT_CONTEXT, &mut secret).ok()?;
        let encapsulated = encapsulated.to_bytes().into();
        Some(SendingKey { recipient, encapsulated, key: cipher(secret), counter: 0 })
    }

    fn decapsulate(
        &mut self,
        sender: MemberCertificate,
        encapsulated: [u8; 32],
    ) -> Option<ReceivingKey> {
        let sender = self.accept(sender)?;
        let context = setup_receiver::<ExportOnlyAead, HkdfSha256, SealingKem>(
            &OpModeR::Auth(sealing_key(sender.keys.signing)?),
            &self.private_key()?,
            &<SealingKem as Kem>::EncappedKey::from_bytes(&encapsulated).ok()?,
            &self.pair_info(&sender, self.own.as_ref()?.member),
        )
        .ok()?;
        let mut secret = [0; 32];
        context.export(EXPORT_CONTEXT, &mut secret).ok()?;
        Some(ReceivingKey { sender, encapsulated, key: cipher(secret) })
    }

    /// Derives this node's X25519 private key from its Ed25519 seed (RFC 8032, 5.1.5). Both
    /// algorithms clamp the scalar in the same way, so it matches the result of [`sealing_key`].
    fn private_key(&self) -> Option<<SealingKem as Kem>::PrivateKey> {
        let hash = digest(&SHA512, &self.keys.seed);
        <SealingKem as Kem>::PrivateKey::from_bytes(&hash.as_ref()[..32]).ok()
    }

    /// Returns HPKE's `info` string, which makes the derived key valid only for this chain, this
    /// sending process and this recipient.
    fn pair_info(&self, sender: &MemberCertificate, to: MemberId) -> Vec<u8> {
        let mut info = signing_context("seal", &self.chain);
        info.extend(
            [sender.member.number(), sender.log.0, to.number()]
                .map(u64::to_be_bytes)
                .as_flattened(),
        );
        info
    }
}

/// Converts a member's Ed25519 public key to X25519, as libsodium and age do. There is deliberately
/// no separate encryption key: a malicious service could certify its own encryption key beside the
/// signing key that a program trusts, and then read and forge sealed messages.
fn sealing_key(key: MemberKey) -> Option<<SealingKem as Kem>::PublicKey> {
    let point = CompressedEdwardsY(*key.as_bytes()).decompress()?.to_montgomery();
    <SealingKem as Kem>::PublicKey::from_bytes(point.as_bytes()).ok()
}

/// Builds the cipher with `ring`, which is fast even in a debug build. The `hpke` crate's cipher is
/// so slow without optimisation that it would stall the node.
fn cipher(secret: [u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &secret).expect("the key has 32 bytes"))
}

fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}
