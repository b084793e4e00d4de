//! The client's protocol 2 session, over one persistent connection. The service sends the current
//! neighbour of each side, and repeats it on every new connection. The node sends keepalives, and
//! reports neighbours that do not respond.

use std::{net::SocketAddr, time::Duration};

use super::{
    LinkMessage, ServiceClient, ServiceEvent, members::StatePart, outage::ISOLATED_PONG_TIMEOUT,
    round_trip::RoundTripEstimate, side::SideState,
};
use crate::{
    base::{
        clock::Instant,
        farewell::HeldMessage,
        ids::{ChainName, MemberId, Part, PartExt as _},
        limits::PEERS_LISTED_MAX,
        log::{debug, info},
        room::RoomError,
        sanitise::plain,
    },
    client::{
        core::{action::ConnectionId, channel::LinkRequest},
        event::{LinkPath, PeerInfo, Trouble},
        url::HostPort,
    },
    wire::{
        Object,
        identity::Welcome,
        presence::PresenceRequest,
        relay::{RefusalText, RelayOffer},
        v2::{
            ClientMessage, IntroducedPeer, Secret, ServerMessage,
            client::{Beyond, Credentials},
        },
    },
};

/// The least timeout for PONG, which the instance sends without consulting the cluster.
const PONG_TIMEOUT: Duration = Duration::from_secs(5);

/// The same while a relayed link is silent. It leaves time to find another relay before the link
/// times out.
const RELAY_PONG_TIMEOUT: Duration = Duration::from_secs(1);

/// Lower bound on the ping interval that the service sets.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The first PONG shows the speed of this node's clock. Until this time, even the slowest clock
/// signs timestamps that are within the receivers' margin.
const FIRST_PING_DELAY: Duration = Duration::from_secs(7);

/// Minimum interval between LOST requests for one side.
const LOST_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum entries taken from a list of addresses that the service advertises.
const ADVERTISED_MAX: usize = 32;

/// Session state, most of which outlives a single connection.
pub(super) struct ClientSession {
    pub(super) phase: SessionPhase,
    /// The instance that last sent WELCOME.
    pub(super) instance: Option<SocketAddr>,
    /// The instance addresses that the service has advertised.
    pub(super) servers: Vec<HostPort>,
    /// The STUN servers that it has advertised.
    pub(super) reflectors: Vec<HostPort>,
    /// Sent in every CONNECT.
    pub(super) credentials: Credentials,
    /// The sequence number of the last CONNECT. It starts at the Unix time in milliseconds, so a
    /// restarted program uses higher ones.
    pub(super) seq: u64,
    pub(super) seq_retries: u32,
    pub(super) round_trip: RoundTripEstimate,
    /// Whether the node has ever received WELCOME.
    pub(super) was_established: bool,
    /// The interval that the service has set.
    ping_interval: Duration,
    /// Whether the node has a grace, and all its neighbour links are dormant.
    is_dormant: bool,
    /// When the waking of a dormant link caused a PING, unless the instance has answered since.
    woken_at: Option<Instant>,
    ping_at: Instant,
    /// The deadline for any message after a PING.
    pong_by: Option<Instant>,
    /// When to move to another instance, because this one has sent MOVE.
    move_at: Option<Instant>,
    /// When to move unless PONG arrives, because the instance may have failed silently.
    doubted_until: Option<Instant>,
    /// The connection to the instance that the node moves from. It stays open until another sends
    /// WELCOME, because closing it would make the neighbours suspect this node.
    previous: Option<ConnectionId>,
}

/// The handshake state of the connection to the chain server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionPhase {
    /// No connection is established.
    Idle,
    /// The connection is established.
    AwaitingHello { hello_by: Instant },
    /// HELLO has arrived.
    AwaitingWelcome { welcome_by: Instant },
    /// WELCOME has arrived: the node is in its chain.
    Established,
}

