//! The table of a node's links, by id and by the source of a datagram.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use super::{LinkProtocol, datagram::state::PeerLink, ice::IceLink, spec::LinkSpec};
use crate::{
    base::clock::Instant,
    client::{
        core::{action::SocketId, channel::LinkId},
        event::{LinkInfo, LinkPath, PeerInfo},
    },
};

/// One link.
#[derive(Debug)]
pub(super) struct LinkEntry {
    pub(super) spec: LinkSpec,
    /// The number of links that were opened before it.
    pub(super) serial: u64,
    pub(super) opened_at: Instant,
    pub(super) protocol: LinkProtocol,
}

impl LinkEntry {
    pub(super) fn peer(&self) -> &Arc<PeerInfo> {
        match &self.protocol {
            LinkProtocol::Datagram(link) => &link.peer,
            LinkProtocol::Ice(link) => &link.peer,
        }
    }

    /// Returns the latest round-trip time, if the link is up.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        match &self.protocol {
            LinkProtocol::Datagram(link) => Some(link.remote?.round_trip),
            LinkProtocol::Ice(link) => link.round_trip(),
        }
    }

    /// Returns how the link runs, if it is up.
    pub(super) fn info(&self) -> Option<LinkInfo> {
        match &self.protocol {
            LinkProtocol::Datagram(link) => {
                link.remote.map(|_| LinkInfo { path: LinkPath::Direct, is_encrypted: false })
            }
            LinkProtocol::Ice(link) => {
                link.path().map(|path| LinkInfo { path, is_encrypted: true })
            }
        }
    }

    pub(super) fn deadlines(&self) -> Vec<Option<Instant>> {
        match &self.protocol {
            LinkProtocol::Datagram(link) => link.deadlines().into(),
            LinkProtocol::Ice(link) => link.deadlines(),
        }
    }
}

/// All links of a node.
#[derive(Debug, Default)]
pub(super) struct LinkTable(BTreeMap<LinkId, LinkEntry>);

impl LinkTable {
    pub(super) fn insert(&mut self, entry: LinkEntry) {
        self.0.insert(entry.spec.id, entry);
    }

    pub(super) fn remove(&mut self, id: LinkId) -> Option<LinkEntry> {
        self.0.remove(&id)
    }

    pub(super) fn get(&self, id: LinkId) -> Option<&LinkEntry> {
        self.0.get(&id)
    }

    pub(super) fn spec(&self, id: LinkId) -> Option<LinkSpec> {
        Some(self.get(id)?.spec)
    }

    pub(super) fn protocol(&mut self, id: LinkId) -> Option<&mut LinkProtocol> {
        Some(&mut self.0.get_mut(&id)?.protocol)
    }

    pub(super) fn ice(&mut self, id: LinkId) -> Option<&mut IceLink> {
        if let LinkProtocol::Ice(link) = self.protocol(id)? { Some(link) } else { None }
    }

    pub(super) fn datagram(&mut self, id: LinkId) -> Option<&mut PeerLink> {
        if let LinkProtocol::Datagram(link) = self.protocol(id)? { Some(link) } else { None }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &LinkEntry> {
        self.0.values()
    }

    /// Returns a copy, so that the caller can close links while it goes through them.
    pub(super) fn specs(&self) -> Vec<LinkSpec> {
        self.iter().map(|entry| entry.spec).collect()
    }

    pub(super) fn ice_links(&mut self) -> impl Iterator<Item = (LinkSpec, &mut IceLink)> {
        self.0.values_mut().filter_map(|entry| match &mut entry.protocol {
            LinkProtocol::Ice(link) => Some((entry.spec, &mut **link)),
            LinkProtocol::Datagram(_) => None,
        })
    }

    /// Finds the link on a socket whose peer sends from this address. `own` is the socket's
    /// announced address.
    pub(super) fn find(
        &self,
        socket: SocketId,
        from: SocketAddr,
        own: Option<IpAddr>,
    ) -> Option<LinkSpec> {
        let is_source = |entry: &&LinkEntry| match &entry.protocol {
            LinkProtocol::Datagram(link) => link.is_source(from, own),
            LinkProtocol::Ice(link) => link.knows(from),
        };
        self.iter().filter(|it| it.spec.socket == socket).find(is_source).map(|it| it.spec)
    }
}
