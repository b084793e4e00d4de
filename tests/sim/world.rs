//! The simulator's event loop. The [`World`] owns the instances, the network, the clients and a
//! schedule of future events. Other modules add the methods that handle those events.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use emnetchain::ids::{Endpoint, InstanceId, Part};
use tokio::time::{Instant, sleep_until};

use crate::{
    chance::Chance,
    disk::Disk,
    faults::Fault,
    health::Health,
    instance::{Instance, Shared},
    links::Links,
    now,
    oracle::Oracle,
    outages::Inbox,
    people::{Ask, Connection, Person},
    planted::Planted,
    post::{Letter, Post},
};

/// An event that can be scheduled.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A connection of a client breaks.
    Break,
    /// The operator changes the members.
    ChangeMembers,
    /// A client dies.
    Die,
    /// A random fault hits an instance, a disk or the network.
    Fault,
    /// A client closes its sending side.
    HalfClose(u64),
    /// A fault ends.
    Heal(Fault),
    /// A client connects, and sends or retries a request.
    Knock(usize, Ask),
    /// A new client arrives.
    Join,
    /// L3 is checked: a healthy quorum must serve.
    Look,
    /// A client finds its connection gone.
    Lose(u64),
    /// A client notices that the partner of one of its sockets does not answer.
    Miss(usize, Part, Endpoint),
    /// This instance's prober sends its next request.
    Probe(InstanceId),
    /// Instances that were removed from the cluster may be stopped.
    Retire,
    /// A client checks its links, and whether it has waited too long for a repair.
    Review(usize),
    /// A new quorum is chosen to be spared from faults.
    Spare,
    /// A drained instance stops.
    Stop(InstanceId),
}

/// The whole simulation: the instances, and everything around them.
pub(crate) struct World {
    pub(crate) chance: Chance,
    pub(crate) oracle: Arc<Oracle>,
    pub(crate) instances: BTreeMap<InstanceId, Instance>,
    pub(crate) network: crate::network::Network,
    pub(crate) health: Health,
    /// The instances that bootstrap the cluster.
    pub(crate) founders: BTreeSet<InstanceId>,
    /// The instances that are currently spared from faults.
    pub(crate) spared: BTreeSet<InstanceId>,
    /// The settings for new instances.
    pub(crate) shared: Shared,
    pub(crate) people: Vec<Person>,
    /// Checks the messages that the protocol 2 clients send and receive.
    pub(crate) links: Links,
    /// Whether the two sides of a gap may use the same repair id. That pairs them regardless of any
    /// clients between them by then, so such a run does not require one path in the end.
    pub(crate) has_common_ids: bool,
    /// Whether random faults, deaths of clients and new clients still occur.
    pub(crate) is_wild: bool,
    post: Post,
    pub(crate) connections: BTreeMap<u64, Connection>,
    /// The connections that a scenario reads itself.
    pub(crate) inboxes: BTreeMap<u64, Inbox>,
    agenda: BTreeMap<(Instant, u64), Event>,
    /// A counter that gives unique numbers to events, connections and requests.
    pub(crate) events: u64,
}

impl World {
    /// Creates a world whose initial members have just started, with random faults and clients.
    pub(crate) fn new(chance: Chance, shared: Shared) -> Self {
        let mut world = Self::quiet(chance, shared);
        world.is_wild = true;
        for id in world.founders.clone() {
            world.start_instance(id);
        }
        let events = [Event::Fault, Event::Die, Event::Join, Event::Break, Event::ChangeMembers];
        for event in events.into_iter().chain([Event::Retire, Event::Look, Event::Spare]) {
            world.plan(2_000, 5_000, event);
        }
        world
    }

    /// Creates a world whose initial members have just started, with only their probers as clients.
    pub(crate) fn calm(chance: Chance, shared: Shared) -> Self {
        let mut world = Self::quiet(chance, shared);
        for id in world.founders.clone() {
            world.start_instance(id);
        }
        world
    }

    /// Creates a world without instances or scheduled events.
    pub(crate) fn quiet(mut chance: Chance, shared: Shared) -> Self {
        let has_common_ids = chance.percent(40);
        let founders: BTreeSet<_> = shared.members.keys().copied().collect();
        Self {
            chance,
            oracle: Arc::clone(&shared.oracle),
            instances: BTreeMap::new(),
            network: shared.network.clone(),
            health: Health::default(),
            founders,
            spared: BTreeSet::new(),
            people: Vec::new(),
            links: Links::default(),
            has_common_ids,
            is_wild: false,
            post: shared.post.clone(),
            shared,
            connections: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            agenda: BTreeMap::new(),
            events: 0,
        }
    }

