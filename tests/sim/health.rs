//! Checks liveness during faults (L3). An instance is *healthy* if it runs, is not paused and has a
//! working disk. Once a quorum of healthy instances has been connected for 6 s, the cluster must
//! have a leader and answer clients, whatever happens to the other instances. And once some voter
//! has been connected to all live instances for 15 s, every healthy instance must have answered.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::server::Protocol;
use tokio::time::Instant;

use crate::{
    client_stream::ClientEnd,
    faults::both,
    network::Route,
    now,
    world::{Event, World},
};

/// How long a quorum must be healthy before the check applies, and the longest that it may then
/// lack a leader or keep a client waiting. This allows for two elections, and for a follower to
/// find the new leader.
const WAIT_MAX: Duration = Duration::from_secs(6);

/// How long an instance may keep a client waiting while some voter is connected to all instances.
pub(crate) const ALL_SERVE_MAX: Duration = Duration::from_secs(15);

/// A quorum counts as serving if none of its probers has waited longer than this.
pub(crate) const PROMPT_ANSWER: Duration = Duration::from_secs(1);

/// The interval between two liveness checks.
const CHECK_EVERY_MS: u64 = 200;

/// The shortest and the longest interval between two requests of a prober.
const PAUSE_MS: (u64, u64) = (20, 250);

/// A client that measures one instance's latency by sending one request after another. It
/// reconnects only when its connection breaks.
#[derive(Debug, Default)]
struct Prober {
    /// When the prober began to wait for the current response.
    since: Option<Instant>,
    stream: Option<(u64, ClientEnd)>,
}

/// The time since which each instance and route has been healthy, and each instance's prober.
#[derive(Debug, Default)]
pub(crate) struct Health {
    instances: BTreeMap<InstanceId, Instant>,
    routes: BTreeMap<Route, Instant>,
    members_since: Option<(BTreeSet<InstanceId>, Instant)>,
    /// The members that run and are not paused, and since when.
    live_since: Option<(BTreeSet<InstanceId>, Instant)>,
    /// The last check at which Raft's rules allowed no voter to be elected.
    deadlocked: Cell<Option<Instant>>,
    probers: BTreeMap<InstanceId, Prober>,
    /// Overrides [`PAUSE_MS`] in a scenario in which the probers must write few log entries.
    pause_ms: Option<(u64, u64)>,
    /// The last check that found a leader.
    led: Option<Instant>,
    /// The last check that found a serving quorum (see [`PROMPT_ANSWER`]).
    answered: Option<Instant>,
}

/// Records in `known` since when the condition `holds` has been true for the key `what`.
fn since<T: Ord>(known: &mut BTreeMap<T, Instant>, what: T, holds: bool) {
    if holds {
        known.entry(what).or_insert_with(now);
    } else {
        known.remove(&what);
    }
}

impl Health {
    /// Makes the probers pause for about this long between requests.
    pub(crate) fn slow_down_probers(&mut self, pause: Duration) {
        let ms = u64::try_from(pause.as_millis()).expect("runs are short");
        self.pause_ms = Some((ms / 2, ms * 3 / 2));
    }

    /// Closes the probers' connections, and forgets their requests.
    pub(crate) fn dismiss_probers(&mut self) {
        let probers = std::mem::take(&mut self.probers).into_values();
        probers.filter_map(|it| it.stream).for_each(|(_, stream)| stream.close());
    }

    /// Returns how long an instance's prober has been waiting for its current answer.
    pub(crate) fn wait_at(&self, id: InstanceId) -> Duration {
        let since = self.probers.get(&id).and_then(|prober| prober.since);
        since.map_or_default(|since| now() - since)
    }

    /// Returns each subset of `healthy` that is a quorum, and whose instances all reach each other
    /// or all reach a leader among them.
    fn majorities(
        healthy: &[InstanceId],
        reach: impl Fn(Route) -> bool,
        leads: impl Fn(&InstanceId) -> bool,
        is_majority: impl Fn(&BTreeSet<u64>) -> bool,
    ) -> Vec<BTreeSet<InstanceId>> {
        let subsets = (1_u32..1 << healthy.len()).map(|bits| {
            let is_in = |(n, _): &(usize, &InstanceId)| bits & (1 << n) != 0;
            healthy.iter().enumerate().filter(is_in).map(|(_, id)| *id).collect::<BTreeSet<_>>()
        });
        let is_connected = |set: &BTreeSet<InstanceId>| {
            let reaches_all =
                |a: &InstanceId| set.iter().all(|b| a == b || (reach((*a, *b)) && reach((*b, *a))));
            set.iter().all(reaches_all) || set.iter().any(|id| leads(id) && reaches_all(id))
        };
        let counts = |set: &BTreeSet<InstanceId>| is_majority(&set.iter().map(|id| id.0).collect());
        subsets.filter(|set| counts(set) && is_connected(set)).collect()
    }
}

