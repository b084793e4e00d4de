//! The simulated network between the instances. Each direction between two instances, called a
//! *route*, has its own delay, and can be cut, impaired or firewalled. Connections can be reset,
//! and a connection to an instance that is down is refused.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::{
    cluster::rpc::transport::{Lane, Stream, Transport},
    storage::raft_types::Member,
};
use futures_util::future::BoxFuture;
use tokio::{sync::mpsc, time::sleep};

use crate::{
    TestRng,
    line::Line,
    now,
    pipe::{End, Impairment, Pipe},
    planted::Planted,
};

/// The timeout for opening a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// The interval at which a connection attempt is retried while its route is cut.
const TRY_EVERY: Duration = Duration::from_millis(100);

/// A route counts as healthy if its delay is at most this long.
const GOOD_MS: u64 = 30;

/// One direction between two instances: the sender, then the receiver.
pub(crate) type Route = (InstanceId, InstanceId);

/// How a firewall treats the connections that a route's sender opens. Connections that are opened
/// in the other direction work both ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Firewall {
    /// The firewall silently drops all packets of these connections.
    Drops,
    /// The firewall drops new connections, and lets established connections pass.
    DropsNew,
    /// The firewall resets established connections, and refuses new connections.
    Rejects,
}

/// An accepted connection.
pub(crate) struct Incoming {
    pub(crate) stream: Box<dyn Stream>,
    /// The instance id in the certificate of the process that opened the connection.
    pub(crate) peer: InstanceId,
    /// The host of the connecting process. It differs from `peer` only in `strangers.rs`.
    pub(crate) host: InstanceId,
}

/// The network; clones share it.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<State>>);

struct State {
    rng: TestRng,
    delays: BTreeMap<Route, (u64, u64)>,
    cut: BTreeSet<Route>,
    impairments: BTreeMap<Route, Impairment>,
    /// The line of each route that has limited bandwidth.
    lines: BTreeMap<Route, Arc<Line>>,
    firewalls: BTreeMap<Route, Firewall>,
    listeners: BTreeMap<InstanceId, mpsc::UnboundedSender<Incoming>>,
    /// The new addresses of the instances that have moved.
    addresses: BTreeMap<InstanceId, String>,
    planted: Planted,
    connections: Vec<(Route, Weak<Pipe>, Weak<Pipe>)>,
    /// How many connections each host has opened, apart from probes.
    dials: BTreeMap<InstanceId, u64>,
}

impl State {
    /// Draws a delay for a route, in whole milliseconds, which is the resolution of tokio's timers.
    fn delay(&mut self, route: Route) -> Duration {
        let (least, most) = self.delays.get(&route).copied().unwrap_or((1, 3));
        Duration::from_millis(self.rng.between(least, most))
    }

    /// Returns the pipes that carry bytes along a route, whichever side opened their connection.
    fn pipes(&mut self, route: Route) -> Vec<Arc<Pipe>> {
        self.connections
            .retain(|(_, there, back)| there.strong_count() > 0 || back.strong_count() > 0);
        let pipes = self.connections.iter().filter_map(|((from, to), there, back)| {
            if (*from, *to) == route {
                there.upgrade()
            } else if (*to, *from) == route {
                back.upgrade()
            } else {
                None
            }
        });
        pipes.collect()
    }

    /// Applies the current faults to the connections between two instances.
    fn update_pipes(&self, (a, b): Route) {
        let between = self.connections.iter().filter(|(it, ..)| [(a, b), (b, a)].contains(it));
        for ((from, to), there, back) in between {
            let firewall = self.firewalls.get(&(*from, *to)).copied();
            for (route, pipe) in [((*from, *to), there), ((*to, *from), back)] {
                let Some(pipe) = pipe.upgrade() else { continue };
                pipe.set_cut(self.cut.contains(&route) || firewall == Some(Firewall::Drops));
                pipe.set_line(self.lines.get(&route));
                pipe.set_packet_limit(
                    self.impairments.get(&route).and_then(|it| it.packet_bytes_max),
                );
                if firewall == Some(Firewall::Rejects) {
                    pipe.reset();
                }
            }
        }
    }
}

