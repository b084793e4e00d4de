//! Encrypted links: ICE finds a path, and QUIC runs over it. This file connects a link to the rest
//! of the node; `proto-docs/protocol/encrypted-links.md` has the protocol.
//!
//! - [`state`]: one link, and [`liveness`] its failure detector.
//! - [`path`]: chooses among the [`direct`] paths and the [`relays`], each of which is a [`route`].
//! - [`checks`]: the connectivity checks on a path.
//! - [`scope`]: the addresses that may be disclosed and tried.

mod checks;
mod direct;
mod liveness;
mod path;
mod relays;
mod route;
mod scope;
mod state;

use std::{net::SocketAddr, sync::Arc};

use is::IceCreds;

pub(crate) use self::state::IceLink;
use self::{
    liveness::LinkSilence,
    relays::OfferContext,
    scope::{AddressScope, LocalNetwork},
    state::LinkRequest,
};
use super::{
    NeighbourLink,
    quic::{QuicTransport, TransportEnd},
};
use crate::{
    base::{ids::Part, sanitise::plain},
    client::{
        core::{Action, Core, PARTS, random_bytes},
        event::{Event, LinkPath, Loss, PeerInfo},
        url::Scheme,
    },
    wire::{
        description::LinkDescription,
        frames::parse_unreliable,
        multicast::RoutedDatagram,
        v2::client::{NodeRequest, OfferedRelay, RelayRefusal},
    },
};

impl Core {
    pub(in crate::client::core) fn ice_links(&mut self) -> impl Iterator<Item = &mut IceLink> {
        self.sides.iter_mut().filter_map(|side| side.ice_link())
    }

    fn local_network(&mut self, part: Part) -> Option<LocalNetwork> {
        let stun = &self.sides[part].stun;
        Some(LocalNetwork {
            announced: stun.address()?,
            is_confirmed: stun.is_confirmed(),
            hosts: self.interfaces.iter().map(|ip| SocketAddr::new(*ip, stun.port())).collect(),
            instance: self.session.instance?,
            is_secure: self.service.scheme == Scheme::Secure,
        })
    }

    /// Starts a link to the neighbour that the service introduced.
    pub(in crate::client::core) fn start_ice_link(&mut self, part: Part, peer: PeerInfo) {
        let peer = Arc::new(peer);
        // The same process, whose addresses may have changed. Its next description shows whether
        // it still has the link.
        if let Some(link) = self.sides[part].ice_link()
            && (&link.peer.id, &link.peer.key) == (&peer.id, &peer.key)
        {
            link.peer = peer;
            return;
        }
        // `IceCreds::new` does not use a cryptographic generator.
        let (ufrag, pass) = ((self.rng)() as u64, (self.rng)());
        let credentials = IceCreds { ufrag: format!("{ufrag:016x}"), pass: format!("{pass:032x}") };
        self.replace_link(part, peer, credentials, Loss::Replaced);
    }

    fn replace_link(&mut self, part: Part, peer: Arc<PeerInfo>, credentials: IceCreds, why: Loss) {
        self.close_link(part, why, None);
        let Some(local) = self.local_network(part) else { return self.mark_lost(part) };
        let (now, link) = (self.now, IceLink::new(part, peer, local, credentials, self.now));
        self.sides[part].start_link(NeighbourLink::Ice(Box::new(link)), now);
    }

    /// Handles the neighbour's description of its end.
    pub(in crate::client::core) fn handle_signal(&mut self, part: Part, data: &str) {
        let (now, random) = (self.now, (self.rng)());
        let Some(remote) = LinkDescription::parse(data) else { return };
        let Some(link) = self.sides[part].ice_link() else { return };
        if let Some(known) = &link.paths.remote
            && (&known.ufrag, known.identity) != (&remote.ufrag, remote.identity)
        {
            // With new credentials of our own, the two ends would restart each other for ever.
            let (peer, credentials) = (Arc::clone(&link.peer), link.paths.local.clone());
            self.replace_link(part, peer, credentials, Loss::Restarted);
        }
        if let Some(link) = self.sides[part].ice_link() {
            link.paths.handle_description(remote, random, now);
        }
        self.start_transport(part);
    }

    pub(in crate::client::core) fn handle_relay_offer(
        &mut self,
        part: Part,
        offer: Result<OfferedRelay<'_>, RelayRefusal<'_>>,
    ) {
        let (now, random, local) = (self.now, (self.rng)(), self.local_network(part));
        let (Some(link), Some(local)) = (self.sides[part].ice_link(), local) else { return };
        let Some(instance) = self.failover.current() else { return };
        let (paths, peer) = (&mut link.paths, link.peer.socket);
        paths.set_addresses(local.clone(), peer, now);
        let context = OfferContext {
            // Before WELCOME, the offer is not from the instance that the link knows.
            scope: AddressScope { local: LocalNetwork { instance, ..local }, peer },
            is_welcomed: self.session.is_established(),
            is_link_up: link.path.is_some(),
        };
        paths.has_news |= paths.relays.handle_offer(offer, random, &context, now);
    }

