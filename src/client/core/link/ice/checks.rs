//! Connectivity checks (RFC 8445) and consent (RFC 7675) for one socket or relay allocation, by the
//! ICE agent of `is`.

use std::{
    collections::VecDeque,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use is::{
    Candidate, IceAgent, IceAgentEvent, IceCreds, Protocol,
    stun::{StunMessage, StunPacket, TransId},
};

use super::pace::CheckPace;
use crate::base::{
    clock::{Instant, StdTimeline},
    log,
};

/// Least time between two checks.
const PACING: Duration = Duration::from_millis(10);

/// The first retry of a check. The wait doubles up to the interval of the link's pace.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The neighbour's addresses that are ever checked, whether it signals them or sends from them.
const ADDRESSES_MAX: usize = 16;

/// Checks whose responses are awaited.
const REQUESTS_MAX: usize = 64;

/// The sockets are bound to the wildcard address, so the kernel picks each source address. The
/// agent gets one stand-in per family, which is never sent or signalled.
const BASES: [SocketAddr; 2] = [
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1),
    SocketAddr::new(std::net::IpAddr::V6(Ipv6Addr::LOCALHOST), 1),
];

/// The credentials of both ends, and this end's role.
#[derive(Clone, Debug)]
pub(super) struct CheckCredentials {
    pub(super) local: IceCreds,
    pub(super) remote: IceCreds,
    pub(super) is_controlling: bool,
}

/// One of the neighbour's addresses.
#[derive(Clone, Copy, Debug)]
struct RemoteAddress {
    address: SocketAddr,
    /// When a check to it was last answered.
    answered_at: Option<Instant>,
}

/// The checks towards one neighbour.
#[derive(Debug)]
pub(super) struct Checks {
    agent: IceAgent,
    /// The agent's time, from its first use.
    timeline: Option<StdTimeline>,
    addresses: Vec<RemoteAddress>,
    /// The unanswered checks, with their destinations and times. The agent does not compare a
    /// response's source with the request's destination.
    requests: VecDeque<(TransId, SocketAddr, Instant)>,
    nominated: Option<SocketAddr>,
    /// The source of the neighbour's first authentic check.
    checked_from: Option<SocketAddr>,
    /// `None` if the agent has work to do now.
    due_at: Option<Instant>,
    checked_at: Option<Instant>,
    pace: CheckPace,
}

/// What an incoming STUN message turned out to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckOutcome {
    Rejected,
    /// An authentic request, which may be a replay.
    Request,
    /// The first response to one of our checks: the neighbour is alive. Holds the round trip.
    Answer(Duration),
}

/// Tells STUN from QUIC by the first byte (RFC 9443).
pub(crate) fn is_stun(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|byte| *byte < 4)
}

impl Checks {
    pub(super) fn new(credentials: &CheckCredentials) -> Self {
        let mut agent = IceAgent::new(credentials.local.clone());
        agent.set_remote_credentials(credentials.remote.clone());
        agent.set_controlling(credentials.is_controlling);
        // Both ends know their roles beforehand, so a conflict never changes ours.
        agent.set_control_tie_breaker(u64::MAX);
        agent.set_timing_advance(PACING);
        agent.set_initial_stun_rto(RETRY_INTERVAL);
        agent.set_max_stun_rto(CheckPace::Active.interval());
        for base in BASES.into_iter().flat_map(|base| Candidate::host(base, Protocol::Udp)) {
            agent.add_local_candidate(base);
        }
        let addresses = Vec::new();
        let requests = VecDeque::new();
        Self {
            agent,
            timeline: None,
            addresses,
            requests,
            nominated: None,
            checked_from: None,
            due_at: None,
            checked_at: None,
            pace: CheckPace::Active,
        }
    }

    /// Starts to check an address. An interface's address is preferred to a reflexive one.
    pub(super) fn add_candidate(&mut self, address: SocketAddr, is_host: bool) {
        let candidate = match is_host {
            true => Candidate::host(address, Protocol::Udp),
            false => Candidate::server_reflexive(address, address, Protocol::Udp),
        };
        if let Ok(candidate) = candidate
            && !self.knows(address)
            && self.addresses.len() < ADDRESSES_MAX
        {
            log::debug!(%address, "checking a candidate");
            self.addresses.push(RemoteAddress { address, answered_at: None });
            self.agent.add_remote_candidate(candidate);
            self.due_at = None;
        }
    }

    /// Adds an address that has just answered another agent's checks, and so can be used at once.
    pub(super) fn add_proven(&mut self, address: SocketAddr, now: Instant) {
        self.add_candidate(address, true);
        self.note_answer(address, now);
    }

