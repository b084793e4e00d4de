//! Injects faults into the instances, their disks and the network between them, and heals those
//! faults.

use std::collections::BTreeSet;

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::cluster::membership::change::Change;

use crate::{
    disk::DIRS,
    instance::Instance,
    network::Route,
    sim_disk::Pace,
    world::{Event, World},
};

/// A fault that lasts until it is healed.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// No bytes arrive on these routes.
    Cut(Vec<Route>),
    /// An instance is down.
    Down(InstanceId),
    /// These routes are impaired or firewalled.
    Partial(Vec<Route>),
    /// These instances are paused, as by SIGSTOP.
    Paused(Vec<InstanceId>),
    /// A disk is slow or hangs in this directory.
    SlowDisk(InstanceId, &'static str),
    SlowRoute(Route),
}

/// Returns the routes in both directions between two instances.
pub(crate) fn both((a, b): Route) -> [Route; 2] {
    [(a, b), (b, a)]
}

impl World {
    pub(crate) fn ids(&self) -> Vec<InstanceId> {
        self.instances.keys().copied().collect()
    }

    pub(crate) fn any_instance(&mut self) -> InstanceId {
        let ids = self.ids();
        self.rng.pick(&ids)
    }

    /// Picks a random instance that is not spared from faults.
    fn victim(&mut self) -> Option<InstanceId> {
        let ids: Vec<_> = self.ids().into_iter().filter(|id| !self.spared.contains(id)).collect();
        (!ids.is_empty()).then(|| self.rng.pick(&ids))
    }

    /// Whether a fault may hit this route. Routes between spared instances are exempt.
    pub(crate) fn is_unprotected(&self, (a, b): Route) -> bool {
        !(self.spared.contains(&a) && self.spared.contains(&b))
    }

    pub(crate) fn any_route(&mut self) -> Route {
        let mut ids = self.ids();
        self.rng.shuffle(&mut ids);
        (ids[0], ids[1])
    }

    /// Chooses a quorum that is spared from faults for the next 8 to 20 s; 30 % of the time, no
    /// instance is spared. The quorum must keep serving, whatever happens to the rest (L3).
    pub(crate) fn choose_spared(&mut self) {
        self.schedule(8_000, 20_000, Event::Spare);
        self.spared.clear();
        if !self.injects_faults || self.rng.percent(30) {
            return;
        }
        let members = self.oracle.members();
        let mut voters: Vec<_> = members.voters().into_iter().collect();
        self.rng.shuffle(&mut voters);
        if let (true, Some(leader)) = (self.rng.percent(60), self.leader()) {
            voters.sort_by_key(|id| *id == leader); // sort the leader last, to expose it to faults
        }
        let mut spared = BTreeSet::new();
        for voter in voters {
            if !members.is_sure_majority(&spared) {
                spared.insert(voter.0);
            }
        }
        self.spared = spared.into_iter().map(InstanceId).collect();
        self.oracle.note(format!("spared are {:?}", self.spared));
        for id in self.spared.clone() {
            self.heal(Fault::Down(id));
            self.heal(Fault::Paused(vec![id]));
            DIRS.iter().for_each(|dir| self.heal(Fault::SlowDisk(id, dir)));
            for other in self.spared.clone().into_iter().filter(|other| *other != id) {
                self.heal(Fault::Cut(vec![(id, other)]));
                self.heal(Fault::Partial(vec![(id, other)]));
                self.heal(Fault::SlowRoute((id, other)));
            }
        }
    }

    /// Injects a random fault, and schedules the next fault.
    pub(crate) fn fault(&mut self) {
        if !self.injects_faults {
            return;
        }
        self.schedule(100, 4_000, Event::Fault);
        if self.rng.percent(20) {
            let routes = self.inject_partial_failure();
            let most_ms = self.rng.pick(&[4_000, 15_000]);
            return self.schedule(500, most_ms, Event::Heal(Fault::Partial(routes)));
        }
        match self.rng.below(100) {
            0..25 => self.crash_some(),
            25..33 => {
                let route = self.any_route();
                let one_way = self.rng.percent(50);
                self.cut(if one_way { vec![route] } else { both(route).to_vec() }, 3_000);
            }
            33..43 => self.isolate(),
            43..56 => self.partition(),
            56..64 => {
                let route = self.any_route();
                if self.is_unprotected(route) {
                    self.network.reset(route);
                }
            }
            64..72 => self.slow_disk(),
            72..74 => self.fail_disk(),
            74..82 => {
                let route = self.any_route();
                let most = self.rng.pick(&[20, 100, 400]);
                if self.is_unprotected(route) {
                    self.network.set_delay(route, 1, most);
                    self.schedule(500, 5_000, Event::Heal(Fault::SlowRoute(route)));
                }
            }
            82..92 => self.pause_some(),
            _ => self.transfer(),
        }
    }

