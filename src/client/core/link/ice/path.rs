//! Finds the paths to a neighbour, and chooses the one to send on: the first that works, and then
//! the best. QUIC sees none of this, so a change of path does not end its connection.

use std::{net::SocketAddr, time::Duration};

use is::IceCreds;

#[cfg(feature = "webrtc")]
use super::native_pipe::{NativePipes, PipeContext};
use super::{
    checks::{CheckCredentials, Checks},
    direct::DirectPaths,
    pace::CheckPace,
    pipe::PipeSlot,
    relays::Relays,
    retry::{BACKOFF, DirectRetries},
    route::TicketSource,
    scope::{AddressScope, LocalNetwork},
    timing::RoundTrips,
};
use crate::{
    base::{clock::Instant, log, vicinity::Vicinity},
    client::core::{
        action::{Action, SocketId},
        link::spec::{LinkRole, LinkSpec},
    },
    wire::description::{LinkDescription, RelayedCandidate},
};

/// A path that has missed two checks gives way to one that has not.
const FRESH_FOR: Duration = Duration::from_millis(1200);

/// No application data goes to an address that has not answered for this long (RFC 7675).
const CONSENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The relays are released once a direct path has worked for this long.
const SETTLE_AFTER: Duration = Duration::from_secs(3);

/// Where packets go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SelectedPath {
    Direct(SocketAddr),
    /// The id of a ticket.
    Relayed(u32),
}

/// All paths of one link.
#[derive(Debug)]
pub(super) struct Paths {
    socket: SocketId,
    pub(super) role: LinkRole,
    pub(super) scope: AddressScope,
    pub(super) local: IceCreds,
    /// The neighbour's latest description.
    pub(super) remote: Option<LinkDescription>,
    credentials: Option<CheckCredentials>,
    pub(super) direct: DirectPaths,
    pub(super) pipe: PipeSlot,
    #[cfg(feature = "webrtc")]
    pub(super) native_pipes: NativePipes,
    retries: DirectRetries,
    pub(super) relays: Relays,
    pub(super) selected: Option<SelectedPath>,
    /// Since when a direct path has worked without interruption.
    direct_since: Option<Instant>,
    /// Whether the description has something that the neighbour has not been sent.
    pub(super) has_news: bool,
    /// The relayed addresses in the last description.
    described: Vec<RelayedCandidate>,
    /// Whether this end has a grace.
    has_grace: bool,
    pub(super) pace: CheckPace,
    /// When the pace last became idle, and when active again.
    idled_at: Option<Instant>,
    woken_at: Option<Instant>,
}

impl Paths {
    pub(super) fn new(
        spec: LinkSpec,
        scope: AddressScope,
        local: IceCreds,
        has_grace: bool,
        now: Instant,
    ) -> Self {
        Self {
            relays: Relays::new(spec, &scope, now),
            socket: spec.socket,
            role: spec.role,
            scope,
            local,
            remote: None,
            credentials: None,
            direct: DirectPaths::default(),
            pipe: PipeSlot::default(),
            #[cfg(feature = "webrtc")]
            native_pipes: NativePipes::new(spec),
            retries: DirectRetries::default(),
            selected: None,
            direct_since: None,
            has_news: true,
            described: Vec::new(),
            has_grace,
            pace: CheckPace::Active,
            idled_at: None,
            woken_at: None,
        }
    }

    pub(super) fn set_pace(&mut self, pace: CheckPace, now: Instant) {
        self.renew_dormant_consent(now);
        self.pace = pace;
        match pace {
            CheckPace::Dormant => self.idled_at = None,
            CheckPace::Active => self.woken_at = Some(now),
            CheckPace::Idle => {
                self.idled_at = Some(now);
                self.woken_at = None;
            }
        }
    }

    /// Returns whether both ends have a grace, as devices on a metered line do.
    pub(super) fn saves_data(&self) -> bool {
        self.has_grace && self.remote.as_ref().is_some_and(|remote| remote.grace)
    }

    /// A round of direct checks costs kilobytes, so a link that saves data waits until it is used.
    fn defers_rounds(&self) -> bool {
        self.pace == CheckPace::Dormant && self.saves_data()
    }

    /// A link stays dormant only while heartbeats are answered on its selected path, so they stand
    /// in for that path's checks.
    fn renew_dormant_consent(&mut self, now: Instant) {
        match self.selected.filter(|_| self.pace == CheckPace::Dormant) {
            Some(SelectedPath::Direct(to)) => {
                self.direct.checks.iter_mut().for_each(|checks| checks.note_answer(to, now));
            }
            Some(SelectedPath::Relayed(id)) => {
                let routes = self.relays.routes.iter_mut().filter(|it| it.ticket.id == id);
                routes.for_each(|route| route.renew_consent(now));
            }
            None => {}
        }
    }

