//! The allocations, by 5-tuple and by grant, and their limits.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use prometheus::IntGauge;
use turn_client_proto::types::stun::{attribute::ErrorCode, message::TransactionId};

use super::{
    credentials::{GrantEnd, GrantKind},
    options::RelayOptions,
    quota::ByteBucket,
};
use crate::{
    base::ids::{MemberId, Network, Source},
    net::ratelimit::TokenBucket,
    telemetry::metrics::{Metrics, labels::RELAY_TRANSPORTS},
};

/// How long the allocations of a departed client last, so that its links can close in order.
const DEPARTURE_GRACE: Duration = Duration::from_secs(20);

/// How a client reaches the relay, in the order of [`RELAY_TRANSPORTS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClientTransport {
    Udp,
    Tcp,
    Tls,
}

/// Identifies an allocation, and tells the caller where to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FiveTuple {
    /// The client's address as the socket reports it, which may be IPv4-mapped.
    pub(crate) client: SocketAddr,
    pub(crate) transport: ClientTransport,
    /// The caller's number of the UDP socket or of the connection.
    pub(crate) socket: u64,
    /// The address that a datagram was sent to, if the system tells.
    pub(crate) server: Option<IpAddr>,
}

impl FiveTuple {
    pub(super) fn network(&self) -> Network {
        Source::of(self.client.ip()).network()
    }
}

/// The allocation of one end. Its permission and its channel last as long as it does, because it
/// has only one possible peer.
#[derive(Debug)]
pub(super) struct EndAllocation {
    pub(super) tuple: FiveTuple,
    pub(super) holder: Option<MemberId>,
    /// The request that created it, which may be retransmitted.
    pub(super) transaction: TransactionId,
    pub(super) expires: Instant,
    pub(super) has_permission: bool,
    pub(super) channel: Option<u16>,
    pub(super) requests: TokenBucket,
}

/// An end that has had an allocation. It is kept while either end of its grant has one.
#[derive(Debug)]
struct EndState {
    allocation: Option<EndAllocation>,
    /// The link's quota in this direction. A new allocation does not refill it.
    bucket: ByteBucket,
}

/// All allocations of an instance.
#[derive(Debug)]
pub(super) struct AllocationTable {
    ends: BTreeMap<GrantEnd, EndState>,
    by_tuple: BTreeMap<FiveTuple, GrantEnd>,
    per_network: BTreeMap<(Network, GrantKind), usize>,
    /// The holders that are no clients any more, and from when their credentials are refused.
    revoked: BTreeMap<MemberId, Instant>,
    gauges: [IntGauge; RELAY_TRANSPORTS.len()],
}

impl AllocationTable {
    pub(super) fn new(metrics: &Metrics) -> Self {
        let gauges = RELAY_TRANSPORTS.map(|it| metrics.relay_allocations.with_label_values(&[it]));
        let (ends, by_tuple, per_network, revoked) = Default::default();
        Self { ends, by_tuple, per_network, revoked, gauges }
    }

    pub(super) fn holders(&self) -> Vec<MemberId> {
        self.ends.values().filter_map(|end| end.allocation.as_ref()?.holder).collect()
    }

    pub(super) fn is_revoked(&self, holder: Option<MemberId>, now: Instant) -> bool {
        holder.and_then(|it| self.revoked.get(&it)).is_some_and(|from| *from <= now)
    }

    /// A holder is remembered until its last credential has expired, within `ttl`.
    pub(super) fn revoke(&mut self, departed: &[MemberId], ttl: Duration, now: Instant) {
        let mut revoked = std::mem::take(&mut self.revoked);
        for holder in departed {
            revoked.entry(*holder).or_insert(now + DEPARTURE_GRACE);
        }
        self.remove_if(|it| it.holder.and_then(|it| revoked.get(&it)).is_some_and(|at| *at <= now));
        revoked.retain(|_, from| now < *from + ttl);
        self.revoked = revoked;
    }

