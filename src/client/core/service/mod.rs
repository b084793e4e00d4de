//! The node's dealings with the service. [`ServiceClient`] finds the node's addresses, joins, asks
//! for repairs, and reports who the neighbours are as [`ServiceEvent`]s. It holds no link.
//!
//! Each side of a node is in one of three states:
//!
//! - *Joining*: waiting for the service to introduce a neighbour.
//! - *Linked*: it has a neighbour, whether or not the service is reachable.
//! - *Lost*: the neighbour is gone, and the service has not been informed yet.
//!
//! The node has one session with the service, and opens it again whenever it ends. A side that is
//! Lost sends LOST on it.
//!
//! `discovery` and `stun` find the public addresses. `connections`, `connector`, `handshake` and
//! `failover` find a working instance, `failures` makes sure that every address gets its turn, and
//! `outage` speeds that up after a network outage. Their timeouts follow `round_trip`. `members`
//! reads the member list, and `room` changes the room. `identity` has the node's keys certified,
//! and asks about other members.

mod connections;
mod connector;
mod discovery;
mod failover;
mod failures;
mod handshake;
mod identity;
mod members;
mod outage;
mod room;
mod round_trip;
#[cfg(test)]
mod scripts;
mod session;
mod side;
mod stun;

use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

pub(crate) use self::{
    connector::Alternatives, failures::list_failures, members::MemberQueryKind, stun::ServiceRoute,
};
use self::{
    connector::Connector,
    failover::Failover,
    identity::SessionIdentity,
    members::MemberTracker,
    room::RoomCalls,
    session::ClientSession,
    side::{ServiceSide, SideState},
};
use super::{
    action::{Action, MemberQueryId},
    keys::{Certified, KeyAnswer, NodeKeys},
    network::{NetworkView, PageNetwork, SocketView},
    random::RandomSource,
};
use crate::{
    base::{
        clock::Instant,
        ids::{ChainName, MemberId, Part, Sides},
        keys::MemberKey,
        log,
        vicinity::Vicinity,
    },
    client::{
        event::{PeerInfo, Status, Trouble},
        members::Departure,
        node_event::NodeEvent,
        url::{Scheme, ServiceUrl},
    },
    wire::{
        farewell::FarewellNews,
        presence::PresenceReply,
        relay::RelayOffer,
        v2::{
            ClientMessage,
            client::{Beyond, Credentials},
        },
    },
};

/// What the service client has for the rest of the node.
#[derive(Debug)]
pub(super) enum ServiceEvent {
    /// IO for the caller, in its order among the events.
    Act(Action),
    /// The id or the trouble has changed. The neighbours are not filled in.
    Status(Status),
    /// A session has begun, perhaps with another instance. The certificate is verified.
    Welcomed(Box<Certified>),
    /// The service has answered a PING, with its log time.
    Pong {
        time: u64,
        requested_at: Instant,
    },
    /// An answer to [`ServiceClient::ask_keys`].
    Key {
        member: MemberId,
        answer: KeyAnswer,
    },
    /// Random other members that take direct links, and the number of all members.
    Peers {
        members: Vec<MemberId>,
        count: u64,
    },
    /// The host or an operator has removed this member.
    Removed(MemberId),
    /// The answer to PRESENCE, unless it was refused.
    Presence(Option<PresenceReply>),
    /// The messages that the room's ended nodes held.
    Farewells(FarewellNews),
    /// A side is to have a link to this peer, which it may have already.
    Introduced {
        part: Part,
        peer: PeerInfo,
    },
    /// The key of the neighbour that a join has just brought to a side.
    NeighbourKey {
        part: Part,
        member: MemberId,
        key: MemberKey,
    },
    /// A member's sealed messages, which nothing has verified yet.
    Parcel(Vec<u8>),
    /// The service has sent a side's link, which `is_new` if it has a new number.
    Renewed {
        part: Part,
        is_new: bool,
    },
    /// The service has named a plain JSON client, with which a node cannot link.
    Unusable {
        part: Part,
        peer: PeerInfo,
    },
    /// The instance has passed [`ServiceClient::check_session`].
    InstanceAlive,
    /// The neighbour may be gone.
    Suspect {
        part: Part,
    },
    /// The neighbour's session has closed, so it has probably crashed.
    SessionClosed {
        part: Part,
    },
    /// Another link of the chain has failed, so a failure may also have reached a neighbour.
    FailureNearby,
    /// The service has ended a link that is not up. `is_member` if the peer stays in the chain.
    Withdrawn {
        part: Part,
        is_member: bool,
    },
    /// A side that is not up asks for another neighbour.
    GivenUp {
        part: Part,
    },
    Beyond {
        part: Part,
        beyond: Beyond,
    },
    /// The service has committed the node's last request: its LEAVE, or else its farewell.
    Bye,
    /// The service has rejected the node permanently.
    Refused(Trouble),
}

