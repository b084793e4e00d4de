//! [`ChainBuilder`], which collects a node's options and assembles its parts. `io` and
//! `browser` start them.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use tokio::sync::{mpsc, oneshot, watch};

use super::{
    CloseMode, Congestion, IpNetwork, JoinFailed, Node, NodeOptions, NodeSender, ServiceUrl,
    Status, UrlError,
    core::{
        Core, DeliveryOptions, NodeSettings, link::quic::TransportOptions, service::JoinSettings,
    },
    driver::{
        NodeDriver, SuspendSource,
        commands::NodeShared,
        events::EventQueue,
        intake::CommandIntake,
        members::MemberQueries,
        node_queue::{NodeSink, QUEUE_BYTES, ReaderSignals},
        trouble::TroubleWarning,
    },
    options::{NodeIdentity, trim},
    url::UrlErrorKind,
};
use crate::{
    base::{
        argument::clip,
        clock,
        ids::Sides,
        limits::{ACCESS_TOKEN_BYTES_MAX, GRACE_MAX, RELIABLE_BYTES_MAX},
        room::RoomError,
    },
    wire::v2::{Secret, client::Credentials},
};

/// Capacity of the channel from the application to the node's task. The task sends all queued
/// commands in one batch, so the channel must hold a full batch of packets.
const COMMANDS_MAX: usize = 96;

/// How many unreliable messages may wait for the node's task. Further messages are dropped.
const UNRELIABLE_COMMANDS_MAX: usize = 2048;

/// Ends a node's task.
pub(super) type CloseHandle = Option<oneshot::Sender<(CloseMode, Duration)>>;

/// The options of a node that is about to join. Created by [`Node::builder`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `join` is awaited"]
pub struct ChainBuilder {
    pub(super) url: String,
    pub(super) room: Option<String>,
    pub(super) seats: Option<u16>,
    pub(super) is_quick_match: bool,
    pub(super) is_room_secret: bool,
    pub(super) options: NodeOptions,
    transport: TransportOptions,
    excluded: Vec<IpNetwork>,
    watches_members: bool,
    watches_room: bool,
    watches_away: bool,
    grace: Duration,
    access_token: Secret,
    has_direct_links: bool,
    pub(super) delivery: DeliveryOptions,
    pub(super) event_queue_bytes: usize,
}

impl Node {
    /// Returns a builder for a node that will join the room at `url`; see [`ServiceUrl`] for the
    /// syntax. If the instances have no common DNS name, give their URLs separated by commas. Set
    /// any options, and then call [`ChainBuilder::join`] or [`ChainBuilder::join_blocking`].
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use emnetchain::client::Node;
    ///
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let url = "emnet://chain.example/blue";
    /// let node = Node::builder(url).name("ada").watch_members(true).join().await?;
    /// // `join` returns without waiting for the service. `joined` waits for it.
    /// let id = node.joined().await?;
    /// println!("joined as {id}");
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder(url: &str) -> ChainBuilder {
        ChainBuilder {
            url: clip(url).to_owned(),
            room: None,
            seats: None,
            is_quick_match: false,
            is_room_secret: false,
            options: NodeOptions::default(),
            transport: TransportOptions::default(),
            excluded: Vec::new(),
            watches_members: false,
            watches_room: false,
            watches_away: false,
            grace: Duration::ZERO,
            access_token: Secret(String::new()),
            has_direct_links: true,
            delivery: DeliveryOptions {
                message_bytes_max: RELIABLE_BYTES_MAX,
                is_receiving: true,
                is_watching: false,
                takes_requests: false,
            },
            event_queue_bytes: QUEUE_BYTES,
        }
    }
}

impl ChainBuilder {
    /// Sets the name, data, token, certificate authority and secret file at once.
    pub fn options(self, options: NodeOptions) -> Self {
        Self { options, ..self }
    }

