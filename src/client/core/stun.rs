//! The public address of one of our sockets, learned from a reflector.
//!
//! The question is a STUN Binding request (RFC 8489). The original's EMUDP answers any datagram
//! with the address as text, so one question does for both. A stranger can forge a text, as it
//! repeats nothing of the question: it counts only if no question is answered by STUN. Without any
//! answer the socket is announced with the local address that leads to the service.
//! Requests go to all reflectors in turn, with backoff, until one answers: a late answer counts.

use std::{
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use crate::wire::{
    reflector,
    stun::client::{binding_request, parse_response},
};

/// Between the requests to two reflectors.
const STAGGER: Duration = Duration::from_millis(150);

/// First and longest pause after a round of requests, before jitter.
const BACKOFF: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(4)];

/// Wait for STUN before a text answer or the local address is used.
const FALLBACK_AFTER: Duration = Duration::from_secs(1);

/// The network as the machine sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Surroundings {
    /// Our address on the way to the service.
    pub(crate) local: IpAddr,
    /// Where to ask for public addresses.
    pub(crate) reflectors: Vec<SocketAddr>,
}

/// One socket, and what is known of its address.
#[derive(Debug)]
pub(super) struct Mirror {
    port: u16,
    address: Option<SocketAddr>,
    origin: AddressOrigin,
    probe: Option<Probe>,
    /// The reflector that answered last. Another one may see another address, if a router gives
    /// each way its own.
    trusted: Option<SocketAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddressOrigin {
    Local,
    Text,
    /// No text replaces it.
    Stun,
}

#[derive(Debug)]
struct Probe {
    reflectors: Vec<SocketAddr>,
    /// Nothing else than the answer can repeat it.
    transaction: [u8; 12],
    /// The sender of a text answer, and the address in it.
    text: Option<(SocketAddr, SocketAddr)>,
    local: SocketAddr,
    sent: usize,
    send_at: Instant,
    fallback_at: Option<Instant>,
}

impl Mirror {
    pub(super) fn new(port: u16) -> Self {
        Self { port, address: None, origin: AddressOrigin::Local, probe: None, trusted: None }
    }

    /// Returns the address to announce, once it is known.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.address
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
        self.probe.take_if(|_| self.address.is_some());
    }

    /// Ends the backoff of a socket whose reflector used to answer, because the network is back.
    /// The NAT may have given it another address meanwhile.
    pub(super) fn retry_now(&mut self, now: Instant) {
        if let Some(probe) = self.probe.as_mut().filter(|_| self.trusted.is_some()) {
            (probe.sent, probe.send_at) = (0, now);
        }
    }

    /// Begins to find out the address. `chance` is a random number.
    pub(super) fn look(&mut self, around: &Surroundings, chance: u128, now: Instant) {
        let local = SocketAddr::new(around.local, self.port);
        let running = self.probe.take().filter(|probe| probe.local == local);
        // No router stands between two programs on one machine.
        if around.local.is_loopback() || around.reflectors.is_empty() {
            (self.address, self.origin) = (Some(local), AddressOrigin::Local);
            return;
        }
        // A running probe keeps its transaction and its backoff.
        let probe = self.probe.insert(running.unwrap_or(Probe {
            reflectors: Vec::new(),
            transaction: *chance.to_be_bytes().first_chunk().expect("16 bytes"),
            text: None,
            local,
            sent: 0,
            send_at: now,
            fallback_at: Some(now + FALLBACK_AFTER),
        }));
        let mut reflectors = around.reflectors.clone();
        reflectors.sort_by_key(|at| (probe.reflectors.contains(at), self.trusted != Some(*at)));
        if !probe.reflectors.contains(&reflectors[0]) {
            (probe.reflectors, probe.sent, probe.send_at) = (reflectors, 0, now);
        }
    }

    /// Returns the request to send now, if there is one.
    pub(super) fn due(&mut self, now: Instant) -> Option<(SocketAddr, Vec<u8>)> {
        let probe = self.probe.as_mut()?;
        probe.fallback_at.take_if(|at| *at <= now);
        if probe.fallback_at.is_none() {
            if let Some((from, address)) = probe.text {
                self.finish(from, address, AddressOrigin::Text);
                return None;
            }
            // An earlier answer is better than the local address: the reflector may be down.
            if self.origin == AddressOrigin::Local {
                self.address = Some(probe.local);
            }
        }
        if now < probe.send_at {
            return None;
        }
        let count = probe.reflectors.len();
        let (round, index) = (probe.sent / count, probe.sent % count);
        // The transaction id is random, so nodes that start together fall out of step.
        let jitter = 0.5 + f64::from(probe.transaction[round % 12]) / 255.0;
        let backoff = (BACKOFF[0] * (1 << round.min(8))).min(BACKOFF[1]).mul_f64(jitter);
        probe.sent += 1;
        probe.send_at = now + if index + 1 < count { STAGGER } else { backoff };
        Some((probe.reflectors[index], binding_request(probe.transaction)))
    }

    pub(super) fn wake_at(&self) -> Option<Instant> {
        let probe = self.probe.as_ref()?;
        Some(probe.fallback_at.map_or(probe.send_at, |at| at.min(probe.send_at)))
    }

    /// Returns whether a datagram was the answer.
    pub(super) fn hear(&mut self, from: SocketAddr, datagram: &[u8]) -> bool {
        let Some(probe) = self.probe.as_mut().filter(|it| it.reflectors.contains(&from)) else {
            return false;
        };
        if let Some(address) = parse_response(datagram, probe.transaction) {
            self.finish(from, address, AddressOrigin::Stun);
            return true;
        }
        let Some(address) = reflector::parse_text(datagram) else { return false };
        if self.origin != AddressOrigin::Stun {
            probe.text.get_or_insert((from, address));
        }
        true
    }