/// A message from the service that is for a side's current link, or for the link with a member.
#[derive(Debug)]
pub(super) enum LinkMessage<'a> {
    Signal {
        part: Part,
        data: &'a str,
        vicinity: Vicinity,
    },
    Relay {
        part: Part,
        offer: RelayOffer<'a>,
    },
    /// `socket` is the head that the sender has announced, or a placeholder.
    MemberSignal {
        from: MemberId,
        socket: SocketAddr,
        data: &'a str,
        vicinity: Vicinity,
    },
    MemberRelay {
        member: MemberId,
        offer: RelayOffer<'a>,
    },
}

/// How a node joins.
pub(crate) struct JoinSettings {
    pub(crate) url: ServiceUrl,
    pub(crate) credentials: Credentials,
    pub(crate) keys: Arc<NodeKeys>,
    /// The first CONNECT uses `seq + 1`.
    pub(crate) seq: u64,
    /// The ports of the tail's and the head's socket.
    pub(crate) ports: [u16; 2],
    pub(crate) watches_members: bool,
    pub(crate) watches_room: bool,
    pub(crate) watches_away: bool,
    /// How long the node stays a member while it is silent; zero for the default.
    pub(crate) grace: Duration,
    /// Whether the node links with other members than its neighbours.
    pub(crate) has_direct_links: bool,
}

/// The state of a node's membership.
pub(super) struct ServiceClient {
    url: ServiceUrl,
    sides: Sides<ServiceSide>,
    interfaces: Vec<IpAddr>,
    page: Option<Arc<PageNetwork>>,
    /// The IP family of the announced addresses, and the one to use if it has a route. All nodes
    /// prefer IPv4, which most neighbours have. The session may use the other family.
    is_v4: bool,
    prefers_v4: bool,
    discover_at: Instant,
    /// When a pending [`Action::Discover`] is reported as slow.
    slow_lookup_at: Option<Instant>,
    /// The connection to the chain server, and the sockets that the last CONNECT announced.
    connector: Connector,
    announced: Option<[SocketAddr; 2]>,
    connections: u64,
    failover: Failover,
    /// Until then, a node without a link presumes that its own network is down.
    isolated_until: Option<Instant>,
    /// When a direct link last fell silent.
    direct_silence_at: Option<Instant>,
    session: ClientSession,
    identity: SessionIdentity,
    members: MemberTracker,
    room: RoomCalls,
    /// The node's id and its room, as WELCOME has named them.
    id: Option<Arc<str>>,
    room_name: Option<ChainName>,
    trouble: Option<Arc<Trouble>>,
    now: Instant,
    rng: RandomSource,
    events: VecDeque<ServiceEvent>,
}

impl ServiceClient {
    pub(super) fn new(settings: JoinSettings, now: Instant, rng: RandomSource) -> Self {
        let JoinSettings { keys, has_direct_links, .. } = settings;
        Self {
            url: settings.url,
            sides: Sides(settings.ports.map(ServiceSide::new)),
            interfaces: Vec::new(),
            page: None,
            is_v4: true,
            prefers_v4: true,
            discover_at: now,
            slow_lookup_at: None,
            connector: Connector::default(),
            announced: None,
            connections: 0,
            failover: Failover::default(),
            isolated_until: None,
            direct_silence_at: None,
            session: ClientSession::new(settings.credentials, settings.seq, now),
            identity: SessionIdentity::new(keys, has_direct_links, settings.grace, now),
            members: MemberTracker::new(
                settings.watches_members,
                settings.watches_room,
                settings.watches_away,
            ),
            room: RoomCalls::new(now),
            id: None,
            room_name: None,
            trouble: None,
            now,
            rng,
            events: VecDeque::new(),
        }
    }

