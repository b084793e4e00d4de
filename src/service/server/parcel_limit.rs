//! Bounds the parcels that an instance accepts from each source, and from all clients together.

use std::{
    net::IpAddr,
    sync::{Mutex, OnceLock},
    time::Instant,
};

use crate::{
    base::{
        limits::{INSTANCE_PARCELS_PER_SECOND, SOURCE_PARCEL_RATE},
        mutex,
    },
    net::ratelimit::{Rate, RateLimit},
};

/// Its table takes 1 MiB, and so is allocated at the first parcel.
#[derive(Debug, Default)]
pub(super) struct ParcelLimiter(OnceLock<Mutex<RateLimit>>);

impl ParcelLimiter {
    /// Returns whether a parcel from `source` is within both limits; if so, it is charged for.
    pub(super) fn admit(&self, source: IpAddr, now: Instant) -> bool {
        let limit = self.0.get_or_init(|| {
            let per_source = Rate::every(SOURCE_PARCEL_RATE.0, SOURCE_PARCEL_RATE.1);
            Mutex::new(RateLimit::new(per_source, INSTANCE_PARCELS_PER_SECOND, now))
        });
        mutex::lock(limit).allow(source, now)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::clock;

    #[test]
    fn one_source_cannot_use_up_the_instances_limit_but_many_can() {
        let (limiter, now) = (ParcelLimiter::default(), clock::now());
        let admitted = |host: u8, now| {
            (0..1000).filter(|_| limiter.admit([203, 0, 113, host].into(), now)).count()
        };
        assert_eq!([1, 2, 3].map(|host| admitted(host, now)), [128, 122, 0]);
        let later = now + Duration::from_secs(1);
        assert_eq!([1, 3].map(|host| admitted(host, later)), [20, 128]);
    }
}
