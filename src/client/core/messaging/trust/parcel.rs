//! Signs and seals the messages that travel through the service. The seal keeps the service from
//! reading or changing them. The signature lets their recipient pass them on to other members.

use std::sync::Arc;

use super::{super::clock::LocalTime, BatchProof, Keyring, SealPurpose};
use crate::{
    base::{ids::MemberId, keys::MemberKey},
    wire::{delivery::MessageChunk, direct::MessageOrder, parcel::Parcel},
};

impl Keyring {
    /// Returns a sealed [`Parcel`] of this node's messages. Returns `None` without a certificate,
    /// or if the recipient's key is unusable.
    pub(crate) fn seal_parcel(
        &mut self,
        to: (MemberId, MemberKey),
        (first, earlier_age): (u64, u32),
        messages: Vec<(u32, MessageChunk)>,
        now: LocalTime,
    ) -> Option<Vec<u8>> {
        let (signed_at, sent_at) = (self.clock.latest(now), self.likely_service_time(now));
        let mut parcel =
            Parcel { signature: [0; 64], signed_at, sent_at, first, earlier_age, messages };
        let own = self.own.as_ref()?;
        let signed = parcel.batch(own.log).signed_bytes(&self.chain, own.member);
        parcel.signature = self.keys.sign(&signed);
        self.seal_with(to, SealPurpose::Parcel, MessageOrder::default(), &parcel.encode(), now)
    }

    /// Decrypts a parcel, and returns it with the proof of its messages if that is valid.
    pub(crate) fn open_parcel(&mut self, sealed: Vec<u8>) -> Option<(Parcel, Arc<BatchProof>)> {
        let opened = self.open(SealPurpose::Parcel, sealed)?;
        let (parcel, signer) = (Parcel::parse(&opened.bytes)?, opened.sender);
        let batch = parcel.batch(signer.log);
        let signed = batch.signed_bytes(&self.chain, signer.member);
        let is_valid = self.verify(&signer, &signed, &batch.signature);
        is_valid.then(|| (parcel, self.prove(signer, batch, false)))
    }

    /// See [`ServiceClock::likely`](super::ServiceClock::likely).
    pub(crate) fn likely_service_time(&self, now: LocalTime) -> u64 {
        self.clock.likely(now)
    }
}