impl Network {
    /// Creates a network that draws its delays from `rng`.
    pub(crate) fn new(rng: TestRng, planted: Planted) -> Self {
        let (delays, cut, listeners) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        let (addresses, connections) = (BTreeMap::new(), vec![]);
        Self(Arc::new(Mutex::new(State {
            rng,
            delays,
            cut,
            impairments: BTreeMap::new(),
            lines: BTreeMap::new(),
            firewalls: BTreeMap::new(),
            listeners,
            addresses,
            planted,
            connections,
            dials: BTreeMap::new(),
        })))
    }

    /// Moves an instance to a new address. Connections to its earlier addresses are refused.
    pub(crate) fn move_to(&self, at: InstanceId, address: &str) {
        self.lock().addresses.insert(at, address.to_owned());
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Returns the transport by which the instance `id` connects from `host` to other instances.
    pub(crate) fn transport(&self, id: InstanceId, host: InstanceId) -> Arc<dyn Transport> {
        let first_addresses = Mutex::default();
        Arc::new(SimTransport { network: self.clone(), id, host, first_addresses })
    }

    /// Registers an instance's listener, which replaces its previous listener.
    pub(crate) fn listen(&self, at: InstanceId) -> mpsc::UnboundedReceiver<Incoming> {
        let (sender, incoming) = mpsc::unbounded_channel();
        self.lock().listeners.insert(at, sender);
        incoming
    }

    /// Resets all connections of a crashed instance, and removes its listener.
    pub(crate) fn disconnect(&self, at: InstanceId) {
        let mut state = self.lock();
        state.listeners.remove(&at);
        state.connections.retain(|((from, to), there, back)| {
            let its = *from == at || *to == at;
            let pipes = [there, back].into_iter().filter_map(Weak::upgrade);
            pipes.filter(|_| its).for_each(|pipe| pipe.reset());
            !its
        });
    }

    /// Breaks every connection between two instances.
    pub(crate) fn reset(&self, (a, b): Route) {
        let mut state = self.lock();
        let pipes = [state.pipes((a, b)), state.pipes((b, a))].concat();
        pipes.iter().for_each(|pipe| pipe.reset());
    }

    pub(crate) fn set_cut(&self, route: Route, cut: bool) {
        let mut state = self.lock();
        let changed = if cut { state.cut.insert(route) } else { state.cut.remove(&route) };
        if changed {
            state.update_pipes(route);
        }
    }

    /// Impairs a route, or heals it with `None`.
    pub(crate) fn set_impairment(&self, route: Route, impairment: Option<Impairment>) {
        let mut state = self.lock();
        state.impairments.remove(&route);
        state.impairments.extend(impairment.map(|it| (route, it)));
        state.lines.remove(&route);
        let rate = impairment.and_then(|it| it.bytes_per_second);
        let divisor = if state.planted == Planted::LinesUnderused { 3 } else { 1 };
        state.lines.extend(rate.map(|rate| (route, Line::new(rate / divisor))));
        state.update_pipes(route);
    }

    /// Returns how many bytes a route has carried since its bandwidth was limited.
    pub(crate) fn carried(&self, route: Route) -> u64 {
        self.lock().lines.get(&route).map_or_default(|line| line.carried())
    }

    /// Returns how many connections these instances have opened, apart from probes.
    pub(crate) fn dials_of(&self, instances: &BTreeSet<InstanceId>) -> u64 {
        self.lock().dials.iter().filter(|(id, _)| instances.contains(id)).map(|(_, it)| it).sum()
    }

    /// Puts a firewall on a route, or removes it with `None`.
    pub(crate) fn set_firewall(&self, route: Route, firewall: Option<Firewall>) {
        let mut state = self.lock();
        state.firewalls.remove(&route);
        state.firewalls.extend(firewall.map(|it| (route, it)));
        state.update_pipes(route);
    }

    pub(crate) fn is_cut(&self, route: Route) -> bool {
        self.lock().cut.contains(&route)
    }

    /// Whether a route is healthy: not cut, slow, impaired or firewalled.
    pub(crate) fn is_good(&self, route: Route) -> bool {
        let state = self.lock();
        let most = state.delays.get(&route).map_or_default(|(_, most)| *most);
        let is_partial =
            state.impairments.contains_key(&route) || state.firewalls.contains_key(&route);
        !state.cut.contains(&route) && !is_partial && most <= GOOD_MS
    }

    /// Sets the range of a route's delay, in milliseconds.
    pub(crate) fn set_delay(&self, route: Route, least: u64, most: u64) {
        let mut state = self.lock();
        state.delays.insert(route, (least, most));
        for pipe in state.pipes(route) {
            let delay = state.delay(route);
            pipe.set_delay(delay);
        }
    }

    async fn connect(
        self,
        peer: InstanceId,
        (from, to): Route,
        address: String,
        lane: Lane,
    ) -> io::Result<End> {
        let deadline = now() + CONNECT_MAX;
        loop {
            let pause = {
                let mut state = self.lock();
                let open = !state.cut.contains(&(from, to)) && !state.cut.contains(&(to, from));
                let open = match state.firewalls.get(&(from, to)) {
                    None => open,
                    Some(Firewall::Rejects) => return Err(io::ErrorKind::ConnectionRefused.into()),
                    Some(Firewall::Drops | Firewall::DropsNew) => false,
                };
                let round = state.delay((from, to)) + state.delay((to, from));
                if open { Ok(round) } else { Err(TRY_EVERY) }
            };
            match pause {
                Ok(round) => {
                    sleep(round).await;
                    break;
                }
                Err(pause) if now() + pause < deadline => sleep(pause).await,
                Err(_) => return Err(io::ErrorKind::TimedOut.into()),
            }
        }
        if self.lock().planted == Planted::StrangersDisplace && from != peer {
            self.reset((peer, to));
        }
        let mut state = self.lock();
        let (there, back) = (state.delay((from, to)), state.delay((to, from)));
        let (there, back) = (Pipe::new(there), Pipe::new(back));
        let (near, far) = (End::new(&back, &there), End::new(&there, &back));
        let is_there = state.addresses.get(&to).is_none_or(|known| *known == address);
        let listener = state.listeners.get(&to).filter(|_| is_there);
        let listener = listener.ok_or(io::ErrorKind::ConnectionRefused)?;
        let incoming = Incoming { stream: Box::new(far), peer, host: from };
        listener.send(incoming).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        state.connections.push(((from, to), Arc::downgrade(&there), Arc::downgrade(&back)));
        state.update_pipes((from, to));
        *state.dials.entry(from).or_default() += u64::from(lane != Lane::Probe);
        Ok(near)
    }
}

/// One instance's access to the network.
struct SimTransport {
    network: Network,
    id: InstanceId,
    host: InstanceId,
    /// The first address that was dialled for each member, for [`Planted::OldAddressKept`].
    first_addresses: Mutex<BTreeMap<InstanceId, String>>,
}

impl Transport for SimTransport {
    fn connect(
        &self,
        target: InstanceId,
        member: &Member,
        lane: Lane,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let mut address = member.raft_addr.clone();
        if self.network.lock().planted == Planted::OldAddressKept {
            let mut first = self.first_addresses.lock().unwrap();
            address.clone_from(first.entry(target).or_insert(address.clone()));
        }
        let connecting = self.network.clone().connect(self.id, (self.host, target), address, lane);
        Box::pin(async move { Ok(Box::new(connecting.await?) as Box<dyn Stream>) })
    }
}
