//! Reads the validity period of an X.509 certificate, which rustls checks but does not report, and
//! decides when its expiry deserves a warning.
//!
//! It skips all other fields. The crate x509-cert decodes them, and so refuses certificates that
//! rustls accepts, such as one with a UUID as an extension's OID. Those would expire unannounced.

use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag, tags::TAG_UTCTIME};

/// An expiry is announced for this part of a certificate's lifetime, as its reciprocal. ACME
/// clients such as certbot renew with a third left, and may take a day to notice. A sixth leaves
/// them that day even with a certificate for six days, and leaves the operator as long again.
pub const WARNING_DIVISOR: i64 = 6;

/// The longest time for which an expiry is announced.
const WARNING_SECONDS_MAX: i64 = 30 * 86_400;

/// Returns the time after which the log, the alerts and `doctor` warn of a certificate's expiry.
/// For example, a certificate for 90 days gets warnings in its last 15 days.
pub fn warning_time(not_before: i64, not_after: i64) -> i64 {
    let lifetime = not_after.saturating_sub(not_before);
    not_after.saturating_sub((lifetime / WARNING_DIVISOR).clamp(0, WARNING_SECONDS_MAX))
}

/// Returns `notBefore` and `notAfter` (RFC 5280, 4.1) in Unix seconds, or `None` if the
/// certificate does not parse.
pub fn validity(certificate: &[u8]) -> Option<(i64, i64)> {
    let signed = |fields: &mut BERReaderSeq<'_, '_>| {
        let _version =
            fields.read_optional(|it| it.read_tagged(Tag::context(0), |it| it.read_u8()))?;
        for _skipped in ["serialNumber", "signature", "issuer"] {
            fields.next().read_der()?;
        }
        fields.next().read_sequence(|times| Ok((time(times.next())?, time(times.next())?)))
    };
    yasna::parse_der(certificate, |it| prefix(it, |parts| prefix(parts.next(), signed))).ok()
}

/// Reads the start of a sequence, and skips the rest.
fn prefix<T>(
    reader: BERReader<'_, '_>,
    read: impl FnOnce(&mut BERReaderSeq<'_, '_>) -> ASN1Result<T>,
) -> ASN1Result<T> {
    reader.read_sequence(|fields| {
        let value = read(fields)?;
        while fields.read_optional(|it| it.read_der())?.is_some() {}
        Ok(value)
    })
}

fn time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    Ok(if reader.lookahead_tag()? == TAG_UTCTIME {
        reader.read_utctime()?.datetime().unix_timestamp()
    } else {
        reader.read_generalized_time()?.datetime().unix_timestamp()
    })
}

#[cfg(test)]
mod tests {
    const UTC_TIME: u8 = 0x17;
    const GENERALIZED_TIME: u8 = 0x18;

    fn parse_time(tag: u8, text: &[u8]) -> Option<i64> {
        let der = [&[tag, u8::try_from(text.len()).unwrap()], text].concat();
        yasna::parse_der(&der, super::time).ok()
    }

    #[test]
    fn asn1_times_convert_to_unix_seconds() {
        for (kind, text, expected) in [
            (UTC_TIME, "700101000000Z", 0),
            (UTC_TIME, "491231235959Z", 2_524_607_999),
            (UTC_TIME, "500101000000Z", -631_152_000),
            (UTC_TIME, "000229120000Z", 951_825_600),
            (GENERALIZED_TIME, "20500101000000Z", 2_524_608_000),
            (GENERALIZED_TIME, "40960101000000Z", 67_090_118_400),
            (GENERALIZED_TIME, "99991231235959Z", 253_402_300_799),
        ] {
            assert_eq!(parse_time(kind, text.as_bytes()), Some(expected), "{text}");
        }
        for text in ["700101000000", "70010100000Z", "7001010000x0Z", ""] {
            assert_eq!(parse_time(UTC_TIME, text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn fuzz_certificates() {
        let key = rcgen::KeyPair::generate().unwrap();
        let valid = rcgen::CertificateParams::default().self_signed(&key).unwrap();
        let target = crate::fuzz::Target::new("x509", 1 << 20).with([valid.der().to_vec()]);
        target.run(10_000, |input, _| super::validity(input).is_some());
    }
}
