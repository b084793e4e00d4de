//! The messages of a transfer: a prefix, a header in postcard's encoding, and a payload.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{access::PrivateEntries, content::FileContent, list::ListTotals};

/// Tells these messages from those of other programs in the room. The last byte is the version.
const PREFIX: &[u8] = b"EMFT\x01";

/// Bounds all texts and lists, and what decoding them allocates.
const HEADER_BYTES_MAX: usize = 4096;

/// The most ranges in one request. A receiver asks for further ones in later rounds.
pub(super) const REQUEST_RANGES_MAX: usize = 64;

/// Names a receiver's folder on its machine, for one transfer.
pub(super) type PlaceDigest = [u8; 32];

/// A message about one transfer, which its sender identifies by a random number.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TransferMessage<'a> {
    pub(super) transfer: u64,
    pub(super) header: TransferHeader,
    /// The data of a block, the [`OfferDetails`] of an offer, or the [`PlaceDigest`] of a report.
    pub(super) payload: &'a [u8],
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TransferHeader {
    /// Broadcast. All blocks of earlier rounds precede it.
    Offer { round: u64, sender: String, file: OfferedFile },
    /// Broadcast.
    Block { index: u64 },
    /// Broadcast. The sender has finished or given up.
    End,
    /// From a receiver to the sender.
    Report { receiver: String, state: ReceiverState },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OfferedFile {
    /// Of a file, one that every system allows.
    pub(super) name: String,
    pub(super) content: FileContent,
}

/// What the header of an offer has no field for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum OfferDetails {
    /// The file's own name, where the header has a substitute or the file is private.
    Name(Vec<u8>),
    /// The offered file is a list of files, whose blocks follow its own.
    List(ListTotals),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct TransferOffer {
    pub(super) file: OfferedFile,
    pub(super) details: Option<OfferDetails>,
    /// Follows the details in the payload, so it is empty without them.
    pub(super) private: PrivateEntries,
}

impl TransferOffer {
    pub(super) fn new(file: OfferedFile, payload: &[u8]) -> Self {
        let start = &payload[..payload.len().min(HEADER_BYTES_MAX)];
        let (details, private) = match postcard::take_from_bytes(start) {
            Ok((details, rest)) => (Some(details), &payload[start.len() - rest.len()..]),
            Err(_) => (None, &[][..]),
        };
        Self { file, details, private: PrivateEntries::from_bytes(private) }
    }

    pub(super) fn payload(&self) -> Vec<u8> {
        let encode = |it| postcard::to_vec(it).expect("all details can be encoded");
        let details = self.details.as_ref().map_or_default(encode);
        [&details, self.private.as_bytes()].concat()
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.details, Some(OfferDetails::List(_)))
    }

    /// Returns the size of all its files.
    pub(super) fn bytes(&self) -> u64 {
        match &self.details {
            Some(OfferDetails::List(totals)) => totals.bytes,
            Some(OfferDetails::Name(_)) | None => self.file.content.size,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ReceiverState {
    /// It has `blocks` blocks and asks for `missing`, having seen the offer of `round`.
    Receiving { round: u64, blocks: u64, missing: Vec<Range<u64>> },
    /// It has every file under its name, and the digests match.
    Confirmed,
    /// It will not have every file.
    Refused { reason: String },
    /// It is leaving the room without the file.
    Stopped,
}

impl<'a> TransferMessage<'a> {
    #[cfg(test)]
    fn new(transfer: u64, header: TransferHeader) -> Self {
        Self { transfer, header, payload: &[] }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let header = postcard::to_vec(&(self.transfer, &self.header));
        [PREFIX, &header.expect("every header can be encoded"), self.payload].concat()
    }

    /// Returns `None` for anything but a valid message.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let bytes = bytes.strip_prefix(PREFIX)?;
        let start = &bytes[..bytes.len().min(HEADER_BYTES_MAX)];
        let ((transfer, header), rest) = postcard::take_from_bytes(start).ok()?;
        if let TransferHeader::Report { state: ReceiverState::Receiving { missing, .. }, .. } =
            &header
            && missing.len() > REQUEST_RANGES_MAX
        {
            return None;
        }
        Some(Self { transfer, header, payload: &bytes[start.len() - rest.len()..] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::Target;

    fn report(state: ReceiverState) -> TransferMessage<'static> {
        TransferMessage::new(7, TransferHeader::Report { receiver: "b".into(), state })
    }

    fn request(ranges: usize) -> TransferMessage<'static> {
        report(ReceiverState::Receiving { round: 1, blocks: 2, missing: vec![2..300; ranges] })
    }

    fn file() -> OfferedFile {
        OfferedFile { name: "f".into(), content: FileContent { size: 128, digest: [9; 32] } }
    }

    fn examples() -> [(TransferMessage<'static>, Vec<u8>); 7] {
        let offer = TransferHeader::Offer { round: 1, sender: "a".into(), file: file() };
        let block = TransferHeader::Block { index: 3 };
        [
            (TransferMessage::new(7, offer), [&b"\0\x01\x01a\x01f\x80\x01"[..], &[9; 32]].concat()),
            (TransferMessage { transfer: 7, header: block, payload: b"xy" }, b"\x01\x03xy".into()),
            (TransferMessage::new(7, TransferHeader::End), b"\x02".into()),
            (request(1), b"\x03\x01b\0\x01\x02\x01\x02\xac\x02".into()),
            (report(ReceiverState::Confirmed), b"\x03\x01b\x01".into()),
            (report(ReceiverState::Refused { reason: "no".into() }), b"\x03\x01b\x02\x02no".into()),
            (report(ReceiverState::Stopped), b"\x03\x01b\x03".into()),
        ]
    }

    #[test]
    fn the_encoding_is_the_documented_one() {
        for (message, body) in examples() {
            let bytes = [&b"EMFT\x01\x07"[..], &body].concat();
            assert_eq!(message.encode(), bytes);
            assert_eq!(TransferMessage::decode(&bytes), Some(message));
        }
        let list = Some(OfferDetails::List(ListTotals { files: 2, bytes: 3 }));
        let long = [&b"\x01\x02\x03"[..], &[7; 2 * HEADER_BYTES_MAX]].concat();
        for (details, private, payload) in [
            (None, &b""[..], &b""[..]),
            (Some(OfferDetails::Name(b"f?".into())), b"", b"\0\x02f?"),
            (Some(OfferDetails::Name(b"f".into())), b"\x01", b"\0\x01f\x01"),
            (list.clone(), b"", b"\x01\x02\x03"),
            (list, &long[3..], &long),
        ] {
            let private = PrivateEntries::from_bytes(private);
            let offer = TransferOffer { file: file(), details, private };
            assert_eq!(offer.payload(), payload);
            assert_eq!(TransferOffer::new(file(), payload), offer);
        }
    }

    #[test]
    fn lists_and_texts_are_bounded() {
        let is_valid = |it: TransferMessage<'_>| TransferMessage::decode(&it.encode()).is_some();
        assert!(is_valid(request(REQUEST_RANGES_MAX)));
        assert!(!is_valid(request(REQUEST_RANGES_MAX + 1)));
        assert!(!is_valid(report(ReceiverState::Refused { reason: "x".repeat(HEADER_BYTES_MAX) })));
    }

    #[test]
    fn fuzz_transfer_messages() {
        let target = Target::new("transfer", 256 * 1024).with(examples().map(|it| it.0.encode()));
        target.run(20_000, |bytes, _| {
            let Some(message) = TransferMessage::decode(bytes) else { return false };
            assert_eq!(TransferMessage::decode(&message.encode()), Some(message));
            true
        });
    }
}