    /// Sets the name of the room to join. The URL must then name no room, or the join fails.
    ///
    /// Use this method for a name that comes from a user, because the name is checked: the join
    /// fails unless it has 1 to 64 ASCII letters, digits, `-`, `.` and `_`, or is a name with seats
    /// that [`NodeSender::room`] has returned. Pasted into a URL, an empty name would select the
    /// default room, and a `?` would begin the URL's options.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use emnetchain::client::Node;
    ///
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let room = std::env::args().nth(1).ok_or("which room?")?;
    /// let node = Node::builder("emnets://chain.example").room(room).join().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn room(self, room: impl AsRef<str>) -> Self {
        Self { room: Some(clip(room.as_ref()).to_owned()), ..self }
    }

    /// Limits the room to this many members, from 1 to 256. A newcomer to a full room is
    /// [refused](super::NodeEvent::Refused) with the code `ROOM_FULL`.
    ///
    /// The seats become part of the room's name, as in `K7QF~6`, so nodes meet only if they give
    /// the same number. The name itself may then have at most 40 characters.
    pub fn seats(self, seats: u16) -> Self {
        Self { seats: Some(seats), ..self }
    }

    /// Has the service choose the room: the oldest open room of this name that has a free seat, or
    /// else a new room. It needs [`Self::seats`]. Off by default.
    ///
    /// A program that restarts with the same [`Self::secret_file`] returns to its room, as long as
    /// that room has a member.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use emnetchain::client::Node;
    ///
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let builder = Node::builder("emnet://chain.example").room("duel-v3");
    /// let node = builder.seats(4).quick_match(true).join().await?;
    /// node.joined().await?;
    /// println!("{:?}", node.room()); // Some("duel-v3~4~17")
    /// # Ok(())
    /// # }
    /// ```
    pub fn quick_match(self, is_quick_match: bool) -> Self {
        Self { is_quick_match, ..self }
    }

    /// Sets the display name that other members see; see [`NodeOptions::name`].
    pub fn name(mut self, name: impl AsRef<str>) -> Self {
        self.options.name = clip(name.as_ref()).to_owned();
        self
    }

    /// Sets the application data that other members see; see [`NodeOptions::data`].
    pub fn data(mut self, data: impl AsRef<str>) -> Self {
        self.options.data = clip(data.as_ref()).to_owned();
        self
    }

    /// Sets the room's shared token; see [`NodeOptions::token`].
    pub fn token(mut self, token: impl AsRef<str>) -> Self {
        self.options.token = clip(token.as_ref()).to_owned();
        self
    }

    /// Sets the access token: a JWT from the application's back end, which admits one user to one
    /// room. It has at most 8,192 bytes. Like a [shared token](NodeOptions::token), it needs TLS to
    /// reach a public address. See also [`NodeSender::set_access_token`].
    pub fn access_token(self, token: impl AsRef<str>) -> Self {
        // One byte past the limit is enough for the join to refuse the token.
        let token = trim(token.as_ref());
        let token = &token[..token.ceil_char_boundary(ACCESS_TOKEN_BYTES_MAX + 1)];
        Self { access_token: Secret(token.to_owned()), ..self }
    }

    /// Sets the certificate authorities to trust; see [`NodeOptions::ca`].
    pub fn ca(mut self, path: impl Into<PathBuf>) -> Self {
        self.options.ca = Some(path.into());
        self
    }

    /// Keeps the node's identity in a file across restarts; see [`NodeOptions::secret_file`].
    pub fn secret_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.options.secret_file = Some(path.into());
        self
    }

    /// Has no effect, because every link is encrypted.
    pub fn require_encryption(self, _: bool) -> Self {
        self
    }

    /// Has no effect, because every message is verified, and every addressed message is sealed.
    pub fn strict(self, _: bool) -> Self {
        self
    }

    /// Sets whether the node may link to members other than its two neighbours. On by default.
    ///
    /// With `false`, only the neighbours learn the node's address. The node opens no link to any
    /// other member, not even through the relay, so all its messages travel along the chain. They
    /// are still signed and sealed.
    pub fn direct_links(self, has_direct_links: bool) -> Self {
        Self { has_direct_links, ..self }
    }

    /// Sets how long the node may be unreachable without losing its membership, its seat in the
    /// room and the host role. Use it for a phone that changes cell, or a tab that is frozen.
    ///
    /// During that time the node is *away*: its neighbours link to each other, and no sender waits
    /// for it. The membership still ends at once if the node leaves, restarts, is removed, or is
    /// replaced by a newer node of its user. As a further benefit, an idle link uses far less data
    /// if both of its ends have a grace.
    ///
    /// The drawback is that a crash looks the same as being away. With a grace of 20 s, a crash is
    /// reported 20 s later, and a crashed host is replaced 20 s later.
    ///
    /// The default is zero. The join fails if `grace` exceeds [`GRACE_MAX`], which is 30 s.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Keeps links out of an IP network: the node neither offers nor uses addresses in
    /// that network. Call it once for each network.
    ///
    /// A VPN, which carries IP packets over the chain, must exclude its own network. Otherwise a
    /// link could be routed through the tunnel that it carries.
    pub fn exclude_network(mut self, network: IpNetwork) -> Self {
        self.excluded.push(network);
        self
    }

    /// Chooses the congestion controller of the links.
    pub fn congestion(mut self, congestion: Congestion) -> Self {
        self.transport.congestion = congestion;
        self
    }

    /// Exempts this many bits per second of unreliable messages from congestion control. Use it for
    /// media or a VPN on a lossy line, where congestion control would drop them. Heavy packet loss
    /// still lowers the rate.
    ///
    /// With the default, 0, up to 8 Mbit/s are sent as long as the link shows neither packet loss
    /// nor queueing.
    pub fn unreliable_rate(mut self, bits_per_second: u64) -> Self {
        self.transport.unreliable_rate = bits_per_second;
        self
    }

    /// Subscribes to the room's members and its host. Off by default.
    ///
    /// The node then gets [`NodeEvent::Joined`], [`NodeEvent::Left`] and [`NodeEvent::Host`], or
    /// [`NodeEvent::WatchFailed`] if the service cannot list members. After a reconnect, or while
    /// the program is behind with reading events, only the net changes are reported: a member that
    /// joined and left in between causes no event.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use emnetchain::client::{Node, NodeEvent};
    ///
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut node = Node::builder("emnet://chain.example").watch_members(true).join().await?;
    /// while let Some(event) = node.next().await {
    ///     match event {
    ///         NodeEvent::Joined(member) => println!("{} is here as {}", member.name, member.id),
    ///         NodeEvent::Left(id) => println!("{id} has left"),
    ///         NodeEvent::Host(host) if Some(host.id) == node.id() => println!("I am the host"),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// [`NodeEvent::Joined`]: super::NodeEvent::Joined
    /// [`NodeEvent::Left`]: super::NodeEvent::Left
    /// [`NodeEvent::Host`]: super::NodeEvent::Host
    /// [`NodeEvent::WatchFailed`]: super::NodeEvent::WatchFailed
    pub fn watch_members(self, watches_members: bool) -> Self {
        Self { watches_members, ..self }
    }

    /// Subscribes to the room's state ([`State`](super::NodeEvent::State)) and to changes of member
    /// data ([`Updated`](super::NodeEvent::Updated)). It implies [`Self::watch_members`]. Off by
    /// default.
    pub fn watch_room(self, watches_room: bool) -> Self {
        Self { watches_room, ..self }
    }

    /// Adds the events [`Away`](super::NodeEvent::Away) and [`Back`](super::NodeEvent::Back) for
    /// members that have a [grace](Self::grace). It implies [`Self::watch_members`]. Off by
    /// default.
    pub fn watch_away(self, watches_away: bool) -> Self {
        Self { watches_away, ..self }
    }

    /// Adds the event [`Unreached`](super::NodeEvent::Unreached), which names the recipient of
    /// messages that have not arrived. Off by default.
    pub fn watch_delivery(mut self, is_watching: bool) -> Self {
        self.delivery.is_watching = is_watching;
        self
    }

    /// Adds the event [`Request`](super::NodeEvent::Request). Off by default, so that a call to
    /// this node fails at once instead of waiting for an answer.
    pub fn take_requests(mut self, takes_requests: bool) -> Self {
        self.delivery.takes_requests = takes_requests;
        self
    }

    /// Sets whether the node receives messages. On by default.
    ///
    /// With `false`, the node only sends and forwards, so the program need not read its events. A
    /// message that is addressed to this node is reported to its sender as lost.
    pub fn receive(mut self, is_receiving: bool) -> Self {
        self.delivery.is_receiving = is_receiving;
        self
    }

    /// Sets the size of the event queue. Once this many bytes are unread, the members that send to
    /// this node have to wait. An empty queue accepts a message of any size. The default is 32 MiB,
    /// which holds two messages of the maximum size. Unreliable messages do not count: the newest
    /// 1 MiB of them are kept in addition.
    pub fn event_queue_bytes(self, event_queue_bytes: usize) -> Self {
        Self { event_queue_bytes, ..self }
    }

    pub(super) fn has_token(&self) -> bool {
        !trim(&self.options.token).is_empty() || !self.access_token.0.is_empty()
    }

    /// Creates the core, and the channels between it and the application's handles.
    pub(super) fn assemble(
        self,
        service: &ServiceUrl,
        (identity, ports): (NodeIdentity, [u16; 2]),
        (sink, reader): (NodeSink, Arc<ReaderSignals>),
        suspends: SuspendSource,
    ) -> Result<(NodeDriver, NodeSender, CloseHandle), JoinFailed> {
        if self.grace > GRACE_MAX {
            return Err(UrlError::new(&format!("{:?}", self.grace), UrlErrorKind::LongGrace).into());
        }
        if self.access_token.0.len() > ACCESS_TOKEN_BYTES_MAX {
            return Err(JoinFailed::Trust(RoomError::TokenTooLarge.to_string()));
        }
        getrandom::u64().map_err(std::io::Error::from)?;
        let key = identity.keys.public.signing;
        let settings = self.settings(service, identity, ports);
        let core = Core::new(settings, clock::now(), Arc::new(system_random));
        let (queries, query_queue) = MemberQueries::channel();
        let (commands, command_queue) = mpsc::channel(COMMANDS_MAX);
        let (reliable, reliable_queue) = mpsc::unbounded_channel();
        let (unreliable, unreliable_queue) = mpsc::channel(UNRELIABLE_COMMANDS_MAX);
        let (changed, status) = watch::channel(Status::default());
        let (close, closed) = oneshot::channel();
        let (finished, links) = (watch::Sender::new(false), watch::Sender::new(Sides::default()));
        let shared = Arc::new(NodeShared {
            losses: Mutex::default(),
            finished: finished.subscribe(),
            has_crashed: Default::default(),
            links: links.subscribe(),
            departures: Default::default(),
            key,
            room: OnceLock::new(),
            may_send_token: OnceLock::new(),
            link_stats: Mutex::default(),
            rejected: Default::default(),
            next_call: Default::default(),
            reader,
            send_budget: Default::default(),
            recipient_losses: Mutex::default(),
        });
        let driver = NodeDriver {
            core,
            commands: CommandIntake::new(command_queue, reliable_queue, unreliable_queue),
            queries: query_queue,
            events: EventQueue::new(sink),
            status: changed,
            links,
            close: closed,
            finished,
            suspends,
            shared: Arc::clone(&shared),
            is_reader_full: false,
            trouble_warning: TroubleWarning::Healthy,
        };
        Ok((
            driver,
            NodeSender { shared, commands, reliable, unreliable, queries, status },
            Some(close),
        ))
    }

    pub(super) fn settings(
        self,
        url: &ServiceUrl,
        identity: NodeIdentity,
        ports: [u16; 2],
    ) -> NodeSettings {
        let join = JoinSettings {
            url: url.clone(),
            credentials: Credentials { access_token: self.access_token.0, ..identity.credentials },
            keys: identity.keys,
            seq: clock::unix_milliseconds(),
            ports,
            watches_members: self.watches_members || self.watches_room || self.watches_away,
            watches_away: self.watches_away,
            grace: self.grace,
            watches_room: self.watches_room,
            has_direct_links: self.has_direct_links,
        };
        NodeSettings {
            join,
            transport: self.transport,
            excluded: self.excluded.into(),
            delivery: self.delivery,
        }
    }
}

/// The caller must have checked that the system's generator works.
pub(super) fn system_random() -> u128 {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("getrandom has already succeeded once");
    u128::from_be_bytes(bytes)
}
