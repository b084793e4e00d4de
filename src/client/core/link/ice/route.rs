//! One relayed path: this end's allocation for a ticket, and the checks through it.
//!
//! The relay's addresses are tried one at a time, because a second allocation with the same
//! credentials replaces the first.

use std::{net::SocketAddr, time::Duration};

use super::{
    checks::{CheckCredentials, CheckOutcome, Checks, is_stun},
    pace::CheckPace,
    scope::AddressScope,
    timing::RoundTrips,
};
use crate::{
    base::{
        clock::Instant,
        log::{debug, info},
        sanitise::plain,
    },
    client::core::{
        action::Action,
        link::turn::{Allocation, RelayTransport},
    },
    wire::description::{RELAY_ADDRESSES_MAX, RelayTicket, RelayedCandidate},
};

/// The least wait for an address's first reply, which doubles with each round over the addresses.
const REPLY_TIMEOUT: Duration = Duration::from_millis(600);

/// The least wait for an allocation after that reply.
const ALLOCATE_TIMEOUT: Duration = Duration::from_secs(3);

/// Rounds over the addresses, without a working path in between, before the ticket is abandoned.
const ROUNDS_MAX: usize = 3;

/// The addresses that are kept for a route, however often its ticket is renewed.
const SERVERS_MAX: usize = 4 * RELAY_ADDRESSES_MAX;

/// A path that worked is allocated again after at least this much silence: a NAT may have rebound
/// it.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1600);

/// The socket or connection to one address of the relay.
#[derive(Debug)]
struct RelayAttempt {
    server: (SocketAddr, RelayTransport),
    channel: u64,
    allocation: Allocation,
    deadline: Option<Instant>,
    failure: Option<String>,
}

/// A channel that was opened before its ticket arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct EarlyChannel {
    pub(super) server: (SocketAddr, RelayTransport),
    pub(super) channel: u64,
}

/// The end that has obtained a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TicketSource {
    Own,
    Peer,
}

/// A path through one relay.
#[derive(Debug)]
pub(super) struct RelayRoute {
    pub(super) ticket: RelayTicket,
    /// The ends whose current ticket this is: both, if they have asked the same relay.
    pub(super) sources: Vec<TicketSource>,
    /// The end that last replaced it, and when. The path is kept until that end's new one works.
    pub(super) replaced_by: Option<(TicketSource, Instant)>,
    /// Why the last attempt failed.
    pub(super) failure: Option<String>,
    servers: Vec<(SocketAddr, RelayTransport)>,
    attempts: usize,
    attempt: Option<RelayAttempt>,
    next_channel: u64,
    /// Whether `next_channel` is open already.
    is_dialled: bool,
    /// This end's relayed address, if the grant has named it in advance.
    pub(super) promised: Option<SocketAddr>,
    /// The neighbour's relayed address.
    peer: Option<SocketAddr>,
    checks: Option<Checks>,
    times: RoundTrips,
    pace: CheckPace,
}

impl RelayRoute {
    /// `first_channel` is random, so that the channels of different routes never collide.
    pub(super) fn new(ticket: RelayTicket, first_channel: u64, scope: &AddressScope) -> Self {
        Self {
            servers: servers(&ticket, scope),
            ticket,
            sources: Vec::new(),
            replaced_by: None,
            failure: None,
            attempts: 0,
            attempt: None,
            next_channel: first_channel,
            is_dialled: false,
            promised: None,
            peer: None,
            checks: None,
            times: RoundTrips::default(),
            pace: CheckPace::Active,
        }
    }

    /// Takes a ticket with the same id, which has later credentials and maybe other addresses.
    pub(super) fn renew(&mut self, ticket: RelayTicket, scope: &AddressScope) {
        for server in servers(&ticket, scope) {
            if !self.servers.contains(&server) && self.servers.len() < SERVERS_MAX {
                self.servers.push(server);
            }
        }
        self.ticket = ticket;
    }

    /// Returns whether newer tickets replace this one.
    pub(super) fn is_retired(&self) -> bool {
        self.sources.is_empty()
    }

    /// Returns whether every address has failed repeatedly.
    pub(super) fn is_abandoned(&self) -> bool {
        self.attempt.is_none() && self.attempts >= ROUNDS_MAX * self.servers.len()
    }

    /// Takes over a channel if it leads to this route's first address. Returns whether it has.
    pub(super) fn adopt(&mut self, early: EarlyChannel) -> bool {
        let is_unused = self.attempt.is_none() && self.attempts == 0;
        let fits = is_unused && self.servers.first() == Some(&early.server);
        if fits {
            self.next_channel = early.channel;
            self.is_dialled = true;
        }
        fits
    }

