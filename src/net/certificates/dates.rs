//! The validity period of X.509 certificates, and how close it is to expiry.

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::{certificate::X509CertificateParser, nom::Parser as _};

use crate::base::clock;

const SECONDS_PER_DAY: i64 = 86_400;

/// A validity period in Unix seconds, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dates {
    /// The start (`notBefore`).
    pub from: i64,
    /// The end (`notAfter`).
    pub until: i64,
}

impl Dates {
    /// Returns a certificate's validity period (RFC 5280, 4.1.2.5), or `None` if it does not parse.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let (_, certificate) = parser.parse(certificate.as_ref()).ok()?;
        let validity = certificate.validity();
        Some(Self { from: validity.not_before.timestamp(), until: validity.not_after.timestamp() })
    }

    /// Returns the intersection of two periods.
    pub fn and(self, other: Self) -> Self {
        Self { from: self.from.max(other.from), until: self.until.min(other.until) }
    }

    /// Returns why a certificate with this period is invalid at `now`, if it is.
    pub fn fault(self, now: i64) -> Option<String> {
        let days = |seconds: i64| seconds / SECONDS_PER_DAY;
        if now > self.until {
            return Some(format!("it has expired, {} days ago", days(now - self.until)));
        }
        (now < self.from).then(|| {
            let hours = (self.from - now) / 3600;
            format!("it is not valid yet, for {hours} h more; is the clock of this host right?")
        })
    }

    /// Returns how close expiry is at `now`.
    pub fn stage(self, now: i64) -> Stage {
        match self.days_left(now) {
            _ if now > self.until => Stage::Expired,
            days @ 0..7 => Stage::Days(days),
            days if days < 30 => Stage::Month,
            _ => Stage::Good,
        }
    }

    /// Returns the whole days left at `now`.
    pub fn days_left(self, now: i64) -> i64 {
        (self.until - now) / SECONDS_PER_DAY
    }
}

/// How close a certificate is to expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// At least 30 days are left.
    Good,
    /// Less than a month.
    Month,
    /// Less than a week: this number of whole days.
    Days(i64),
    /// It has expired.
    Expired,
}

/// Returns the time of this host, in seconds since 1970.
pub fn now() -> i64 {
    i64::try_from(clock::unix_seconds()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use x509_parser::{asn1_rs::FromDer as _, time::ASN1Time};

    use super::*;

    const UTC_TIME: u8 = 0x17;
    const GENERALIZED_TIME: u8 = 0x18;

    fn moment(tag: u8, text: &[u8]) -> Option<i64> {
        let der = [&[tag, u8::try_from(text.len()).unwrap()], text].concat();
        ASN1Time::from_der(&der).ok().map(|(_, time)| time.timestamp())
    }

    #[test]
    fn the_validity_period_is_read_from_a_complete_certificate() {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(1970, 1, 2);
        params.not_after = rcgen::date_time_ymd(2050, 1, 1);
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let der = certificate.der();
        assert_eq!(Dates::of(der), Some(Dates { from: SECONDS_PER_DAY, until: 2_524_608_000 }));
        assert_eq!(Dates::of(&CertificateDer::from(&der[..der.len() - 1])), None);
    }

    #[test]
    fn moments_are_those_of_the_calendar() {
        for (kind, text, expected) in [
            (UTC_TIME, "700101000000Z", 0),
            (UTC_TIME, "491231235959Z", 2_524_607_999),
            (UTC_TIME, "500101000000Z", -631_152_000),
            (UTC_TIME, "000229120000Z", 951_825_600),
            (GENERALIZED_TIME, "20500101000000Z", 2_524_608_000),
            (GENERALIZED_TIME, "40960101000000Z", 67_090_118_400),
            (GENERALIZED_TIME, "99991231235959Z", 253_402_300_799),
        ] {
            assert_eq!(moment(kind, text.as_bytes()), Some(expected), "{text}");
        }
        for text in ["700101000000", "70010100000Z", "7001010000x0Z", ""] {
            assert_eq!(moment(UTC_TIME, text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn what_is_out_of_date_says_so() {
        let dates = Dates { from: 1_000_000, until: 2_000_000 };
        assert_eq!(dates.fault(1_000_000), None);
        assert_eq!(dates.fault(2_000_000), None);
        assert!(dates.fault(999_999).unwrap().contains("not valid yet"));
        assert!(dates.fault(2_000_001 + 2 * SECONDS_PER_DAY).unwrap().contains("2 days ago"));
        assert_eq!(dates.days_left(1_000_000), 11);
        let stages: Vec<Stage> = [40, 30, 29, 7, 6, 1, 0]
            .map(|days| dates.stage(dates.until - days * SECONDS_PER_DAY - 1))
            .into();
        let expected = [
            Stage::Good,
            Stage::Good,
            Stage::Month,
            Stage::Month,
            Stage::Days(6),
            Stage::Days(1),
            Stage::Days(0),
        ];
        assert_eq!(stages, expected);
        assert_eq!(dates.stage(dates.until), Stage::Days(0));
        assert_eq!(dates.stage(dates.until + 1), Stage::Expired);
    }
}