    /// Makes a random disk slow or hung, in one of its directories or in all of them.
    fn slow_disk(&mut self) {
        let Some(id) = self.victim() else { return };
        let pace = self.rng.pick(&[
            Pace::Slow(0, 40),
            Pace::Slow(50, 200),
            Pace::Slow(0, 900),
            Pace::Slow(1_000, 2_500),
            Pace::Hangs,
        ]);
        let dirs = if self.rng.percent(30) { DIRS.to_vec() } else { vec![self.rng.pick(&DIRS)] };
        for dir in dirs {
            self.instances[&id].disk().set_pace(dir, Some(pace));
            self.schedule(500, 5_000, Event::Heal(Fault::SlowDisk(id, dir)));
        }
        self.oracle.note(format!("the disk of {id:?}: {pace:?}"));
        self.oracle.count(|stats| stats.disk_faults += 1);
    }

    /// Injects one I/O error into a disk, after which its instance has to exit.
    fn fail_disk(&mut self) {
        let Some(id) = self.victim() else { return };
        if self.instances[&id].is_running() {
            self.instances[&id].disk().fail_soon();
            self.oracle.note(format!("the disk of {id:?} fails soon"));
            self.oracle.count(|stats| stats.disk_faults += 1);
        }
    }

    fn cut(&mut self, mut routes: Vec<Route>, most_ms: u64) {
        routes.retain(|route| self.is_unprotected(*route));
        self.oracle.note(format!("cut {routes:?}"));
        self.oracle.count(|stats| stats.partitions += u64::from(!routes.is_empty()));
        routes.iter().for_each(|route| self.network.set_cut(*route, true));
        self.schedule(200, most_ms, Event::Heal(Fault::Cut(routes)));
    }

    /// Cuts all routes to a random instance, all routes from it, or both.
    fn isolate(&mut self) {
        let alone = self.any_instance();
        let cuts_incoming = self.rng.percent(70);
        let cuts_outgoing = !cuts_incoming || self.rng.percent(70);
        let others: Vec<_> = self.ids().into_iter().filter(|id| *id != alone).collect();
        let to = others.iter().filter(|_| cuts_incoming).map(|other| (*other, alone));
        let from = others.iter().filter(|_| cuts_outgoing).map(|other| (alone, *other));
        self.cut(to.chain(from).collect(), 3_000);
    }

    /// Partitions the network in one of four shapes.
    fn partition(&mut self) {
        let mut ids = self.ids();
        self.rng.shuffle(&mut ids);
        let mut pairs: Vec<Route> = Vec::new();
        for (n, a) in ids.iter().enumerate() {
            pairs.extend(ids[n + 1..].iter().map(|b| (*a, *b)));
        }
        let half = ids.len() / 2;
        let is_left = |id: InstanceId| ids[..half].contains(&id);
        let leader = self.leader().unwrap_or(ids[0]);
        let friends: Vec<_> = ids.iter().copied().filter(|id| *id != leader).take(1).collect();
        let shape = self.rng.below(4);
        let routes: Vec<Route> = pairs
            .into_iter()
            .filter(|(a, b)| match shape {
                // Two groups.
                0 => is_left(*a) != is_left(*b),
                // Two groups, and one instance that reaches both.
                1 => is_left(*a) != is_left(*b) && *a != ids[0] && *b != ids[0],
                // The leader reaches only one follower, while the followers all reach each other.
                2 => {
                    let other = if *a == leader { b } else { a };
                    (*a == leader || *b == leader) && !friends.contains(other)
                }
                // Each pair is cut at random.
                _ => self.rng.percent(50),
            })
            .flat_map(both)
            .collect();
        let most_ms = self.rng.pick(&[3_000, 12_000]);
        self.cut(routes, most_ms);
    }

    /// Crashes one, two or all of the instances that are not spared. If only one instance is
    /// chosen, it may be drained first.
    fn crash_some(&mut self) {
        let mut ids = self.ids();
        self.rng.shuffle(&mut ids);
        let count = match self.rng.below(10) {
            0 => ids.len(),
            1..3 => 2,
            _ => 1,
        };
        ids.retain(|id| !self.spared.contains(id));
        if let (1, Some(id)) = (count, ids.first())
            && self.rng.percent(50)
        {
            return self.drain(*id);
        }
        ids.into_iter().take(count).for_each(|id| self.crash_for_a_while(id));
    }