    /// Returns the relayed address while it is allocated.
    pub(super) fn allocated(&self) -> Option<SocketAddr> {
        self.attempt.as_ref()?.allocation.relayed()
    }

    pub(super) fn candidate(&self) -> Option<RelayedCandidate> {
        let address = self.allocated().or(self.promised)?;
        Some(RelayedCandidate { id: self.ticket.id, address })
    }

    /// Returns whether a check from the neighbour has arrived through this relay.
    pub(super) fn is_checked(&self) -> bool {
        self.checks.as_ref().is_some_and(|checks| checks.checked_from().is_some())
    }

    /// Returns when the neighbour last answered a check through this relay.
    pub(super) fn answered_at(&self) -> Option<Instant> {
        self.checks.as_ref()?.answered().map(|(_, at)| at).next()
    }

    /// Treats the path as if it had just answered a check, unless it is being set up anew.
    pub(super) fn renew_consent(&mut self, now: Instant) {
        if let Some((checks, peer)) = self.checks.as_mut().zip(self.peer) {
            checks.note_answer(peer, now);
        }
    }

    pub(super) fn set_peer(&mut self, peer: SocketAddr, now: Instant) {
        if self.peer.replace(peer) != Some(peer) {
            self.checks = None;
            self.attempt.iter_mut().for_each(|it| it.allocation.set_peer(peer, now));
        }
    }

    pub(super) fn has_channel(&self, channel: u64) -> bool {
        self.attempt.as_ref().is_some_and(|it| it.channel == channel)
    }

    /// Processes bytes from the channel, and passes QUIC packets to `packet`. Returns the round
    /// trip of a check that the neighbour has answered.
    pub(super) fn handle_bytes(
        &mut self,
        bytes: &[u8],
        now: Instant,
        mut packet: impl FnMut(&[u8]),
    ) -> Option<Duration> {
        let attempt = self.attempt.as_mut()?;
        let mut round_trip = None;
        attempt.allocation.handle_bytes(bytes, now, |payload| {
            let (Some(checks), Some(peer)) = (&mut self.checks, self.peer) else { return };
            if !is_stun(payload) {
                return packet(payload);
            }
            let is_first = checks.checked_from().is_none();
            match checks.handle_stun(peer, payload, now) {
                CheckOutcome::Answer(time) => round_trip = Some(time),
                // The relay dropped our earlier checks, because the neighbour was not ready.
                CheckOutcome::Request if is_first && checks.answered().next().is_none() => {
                    checks.restart();
                }
                CheckOutcome::Request | CheckOutcome::Rejected => {}
            }
        });
        if round_trip.is_some() {
            // After a failure, start with the address that has just worked.
            let working = self.attempts.saturating_sub(1) % self.servers.len();
            self.servers.rotate_left(working);
            self.attempts = 0;
            attempt.deadline = silence_deadline(self.times, self.pace, now);
        } else if attempt.allocation.relayed().is_none() {
            // A page also gets here when another WebSocket to the relay has opened, while the
            // browser may still be delaying this socket.
            let timeout = self.times.to_service(4, ALLOCATE_TIMEOUT);
            attempt.deadline = Some(now + timeout.max(self.times.dial_delay));
        } else if self.attempts > 0 {
            // The neighbour may still be allocating.
            attempt.deadline = None;
        }
        round_trip
    }

    pub(super) fn handle_closed(&mut self, why: &str) {
        if let Some(attempt) = &mut self.attempt {
            attempt.failure = Some(why.to_owned());
        }
    }

    /// Sends a QUIC packet. [`Self::flush`] must follow.
    pub(super) fn send(&mut self, packet: &[u8], now: Instant) {
        self.attempt.iter_mut().for_each(|it| it.allocation.send(packet, now));
    }

    pub(super) fn flush(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Some(RelayAttempt { channel, allocation, .. }) = &mut self.attempt else { return };
        while let Some(bytes) = allocation.poll_transmit(now) {
            actions.push(Action::WriteRelay { channel: *channel, bytes });
        }
    }

