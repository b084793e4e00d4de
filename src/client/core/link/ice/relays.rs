//! The relayed paths of a link: when to ask the service for a relay, and which tickets to keep.
//!
//! Both ends ask their instances at once, so they allocate at the same time. If those are two
//! instances, the link uses the initiator's relay, and the other is its standby. A node that moves
//! to another instance asks again, and the link follows.
//!
//! An end of a member link asks only if it has messages for the peer, and no direct path works.
//!
//! Two ends that ask the same instance get the same ticket. So they allocate there only once, and
//! can meet there without a signal, as they must while the service has no quorum.

use std::{net::SocketAddr, time::Duration};

use super::{
    checks::CheckCredentials,
    pace::CheckPace,
    route::{EarlyChannel, RelayRoute, TicketSource},
    scope::AddressScope,
    timing::RoundTrips,
};
use crate::{
    base::{
        clock::Instant,
        ids::is_discard_only,
        log::{debug, info},
        sanitise::plain,
    },
    client::core::{
        action::{Action, RelayTransport},
        link::spec::{LinkRole, LinkSpec},
    },
    wire::{
        description::{ALLOCATIONS_MAX, LinkDescription, RelayTicket, RelayedCandidate},
        relay::{GrantRefusal, RefusalText, RelayGrant, RelayOffer},
    },
};

/// The initiator's and the responder's wait for a direct path if the nodes seem to share a network,
/// where a relay is rarely needed.
const SAME_NETWORK_DELAY: Duration = Duration::from_millis(300);
const STANDBY_DELAY: Duration = Duration::from_secs(1);

/// The least wait of a member link for a direct path, once it has the peer's description.
const ON_DEMAND_DELAY: Duration = Duration::from_millis(500);

/// The wait after a request that was refused or not answered, or whose relay failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How long a replaced route is kept at least. A shared ticket may work before the neighbour knows
/// that it is ours, so each end could otherwise drop the one that the other has chosen.
const RETIREMENT_DELAY: Duration = Duration::from_secs(2);

/// The circumstances in which an offer has arrived.
pub(super) struct OfferContext {
    /// With the instance that has made it.
    pub(super) scope: AddressScope,
    pub(super) is_welcomed: bool,
}

/// The relays of one link.
#[derive(Debug)]
pub(super) struct Relays {
    pub(super) routes: Vec<RelayRoute>,
    /// When to send RELAY; `None` while this end has a ticket, or needs none.
    ask_at: Option<Instant>,
    /// The channel that waits for the first grant.
    early: Option<EarlyChannel>,
    /// The neighbour's half of this end's ticket.
    for_peer: Option<RelayTicket>,
    /// The last ticket from the neighbour, which its descriptions repeat.
    from_peer: Option<RelayTicket>,
    /// The id of the ticket whose relay is the instance of the current session.
    pub(super) at_own_instance: Option<u32>,
    /// Why no relay works.
    pub(super) obstacle: Option<String>,
    /// Whether this end may ask for a relay. It uses the peer's ticket in any case.
    may_ask: bool,
    is_released: bool,
}

impl Relays {
    pub(super) fn new(spec: LinkSpec, scope: &AddressScope, now: Instant) -> Self {
        let may_ask = spec.member().is_none();
        // A placeholder is weak evidence: most nodes without UDP need the relay.
        let is_near = scope.shares_network() && !is_discard_only(scope.peer.ip());
        let delay = match spec.role {
            LinkRole::Initiator if is_near => SAME_NETWORK_DELAY,
            LinkRole::Responder if is_near => STANDBY_DELAY,
            LinkRole::Initiator | LinkRole::Responder => Duration::ZERO,
        };
        Self {
            routes: Vec::new(),
            ask_at: may_ask.then_some(now + delay),
            early: None,
            for_peer: None,
            from_peer: None,
            at_own_instance: None,
            obstacle: None,
            may_ask,
            is_released: false,
        }
    }

    /// Opens a page's WebSocket to its instance's relay while RELAY is under way, because that
    /// handshake takes two or three round trips. `channel` is random.
    pub(super) fn dial_early(
        &mut self,
        channel: u64,
        scope: &AddressScope,
        actions: &mut Vec<Action>,
    ) {
        let server = scope.local.instance;
        let transport =
            if scope.local.is_secure { RelayTransport::Tls } else { RelayTransport::Tcp };
        self.early = Some(EarlyChannel { server: (server, transport), channel });
        actions.push(Action::OpenRelay { channel, server, transport });
    }

