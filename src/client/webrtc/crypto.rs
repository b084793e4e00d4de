//! Gives dimpl the cryptography of ring, which QUIC uses anyway. Its own providers would add
//! aws-lc or some thirty crates to the build.
//!
//! Only the algorithms that every browser must have are offered (RFC 8827, 6.5): ECDHE and ECDSA on
//! P-256, with AES-128-GCM and SHA-256.

use std::fmt;

use dimpl::{
    CryptoError, CryptoOperation,
    crypto::{
        Aad, ActiveKeyExchange, Buf, Cipher, CryptoProvider, Dtls12CipherSuite, Dtls13CipherSuite,
        HashAlgorithm, HashContext, HashProvider, HmacProvider, KeyProvider, NamedGroup, Nonce,
        SecureRandom, SignatureAlgorithm, SignatureVerifier, SigningKey,
        SupportedDtls12CipherSuite, SupportedDtls13CipherSuite, SupportedKxGroup, TmpBuf,
    },
};
use ring::{
    aead, agreement, digest, hmac,
    rand::SystemRandom,
    signature::{self, EcdsaKeyPair},
};

use super::certificate::public_key;

pub(super) const PROVIDER: CryptoProvider = CryptoProvider {
    kx_groups: &[&RingProvider],
    signature_verification: &RingProvider,
    key_provider: &RingProvider,
    secure_random: &RingProvider,
    hash_provider: &RingProvider,
    hmac_provider: &RingProvider,
    cipher_suites: &[&RingProvider],
    dtls13_cipher_suites: &[&RingProvider],
};

#[derive(Debug)]
struct RingProvider;

fn failed<E>(operation: CryptoOperation) -> impl FnOnce(E) -> CryptoError {
    move |_| CryptoError::OperationFailed(operation)
}

impl SupportedDtls12CipherSuite for RingProvider {
    fn suite(&self) -> Dtls12CipherSuite {
        Dtls12CipherSuite::ECDHE_ECDSA_AES128_GCM_SHA256
    }

    fn hash_algorithm(&self) -> HashAlgorithm {
        HashAlgorithm::SHA256
    }

    fn key_lengths(&self) -> (usize, usize, usize) {
        (0, aead::AES_128_GCM.key_len(), 4)
    }

    fn explicit_nonce_len(&self) -> usize {
        8
    }

    fn tag_len(&self) -> usize {
        aead::AES_128_GCM.tag_len()
    }

    fn create_cipher(&self, key: &[u8]) -> Result<Box<dyn Cipher>, CryptoError> {
        RecordCipher::boxed(&aead::AES_128_GCM, key)
    }
}

/// Only DTLS 1.2 is used, but dimpl refuses a provider without a working suite of DTLS 1.3.
impl SupportedDtls13CipherSuite for RingProvider {
    fn suite(&self) -> Dtls13CipherSuite {
        Dtls13CipherSuite::CHACHA20_POLY1305_SHA256
    }

    fn hash_algorithm(&self) -> HashAlgorithm {
        HashAlgorithm::SHA256
    }

    fn key_len(&self) -> usize {
        aead::CHACHA20_POLY1305.key_len()
    }

    fn iv_len(&self) -> usize {
        aead::NONCE_LEN
    }

    fn tag_len(&self) -> usize {
        aead::CHACHA20_POLY1305.tag_len()
    }

    fn create_cipher(&self, key: &[u8]) -> Result<Box<dyn Cipher>, CryptoError> {
        RecordCipher::boxed(&aead::CHACHA20_POLY1305, key)
    }

    fn encrypt_sn(&self, key: &[u8], sample: &[u8; 16]) -> [u8; 16] {
        let key = aead::quic::HeaderProtectionKey::new(&aead::quic::CHACHA20, key);
        let short = key.and_then(|it| it.new_mask(sample)).expect("the lengths are the suite's");
        let mut mask = [0; 16];
        mask[..short.len()].copy_from_slice(&short);
        mask
    }
}

#[derive(Debug)]
struct RecordCipher(aead::LessSafeKey);

impl RecordCipher {
    fn boxed(kind: &'static aead::Algorithm, key: &[u8]) -> Result<Box<dyn Cipher>, CryptoError> {
        let key =
            aead::UnboundKey::new(kind, key).map_err(failed(CryptoOperation::CreateCipher))?;
        Ok(Box::new(Self(aead::LessSafeKey::new(key))))
    }
}

fn ring_nonce(nonce: Nonce) -> Result<aead::Nonce, CryptoError> {
    aead::Nonce::try_assume_unique_for_key(&nonce).map_err(|_| CryptoError::InvalidNonce)
}

impl Cipher for RecordCipher {
    fn encrypt(&mut self, text: &mut Buf, aad: Aad, nonce: Nonce) -> Result<(), CryptoError> {
        let sealed =
            self.0.seal_in_place_append_tag(ring_nonce(nonce)?, aead::Aad::from(&*aad), text);
        sealed.map_err(failed(CryptoOperation::Encrypt))
    }

    fn decrypt(
        &mut self,
        text: &mut TmpBuf<'_>,
        aad: Aad,
        nonce: Nonce,
    ) -> Result<(), CryptoError> {
        let plain = self.0.open_in_place(ring_nonce(nonce)?, aead::Aad::from(&*aad), text.as_mut());
        let length = plain.map_err(failed(CryptoOperation::Decrypt))?.len();
        text.truncate(length);
        Ok(())
    }
}

