//! A STUN client (RFC 8489) that discovers the public address of one socket.
//!
//! Binding requests go to each server (*reflector*) in turn, with backoff, until one responds; a
//! late response still counts. The original implementation's EMUDP answers any datagram with the
//! address as text, so the same request serves both kinds. A text reply echoes no transaction id
//! and can be spoofed, so it is used only if no STUN response arrives. Without any reply, the
//! socket is announced with the local address that routes to the service.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crate::{
    base::{clock::Instant, log},
    wire::{
        reflector,
        stun::client::{binding_request, parse_response},
    },
};

/// Delay between requests to successive reflectors.
const STAGGER: Duration = Duration::from_millis(150);

/// First and longest pause after a round of requests, before jitter.
const BACKOFF: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(4)];

/// How long to wait for STUN before falling back to a text reply or the local address.
const STUN_TIMEOUT: Duration = Duration::from_secs(1);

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
    origin: AddressOrigin,
    pending: Option<StunTransaction>,
    /// The reflector that responded last, and is queried first. Behind a NAT with
    /// endpoint-dependent mapping, another one would see a different address.
    last_reflector: Option<SocketAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddressOrigin {
    Local,
    Text,
    /// Never replaced by a text reply.
    Stun,
}

#[derive(Debug)]
struct StunTransaction {
    reflectors: Vec<SocketAddr>,
    /// Random, so that an off-path attacker cannot forge the response.
    transaction: [u8; 12],
    /// The sender of a text answer, and the address in it.
    text: Option<(SocketAddr, SocketAddr)>,
    local: SocketAddr,
    sent: usize,
    send_at: Instant,
    fallback_at: Option<Instant>,
}

impl StunClient {
    pub(super) fn new(port: u16) -> Self {
        Self {
            port,
            address: None,
            origin: AddressOrigin::Local,
            pending: None,
            last_reflector: None,
        }
    }