impl World {
    /// Records which instances and routes are healthy now, and whether the membership has changed.
    pub(crate) fn update_health(&mut self) {
        let ids = self.ids();
        for id in &ids {
            let instance = &self.instances[id];
            let is_up = instance.is_running() && !instance.is_paused();
            since(&mut self.health.instances, *id, is_up && instance.has_good_disk());
            for other in ids.iter().filter(|other| *other != id) {
                let route = (*id, *other);
                since(&mut self.health.routes, route, self.network.is_good(route));
            }
        }
        let members = self.oracle.members().all();
        let is_live = |id: &InstanceId| {
            self.instances.get(id).is_some_and(|it| it.is_running() && !it.is_paused())
        };
        let live: BTreeSet<_> = members.iter().copied().filter(is_live).collect();
        if self.health.live_since.as_ref().is_none_or(|(known, _)| *known != live) {
            self.health.live_since = Some((live, now()));
        }
        if self.health.members_since.as_ref().is_none_or(|(known, _)| *known != members) {
            self.health.members_since = Some((members, now()));
        }
    }

    /// Sends the next request of an instance's prober, unless the prober still awaits a response.
    pub(crate) fn probe(&mut self, id: InstanceId) {
        let (least, most) = self.health.pause_ms.unwrap_or(PAUSE_MS);
        self.schedule(least, most, Event::Probe(id));
        let mut prober = self.health.probers.remove(&id).unwrap_or_default();
        let had_asked = prober.since.is_some() && prober.stream.is_some();
        prober.since.get_or_insert_with(now);
        if prober.stream.is_none() {
            let source = IpAddr::from([10, 9, 9, 9]);
            prober.stream = self.open_connection(id, Protocol::Emnet, source);
        }
        if let Some((_, stream)) = prober.stream.as_ref().filter(|_| !had_asked) {
            self.events += 1;
            let name = self.events;
            stream.send(format!(r#"{{"msg":"ADD_PEER","IP_Peer":"prober {name}"}}"#));
        }
        self.health.probers.insert(id, prober);
    }

    fn prober(&mut self, number: u64) -> Option<&mut Prober> {
        let is_its = |prober: &&mut Prober| prober.stream.as_ref().is_some_and(|v| v.0 == number);
        self.health.probers.values_mut().find(is_its)
    }

    /// Handles bytes on a prober's connection. Returns false if the connection is not a prober's.
    pub(crate) fn receive_at_prober(&mut self, number: u64, bytes: &[u8]) -> bool {
        let Some(prober) = self.prober(number) else { return false };
        if bytes.ends_with(b"\n")
            && let Some(since) = prober.since.take()
        {
            self.oracle.note(format!("a prober has waited for {:?}", now() - since));
        }
        true
    }

    /// Handles the loss of a prober's connection; the prober retries on a new connection. Returns
    /// false if the connection is not a prober's.
    pub(crate) fn on_prober_connection_lost(&mut self, number: u64) -> bool {
        let Some(prober) = self.prober(number) else { return false };
        prober.stream.take().into_iter().for_each(|(_, stream)| stream.close());
        true
    }

    /// Checks the second half of L3: if a healthy voter, the *hub*, is connected to all live
    /// instances, and the healthy voters are a quorum, then every healthy instance serves.
    fn check_all_serve(&self) {
        let Health { instances, routes, members_since, live_since, deadlocked, .. } = &self.health;
        let (Some((_, members_since)), Some((live, live_since))) = (members_since, live_since)
        else {
            return;
        };
        let members = self.oracle.members();
        let voters: Vec<_> = members.voters().intersection(live).copied().collect();
        let is_quorum = |matches: &dyn Fn(&InstanceId) -> bool| {
            members
                .is_sure_majority(&voters.iter().filter(|id| matches(id)).map(|id| id.0).collect())
        };
        // A voter is elected only by voters that it reaches, and whose logs are not ahead of its
        // own.
        let last = |id: &InstanceId| self.instances[id].disk().last_durable();
        let can_win = |id: &InstanceId| {
            let is_good = |other| both((*id, other)).iter().all(|it| routes.contains_key(it));
            is_quorum(&|other| other == id || (is_good(*other) && last(other) <= last(id)))
        };
        if self.leader().is_none() && !voters.iter().any(can_win) {
            deadlocked.set(Some(now()));
        }
        let long_ago = |since: &Instant| now() - *since >= ALL_SERVE_MAX;
        let is_healthy = |id: &InstanceId| instances.get(id).is_some_and(long_ago);
        let is_hub = |hub: &&InstanceId| {
            let mut its = live.iter().filter(|id| id != hub).flat_map(|id| both((**hub, *id)));
            is_healthy(hub) && its.all(|route| routes.get(&route).is_some_and(long_ago))
        };
        let is_stable =
            [members_since, live_since].into_iter().chain(&deadlocked.get()).all(long_ago);
        let Some(hub) = voters.iter().find(is_hub).filter(|_| is_stable && is_quorum(&is_healthy))
        else {
            return;
        };
        self.oracle.count(|stats| stats.hub_checks += 1);
        let is_unserved =
            |id: &&InstanceId| is_healthy(id) && self.health.wait_at(**id) > ALL_SERVE_MAX;
        if let Some(id) = live.iter().find(is_unserved) {
            let says = self.instances[id].status_text();
            self.oracle
                .fail(format!("L3: all instances serve if {hub:?} reaches all: {id:?}: {says}"));
        }
    }

    /// Checks L3: if a quorum has been healthy for long enough, the cluster must be serving.
    pub(crate) fn check_liveness(&mut self) {
        self.schedule(CHECK_EVERY_MS, CHECK_EVERY_MS, Event::CheckLiveness);
        self.update_health();
        if self.injects_faults {
            self.check_all_serve();
        }
        let members = self.oracle.members();
        let is_majority = |of: &BTreeSet<u64>| members.is_sure_majority(of);
        let long_ago = |since: &Instant| now() - *since >= WAIT_MAX;
        let known = self.health.members_since.as_ref();
        if !self.injects_faults || !known.is_some_and(|(_, since)| long_ago(since)) {
            (self.health.led, self.health.answered) = (None, None);
            return;
        }
        let Health { instances, routes, .. } = &self.health;
        let voters = members.voters();
        let is_healthy = |id: &InstanceId| instances.get(id).is_some_and(&long_ago);
        let healthy: Vec<_> = voters.iter().copied().filter(is_healthy).collect();
        let reach = |route: Route| routes.get(&route).is_some_and(&long_ago);
        // Only a fully connected quorum is sure to be able to elect a leader.
        if Health::majorities(&healthy, reach, |_| false, is_majority).is_empty() {
            (self.health.led, self.health.answered) = (None, None);
            return;
        }
        if healthy.len() < voters.len() {
            self.oracle.count(|stats| stats.degraded_checks += 1);
        }
        // The serving quorum may leave out a healthy instance, so judge the connected quorum whose
        // probers have waited least. The followers of a leader need not reach each other, because
        // Raft sends nothing between them.
        let leads = |id: &InstanceId| {
            let cluster = self.instances[id].cluster();
            cluster.is_some_and(|cluster| cluster.status().role == "leader")
        };
        let up = |id: &InstanceId| self.instances[id].is_running();
        let up: Vec<_> = voters.iter().copied().filter(up).collect();
        let open = |route: Route| !self.network.is_cut(route);
        let majorities = Health::majorities(&up, open, leads, is_majority);
        let waits = |id: &InstanceId| self.health.wait_at(*id);
        let longest = |set: &BTreeSet<InstanceId>| set.iter().map(waits).max().unwrap_or_default();
        let wait = majorities.iter().map(longest).min().unwrap_or_default();
        if up.iter().any(leads) {
            self.health.led = Some(now());
        }
        // When the serving quorum breaks, the probers of the other instances may have been waiting
        // for a long time already. So count only the time since any quorum last served.
        if wait <= PROMPT_ANSWER {
            self.health.answered = Some(now());
        }
        let wait =
            wait.min(PROMPT_ANSWER + (now() - *self.health.answered.get_or_insert_with(now)));
        let leaderless = now() - *self.health.led.get_or_insert_with(now);
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).expect("runs are short");
        self.oracle.count(|stats| {
            stats.longest_wait_ms = stats.longest_wait_ms.max(ms(wait));
            stats.longest_leaderless_ms = stats.longest_leaderless_ms.max(ms(leaderless));
        });
        if leaderless > WAIT_MAX {
            self.oracle.fail(format!("L3: a majority that is well has a leader: {healthy:?}"));
        } else if wait > WAIT_MAX {
            let waits: Vec<_> = up.iter().map(|id| (id.0, self.health.wait_at(*id))).collect();
            self.oracle
                .fail(format!("L3: a majority that is well answers: {healthy:?}: {waits:?}"));
        }
    }
}
