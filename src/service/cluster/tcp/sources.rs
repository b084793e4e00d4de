//! Remembers the IP address from which each peer last connected, as a fallback for its DNS name.
//!
//! A pod that restarts gets a new address, and DNS caches keep the old address for half a minute.
//! The pod dials its peers at once, so they learn the new address sooner from that connection. The
//! fallback also keeps a cluster connected while the DNS is down.
//!
//! A source address is only a hint, because it may belong to a NAT. A connection to it passes the
//! same TLS and identity handshakes as any other connection.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
};

use crate::base::{ids::InstanceId, log, mutex};

/// The size limit of the table, far above the size of a cluster. Without TLS, a stranger could
/// claim any number of ids.
const PEERS_MAX: usize = 64;

/// The source address of each peer. The listener writes this table, and the dialler reads it;
/// clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SourceAddresses(Arc<Mutex<BTreeMap<InstanceId, PeerSource>>>);

#[derive(Debug)]
struct PeerSource {
    latest: IpAddr,
    /// The address before `latest`, if it has changed.
    previous: Option<IpAddr>,
    /// Whether the last connection to the peer needed the fallback.
    is_in_use: bool,
}

impl SourceAddresses {
    /// Records the source address of a connection whose handshake has succeeded.
    pub(super) fn record(&self, peer: InstanceId, address: IpAddr) {
        let (mut table, latest) = (mutex::lock(&self.0), address.to_canonical());
        let previous = table.get(&peer).map(|source| source.latest);
        if previous != Some(latest) {
            table.insert(peer, PeerSource { latest, previous, is_in_use: false });
        }
        if table.len() > PEERS_MAX {
            table.pop_last();
        }
    }

    /// Adds the peer's source address, with the port of `raft_addr`, to the addresses that
    /// `raft_addr` has resolved to. Returns the new address, unless the list already had it.
    ///
    /// An IP address in the membership gets no fallback: it cannot go stale, and an operator who
    /// moves such an instance must tell the cluster.
    pub(super) fn add_fallback(
        &self,
        peer: InstanceId,
        raft_addr: &str,
        addresses: &mut Vec<SocketAddr>,
    ) -> Option<SocketAddr> {
        if raft_addr.parse::<SocketAddr>().is_ok() {
            return None;
        }
        let port = raft_addr.rsplit_once(':')?.1.parse().ok()?;
        let table = mutex::lock(&self.0);
        let source = table.get(&peer)?;
        let is_listed = |ip| addresses.iter().any(|it| it.ip().to_canonical() == ip);
        if is_listed(source.latest) {
            return None;
        }
        // If the name leads to an address that the peer has left, trying it first would waste a
        // timeout. Otherwise the name is more likely to work than the address of a NAT.
        let position = if source.previous.is_some_and(is_listed) { 0 } else { addresses.len() };
        let fallback = SocketAddr::new(source.latest, port);
        addresses.insert(position, fallback);
        Some(fallback)
    }

    /// Returns whether the last connection to a peer needed the fallback.
    pub(super) fn is_in_use(&self, peer: InstanceId) -> bool {
        mutex::lock(&self.0).get(&peer).is_some_and(|source| source.is_in_use)
    }

    /// Records whether a new connection has needed the fallback, and warns when that begins.
    pub(super) fn record_use(&self, peer: InstanceId, name: &str, is_in_use: bool) {
        let mut table = mutex::lock(&self.0);
        let Some(source) = table.get_mut(&peer) else { return };
        let was_in_use = std::mem::replace(&mut source.is_in_use, is_in_use);
        if is_in_use && !was_in_use {
            log::warn!(
                peer = peer.0, name, address = %source.latest,
                "the DNS does not give the peer's address; connected to the source address of the \
                 peer's own connection instead"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: InstanceId = InstanceId(2);

    fn ip(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn the_source_address_is_tried_last_unless_the_name_is_known_to_be_stale() {
        // The peer's source addresses in order, its Raft address, what that resolves to, and the
        // addresses to try.
        let cases: [(&[u8], _, &[u8], &[u8]); 8] = [
            (&[], "pod:7000", &[1], &[1]),
            (&[1], "pod:7000", &[1], &[1]),
            (&[1], "pod:7000", &[], &[1]),
            (&[9], "pod:7000", &[1, 2], &[1, 2, 9]),
            (&[1, 9, 9], "pod:7000", &[1], &[9, 1]),
            (&[8, 9], "pod:7000", &[1], &[1, 9]),
            (&[1, 9], "pod:7000", &[9], &[9]),
            (&[1, 9], "10.0.0.1:7000", &[1], &[1]),
        ];
        let sockets = |hosts: &[u8]| Vec::from_iter(hosts.iter().map(|it| (ip(*it), 7000).into()));
        for (seen, raft_addr, resolved, expected) in cases {
            let (sources, mut addresses) = (SourceAddresses::default(), sockets(resolved));
            seen.iter().for_each(|host| sources.record(PEER, ip(*host)));
            sources.record(InstanceId(3), ip(3));
            sources.add_fallback(PEER, raft_addr, &mut addresses);
            assert_eq!(addresses, sockets(expected), "{seen:?} {raft_addr} {resolved:?}");
        }
    }

    #[test]
    fn a_dual_stack_listener_records_plain_ipv4_addresses() {
        let (sources, mut addresses) = (SourceAddresses::default(), vec![(ip(1), 7000).into()]);
        sources.record(PEER, "::ffff:10.0.0.1".parse().unwrap());
        assert_eq!(sources.add_fallback(PEER, "pod:7000", &mut addresses), None);
    }

    #[test]
    fn the_table_is_bounded() {
        let sources = SourceAddresses::default();
        (1..200).for_each(|id| sources.record(InstanceId(id), ip(1)));
        assert_eq!(mutex::lock(&sources.0).len(), PEERS_MAX);
    }
}