impl ClientSession {
    pub(super) fn new(credentials: Credentials, seq: u64, now: Instant) -> Self {
        Self {
            phase: SessionPhase::Idle,
            instance: None,
            servers: Vec::new(),
            reflectors: Vec::new(),
            seq_retries: 0,
            round_trip: RoundTripEstimate::default(),
            credentials,
            seq,
            was_established: false,
            ping_interval: PING_INTERVAL_MIN,
            is_dormant: false,
            woken_at: None,
            ping_at: now,
            pong_by: None,
            move_at: None,
            doubted_until: None,
            previous: None,
        }
    }

    /// Returns the next CONNECT, which asks for a relay for the `relayed` sides.
    pub(super) fn connect(&mut self, sockets: [SocketAddr; 2], relayed: Vec<Part>) -> String {
        self.seq += 1;
        self.credentials.connect(sockets, self.seq, relayed).encode()
    }

    /// Cancels the timers of the previous connection.
    pub(super) fn restart(&mut self) {
        self.phase = SessionPhase::Idle;
        self.woken_at = None;
        self.pong_by = None;
        self.move_at = None;
        self.doubted_until = None;
    }

    pub(super) fn is_established(&self) -> bool {
        self.phase == SessionPhase::Established
    }

    /// Sends PING now, and moves the session unless the instance answers soon.
    pub(super) fn doubt_instance(&mut self, now: Instant) {
        if self.is_established() {
            self.ping_at = now;
            self.doubted_until.get_or_insert(now + self.round_trip.timeout(RELAY_PONG_TIMEOUT));
        }
    }

    /// Sends PING now, because a link suggests that this node may be offline.
    pub(super) fn ping_for_link(&mut self, was_dormant: bool, now: Instant) {
        self.ping_at = now;
        if was_dormant {
            self.woken_at.get_or_insert(now);
        }
    }

    /// Gives up the connection unless some message arrives soon.
    pub(super) fn expect_reply(&mut self, now: Instant) {
        self.pong_by.get_or_insert(now + self.round_trip.timeout(PONG_TIMEOUT));
    }

    /// Returns the session's pending deadlines.
    pub(super) fn deadlines(&self) -> [Option<Instant>; 4] {
        let of_phase = match self.phase {
            SessionPhase::AwaitingHello { hello_by: at }
            | SessionPhase::AwaitingWelcome { welcome_by: at } => Some(at),
            SessionPhase::Established => Some(self.ping_at),
            SessionPhase::Idle => None,
        };
        [of_phase, self.pong_by, self.move_at, self.doubted_until]
    }
}

