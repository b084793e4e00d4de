//! Checks liveness during faults (L3). An instance is *healthy* if it runs, is not paused and has a
//! working disk. Once a quorum of healthy instances has been connected for 6 s, the cluster must
//! have a leader and answer clients, whatever happens to the other instances.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use emnetchain::{ids::InstanceId, server::Protocol};
use tokio::time::Instant;

use crate::{
    network::Way,
    now,
    visit::Visit,
    world::{Event, World},
};

/// How long a quorum must have been healthy before it is checked, and how long it may then lack a
/// leader or keep a client waiting. This allows for two elections, and for a follower to find the
/// new leader.
const WAIT_MAX: Duration = Duration::from_secs(6);

/// A quorum counts as serving if none of its probers has waited longer than this.
const SOON: Duration = Duration::from_secs(1);

/// The interval between two liveness checks.
const LOOK_EVERY_MS: u64 = 200;

/// The range of the interval at which an idle prober sends its next request.
const PAUSE_MS: (u64, u64) = (20, 250);

/// A client that measures one instance's latency by sending request after request. It keeps its
/// connection for as long as that lasts.
#[derive(Debug, Default)]
struct Prober {
    /// When it began to wait for the current answer.
    since: Option<Instant>,
    visit: Option<(u64, Visit)>,
}

/// Since when each instance and route has been healthy, and the probers that measure the service.
#[derive(Debug, Default)]
pub(crate) struct Health {
    instances: BTreeMap<InstanceId, Instant>,
    ways: BTreeMap<Way, Instant>,
    members_since: Option<(BTreeSet<InstanceId>, Instant)>,
    probers: BTreeMap<InstanceId, Prober>,
    /// The last check that found a leader.
    led: Option<Instant>,
    /// The last check that found a serving quorum (see [`PROMPT_ANSWER`]).
    answered: Option<Instant>,
}

/// Keeps in `known` the time since which a condition has held for `what` without a break.
fn since<T: Ord>(known: &mut BTreeMap<T, Instant>, what: T, holds: bool) {
    if holds {
        known.entry(what).or_insert_with(now);
    } else {
        known.remove(&what);
    }
}

impl Health {
    /// Returns each subset of `healthy` that is a quorum, and whose instances all reach each other.
    fn majorities(
        well: &[InstanceId],
        reach: impl Fn(Way) -> bool,
        is_majority: impl Fn(&BTreeSet<u64>) -> bool,
    ) -> Vec<BTreeSet<InstanceId>> {
        let subsets = (1_u32..1 << well.len()).map(|bits| {
            let is_in = |(n, _): &(usize, &InstanceId)| bits & (1 << n) != 0;
            well.iter().enumerate().filter(is_in).map(|(_, id)| *id).collect::<BTreeSet<_>>()
        });
        let reaches_all = |set: &BTreeSet<InstanceId>| {
            set.iter().all(|a| set.iter().all(|b| a == b || reach((*a, *b))))
        };
        let counts = |set: &BTreeSet<InstanceId>| is_majority(&set.iter().map(|id| id.0).collect());
        subsets.filter(|set| counts(set) && reaches_all(set)).collect()
    }
}

impl World {
    /// Records which instances and routes are healthy now, and whether the membership has changed.
    pub(crate) fn feel(&mut self) {
        let ids = self.ids();
        for id in &ids {
            let instance = &self.instances[id];
            let is_up = instance.is_running() && !instance.is_paused();
            since(&mut self.health.instances, *id, is_up && instance.has_good_disk());
            for other in ids.iter().filter(|other| *other != id) {
                let way = (*id, *other);
                since(&mut self.health.ways, way, self.network.is_good(way));
            }
        }
        let members = self.oracle.members().all();
        if self.health.members_since.as_ref().is_none_or(|(known, _)| *known != members) {
            self.health.members_since = Some((members, now()));
        }
    }

