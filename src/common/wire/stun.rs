//! STUN Binding over UDP (RFC 8489). The codec is stun-types.
//!
//! Only well-formed Binding requests are answered. Responses, indications and malformed messages
//! never are, so two servers cannot be tricked into a loop. There is no authentication, which
//! section 12 advises against for such a server, and no SOFTWARE attribute, which would only
//! increase amplification.
//!
//! Classic STUN clients (RFC 3489) send no magic cookie: that field is part of their 16-byte
//! transaction id. They receive a plain MAPPED-ADDRESS, as RFC 5389, 12.2 specifies. This server
//! has no second address, so a CHANGE-REQUEST that asks for a change gets error 420.

use std::net::SocketAddr;

use turn_client_proto::types::stun::{
    attribute::{
        Attribute as _, AttributeExt as _, AttributeStaticType as _, AttributeType, ErrorCode,
        Fingerprint, MappedSocketAddr, MessageIntegrity, MessageIntegritySha256, RawAttribute,
        UnknownAttributes, XorMappedAddress,
    },
    message::{
        BINDING, Message, MessageClass, MessageHeader, MessageType, MessageWrite as _,
        MessageWriteExt as _, MessageWriteVec, TransactionId,
    },
};

use crate::base::ids::Endpoint;

const BINDING_REQUEST: [u8; 2] = [0, 1];
const BINDING_SUCCESS: [u8; 2] = [1, 1];

const MAPPED_ADDRESS: AttributeType = AttributeType::new(1);
const CHANGE_REQUEST: AttributeType = AttributeType::new(3);

/// The comprehension-required attributes that RFC 8489 itself defines (18.3). They are recognised,
/// and mostly ignored.
const KNOWN: &[u16] = &[0x01, 0x06, 0x08, 0x09, 0x0a, 0x14, 0x15, 0x1c, 0x1d, 0x1e, 0x20];

/// Those of RFC 3489. RESPONSE-ADDRESS is excluded, because it would direct the response at a third
/// party.
const KNOWN_CLASSIC: &[u16] = &[0x01, 0x04, 0x05, 0x06, 0x07, 0x08, 0x09, 0x0a, 0x0b];

/// The flags of CHANGE-REQUEST (RFC 3489, 11.2.4): another address, another port.
const CHANGES: u8 = 0x06;

/// A parsed Binding request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindingRequest {
    /// The cookie and transaction id, or a classic 16-byte id. The response echoes it.
    transaction: u128,
    /// Whether the request follows RFC 3489, and so has no magic cookie.
    is_classic: bool,
    /// Whether the request has a FINGERPRINT, in which case the response gets a FINGERPRINT too.
    fingerprint: bool,
    /// Unknown comprehension-required attributes.
    unknown: Vec<AttributeType>,
}

/// A STUN message that must not be answered: not a Binding request, or malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("STUN, but not a well-formed Binding request")]
pub struct Unanswerable;

/// Returns whether a datagram looks like STUN, even if it is malformed. It must have two leading
/// zero bits and the magic cookie (section 5), or else a message type of RFC 3489 and a correct
/// length field.
pub fn is_stun(datagram: &[u8]) -> bool {
    let classic_types = [[0, 1], [1, 1], [1, 0x11], [0, 2], [1, 2], [1, 0x12]];
    MessageHeader::from_bytes(datagram).is_ok()
        || classic_types.into_iter().any(|kind| is_whole(datagram, kind))
}

/// Returns whether a datagram has this message type, and the length that its header states.
fn is_whole(datagram: &[u8], kind: [u8; 2]) -> bool {
    let length = datagram.len().checked_sub(MessageHeader::LENGTH);
    let Some(Ok(length)) = length.map(u16::try_from) else { return false };
    datagram[..2] == kind && datagram[2..4] == length.to_be_bytes()
}

/// Returns all attributes of a whole message of this type. [`Message::from_bytes`] would refuse a
/// message of RFC 3489, and overlook a wrong FINGERPRINT behind an attribute that it ignores.
fn attributes(datagram: &[u8], kind: [u8; 2]) -> Option<Vec<RawAttribute<'_>>> {
    let mut rest = is_whole(datagram, kind).then(|| &datagram[MessageHeader::LENGTH..])?;
    let mut attributes = Vec::new();
    while !rest.is_empty() {
        let attribute = RawAttribute::from_bytes(rest).ok()?;
        rest = rest.get(attribute.padded_len()..)?;
        attributes.push(attribute);
    }
    Some(attributes)
}