    /// Returns the address to announce, once it is known.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.origin == AddressOrigin::Stun
    }

    /// Forgets the address, because the node changes its address family.
    pub(super) fn reset(&mut self) {
        *self = Self::new(self.port);
    }

    /// Keeps the present address, because a link works with it.
    pub(super) fn stop(&mut self) {
        self.pending.take_if(|_| self.address.is_some());
    }

    /// Ends the backoff of a socket whose reflector used to answer, because the network is back.
    /// The NAT may have given it another address meanwhile.
    pub(super) fn retry_now(&mut self, now: Instant) {
        if let Some(pending) = self.pending.as_mut().filter(|_| self.last_reflector.is_some()) {
            pending.sent = 0;
            pending.send_at = now;
        }
    }

    /// Returns whether the first discovery is running, and no reflector has replied.
    pub(super) fn is_unanswered(&self) -> bool {
        self.address.is_none() && self.pending.as_ref().is_some_and(|it| it.text.is_none())
    }

    /// Asks once more, and falls back to the local address by `deadline`.
    pub(super) fn hurry(&mut self, deadline: Instant, now: Instant) {
        if let Some(pending) = &mut self.pending {
            pending.send_at = now;
            pending.fallback_at = pending.fallback_at.map(|at| at.min(deadline));
        }
    }

    /// Starts discovery. `random` supplies the transaction id.
    pub(super) fn start(&mut self, route: &ServiceRoute, random: u128, now: Instant) {
        let local = SocketAddr::new(route.local, self.port);
        let running = self.pending.take().filter(|pending| pending.local == local);
        // There is no NAT on loopback.
        if route.local.is_loopback() || route.reflectors.is_empty() {
            self.address = Some(local);
            self.origin = AddressOrigin::Local;
            return;
        }
        // A running probe keeps its transaction and its backoff.
        let pending = self.pending.insert(running.unwrap_or(StunTransaction {
            reflectors: Vec::new(),
            transaction: *random.to_be_bytes().first_chunk().expect("16 bytes"),
            text: None,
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
        if pending.fallback_at.is_none() {
            if let Some((from, address)) = pending.text {
                self.finish(from, address, AddressOrigin::Text);
                return None;
            }
            // An earlier answer is better than the local address: the reflector may be down.
            if self.origin == AddressOrigin::Local {
                self.address = Some(pending.local);
            }
        }
        if now < pending.send_at {
            return None;
        }
        let count = pending.reflectors.len();
        let round = pending.sent / count;
        let index = pending.sent % count;
        // The transaction id is random, so nodes that start together fall out of step.
        let jitter = 0.5 + f64::from(pending.transaction[round % 12]) / 255.0;
        let backoff = (BACKOFF[0] * (1 << round.min(8))).min(BACKOFF[1]).mul_f64(jitter);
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
        let Some(pending) = self.pending.as_mut().filter(|it| it.reflectors.contains(&from)) else {
            return false;
        };
        if let Some(address) = parse_response(datagram, pending.transaction) {
            self.finish(from, address, AddressOrigin::Stun);
            return true;
        }
        let Some(address) = reflector::parse_text(datagram) else { return false };
        if self.origin != AddressOrigin::Stun {
            pending.text.get_or_insert((from, address));
        }
        true
    }

    fn finish(&mut self, reflector: SocketAddr, address: SocketAddr, origin: AddressOrigin) {
        log::debug!(port = self.port, %address, %reflector, "public address");
        self.address = Some(address);
        self.origin = origin;
        self.pending = None;
        self.last_reflector = Some(reflector);
    }
}

#[cfg(test)]
mod tests {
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

    /// Its name could not be resolved for a moment, and then the original answers.
    #[test]
    fn a_text_is_better_than_a_local_address_that_took_the_place_of_a_proven_one() {
        let mut stun = StunClient::new(9);
        let (to, request) = ask(&mut stun);
        let source = Endpoint { ip: [203, 0, 113, 5].into(), port: 4001 };
        assert!(stun.handle_datagram(to, answer(&request, source).unwrap().as_bytes()));
        let route = ServiceRoute { local: [10, 0, 0, 2].into(), reflectors: Vec::new() };
        stun.start(&route, 7 << 64, clock::now());
        assert_eq!(stun.address(), Some(at("10.0.0.2:9")));
        ask(&mut stun);
        assert!(stun.handle_datagram(to, b"203.0.113.5:4001"));
        stun.poll_transmit(clock::now() + STUN_TIMEOUT);
        assert_eq!(stun.address(), Some(at("203.0.113.5:4001")));
    }

    #[test]
    fn the_service_and_the_original_both_tell_the_address() {
        for public in ["203.0.113.5:4001", "[2001:db8::5]:4001"] {
            let mut stun = StunClient::new(9);
            let (to, request) = ask(&mut stun);
            let source = at(public);
            let source = Endpoint { ip: source.ip(), port: source.port() };
            let reply = answer(&request, source).unwrap();
            assert!(matches!(reply, Reflection::Stun(_)));
            assert!(
                !stun.handle_datagram(at("192.0.2.2:3478"), reply.as_bytes()),
                "of another host"
            );
            assert!(stun.handle_datagram(to, reply.as_bytes()));
            assert_eq!(stun.address(), Some(at(public)));
            assert!(!stun.handle_datagram(to, reply.as_bytes()), "nothing was asked");

            for text in [public.to_owned(), public.replace(['[', ']'], "")] {
                let mut stun = StunClient::new(9);
                let (to, request) = ask(&mut stun);
                assert!(stun.handle_datagram(to, text.as_bytes()));
                while let Some(again_at) = stun.poll_timeout() {
                    assert_eq!(stun.address(), None, "an answer by STUN may follow");
                    stun.poll_transmit(again_at);
                }
                assert_eq!(stun.address(), Some(at(public)));

                let (_, again) = ask(&mut stun);
                assert_eq!(request, again);
                assert!(stun.handle_datagram(to, b"198.51.100.1:6"), "it may be forged");
                assert!(stun.handle_datagram(to, reply.as_bytes()));
                assert_eq!((stun.address(), stun.poll_timeout()), (Some(at(public)), None));
                ask(&mut stun);
                assert!(stun.handle_datagram(to, b"198.51.100.1:6"), "while the reflector is down");
                stun.poll_transmit(clock::now() + STUN_TIMEOUT);
                assert_eq!(stun.address(), Some(at(public)));
            }
        }
    }

    #[test]
    fn without_an_answer_the_last_address_or_the_local_one_counts() {
        for (known, expected) in
            [(None, "10.0.0.2:9"), (Some(at("203.0.113.5:1")), "203.0.113.5:1")]
        {
            let mut stun = StunClient::new(9);
            if let Some(known) = known {
                stun.finish(at("192.0.2.1:3478"), known, AddressOrigin::Stun);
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
        while let Some(now) = stun.poll_timeout().filter(|at| *at < start + 30 * STUN_TIMEOUT) {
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