    /// Sends the next request of an instance's prober, unless that is still waiting for an answer.
    pub(crate) fn probe(&mut self, id: InstanceId) {
        self.plan(PAUSE_MS.0, PAUSE_MS.1, Event::Probe(id));
        let mut prober = self.health.probers.remove(&id).unwrap_or_default();
        let had_asked = prober.since.is_some() && prober.visit.is_some();
        prober.since.get_or_insert_with(now);
        if prober.visit.is_none() {
            let source = IpAddr::from([10, 9, 9, 9]);
            prober.visit = self.visit(id, Protocol::Emnet, source);
        }
        if let Some((_, visit)) = prober.visit.as_ref().filter(|_| !had_asked) {
            self.events += 1;
            let name = self.events;
            visit.say(format!(r#"{{"msg":"ADD_PEER","IP_Peer":"prober {name}"}}"#));
        }
        self.health.probers.insert(id, prober);
    }

    fn prober(&mut self, number: u64) -> Option<&mut Prober> {
        let is_its = |prober: &&mut Prober| prober.visit.as_ref().is_some_and(|v| v.0 == number);
        self.health.probers.values_mut().find(is_its)
    }

    /// Handles bytes on a prober's connection. Returns false if the connection is not a prober's.
    pub(crate) fn heard_by_prober(&mut self, number: u64, bytes: &[u8]) -> bool {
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
    pub(crate) fn lost_by_prober(&mut self, number: u64) -> bool {
        let Some(prober) = self.prober(number) else { return false };
        prober.visit.take().into_iter().for_each(|(_, visit)| visit.close());
        true
    }

    /// Checks L3: if a quorum has been healthy for long enough, the cluster must be serving.
    pub(crate) fn look(&mut self) {
        self.plan(LOOK_EVERY_MS, LOOK_EVERY_MS, Event::Look);
        self.feel();
        let members = self.oracle.members();
        let is_majority = |of: &BTreeSet<u64>| members.is_sure_majority(of);
        let long_ago = |since: &Instant| now() - *since >= WAIT_MAX;
        let known = self.health.members_since.as_ref();
        if !self.is_wild || !known.is_some_and(|(_, since)| long_ago(since)) {
            (self.health.led, self.health.answered) = (None, None);
            return;
        }
        let Health { instances, ways, .. } = &self.health;
        let voters = members.voters();
        let is_well = |id: &InstanceId| instances.get(id).is_some_and(&long_ago);
        let well: Vec<_> = voters.iter().copied().filter(is_well).collect();
        let reach = |way: Way| ways.get(&way).is_some_and(&long_ago);
        if Health::majorities(&well, reach, is_majority).is_empty() {
            (self.health.led, self.health.answered) = (None, None);
            return;
        }
        if well.len() < voters.len() {
            self.oracle.count(|figures| figures.healthy_looks += 1);
        }
        // Any connected quorum may be the quorum that serves, even if it leaves out a healthy
        // instance. So take the quorum whose probers have waited least.
        let up = |id: &InstanceId| self.instances[id].is_running();
        let up: Vec<_> = voters.iter().copied().filter(up).collect();
        let open = |way: Way| !self.network.is_cut(way);
        let majorities = Health::majorities(&up, open, is_majority);
        let waits = |id: &InstanceId| {
            let since = self.health.probers.get(id).and_then(|prober| prober.since);
            since.map_or(Duration::ZERO, |since| now() - since)
        };
        let longest = |set: &BTreeSet<InstanceId>| set.iter().map(waits).max().unwrap_or_default();
        let wait = majorities.iter().map(longest).min().unwrap_or_default();
        let leads = |id: &InstanceId| {
            let cluster = self.instances[id].cluster();
            cluster.is_some_and(|cluster| cluster.status().role == "leader")
        };
        if up.iter().any(leads) {
            self.health.led = Some(now());
        }
        // When the serving quorum breaks, the probers of the other instances may have been waiting
        // for a long time already. So count only the time since any quorum last served.
        if wait <= SOON {
            self.health.answered = Some(now());
        }
        let wait = wait.min(SOON + (now() - *self.health.answered.get_or_insert_with(now)));
        let leaderless = now() - *self.health.led.get_or_insert_with(now);
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).expect("runs are short");
        self.oracle.count(|figures| {
            figures.longest_wait_ms = figures.longest_wait_ms.max(ms(wait));
            figures.longest_leaderless_ms = figures.longest_leaderless_ms.max(ms(leaderless));
        });
        if leaderless > WAIT_MAX {
            self.oracle.fail(format!("L3: a majority that is well has a leader: {well:?}"));
        } else if wait > WAIT_MAX {
            let waits: Vec<_> = up.iter().map(|id| (id.0, waits(id))).collect();
            self.oracle.fail(format!("L3: a majority that is well answers: {well:?}: {waits:?}"));
        }
    }
}
