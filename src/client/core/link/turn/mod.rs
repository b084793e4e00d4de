//! A sans-IO TURN client (RFC 8656): one allocation with one peer, over UDP, TCP or TLS.
//!
//! It uses the STUN agent, the authentication and the message types of `turn-client-proto`, but not
//! its `TurnClient`. That one spaces requests 50 ms apart, sends nothing until a permission is
//! confirmed, ignores lifetimes below 10 minutes, and does not report error codes.
//!
//! The library draws transaction ids from the system's generator. Nothing else here is random.

mod framing;
mod requests;
#[cfg(test)]
mod tests;

use std::{collections::VecDeque, mem, net::SocketAddr, time::Duration};

use turn_client_proto::types::{
    TurnCredentials,
    attribute::{Data, Lifetime, XorPeerAddress, XorRelayedAddress},
    channel::ChannelData,
    message::DATA,
    stun::message::{Message, MessageClass},
};

pub(crate) use crate::client::core::action::RelayTransport;

use self::{
    framing::{CHANNELS_MAX, PAYLOAD_BYTES_MAX},
    requests::{TurnOutcome, TurnRequest, TurnRequests},
};
use crate::{
    base::{
        clock::Instant,
        turn::{BadFraming, FIRST_CHANNEL},
    },
    wire::description::RelayTicket,
};

/// Interval between ChannelBind requests. They also refresh the permission, which lasts 300 s.
const REBIND_INTERVAL: Duration = Duration::from_secs(120);

/// A ChannelBind is also sent after this much silence. Otherwise a NAT would forget an unused
/// allocation after 30 s, and a reverse proxy would close its connection after 60 s.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(25);

/// A longer lifetime is treated as this one.
const LIFETIME_MAX: Duration = Duration::from_secs(3600);

/// Payloads are dropped while this many messages wait for [`Allocation::poll_transmit`].
const TRANSMITS_MAX: usize = 1024;

#[derive(Debug)]
enum AllocationPhase {
    Allocating,
    /// `refresh_at` is unset while a Refresh request is open.
    Allocated {
        relayed: SocketAddr,
        expires_at: Instant,
        refresh_at: Option<Instant>,
    },
    Released,
    Failed(String),
}

/// The channel to the current peer.
#[derive(Debug)]
struct PeerChannel {
    peer: SocketAddr,
    number: u16,
    is_bound: bool,
    /// When the next ChannelBind is due. Unset while one is open.
    bind_at: Option<Instant>,
}

/// One allocation on a TURN server.
#[derive(Debug)]
pub(crate) struct Allocation {
    server: SocketAddr,
    transport: RelayTransport,
    phase: AllocationPhase,
    requests: TurnRequests,
    channel: Option<PeerChannel>,
    /// Whether ChannelBind and payloads follow a signed Allocate without waiting for its response.
    /// It ends with the first response to a ChannelBind.
    is_pipelined: bool,
    /// Every peer so far, by channel. A server refuses a second channel for the same peer.
    peers: Vec<SocketAddr>,
    /// The incomplete message at the end of the stream.
    partial: Vec<u8>,
    transmits: VecDeque<Vec<u8>>,
    deadline: Option<Instant>,
    /// When anything last arrived from the server.
    heard_at: Instant,
}

impl Allocation {
    /// Starts to allocate an IPv4 relayed address.
    #[cfg(any(test, feature = "tools"))]
    pub(crate) fn new(
        server: SocketAddr,
        transport: RelayTransport,
        user: &str,
        pass: &str,
        now: Instant,
    ) -> Self {
        Self::idle(server, transport, TurnCredentials::new(user, pass), now).started(now)
    }

    /// The same with the shortcuts that a ticket's relay allows. The built-in relay handles
    /// requests in their order, but an external server may authenticate each in the background.
    pub(crate) fn for_ticket(
        server: SocketAddr,
        transport: RelayTransport,
        ticket: &RelayTicket,
        now: Instant,
    ) -> Self {
        let credentials = TurnCredentials::new(&ticket.user, &ticket.pass);
        let mut allocation = Self::idle(server, transport, credentials, now);
        allocation.is_pipelined = ticket.builtin;
        if ticket.presign && transport != RelayTransport::Udp {
            allocation.requests.presign();
        }
        allocation.started(now)
    }

    fn idle(
        server: SocketAddr,
        transport: RelayTransport,
        credentials: TurnCredentials,
        now: Instant,
    ) -> Self {
        let is_stream = transport != RelayTransport::Udp;
        Self {
            server,
            transport,
            phase: AllocationPhase::Allocating,
            requests: TurnRequests::new(server, is_stream, credentials, now),
            channel: None,
            is_pipelined: false,
            peers: Vec::new(),
            partial: Vec::new(),
            transmits: VecDeque::new(),
            deadline: None,
            heard_at: now,
        }
    }