    /// Returns whether a path that last answered at this time has answered its latest checks.
    fn is_fresh(&self, answered_at: Instant, now: Instant) -> bool {
        // The idle pace excuses a path that worked when it began, until checks have had their time.
        let is_excused = self.idled_at.is_some_and(|at| at < answered_at + FRESH_FOR)
            && self.woken_at.is_none_or(|at| now < at + FRESH_FOR);
        let pace = if is_excused { CheckPace::Idle } else { CheckPace::Active };
        now < answered_at + FRESH_FOR + pace.slack()
    }

    pub(super) fn describe(&mut self, identity: [u8; 32], uptime: u64) -> LinkDescription {
        self.has_news = false;
        self.described = self.relays.candidates().collect();
        let description = LinkDescription {
            identity,
            ufrag: self.local.ufrag.clone(),
            pwd: self.local.pass.clone(),
            public: self.scope.public(),
            hosts: self.scope.hosts(),
            opened: self.direct.opened(),
            relay: self.relays.ticket_for_peer(),
            allocations: self.described.clone(),
            rtt: self.scope.local.round_trip.as_millis() as u32,
            round: self.retries.round,
            rtc: self.scope.local.page.as_ref().map(|_| self.pipe.describe(self.retries.round)),
            grace: self.has_grace,
            uptime,
        };
        #[cfg(feature = "webrtc")]
        let description = self.native_pipes.describe(description);
        description
    }

    /// Returns whether one end is a page, and the other a native node that has no pipes.
    pub(super) fn needs_relay(&self) -> bool {
        let has_peer_pipes = self.remote.as_ref().is_some_and(|remote| remote.rtc.is_some());
        match self.scope.local.page {
            Some(_) => !has_peer_pipes,
            None => has_peer_pipes && !cfg!(feature = "webrtc"),
        }
    }

    pub(super) fn round_trips(&self) -> RoundTrips {
        let peer = Duration::from_millis(self.remote.as_ref().map_or_default(|it| it.rtt).into());
        let local = &self.scope.local;
        let dial_delay = local.page.as_ref().map_or_default(|page| page.dial_delay);
        RoundTrips { own: local.round_trip, peer, dial_delay }
    }

    /// Follows a change of either node's addresses.
    pub(super) fn set_addresses(&mut self, local: LocalNetwork, peer: SocketAddr, now: Instant) {
        let scope = self.scope.with_addresses(local, peer);
        if scope == self.scope {
            return;
        }
        let new = &scope.local;
        let old = &self.scope.local;
        if (new.announced, &new.hosts) != (old.announced, &old.hosts) {
            self.retries.handle_new_network(now);
        }
        self.has_news |=
            scope.public() != self.scope.public() || scope.hosts() != self.scope.hosts();
        self.scope = scope;
        self.add_candidates(now);
    }

    fn add_candidates(&mut self, now: Instant) {
        let timing = (self.retries.round, self.round_trips());
        if let Some((remote, credentials)) = self.remote.as_ref().zip(self.credentials.as_ref()) {
            self.direct.add_candidates(remote, credentials, &self.scope, timing, now);
        }
    }

    /// Begins a round: forgets the direct checks that have failed, and opens the NAT again.
    fn restart_direct(&mut self) {
        self.direct = DirectPaths::default();
        self.has_news = true;
    }

    pub(super) fn handle_description(
        &mut self,
        remote: LinkDescription,
        vicinity: Vicinity,
        random: u128,
        now: Instant,
    ) {
        self.scope.vicinity = if remote.rtc.is_some() { vicinity } else { Vicinity::Unknown };
        self.credentials.get_or_insert_with(|| CheckCredentials {
            local: self.local.clone(),
            remote: IceCreds { ufrag: remote.ufrag.clone(), pass: remote.pwd.clone() },
            is_controlling: self.role == LinkRole::Initiator,
        });
        if self.retries.follow(remote.round) && !self.is_direct() {
            self.restart_direct();
        }
        self.has_news |= self.relays.handle_description(&remote, random, &self.scope, now);
        self.remote = Some(remote);
        self.add_candidates(now);
    }

