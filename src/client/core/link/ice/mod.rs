//! Encrypted links: ICE finds a path, and QUIC runs over it. This file connects such a link to
//! the table; `proto-docs/protocol/encrypted-links.md` has the protocol.
//!
//! - [`state`]: one link, and [`liveness`] its failure detector.
//! - [`inquest`]: the quicker detector for a neighbour whose session has closed.
//! - [`path`]: chooses among the [`direct`] paths and the [`relays`], each of which is a [`route`].
//! - [`pipe`]: the direct path of a web page, and `native_pipe` a native node's end of that path.
//! - [`checks`]: the connectivity checks on a path, and [`pace`] how often they repeat.
//! - [`dormancy`]: when an unused link sends no checks at all.
//! - [`readings`]: when the ends tell each other their clocks.
//! - [`retry`]: when a relayed link looks for a direct path again.
//! - [`meter`]: measures the round trip, and [`timing`] has the timeouts that follow it.
//! - [`scope`]: the addresses that may be disclosed and tried.

mod checks;
mod direct;
mod dormancy;
mod inquest;
mod liveness;
mod meter;
#[cfg(feature = "webrtc")]
mod native_pipe;
mod pace;
mod path;
mod pipe;
mod readings;
mod relays;
mod retry;
mod route;
mod scope;
mod state;
mod timing;

use std::{net::SocketAddr, sync::Arc};

use is::IceCreds;

use self::{
    checks::Checks,
    liveness::LinkSilence,
    relays::OfferContext,
    scope::{AddressScope, LocalNetwork},
};
pub(super) use self::{
    checks::is_stun, dormancy::DataLoad, scope::UNKNOWN_ADDRESS, state::IceLink,
};
use super::{
    LinkEvent, Links,
    quic::{QuicTransport, TransportEnd},
    spec::{LinkRole, LinkSpec},
};
use crate::{
    base::{
        log::{debug, info},
        network::IpNetwork,
        sanitise::plain,
        vicinity::Vicinity,
    },
    client::{
        core::{action::SocketId, channel::LinkId, network::NetworkView, random::random_bytes},
        event::{LinkInfo, Loss, PeerInfo},
    },
    wire::{description::LinkDescription, relay::RelayOffer},
};

impl Links {
    /// Starts a link to a peer that the service introduced, unless there is one to the same
    /// process. It replaces another link with its id.
    pub(in crate::client::core) fn open(
        &mut self,
        spec: LinkSpec,
        peer: PeerInfo,
        network: &NetworkView<'_>,
    ) {
        let peer = Arc::new(peer);
        // The same process, whose addresses may have changed. Its next description shows whether
        // it still has the link.
        if let Some(link) = self.table.ice(spec.id)
            && (&link.peer.id, &link.peer.key) == (&peer.id, &peer.key)
        {
            link.peer = peer;
            return;
        }
        let credentials = self.new_credentials();
        self.close(spec.id, Loss::Replaced);
        self.insert_ice(spec, peer, credentials, network);
    }

    /// `IceCreds::new` does not use a cryptographic generator.
    pub(super) fn new_credentials(&self) -> IceCreds {
        let ufrag = (self.rng)() as u64;
        let pass = (self.rng)();
        IceCreds { ufrag: format!("{ufrag:016x}"), pass: format!("{pass:032x}") }
    }

    pub(super) fn insert_ice(
        &mut self,
        spec: LinkSpec,
        peer: Arc<PeerInfo>,
        credentials: IceCreds,
        network: &NetworkView<'_>,
    ) {
        let Some(local) = local_network(network, spec.socket, &self.excluded) else {
            return self.abandon(spec.id);
        };
        let mut link = IceLink::new(spec, peer, local, credentials, self.has_grace, self.now);
        if spec.member().is_none() {
            link.liveness.expect_descriptions(
                self.unheard[spec.socket].take().is_some_and(|key| key == link.peer.key),
            );
        }
        if network.page.is_some() {
            link.paths.pipe.seed((self.rng)() as u32);
            if spec.member().is_none() {
                let paths = &mut link.paths;
                paths.relays.dial_early((self.rng)() as u64, &paths.scope, &mut self.actions);
            }
        }
        self.insert(spec, Box::new(link));
    }

