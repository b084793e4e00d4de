//! The state of one encrypted link: its paths, its QUIC connection, and what it has to tell the
//! service.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use is::{IceCreds, stun::StunMessage};

use super::{
    checks::{CheckOutcome, is_stun},
    dormancy::{DataLoad, Dormancy},
    inquest::{Inquest, InquestStep},
    liveness::{LinkSilence, LinkStage, Liveness},
    meter::RoundTripMedian,
    pace::CheckPace,
    path::{Paths, SelectedPath},
    readings::ClockReadings,
    scope::{AddressScope, LocalNetwork},
};
use crate::{
    base::{
        clock::Instant,
        keys::{MemberKey, MemberKeyExt as _},
    },
    client::{
        core::{
            action::{Action, PipeEvent, PipeId},
            channel::{LinkRequest, NeighbourMessage},
            link::{
                quic::QuicTransport,
                spec::{LinkRole, LinkSpec},
            },
        },
        event::{LinkPath, PeerInfo},
    },
    wire::description::LinkDescription,
};

/// The service drops a description while the neighbour has no session, so it is resent at this
/// interval, this often, while a path is incomplete.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
const RESENDS_MAX: u32 = 8;

/// How long a member link stays active after it has come up or was woken. Its relays are released
/// within this time.
const ACTIVE_FOR: Duration = Duration::from_secs(4);

/// On a path that answers checks, QUIC waits no longer to retransmit.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Packets in one system call.
const SEGMENTS_MAX: usize = 48;

/// An encrypted link to a neighbour, or to another member.
#[derive(Debug)]
pub(crate) struct IceLink {
    pub(crate) peer: Arc<PeerInfo>,
    pub(super) paths: Paths,
    /// The responder listens once it has the neighbour's key; the initiator connects once a check
    /// has passed in either direction.
    pub(crate) transport: Option<QuicTransport>,
    /// The path on which the initiator has begun its handshake while none was selected, and when.
    trial: Option<(SelectedPath, Instant)>,
    pub(super) liveness: Liveness,
    inquest: Option<Inquest>,
    /// The path that the application was told; `None` until the link is up.
    pub(super) path: Option<LinkPath>,
    /// The path that the service was told.
    reported: Option<LinkPath>,
    /// The path that the transport's estimates are for.
    measured: Option<SelectedPath>,
    /// What was last reported of [`Self::bypasses_announced_address`].
    pub(super) is_bypassing: bool,
    /// The number of messages that [`Self::take_message`] has returned, which wraps.
    accepted: u32,
    resend_at: Option<Instant>,
    resends: u32,
    /// When a member link may become idle. `None` for a neighbour link, which never does.
    active_until: Option<Instant>,
    dormancy: Dormancy,
    /// The path of the peer's last QUIC packet.
    peer_path: Option<SelectedPath>,
    /// Whether anything has arrived since the last turn.
    has_input: bool,
    /// When the last new and authentic QUIC packet arrived.
    heard_at: Option<Instant>,
    /// QUIC's lowest estimate. The current one counts a pause of either process as a round trip.
    least_round_trip: Option<Duration>,
    meter: RoundTripMedian,
    pub(crate) readings: ClockReadings,
}

impl IceLink {
    pub(super) fn new(
        spec: LinkSpec,
        peer: Arc<PeerInfo>,
        local: LocalNetwork,
        credentials: IceCreds,
        has_grace: bool,
        now: Instant,
    ) -> Self {
        let scope = AddressScope::new(local, peer.socket);
        Self {
            peer,
            paths: Paths::new(spec, scope, credentials, has_grace, now),
            transport: None,
            trial: None,
            liveness: Liveness::new(spec.member().is_none(), now),
            inquest: None,
            path: None,
            reported: None,
            measured: None,
            is_bypassing: false,
            accepted: 0,
            resend_at: None,
            resends: 0,
            active_until: spec.member().map(|_| now),
            dormancy: Dormancy::new(spec, has_grace, now),
            peer_path: None,
            has_input: false,
            heard_at: None,
            least_round_trip: None,
            meter: RoundTripMedian::new(now),
            readings: ClockReadings::new(now),
        }
    }

