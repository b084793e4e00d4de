//! The rate limits of a session's requests about other members.

use std::time::{Duration, Instant};

use crate::{
    base::{
        clock,
        ids::MemberId,
        limits::{
            MEMBER_SIGNAL_RATE, MEMBERS_SIGNALLED_MAX, PARCEL_RATE, RESERVED_CERTIFICATE_RATE,
            SESSION_CERTIFICATE_RATE,
        },
    },
    net::ratelimit::TokenBucket,
};

/// Allocated at a session's first request about another member.
pub(super) struct MemberLimits {
    pub(super) requests: TokenBucket,
    certificates: TokenBucket,
    reserved: TokenBucket,
    pub(super) peers: TokenBucket,
    pub(super) grants: TokenBucket,
    signals: RecipientLimits,
    parcels: RecipientLimits,
}

/// A rate limit for each member that the session has recently sent to.
#[derive(Default)]
struct RecipientLimits(Vec<(MemberId, TokenBucket)>);

impl RecipientLimits {
    fn admit(&mut self, to: MemberId, rate: (Duration, u32), now: Instant) -> bool {
        self.prune(now);
        let is_new = self.0.iter().all(|(member, _)| *member != to);
        if is_new && self.0.len() < MEMBERS_SIGNALLED_MAX {
            self.0.push((to, TokenBucket::new(now)));
        }
        let found = self.0.iter_mut().find(|(member, _)| *member == to);
        found.is_some_and(|(_, bucket)| bucket.take(rate, now))
    }

    fn prune(&mut self, now: Instant) {
        self.0.retain(|(_, bucket)| !bucket.is_full(now));
        self.0.shrink_to(2 * self.0.len());
    }
}

impl MemberLimits {
    pub(super) fn new() -> Self {
        let [requests, certificates, reserved, peers, grants] =
            [clock::now(); 5].map(TokenBucket::new);
        let (signals, parcels) = Default::default();
        Self { requests, certificates, reserved, peers, grants, signals, parcels }
    }

    /// Returns whether the session may have another certificate. Beyond its reserved rate,
    /// `instance` must take a token from the rate limit that all sessions share.
    pub(super) fn admit_certificate(
        &mut self,
        now: Instant,
        instance: impl FnOnce() -> bool,
    ) -> bool {
        self.certificates.take(SESSION_CERTIFICATE_RATE, now)
            && (self.reserved.take(RESERVED_CERTIFICATE_RATE, now) || instance())
    }

    pub(super) fn admit_signal(&mut self, to: MemberId, now: Instant) -> bool {
        self.signals.admit(to, MEMBER_SIGNAL_RATE, now)
    }

    pub(super) fn admit_parcel(&mut self, to: MemberId, now: Instant) -> bool {
        self.parcels.admit(to, PARCEL_RATE, now)
    }

    /// Forgets the members whose limits have recovered.
    pub(super) fn prune(&mut self, now: Instant) {
        self.signals.prune(now);
        self.parcels.prune(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::MemberIdExt as _;

    #[test]
    fn a_session_gets_some_certificates_however_many_the_others_take() {
        for (is_available, expected) in [(true, 512), (false, 32)] {
            let (mut limits, now) = (MemberLimits::new(), clock::now());
            let admitted = (0..1000).filter(|_| limits.admit_certificate(now, || is_available));
            assert_eq!(admitted.count(), expected);
        }
    }

    #[test]
    fn a_session_signals_a_bounded_number_of_members_each_at_a_bounded_rate() {
        let (mut limits, now) = (MemberLimits::new(), clock::now());
        assert_eq!((0..20).filter(|_| limits.admit_signal(MemberId::from_raw(0), now)).count(), 16);
        assert_eq!(
            (1..300).filter(|id| limits.admit_signal(MemberId::from_raw(*id), now)).count(),
            255
        );
        let later = now + Duration::from_secs(1);
        assert_eq!(
            (0..20).filter(|_| limits.admit_signal(MemberId::from_raw(0), later)).count(),
            2
        );
        assert!(limits.admit_signal(MemberId::from_raw(299), later));
        limits.prune(later + Duration::from_secs(8));
        assert_eq!(limits.signals.0.capacity(), 0);
    }
}