    pub(super) fn drive(
        &mut self,
        credentials: Option<&CheckCredentials>,
        (times, pace): (RoundTrips, CheckPace),
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        self.times = times;
        let has_new_pace = std::mem::replace(&mut self.pace, pace) != pace;
        if let Some(attempt) = &mut self.attempt {
            // Only a path that works has no attempts.
            if has_new_pace && self.attempts == 0 {
                attempt.deadline = silence_deadline(times, pace, now);
            }
            attempt.allocation.handle_timeout(now);
            let is_late = attempt.deadline.is_some_and(|at| at <= now);
            let failure = attempt.failure.as_deref().or(attempt.allocation.failure());
            if let Some(failure) = failure.or(is_late.then_some("it does not answer")) {
                let (server, transport) = attempt.server;
                info!(%server, %transport, why = plain(failure), "the relayed path failed");
                self.failure = Some(failure.to_owned());
                self.close(now, actions);
            }
        }
        if self.attempt.is_none() && !self.is_abandoned() {
            self.dial(now, actions);
        }
        if let (Some(attempt), Some(peer)) = (&mut self.attempt, self.peer)
            && let Some(credentials) = credentials.filter(|_| attempt.allocation.can_send())
        {
            let checks = self.checks.get_or_insert_with(|| Checks::new(credentials));
            checks.add_candidate(peer, true);
            checks.drive(pace, now, |_, bytes| attempt.allocation.send(&bytes, now));
        }
        self.flush(now, actions);
    }

    fn dial(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let (server, transport) = self.servers[self.attempts % self.servers.len()];
        // One for each handshake, one for the request, and one to spare.
        let round_trips = match transport {
            RelayTransport::Udp => 2,
            RelayTransport::Tcp => 3,
            RelayTransport::Tls => 4,
        };
        let timeout = self.times.to_service(round_trips, REPLY_TIMEOUT);
        let round = self.attempts / self.servers.len();
        let deadline = Some(now + self.times.dial_delay + timeout * (1 << round));
        let channel = self.next_channel;
        self.attempts += 1;
        self.next_channel = channel.wrapping_add(1);
        debug!(%server, %transport, "allocating at a relay");
        let mut allocation = Allocation::for_ticket(server, transport, &self.ticket, now);
        self.peer.into_iter().for_each(|peer| allocation.set_peer(peer, now));
        self.attempt = Some(RelayAttempt {
            server: (server, transport),
            channel,
            allocation,
            deadline,
            failure: None,
        });
        if !std::mem::take(&mut self.is_dialled) {
            actions.push(Action::OpenRelay { channel, server, transport });
        }
    }

    /// Frees the allocation, and closes its channel.
    pub(super) fn close(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.attempt.iter_mut().for_each(|it| it.allocation.release(now));
        self.flush(now, actions);
        actions.extend(self.attempt.take().map(|it| Action::CloseRelay(it.channel)));
        if std::mem::take(&mut self.is_dialled) {
            actions.push(Action::CloseRelay(self.next_channel));
        }
        self.checks = None;
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 3] {
        let Some(attempt) = &self.attempt else { return [None; 3] };
        let checks = self.checks.as_ref().and_then(Checks::poll_timeout);
        [attempt.deadline, attempt.allocation.poll_timeout(), checks]
    }
}

fn silence_deadline(times: RoundTrips, pace: CheckPace, now: Instant) -> Option<Instant> {
    (pace != CheckPace::Dormant).then(|| now + times.to_peer(2, SILENCE_TIMEOUT) + pace.slack())
}

/// Returns the addresses to try, alternating between UDP and TCP.
fn servers(ticket: &RelayTicket, scope: &AddressScope) -> Vec<(SocketAddr, RelayTransport)> {
    let local = &scope.local;
    let usable = |listed: &[SocketAddr], own: Option<SocketAddr>| {
        let mut usable = Vec::from_iter(listed.iter().copied().filter(|it| scope.is_relay(*it)));
        usable.sort_by_key(|it| it.ip() != local.instance.ip());
        // The relay may be this node's own instance, under an address that only this node knows.
        usable.extend(own.filter(|own| ticket.builtin && !usable.contains(own)));
        usable
    };
    let stream =
        if ticket.builtin && local.is_secure { RelayTransport::Tls } else { RelayTransport::Tcp };
    // A page dials only the URLs that it has from its program and the service. A ticket names its
    // instance by addresses, which need not be theirs, so the page tries all.
    if let Some(page) = &local.page {
        let mut instances = if ticket.builtin { page.instances.clone() } else { Vec::new() };
        instances.sort_by_key(|it| (!ticket.tcp.contains(it), *it != local.instance));
        return instances.into_iter().map(|instance| (instance, stream)).collect();
    }
    let own_udp = ticket.udp.first().map(|it| SocketAddr::new(local.instance.ip(), it.port()));
    let mut lists = [
        (usable(&ticket.udp, own_udp), RelayTransport::Udp),
        (usable(&ticket.tcp, Some(local.instance)), stream),
    ];
    // If STUN got no answer, UDP is probably blocked.
    if !local.is_confirmed && !local.instance.ip().is_loopback() {
        lists.reverse();
    }
    let rounds = lists[0].0.len().max(lists[1].0.len());
    let nth = |index| lists.iter().filter_map(move |(list, kind)| Some((*list.get(index)?, *kind)));
    (0..rounds).flat_map(nth).collect()
}
