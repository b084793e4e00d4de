//! [`ChainBuilder`], which collects a node's options and starts it, and the constructors of the
//! handles that use it.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::{Semaphore, mpsc, oneshot, watch},
    time::timeout,
};

use super::{
    BlockingNode, Chain, ChainSender, CloseMode, Congestion, IpNetwork, JoinFailed, Node,
    NodeOptions, NodeSender, Scheme, ServiceUrl, Status,
    chain::ChainReader,
    core::{
        Core, DeliveryOptions, NodeSettings, link::quic::TransportOptions, service::JoinSettings,
    },
    io::{
        commands::NodeShared,
        events::{EventQueue, EventSink, NodeEventReceiver, QUEUE_BYTES, ReaderSignals},
        intake::CommandIntake,
        members::MemberQueries,
        proxy::HttpProxy,
        resolver::{Resolver, is_unknown_name},
        task::NodeTask,
        tls::TlsClient,
        udp::LinkSocket,
    },
    node::SEND_BUDGET_BYTES,
    options::{NodeIdentity, trim},
};
use crate::base::{
    clock,
    ids::Sides,
    limits::{LINK_MESSAGE_BYTES_MAX, RELIABLE_BYTES_MAX},
};
use crate::{
    platform::suspend::SuspendWatch,
    wire::v2::{Secret, client::Credentials},
};

/// How long `join` waits for DNS to reject a mistyped name. A slower lookup continues in the node's
/// task.
const NAME_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Capacity of the channel from the application to the node's task. The task sends what it finds
/// there together, so this must hold a full batch of packets.
const COMMANDS_MAX: usize = 96;

/// Unreliable messages that may wait for the node's task. Further ones are dropped.
const UNRELIABLE_COMMANDS_MAX: usize = 2048;

/// Ends a node's task.
type CloseHandle = Option<oneshot::Sender<(CloseMode, Duration)>>;

/// The options of a node that is about to join. Created by [`Node::builder`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `join` is awaited"]
pub struct ChainBuilder {
    url: String,
    options: NodeOptions,
    transport: TransportOptions,
    excluded: Vec<IpNetwork>,
    requires_encryption: bool,
    watches_members: bool,
    watches_room: bool,
    access_token: Secret,
    has_direct_links: bool,
    delivery: DeliveryOptions,
    event_queue_bytes: usize,
}