    pub(super) fn note_answer(&mut self, from: SocketAddr, now: Instant) {
        let known = self.addresses.iter_mut().filter(|it| it.address == from);
        known.for_each(|it| it.answered_at = Some(now));
    }

    /// Returns whether the neighbour has signalled this address, or authenticated from it.
    pub(super) fn knows(&self, address: SocketAddr) -> bool {
        self.addresses.iter().any(|it| it.address == address)
    }

    /// Returns whether a message names these checks. That does not authenticate it.
    pub(super) fn is_addressee(&self, message: &StunMessage<'_>) -> bool {
        match message.split_username().filter(|_| message.is_binding_request()) {
            Some((ufrag, _)) => ufrag == self.agent.local_credentials().ufrag,
            None => self.requests.iter().any(|(id, ..)| *id == message.trans_id()),
        }
    }

    /// Checks all addresses again at once, instead of after their backoff.
    pub(super) fn restart(&mut self) {
        self.agent.recreate_candidate_pairs();
        self.due_at = None;
    }

    pub(super) fn handle_stun(
        &mut self,
        source: SocketAddr,
        bytes: &[u8],
        now: Instant,
    ) -> CheckOutcome {
        let Ok(message) = StunMessage::parse(bytes) else { return CheckOutcome::Rejected };
        let is_request = message.is_binding_request();
        let awaited =
            self.requests.iter().position(|it| (it.0, it.1) == (message.trans_id(), source));
        let is_expected = match is_request {
            true => self.knows(source) || self.addresses.len() < ADDRESSES_MAX,
            false => message.is_successful_binding_response() && awaited.is_some(),
        };
        let destination = BASES[usize::from(source.is_ipv6())];
        let packet = StunPacket { proto: Protocol::Udp, source, destination, message };
        let agent_now = self.timeline(now).std_time(now);
        if !is_expected || !self.agent.handle_packet(agent_now, packet) {
            return CheckOutcome::Rejected;
        }
        self.due_at = None;
        if !self.knows(source) {
            self.addresses.push(RemoteAddress { address: source, answered_at: None });
        }
        let Some(awaited) = awaited.filter(|_| !is_request) else {
            self.checked_from.get_or_insert(source);
            return CheckOutcome::Request;
        };
        let sent_at = self.requests[awaited].2;
        self.requests.remove(awaited);
        self.note_answer(source, now);
        CheckOutcome::Answer(now.saturating_duration_since(sent_at))
    }

    /// Passes the checks and responses that are due to `send`.
    pub(super) fn drive(
        &mut self,
        pace: CheckPace,
        now: Instant,
        mut send: impl FnMut(SocketAddr, Vec<u8>),
    ) {
        if std::mem::replace(&mut self.pace, pace) != pace {
            self.agent.set_max_stun_rto(pace.interval());
        } else if self.due_at.is_some_and(|at| now < at) {
            return;
        }
        // Each call may send one check, so the pacing is the caller's duty.
        let paused_until = self.checked_at.map(|at| at + PACING).filter(|until| now < *until);
        let timeline = self.timeline(now);
        // The agent answers the peer's checks without its timer.
        if paused_until.is_none() && pace != CheckPace::Dormant {
            self.agent.handle_timeout(timeline.std_time(now));
        }
        while let Some(transmit) = self.agent.poll_transmit() {
            if let Ok(message) = StunMessage::parse(&transmit.contents)
                && message.is_binding_request()
            {
                if self.requests.len() == REQUESTS_MAX {
                    self.requests.pop_front();
                }
                self.requests.push_back((message.trans_id(), transmit.destination, now));
                self.checked_at = Some(now);
            }
            send(transmit.destination, transmit.contents.into());
        }
        while let Some(event) = self.agent.poll_event() {
            if let IceAgentEvent::NominatedSend { destination, .. } = event {
                self.nominated = Some(destination);
            }
        }
        self.due_at = paused_until.or_else(|| Some(timeline.own_time(self.agent.poll_timeout()?)));
    }

    fn timeline(&mut self, now: Instant) -> StdTimeline {
        *self.timeline.get_or_insert(StdTimeline::starting_at(now))
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due_at.filter(|_| self.pace != CheckPace::Dormant)
    }

    /// Returns the addresses that have answered a check, and when each last did.
    pub(super) fn answered(&self) -> impl Iterator<Item = (SocketAddr, Instant)> {
        self.addresses.iter().filter_map(|it| Some((it.address, it.answered_at?)))
    }

    /// Returns the addresses that have never answered.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = SocketAddr> {
        self.addresses.iter().filter(|it| it.answered_at.is_none()).map(|it| it.address)
    }

    pub(super) fn checked_from(&self) -> Option<SocketAddr> {
        self.checked_from
    }

    pub(super) fn nominated(&self) -> Option<SocketAddr> {
        self.nominated
    }
}
