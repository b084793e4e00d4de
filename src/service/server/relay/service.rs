//! [`RelayService`]: the relay's thread, its state and its grants.

use std::{
    io,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use tokio::{
    runtime::{Builder, Handle, Runtime},
    select,
    sync::watch,
    time::sleep,
};

use super::{
    addresses::{self, ListedAddresses},
    output::{LimitedPorts, RelayPorts},
};
use crate::{
    base::{
        clock,
        ids::{MemberId, MemberIdExt as _, Part},
        mutex, runtime,
    },
    net::{
        directory::{ClientAddrs, Route},
        listen::Datagrams,
    },
    registry::Serial,
    relay::{
        CredentialIssuer, DropReason, FiveTuple, GrantKind, RelayMode, RelayOptions, TurnServer,
        allocation_count, external_shared_grant, relayed_addresses, rest_credentials,
    },
    server::members::RegistryReader,
    telemetry::metrics::Metrics,
    wire::relay::{GrantRefusal, RelayGrant},
};

/// How often allocations expire and the host's addresses are listed again.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);

/// One end of a link whose ends get the same grant.
#[derive(Debug)]
pub(in crate::server) struct SharedEnd {
    /// A name for the link that is unique within the cluster.
    link: String,
    kind: GrantKind,
    is_second: bool,
    /// The clients at the first and at the second end.
    holders: [MemberId; 2],
}

impl SharedEnd {
    pub(in crate::server) fn of_neighbour(
        part: Part,
        link: u64,
        [own, other]: [Serial; 2],
    ) -> Self {
        let is_second = part == Part::Head;
        let holders =
            if is_second { [other, own] } else { [own, other] }.map(|it| MemberId::from_raw(it.0));
        Self { link: link.to_string(), kind: GrantKind::Neighbours, is_second, holders }
    }

    pub(in crate::server) fn of_member(own: MemberId, other: MemberId) -> Self {
        let holders = [own.min(other), own.max(other)];
        let link = format!("{} {}", holders[0], holders[1]);
        Self { link, kind: GrantKind::Members, is_second: own > other, holders }
    }
}

/// The relay of one instance.
#[derive(Debug)]
pub(in crate::server) struct RelayService {
    options: watch::Receiver<RelayOptions>,
    issuer: Arc<CredentialIssuer>,
    metrics: Metrics,
    own: ClientAddrs,
    interfaces: watch::Sender<Vec<IpAddr>>,
    state: Mutex<RelayState>,
    thread: RelayThread,
}

/// The state that the tasks on the relay's thread share.
#[derive(Debug)]
pub(in crate::server) struct RelayState {
    pub(in crate::server) turn: TurnServer,
    pub(super) ports: RelayPorts,
}

/// A runtime with one worker, which may be dropped within another runtime.
#[derive(Debug)]
struct RelayThread {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl RelayThread {
    fn start() -> io::Result<Self> {
        // A simulation is repeatable only on a single thread.
        if runtime::follows_seed() {
            return Ok(Self { handle: Handle::current(), runtime: None });
        }
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("relay").enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }
}

impl Drop for RelayThread {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl RelayService {
    /// Starts the relay's thread.
    ///
    /// # Errors
    /// If the system is out of threads, descriptors or random numbers.
    pub(in crate::server) fn start(
        options: watch::Receiver<RelayOptions>,
        own: ClientAddrs,
        metrics: &Metrics,
    ) -> io::Result<Self> {
        let secret = [runtime::random()?.to_be_bytes(), runtime::random()?.to_be_bytes()].concat();
        let now = clock::now();
        let issuer = Arc::new(CredentialIssuer::new(&secret, runtime::random()? as u64, now));
        let turn = TurnServer::new(Arc::clone(&issuer), options.borrow().clone(), metrics, now);
        Ok(Self {
            options,
            issuer,
            metrics: metrics.clone(),
            own,
            interfaces: watch::Sender::new(addresses::interfaces()),
            state: Mutex::new(RelayState { turn, ports: RelayPorts::default() }),
            thread: RelayThread::start()?,
        })
    }

    /// Returns the runtime for the tasks that [lock](Self::lock) the state.
    pub(in crate::server) fn runtime(&self) -> &Handle {
        &self.thread.handle
    }

    pub(in crate::server) fn lock(&self) -> MutexGuard<'_, RelayState> {
        mutex::lock(&self.state)
    }

    /// Returns whether the built-in relay is switched on.
    pub(in crate::server) fn is_on(&self) -> bool {
        self.options.borrow().mode == RelayMode::BuiltIn
    }

    /// Expires allocations, and follows the settings and the host's addresses. Never returns.
    pub(in crate::server) async fn maintain(&self, replica: Option<&dyn RegistryReader>) {
        let mut options = self.options.clone();
        loop {
            select! {
                Ok(()) = options.changed() => {
                    let options = options.borrow_and_update().clone();
                    self.lock().turn.configure(options);
                }
                () = sleep(MAINTENANCE_INTERVAL) => {}
            }
            self.lock().turn.expire(clock::now());
            replica.inspect(|replica| self.revoke_departed(*replica));
            self.interfaces.send_replace(addresses::interfaces());
        }
    }

    fn revoke_departed(&self, replica: &dyn RegistryReader) {
        let (holders, mut departed) = (self.lock().turn.holders(), Vec::new());
        // Check in batches: reading the registry blocks Raft from applying entries.
        for part in holders.chunks(1024) {
            replica.read_registry(&mut |registry, _| {
                departed.extend(
                    part.iter().filter(|it| registry.client(Serial(it.number())).is_none()),
                );
            });
        }
        self.lock().turn.revoke(&departed, clock::now());
    }

    /// Issues relay credentials for a link. With `link_end`, they belong to the grant that both
    /// ends share. Otherwise they belong to a new grant.
    pub(in crate::server) fn grant(
        &self,
        route: Route,
        link_end: Option<&SharedEnd>,
        asker: Option<MemberId>,
        is_draining: bool,
    ) -> Result<RelayGrant, GrantRefusal> {
        let options = self.options.borrow();
        let (configured, ttl) = (&options.addresses, options.credential_ttl);
        let kind = link_end.map_or(GrantKind::Neighbours, |end| end.kind);
        let number = |shared: &dyn Fn(&str) -> u64| {
            link_end.map_or_else(|| self.issuer.next_grant(), |end| shared(&end.link))
        };
        let (listed, grant, credentials) = match (options.mode, &options.secret) {
            (RelayMode::Off, _) | (RelayMode::External, None) => return Err(GrantRefusal::Off),
            // An external server outlives this instance, so a drain does not matter.
            (RelayMode::External, Some(secret)) => {
                let expiry = clock::unix_seconds() + ttl.as_secs();
                let listed = ListedAddresses::external(configured);
                let grant = number(&|link| external_shared_grant(link, [&listed.udp, &listed.tcp]));
                (listed, grant, rest_credentials(secret, expiry, grant, kind))
            }
            (RelayMode::BuiltIn, _) if is_draining => return Err(GrantRefusal::Draining),
            (RelayMode::BuiltIn, _)
                if allocation_count(&self.metrics) + 2 > kind.share_of(options.allocations_max) =>
            {
                return Err(GrantRefusal::Full);
            }
            (RelayMode::BuiltIn, _) => {
                let interfaces = self.interfaces.borrow();
                let listed = ListedAddresses::built_in(configured, &self.own, &interfaces, route);
                let grant = number(&|link| self.issuer.shared_grant(link));
                let holders = link_end.map(|end| end.holders).or(asker.map(|it| [it; 2]));
                (listed, grant, self.issuer.issue(grant, kind, holders, ttl, clock::now()))
            }
        };
        let ListedAddresses { udp, tcp, port } = listed;
        let ([first, second], addresses) = (credentials, relayed_addresses(grant));
        let (own, peer, [address, peer_address]) = match link_end.is_some_and(|end| end.is_second) {
            true => (second, first, [addresses[1], addresses[0]]),
            false => (first, second, addresses),
        };
        Ok(RelayGrant {
            udp,
            tcp,
            port,
            user: own.user,
            pass: own.pass,
            peeruser: peer.user,
            peerpass: peer.pass,
            ttl: ttl.as_secs(),
            id: link_end.map(|_| grant as u32),
            peeraddr: link_end.and(port).map(|_| peer_address),
            addr: link_end.and(port).map(|_| address),
            presign: link_end.and(port).is_some(),
            ..RelayGrant::default()
        })
    }
}

impl RelayState {
    /// Returns whether the built-in relay is switched on.
    pub(in crate::server) fn is_on(&self) -> bool {
        self.turn.is_on()
    }

    /// Adds a UDP socket, and returns its number for [`FiveTuple::socket`].
    pub(in crate::server) fn add_socket(&mut self, socket: Arc<Datagrams>) -> u64 {
        self.ports.add_socket(socket)
    }

    /// Handles one message, and returns whether it was accepted. Call [`Self::flush`] after a
    /// batch of them.
    pub(in crate::server) fn handle(
        &mut self,
        from: &FiveTuple,
        message: &[u8],
        now: Instant,
        may_answer: impl FnMut(IpAddr) -> bool,
    ) -> bool {
        let mut output = LimitedPorts { ports: &mut self.ports, may_answer };
        self.turn.handle(from, message, now, &mut output).is_ok()
    }

    /// Sends the datagrams that the handled messages have caused.
    pub(in crate::server) fn flush(&mut self) {
        for _ in 0..self.ports.flush() {
            self.turn.count_drop(DropReason::SendError);
        }
    }
}