impl ServiceClient {
    /// Handles a message from the chain server, or bytes that are none.
    pub(super) fn handle_server_message<'a>(
        &mut self,
        message: Option<&'a Object>,
    ) -> Option<LinkMessage<'a>> {
        let has_hello = matches!(
            self.session.phase,
            SessionPhase::AwaitingWelcome { .. } | SessionPhase::Established
        );
        let Some(object) = message else {
            if !has_hello {
                self.handle_invalid_reply();
            }
            return None;
        };
        self.session.pong_by = None;
        let message = ServerMessage::decode(object);
        if matches!(message, ServerMessage::Hello { .. } | ServerMessage::Pong { .. }) {
            let requested_at = self.session.round_trip.waiting_since();
            self.session.round_trip.handle_reply(self.now);
            self.session.woken_at.take_if(|_| self.session.round_trip.is_answered());
            if let Some(requested_at) = requested_at
                && self.session.is_established()
                && let ServerMessage::Pong { time: Some(time) } = message
            {
                self.emit(ServiceEvent::Pong { time, requested_at });
            }
            // An earlier message may have waited in the socket since before the fault.
            let is_current =
                self.session.round_trip.is_answered() && self.now < self.session.ping_at;
            if self.session.doubted_until.take_if(|_| is_current).is_some() {
                self.emit(ServiceEvent::InstanceAlive);
            }
        }
        if let ServerMessage::Hello { ping, servers, udp, .. } = &message {
            self.session.ping_interval = Duration::from_secs(*ping).max(PING_INTERVAL_MIN);
            self.members.handle_hello();
            self.resume_room();
            self.handle_hello(parse_advertised(servers), parse_advertised(udp));
        } else if has_hello {
            return self.handle_message(message);
        } else {
            self.handle_invalid_reply();
        }
        None
    }

    /// Notes whether the node's links are dormant. A node with a grace then saves data: it pings no
    /// more often than the service demands, even if it watches the members. A link may wake because
    /// the node is offline, so a ping is then sent at once.
    pub(crate) fn set_dormant(&mut self, is_dormant: bool) {
        let is_dormant = is_dormant && self.has_grace();
        if std::mem::replace(&mut self.session.is_dormant, is_dormant) && !is_dormant {
            self.session.ping_for_link(true, self.now);
        }
    }

    fn ping_interval(&self) -> Duration {
        let of_service = self.session.ping_interval;
        if self.session.is_dormant { of_service } else { self.members.ping_interval(of_service) }
    }

    /// Asks who is present. The session must be established.
    pub(crate) fn ask_presence(&mut self, request: PresenceRequest) {
        self.send_request(ClientMessage::Presence(request).encode());
        self.session.expect_reply(self.now);
    }

    /// Handles a reply that no chain server would send.
    fn handle_invalid_reply(&mut self) {
        let text = "it answers, and is no chain server: the URL names the port of -chain-addr, \
                    usually 8081";
        self.fail_address(Trouble::new(text.to_owned()));
    }

    /// Handles a message that follows HELLO.
    fn handle_message<'a>(&mut self, message: ServerMessage<'a>) -> Option<LinkMessage<'a>> {
        use ServerMessage as Message;
        let now = self.now;
        match message {
            Message::Hello { .. } | Message::Pong { .. } | Message::Unknown => {}
            Message::Wait => self.handle_progress(),
            Message::Welcome(welcome) => self.handle_welcome(welcome),
            Message::Probe => self.session.ping_at = now,
            Message::Move { servers, within } => self.handle_move(&servers, within),
            Message::Status { .. } | Message::Bye { .. } => self.emit(ServiceEvent::Bye),
            Message::Error { code, field, retry, after, text } => {
                let [code, field, text] = [code, field, text].map(plain);
                let retry_after = retry.then(|| Duration::from_secs(after));
                self.handle_error(
                    self.identity.attribute(Trouble { code, field, text }),
                    retry_after,
                );
            }
            Message::Connect(it) => self.handle_introduction(&it),
            Message::Parcel { data, .. } => self.handle_parcel(data),
            Message::None { part, link, why } => {
                self.handle_link_update(part, link, None, Beyond::of_none(why));
            }
            Message::Suspect { part, link } if self.sides[part].link_number == link => {
                self.emit(ServiceEvent::SessionClosed { part });
            }
            Message::Suspect { .. } => self.emit(ServiceEvent::FailureNearby),
            Message::Signal { part, link, data, near } => {
                let is_current = self.sides[part].link_number == link;
                return is_current.then_some(LinkMessage::Signal { part, data, vicinity: near });
            }
            Message::MemberSignal { node: from, ip: socket, data, near: vicinity } => {
                return Some(LinkMessage::MemberSignal { from, socket, data, vicinity });
            }
            Message::Relay(it) => return self.route_offer(it.part.zip(it.link), it.node, Ok(it)),
            Message::RelayRefused { part, link, node, why } => {
                return self.route_offer(part.zip(link), node, Err(RefusalText(why)));
            }
            Message::Member(member) => self.members.handle_member(&member),
            Message::Left { rank, why, .. } => self.members.handle_left(rank, why),
            Message::Members(end) => self.members.handle_end(end, now),
            Message::MembersRefused { why } => self.members.handle_refusal(why, now),
            Message::Presence(reply) => self.emit(ServiceEvent::Presence(Some(reply))),
            Message::PresenceRefused { .. } => self.emit(ServiceEvent::Presence(None)),
            Message::Farewell(news) => self.emit(ServiceEvent::Farewells(news)),
            Message::Key { node, certificate } => self.handle_key(node, Ok(certificate)),
            Message::KeyRefused { node, why } => self.handle_key(node, Err(why)),
            Message::Peers { nodes: mut members, count } => {
                members.truncate(PEERS_LISTED_MAX);
                self.emit(ServiceEvent::Peers { members, count });
            }
            Message::Done { id, version, why, forbidden } => {
                let why = forbidden.then_some(RoomError::Forbidden).or(why);
                self.handle_done(id, why.map_or(Ok(version), Err));
            }
            Message::Removed { nodes } => {
                nodes.into_iter().for_each(|member| self.emit(ServiceEvent::Removed(member)));
            }
            Message::State { version, data, more } => {
                self.members.handle_state(Ok(StatePart {
                    version,
                    bytes: &data.0,
                    has_more: more,
                }));
            }
            Message::StateRefused { why } => self.members.handle_state(Err(why)),
        }
        None
    }

    fn handle_move(&mut self, servers: &[String], within: u64) {
        self.learn_servers(parse_advertised(servers));
        debug!(within, "asked to move to another instance");
        self.session.move_at = Some(self.now + Duration::from_secs(within).mul_f64(self.jitter()));
    }

    /// Addresses the answer to RELAY to its link, unless that link has been replaced.
    fn route_offer<'a>(
        &self,
        link: Option<(Part, u64)>,
        member: Option<MemberId>,
        offer: RelayOffer<'a>,
    ) -> Option<LinkMessage<'a>> {
        let Some((part, link)) = link else {
            return Some(LinkMessage::MemberRelay { member: member?, offer });
        };
        (self.sides[part].link_number == link).then_some(LinkMessage::Relay { part, offer })
    }

    fn handle_welcome(&mut self, welcome: Welcome<'_>) {
        let (id, chain) = (&*welcome.node.to_string(), welcome.chain);
        let Some(certified) = self.take_certificate(welcome) else {
            let text = "it has sent no valid certificate; if it is older than 0.7.0, its operator \
                        must upgrade it";
            return self.fail_address(Trouble::new(text.to_owned()));
        };
        self.room_name = ChainName::parse(chain);
        // Naming the pool again could put this node into another room, once its own has no member.
        if let Some(room) = self.room_name.as_ref().filter(|room| room.numbered().is_some()) {
            self.session.credentials.chain = room.0.to_string();
        }
        self.failover.succeeded();
        self.session.instance = self.failover.current();
        self.session.phase = SessionPhase::Established;
        self.members.handle_welcome();
        // The instance takes a resumed session that ends without a word for one that it has failed.
        let is_resumed = std::mem::replace(&mut self.session.was_established, true);
        // A busy instance may have delayed HELLO, which must not slow failure detection down.
        let is_slow = self.session.round_trip.timeout(RELAY_PONG_TIMEOUT) > RELAY_PONG_TIMEOUT;
        let delay = if is_slow || is_resumed { Duration::ZERO } else { FIRST_PING_DELAY };
        let delay = delay.min(self.ping_interval());
        self.session.ping_at = self.now + delay;
        self.session.pong_by = None;
        let previous = self.session.previous.take();
        self.disconnect(previous);
        info!(id, instance = self.session.instance.map(display), "joined");
        self.emit(ServiceEvent::Welcomed(Box::new(certified)));
        let is_new = self.id.as_deref() != Some(id);
        if is_new {
            self.room.handle_new_id();
        }
        for side in self.sides.iter_mut() {
            side.awaits_update = true;
            // A service that assigned a new id has its own link numbers.
            side.link_number = if is_new { 0 } else { side.link_number };
        }
        if is_new {
            self.id = Some(id.into());
            self.trouble = None;
            self.emit(ServiceEvent::Status(self.status()));
        }
        self.set_trouble(None);
    }

    fn handle_introduction(&mut self, peer: &IntroducedPeer<'_>) {
        let IntroducedPeer { part, link, .. } = *peer;
        let is_new = self.sides[part].link_number < link;
        self.handle_link_update(part, link, Some((peer_info(peer), peer.ice)), Beyond::Nodes);
        if let Some((member, key)) = peer.peer.zip(peer.signing).filter(|_| is_new) {
            self.emit(ServiceEvent::NeighbourKey { part, member, key });
        }
    }

    /// Handles CONNECT or NONE for one side. A neighbour comes with whether the link uses ICE.
    fn handle_link_update(
        &mut self,
        part: Part,
        link: u64,
        peer: Option<(PeerInfo, bool)>,
        beyond: Beyond,
    ) {
        debug!(%part, link, peer = peer.as_ref().map(|it| display(&it.0)), ?beyond, "link update");
        let side = &mut self.sides[part];
        // Accept the first update on a connection whatever its number, because a service restored
        // from a backup restarts from an older one. After that, a lower number is stale.
        let is_first = std::mem::take(&mut side.awaits_update);
        if link < side.link_number && !is_first {
            return;
        }
        let is_known = std::mem::replace(&mut side.link_number, link) == link;
        match peer {
            // The service does not know yet that this neighbour is lost.
            Some(_) if is_known && !side.is_linked() => self.mark_lost(part),
            Some((peer, has_ice)) => {
                self.introduce(part, peer, has_ice);
                self.emit(ServiceEvent::Renewed { part, is_new: !is_known });
            }
            // Keep a working link until a new neighbour replaces it.
            None if side.is_up() => self.emit(ServiceEvent::Suspect { part }),
            None => {
                side.enter(SideState::Joining);
                self.emit(ServiceEvent::Withdrawn { part, is_member: beyond == Beyond::Nodes });
            }
        }
        self.emit(ServiceEvent::Beyond { part, beyond });
    }

    /// Reconnects, and sends address changes, LOST and PING when they are due.
    pub(super) fn drive_session(&mut self, sockets: [SocketAddr; 2]) {
        let now = self.now;
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        let is_silent = self.session.doubted_until.take_if(|at| *at <= now).is_some()
            && self.session.is_established();
        if is_due(self.session.move_at) || is_silent {
            self.session.move_at = None;
            self.session.phase = SessionPhase::Idle;
            let previous = std::mem::replace(&mut self.session.previous, self.connector.reset());
            self.disconnect(previous);
        }
        if is_due(self.session.pong_by) {
            self.session.pong_by = None;
            let text = format!("{} has stopped responding", self.failover.name());
            self.abort_connection(Trouble::new(text));
        }
        if self.is_dialling_ahead() {
            self.complete_dial(sockets);
        }
        if self.connector.is_ready(now) {
            return self.connect(sockets);
        }
        if self.session.phase != SessionPhase::Established {
            return;
        }
        if self.announced != Some(sockets) {
            self.announced = Some(sockets);
            let connect = self.session.connect(sockets, Vec::new());
            let request = self.with_identify(connect);
            self.send_request(request);
        }
        for part in Part::BOTH {
            let side = &mut self.sides[part];
            let may_report = side.next_lost_at.is_none_or(|at| at <= now);
            if side.state == SideState::Lost && may_report {
                side.state = SideState::Joining;
                side.next_lost_at = Some(now + LOST_INTERVAL);
                debug!(%part, link = side.link_number, "asking for a new neighbour");
                let request = ClientMessage::Lost { part, link: side.link_number }.encode();
                self.send_request(request);
                // The repair depends on this connection, so check it now.
                self.session.ping_at = now;
                // After a break, TCP may deliver the instance's messages long before it repeats
                // this node's requests.
                let round_trip = &self.session.round_trip;
                let timeout = round_trip.timeout(PONG_TIMEOUT);
                if round_trip.waiting_since().is_some_and(|since| since + timeout <= now) {
                    self.session.doubt_instance(now);
                }
                if self.is_isolated() {
                    let by = self.isolated_pong_deadline();
                    self.session.pong_by = Some(self.session.pong_by.map_or(by, |at| at.min(by)));
                }
            }
        }
        if self.session.ping_at <= now {
            self.session.ping_at = now + self.ping_interval();
            self.session.expect_reply(now);
            self.session.round_trip.handle_request(now);
            self.send_request(ClientMessage::Ping.encode());
        }
    }

    /// Returns until when an isolated node waits for PONG. A dormant link takes long to time out,
    /// so the node counts from the ping that it sent when the link woke.
    fn isolated_pong_deadline(&self) -> Instant {
        let round_trip = &self.session.round_trip;
        let since = self.session.woken_at.unwrap_or(self.now);
        let earliest = self.now + round_trip.timeout(ISOLATED_PONG_TIMEOUT / 6);
        earliest.max(since + round_trip.timeout(ISOLATED_PONG_TIMEOUT))
    }

    /// Returns whether a side's link can reach the service. Until the session has delivered the
    /// link's number, the service would drop its requests.
    pub(crate) fn takes_link_requests(&self, part: Part) -> bool {
        self.session.is_established() && self.sockets().is_some() && !self.sides[part].awaits_update
    }

    pub(crate) fn send_link_request(&mut self, part: Part, request: &LinkRequest) {
        let link = self.sides[part].link_number;
        let request = match request {
            LinkRequest::Signal(data) => ClientMessage::Signal { part, link, data: data.clone() },
            LinkRequest::Relay => ClientMessage::Relay { part, link, shared: true },
            LinkRequest::Path(path) => {
                ClientMessage::Path { part, link, relayed: *path == LinkPath::Relayed }
            }
        };
        self.send_request(request.encode());
    }

    /// Sends the node's last requests, which [`ServiceEvent::Bye`] answers.
    pub(crate) fn say_goodbye(&mut self, is_leaving: bool, held: Vec<HeldMessage>) {
        // FAREWELL has no answer of its own, but the answer to the next request follows its commit.
        let last = if is_leaving { ClientMessage::Leave } else { ClientMessage::Status };
        let farewell = (!held.is_empty()).then(|| ClientMessage::Farewell { held }.encode());
        self.send_request(farewell.unwrap_or_default() + &last.encode());
    }
}