    pub(super) fn end_at(&self, tuple: &FiveTuple) -> Option<GrantEnd> {
        self.by_tuple.get(tuple).copied()
    }

    /// Returns whether an end has allocated, and its grant has been in use ever since.
    pub(super) fn is_established(&self, end: GrantEnd) -> bool {
        self.ends.contains_key(&end)
    }

    pub(super) fn get(&self, end: GrantEnd) -> Option<&EndAllocation> {
        self.ends.get(&end)?.allocation.as_ref()
    }

    pub(super) fn get_mut(&mut self, end: GrantEnd) -> Option<&mut EndAllocation> {
        self.with_bucket(end).map(|(allocation, _)| allocation)
    }

    pub(super) fn with_bucket(
        &mut self,
        end: GrantEnd,
    ) -> Option<(&mut EndAllocation, &mut ByteBucket)> {
        let EndState { allocation, bucket } = self.ends.get_mut(&end)?;
        Some((allocation.as_mut()?, bucket))
    }

    /// Returns the error code if `end` may not allocate from `tuple`. The allocation that it would
    /// replace does not count. The limit per source applies only while the table is half full,
    /// because thousands of clients may share the address of a carrier-grade NAT. Member links
    /// get only their share of either limit, and count against neighbours only up to it.
    pub(super) fn check_limits(
        &self,
        end: GrantEnd,
        tuple: &FiveTuple,
        options: &RelayOptions,
    ) -> Result<(), u16> {
        let replaced = self.get(end).map(|old| old.tuple.network());
        if replaced == Some(tuple.network()) {
            return Ok(());
        }
        let total = self.by_tuple.len() - usize::from(replaced.is_some());
        let count = |kind| self.per_network.get(&(tuple.network(), kind)).copied().unwrap_or(0);
        let own_max = options.allocations_per_source_max;
        let own = count(GrantKind::Neighbours)
            + count(GrantKind::Members).min(GrantKind::Members.share_of(own_max));
        let is_bound =
            total >= options.allocations_max / 2 && !Source::of(tuple.client.ip()).is_local();
        if total >= end.kind.share_of(options.allocations_max) {
            Err(ErrorCode::INSUFFICIENT_CAPACITY)
        } else if is_bound && own >= end.kind.share_of(own_max) {
            Err(ErrorCode::ALLOCATION_QUOTA_REACHED)
        } else {
            Ok(())
        }
    }

    /// Adds an allocation at an unused 5-tuple, in place of the end's previous one.
    pub(super) fn insert(&mut self, end: GrantEnd, allocation: EndAllocation, now: Instant) {
        self.take(end);
        let tuple = allocation.tuple;
        self.by_tuple.insert(tuple, end);
        *self.per_network.entry((tuple.network(), end.kind)).or_default() += 1;
        self.gauges[tuple.transport as usize].inc();
        let new = EndState { allocation: None, bucket: ByteBucket::full(now) };
        self.ends.entry(end).or_insert(new).allocation = Some(allocation);
    }

    pub(super) fn remove(&mut self, end: GrantEnd) {
        self.take(end);
        if self.get(end.other()).is_none() {
            self.ends.remove(&end);
            self.ends.remove(&end.other());
        }
    }

    pub(super) fn remove_if(&mut self, is_due: impl Fn(&EndAllocation) -> bool) {
        let due = self.ends.iter().filter(|(_, it)| it.allocation.as_ref().is_some_and(&is_due));
        for end in due.map(|(end, _)| *end).collect::<Vec<_>>() {
            self.remove(end);
        }
    }

    fn take(&mut self, end: GrantEnd) {
        let Some(old) = self.ends.get_mut(&end).and_then(|it| it.allocation.take()) else { return };
        self.by_tuple.remove(&old.tuple);
        self.gauges[old.tuple.transport as usize].dec();
        let key = (old.tuple.network(), end.kind);
        match self.per_network.get_mut(&key) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => drop(self.per_network.remove(&key)),
        }
    }
}