    /// Notes that a channel has closed, and returns whether it was a route's.
    pub(super) fn handle_closed(&mut self, channel: u64, why: &str) -> bool {
        self.early.take_if(|early| early.channel == channel);
        let route = self.routes.iter_mut().find(|it| it.has_channel(channel));
        route.map(|route| route.handle_closed(why)).is_some()
    }

    fn close_early_channel(&mut self, actions: &mut Vec<Action>) {
        actions.extend(self.early.take().map(|early| Action::CloseRelay(early.channel)));
    }

    /// Lets a member link ask for a relay, after a wait for a direct path.
    pub(super) fn allow(&mut self, times: RoundTrips, now: Instant) {
        if !std::mem::replace(&mut self.may_ask, true) && !self.is_released {
            self.ask_at = Some(now + times.to_peer(3, ON_DEMAND_DELAY));
        }
    }

    /// Returns whether RELAY is to be sent now.
    pub(super) fn poll_request(&mut self, now: Instant) -> bool {
        let is_due = self.ask_at.is_some_and(|at| at <= now);
        if is_due {
            self.ask_at = Some(now + RETRY_INTERVAL);
        }
        is_due
    }

    /// The previous instance may be draining or dead, and its relay with it.
    pub(super) fn handle_new_session(&mut self, now: Instant) {
        self.at_own_instance = None;
        self.ask_at = (self.may_ask && !self.is_released).then_some(now);
    }

    /// A shared ticket belongs to a link number, and the neighbour may get that of the new one.
    pub(super) fn handle_new_number(&mut self, now: Instant) {
        self.ask_at = self.for_peer.as_ref().map(|_| now).or(self.ask_at);
    }

    /// Handles the reply to RELAY or CONNECT. Returns whether the description has changed.
    pub(super) fn handle_offer(
        &mut self,
        offer: RelayOffer<'_>,
        random: u128,
        OfferContext { scope, is_welcomed }: &OfferContext,
        now: Instant,
    ) -> bool {
        let offer = match offer {
            Ok(_) if self.is_released || (*is_welcomed && self.ask_at.is_none()) => return false,
            Ok(offer) => offer,
            Err(RefusalText(why)) if why == GrantRefusal::Off.as_str() => {
                debug!("the service's relay is off");
                self.ask_at = None;
                self.obstacle = Some("the service's relay is off".into());
                return false;
            }
            Err(RefusalText(why)) => {
                info!(why = plain(why), "the service refuses a relay");
                self.obstacle = Some(format!("the service's relay refuses: {}", plain(why)));
                return false;
            }
        };
        let id = offer.id.unwrap_or(random as u32);
        let ticket = |credentials| ticket(&offer, credentials, id, scope);
        let [Some(own), Some(for_peer)] = offer.credentials().map(ticket) else {
            return false;
        };
        // A node without a session visits one instance after another, and cannot know which of
        // them its neighbour reaches. So it keeps the tickets of all.
        if *is_welcomed {
            self.ask_at = None;
            self.for_peer = Some(for_peer);
            self.at_own_instance = own.builtin.then_some(id);
            self.retire(TicketSource::Own, now);
        }
        let early = self.early;
        let route = self.add(own, TicketSource::Own, (random >> 64) as u64, scope);
        route.promised = offer.addr;
        if let Some(address) = offer.peeraddr {
            route.set_peer(address, now);
        }
        if early.is_some_and(|early| route.adopt(early)) {
            self.early = None;
        }
        *is_welcomed
    }

    /// Returns whether the neighbour has replaced its ticket. It then has a new session, and may
    /// have missed this end's description.
    pub(super) fn handle_description(
        &mut self,
        remote: &LinkDescription,
        random: u128,
        scope: &AddressScope,
        now: Instant,
    ) -> bool {
        let mut has_moved = false;
        if let Some(ticket) = remote.relay.as_ref().filter(|_| !self.is_released)
            && self.from_peer.as_ref() != Some(ticket)
        {
            has_moved = self.from_peer.replace(ticket.clone()).is_some();
            self.retire(TicketSource::Peer, now);
            self.add(ticket.clone(), TicketSource::Peer, random as u64, scope);
        }
        for RelayedCandidate { id, address } in &remote.allocations {
            let routes = self.routes.iter_mut().filter(|route| route.ticket.id == *id);
            routes.for_each(|route| route.set_peer(*address, now));
        }
        has_moved
    }

    fn retire(&mut self, source: TicketSource, now: Instant) {
        for route in self.routes.iter_mut().filter(|it| it.sources.contains(&source)) {
            route.sources.retain(|it| *it != source);
            route.replaced_by = Some((source, now));
        }
    }