/// Parses advertised addresses, skipping invalid entries.
fn parse_advertised(addresses: &[String]) -> Vec<HostPort> {
    let valid = addresses.iter().filter_map(|text| HostPort::parse(text, "", 0).ok());
    valid.filter(|at| at.port != 0).take(ADVERTISED_MAX).collect()
}

/// Sanitises the fields that applications print. `data` is opaque, and passed on unchanged.
fn peer_info(peer: &IntroducedPeer<'_>) -> PeerInfo {
    let endpoint = peer.ip.endpoint();
    PeerInfo {
        socket: (endpoint.ip, endpoint.port).into(),
        id: peer.peer.map_or_default(|id| id.to_string()),
        name: plain(peer.name),
        data: peer.data.into(),
        key: Secret(peer.key.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_advertised_addresses_are_skipped() {
        let advertised = ["nonsense:x", "a:8081", "no-port", "[::1]:7"].map(String::from);
        let parsed = parse_advertised(&advertised);
        assert_eq!(Vec::from_iter(parsed.iter().map(ToString::to_string)), ["a:8081", "[::1]:7"]);
    }

    #[test]
    fn a_name_is_sanitised_and_data_is_not() {
        let text = r#"{"msg":"CONNECT","part":"tail","ip":"192.0.2.9:7","link":1,"peer":"n5",
            "name":"\u001b[31mbob","key":"k","data":"a\nb"}"#;
        let object = serde_json::from_str(text).unwrap();
        let ServerMessage::Connect(peer) = ServerMessage::decode(&object) else { panic!() };
        let peer = peer_info(&peer);
        assert_eq!(peer.to_string(), "\u{fffd}[31mbob (192.0.2.9:7)");
        assert_eq!((&peer.id[..], &peer.key.0[..], &peer.data[..]), ("n5", "k", "a\nb"));
    }
}