impl Node {
    /// Begins to join the chain at `url`; see [`ServiceUrl`] for its syntax. Set any options, and
    /// then call [`ChainBuilder::join`] or [`ChainBuilder::join_blocking`].
    pub fn builder(url: &str) -> ChainBuilder {
        ChainBuilder {
            url: url.to_owned(),
            options: NodeOptions::default(),
            transport: TransportOptions::default(),
            excluded: Vec::new(),
            requires_encryption: false,
            watches_members: false,
            watches_room: false,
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

impl Chain {
    /// Joins a chain as its newest node. See [`ServiceUrl`] for the URL syntax.
    ///
    /// Returns as soon as the sockets are open. [`Event::Up`](super::Event::Up) then reports each
    /// neighbour.
    ///
    /// # Errors
    /// If the URL is invalid, its host does not exist, no sockets can be opened or, for
    /// `emnets://`, the system has no certificate authorities.
    ///
    /// # Panics
    /// Outside a tokio runtime with time and IO enabled.
    pub async fn join(url: &str) -> Result<Self, JoinFailed> {
        Self::join_with(url, &NodeOptions::default()).await
    }

    /// Like [`Self::join`], with options such as a name, a token or a persistent identity.
    ///
    /// # Errors
    /// As [`Self::join`], or if the options are invalid.
    ///
    /// # Panics
    /// Outside a tokio runtime with time and IO enabled.
    pub async fn join_with(url: &str, options: &NodeOptions) -> Result<Self, JoinFailed> {
        // Unreliable messages were never congestion controlled for these programs.
        Node::builder(url).options(options.clone()).unreliable_rate(u64::MAX).start_chain().await
    }

    /// The earlier name of [`Node::builder`].
    pub fn builder(url: &str) -> ChainBuilder {
        Node::builder(url)
    }
}

impl ChainBuilder {
    /// Sets the name, data, token, certificate authority and secret file at once.
    pub fn options(self, options: NodeOptions) -> Self {
        Self { options, ..self }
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
    /// address. Its messages then travel along the chain, still signed and sealed. On by default.
    pub fn direct_links(self, has_direct_links: bool) -> Self {
        Self { has_direct_links, ..self }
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
    /// neither loss nor a queue. [`Chain::join`] sets no limit.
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

    /// Joins the chain as its newest node. Returns as soon as the sockets are open.
    ///
    /// # Errors
    /// If the URL or the options are invalid, the URL's host does not exist, no sockets can be
    /// opened or, for `emnets://`, there is no certificate authority.
    ///
    /// # Panics
    /// Outside a tokio runtime with time and IO enabled.
    pub async fn join(self) -> Result<Node, JoinFailed> {
        let reader = Arc::<ReaderSignals>::default();
        let (sink, events) =
            NodeEventReceiver::channel(self.event_queue_bytes, Arc::clone(&reader));
        let (sender, close) = self.start(sink, reader).await?;
        Ok(Node { sender, events, close })
    }

    /// Like [`Self::join`], for a program without an async runtime.
    ///
    /// # Errors
    /// As [`Self::join`], or if no thread can be started.
    ///
    /// # Panics
    /// Inside an async runtime.
    pub fn join_blocking(self) -> Result<BlockingNode, JoinFailed> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let node = runtime.block_on(self.join())?;
        Ok(BlockingNode::spawn(node, runtime)?)
    }

    async fn start_chain(mut self) -> Result<Chain, JoinFailed> {
        self.delivery.message_bytes_max = LINK_MESSAGE_BYTES_MAX;
        let (sink, reader) = ChainReader::channel();
        let (sender, close) = self.start(sink, Arc::default()).await?;
        Ok(Chain::new(sender.hop_by_hop, reader, sender.status, close))
    }

    /// Spawns the node's task.
    async fn start(
        self,
        sink: Box<dyn EventSink>,
        reader: Arc<ReaderSignals>,
    ) -> Result<(NodeSender, CloseHandle), JoinFailed> {
        let service: Arc<ServiceUrl> = Arc::new(self.url.parse()?);
        let identity = self.options.identity(&service.name)?;
        let tls = self.tls(service.scheme)?;
        let resolver = Resolver::default();
        let proxy = HttpProxy::from_env(&service, &resolver);
        // A proxy may know a name that DNS does not.
        if proxy.is_none() {
            check_name(&resolver, &service).await?;
        }
        let (tail, head) = (LinkSocket::bind()?, LinkSocket::bind()?);
        let ports = [tail.port(), head.port()];

        getrandom::u64().map_err(std::io::Error::from)?;
        let key = identity.keys.public.signing;
        let settings = self.settings(&service, identity, ports);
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
            paths: Mutex::default(),
            rejected: Default::default(),
            reader,
            send_budget: Arc::new(Semaphore::new(SEND_BUDGET_BYTES)),
        });
        let task = NodeTask {
            core,
            service,
            tls,
            proxy,
            tail,
            head,
            commands: CommandIntake::new(command_queue, reliable_queue, unreliable_queue),
            queries: query_queue,
            events: EventQueue::new(sink),
            status: changed,
            links,
            resolver,
            close: closed,
            finished,
            suspends: SuspendWatch::new(),
            shared: Arc::clone(&shared),
        };
        tokio::spawn(task.run());
        let hop_by_hop = ChainSender { commands, shared };
        Ok((NodeSender { hop_by_hop, reliable, unreliable, queries, status }, Some(close)))
    }

    fn settings(self, url: &ServiceUrl, identity: NodeIdentity, ports: [u16; 2]) -> NodeSettings {
        let join = JoinSettings {
            url: url.clone(),
            credentials: Credentials { access_token: self.access_token.0, ..identity.credentials },
            keys: identity.keys,
            seq: clock::unix_milliseconds(),
            ports,
            requires_encryption: self.requires_encryption || self.delivery.is_strict,
            watches_members: self.watches_members || self.watches_room,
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

    fn tls(&self, scheme: Scheme) -> Result<Option<TlsClient>, JoinFailed> {
        match (scheme, &self.options.ca) {
            (Scheme::Secure, ca) => Ok(Some(TlsClient::new(ca.as_deref())?)),
            (Scheme::Legacy | Scheme::Plain, None) => Ok(None),
            (Scheme::Legacy | Scheme::Plain, Some(_)) => {
                let text =
                    "`ca` is for a URL that begins with emnets://; this one does not use TLS";
                Err(JoinFailed::Trust(text.to_owned()))
            }
        }
    }
}

async fn check_name(resolver: &Resolver, service: &ServiceUrl) -> Result<(), JoinFailed> {
    match timeout(NAME_CHECK_TIMEOUT, resolver.resolve(&service.chain)).await {
        Ok(Err(source)) if is_unknown_name(&source) => {
            Err(JoinFailed::Name { host: service.chain.host.clone(), source })
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The caller must have checked that the system's generator works.
fn system_random() -> u128 {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("getrandom has already succeeded once");
    u128::from_be_bytes(bytes)
}