    /// Returns the route of a ticket, which is new unless a ticket had the same id.
    fn add(
        &mut self,
        ticket: RelayTicket,
        source: TicketSource,
        first_channel: u64,
        scope: &AddressScope,
    ) -> &mut RelayRoute {
        let known = self.routes.iter().position(|it| it.ticket.id == ticket.id);
        match known {
            Some(index) => self.routes[index].renew(ticket, scope),
            None => self.routes.push(RelayRoute::new(ticket, first_channel, scope)),
        }
        let index = known.unwrap_or(self.routes.len() - 1);
        let route = &mut self.routes[index];
        if !route.sources.contains(&source) {
            route.sources.push(source);
        }
        route
    }

    /// Drops obsolete routes, and drives the others.
    pub(super) fn drive(
        &mut self,
        credentials: Option<&CheckCredentials>,
        (times, pace): (RoundTrips, CheckPace),
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        // RELAY has been answered, and no route has taken the channel.
        if self.ask_at.is_none() || self.obstacle.is_some() {
            self.close_early_channel(actions);
        }
        while let Some(index) = self.obsolete_route(times.to_peer(2, RETIREMENT_DELAY)) {
            let mut route = self.routes.remove(index);
            route.close(now, actions);
            if self.for_peer.as_ref().is_some_and(|ticket| ticket.id == route.ticket.id) {
                self.ask_at = Some(now + RETRY_INTERVAL);
                self.for_peer = None;
            }
        }
        for route in &mut self.routes {
            route.drive(credentials, (times, pace), now, actions);
            if let Some(failure) = route.failure.take() {
                self.obstacle = Some(format!("the relay failed: {}", plain(&failure)));
            }
        }
    }

    /// Finds a route that has failed, whose successor works, or that exceeds the limit.
    fn obsolete_route(&self, retirement_delay: Duration) -> Option<usize> {
        let works = |(source, since): (TicketSource, Instant)| {
            let mut successors = self.routes.iter().filter(|it| it.sources.contains(&source));
            successors.any(|it| it.answered_at() >= Some(since + retirement_delay))
        };
        let is_replaced = |it: &RelayRoute| it.is_retired() && it.replaced_by.is_some_and(works);
        let least_useful = || {
            let (_newest, older) = self.routes.split_last()?;
            let worth = |it: &RelayRoute| {
                (it.answered_at().is_some(), !it.is_retired(), it.allocated().is_some())
            };
            (0..older.len()).min_by_key(|index| worth(&older[*index]))
        };
        let ended = self.routes.iter().position(|it| it.is_abandoned() || is_replaced(it));
        ended.or_else(|| (self.routes.len() > ALLOCATIONS_MAX).then(least_useful)?)
    }

    /// Frees all allocations for good.
    pub(super) fn release(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.routes.drain(..).for_each(|mut route| route.close(now, actions));
        self.close_early_channel(actions);
        self.is_released = true;
        self.ask_at = None;
        self.for_peer = None;
    }

    /// Returns whether a relay still waits for something from the neighbour.
    pub(super) fn is_incomplete(&self) -> bool {
        self.routes.iter().any(|it| !it.is_retired() && it.answered_at().is_none())
    }

    pub(super) fn ticket_for_peer(&self) -> Option<RelayTicket> {
        self.for_peer.clone()
    }

    pub(super) fn candidates(&self) -> impl Iterator<Item = RelayedCandidate> {
        self.routes.iter().filter_map(RelayRoute::candidate)
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        self.routes.iter().flat_map(RelayRoute::deadlines).chain([self.ask_at])
    }
}

/// Builds one end's ticket. An instance may not know the address by which clients reach it, so
/// the one that this node dialled comes first.
fn ticket(
    offer: &RelayGrant,
    [user, pass]: [&str; 2],
    id: u32,
    scope: &AddressScope,
) -> Option<RelayTicket> {
    let list = |dialled: Option<SocketAddr>, listed: &[SocketAddr]| {
        // To a page, such an address only stands for a URL.
        let dialled = dialled.filter(|it| scope.local.page.is_none() || !is_discard_only(it.ip()));
        let listed = listed.iter().copied();
        dialled.into_iter().chain(listed.filter(|it| Some(*it) != dialled)).collect()
    };
    let instance = scope.local.instance;
    let stun_port = offer.port.filter(|port| *port != 0);
    let udp = list(stun_port.map(|port| SocketAddr::new(instance.ip(), port)), &offer.udp);
    let tcp = list(offer.port.map(|_| instance), &offer.tcp);
    let builtin = offer.port.is_some();
    let user = user.to_owned();
    let pass = pass.to_owned();
    RelayTicket { id, udp, tcp, builtin, presign: offer.presign, user, pass }.validated()
}