fn binding(class: MessageClass, transaction: TransactionId) -> MessageWriteVec {
    let kind = MessageType::from_class_method(class, BINDING);
    Message::builder(kind, transaction, MessageWriteVec::with_capacity(64))
}

impl BindingRequest {
    /// Reads a datagram that [`is_stun`].
    pub fn parse(datagram: &[u8]) -> Result<Self, Unanswerable> {
        let mut attributes = attributes(datagram, BINDING_REQUEST).ok_or(Unanswerable)?;
        let transaction = u128::from_be_bytes(*datagram[4..].first_chunk().ok_or(Unanswerable)?);
        let is_classic = MessageHeader::from_bytes(datagram).is_err();
        let is_fingerprint =
            |it: &RawAttribute<'_>| it.get_type() == Fingerprint::TYPE && !is_classic;
        let fingerprint = attributes.pop_if(|last| is_fingerprint(last));
        let is_right = |it: &RawAttribute<'_>| {
            let checksum = Fingerprint::compute(&[&datagram[..datagram.len() - it.padded_len()]]);
            Fingerprint::try_from(it).is_ok_and(|it| *it.fingerprint() == checksum)
        };
        if attributes.iter().any(is_fingerprint) || !fingerprint.as_ref().is_none_or(is_right) {
            return Err(Unanswerable);
        }
        let known = if is_classic { KNOWN_CLASSIC } else { KNOWN };
        let unknown = attributes
            .iter()
            .filter(|it| {
                it.get_type() != CHANGE_REQUEST
                    || !matches!(*it.value, [_, _, _, flags] if flags & CHANGES == 0)
            })
            .map(|it| it.get_type())
            // Section 14.5: what follows the integrity attribute is ignored.
            .take_while(|kind| {
                ![MessageIntegrity::TYPE, MessageIntegritySha256::TYPE].contains(kind)
            })
            .filter(|kind| kind.comprehension_required() && !known.contains(&kind.value()))
            .collect();
        Ok(Self { transaction, is_classic, fingerprint: fingerprint.is_some(), unknown })
    }

    /// Returns the response for `source`: its address, or error 420 if the request has unknown
    /// comprehension-required attributes.
    pub fn reply(&self, source: Endpoint) -> Vec<u8> {
        let (transaction, source) = (self.transaction.into(), (source.ip, source.port).into());
        let class =
            if self.unknown.is_empty() { MessageClass::Success } else { MessageClass::Error };
        let mut reply = binding(class, transaction);
        if let Some(&last) = self.unknown.last() {
            // RFC 3489 (11.2.10) has no padding, so a list of odd length repeats an attribute.
            let mut unknown = self.unknown.clone();
            unknown.extend((self.is_classic && !unknown.len().is_multiple_of(2)).then_some(last));
            let error = ErrorCode::new(ErrorCode::UNKNOWN_ATTRIBUTE, "").expect("a valid code");
            reply.push_attribute_unchecked(&error);
            reply.push_attribute_unchecked(&UnknownAttributes::new(&unknown));
        } else if self.is_classic {
            reply.push_attribute_unchecked(&MappedSocketAddr::new(source).to_raw(MAPPED_ADDRESS));
        } else {
            // XOR protects against NATs that rewrite payloads (section 14.2).
            reply.push_attribute_unchecked(&XorMappedAddress::new(source, transaction));
        }
        if self.fingerprint {
            reply.add_fingerprint().expect("it has none yet");
        }
        // The builder has written the magic cookie over the start of a classic id.
        reply[4..MessageHeader::LENGTH].copy_from_slice(&self.transaction.to_be_bytes());
        reply.finish()
    }
}

/// Encodes a client's Binding request, which has no attributes.
pub fn binding_request(transaction: [u8; 12]) -> Vec<u8> {
    let id = transaction.into_iter().fold(0, |id, byte| id << 8 | u128::from(byte));
    binding(MessageClass::Request, id.into()).finish()
}

