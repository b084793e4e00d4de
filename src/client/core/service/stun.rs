//! A STUN client (RFC 8489) that discovers the public address of one socket.
//!
//! Binding requests go to each server (*reflector*) in turn, with backoff, until one responds; a
//! late response still counts. Without a response, the socket is announced with the local address
//! that routes to the service.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crate::{
    base::{backoff::Backoff, clock::Instant, log},
    wire::stun::{binding_request, parse_response},
};

/// Delay between requests to successive reflectors.
const STAGGER: Duration = Duration::from_millis(150);

/// First and longest pause after a round of requests, before jitter.
const BACKOFF: Backoff = Backoff::from_millis(250, 4000);

/// How long a join waits for STUN at most. ICE can do without the public address, and the node
/// announces a late one in another CONNECT. But that costs a write, so the wait covers a round trip
/// to another continent. It ends sooner if the connection to the service shows a shorter one.
const STUN_TIMEOUT: Duration = Duration::from_millis(400);

/// The local network configuration for reaching the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceRoute {
    /// The source address of traffic to the service.
    pub(crate) local: IpAddr,
    /// The STUN servers to query.
    pub(crate) reflectors: Vec<SocketAddr>,
}

/// Address discovery for one socket.
#[derive(Debug)]
pub(super) struct StunClient {
    port: u16,
    address: Option<SocketAddr>,
    /// Whether the address comes from a reflector.
    is_confirmed: bool,
    pending: Option<StunTransaction>,
    /// The reflector that responded last, and is queried first. Behind a NAT with
    /// endpoint-dependent mapping, another one would see a different address.
    last_reflector: Option<SocketAddr>,
}

#[derive(Debug)]
struct StunTransaction {
    reflectors: Vec<SocketAddr>,
    /// Random, so that an off-path attacker cannot forge the response.
    transaction: [u8; 12],
    local: SocketAddr,
    sent: usize,
    send_at: Instant,
    fallback_at: Option<Instant>,
}

impl StunClient {
    pub(super) fn new(port: u16) -> Self {
        Self { port, address: None, is_confirmed: false, pending: None, last_reflector: None }
    }

    /// Returns the address to announce, once it is known.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Returns whether a reflector has answered, and no later request is overdue.
    pub(super) fn is_answered(&self) -> bool {
        self.is_confirmed && self.pending.as_ref().is_none_or(|it| it.fallback_at.is_some())
    }

    /// Starts over, because the node changes its address family. The old address stays until the
    /// new one is known, because a link that is introduced meanwhile needs one.
    pub(super) fn reset(&mut self) {
        *self = Self { address: self.address, ..Self::new(self.port) };
    }

    /// Ends the backoff of a socket whose reflector used to answer, because the network is back.
    /// The NAT may have given it another address meanwhile.
    pub(super) fn retry_now(&mut self, now: Instant) {
        if let Some(pending) = self.pending.as_mut().filter(|_| self.last_reflector.is_some()) {
            pending.sent = 0;
            pending.send_at = now;
        }
    }

    /// Shortens the wait for the first response.
    pub(super) fn fall_back_by(&mut self, by: Instant) {
        if let Some(at) = self.pending.as_mut().and_then(|it| it.fallback_at.as_mut()) {
            *at = by.min(*at);
        }
    }

    /// Starts discovery. `random` supplies the transaction id.
    pub(super) fn start(&mut self, route: &ServiceRoute, random: u128, now: Instant) {
        let local = SocketAddr::new(route.local, self.port);
        let running = self.pending.take().filter(|pending| pending.local == local);
        // There is no NAT on loopback.
        if route.local.is_loopback() || route.reflectors.is_empty() {
            self.address = Some(local);
            self.is_confirmed = false;
            return;
        }
        // A running probe keeps its transaction and its backoff.
        let pending = self.pending.insert(running.unwrap_or(StunTransaction {
            reflectors: Vec::new(),
            transaction: *random.to_be_bytes().first_chunk().expect("16 bytes"),
            local,
            sent: 0,
            send_at: now,
            fallback_at: Some(now + STUN_TIMEOUT),
        }));
        let mut reflectors = route.reflectors.clone();
        reflectors
            .sort_by_key(|at| (pending.reflectors.contains(at), self.last_reflector != Some(*at)));
        if !pending.reflectors.contains(&reflectors[0]) {
            pending.reflectors = reflectors;
            pending.sent = 0;
            pending.send_at = now;
        }
    }

