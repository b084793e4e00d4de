//! The validity period of X.509 certificates, and how close it is to expiry.

use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::base::{clock, x509};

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
        x509::validity(certificate).map(|(from, until)| Self { from, until })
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
    use super::*;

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
    fn certificate_dates_determine_the_fault_and_the_expiry_stage() {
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
