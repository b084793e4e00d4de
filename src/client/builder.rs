//! [`ChainBuilder`], which collects a node's options and assembles its parts. `io` and
//! `browser` start them.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::sync::{mpsc, oneshot, watch};

use super::{
    ChainSender, CloseMode, Congestion, IpNetwork, JoinFailed, Node, NodeOptions, NodeSender,
    ServiceUrl, Status, UrlError,
    core::{
        Core, DeliveryOptions, NodeSettings, link::quic::TransportOptions, service::JoinSettings,
    },
    driver::{
        NodeDriver, SuspendSource,
        commands::NodeShared,
        events::{EventQueue, EventSink, QUEUE_BYTES, ReaderSignals},
        intake::CommandIntake,
        members::MemberQueries,
        trouble::TroubleWarning,
    },
    options::{NodeIdentity, trim},
};
use crate::{
    base::{
        clock,
        ids::Sides,
        limits::{GRACE_MAX, RELIABLE_BYTES_MAX},
    },
    wire::v2::{Secret, client::Credentials},
};

/// Capacity of the channel from the application to the node's task. The task sends what it finds
/// there together, so this must hold a full batch of packets.
const COMMANDS_MAX: usize = 96;

/// Unreliable messages that may wait for the node's task. Further ones are dropped.
const UNRELIABLE_COMMANDS_MAX: usize = 2048;

/// Ends a node's task.
pub(super) type CloseHandle = Option<oneshot::Sender<(CloseMode, Duration)>>;

/// The options of a node that is about to join. Created by [`Node::builder`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `join` is awaited"]
pub struct ChainBuilder {
    pub(super) url: String,
    pub(super) room: Option<String>,
    pub(super) options: NodeOptions,
    transport: TransportOptions,
    excluded: Vec<IpNetwork>,
    requires_encryption: bool,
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
    /// Begins to join the chain at `url`; see [`ServiceUrl`] for its syntax. Set any options, and
    /// then call [`ChainBuilder::join`] or [`ChainBuilder::join_blocking`].
    pub fn builder(url: &str) -> ChainBuilder {
        ChainBuilder {
            url: url.to_owned(),
            room: None,
            options: NodeOptions::default(),
            transport: TransportOptions::default(),
            excluded: Vec::new(),
            requires_encryption: false,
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
                is_strict: false,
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

    /// Names the chain to join, in place of the URL. Use it for a name that comes from a user: the
    /// join fails unless it has 1 to 64 ASCII letters, digits, `-`, `.` and `_`, whereas in a URL
    /// an empty name selects the default chain, and a `?` begins the options. The join also fails
    /// if the URL names a chain too.
    pub fn room(self, room: impl Into<String>) -> Self {
        Self { room: Some(room.into()), ..self }
    }

    /// Sets [`NodeOptions::name`].
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.options.name = name.into();
        self
    }

    /// Sets [`NodeOptions::data`].
    pub fn data(mut self, data: impl Into<String>) -> Self {
        self.options.data = data.into();
        self
    }

    /// Sets [`NodeOptions::token`].
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.options.token = token.into();
        self
    }

    /// Sets the access token: a JWT from the application's back end, which admits one user to one
    /// chain. `emnet://` sends it in plaintext. See also [`NodeSender::set_access_token`].
    pub fn access_token(self, token: impl AsRef<str>) -> Self {
        Self { access_token: Secret(trim(token.as_ref()).to_owned()), ..self }
    }

    /// Sets [`NodeOptions::ca`].
    pub fn ca(mut self, path: impl Into<PathBuf>) -> Self {
        self.options.ca = Some(path.into());
        self
    }