    /// Returns the request to send now, if there is one.
    pub(super) fn poll_transmit(&mut self, now: Instant) -> Option<(SocketAddr, Vec<u8>)> {
        let pending = self.pending.as_mut()?;
        pending.fallback_at.take_if(|at| *at <= now);
        // An earlier answer is better than the local address: the reflector may be down.
        if pending.fallback_at.is_none() && !self.is_confirmed {
            self.address = Some(pending.local);
        }
        if now < pending.send_at {
            return None;
        }
        let count = pending.reflectors.len();
        let round = pending.sent / count;
        let index = pending.sent % count;
        // The transaction id is random, so nodes that start together fall out of step.
        let jitter = 0.5 + f64::from(pending.transaction[round % 12]) / 255.0;
        let backoff = BACKOFF.doubled(round.try_into().unwrap_or(u32::MAX)).mul_f64(jitter);
        pending.sent += 1;
        pending.send_at = now + if index + 1 < count { STAGGER } else { backoff };
        Some((pending.reflectors[index], binding_request(pending.transaction)))
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let pending = self.pending.as_ref()?;
        Some(pending.fallback_at.map_or(pending.send_at, |at| at.min(pending.send_at)))
    }

    /// Processes a datagram, and returns whether it was a reflector's reply.
    pub(super) fn handle_datagram(&mut self, from: SocketAddr, datagram: &[u8]) -> bool {
        let Some(pending) = self.pending.as_ref().filter(|it| it.reflectors.contains(&from)) else {
            return false;
        };
        let Some(address) = parse_response(datagram, pending.transaction) else { return false };
        self.finish(from, address);
        true
    }

    fn finish(&mut self, reflector: SocketAddr, address: SocketAddr) {
        log::debug!(port = self.port, %address, %reflector, "public address");
        self.address = Some(address);
        self.is_confirmed = true;
        self.pending = None;
        self.last_reflector = Some(reflector);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{
        base::{clock, ids::Endpoint},
        wire::reflector::{Reflection, answer},
    };

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn ask(stun: &mut StunClient) -> (SocketAddr, Vec<u8>) {
        let reflectors = vec![at("192.0.2.1:3478")];
        let route = ServiceRoute { local: [10, 0, 0, 2].into(), reflectors };
        let now = clock::now();
        stun.start(&route, 7 << 64, now);
        stun.poll_transmit(now).unwrap()
    }

    #[test]
    fn only_the_reflector_that_was_asked_tells_the_address() {
        for public in ["203.0.113.5:4001", "[2001:db8::5]:4001"] {
            let mut stun = StunClient::new(9);
            let (to, request) = ask(&mut stun);
            let source = at(public);
            let source = Endpoint { ip: source.ip(), port: source.port() };
            let reply = answer(&request, source).unwrap();
            assert_matches!(reply, Reflection::Stun(_));
            assert!(
                !stun.handle_datagram(at("192.0.2.2:3478"), reply.as_bytes()),
                "of another host"
            );
            assert!(stun.handle_datagram(to, reply.as_bytes()));
            assert_eq!(stun.address(), Some(at(public)));
            assert!(!stun.handle_datagram(to, reply.as_bytes()), "nothing was asked");
        }
    }

    #[test]
    fn without_an_answer_the_last_address_or_the_local_one_counts() {
        for (known, expected) in
            [(None, "10.0.0.2:9"), (Some(at("203.0.113.5:1")), "203.0.113.5:1")]
        {
            let mut stun = StunClient::new(9);
            if let Some(known) = known {
                stun.finish(at("192.0.2.1:3478"), known);
            }
            ask(&mut stun);
            stun.poll_transmit(clock::now() + STUN_TIMEOUT);
            assert_eq!(stun.address(), Some(at(expected)));
        }
    }

    #[test]
    fn every_reflector_is_asked_with_backoff_and_a_late_answer_counts() {
        let reflectors = ["192.0.2.1:3478", "192.0.2.2:3478", "192.0.2.3:9"].map(at).to_vec();
        let route = ServiceRoute { local: [10, 0, 0, 2].into(), reflectors };
        let (mut stun, start, mut sent) = (StunClient::new(9), clock::now(), Vec::new());
        stun.start(&route, u128::MAX / 3, start);
        while let Some(now) = stun.poll_timeout().filter(|at| *at < start + Duration::from_secs(30))
        {
            sent.extend(stun.poll_transmit(now));
            stun.start(&route, 0, now);
        }
        assert!(sent.iter().zip(route.reflectors.iter().cycle()).all(|(it, to)| it.0 == *to));
        assert!((21..45).contains(&sent.len()), "{}", sent.len());
        assert_eq!((stun.address(), stun.is_confirmed()), (Some(at("10.0.0.2:9")), false));

        let source = Endpoint { ip: [203, 0, 113, 5].into(), port: 4001 };
        assert!(stun.handle_datagram(sent[1].0, answer(&sent[1].1, source).unwrap().as_bytes()));
        assert_eq!((stun.address(), stun.is_confirmed()), (Some(at("203.0.113.5:4001")), true));
    }
}