    /// Stops an instance as an operator would: the instance first tells its clients to move.
    fn drain(&mut self, id: InstanceId) {
        self.oracle.note(format!("{id:?} takes no more clients"));
        self.instances[&id].drain();
        self.schedule(500, 3_000, Event::Stop(id));
    }

    pub(crate) fn crash_for_a_while(&mut self, id: InstanceId) {
        if self.crash(id) {
            self.schedule(50, 3_000, Event::Heal(Fault::Down(id)));
        }
    }

    /// Crashes an instance. Returns false if it was already down.
    pub(crate) fn crash(&mut self, id: InstanceId) -> bool {
        let instance = self.instances.get_mut(&id).expect("it is one of them");
        let is_up = instance.is_running();
        if is_up {
            instance.crash();
            if self.rng.percent(10) {
                instance.disk().roll_back_or_damage_image();
            }
            self.oracle.note(format!("{id:?} crashed"));
            self.oracle.count(|stats| stats.crashes += 1);
        }
        is_up
    }

    /// Pauses one instance, or all of them, as when their machine sleeps.
    fn pause_some(&mut self) {
        let all = self.rng.percent(40);
        let paused = if all { self.ids() } else { self.victim().into_iter().collect() };
        if paused.is_empty() || all && !self.spared.is_empty() {
            return;
        }
        paused.iter().for_each(|id| self.instances[id].set_paused(true));
        self.oracle.count(|stats| stats.pauses += 1);
        self.oracle.note(format!("paused {paused:?}"));
        let most = self.rng.pick(&[700, 4_000, 10_000]);
        self.schedule(100, most, Event::Heal(Fault::Paused(paused)));
    }

    /// Returns a running instance that considers itself the leader.
    pub(crate) fn leader(&self) -> Option<InstanceId> {
        let leads = |instance: &Instance| {
            instance.cluster().is_some_and(|cluster| cluster.status().role == "leader")
        };
        self.instances.iter().find(|(_, instance)| leads(instance)).map(|(id, _)| *id)
    }

    /// Starts the stopped instances, unless they were removed or have exited permanently.
    pub(crate) fn restart_all(&mut self) {
        self.ids().into_iter().for_each(|id| self.heal(Fault::Down(id)));
    }

    fn transfer(&mut self) {
        let (to, _) = self.any_route();
        self.request_change(Change::TransferLeader(Some(to)));
    }

    pub(crate) fn heal(&mut self, fault: Fault) {
        match fault {
            Fault::Cut(routes) => {
                routes.iter().for_each(|route| self.network.set_cut(*route, false))
            }
            Fault::Down(id) => {
                let instance = &self.instances[&id];
                let is_over = instance.is_retired() || instance.exit_message().is_some();
                if !instance.is_running() && !is_over {
                    self.start(id);
                }
            }
            Fault::Partial(routes) => {
                for route in routes {
                    self.network.set_impairment(route, None);
                    self.network.set_firewall(route, None);
                }
            }
            Fault::Paused(ids) => {
                let paused = ids.iter().map(|id| &self.instances[id]);
                paused.filter(|one| one.is_paused()).for_each(|one| one.set_paused(false));
            }
            Fault::SlowDisk(id, dir) => self.instances[&id].disk().set_pace(dir, None),
            Fault::SlowRoute(route) => self.network.set_delay(route, 1, 3),
        }
    }

    /// Ends all current faults, and disables the injection of new faults.
    pub(crate) fn heal_all(&mut self) {
        self.injects_faults = false;
        self.heal_current();
    }

    /// Ends all current faults. New faults may still be injected.
    pub(crate) fn heal_current(&mut self) {
        self.spared.clear();
        let ids = self.ids();
        self.heal(Fault::Paused(ids.clone()));
        self.restart_all();
        for id in &ids {
            DIRS.iter().for_each(|dir| self.heal(Fault::SlowDisk(*id, dir)));
        }
        self.heal_routes();
    }

    /// Ends all faults of the routes between instances.
    pub(crate) fn heal_routes(&mut self) {
        let ids = self.ids();
        for id in &ids {
            for other in ids.iter().filter(|other| *other != id) {
                self.heal(Fault::Cut(vec![(*id, *other)]));
                self.heal(Fault::Partial(vec![(*id, *other)]));
                self.heal(Fault::SlowRoute((*id, *other)));
            }
        }
    }
}
