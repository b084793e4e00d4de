//! Recognises the PROXY protocol header that a load balancer may send before a TLS handshake.
//!
//! The header is skipped, as the decoder skips it on a plain connection. Its addresses are not
//! used: any client could forge them.

const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// The longest version 1 header, with its CRLF.
const V1_BYTES_MAX: usize = 107;

/// Returns the length of the complete header that `bytes` begin with. Balancers send it in one
/// write, so a partial header is not waited for.
pub(super) fn header_length(bytes: &[u8]) -> Option<usize> {
    if let Some([_command, _family, high, low, rest @ ..]) = bytes.strip_prefix(V2_SIGNATURE) {
        let payload = rest.get(usize::from(u16::from_be_bytes([*high, *low]))..)?;
        return Some(bytes.len() - payload.len());
    }
    if !bytes.starts_with(b"PROXY ") {
        return None;
    }
    bytes.iter().take(V1_BYTES_MAX).position(|byte| *byte == b'\n').map(|end| end + 1)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::server) const HEADERS: [&[u8]; 2] = [
        b"PROXY TCP4 192.0.2.1 192.0.2.2 4000 8081\r\n",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x01\xc0\0\x02\x02\x0f\xa0\x1f\x91",
    ];

    #[test]
    fn only_a_complete_header_is_recognised() {
        for header in HEADERS {
            assert_eq!(header_length(&[header, b"\x16\n"].concat()), Some(header.len()));
            assert!((0..header.len()).all(|cut| header_length(&header[..cut]).is_none()));
        }
        assert_eq!(header_length(b"{}\r\n"), None);
        assert_eq!(header_length(format!("PROXY {:100}\r\n", "").as_bytes()), None);
    }
}