    fn finish(&mut self, reflector: SocketAddr, address: SocketAddr, origin: AddressOrigin) {
        (self.address, self.origin) = (Some(address), origin);
        (self.probe, self.trusted) = (None, Some(reflector));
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

    fn ask(mirror: &mut Mirror) -> (SocketAddr, Vec<u8>) {
        let reflectors = vec![at("192.0.2.1:3478")];
        let around = Surroundings { local: [10, 0, 0, 2].into(), reflectors };
        let now = clock::now();
        mirror.look(&around, 7 << 64, now);
        mirror.due(now).unwrap()
    }

    /// Its name could not be resolved for a moment, and then the original answers.
    #[test]
    fn a_text_is_better_than_a_local_address_that_took_the_place_of_a_proven_one() {
        let mut mirror = Mirror::new(9);
        let (to, question) = ask(&mut mirror);
        let source = Endpoint { ip: [203, 0, 113, 5].into(), port: 4001 };
        assert!(mirror.hear(to, answer(&question, source).unwrap().as_bytes()));
        let around = Surroundings { local: [10, 0, 0, 2].into(), reflectors: Vec::new() };
        mirror.look(&around, 7 << 64, clock::now());
        assert_eq!(mirror.address(), Some(at("10.0.0.2:9")));
        ask(&mut mirror);
        assert!(mirror.hear(to, b"203.0.113.5:4001"));
        mirror.due(clock::now() + FALLBACK_AFTER);
        assert_eq!(mirror.address(), Some(at("203.0.113.5:4001")));
    }

    #[test]
    fn the_service_and_the_original_both_tell_the_address() {
        for public in ["203.0.113.5:4001", "[2001:db8::5]:4001"] {
            let mut mirror = Mirror::new(9);
            let (to, question) = ask(&mut mirror);
            let source = at(public);
            let source = Endpoint { ip: source.ip(), port: source.port() };
            let reply = answer(&question, source).unwrap();
            assert!(matches!(reply, Reflection::Stun(_)));
            assert!(!mirror.hear(at("192.0.2.2:3478"), reply.as_bytes()), "of another host");
            assert!(mirror.hear(to, reply.as_bytes()));
            assert_eq!(mirror.address(), Some(at(public)));
            assert!(!mirror.hear(to, reply.as_bytes()), "nothing was asked");

            for text in [public.to_owned(), public.replace(['[', ']'], "")] {
                let mut mirror = Mirror::new(9);
                let (to, question) = ask(&mut mirror);
                assert!(mirror.hear(to, text.as_bytes()));
                while let Some(again_at) = mirror.wake_at() {
                    assert_eq!(mirror.address(), None, "an answer by STUN may follow");
                    mirror.due(again_at);
                }
                assert_eq!(mirror.address(), Some(at(public)));

                let (_, again) = ask(&mut mirror);
                assert_eq!(question, again);
                assert!(mirror.hear(to, b"198.51.100.1:6"), "it may be forged");
                assert!(mirror.hear(to, reply.as_bytes()));
                assert_eq!((mirror.address(), mirror.wake_at()), (Some(at(public)), None));
                ask(&mut mirror);
                assert!(mirror.hear(to, b"198.51.100.1:6"), "while the reflector is down");
                mirror.due(clock::now() + FALLBACK_AFTER);
                assert_eq!(mirror.address(), Some(at(public)));
            }
        }
    }

    #[test]
    fn without_an_answer_the_last_address_or_the_local_one_counts() {
        for (known, expected) in
            [(None, "10.0.0.2:9"), (Some(at("203.0.113.5:1")), "203.0.113.5:1")]
        {
            let mut mirror = Mirror::new(9);
            if let Some(known) = known {
                mirror.finish(at("192.0.2.1:3478"), known, AddressOrigin::Stun);
            }
            ask(&mut mirror);
            mirror.due(clock::now() + FALLBACK_AFTER);
            assert_eq!(mirror.address(), Some(at(expected)));
        }
    }

    #[test]
    fn every_reflector_is_asked_with_backoff_and_a_late_answer_counts() {
        let reflectors = ["192.0.2.1:3478", "192.0.2.2:3478", "192.0.2.3:9"].map(at).to_vec();
        let around = Surroundings { local: [10, 0, 0, 2].into(), reflectors };
        let (mut mirror, start, mut sent) = (Mirror::new(9), clock::now(), Vec::new());
        mirror.look(&around, u128::MAX / 3, start);
        while let Some(now) = mirror.wake_at().filter(|at| *at < start + 30 * FALLBACK_AFTER) {
            sent.extend(mirror.due(now));
            mirror.look(&around, 0, now);
        }
        assert!(sent.iter().zip(around.reflectors.iter().cycle()).all(|(it, to)| it.0 == *to));
        assert!((21..45).contains(&sent.len()), "{}", sent.len());
        assert_eq!((mirror.address(), mirror.is_confirmed()), (Some(at("10.0.0.2:9")), false));

        let source = Endpoint { ip: [203, 0, 113, 5].into(), port: 4001 };
        assert!(mirror.hear(sent[1].0, answer(&sent[1].1, source).unwrap().as_bytes()));
        assert_eq!((mirror.address(), mirror.is_confirmed()), (Some(at("203.0.113.5:4001")), true));
    }
}
