//! The simulator's event loop. The [`World`] owns the instances, the network, the clients and a
//! schedule of future events. Other modules add the methods that handle those events.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use emnetchain_common::base::ids::{Endpoint, InstanceId, Part};
use tokio::time::{Instant, sleep_until};

use crate::{
    TestRng,
    disk::Disk,
    faults::Fault,
    health::Health,
    instance::{Instance, Shared},
    links::Links,
    mailbox::{Mailbox, Notice},
    now,
    oracle::Oracle,
    outages::Inbox,
    planted::Planted,
    sim_client::{Connection, Request, SimClient},
};

#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A connection of a client breaks.
    Break,
    /// The operator changes the cluster's membership.
    ChangeMembers,
    KillClient,
    /// A random fault hits an instance, a disk or the network.
    Fault,
    /// A client closes its sending side.
    HalfClose(u64),
    Heal(Fault),
    /// A client connects, and sends or retries a request.
    SendRequest(usize, Request),
    /// A new client arrives.
    Join,
    /// L3 is checked: a healthy quorum must serve.
    CheckLiveness,
    /// A client notices that its connection is closed or broken.
    ConnectionLost(u64),
    /// A client notices that the partner of one of its sockets does not answer.
    PartnerLost(usize, Part, Endpoint),
    /// This instance's prober sends its next request.
    Probe(InstanceId),
    /// Instances that were removed from the cluster may be stopped.
    Retire,
    /// A client checks its links, and whether it has waited too long for a repair.
    CheckLinks(usize),
    /// A new quorum is chosen to be spared from faults.
    Spare,
    /// A drained instance stops.
    Stop(InstanceId),
    /// A back end writes large room states.
    WriteStates,
}

/// The whole simulation: the instances, and everything around them.
pub(crate) struct World {
    pub(crate) rng: TestRng,
    pub(crate) oracle: Arc<Oracle>,
    pub(crate) instances: BTreeMap<InstanceId, Instance>,
    pub(crate) network: crate::network::Network,
    pub(crate) health: Health,
    /// The instances that bootstrap the cluster.
    pub(crate) initial_members: BTreeSet<InstanceId>,
    /// The instances that are currently spared from faults.
    pub(crate) spared: BTreeSet<InstanceId>,
    /// The settings for new instances.
    pub(crate) shared: Shared,
    pub(crate) clients: Vec<SimClient>,
    /// Checks the messages that the protocol 2 clients send and receive.
    pub(crate) links: Links,
    /// Whether the two ends of a gap may use the same repair id. A common id pairs them even if
    /// other clients are between them, so such a run need not end with a single path.
    pub(crate) has_common_ids: bool,
    /// Whether random faults, deaths of clients and new clients still occur.
    pub(crate) injects_faults: bool,
    mailbox: Mailbox,
    pub(crate) connections: BTreeMap<u64, Connection>,
    /// The received bytes of the connections that a scenario reads itself, by connection number.
    pub(crate) inboxes: BTreeMap<u64, Inbox>,
    scheduled: BTreeMap<(Instant, u64), Event>,
    /// A counter that gives unique numbers to events, connections and requests.
    pub(crate) events: u64,
}

impl World {
    /// Creates a world whose initial members have just started, with random faults and clients.
    pub(crate) fn new(rng: TestRng, shared: Shared) -> Self {
        let mut world = Self::empty(rng, shared);
        world.injects_faults = true;
        for id in world.initial_members.clone() {
            world.start_instance(id);
        }
        let events =
            [Event::Fault, Event::KillClient, Event::Join, Event::Break, Event::ChangeMembers];
        for event in events.into_iter().chain([Event::Retire, Event::CheckLiveness, Event::Spare]) {
            world.schedule(2_000, 5_000, event);
        }
        world
    }

    /// Creates a world whose initial members have just started, with only their probers as clients.
    pub(crate) fn without_faults(rng: TestRng, shared: Shared) -> Self {
        let mut world = Self::empty(rng, shared);
        for id in world.initial_members.clone() {
            world.start_instance(id);
        }
        world
    }

    /// Creates a world without instances or scheduled events.
    pub(crate) fn empty(mut rng: TestRng, shared: Shared) -> Self {
        let has_common_ids = rng.percent(40);
        let initial_members: BTreeSet<_> = shared.members.keys().copied().collect();
        Self {
            rng,
            oracle: Arc::clone(&shared.oracle),
            instances: BTreeMap::new(),
            network: shared.network.clone(),
            health: Health::default(),
            initial_members,
            spared: BTreeSet::new(),
            clients: Vec::new(),
            links: Links::default(),
            has_common_ids,
            injects_faults: false,
            mailbox: shared.mailbox.clone(),
            shared,
            connections: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            scheduled: BTreeMap::new(),
            events: 0,
        }
    }

    /// Creates and starts an instance and its prober.
    fn start_instance(&mut self, id: InstanceId) {
        self.create_instance(id);
        self.start(id);
        self.schedule(500, 1_000, Event::Probe(id));
    }