    /// Creates and starts an instance and its prober.
    fn start_instance(&mut self, id: InstanceId) {
        self.create_instance(id);
        self.start(id);
        self.plan(500, 1_000, Event::Probe(id));
    }

    /// Creates an instance with an empty disk, without starting it.
    pub(crate) fn create_instance(&mut self, id: InstanceId) {
        let disk = Disk::new(self.chance.fork(), self.shared.planted);
        self.oracle.knows(id, &disk);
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
    pub(crate) fn told(&self) -> u64 {
        self.oracle.count(|_| {}).told
    }

    /// Cancels all scheduled events.
    pub(crate) fn forget_plans(&mut self) {
        self.agenda.clear();
    }

    /// Creates and starts an instance with an id that was never used.
    pub(crate) fn add_instance(&mut self) -> InstanceId {
        let last = self.instances.keys().last().expect("there are some");
        let id = InstanceId(last.0 + 1);
        self.start_instance(id);
        id
    }

    /// Schedules an event after a random delay of `least` to `most` milliseconds.
    pub(crate) fn plan(&mut self, least: u64, most: u64, event: Event) {
        let at = now() + Duration::from_millis(self.chance.between(least, most));
        self.plan_at(at, event);
    }

    fn plan_at(&mut self, at: Instant, event: Event) {
        self.events += 1;
        self.agenda.insert((at, self.events), event);
    }

    /// Handles notices and scheduled events until the time `end`, or until a check fails.
    pub(crate) async fn go_on_until(&mut self, end: Instant) {
        loop {
            while let Some(letter) = self.post.take() {
                match letter {
                    Letter::Ended(instance) => {
                        self.crash(instance);
                        self.feel();
                        if self.instances[&instance].last_words().is_none() {
                            self.plan(50, 3_000, Event::Heal(Fault::Down(instance)));
                        }
                    }
                    Letter::Failure => return,
                    Letter::Heard(number, bytes) => match self.inboxes.get_mut(&number) {
                        Some(inbox) => inbox.bytes.extend(bytes),
                        None => self.hear(number, &bytes),
                    },
                    Letter::Over(number) => match self.inboxes.get_mut(&number) {
                        Some(inbox) => inbox.is_closed = true,
                        None => self.lose(number),
                    },
                }
            }
            let next = self.agenda.first_key_value().map(|((at, _), _)| *at);
            let next = next.map_or(end, |at| at.min(end));
            if next <= now() {
                match self.agenda.pop_first() {
                    Some(((at, _), event)) if at <= end => self.happen(event),
                    other => {
                        self.agenda.extend(other);
                        return;
                    }
                }
                continue;
            }
            tokio::select! {
                biased;
                () = self.post.wait() => {}
                () = sleep_until(next) => if next == end { return },
            }
        }
    }

    fn happen(&mut self, event: Event) {
        let is_dull = matches!(
            event,
            Event::Knock(..) | Event::Look | Event::Probe(_) | Event::Retire | Event::Review(_)
        );
        if !is_dull {
            self.oracle.note(format!("{event:?}"));
        }
        let may_hurt = matches!(
            event,
            Event::ChangeMembers
                | Event::Fault
                | Event::Heal(_)
                | Event::Retire
                | Event::Spare
                | Event::Stop(_)
        );
        match event {
            Event::Break => self.break_one(),
            Event::ChangeMembers => self.change_members(),
            Event::Die => self.die(),
            Event::Fault => self.fault(),
            Event::HalfClose(number) => self.half_close(number),
            Event::Heal(fault) => self.heal(fault),
            Event::Join => self.join(),
            Event::Knock(person, ask) => self.knock(person, ask),
            Event::Look => self.look(),
            Event::Lose(number) => self.lose(number),
            Event::Miss(person, part, lost) => self.miss(person, part, lost),
            Event::Probe(id) => self.probe(id),
            Event::Retire => self.retire(),
            Event::Review(person) => self.review(person),
            Event::Spare => self.choose_spared(),
            Event::Stop(id) => self.crash_for_a_while(id),
        }
        if may_hurt {
            self.feel();
        }
    }
}