    /// Returns the names of the sides whose links are relayed.
    pub(in crate::client::core) fn relayed_sides(&self) -> Vec<&'static str> {
        let path = |part: Part| self.sides[part].link_info().map(|info| info.path);
        let relayed = PARTS.into_iter().filter(|part| path(*part) == Some(LinkPath::Relayed));
        relayed.map(Part::as_str).collect()
    }

    fn start_transport(&mut self, part: Part) {
        let Some(link) = self.sides[part].ice_link().filter(|link| link.transport.is_none()) else {
            return;
        };
        let is_client = part == Part::Tail;
        if let Some(remote) = &link.paths.remote
            && (!is_client || link.paths.selected.is_some())
        {
            let (options, seed) = (self.link_options.transport, random_bytes(&mut self.rng));
            let (own, peer) = (&self.identity, remote.identity);
            link.transport =
                Some(QuicTransport::new(own, peer, is_client, options, seed, self.now));
        }
    }

    /// Advances the paths, and takes all that has arrived except reliable messages.
    pub(in crate::client::core) fn receive_from_ice_link(&mut self, part: Part) {
        let now = self.now;
        let is_settled = self.sides[part].ice_link().is_none_or(|it| it.paths.is_direct());
        let local = if is_settled { None } else { self.local_network(part) };
        let Some(link) = self.sides[part].ice_link() else { return };
        if let Some(local) = local {
            link.paths.set_addresses(local, link.peer.socket, now);
        }
        link.paths.drive(now, &mut self.actions);
        link.transport.iter_mut().for_each(|transport| transport.handle_timeout(now));
        match (link.path.is_some(), link.update_path(now)) {
            (false, true) => self.report_link_up(part),
            (true, true) => self.report_link_info(part),
            (_, false) => self.start_transport(part),
        }
        let Some((link, queue)) = self.sides[part].ice_link_and_queue() else { return };
        let Some(transport) = link.path.and(link.transport.as_mut()) else { return };
        while let Some(count) = transport.poll_ack() {
            queue.acknowledge(count, now);
        }
        let datagrams: Vec<_> = std::iter::from_fn(|| transport.poll_datagram()).collect();
        for datagram in &datagrams {
            if let Some(routed) = RoutedDatagram::parse(datagram) {
                self.handle_routed(part, routed);
            } else if let Some(bytes) =
                parse_unreliable(datagram).filter(|_| !self.reader.is_behind)
            {
                self.actions.push(Action::Emit(Event::Message { part, bytes: bytes.to_vec() }));
            }
        }
    }

    /// Sends queued messages, and ends a link that is closed or silent.
    pub(super) fn drive_ice_link(&mut self, part: Part) {
        let now = self.now;
        let Some((link, queue)) = self.sides[part].ice_link_and_queue() else { return };
        let silence = link.poll_silence(now);
        if silence == LinkSilence::Begun && link.path == Some(LinkPath::Relayed) {
            self.session.doubt_instance(now);
        }
        link.send_messages(queue, now);
        link.transmit(now, &mut self.actions);
        let (cause, loss) = match link.transport.as_ref().and_then(QuicTransport::end) {
            Some(TransportEnd::Closed { ack }) => {
                ack.iter().for_each(|count| _ = queue.acknowledge(*count, now));
                (None, Some(Loss::Left))
            }
            Some(TransportEnd::Failed(why)) => {
                (Some(format!("the QUIC handshake failed: {}", plain(why))), Some(Loss::Silent))
            }
            None => match silence {
                LinkSilence::Brief | LinkSilence::Begun | LinkSilence::Growing => return,
                LinkSilence::Long => (Some(link.likely_cause()), None),
                LinkSilence::Expired => (Some(link.likely_cause()), Some(Loss::Silent)),
            },
        };
        if let Some(cause) = cause.filter(|_| link.path.is_none()) {
            let peer = Arc::clone(&link.peer);
            self.report_unreachable(part, &peer, &cause);
        }
        loss.into_iter().for_each(|why| self.close_link(part, why, None));
    }

    /// Sends the service what a link has for it. The session must be established.
    pub(in crate::client::core) fn send_link_requests(&mut self, part: Part) {
        let (now, identity) = (self.now, self.identity.public());
        // Until the session has delivered the link's number, the service would drop them.
        while !self.sides[part].awaits_update
            && let Some(link) = self.sides[part].ice_link()
            && let Some(request) = link.poll_request(identity, now)
        {
            let (link, part) = (self.sides[part].link_number, part.as_str());
            let request = match &request {
                LinkRequest::Signal(data) => NodeRequest::Signal { part, link, data },
                LinkRequest::Relay => NodeRequest::Relay { part, link, shared: true },
                LinkRequest::Path(path) => {
                    NodeRequest::Path { part, link, relayed: *path == LinkPath::Relayed }
                }
            };
            self.send_request(request.encode());
        }
    }
}
