//! A native node's end of a [pipe](super::pipe) to a web page. It does what the browser does for
//! the page: it finds a path by ICE, and runs a data channel over that path. The open pipe is one
//! more address for the link's direct checks.
//!
//! A Linux NAT moves its host to another port if the peer's check arrives first, and a browser
//! checks a candidate as soon as it has it. So this end names its public address only after it has
//! opened its NAT, and lets the page send the first check.

use std::{net::SocketAddr, time::Duration};

use is::{IceCreds, stun::StunMessage};

use super::{
    checks::{CheckCredentials, CheckOutcome, Checks, is_stun},
    pace::CheckPace,
    scope::AddressScope,
    timing::RoundTrips,
};
use crate::{
    base::{clock::Instant, ids::is_local, log::debug, vicinity::Vicinity},
    client::{
        core::{
            action::{Action, PipeId, SocketId},
            link::spec::{LinkRole, LinkSpec},
        },
        webrtc::{DataChannel, DataChannelError, DtlsIdentity, is_dtls},
    },
    wire::{
        description::LinkDescription,
        pipe::{CANDIDATES_MAX, PipeCandidate, PipeEnd},
    },
};

/// The least wait for the page's first check, before this end checks the page's IPv4 address.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a page can change its end in one round. Each of its candidates is a change.
const UPDATES_MAX: usize = 3 * CANDIDATES_MAX;

/// What a link knows in one turn.
pub(super) struct PipeContext<'a> {
    pub(super) remote: Option<&'a LinkDescription>,
    pub(super) credentials: &'a IceCreds,
    pub(super) scope: &'a AddressScope,
    pub(super) round: u32,
    pub(super) times: RoundTrips,
    pub(super) pace: CheckPace,
}

/// What a datagram from the browser has brought.
pub(super) struct PipeArrival {
    /// The address that stands for the pipe.
    pub(super) address: SocketAddr,
    /// Whether the datagram answers a check, which proves that the browser is at its source.
    pub(super) is_answer: bool,
    pub(super) has_opened: bool,
    /// The link's own datagrams.
    pub(super) messages: Vec<Vec<u8>>,
}

/// The pipes of a native node's link. It has one in each round, if the peer is a page.
#[derive(Debug)]
pub(super) struct NativePipes {
    socket: SocketId,
    role: LinkRole,
    current: Option<Box<NativePipe>>,
}

#[derive(Debug)]
struct NativePipe {
    round: u32,
    identity: DtlsIdentity,
    local: PipeEnd,
    /// The vicinity for which the candidates of `local` were chosen.
    vicinity: Option<Vicinity>,
    /// The page's end as it was last signalled, and how often it has changed.
    remote: PipeEnd,
    updates: usize,
    /// The page's addresses towards which the NAT is open.
    opened: Vec<SocketAddr>,
    /// `None` until the page has described its end, and after a failure.
    connection: Option<BrowserConnection>,
}

/// The checks and the data channel between this end and the browser.
#[derive(Debug)]
struct BrowserConnection {
    checks: Checks,
    /// The page's IPv4 addresses, and when they are checked at the latest.
    deferred: Option<(Vec<SocketAddr>, Instant)>,
    /// The sources of authentic checks and responses. Only these may send DTLS.
    sources: Vec<SocketAddr>,
    /// Where DTLS goes, and the channel. Both exist from the first sign of the browser.
    channel: Option<(SocketAddr, DataChannel)>,
}

impl NativePipes {
    pub(super) fn new(spec: LinkSpec) -> Self {
        Self { socket: spec.socket, role: spec.role, current: None }
    }

    /// Adds this end to the link's description. A page reads no other addresses, and a signal has
    /// no room for both kinds.
    pub(super) fn describe(&self, link: LinkDescription) -> LinkDescription {
        let Some(pipe) = &self.current else { return link };
        let rtc =
            Some(if pipe.round == link.round { pipe.local.clone() } else { PipeEnd::default() });
        LinkDescription { rtc, public: None, hosts: Vec::new(), opened: None, ..link }
    }