    /// Handles the peer's description of its end.
    pub(in crate::client::core) fn handle_signal(
        &mut self,
        id: LinkId,
        data: &str,
        vicinity: Vicinity,
        network: &NetworkView<'_>,
    ) {
        let _span = super::span(id);
        let Some(remote) = LinkDescription::parse(data) else {
            return info!("the peer's description is invalid");
        };
        let (Some(spec), Some(link)) = (self.table.spec(id), self.table.ice(id)) else { return };
        if !link.is_same_peer(&remote) {
            // With new credentials of our own, the two ends would restart each other for ever.
            let peer = Arc::clone(&link.peer);
            let credentials = link.paths.local.clone();
            self.close(id, Loss::Restarted);
            self.insert_ice(spec, peer, credentials, network);
        }
        self.apply_description(id, remote, vicinity);
    }

    pub(super) fn apply_description(
        &mut self,
        id: LinkId,
        remote: LinkDescription,
        vicinity: Vicinity,
    ) {
        debug!(public = ?remote.public, hosts = ?remote.hosts, "the peer's candidates");
        if let Some(link) = self.table.ice(id) {
            link.liveness.mark_heard();
            link.liveness.peer_has_grace = remote.grace;
            link.readings.receive(remote.uptime, self.now);
            link.rouse(self.now);
            link.paths.handle_description(remote, vicinity, (self.rng)(), self.now);
        }
        self.start_transport(id);
    }

    /// Takes the address that the service has for a link's peer.
    pub(super) fn set_peer_address(
        &mut self,
        id: LinkId,
        socket: SocketAddr,
        network: &NetworkView<'_>,
    ) {
        let (Some(spec), Some(link)) = (self.table.spec(id), self.table.ice(id)) else { return };
        Arc::make_mut(&mut link.peer).socket = socket;
        if let Some(local) = local_network(network, spec.socket, &self.excluded) {
            link.paths.set_addresses(local, socket, self.now);
        }
    }

    pub(in crate::client::core) fn handle_relay_offer(
        &mut self,
        id: LinkId,
        offer: RelayOffer<'_>,
        network: &NetworkView<'_>,
    ) {
        let _span = super::span(id);
        let now = self.now;
        let random = (self.rng)();
        let local = self
            .table
            .spec(id)
            .and_then(|spec| local_network(network, spec.socket, &self.excluded));
        let (Some(link), Some(local)) = (self.table.ice(id), local) else { return };
        let Some(instance) = network.connected_to else { return };
        link.wake(now);
        let paths = &mut link.paths;
        let peer = link.peer.socket;
        paths.set_addresses(local.clone(), peer, now);
        let context = OfferContext {
            // Before WELCOME, the offer is not from the instance that the link knows.
            scope: AddressScope::new(LocalNetwork { instance, ..local }, peer),
            is_welcomed: network.is_welcomed,
        };
        paths.has_news |= paths.relays.handle_offer(offer, random, &context, now);
    }

    fn start_transport(&mut self, id: LinkId) {
        let Some(link) = self.table.ice(id) else { return };
        let is_client = link.paths.role == LinkRole::Initiator;
        if link.poll_handshake(self.now)
            && let Some(remote) = &link.paths.remote
        {
            debug!(is_client, "starting QUIC");
            let own = &self.identity;
            let peer = remote.identity;
            let seed = random_bytes(&self.rng);
            link.transport =
                Some(QuicTransport::new(own, peer, is_client, self.options, seed, self.now));
        }
    }

