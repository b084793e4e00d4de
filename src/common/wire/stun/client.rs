//! The client's half of a STUN Binding transaction (RFC 8489).

use std::net::{IpAddr, SocketAddr};

use super::{
    BINDING_REQUEST, BINDING_SUCCESS, HEADER_BYTES, KNOWN, MAGIC_COOKIE, MAPPED_ADDRESS,
    XOR_MAPPED_ADDRESS, be16, next_attribute,
};

/// Encodes a Binding request without attributes.
pub fn binding_request(transaction: [u8; 12]) -> Vec<u8> {
    [&BINDING_REQUEST.to_be_bytes()[..], &[0, 0], &MAGIC_COOKIE, &transaction].concat()
}

/// Returns the reflexive address in a valid success response.
pub fn parse_response(datagram: &[u8], transaction: [u8; 12]) -> Option<SocketAddr> {
    let (header, mut rest) = datagram.split_at_checked(HEADER_BYTES)?;
    let is_ours = be16(header) == BINDING_SUCCESS
        && header[4..8] == MAGIC_COOKIE
        && header[8..] == transaction;
    if !is_ours || usize::from(be16(&header[2..])) != rest.len() {
        return None;
    }
    let (mut xored, mut mapped) = (None, None);
    while !rest.is_empty() {
        let (kind, value) = next_attribute(&mut rest).ok()?;
        match kind {
            XOR_MAPPED_ADDRESS => xored = xored.or(Some(value)),
            MAPPED_ADDRESS => mapped = mapped.or(Some(value)),
            // Defined by RFC 3489, or comprehension-optional.
            0x02..=0x0b | 0x8000.. => {}
            _ if KNOWN.contains(&kind) => {}
            _ => return None,
        }
    }
    // Prefer the XORed address, because some NATs rewrite every address that they recognise in a
    // payload (14.2).
    match xored {
        Some(value) => parse_address(value, &header[4..]),
        None => parse_address(mapped?, &[0; 16]),
    }
}

fn parse_address(value: &[u8], mask: &[u8]) -> Option<SocketAddr> {
    let ([_, family, high, low], ip) = value.split_first_chunk()?;
    let port = u16::from_be_bytes([high ^ mask[0], low ^ mask[1]]);
    let unmask = |at: usize| ip[at] ^ mask[at];
    let ip = match (family, ip.len()) {
        (1, 4) => IpAddr::from(std::array::from_fn::<_, 4, _>(unmask)),
        (2, 16) => IpAddr::from(std::array::from_fn::<_, 16, _>(unmask)),
        _ => return None,
    };
    Some(SocketAddr::new(ip.to_canonical(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 192.0.2.1:32853, and 10.0.0.2:9.
    const XORED: &[u8] = &[0, 0x20, 0, 8, 0, 1, 0xa1, 0x47, 0xe1, 0x12, 0xa6, 0x43];
    const MAPPED: &[u8] = &[0, 1, 0, 8, 0, 1, 0, 9, 10, 0, 0, 2];

    fn response(attributes: &[&[u8]]) -> Vec<u8> {
        let body = attributes.concat();
        [&[1, 1, 0, body.len() as u8], &MAGIC_COOKIE[..], &[7; 12], &body].concat()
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
