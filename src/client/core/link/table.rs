//! The table of a node's links, by id and by the source of a datagram.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use is::stun::StunMessage;

use super::{
    LinkProtocol,
    datagram::state::PeerLink,
    ice::{IceLink, is_stun},
    member::MemberState,
    spec::LinkSpec,
};
use crate::{
    base::{clock::Instant, ids::MemberId},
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
    pub(super) member: Option<MemberState>,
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

    /// Returns the first deadline that has not passed.
    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        match &self.protocol {
            LinkProtocol::Datagram(link) => {
                link.deadlines().into_iter().flatten().filter(|at| *at > now).min()
            }
            LinkProtocol::Ice(link) => link.poll_timeout(Some(now)),
        }
    }

    fn as_member(&mut self) -> Option<(MemberId, &mut MemberState, &mut IceLink)> {
        let LinkProtocol::Ice(link) = &mut self.protocol else { return None };
        Some((self.spec.member()?, self.member.as_mut()?, link))
    }
}

/// All links of a node.
#[derive(Debug, Default)]
pub(super) struct LinkTable {
    links: BTreeMap<LinkId, LinkEntry>,
    /// The link whose check each remote address has answered last.
    sources: BTreeMap<(SocketId, SocketAddr), LinkId>,
}

impl LinkTable {
    pub(super) fn insert(&mut self, entry: LinkEntry) {
        self.links.insert(entry.spec.id, entry);
    }

    pub(super) fn remove(&mut self, id: LinkId) -> Option<LinkEntry> {
        self.links.remove(&id)
    }

    pub(super) fn get(&self, id: LinkId) -> Option<&LinkEntry> {
        self.links.get(&id)
    }

    pub(super) fn spec(&self, id: LinkId) -> Option<LinkSpec> {
        Some(self.get(id)?.spec)
    }

    pub(super) fn protocol(&mut self, id: LinkId) -> Option<&mut LinkProtocol> {
        Some(&mut self.links.get_mut(&id)?.protocol)
    }

    pub(super) fn ice(&mut self, id: LinkId) -> Option<&mut IceLink> {
        if let LinkProtocol::Ice(link) = self.protocol(id)? { Some(link) } else { None }
    }

    pub(super) fn datagram(&mut self, id: LinkId) -> Option<&mut PeerLink> {
        if let LinkProtocol::Datagram(link) = self.protocol(id)? { Some(link) } else { None }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &LinkEntry> {
        self.links.values()
    }

    /// Returns a copy, so that the caller can close links while it goes through them.
    pub(super) fn specs(&self) -> Vec<LinkSpec> {
        self.iter().map(|entry| entry.spec).collect()
    }

    pub(super) fn ice_links(&mut self) -> impl Iterator<Item = (LinkSpec, &mut IceLink)> {
        self.links.values_mut().filter_map(|entry| match &mut entry.protocol {
            LinkProtocol::Ice(link) => Some((entry.spec, &mut **link)),
            LinkProtocol::Datagram(_) => None,
        })
    }

    pub(super) fn set_member(&mut self, member: MemberId, state: MemberState) {
        if let Some(entry) = self.links.get_mut(&LinkId::Member(member)) {
            entry.member = Some(state);
        }
    }

    pub(super) fn member(&mut self, member: MemberId) -> Option<(&mut MemberState, &mut IceLink)> {
        let (_, state, link) = self.links.get_mut(&LinkId::Member(member))?.as_member()?;
        Some((state, link))
    }

    pub(super) fn members(
        &mut self,
    ) -> impl Iterator<Item = (MemberId, &mut MemberState, &mut IceLink)> {
        self.links.values_mut().filter_map(LinkEntry::as_member)
    }

    /// Finds the link in the datagram protocol whose peer sends from this address. `own` is the
    /// socket's announced address.
    pub(super) fn find_datagram_link(
        &self,
        socket: SocketId,
        from: SocketAddr,
        own: Option<IpAddr>,
    ) -> Option<LinkSpec> {
        let mut neighbours = self.iter().take_while(|it| it.spec.member().is_none());
        let entry = neighbours.find(|it| it.spec.socket == socket)?;
        matches!(&entry.protocol, LinkProtocol::Datagram(link) if link.is_source(from, own))
            .then_some(entry.spec)
    }

    /// Passes a datagram to the encrypted link that it is for.
    ///
    /// Several peers may name the same address: private ones repeat, and a peer may lie. So a check
    /// goes by its contents, and a QUIC packet to the link whose check its source has answered.
    pub(super) fn dispatch(
        &mut self,
        socket: SocketId,
        from: SocketAddr,
        bytes: &[u8],
        now: Instant,
    ) {
        if is_stun(bytes) {
            return self.dispatch_check(socket, from, bytes, now);
        }
        let owner = self.sources.get(&(socket, from)).copied();
        if let Some(link) = owner.and_then(|id| self.ice(id)).filter(|link| link.knows(from)) {
            link.handle_datagram(from, bytes, now);
            return;
        }
        // A handshake may overtake the answer. Only the right link can authenticate it.
        let links =
            self.ice_links().filter(|(spec, link)| spec.socket == socket && link.knows(from));
        for (_, link) in links {
            link.handle_datagram(from, bytes, now);
        }
    }

    fn dispatch_check(&mut self, socket: SocketId, from: SocketAddr, bytes: &[u8], now: Instant) {
        let Ok(message) = StunMessage::parse(bytes) else { return };
        let found =
            self.ice_links().find(|(it, link)| it.socket == socket && link.is_addressee(&message));
        let Some((spec, link)) = found else { return };
        if link.handle_datagram(from, bytes, now)
            && self.sources.insert((socket, from), spec.id).is_none()
        {
            // Only a new entry can make the index grow, so this is the time to drop the stale ones.
            self.sources.retain(|(_, address), id| {
                let protocol = self.links.get(id).map(|entry| &entry.protocol);
                matches!(protocol, Some(LinkProtocol::Ice(link)) if link.knows(*address))
            });
        }
    }
}
