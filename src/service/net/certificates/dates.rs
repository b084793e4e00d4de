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

    /// Returns the period by which several certificates are watched together. It ends with the
    /// earliest expiry, and its warnings begin with the earliest warning. The intersection of the
    /// periods would not do: beside a certificate for one day, a CA would get four hours' warning.
    pub(crate) fn watched(all: impl IntoIterator<Item = Self>) -> Option<Self> {
        all.into_iter().reduce(|one, other| {
            let until = one.until.min(other.until);
            let warning = until - one.warning_time().min(other.warning_time());
            Self { from: until - warning * x509::WARNING_DIVISOR, until }
        })
    }

    /// Returns the time after which the expiry is announced.
    pub(crate) fn warning_time(self) -> i64 {
        x509::warning_time(self.from, self.until)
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
            _ if now <= self.warning_time() => Stage::Good,
            days @ 0..7 => Stage::Days(days),
            _ => Stage::Month,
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
    /// At least a sixth of its lifetime is left, or at least 30 days.
    Good,
    /// Less is left, but at least a week.
    Month,
    /// Less is left, and less than a week: this number of whole days.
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
        let dates = Dates { from: dates.until - 365 * SECONDS_PER_DAY, ..dates };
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

    fn lasting(days: i64) -> Dates {
        Dates { from: 0, until: days * SECONDS_PER_DAY }
    }

    #[test]
    fn only_a_renewal_that_is_overdue_gets_a_warning() {
        for (days, first) in
            [(90, Stage::Month), (64, Stage::Month), (45, Stage::Month), (6, Stage::Days(0))]
        {
            let dates = lasting(days);
            // certbot renews with a third left, and its timer may take a day to run.
            assert_eq!(dates.stage(dates.until * 2 / 3 + SECONDS_PER_DAY), Stage::Good, "{days}");
            assert_eq!(dates.stage(dates.until * 5 / 6), Stage::Good, "{days}");
            assert_eq!(dates.stage(dates.until * 5 / 6 + 1), first, "{days}");
        }
    }

    #[test]
    fn each_certificate_of_a_chain_is_judged_by_its_own_lifetime() {
        let leaf = lasting(6);
        for (ca_days_left, warns_on_day) in [(1000, 5), (32, 2), (10, -20), (3, -27)] {
            let ca = Dates { from: -3650 * SECONDS_PER_DAY, ..lasting(ca_days_left) };
            for chain in [[leaf, ca], [ca, leaf]] {
                let watched = Dates::watched(chain).unwrap();
                assert_eq!(watched.until, leaf.until.min(ca.until));
                assert_eq!(watched.warning_time(), warns_on_day * SECONDS_PER_DAY);
            }
        }
    }
}