    /// Keeps the link active for a while.
    pub(crate) fn wake(&mut self, now: Instant) {
        self.active_until = self.active_until.map(|_| now + ACTIVE_FOR);
        self.rouse(now);
    }

    /// Has the link notice a failure quickly, because a message may depend on it. A member link is
    /// then active for a while, unless it may be dormant.
    pub(crate) fn watch(&mut self, now: Instant) {
        self.active_until = self.active_until.map(|_| now + ACTIVE_FOR);
        self.liveness.watch(self.dormancy.note_message(now), now);
    }

    /// Keeps the link from being dormant for a while.
    pub(crate) fn rouse(&mut self, now: Instant) {
        self.dormancy.rouse(now);
    }

    pub(crate) fn is_dormant(&self) -> bool {
        self.paths.pace == CheckPace::Dormant
    }

    /// Returns whether both ends have a grace.
    pub(crate) fn saves_data(&self) -> bool {
        self.paths.saves_data()
    }

    /// Returns whether the link is dormant, and has a check or a heartbeat to send now.
    pub(crate) fn is_roused(&self, now: Instant) -> bool {
        self.is_dormant()
            && (self.due_pace(now) != CheckPace::Dormant || self.liveness.poll_timeout() <= now)
    }

    /// Returns the data that the link has carried since the last call, and watches the peer if
    /// there was any.
    pub(super) fn poll_data(&mut self, now: Instant) -> DataLoad {
        let Some(transport) = &mut self.transport else { return DataLoad::None };
        let frames = transport.data_frames();
        let load = self.dormancy.count_data(frames, self.path == Some(LinkPath::Relayed), now);
        if load != DataLoad::None {
            self.liveness.watch(self.dormancy.note_message(now), now);
        }
        if load == DataLoad::Busy {
            self.rouse(now);
        }
        load
    }

    /// Returns whether the link is dormant, and something has arrived since its last turn.
    pub(super) fn has_dormant_input(&self) -> bool {
        self.has_input && self.is_dormant()
    }