    /// Advances the paths and the transport's timers, and reports a link that has come up.
    pub(super) fn advance_ice(&mut self, spec: LinkSpec, network: &NetworkView<'_>) {
        let id = spec.id;
        let now = self.now;
        let Some(link) = self.table.ice(id) else { return };
        link.update_pace(now);
        if !link.paths.is_direct()
            && let Some(local) = local_network(network, spec.socket, &self.excluded)
        {
            link.paths.set_addresses(local, link.peer.socket, now);
        }
        link.paths.drive(now, &mut self.actions);
        link.transport.iter_mut().for_each(|transport| transport.handle_timeout(now));
        let was_up = link.path.is_some();
        let has_changed = link.update_path(now);
        if spec.member().is_some() {
            match link.path.filter(|_| has_changed) {
                Some(path) => debug!(%path, was_up, "the member link has a path"),
                None => self.start_transport(id),
            }
            return;
        }
        let is_bypassing = link.bypasses_announced_address();
        if std::mem::replace(&mut link.is_bypassing, is_bypassing) != is_bypassing {
            self.events.push_back(LinkEvent::Bypass { id, is_bypassing });
        }
        match link.path.filter(|_| has_changed) {
            Some(path) if was_up => {
                info!(%path, "the link has changed its path");
                let info = LinkInfo { path, is_encrypted: true };
                self.events.push_back(LinkEvent::Path { id, info });
            }
            Some(_) => self.report_up(id),
            None => self.start_transport(id),
        }
    }

    /// Sends the transport's packets, and ends a link that is closed or silent.
    pub(super) fn transmit_ice(&mut self, id: LinkId) {
        let now = self.now;
        let Some(link) = self.table.ice(id) else { return };
        // Incoming data begins a watch first, so that its packet counts as the sign of life.
        let mut load = if link.has_dormant_input() { link.poll_data(now) } else { DataLoad::None };
        let silence = link.poll_silence(self.uptime, now);
        let is_neighbour = matches!(id, LinkId::Neighbour(_));
        if let Some(path) = link.path.filter(|_| is_neighbour && silence == LinkSilence::Begun) {
            let was_dormant = link.is_dormant();
            self.events.push_back(LinkEvent::Silent { path, was_dormant });
            // If this node is offline, its other link must find out as soon.
            if was_dormant {
                load = load.max(DataLoad::Light);
            }
        }
        let earlier_actions = self.actions.len();
        link.transmit(now, &mut self.actions);
        // QUIC acknowledges data that arrives, so a link that sends nothing has carried none.
        if self.actions.len() > earlier_actions {
            let sent = link.poll_data(now);
            if sent != DataLoad::None {
                link.skip_pings(now);
            }
            load = load.max(sent);
        }
        self.chain_load = self.chain_load.max(load);
        let (cause, loss) = match link.transport.as_ref().and_then(QuicTransport::end) {
            Some(&TransportEnd::Closed { ack }) => return self.end(id, Loss::Left, ack),
            Some(TransportEnd::Failed(why)) => {
                info!(why = plain(why), "the QUIC connection failed");
                (format!("the QUIC handshake failed: {}", plain(why)), Some(Loss::Silent))
            }
            None => match silence {
                LinkSilence::Brief
                | LinkSilence::Heartbeat
                | LinkSilence::Begun
                | LinkSilence::Growing => return,
                LinkSilence::Long => (link.likely_cause(), None),
                LinkSilence::Expired => (link.likely_cause(), Some(Loss::Silent)),
            },
        };
        if is_neighbour && link.path.is_none() {
            if loss.is_some() && link.paths.selected.is_none() {
                let checks = link.paths.direct.checks.iter();
                let unanswered = Vec::from_iter(checks.flat_map(Checks::unanswered));
                info!(?unanswered, cause, "the ICE checks failed");
            }
            if let (LinkId::Neighbour(part), None) = (id, &link.paths.remote) {
                self.unheard[part] = loss.map(|_| link.peer.key.clone());
            }
            let peer = Arc::clone(&link.peer);
            self.events.push_back(LinkEvent::Unreachable { id, peer, cause });
        }
        loss.into_iter().for_each(|why| self.close(id, why));
    }
}

fn local_network(
    network: &NetworkView<'_>,
    socket: SocketId,
    excluded: &Arc<[IpNetwork]>,
) -> Option<LocalNetwork> {
    let socket = network.sockets[socket];
    Some(LocalNetwork {
        announced: socket.address?,
        is_confirmed: socket.is_confirmed,
        hosts: network.interfaces.iter().map(|ip| SocketAddr::new(*ip, socket.port)).collect(),
        instance: network.instance?,
        is_secure: network.is_secure,
        round_trip: network.round_trip,
        excluded: Arc::clone(excluded),
        page: network.page.cloned(),
    })
}
