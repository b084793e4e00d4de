//! Finds the address family and the addresses that the node announces, and keeps them fresh.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use super::{
    ServiceClient,
    session::SessionPhase,
    stun::{ServiceRoute, StunClient},
};
use crate::{
    base::{
        ids::{Part, PartExt as _, Sides, is_discard_only},
        log::debug,
    },
    client::{
        core::{
            action::{Action, SocketId},
            network::PageNetwork,
        },
        event::Trouble,
    },
};

/// Interval between address discoveries while a side has no neighbour. It also refreshes the NAT
/// mapping, which some NATs expire after 30 s.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(15);

/// Retry interval while the service's name does not resolve, or has no route.
const DISCOVERY_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A name lookup is reported after this time, and still awaited.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);

impl ServiceClient {
    pub(crate) fn handle_discovered(&mut self, route: io::Result<ServiceRoute>) {
        self.slow_lookup_at = None;
        let route = match route {
            Ok(route) => route,
            Err(error) => {
                self.discover_at = self.now + DISCOVERY_RETRY_INTERVAL;
                return self.set_trouble(Some(Trouble::new(error.to_string())));
            }
        };
        debug!(local = %route.local, reflectors = ?route.reflectors, "route to the service");
        if !self.try_use_family(route.local.is_ipv4()) {
            return;
        }
        for part in Part::BOTH {
            let now = self.now;
            let random = (self.rng)();
            let side = &mut self.sides[part];
            if !side.is_up() || side.needs_discovery() {
                side.stun.start(&route, random, now);
            }
        }
    }

    /// Prefers the session's IP family if STUN does not answer in the other. A linked node keeps
    /// its addresses, which the service replaces by placeholders if it cannot verify them.
    fn follow_session_family(&mut self) {
        let has_hello = matches!(
            self.session.phase,
            SessionPhase::AwaitingWelcome { .. } | SessionPhase::Established
        );
        // A proxy or a browser hides the family behind a made-up address.
        let instance = self.failover.current().filter(|at| has_hello && !is_discard_only(at.ip()));
        if let Some(is_v4) = instance.map(|at| at.is_ipv4())
            && [self.is_v4, self.prefers_v4] == [!is_v4; 2]
            && !self.has_link()
            && !self.sides.iter().any(|side| side.stun.is_answered())
        {
            self.prefers_v4 = is_v4;
            self.discover_at = self.now;
        }
    }

    /// Changes the address family, unless that would break a working link.
    fn try_use_family(&mut self, is_v4: bool) -> bool {
        if self.is_v4 != is_v4 && !self.has_link() {
            self.is_v4 = is_v4;
            Part::BOTH.into_iter().for_each(|part| self.sides[part].stun.reset());
        }
        self.is_v4 == is_v4
    }

    pub(crate) fn set_interfaces(&mut self, interfaces: Vec<IpAddr>) {
        self.interfaces = interfaces;
    }

    pub(crate) fn set_page(&mut self, page: PageNetwork) {
        if page.instances.len() > 1 {
            self.failover.learn_of_others();
        }
        self.page = Some(Arc::new(page));
    }

    pub(crate) fn handle_rebound(&mut self, socket: SocketId, port: u16) {
        self.sides[socket].stun = StunClient::new(port);
        self.sides[socket].is_rebound = true;
        self.discover_at = self.now;
    }

    /// Processes a datagram, and returns whether it was a reflector's reply.
    pub(crate) fn handle_datagram(
        &mut self,
        socket: SocketId,
        from: SocketAddr,
        bytes: &[u8],
    ) -> bool {
        self.sides[socket].stun.handle_datagram(from, bytes)
    }

    /// Returns the addresses of tail and head, once both are known.
    pub(super) fn sockets(&self) -> Option<[SocketAddr; 2]> {
        let Sides([tail, head]) = self.sides.map(|side| side.stun.address());
        Some([tail?, head?])
    }

    /// Returns whether STUN has confirmed the addresses of both sockets.
    pub(super) fn is_address_confirmed(&self) -> bool {
        self.sides.iter().all(|side| side.stun.is_confirmed())
    }

    /// Sends the STUN requests that are due, and starts the next discovery.
    pub(super) fn drive_discovery(&mut self) {
        let now = self.now;
        for socket in Part::BOTH {
            if let Some((to, bytes)) = self.sides[socket].stun.poll_transmit(now) {
                self.act(Action::Transmit { socket, to, bytes });
            }
        }
        self.follow_session_family();
        let is_waiting = self.sides.iter().any(|side| side.needs_discovery());
        if is_waiting && self.discover_at <= now {
            // Jitter of up to a third keeps nodes from querying in step.
            self.discover_at = now + DISCOVERY_INTERVAL.mul_f64(1.0 + self.jitter() / 3.0);
            let prefers_v4 = if self.has_link() { self.is_v4 } else { self.prefers_v4 };
            self.act(Action::Discover { reflectors: self.session.reflectors.clone(), prefers_v4 });
            self.slow_lookup_at = self.announced.is_none().then_some(now + SLOW_LOOKUP);
        }
        if self.slow_lookup_at.take_if(|at| *at <= now).is_some() && self.trouble.is_none() {
            let text = format!("{}: the name lookup is slow; still waiting", self.url.chain);
            self.set_trouble(Some(Trouble::new(text)));
        }
    }
}
