//! The table of a node's links, by id and by the source of a datagram.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use is::stun::StunMessage;

use super::{
    ice::{IceLink, is_stun},
    member::MemberState,
    spec::LinkSpec,
};
use crate::{
    base::{clock::Instant, ids::MemberId},
    client::{
        core::{action::SocketId, channel::LinkId},
        event::{LinkInfo, PeerInfo},
    },
};

/// One link.
#[derive(Debug)]
pub(super) struct LinkEntry {
    pub(super) spec: LinkSpec,
    /// The number of links that were opened before it.
    pub(super) serial: u64,
    pub(super) opened_at: Instant,
    pub(super) link: Box<IceLink>,
    pub(super) member: Option<MemberState>,
}

impl LinkEntry {
    pub(super) fn peer(&self) -> &Arc<PeerInfo> {
        &self.link.peer
    }

    /// Returns how the link runs, if it is up.
    pub(super) fn info(&self) -> Option<LinkInfo> {
        self.link.path().map(|path| LinkInfo { path, is_encrypted: true })
    }

    fn as_member(&mut self) -> Option<(MemberId, &mut MemberState, &mut IceLink)> {
        Some((self.spec.member()?, self.member.as_mut()?, &mut self.link))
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

    pub(super) fn ice(&mut self, id: LinkId) -> Option<&mut IceLink> {
        Some(&mut self.links.get_mut(&id)?.link)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &LinkEntry> {
        self.links.values()
    }

    /// Returns a copy, so that the caller can close links while it goes through them.
    pub(super) fn specs(&self) -> Vec<LinkSpec> {
        self.iter().map(|entry| entry.spec).collect()
    }

    pub(super) fn ice_links(&mut self) -> impl Iterator<Item = (LinkSpec, &mut IceLink)> {
        self.links.values_mut().map(|entry| (entry.spec, &mut *entry.link))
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

    /// Passes a datagram to the link that it is for.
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
                self.links.get(id).is_some_and(|entry| entry.link.knows(*address))
            });
        }
    }
}