    /// Sets the time of the calls that follow.
    pub(super) fn set_time(&mut self, now: Instant) {
        self.now = now;
    }

    pub(super) fn poll_event(&mut self) -> Option<ServiceEvent> {
        self.events.pop_front()
    }

    /// Returns the id and the trouble. The neighbours are not filled in.
    pub(super) fn status(&self) -> Status {
        Status { id: self.id.clone(), trouble: self.trouble.clone(), ..Status::default() }
    }

    pub(super) fn room_name(&self) -> Option<&str> {
        self.room_name.as_ref().map(ChainName::shown)
    }

    /// Returns whether the node is in its chain, and has a session.
    pub(super) fn is_established(&self) -> bool {
        self.session.is_established()
    }

    pub(super) fn network(&self) -> NetworkView<'_> {
        NetworkView {
            sockets: self.sides.map(|ServiceSide { stun, .. }| SocketView {
                port: stun.port(),
                address: stun.address(),
                is_confirmed: stun.is_confirmed(),
            }),
            interfaces: &self.interfaces,
            instance: self.session.instance,
            connected_to: self.failover.current(),
            is_welcomed: self.session.is_established(),
            is_secure: self.url.scheme == Scheme::Secure,
            round_trip: self.session.round_trip.get(),
            page: self.page.as_ref(),
        }
    }

    /// Runs address discovery and the session.
    pub(super) fn drive(&mut self) {
        self.drive_discovery();
        self.handle_handshake_timeout();
        if let Some(sockets) = self.sockets() {
            self.drive_session(sockets);
        } else {
            self.dial_ahead();
        }
    }

    /// Starts a query, which [`Action::AnswerQuery`] ends.
    pub(super) fn query_members(&mut self, kind: MemberQueryKind) -> MemberQueryId {
        self.members.query(kind, self.now)
    }

    /// Requests pages of the member list, and answers queries.
    pub(super) fn drive_members(&mut self) {
        if let Some(request) = self.members.poll_request(self.is_established(), self.now) {
            self.send_request(ClientMessage::Members(request).encode());
            self.session.expect_reply(self.now);
        }
        for (id, result) in self.members.take_answers() {
            self.act(Action::AnswerQuery { id, result });
        }
    }

    /// Takes the next change of the members. Those that are not taken are merged.
    pub(super) fn poll_member_event(&mut self) -> Option<NodeEvent> {
        self.members.next_event()
    }

    /// Returns the reasons for the departures among those changes.
    pub(super) fn take_departures(&mut self) -> Vec<Departure> {
        self.members.take_departures()
    }

    pub(super) fn deadlines(&self) -> Vec<Option<Instant>> {
        let mut times = vec![self.connector.poll_timeout(), self.slow_lookup_at];
        times.extend(self.session.deadlines());
        times.extend(self.members.deadlines());
        times.extend(self.room.deadlines());
        for side in self.sides.iter() {
            times.push(side.stun.poll_timeout());
            times.push(side.needs_discovery().then_some(self.discover_at));
            times.push(side.next_lost_at.filter(|_| side.state == SideState::Lost));
        }
        times
    }

    fn emit(&mut self, event: ServiceEvent) {
        self.events.push_back(event);
    }

    fn act(&mut self, action: Action) {
        self.emit(ServiceEvent::Act(action));
    }

    fn set_trouble(&mut self, trouble: Option<Trouble>) {
        if self.trouble.as_deref() != trouble.as_ref() {
            trouble.iter().for_each(|trouble| log::info!(%trouble, "trouble with the service"));
            self.trouble = trouble.map(Arc::new);
            self.emit(ServiceEvent::Status(self.status()));
        }
    }

    /// Returns a random factor from 0 to 1.
    fn jitter(&self) -> f64 {
        f64::from((self.rng)() as u32) / f64::from(u32::MAX)
    }
}

#[cfg(test)]
impl ServiceClient {
    /// Returns the connection to the chain server, which may still be dialling.
    pub(super) fn connection(&self) -> Option<super::action::ConnectionId> {
        self.connector.connection()
    }

    pub(super) fn announced(&self) -> Option<[SocketAddr; 2]> {
        self.announced
    }

    /// Returns the instances and the reflectors that the service has advertised.
    pub(super) fn advertised(&self) -> [&[crate::client::url::HostPort]; 2] {
        [&self.session.servers, &self.session.reflectors]
    }
}