    fn started(mut self, now: Instant) -> Self {
        self.requests.start(TurnRequest::Allocate, now);
        self.drive(now);
        self
    }

    /// Handles one datagram, or any piece of the stream. Calls `data` for each payload from the
    /// peer.
    pub(crate) fn handle_bytes(&mut self, bytes: &[u8], now: Instant, mut data: impl FnMut(&[u8])) {
        if self.failure().is_some() {
            return;
        }
        self.heard_at = now;
        if self.transport == RelayTransport::Udp {
            return self.handle_message(bytes, now, &mut data);
        }
        let mut buffer = mem::take(&mut self.partial);
        buffer.extend_from_slice(bytes);
        let mut rest = &buffer[..];
        loop {
            match framing::STREAM.split(&mut rest) {
                Ok(Some(message)) => self.handle_message(message, now, &mut data),
                Ok(None) => break,
                Err(BadFraming) => return self.fail("does not speak TURN"),
            }
        }
        buffer.drain(..buffer.len() - rest.len());
        self.partial = buffer;
    }

    /// Retransmits and refreshes what is due. Spurious calls are harmless.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.deadline.is_some_and(|at| at <= now) {
            self.drive(now);
        }
    }

    /// Returns when [`Self::handle_timeout`] is next due: never after a failure, or once a release
    /// has been answered or has timed out.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns the next whole message for the server.
    pub(crate) fn poll_transmit(&mut self, now: Instant) -> Option<Vec<u8>> {
        self.handle_timeout(now);
        self.transmits.pop_front()
    }

    /// Returns the relayed address while it is allocated.
    pub(crate) fn relayed(&self) -> Option<SocketAddr> {
        let AllocationPhase::Allocated { relayed, .. } = self.phase else { return None };
        Some(relayed)
    }

    /// Returns why the allocation has failed, in words for users. A failure is final.
    pub(crate) fn failure(&self) -> Option<&str> {
        let AllocationPhase::Failed(why) = &self.phase else { return None };
        Some(why)
    }

    /// Sets the only peer, and binds a channel to it as soon as possible.
    pub(crate) fn set_peer(&mut self, peer: SocketAddr, now: Instant) {
        if self.channel.as_ref().is_some_and(|channel| channel.peer == peer) {
            return;
        }
        let index = self.peers.iter().position(|it| *it == peer).unwrap_or(self.peers.len());
        if index == CHANNELS_MAX {
            return self.fail("was given too many peer addresses");
        } else if index == self.peers.len() {
            self.peers.push(peer);
        }
        self.requests.cancel(|request| matches!(request, TurnRequest::Bind { .. }));
        let number = FIRST_CHANNEL + index as u16;
        self.channel = Some(PeerChannel { peer, number, is_bound: false, bind_at: Some(now) });
        self.drive(now);
    }

    /// Returns whether [`Self::send`] sends. It does not wait for the ChannelBind response: the
    /// request precedes the payload, so the server has the permission by then unless it was lost.
    pub(crate) fn can_send(&self) -> bool {
        self.may_bind() && self.channel.is_some()
    }

    fn may_bind(&self) -> bool {
        match self.phase {
            AllocationPhase::Allocating => self.is_pipelined && self.requests.is_challenged(),
            AllocationPhase::Allocated { .. } => true,
            AllocationPhase::Released | AllocationPhase::Failed(_) => false,
        }
    }

    /// Sends a payload to the peer, or drops it.
    pub(crate) fn send(&mut self, payload: &[u8], _now: Instant) {
        let fits = payload.len() <= PAYLOAD_BYTES_MAX && self.transmits.len() < TRANSMITS_MAX;
        let Some(channel) = self.channel.as_ref().filter(|_| fits && self.can_send()) else {
            return;
        };
        self.transmits.push_back(if channel.is_bound {
            framing::channel_data(channel.number, payload, self.transport != RelayTransport::Udp)
        } else {
            framing::send_indication(channel.peer, payload)
        });
    }

    /// Frees the allocation, including one that the server may be granting just now.
    pub(crate) fn release(&mut self, now: Instant) {
        if matches!(self.phase, AllocationPhase::Released) {
            return;
        }
        self.requests.cancel(|_| true);
        if self.requests.is_challenged() {
            self.requests.start(TurnRequest::Release, now);
        }
        // After a failure the server may still hold the allocation, so it is told once.
        if self.failure().is_none() {
            self.phase = AllocationPhase::Released;
        }
        self.drive(now);
    }

    fn handle_message(&mut self, bytes: &[u8], now: Instant, data: &mut impl FnMut(&[u8])) {
        let channel = self.channel.as_ref().filter(|_| self.can_send());
        if let Ok(message) = ChannelData::parse(bytes) {
            // It may overtake the ChannelBind response.
            if channel.is_some_and(|channel| channel.number == message.id()) {
                data(message.data());
            }
            return;
        }
        let Some(message) = framing::parse_stun(bytes) else { return };
        if message.is_response() {
            self.requests.handle_response(&message, now);
            for (request, outcome) in mem::take(&mut self.requests.ended) {
                match outcome {
                    TurnOutcome::Granted => self.handle_granted(request, &message, now),
                    TurnOutcome::Refused(_) | TurnOutcome::TimedOut => {
                        self.requests.ended.push((request, outcome));
                    }
                }
            }
            self.drive(now);
        } else if message.has_class(MessageClass::Indication)
            && message.has_method(DATA)
            && let (Ok(from), Ok(payload)) =
                (message.attribute::<XorPeerAddress>(), message.attribute::<Data<'_>>())
            && channel.is_some_and(|channel| channel.peer == from.addr(message.transaction_id()))
        {
            data(payload.data());
        }
    }

    fn handle_granted(&mut self, request: TurnRequest, response: &Message<'_>, now: Instant) {
        let relayed = match request {
            TurnRequest::Allocate => {
                let relayed = response.attribute::<XorRelayedAddress>().ok();
                relayed.map(|relayed| relayed.addr(response.transaction_id()))
            }
            TurnRequest::Refresh => self.relayed(),
            TurnRequest::Release => return,
            TurnRequest::Bind { .. } => {
                self.is_pipelined = false;
                if let Some(channel) = &mut self.channel {
                    channel.is_bound = true;
                    channel.bind_at = Some(now + REBIND_INTERVAL);
                }
                return;
            }
        };
        let seconds =
            response.attribute::<Lifetime>().map_or_default(|lifetime| lifetime.seconds());
        let (Some(relayed), 1..) = (relayed, seconds) else {
            return self.fail("granted no relayed address or no lifetime");
        };
        let lifetime = Duration::from_secs(seconds.into()).min(LIFETIME_MAX);
        let expires_at = now + lifetime;
        let refresh_at = Some(now + lifetime / 2);
        self.phase = AllocationPhase::Allocated { relayed, expires_at, refresh_at };
    }

    /// Starts the requests that are due, handles those that failed, and sets the next deadline.
    fn drive(&mut self, now: Instant) {
        let mut deadlines = [None; 4];
        if let AllocationPhase::Allocated { expires_at, refresh_at, .. } = &mut self.phase {
            if *expires_at <= now {
                return self.fail("stopped answering, and the allocation has expired");
            }
            if refresh_at.take_if(|at| *at <= now).is_some() {
                self.requests.start(TurnRequest::Refresh, now);
            }
            deadlines[1] = *refresh_at;
            deadlines[2] = Some(*expires_at);
        }
        if self.may_bind()
            && let Some(PeerChannel { peer, number, bind_at, .. }) = &mut self.channel
        {
            let keepalive_at = self.heard_at + KEEPALIVE_INTERVAL;
            if bind_at.take_if(|at| keepalive_at.min(*at) <= now).is_some() {
                self.requests.start(TurnRequest::Bind { channel: *number, peer: *peer }, now);
            }
            deadlines[0] = bind_at.map(|at| at.min(keepalive_at));
        }
        deadlines[3] = self.requests.drive(now);
        self.deadline = deadlines.into_iter().flatten().min().filter(|_| self.failure().is_none());
        self.transmits.extend(self.requests.transmits.drain(..));
        let Some(ended) = self.requests.ended.pop() else { return };
        match ended {
            (TurnRequest::Release, _) | (_, TurnOutcome::Granted) => {}
            // It has overtaken the Allocate, or that was lost.
            (TurnRequest::Bind { .. }, TurnOutcome::Refused(_)) if self.is_pipelined => {
                self.is_pipelined = false;
                self.channel.iter_mut().for_each(|channel| channel.bind_at = Some(now));
            }
            (_, TurnOutcome::Refused(why)) => return self.fail(&why),
            (TurnRequest::Allocate, TurnOutcome::TimedOut) => return self.fail("does not answer"),
            // The allocation outlives a short outage, so keep asking until it expires.
            (request, TurnOutcome::TimedOut) => self.requests.start(request, now),
        }
        self.drive(now);
    }

    fn fail(&mut self, what: &str) {
        if self.failure().is_none() {
            let Self { server, transport, .. } = self;
            self.phase =
                AllocationPhase::Failed(format!("the relay at {server} ({transport}) {what}"));
        }
        self.requests.cancel(|_| true);
        self.requests.ended.clear();
        self.requests.transmits.clear();
        self.deadline = None;
    }
}