    /// Answers the page's description, and sends what is due, with the link's checks among the
    /// actions. Returns whether this end's description has changed.
    pub(super) fn drive(
        &mut self,
        context: &PipeContext<'_>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> bool {
        let page = context.remote.filter(|_| context.scope.local.page.is_none());
        self.divert(actions, now);
        let Some(LinkDescription { rtc: Some(end), round, .. }) = page else { return false };
        let mut has_news = self.current.as_ref().is_none_or(|pipe| pipe.round != context.round);
        if has_news {
            let Ok(identity) = DtlsIdentity::generate() else { return false };
            self.current = Some(Box::new(NativePipe::new(identity, context)));
        }
        let Some(pipe) = &mut self.current else { return false };
        let is_update = *round == pipe.round && *end != pipe.remote && pipe.takes_updates();
        if is_update {
            pipe.update(end, context, self.socket, now, actions);
        }
        let vicinity = Some(context.scope.vicinity);
        if std::mem::replace(&mut pipe.vicinity, vicinity) != vicinity || is_update {
            let candidates = pipe.candidates(context.scope);
            has_news |= pipe.local.candidates != candidates;
            pipe.local.candidates = candidates;
        }
        let socket = self.socket;
        pipe.with_connection(|it| it.drive(socket, context.pace, now, actions));
        has_news
    }

    /// Returns whether the browser has authenticated from this address.
    pub(super) fn knows(&self, address: SocketAddr) -> bool {
        self.connection().is_some_and(|it| it.sources.contains(&address))
    }

    pub(super) fn is_addressee(&self, message: &StunMessage<'_>) -> bool {
        self.connection().is_some_and(|it| it.checks.is_addressee(message))
    }

    /// Handles a datagram if it is from the browser, and not from within the pipe.
    pub(super) fn handle_datagram(
        &mut self,
        from: SocketAddr,
        bytes: &[u8],
        now: Instant,
    ) -> Option<PipeArrival> {
        self.connection().filter(|_| PipeId::of_address(from).is_none())?;
        let is_own = match is_stun(bytes) {
            true => self.is_addressee(&StunMessage::parse(bytes).ok()?),
            false => is_dtls(bytes) && self.knows(from),
        };
        let pipe = self.current.as_mut().filter(|_| is_own)?;
        let was_open = pipe.is_open();
        let outcome = pipe.handle_datagram(from, bytes, self.role, now);
        let (is_answer, messages) = pipe.or_fail(outcome).unwrap_or_default();
        let has_opened = pipe.is_open() && !was_open;
        Some(PipeArrival { address: PipeId(pipe.round).address(), is_answer, has_opened, messages })
    }

    /// Takes the datagrams for a pipe out of the actions, and sends them through the pipe. A link
    /// calls this as soon as it has added some, so they are never another link's.
    pub(super) fn divert(&mut self, actions: &mut Vec<Action>, now: Instant) {
        let Some(pipe) = &mut self.current else { return };
        let diverted = Vec::from_iter(actions.extract_if(.., |it| pipe_messages(it).is_some()));
        // Checks for an earlier round's pipe are dropped.
        let id = PipeId(pipe.round);
        let own = diverted.iter().filter_map(pipe_messages).filter(|(to, _)| *to == id);
        let mut messages = own.flat_map(|(_, messages)| messages).peekable();
        if messages.peek().is_some() {
            pipe.with_connection(|it| it.send(messages, self.socket, now, actions));
        }
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 3] {
        let Some(BrowserConnection { checks, deferred, channel, .. }) = self.connection() else {
            return [None; 3];
        };
        let channel = channel.as_ref().map(|(_, channel)| channel.poll_timeout());
        [checks.poll_timeout(), deferred.as_ref().map(|(_, at)| *at), channel]
    }

    fn connection(&self) -> Option<&BrowserConnection> {
        self.current.as_ref()?.connection.as_ref()
    }
}