    /// The data that a dormant link has just sent will be acknowledged. So it stands for a
    /// heartbeat that is due, and for the meter's ping.
    pub(super) fn skip_pings(&mut self, now: Instant) {
        if self.is_dormant() {
            self.meter.data_frames = Some(self.dormancy.data_frames);
            self.advance_liveness(now);
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.paths.pace != CheckPace::Active
    }

    /// Returns the pace that the link should have. One whose peer is silent stays active.
    fn due_pace(&self, now: Instant) -> CheckPace {
        if self.path.is_none() || self.liveness.is_counting() {
            CheckPace::Active
        } else if self.may_be_dormant(now) {
            CheckPace::Dormant
        } else if self.active_until.is_some_and(|until| until <= now) {
            CheckPace::Idle
        } else {
            CheckPace::Active
        }
    }

    /// Heartbeats keep a path open through both NATs only if both ends send on that path.
    fn may_be_dormant(&self, now: Instant) -> bool {
        self.dormancy.is_due(now)
            && self.paths.selected == self.peer_path
            && (self.is_dormant() || self.paths.is_working(now))
    }

    pub(super) fn update_pace(&mut self, now: Instant) {
        let pace = self.due_pace(now);
        if pace != self.paths.pace {
            self.paths.set_pace(pace, now);
            self.liveness.set_pace(pace, self.dormancy.heartbeat, now);
        }
    }

    /// Returns whether the link is idle, and neither its paths nor its timers need a turn.
    pub(crate) fn is_resting(&self, now: Instant) -> bool {
        self.is_idle()
            && !self.has_input
            && self.due_pace(now) == self.paths.pace
            && self.poll_timeout(None).is_none_or(|at| now < at)
    }

    /// Returns when the link was last seen in use. Heartbeats do not count.
    pub(crate) fn used_at(&self) -> Option<Instant> {
        self.dormancy.data_at
    }

    /// Lets a member link ask for a relay. Does nothing before the peer's first description.
    pub(crate) fn allow_relay(&mut self, now: Instant) {
        if self.paths.remote.is_some() {
            self.paths.relays.allow(self.paths.round_trips(), now);
        }
    }

    pub(crate) fn describe_again(&mut self) {
        self.paths.has_news = true;
    }

    /// Returns whether a description has the credentials and the key of the earlier ones.
    pub(crate) fn is_same_peer(&self, remote: &LinkDescription) -> bool {
        let known = self.paths.remote.as_ref();
        known.is_none_or(|it| (&it.ufrag, it.identity) == (&remote.ufrag, remote.identity))
    }

    /// Returns the kind of path, if the link is up.
    pub(crate) fn path(&self) -> Option<LinkPath> {
        self.path
    }

    /// Returns whether the link may end soon, because its peer has yet to answer.
    pub(crate) fn is_silent(&self) -> bool {
        self.liveness.is_counting() || self.inquest.is_some()
    }

    pub(crate) fn peer_has_grace(&self) -> bool {
        self.paths.remote.as_ref().is_some_and(|remote| remote.grace)
    }

    pub(crate) fn peer_key(&self) -> Option<MemberKey> {
        Some(MemberKey::from_raw(self.paths.remote.as_ref()?.identity))
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.path.map(|_| self.meter.get())
    }

    /// Returns whether the link is up without using the NAT mapping of the announced address.
    pub(crate) fn bypasses_announced_address(&self) -> bool {
        self.path.is_some() && self.paths.selected != Some(SelectedPath::Direct(self.peer.socket))
    }

    pub(crate) fn suspect(&mut self, now: Instant) {
        self.rouse(now);
        self.liveness.suspect(now);
    }

    /// Gives the neighbour a few round trips to show that it has outlived its session.
    pub(crate) fn handle_closed_session(&mut self, now: Instant) {
        self.suspect(now);
        if let Some(transport) = self.path.and(self.transport.as_ref()) {
            // Only QUIC's estimate includes a queue that has just built up.
            let round_trip = self.meter.get().max(transport.round_trip());
            self.inquest.get_or_insert(Inquest::new(round_trip, now));
        }
    }

    /// The session's instance answers, so its relay is not the reason for a silence. That says
    /// nothing about a link that another instance or an external server relays.
    pub(crate) fn blame_peer(&mut self) {
        let own = self.paths.relays.at_own_instance.map(SelectedPath::Relayed);
        // A node that wakes from a pause has no path, because its allocation has timed out.
        let latest = self.paths.selected.or(self.measured);
        if self.path == Some(LinkPath::Relayed) && latest == own {
            self.liveness.blame_peer();
        }
    }

    /// The neighbour may have missed the description, or have started over.
    pub(crate) fn reintroduce(&mut self, is_new: bool, now: Instant) {
        self.rouse(now);
        self.paths.has_news = true;
        if is_new {
            self.inquest = None;
            self.reported = None;
            self.paths.relays.handle_new_number(now);
            self.mark_alive(now);
            self.liveness.await_description();
        }
    }

    pub(crate) fn handle_new_session(&mut self, now: Instant) {
        // The last report may have been lost with the previous session.
        self.reported = None;
        self.paths.relays.handle_new_session(now);
        self.rouse(now);
    }

    /// A link that does not come up must time out even if the neighbour answers.
    fn mark_alive(&mut self, now: Instant) {
        self.inquest.take_if(|it| it.is_answered_at(now));
        // An idle link outlives a break, which QUIC takes for congestion.
        if let Some(transport) = &mut self.transport
            && self.heard_at.is_some_and(|at| at + ACTIVE_FOR <= now)
            && (self.liveness.is_counting() || transport.poll_timeout() > Some(now + BACKOFF_MAX))
        {
            transport.path_changed(now);
        }
        if self.path.is_some() { self.liveness.mark_alive(now) } else { self.liveness.mark_heard() }
    }

    /// Returns whether the neighbour has signalled this address, or authenticated from it.
    pub(crate) fn knows(&self, address: SocketAddr) -> bool {
        #[cfg(feature = "webrtc")]
        if self.paths.native_pipes.knows(address) {
            return true;
        }
        self.paths.direct.checks.as_ref().is_some_and(|checks| checks.knows(address))
    }

    /// Returns whether a STUN message names this link's direct checks.
    pub(crate) fn is_addressee(&self, message: &StunMessage<'_>) -> bool {
        #[cfg(feature = "webrtc")]
        if self.paths.native_pipes.is_addressee(message) {
            return true;
        }
        self.paths.direct.checks.as_ref().is_some_and(|checks| checks.is_addressee(message))
    }

    /// Returns whether the datagram answers a check, which proves that the peer is at its source.
    pub(crate) fn handle_datagram(&mut self, from: SocketAddr, bytes: &[u8], now: Instant) -> bool {
        let is_excluded = self.paths.scope.is_excluded(from.ip());
        let Some(checks) = self.paths.direct.checks.as_mut().filter(|_| !is_excluded) else {
            return false;
        };
        self.has_input = true;
        #[cfg(feature = "webrtc")]
        if let Some(arrival) = self.paths.native_pipes.handle_datagram(from, bytes, now) {
            if arrival.has_opened {
                checks.add_proven(arrival.address, now);
            }
            for message in arrival.messages {
                self.handle_datagram(arrival.address, &message, now);
            }
            return arrival.is_answer;
        }
        if is_stun(bytes) {
            if let CheckOutcome::Answer(round_trip) = checks.handle_stun(from, bytes, now) {
                self.handle_answer(SelectedPath::Direct(from), round_trip, now);
                return true;
            }
        } else if let Some(transport) = self.transport.as_mut().filter(|_| checks.knows(from)) {
            transport.handle_packet(bytes, now);
            self.note_path_in_use(SelectedPath::Direct(from), now);
        }
        false
    }

    fn handle_answer(&mut self, path: SelectedPath, round_trip: Duration, now: Instant) {
        self.mark_alive(now);
        if self.paths.selected.is_none_or(|selected| selected == path) {
            self.meter.record(round_trip, now);
        }
    }

    /// A peer that sends on another path may have found that the selected one has failed.
    fn note_path_in_use(&mut self, path: SelectedPath, now: Instant) {
        self.peer_path = Some(path);
        if self.paths.selected != Some(path) {
            self.wake(now);
        }
    }

    pub(crate) fn handle_relay_bytes(&mut self, channel: u64, bytes: &[u8], now: Instant) {
        let Some(route) = self.paths.relays.routes.iter_mut().find(|it| it.has_channel(channel))
        else {
            return;
        };
        let path = SelectedPath::Relayed(route.ticket.id);
        let mut has_packet = false;
        let answer = route.handle_bytes(bytes, now, |packet| {
            has_packet = true;
            self.transport.iter_mut().for_each(|it| it.handle_packet(packet, now));
        });
        self.has_input = true;
        if has_packet {
            self.note_path_in_use(path, now);
        }
        if let Some(round_trip) = answer {
            self.handle_answer(path, round_trip, now);
        }
    }

    pub(crate) fn handle_relay_closed(&mut self, channel: u64, why: &str) {
        self.has_input |= self.paths.relays.handle_closed(channel, why);
    }

    pub(crate) fn handle_pipe_event(&mut self, id: PipeId, event: &PipeEvent<'_>, now: Instant) {
        let Some(pipe) = self.paths.pipe.get(id) else { return };
        self.has_input = true;
        match event {
            PipeEvent::Described(end) => pipe.gathered.clone_from(end),
            PipeEvent::Opened => {
                pipe.is_open = true;
                self.paths.direct.checks.iter_mut().for_each(|it| it.add_proven(id.address(), now));
            }
            PipeEvent::Received(bytes) => _ = self.handle_datagram(id.address(), bytes, now),
        }
    }

    /// Returns whether to start a new transport now.
    ///
    /// A check from the neighbour arrives half a round trip before the answer to this end's own, or
    /// more, so the initiator tries that path at once. If the trial was misled or slow, QUIC has
    /// backed off by the time that a path is selected, so the handshake begins anew.
    pub(super) fn poll_handshake(&mut self, now: Instant) -> bool {
        if self.paths.role == LinkRole::Responder {
            return self.transport.is_none();
        }
        let Some(selected) = self.paths.selected else {
            let path = self.paths.checked_by_peer().filter(|_| self.transport.is_none());
            self.trial = path.map(|path| (path, now)).or(self.trial);
            return path.is_some();
        };
        let trial = self.trial.take();
        let has_failed = trial.is_some_and(|(path, at)| path != selected || at + BACKOFF_MAX < now);
        self.transport.as_ref().is_none_or(|it| has_failed && !it.is_established())
    }

    /// Returns whether the link has come up, or has moved to another kind of path.
    pub(super) fn update_path(&mut self, now: Instant) -> bool {
        let is_established = self.transport.as_ref().is_some_and(QuicTransport::is_established);
        let path = match self.paths.selected.filter(|_| is_established) {
            Some(SelectedPath::Direct(_)) => LinkPath::Direct,
            Some(SelectedPath::Relayed(_)) => LinkPath::Relayed,
            None => return false,
        };
        if self.path.is_none() {
            self.liveness.mark_alive(now);
            self.wake(now);
        }
        self.path.replace(path) != Some(path)
    }

    /// Returns the transport, if the link is up.
    pub(crate) fn open_transport(&mut self) -> Option<&mut QuicTransport> {
        self.path.and(self.transport.as_mut())
    }

    /// Takes the neighbour's next message, and tells the neighbour that it need not keep it.
    pub(in crate::client::core) fn take_message(
        &mut self,
        may_pass: impl FnOnce() -> bool,
    ) -> Option<NeighbourMessage> {
        let transport = self.path.and(self.transport.as_mut())?;
        transport.peek_message().filter(|_| may_pass())?;
        self.accepted = self.accepted.wrapping_add(1);
        transport.send_ack(self.accepted);
        transport.take_message()
    }

    /// Updates the estimates of the round trip, after a packet has arrived.
    fn measure_round_trip(&mut self, now: Instant) {
        let is_idle = self.is_idle();
        let Some(transport) = self.transport.as_mut().filter(|it| it.is_established()) else {
            return;
        };
        let smoothed = transport.round_trip();
        self.least_round_trip = Some(self.least_round_trip.map_or(smoothed, |it| it.min(smoothed)));
        self.meter.follow_transport(smoothed, is_idle, now);
        if is_idle && self.meter.poll_ping(|| transport.data_frames(), now) {
            transport.ping();
        }
    }

    /// Advances the failure detector, probes a quiet neighbour, and tells it this process's
    /// `uptime`.
    pub(super) fn poll_silence(&mut self, uptime: u64, now: Instant) -> LinkSilence {
        if std::mem::take(&mut self.has_input) {
            if self.transport.as_mut().is_some_and(QuicTransport::poll_activity) {
                self.mark_alive(now);
                self.heard_at = Some(now);
            }
            self.measure_round_trip(now);
        }
        let silence = self.advance_liveness(now);
        let is_heartbeat = silence == LinkSilence::Heartbeat;
        let takes_reading = self.active_until.is_none() && (is_heartbeat || !self.is_dormant());
        let Some(transport) = self.path.and(self.transport.as_mut()) else { return silence };
        if takes_reading && self.readings.poll_due(is_heartbeat, now) {
            transport.send_clock(uptime, now);
        }
        let step = self.inquest.as_mut().and_then(|it| it.poll(now));
        if silence != LinkSilence::Brief || step == Some(InquestStep::Ping) {
            transport.ping();
        }
        if step == Some(InquestStep::Dead) { LinkSilence::Expired } else { silence }
    }

    fn advance_liveness(&mut self, now: Instant) -> LinkSilence {
        if now < self.liveness.poll_timeout() {
            return LinkSilence::Brief;
        }
        let has_relay = self.paths.remote.is_some() && !self.paths.relays.routes.is_empty();
        // A pause during the handshake inflates every sample that a short-lived link has.
        let by_service = self.paths.round_trips().to_peer(2, Duration::ZERO);
        let round_trip = self.least_round_trip.unwrap_or_default().min(by_service);
        let stage = match self.path {
            Some(LinkPath::Direct) => LinkStage::Direct(round_trip),
            Some(LinkPath::Relayed) => LinkStage::Relayed(round_trip),
            None if has_relay => LinkStage::ConnectingByRelay(self.paths.round_trips()),
            None => LinkStage::Connecting(self.paths.round_trips()),
        };
        self.liveness.handle_timeout(stage, self.meter.get(), now)
    }

    /// Sends the transport's packets, if a path has the neighbour's consent. The handshake needs
    /// none, because it carries no data.
    pub(super) fn transmit(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Some(transport) = &mut self.transport else { return };
        let unproven = || self.paths.checked_by_peer().filter(|_| self.path.is_none());
        let Some(path) = self.paths.selected.or_else(unproven) else { return };
        if self.paths.selected.is_some() && self.measured.replace(path).is_some_and(|it| it != path)
        {
            transport.path_changed(now);
        }
        while let Some(batch) = transport.poll_transmit(now, SEGMENTS_MAX) {
            self.paths.send(path, batch, now, actions);
        }
    }

    /// Closes the connection. A repeated call answers the packets that have arrived since.
    pub(crate) fn close(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.transport.iter_mut().for_each(|it| it.close(self.accepted, now));
        self.transmit(now, actions);
    }

    pub(crate) fn release_paths(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.paths.pipe.close(actions);
        self.paths.relays.release(now, actions);
    }

    /// Returns the next message for the service. `identity` is this node's public key, and `uptime`
    /// its process's. While the caller `awaits_reply`, the description is repeated as it is for an
    /// incomplete path.
    pub(crate) fn poll_request(
        &mut self,
        identity: [u8; 32],
        uptime: u64,
        awaits_reply: bool,
        now: Instant,
        encode: impl FnOnce(LinkDescription) -> String,
    ) -> Option<LinkRequest> {
        if !self.paths.is_direct() && self.paths.relays.poll_request(now) {
            return Some(LinkRequest::Relay);
        }
        // A member repeats its offer until it is answered, so the answer needs no repeats.
        let is_neighbour = self.active_until.is_none();
        let may_be_unheard = is_neighbour || self.paths.remote.is_none();
        let is_incomplete = (self.path.is_none() && may_be_unheard)
            || (!self.paths.is_direct() && self.paths.relays.is_incomplete());
        let is_due = self.resend_at.take_if(|at| *at <= now).is_some();
        if self.paths.has_news || (is_due && (is_incomplete || awaits_reply)) {
            self.resends = if self.paths.has_news { 0 } else { self.resends + 1 };
            self.resend_at = (self.resends < RESENDS_MAX).then_some(now + RESEND_INTERVAL);
            self.rouse(now);
            return Some(LinkRequest::Signal(encode(self.paths.describe(identity, uptime))));
        }
        // One end's report is enough, and each costs the service a write.
        let path = self.path.filter(|_| is_neighbour && self.paths.role == LinkRole::Initiator)?;
        if self.reported == Some(path) || !self.paths.is_working(now) {
            return None;
        }
        self.reported = Some(path);
        Some(LinkRequest::Path(path))
    }

    /// Explains why the link does not come up.
    pub(crate) fn likely_cause(&self) -> String {
        if self.paths.remote.is_none() {
            return "it has sent no candidates: it has exited, or lost the service".to_owned();
        }
        if self.paths.selected.is_some() {
            return "it answers checks, but the QUIC handshake does not complete".to_owned();
        }
        let relay = self.paths.relays.obstacle.as_deref();
        let relay = relay.unwrap_or("it does not answer through the relay");
        match self.paths.needs_relay() {
            false => format!("a NAT or firewall drops UDP between the two nodes, and {relay}"),
            true => {
                format!("a page and a node without WebRTC need the built-in relay, and {relay}")
            }
        }
    }

    /// Returns the first deadline, of all or of those `after` a time.
    pub(crate) fn poll_timeout(&self, after: Option<Instant>) -> Option<Instant> {
        let transport = self.transport.as_ref().and_then(QuicTransport::poll_timeout);
        let inquest = self.inquest.as_ref().map(Inquest::poll_timeout);
        let own = [Some(self.liveness.poll_timeout()), inquest, self.resend_at, transport];
        self.paths.deadlines().chain(own).filter(|at| *at > after).min()?
    }
}