impl SupportedKxGroup for RingProvider {
    fn name(&self) -> NamedGroup {
        NamedGroup::Secp256r1
    }

    fn start_exchange(&self, _: Buf) -> Result<Box<dyn ActiveKeyExchange>, CryptoError> {
        let private =
            agreement::EphemeralPrivateKey::generate(&agreement::ECDH_P256, &SystemRandom::new())
                .map_err(failed(CryptoOperation::GenerateEphemeralKey))?;
        let public =
            private.compute_public_key().map_err(failed(CryptoOperation::ComputePublicKey))?;
        Ok(Box::new(KeyExchange { private, public }))
    }
}

#[derive(Debug)]
struct KeyExchange {
    private: agreement::EphemeralPrivateKey,
    public: agreement::PublicKey,
}

impl ActiveKeyExchange for KeyExchange {
    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn complete(self: Box<Self>, peer: &[u8], out: &mut Buf) -> Result<(), CryptoError> {
        let peer = agreement::UnparsedPublicKey::new(&agreement::ECDH_P256, peer);
        agreement::agree_ephemeral(self.private, &peer, |secret| replace(out, secret))
            .map_err(failed(CryptoOperation::CompleteKeyExchange))
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::Secp256r1
    }
}

impl SignatureVerifier for RingProvider {
    fn verify_signature(
        &self,
        certificate: &[u8],
        data: &[u8],
        signed: &[u8],
        hash: HashAlgorithm,
        kind: SignatureAlgorithm,
    ) -> Result<(), CryptoError> {
        // dimpl offers the peer both hashes.
        let algorithm = match (kind, hash) {
            (SignatureAlgorithm::ECDSA, HashAlgorithm::SHA256) => {
                &signature::ECDSA_P256_SHA256_ASN1
            }
            (SignatureAlgorithm::ECDSA, HashAlgorithm::SHA384) => {
                &signature::ECDSA_P256_SHA384_ASN1
            }
            _ => return Err(CryptoError::UnsupportedSignaturePair { signature: kind, hash }),
        };
        let key = public_key(certificate).ok_or(CryptoError::UnsupportedPublicKeyAlgorithm)?;
        let verified = signature::UnparsedPublicKey::new(algorithm, key).verify(data, signed);
        verified.map_err(failed(CryptoOperation::VerifySignature))
    }
}

impl KeyProvider for RingProvider {
    fn load_private_key(&self, pkcs8: &[u8]) -> Result<Box<dyn SigningKey>, CryptoError> {
        let algorithm = &signature::ECDSA_P256_SHA256_ASN1_SIGNING;
        let key = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8, &SystemRandom::new());
        Ok(Box::new(HandshakeSigner(key.map_err(failed(CryptoOperation::LoadPrivateKey))?)))
    }
}

#[derive(Debug)]
struct HandshakeSigner(EcdsaKeyPair);

impl SigningKey for HandshakeSigner {
    fn sign(&mut self, data: &[u8], hash: HashAlgorithm, out: &mut Buf) -> Result<(), CryptoError> {
        let key_hash = self.hash_algorithm();
        if hash != key_hash {
            return Err(CryptoError::SigningKeyHashMismatch { key_hash, requested: hash });
        }
        let signed = self.0.sign(&SystemRandom::new(), data);
        replace(out, signed.map_err(failed(CryptoOperation::Sign))?.as_ref());
        Ok(())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }

    fn hash_algorithm(&self) -> HashAlgorithm {
        HashAlgorithm::SHA256
    }

    fn supported_hash_algorithms(&self) -> &[HashAlgorithm] {
        &[HashAlgorithm::SHA256]
    }
}

/// dimpl draws a nonce for every record, so ring's generator would cost a system call per packet.
/// This is the thread's cryptographic generator, which the system seeds.
impl SecureRandom for RingProvider {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), CryptoError> {
        rand::fill(bytes);
        Ok(())
    }
}

/// dimpl asks only for the hash of a cipher suite, and both suites have SHA-256.
impl HashProvider for RingProvider {
    fn create_hash(&self, _: HashAlgorithm) -> Box<dyn HashContext> {
        Box::new(TranscriptHash(digest::Context::new(&digest::SHA256)))
    }
}

struct TranscriptHash(digest::Context);

impl fmt::Debug for TranscriptHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TranscriptHash")
    }
}

impl HashContext for TranscriptHash {
    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn clone_and_finalize(&self, out: &mut Buf) {
        replace(out, self.0.clone().finish().as_ref());
    }
}

impl HmacProvider for RingProvider {
    fn hmac(
        &self,
        hash: HashAlgorithm,
        key: &[u8],
        data: &[u8],
        out: &mut [u8],
    ) -> Result<usize, CryptoError> {
        let out =
            out.get_mut(..digest::SHA256_OUTPUT_LEN).filter(|_| hash == HashAlgorithm::SHA256);
        let out = out.ok_or(CryptoError::UnsupportedHmacHash(hash))?;
        out.copy_from_slice(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data).as_ref());
        Ok(out.len())
    }
}

fn replace(buffer: &mut Buf, bytes: &[u8]) {
    buffer.clear();
    buffer.extend_from_slice(bytes);
}