/// Returns the reflexive address in a valid success response.
pub fn parse_response(datagram: &[u8], transaction: [u8; 12]) -> Option<SocketAddr> {
    let header = MessageHeader::from_bytes(datagram).ok()?;
    let attributes = attributes(datagram, BINDING_SUCCESS)?;
    // RFC 3489 defines the attributes up to 0x0b.
    let is_known = |kind| matches!(kind, 0x01..=0x0b | 0x8000..) || KNOWN.contains(&kind);
    if datagram[8..MessageHeader::LENGTH] != transaction
        || !attributes.iter().all(|it| is_known(it.get_type().value()))
    {
        return None;
    }
    let find = |kind| attributes.iter().find(|it| it.get_type() == kind);
    // Prefer the XORed address, because some NATs rewrite every address that they recognise in a
    // payload (14.2).
    let address = match find(XorMappedAddress::TYPE) {
        Some(xored) => XorMappedAddress::try_from(xored).ok()?.addr(header.transaction_id()),
        None => MappedSocketAddr::from_raw(find(MAPPED_ADDRESS)?).ok()?.addr(),
    };
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Socket;

    /// RFC 5769, 2.1: a request of an ICE agent.
    const REQUEST: &str = "000100582112a442b7e7a701bc34d686fa87dfae\
        802200105354554e207465737420636c69656e74 002400046e0001ff 80290008932ff9b151263b36\
        000600096576746a3a68367659202020 000800149aeaa70cbfd8cb56781ef2b5b2d3f249c1b571a2\
        80280004e57a3bcf";
    /// RFC 5769, 2.2: a response to 192.0.2.1:32853.
    const RESPONSE_V4: &str = "0101003c2112a442b7e7a701bc34d686fa87dfae\
        8022000b7465737420766563746f7220 002000080001a147e112a643\
        000800142b91f599fd9e90c38c7489f92af9ba53f06be7d7 80280004c07d4c96";
    /// RFC 5769, 2.3: a response to [2001:db8:1234:5678:11:2233:4455:6677]:32853.
    const RESPONSE_V6: &str = "010100482112a442b7e7a701bc34d686fa87dfae\
        8022000b7465737420766563746f7220 002000140002a1470113a9faa5d3f179bc25f4b5bed2b9d9\
        00080014a382954e4be67bf11784c97c8292c275bfe3ed41 80280004c8fb0b4c";

    const TRANSACTION: &str = "b7e7a701bc34d686fa87dfae";

    fn hex(text: &str) -> Vec<u8> {
        let digits: Vec<u8> =
            text.chars().filter_map(|c| c.to_digit(16)).map(|digit| digit as u8).collect();
        digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
    }

    fn socket(text: &str) -> Endpoint {
        Socket::parse(text).unwrap().endpoint()
    }

    fn put_attribute(message: &mut Vec<u8>, kind: u16, value: &[u8]) {
        message.extend([&kind.to_be_bytes(), &(value.len() as u16).to_be_bytes(), value].concat());
        message.resize(message.len().next_multiple_of(4), 0);
    }

    /// Sets the header's length field, counting `more` bytes that will be appended.
    fn set_length(message: &mut [u8], more: usize) {
        let bytes = (message.len() - 20 + more) as u16;
        message[2..4].copy_from_slice(&bytes.to_be_bytes());
    }

    fn fingerprint(message: &[u8]) -> [u8; 4] {
        (crc32fast::hash(message) ^ 0x5354_554e).to_be_bytes()
    }

    /// Returns a request with these attributes and no fingerprint.
    fn request(attributes: &[(u16, &[u8])]) -> Vec<u8> {
        let mut message = hex(&format!("00010000 2112a442 {TRANSACTION}"));
        for (kind, value) in attributes {
            put_attribute(&mut message, *kind, value);
        }
        set_length(&mut message, 0);
        message
    }

    fn with_fingerprint(mut message: Vec<u8>) -> Vec<u8> {
        set_length(&mut message, 8);
        let checksum = fingerprint(&message);
        put_attribute(&mut message, 0x8028, &checksum);
        message
    }

    fn reply(datagram: &[u8], source: &str) -> Vec<u8> {
        BindingRequest::parse(datagram).unwrap().reply(socket(source))
    }

    #[test]
    fn addresses_are_written_as_in_the_vectors_of_rfc_5769() {
        assert_eq!(
            reply(&request(&[]), "192.0.2.1:32853"),
            hex(&format!("0101000c 2112a442 {TRANSACTION} 002000080001a147e112a643"))
        );
        assert_eq!(
            reply(&request(&[]), "[2001:db8:1234:5678:11:2233:4455:6677]:32853"),
            hex(&format!(
                "01010018 2112a442 {TRANSACTION} 002000140002a1470113a9faa5d3f179bc25f4b5bed2b9d9"
            ))
        );
        let in_vector = |vector: &str, value: &str| {
            let (vector, value) = (hex(vector), hex(value));
            vector.windows(value.len()).any(|window| window == value)
        };
        assert!(in_vector(RESPONSE_V4, "002000080001a147e112a643"));
        assert!(in_vector(RESPONSE_V6, "002000140002a1470113a9faa5d3f179bc25f4b5bed2b9d9"));
    }

    #[test]
    fn a_request_with_a_fingerprint_is_answered_with_one() {
        let answer = reply(&with_fingerprint(request(&[(0x8022, b"me")])), "192.0.2.1:32853");
        let (before, attribute) = answer.split_at(answer.len() - 8);
        assert_eq!(attribute[..4], [0x80, 0x28, 0, 4]);
        assert_eq!(attribute[4..], fingerprint(before));
        assert_eq!(answer[2..4], (answer.len() as u16 - 20).to_be_bytes());
    }

    /// Such a request has no cookie, and the response echoes its 16-byte id (RFC 5389, 12.2).
    #[test]
    fn a_request_of_rfc_3489_is_answered_with_the_plain_address() {
        let id = "000102030405060708090a0b0c0d0e0f";
        let plain = hex(&format!("00010000 {id}"));
        assert_eq!(
            reply(&plain, "192.0.2.1:32853"),
            hex(&format!("0101000c {id} 0001000800018055c0000201"))
        );
        assert_eq!(
            reply(&plain, "[2001:db8::1]:32853"),
            hex(&format!("01010018 {id} 000100140002805520010db8000000000000000000000001"))
        );
        // A CHANGE-REQUEST without flags is ignored. With a flag it gets error 420, which lists the
        // attribute twice to make the count even.
        let none = hex(&format!("00010008 {id} 0003000400000000"));
        assert_eq!(reply(&none, "192.0.2.1:32853"), reply(&plain, "192.0.2.1:32853"));
        for flags in ["02", "04", "06"] {
            let change = hex(&format!("00010008 {id} 00030004000000{flags}"));
            assert_eq!(
                reply(&change, "192.0.2.1:32853"),
                hex(&format!("01110010 {id} 0009000400000414 000a000400030003"))
            );
        }
        let elsewhere = hex(&format!("0001000c {id} 000200080001100acb007109"));
        assert_eq!(reply(&elsewhere, "192.0.2.1:32853")[..2], [1, 0x11], "RESPONSE-ADDRESS");
    }

    #[test]
    fn only_well_formed_rfc_3489_binding_requests_are_answered() {
        let id = "000102030405060708090a0b0c0d0e0f";
        for kind in ["0101", "0111", "0002", "0102", "0112"] {
            let message = hex(&format!("{kind}0000 {id}"));
            assert!(is_stun(&message), "{kind}");
            assert_eq!(BindingRequest::parse(&message), Err(Unanswerable), "{kind}");
        }
        // A datagram with another type or a wrong length is not STUN, so it gets the text reply.
        for other in ["00030000", "00010004", "0001fff0", "61620000"] {
            assert!(!is_stun(&hex(&format!("{other} {id}"))), "{other}");
        }
        let cut = hex(&format!("00010004 {id} 00030004"));
        assert_eq!(BindingRequest::parse(&cut), Err(Unanswerable));
    }

    #[test]
    fn a_change_of_address_is_refused_with_the_cookie_as_well() {
        let unknown = |flags| BindingRequest::parse(&request(&[(3, flags)])).unwrap().unknown;
        assert!(unknown(&[0; 4]).is_empty());
        for flags in [&[0, 0, 0, 2][..], &[0, 0, 0, 4], &[0, 0, 0, 6], b""] {
            assert_eq!(unknown(flags), [CHANGE_REQUEST], "{flags:?}");
        }
    }

    #[test]
    fn unknown_required_attributes_get_error_420() {
        let parsed = BindingRequest::parse(&hex(REQUEST)).unwrap();
        assert_eq!(
            parsed.unknown,
            [0x0024.into()],
            "the PRIORITY of ICE is for peers, not for servers"
        );
        let asks = request(&[(0x0003, &[0, 0, 0, 6]), (0x0026, b"pad"), (0x7fff, b"")]);
        assert_eq!(
            reply(&asks, "192.0.2.1:32853"),
            hex(&format!(
                "01110014 2112a442 {TRANSACTION} 0009000400000414 000a0006000300267fff0000"
            ))
        );
    }

    #[test]
    fn optional_and_known_attributes_are_passed_over() {
        let message = request(&[
            (0x8022, b"some software"),
            (0x0006, b"user"),
            (0xc001, b""),
            (0x0008, &[0; 20]),
            (0x7ffe, b"behind the signature"),
        ]);
        assert!(BindingRequest::parse(&message).unwrap().unknown.is_empty());
    }

    #[test]
    fn responses_indications_and_other_methods_are_never_answered() {
        for kind in [0x0101, 0x0111, 0x0011, 0x0003, 0x0004, 0x0103, 0x3fff] {
            let mut message = request(&[]);
            message[..2].copy_from_slice(&u16::to_be_bytes(kind));
            assert!(is_stun(&message));
            assert_eq!(BindingRequest::parse(&message), Err(Unanswerable), "{kind:#06x}");
        }
        for vector in [RESPONSE_V4, RESPONSE_V6] {
            assert_eq!(BindingRequest::parse(&hex(vector)), Err(Unanswerable));
        }
    }

    #[test]
    fn broken_requests_are_never_answered() {
        let good = with_fingerprint(request(&[(0x8022, b"abc")]));
        assert!(BindingRequest::parse(&good).is_ok());
        for end in 0..good.len() {
            assert!(BindingRequest::parse(&good[..end]).is_err(), "cut at {end}");
        }
        for bit in 0..good.len() * 8 {
            let mut corrupt = good.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            // Some flips turn the fingerprint into another attribute, or hide it in an attribute's
            // value.
            let passed = BindingRequest::parse(&corrupt).is_ok_and(|request| request.fingerprint);
            assert!(!passed, "bit {bit} flipped");
        }
        let mut hidden = with_fingerprint(request(&[(0x0008, &[0; 20]), (0x8022, b"ignored")]));
        assert!(BindingRequest::parse(&hidden).unwrap().fingerprint);
        *hidden.last_mut().unwrap() ^= 1;
        assert!(BindingRequest::parse(&hidden).is_err());
        let mut longer = good;
        put_attribute(&mut longer, 0x8022, b"behind the fingerprint");
        set_length(&mut longer, 0);
        assert!(BindingRequest::parse(&longer).is_err());
    }

    /// Without a fingerprint, only the length field shows whether a request is complete.
    #[test]
    fn a_length_other_than_that_of_the_datagram_is_never_answered() {
        let attributes: [&[(u16, &[u8])]; 3] =
            [&[], &[(0x8022, b"abc")], &[(0x8022, b"abcd"), (0x0006, b"user")]];
        for attributes in attributes {
            let good = request(attributes);
            assert!(BindingRequest::parse(&good).is_ok());
            let right = good.len() as u16 - 20;
            for wrong in (0..=right + 24).filter(|length| *length != right) {
                let mut corrupt = good.clone();
                corrupt[2..4].copy_from_slice(&wrong.to_be_bytes());
                assert_eq!(
                    BindingRequest::parse(&corrupt),
                    Err(Unanswerable),
                    "{wrong} for {right}"
                );
            }
            for more in 1..=24 {
                let mut longer = good.clone();
                longer.resize(good.len() + more, 0);
                assert_eq!(BindingRequest::parse(&longer), Err(Unanswerable), "{more} too many");
            }
        }
        // A wrong length is refused even if the fingerprint matches.
        let mut corrupt = request(&[]);
        for wrong in [0_u16, 4, 12] {
            corrupt[2..4].copy_from_slice(&wrong.to_be_bytes());
            let checksum = fingerprint(&corrupt);
            let mut message = corrupt.clone();
            put_attribute(&mut message, 0x8028, &checksum);
            assert_eq!(BindingRequest::parse(&message), Err(Unanswerable), "{wrong} for 8");
        }
    }

    /// An attribute, including its padding, must end within the message.
    #[test]
    fn a_request_with_a_truncated_attribute_is_not_answered() {
        let whole = request(&[(0x8022, b"abcde")]);
        assert!(BindingRequest::parse(&whole).is_ok());
        for cut in 1..12 {
            let mut short = whole[..whole.len() - cut].to_vec();
            set_length(&mut short, 0);
            assert_eq!(BindingRequest::parse(&short), Err(Unanswerable), "{cut} bytes cut off");
        }
        for value in [0x000c_u16, 0x000d, 0x0100, 0xfffd, 0xffff] {
            let mut corrupt = request(&[(0x8022, b"abcdefgh")]);
            corrupt[22..24].copy_from_slice(&value.to_be_bytes());
            assert_eq!(BindingRequest::parse(&corrupt), Err(Unanswerable), "{value} of 8 bytes");
        }
    }

    #[test]
    fn attributes_are_optional_from_0x8000_on_and_known_by_their_number() {
        let unknown = |kind| BindingRequest::parse(&request(&[(kind, b"")])).unwrap().unknown;
        // The comprehension-required attributes that RFC 8489 defines (18.3).
        let known = [1, 6, 8, 9, 0xa, 0x14, 0x15, 0x1c, 0x1d, 0x1e, 0x20];
        for kind in (0..0x40).chain([0x7fff]) {
            let expected = if known.contains(&kind) { vec![] } else { vec![kind.into()] };
            assert_eq!(unknown(kind), expected, "{kind:#06x}");
        }
        for kind in [0x8000, 0x8001, 0x8022, 0xffff] {
            assert!(unknown(kind).is_empty(), "{kind:#06x}");
        }
    }

    #[test]
    fn stun_is_recognised_by_its_cookie_and_two_zero_bits() {
        let good = request(&[]);
        assert!(is_stun(&good) && !is_stun(&good[..19]));
        for bit in 0..64 {
            let mut corrupt = good.clone();
            corrupt[bit / 8] ^= 0x80 >> (bit % 8);
            // With the cookie, a datagram counts as STUN whatever its type and length. With a
            // damaged cookie, it counts as an RFC 3489 request if its length is correct.
            assert_eq!(is_stun(&corrupt), bit >= 2, "bit {bit}");
            corrupt[3] = 4;
            assert_eq!(is_stun(&corrupt), (2..32).contains(&bit), "bit {bit}, and the length");
        }
    }

    #[test]
    fn an_answer_is_hardly_larger_than_its_request() {
        for source in ["192.0.2.1:32853", "[2001:db8::1]:32853"] {
            for attributes in [0, 1, 2, 3, 50, 16_000] {
                let message = request(&vec![(0x7000, &b""[..]); attributes]);
                for message in [message.clone(), with_fingerprint(message)] {
                    assert!(reply(&message, source).len() <= message.len() + 24);
                }
            }
        }
    }

    /// 192.0.2.1:32853, and 10.0.0.2:9.
    const XORED: &[u8] = &[0, 0x20, 0, 8, 0, 1, 0xa1, 0x47, 0xe1, 0x12, 0xa6, 0x43];
    const MAPPED: &[u8] = &[0, 1, 0, 8, 0, 1, 0, 9, 10, 0, 0, 2];

    fn response(attributes: &[&[u8]]) -> Vec<u8> {
        let body = attributes.concat();
        [&[1, 1, 0, body.len() as u8, 0x21, 0x12, 0xa4, 0x42][..], &[7; 12], &body].concat()
    }

    fn parse(datagram: &[u8]) -> Option<String> {
        parse_response(datagram, [7; 12]).map(|address| address.to_string())
    }

    #[test]
    fn the_xored_address_wins() {
        let software = &[0x80, 0x22, 0, 1, b'x', 0, 0, 0];
        assert_eq!(parse(&response(&[MAPPED, software, XORED])).unwrap(), "192.0.2.1:32853");
        assert_eq!(parse(&response(&[MAPPED])).unwrap(), "10.0.0.2:9");
    }

    #[test]
    fn malformed_responses_are_rejected() {
        assert_eq!(parse(&response(&[XORED, &[0x7f, 0, 0, 0]])), None, "unknown and required");
        assert_eq!(parse(&response(&[XORED, &[0x80]])), None, "not padded");
        let valid = response(&[XORED]);
        assert_eq!(parse(&[&valid, MAPPED].concat()), None, "longer than its header says");
        for at in 0..valid.len() {
            assert_eq!(parse(&valid[..at]), None, "cut at {at}");
            let mut corrupt = valid.clone();
            corrupt[at] = !corrupt[at];
            // Only the reserved byte, the port and the address may have any value.
            assert_eq!(parse(&corrupt).is_some(), at == 24 || at > 25, "byte {at}");
        }
    }
}