    /// Creates an instance with an empty disk, without starting it.
    pub(crate) fn create_instance(&mut self, id: InstanceId) {
        let disk = Disk::new(self.rng.fork(), self.shared.planted);
        self.oracle.register_disk(id, &disk);
        self.instances.insert(id, Instance::new(id, disk, self.shared.clone()));
    }

    /// Starts an instance that is down.
    pub(crate) fn start(&mut self, id: InstanceId) {
        if self.shared.planted == Planted::FoundedWithoutAll {
            let is_up = |other: &InstanceId| *other == id || self.instances[other].is_running();
            let mut list = self.shared.members.clone();
            list.retain(|other, _| is_up(other));
            self.instances.get_mut(&id).expect("it is one of them").list = list;
        }
        self.instances.get_mut(&id).expect("it is one of them").start();
    }

    /// Returns how many effects, such as answers, the instances have passed to client sessions.
    pub(crate) fn answers_sent(&self) -> u64 {
        self.oracle.count(|_| {}).told
    }

    pub(crate) fn clear_schedule(&mut self) {
        self.scheduled.clear();
    }

    pub(crate) fn cancel(&mut self, matches: impl Fn(&Event) -> bool) {
        self.scheduled.retain(|_, event| !matches(event));
    }

    /// Creates and starts an instance with an id that was never used.
    pub(crate) fn add_instance(&mut self) -> InstanceId {
        let last = self.instances.keys().last().expect("there are some");
        let id = InstanceId(last.0 + 1);
        self.start_instance(id);
        id
    }

    /// Schedules an event after a random delay of `least` to `most` milliseconds.
    pub(crate) fn schedule(&mut self, least: u64, most: u64, event: Event) {
        let at = now() + Duration::from_millis(self.rng.between(least, most));
        self.schedule_at(at, event);
    }

    fn schedule_at(&mut self, at: Instant, event: Event) {
        self.events += 1;
        self.scheduled.insert((at, self.events), event);
    }

    /// Handles notices and scheduled events until the time `end`, or until a check fails.
    pub(crate) async fn run_until(&mut self, end: Instant) {
        loop {
            while let Some(notice) = self.mailbox.take() {
                match notice {
                    Notice::Ended(instance) => {
                        self.crash(instance);
                        self.update_health();
                        if self.instances[&instance].exit_message().is_none() {
                            self.schedule(50, 3_000, Event::Heal(Fault::Down(instance)));
                        }
                    }
                    Notice::Failure => return,
                    Notice::Received(number, bytes) => match self.inboxes.get_mut(&number) {
                        Some(inbox) => inbox.bytes.extend(bytes),
                        None => self.receive(number, &bytes),
                    },
                    Notice::Closed(number) => match self.inboxes.get_mut(&number) {
                        Some(inbox) => inbox.is_closed = true,
                        None => self.on_connection_lost(number),
                    },
                }
            }
            let next = self.scheduled.first_key_value().map(|((at, _), _)| *at);
            let next = next.map_or(end, |at| at.min(end));
            if next <= now() {
                match self.scheduled.pop_first() {
                    Some(((at, _), event)) if at <= end => self.handle(event),
                    other => {
                        self.scheduled.extend(other);
                        return;
                    }
                }
                continue;
            }
            tokio::select! {
                biased;
                () = self.mailbox.wait() => {}
                () = sleep_until(next) => if next == end { return },
            }
        }
    }

    fn handle(&mut self, event: Event) {
        let is_routine = matches!(
            event,
            Event::SendRequest(..)
                | Event::CheckLiveness
                | Event::Probe(_)
                | Event::Retire
                | Event::CheckLinks(_)
        );
        if !is_routine {
            self.oracle.note(format!("{event:?}"));
        }
        let affects_health = matches!(
            event,
            Event::ChangeMembers
                | Event::Fault
                | Event::Heal(_)
                | Event::Retire
                | Event::Spare
                | Event::Stop(_)
        );
        match event {
            Event::Break => self.break_connection(),
            Event::ChangeMembers => self.change_members(),
            Event::KillClient => self.kill_client(),
            Event::Fault => self.fault(),
            Event::HalfClose(number) => self.half_close(number),
            Event::Heal(fault) => self.heal(fault),
            Event::Join => self.add_client(),
            Event::SendRequest(client, request) => self.try_request(client, request),
            Event::CheckLiveness => self.check_liveness(),
            Event::ConnectionLost(number) => self.on_connection_lost(number),
            Event::PartnerLost(client, part, lost) => self.on_partner_lost(client, part, lost),
            Event::Probe(id) => self.probe(id),
            Event::Retire => self.retire(),
            Event::CheckLinks(client) => self.check_links(client),
            Event::Spare => self.choose_spared(),
            Event::Stop(id) => self.crash_for_a_while(id),
            Event::WriteStates => self.write_some_states(),
        }
        if affects_health {
            self.update_health();
        }
    }
}
