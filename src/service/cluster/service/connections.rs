//! Tracks inbound connections, at most one per member and lane. A new connection replaces the old
//! connection, whose peer is usually gone. That bounds the resources that a member can hold, and a
//! restarted member need not wait for its old connection to time out.

use std::{collections::BTreeMap, convert::Infallible, sync::Mutex};

use tokio::sync::oneshot;

use crate::{
    base::{ids::InstanceId, mutex},
    cluster::rpc::transport::Lane,
};

/// The inbound connections that have completed the handshake.
#[derive(Debug, Default)]
pub(super) struct OpenConnections {
    /// Dropping a sender closes its connection.
    open: Mutex<BTreeMap<(InstanceId, Lane), oneshot::Sender<Infallible>>>,
}

impl OpenConnections {
    /// Registers a connection. The returned channel closes when a newer connection replaces it.
    pub(super) fn register(&self, peer: InstanceId, lane: Lane) -> oneshot::Receiver<Infallible> {
        let (closer, superseded) = oneshot::channel();
        let mut open = mutex::lock(&self.open);
        open.insert((peer, lane), closer);
        superseded
    }

    /// Ends the connections of a peer.
    pub(super) fn close_all(&self, peer: InstanceId) {
        let mut open = mutex::lock(&self.open);
        open.retain(|(other, _), _| *other != peer);
    }

    /// Forgets the connections that have ended.
    pub(super) fn remove_closed(&self) {
        let mut open = mutex::lock(&self.open);
        open.retain(|_, closer| !closer.is_closed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_ends_when_a_newer_one_takes_its_place_or_its_peer_is_shut_out() {
        let (connections, one, two) = (OpenConnections::default(), InstanceId(1), InstanceId(2));
        let is_over = |it: &mut oneshot::Receiver<Infallible>| {
            matches!(it.try_recv(), Err(oneshot::error::TryRecvError::Closed))
        };
        let mut first = connections.register(one, Lane::Calls);
        let mut append = connections.register(one, Lane::Append);
        let mut other = connections.register(two, Lane::Calls);
        let mut newer = connections.register(one, Lane::Calls);
        assert!(is_over(&mut first));
        drop(first);
        connections.remove_closed();
        assert_eq!(
            connections.open.lock().unwrap().len(),
            3,
            "the newer one is none that has ended"
        );
        assert!(![&mut append, &mut other, &mut newer].into_iter().any(is_over));
        connections.close_all(one);
        assert!(is_over(&mut append) && is_over(&mut newer) && !is_over(&mut other));
        drop(other);
        connections.remove_closed();
        assert!(connections.open.lock().unwrap().is_empty());
    }
}