/// Returns the pipe that an action sends to, if any, and the messages.
fn pipe_messages(action: &Action) -> Option<(PipeId, impl Iterator<Item = &[u8]>)> {
    let (Action::Transmit { to, bytes, .. } | Action::TransmitBatch { to, bytes, .. }) = action
    else {
        return None;
    };
    let size = if let Action::TransmitBatch { segment_size, .. } = action {
        *segment_size
    } else {
        usize::MAX
    };
    Some((PipeId::of_address(*to)?, bytes.chunks(size)))
}

impl NativePipe {
    fn new(identity: DtlsIdentity, context: &PipeContext<'_>) -> Self {
        let IceCreds { ufrag, pass } = context.credentials;
        Self {
            round: context.round,
            local: PipeEnd {
                // The link's own `ufrag` is hexadecimal, so the two kinds of check differ.
                ufrag: format!("p{}", &ufrag[1..]),
                pwd: pass.clone(),
                fingerprint: identity.fingerprint(),
                candidates: Vec::new(),
            },
            identity,
            vicinity: None,
            remote: PipeEnd::default(),
            updates: 0,
            opened: Vec::new(),
            connection: None,
        }
    }

    fn is_open(&self) -> bool {
        let channel = self.connection.as_ref().and_then(|it| it.channel.as_ref());
        channel.is_some_and(|(_, channel)| channel.is_open())
    }

    fn takes_updates(&self) -> bool {
        self.updates < UPDATES_MAX && !self.is_open()
    }

    /// Applies a new state of the page's end.
    fn update(
        &mut self,
        end: &PipeEnd,
        context: &PipeContext<'_>,
        socket: SocketId,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        self.updates += 1;
        let earlier = std::mem::replace(&mut self.remote, end.clone());
        let Some(end) = end.filtered(|_| true) else { return };
        // A page that had begun a pipe before it saw `rtc` begins again, and may describe both.
        if (&earlier.ufrag, &earlier.fingerprint) != (&end.ufrag, &end.fingerprint) {
            self.connection = Some(BrowserConnection::new(&self.local, &end));
        }
        let Some(connection) = &mut self.connection else { return };
        let listed = end.candidates.iter().filter_map(|it| PipeCandidate::parse(it)?.address());
        let scope = context.scope;
        // A page's checks reveal its private address, so the page need not be believed.
        for to in listed.filter(|it| !is_local(it.ip()) && scope.is_candidate(*it)) {
            if !self.opened.contains(&to) {
                self.opened.push(to);
                let is_behind_nat = scope.is_behind_nat_towards(to);
                actions.extend(is_behind_nat.then_some(Action::OpenNat { socket, to }));
            }
            connection.add_candidate(to, context.times, now);
        }
    }

    /// Returns this end's candidates, best first.
    fn candidates(&self, scope: &AddressScope) -> Vec<String> {
        let announced = scope.local.announced;
        let is_ready = |public: &SocketAddr| {
            !scope.is_behind_nat_towards(*public)
                || is_local(public.ip())
                || self.opened.iter().any(|it| it.is_ipv4() == public.is_ipv4())
        };
        // Only a page on the same machine tries a loopback address, and it discloses nothing.
        let loopback = Some(announced).filter(|it| it.ip().is_loopback());
        let last = loopback.filter(|it| !scope.is_excluded(it.ip()));
        let last = last.or(scope.public().filter(is_ready));
        let (v4, v6): (Vec<_>, Vec<_>) = scope.hosts().into_iter().partition(SocketAddr::is_ipv4);
        let v4 = v4.into_iter().take(CANDIDATES_MAX - 1 - v6.len().min(1));
        let hosts = v4.chain(v6).take(CANDIDATES_MAX - 1);
        hosts.chain(last).map(|it| it.to_string()).collect()
    }