    /// Sends the checks that are due, and selects the path.
    pub(super) fn drive(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let times = self.round_trips();
        let is_relayed = matches!(self.selected, Some(SelectedPath::Relayed(_)));
        self.renew_dormant_consent(now);
        if !self.defers_rounds()
            && self.retries.poll(is_relayed, times.to_peer(8, BACKOFF.first), now)
        {
            self.restart_direct();
            self.add_candidates(now);
        }
        let peer = self.remote.as_ref().and_then(|it| it.public).unwrap_or(self.scope.peer);
        self.has_news |= self.direct.open_nat(self.socket, peer, &self.scope, actions);
        if self.scope.local.page.is_some() {
            let turn = (self.retries.round, self.role);
            self.has_news |= self.pipe.drive(self.remote.as_ref(), turn, &self.scope, actions);
        }
        self.direct.drive(self.socket, self.pace, now, actions);
        #[cfg(feature = "webrtc")]
        self.drive_native_pipes(now, actions);
        self.relays.drive(self.credentials.as_ref(), (times, self.pace), now, actions);
        self.has_news |= self.relays.candidates().any(|it| !self.described.contains(&it));

        let best = self.answered().filter(|(_, at, _)| now < *at + CONSENT_TIMEOUT).max_by_key(
            |(path, at, rank)| {
                (self.is_fresh(*at, now).then_some(*rank), self.selected == Some(*path), *at)
            },
        );
        let selected = best.map(|(path, ..)| path);
        if std::mem::replace(&mut self.selected, selected) != selected {
            log::debug!(?selected, "path selected");
        }
        let is_direct =
            matches!(best, Some((SelectedPath::Direct(_), at, _)) if self.is_fresh(at, now));
        self.direct_since = is_direct.then(|| self.direct_since.unwrap_or(now));
        if self.direct_since.is_some_and(|since| now >= since + SETTLE_AFTER) {
            self.relays.release(now, actions);
        }
    }

    #[cfg(feature = "webrtc")]
    fn drive_native_pipes(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let context = PipeContext {
            remote: self.remote.as_ref(),
            credentials: &self.local,
            scope: &self.scope,
            round: self.retries.round,
            times: self.round_trips(),
            pace: self.pace,
        };
        self.has_news |= self.native_pipes.drive(&context, now, actions);
    }

    /// Returns the paths that have answered a check, when they last did, and their rank.
    fn answered(&self) -> impl Iterator<Item = (SelectedPath, Instant, u8)> {
        let nominated = self.direct.checks.as_ref().and_then(Checks::nominated);
        let direct = self.direct.checks.iter().flat_map(Checks::answered).map(move |(to, at)| {
            (SelectedPath::Direct(to), at, if nominated == Some(to) { 4 } else { 3 })
        });
        // Both ends must prefer the same relay, or the link could never be dormant.
        let initiator = match self.role {
            LinkRole::Initiator => TicketSource::Own,
            LinkRole::Responder => TicketSource::Peer,
        };
        let relayed = self.relays.routes.iter().filter_map(move |route| {
            let rank = u8::from(!route.is_retired()) + u8::from(route.sources.contains(&initiator));
            Some((SelectedPath::Relayed(route.ticket.id), route.answered_at()?, rank))
        });
        direct.chain(relayed)
    }

    /// Returns a path on which an authentic check from the neighbour has arrived.
    pub(super) fn checked_by_peer(&self) -> Option<SelectedPath> {
        let direct = self.direct.checks.as_ref().and_then(Checks::checked_from);
        let route = self.relays.routes.iter().find(|route| route.is_checked());
        direct.map(SelectedPath::Direct).or(route.map(|it| SelectedPath::Relayed(it.ticket.id)))
    }

    /// Returns whether the selected path has answered its latest checks.
    pub(super) fn is_working(&self, now: Instant) -> bool {
        self.answered().any(|(path, at, _)| self.selected == Some(path) && self.is_fresh(at, now))
    }

    pub(super) fn is_direct(&self) -> bool {
        self.direct_since.is_some()
    }

    /// Sends a batch of QUIC packets.
    pub(super) fn send(
        &mut self,
        path: SelectedPath,
        (bytes, segment_size): (Vec<u8>, usize),
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        match path {
            SelectedPath::Direct(to) => {
                actions.push(Action::TransmitBatch {
                    socket: self.socket,
                    to,
                    bytes,
                    segment_size,
                });
                #[cfg(feature = "webrtc")]
                self.native_pipes.divert(actions, now);
            }
            SelectedPath::Relayed(id) => {
                let route = self.relays.routes.iter_mut().find(|it| it.ticket.id == id);
                let Some(route) = route else { return };
                bytes.chunks(segment_size).for_each(|packet| route.send(packet, now));
                route.flush(now, actions);
            }
        }
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        let retry = self.retries.poll_timeout().filter(|_| !self.defers_rounds());
        let direct = self.direct.deadlines().into_iter().chain([retry]);
        #[cfg(feature = "webrtc")]
        let direct = direct.chain(self.native_pipes.deadlines());
        direct.chain(self.relays.deadlines())
    }
}