    /// Sets [`NodeOptions::secret_file`].
    pub fn secret_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.options.secret_file = Some(path.into());
        self
    }

    /// Refuses links that would not be encrypted: those to older clients, and all links if the
    /// service is too old. Such a neighbour is reported as unreachable. Off by default.
    pub fn require_encryption(mut self, required: bool) -> Self {
        self.requires_encryption = required;
        self
    }

    /// Refuses every message whose sender is not verified, and every addressed one that a forwarder
    /// could read. The addressee of such a message gets [`Gap`](super::NodeEvent::Gap), and its
    /// sender [`Lost`](super::DeliveryError::Lost). It implies [`Self::require_encryption`]. Off by
    /// default, unless the chain's join policy demands it.
    pub fn strict(mut self, is_strict: bool) -> Self {
        self.delivery.is_strict = is_strict;
        self
    }

    /// With `false`, the node links only to its two neighbours, so no other member learns its
    /// address. Its messages then travel along the chain, still signed and sealed: it opens no
    /// relayed link to another member either. On by default.
    pub fn direct_links(self, has_direct_links: bool) -> Self {
        Self { has_direct_links, ..self }
    }

    /// Keeps this node's membership, seat and host role while it is silent for less than `grace`,
    /// as when a phone changes cell or a tab is frozen. Meanwhile the node is *away*: the chain
    /// closes around it, and no sender waits for it. Leaving, removal, replacement and a restart
    /// end the membership at once. Idle links between two nodes with a grace also use far less
    /// data.
    ///
    /// The price is that a crash is reported this much later, and a crashed host is replaced this
    /// much later. The default is zero. The join fails if `grace` exceeds [`GRACE_MAX`], which is
    /// 30 s. It needs server 0.5.0; an older service ignores it.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Keeps encrypted links out of a network: its addresses are neither offered to neighbours nor
    /// used. A program that carries IP packets over the chain must exclude its own network, or a
    /// link may run through itself. Call it once for each network.
    pub fn exclude_network(mut self, network: IpNetwork) -> Self {
        self.excluded.push(network);
        self
    }

    /// Chooses the congestion controller of encrypted links.
    pub fn congestion(mut self, congestion: Congestion) -> Self {
        self.transport.congestion = congestion;
        self
    }

    /// States the rate, in bits per second, up to which unreliable messages are sent even if
    /// congestion control would drop them. Use it for media or a VPN on a lossy line. Heavy loss
    /// still lowers the rate. The default is 0, with which up to 8 Mbit/s pass while a link has
    /// neither loss nor a queue. [`Chain::join`](super::Chain::join) sets no limit.
    pub fn unreliable_rate(mut self, bits_per_second: u64) -> Self {
        self.transport.unreliable_rate = bits_per_second;
        self
    }

    /// Subscribes to the chain's members and its host: [`NodeEvent::Joined`], [`NodeEvent::Left`]
    /// and [`NodeEvent::Host`], or [`NodeEvent::WatchFailed`]. After a reconnect, or while the
    /// reader is behind, only the net changes are reported. Off by default.
    ///
    /// [`NodeEvent::Joined`]: super::NodeEvent::Joined
    /// [`NodeEvent::Left`]: super::NodeEvent::Left
    /// [`NodeEvent::Host`]: super::NodeEvent::Host
    /// [`NodeEvent::WatchFailed`]: super::NodeEvent::WatchFailed
    pub fn watch_members(self, watches_members: bool) -> Self {
        Self { watches_members, ..self }
    }

    /// Like [`Self::watch_members`], and adds [`State`](super::NodeEvent::State) and
    /// [`Updated`](super::NodeEvent::Updated). Off by default.
    pub fn watch_room(self, watches_room: bool) -> Self {
        Self { watches_room, ..self }
    }

    /// Like [`Self::watch_members`], and adds [`Away`](super::NodeEvent::Away) and
    /// [`Back`](super::NodeEvent::Back) for members that have a [grace](Self::grace). Off by
    /// default.
    pub fn watch_away(self, watches_away: bool) -> Self {
        Self { watches_away, ..self }
    }

    /// Adds the event [`Unreached`](super::NodeEvent::Unreached), which names the addressee of
    /// messages that have not arrived. Off by default.
    pub fn watch_delivery(mut self, is_watching: bool) -> Self {
        self.delivery.is_watching = is_watching;
        self
    }

    /// With `false`, the node only sends and forwards: it gets no messages, and need not read its
    /// events. A message that is addressed to it is reported to its sender as lost.
    pub fn receive(mut self, is_receiving: bool) -> Self {
        self.delivery.is_receiving = is_receiving;
        self
    }

    /// Sets the unread bytes at which senders have to wait. One message always fits. The default is
    /// 32 MiB, which holds two of the largest.
    pub fn event_queue_bytes(self, event_queue_bytes: usize) -> Self {
        Self { event_queue_bytes, ..self }
    }

    /// Creates the core, and the channels between it and the application's handles.
    pub(super) fn assemble(
        self,
        service: &ServiceUrl,
        (identity, ports): (NodeIdentity, [u16; 2]),
        (sink, reader): (Box<dyn EventSink>, Arc<ReaderSignals>),
        suspends: SuspendSource,
    ) -> Result<(NodeDriver, NodeSender, CloseHandle), JoinFailed> {
        if self.grace > GRACE_MAX {
            return Err(UrlError::long_grace(self.grace).into());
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
            undelivered: Default::default(),
            losses: Mutex::default(),
            finished: finished.subscribe(),
            links: links.subscribe(),
            departures: Default::default(),
            key,
            link_stats: Mutex::default(),
            rejected: Default::default(),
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
        let hop_by_hop = ChainSender { commands, shared };
        Ok((driver, NodeSender { hop_by_hop, reliable, unreliable, queries, status }, Some(close)))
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
            requires_encryption: self.requires_encryption || self.delivery.is_strict,
            watches_members: self.watches_members || self.watches_room || self.watches_away,
            watches_away: self.watches_away,
            grace: self.grace,
            watches_room: self.watches_room,
            has_direct_links: self.has_direct_links,
            is_strict: self.delivery.is_strict,
        };
        NodeSettings {
            join,
            key: identity.key,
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