    /// Returns whether the datagram answers a check, and the messages that it completes.
    fn handle_datagram(
        &mut self,
        from: SocketAddr,
        bytes: &[u8],
        role: LinkRole,
        now: Instant,
    ) -> Result<(bool, Vec<Vec<u8>>), DataChannelError> {
        let Some(connection) = &mut self.connection else { return Ok(Default::default()) };
        if !is_stun(bytes) {
            return Ok((false, connection.handle_dtls(from, bytes, now)?));
        }
        let outcome = connection.checks.handle_stun(from, bytes, now);
        if outcome != CheckOutcome::Rejected && !connection.sources.contains(&from) {
            connection.sources.push(from);
        }
        // A client begins once it has consent. A server's first datagram may overtake the response.
        let is_client = role == LinkRole::Initiator;
        let is_answer = matches!(outcome, CheckOutcome::Answer(_));
        let begins = is_answer || (outcome == CheckOutcome::Request && !is_client);
        if begins && connection.channel.is_none() {
            let channel =
                DataChannel::new(&self.identity, &self.remote.fingerprint, is_client, now);
            connection.channel = Some((from, channel?));
        }
        Ok((is_answer, Vec::new()))
    }

    fn with_connection(
        &mut self,
        act: impl FnOnce(&mut BrowserConnection) -> Result<(), DataChannelError>,
    ) {
        let outcome = self.connection.as_mut().map_or(Ok(()), act);
        self.or_fail(outcome);
    }

    /// Gives the pipe up after an error. The link's checks notice that, and a later round retries.
    fn or_fail<T>(&mut self, outcome: Result<T, DataChannelError>) -> Option<T> {
        if let Err(error) = &outcome {
            debug!(%error, "the pipe has ended");
            self.connection = None;
        }
        outcome.ok()
    }
}

impl BrowserConnection {
    fn new(local: &PipeEnd, remote: &PipeEnd) -> Self {
        let of = |end: &PipeEnd| IceCreds { ufrag: end.ufrag.clone(), pass: end.pwd.clone() };
        // The browser has made an offer, so it controls.
        let credentials =
            CheckCredentials { local: of(local), remote: of(remote), is_controlling: false };
        Self {
            checks: Checks::new(&credentials),
            deferred: None,
            sources: Vec::new(),
            channel: None,
        }
    }

    fn add_candidate(&mut self, address: SocketAddr, times: RoundTrips, now: Instant) {
        if address.is_ipv6() {
            return self.checks.add_candidate(address, false);
        }
        let due_at = now + times.to_peer(2, FIRST_CHECK_TIMEOUT);
        self.deferred.get_or_insert((Vec::new(), due_at)).0.push(address);
    }

    fn handle_dtls(
        &mut self,
        from: SocketAddr,
        bytes: &[u8],
        now: Instant,
    ) -> Result<Vec<Vec<u8>>, DataChannelError> {
        let Some((to, channel)) = &mut self.channel else { return Ok(Vec::new()) };
        // Follow the browser's choice of path, among the addresses that have consented.
        if *to != from && self.checks.answered().any(|(address, _)| address == from) {
            *to = from;
        }
        channel.handle_datagram(bytes, now)
    }

    fn drive(
        &mut self,
        socket: SocketId,
        pace: CheckPace,
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> Result<(), DataChannelError> {
        let due = self.deferred.take_if(|(_, at)| *at <= now);
        // Further checks would only be wasted on a path that is worse than the open one.
        if !self.channel.as_ref().is_some_and(|(_, channel)| channel.is_open()) {
            for address in due.into_iter().flat_map(|(addresses, _)| addresses) {
                self.checks.add_candidate(address, false);
            }
        }
        self.checks
            .drive(pace, now, |to, bytes| actions.push(Action::Transmit { socket, to, bytes }));
        self.channel.as_mut().map_or(Ok(()), |(_, channel)| channel.handle_timeout(now))?;
        self.flush(socket, actions);
        Ok(())
    }

    fn send<'a>(
        &mut self,
        messages: impl Iterator<Item = &'a [u8]>,
        socket: SocketId,
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> Result<(), DataChannelError> {
        self.channel.as_mut().map_or(Ok(()), |(_, channel)| channel.send(messages, now))?;
        self.flush(socket, actions);
        Ok(())
    }

    fn flush(&mut self, socket: SocketId, actions: &mut Vec<Action>) {
        if let Some((to, channel)) = &mut self.channel {
            let datagrams = channel.drain_datagrams();
            actions.extend(datagrams.map(|bytes| Action::Transmit { socket, to: *to, bytes }));
        }
    }
}

#[cfg(test)]
mod tests;
