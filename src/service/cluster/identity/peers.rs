//! In-memory state for each other instance: its reachability, the store that responds under its
//! raft id, the progress that this store has acknowledged, and the rules versions that it supports.
//!
//! Each change of reachability is logged once. The cause of a failure is kept for the readiness
//! report.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use super::{listed::ListedMembers, process::PeerProcess};
use crate::{
    base::{
        clock,
        ids::{InstanceId, StoreId},
        log, mutex,
    },
    cluster::{
        liveness::{connectivity::Connectivity, lease::LOST_AFTER},
        rpc::{
            hello::{PeerFacts, PeerRefusal},
            progress::Progress,
        },
    },
    registry::Rules,
};

/// The most distinct causes of failure that are logged for a peer during an outage.
const REASONS_MAX: usize = 8;

/// The table of all peers; clones share it.
#[derive(Clone, Debug, Default)]
pub struct Peers(Arc<PeerTable>);

#[derive(Debug, Default)]
struct PeerTable {
    table: Mutex<BTreeMap<InstanceId, PeerEntry>>,
    /// Notified when the last connection for calls to a peer has ended while it was still needed.
    lost: Notify,
    connectivity: Connectivity,
    listed: ListedMembers,
}

/// The state of a single peer.
#[derive(Debug, Default)]
struct PeerEntry {
    /// The store of the latest handshake.
    store: Option<StoreId>,
    /// The process of the last accepted handshake.
    process: Option<Arc<PeerProcess>>,
    rules: Option<Rules>,
    /// The highest vote and log id that each store under this raft id has acknowledged.
    acknowledged: BTreeMap<StoreId, Progress>,
    /// The number of open connections for calls. It can exceed 1, because the end of an old
    /// connection may be reported after the start of its replacement.
    open: usize,
    reach: Reachability,
    /// The causes of failure that have been logged since the peer was last reachable.
    reasons: BTreeSet<String>,
    /// The refusals that have been logged, each with the run of the refused process.
    logged: BTreeSet<(u64, &'static str)>,
    /// Notified when the peer connects to this instance.
    inbound: Arc<Notify>,
    /// The time of the peer's last accepted handshake or announcement.
    last_seen: Option<Instant>,
    /// When this instance first sent the peer an announcement.
    expected_since: Option<Instant>,
}

/// Whether this instance can connect to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Reachability {
    /// No connection has been attempted yet.
    #[default]
    Untried,
    /// A connection for calls (heartbeats, votes and proposals) to the peer is open.
    Reached,
    /// There is no connection, for this reason.
    Lost(String),
    /// Either side refused the handshake. The text gives the reason, and calls the peer "it".
    Refused(String),
}

impl Peers {
    fn guard(&self) -> MutexGuard<'_, BTreeMap<InstanceId, PeerEntry>> {
        mutex::lock(&self.0.table)
    }

    /// Returns the results of the probes, and the peers' reports.
    pub(in crate::cluster) fn connectivity(&self) -> &Connectivity {
        &self.0.connectivity
    }

    /// Returns the configured addresses to which peers may have moved.
    pub(in crate::cluster) fn listed(&self) -> &ListedMembers {
        &self.0.listed
    }

    /// Records the facts of a peer whose handshake or announcement was accepted.
    pub fn met(&self, id: InstanceId, facts: &PeerFacts) {
        self.accept(id, facts);
    }

    /// Records the facts of an accepted peer, and returns its process. That process replaces any
    /// earlier process under this id.
    pub(super) fn accept(&self, id: InstanceId, facts: &PeerFacts) -> Arc<PeerProcess> {
        let mut peers = self.guard();
        let peer = peers.entry(id).or_default();
        if peer.store.replace(facts.store).is_none() {
            let (peer, store) = (id.0, facts.store);
            log::info!(peer, %store, "instance {peer} has introduced itself");
        }
        if let Some(earlier) = peer.process.take_if(|process| process.run != facts.run) {
            earlier.replace();
        }
        peer.rules = Some(facts.rules);
        peer.last_seen = Some(clock::now());
        // The tail of the peer's log may still be truncated, so remember only the vote from
        // `facts.progress`.
        peer.remember(facts.store, Progress::of_vote(facts.progress.vote));
        if let Some(acknowledged) = facts.acknowledged {
            peer.remember(facts.store, acknowledged);
        }
        Arc::clone(peer.process.get_or_insert_with(|| PeerProcess::new(facts.run)))
    }

    /// Returns the process of a peer's last accepted handshake.
    pub(super) fn process(&self, id: InstanceId) -> Option<Arc<PeerProcess>> {
        self.guard().get(&id)?.process.clone()
    }

    /// Records that a peer has connected to this instance.
    pub fn arrived(&self, id: InstanceId) {
        self.guard().entry(id).or_default().inbound.notify_waiters();
    }

    /// Waits until a peer connects to this instance. Any connection after this call counts, even if
    /// the future has not been polled yet.
    pub fn arrival(&self, id: InstanceId) -> impl Future<Output = ()> + Send + 'static {
        Arc::clone(&self.guard().entry(id).or_default().inbound).notified_owned()
    }

    /// Records a new call connection to a peer. Its end must be reported to [`Self::ended`].
    pub fn reached(&self, id: InstanceId) {
        let mut peers = self.guard();
        let peer = peers.entry(id).or_default();
        peer.open += 1;
        peer.reasons.clear();
        let before = std::mem::replace(&mut peer.reach, Reachability::Reached);
        if before != Reachability::Reached {
            log::info!(peer = id.0, "connected to instance {}", id.0);
        }
    }

    /// Records the end of a connection for calls. The peer is lost if no other such connection is
    /// open. `is_missed` says whether the connection was still needed; only then is the loss
    /// reported.
    pub fn ended(&self, id: InstanceId, is_missed: bool) {
        let mut peers = self.guard();
        let peer = peers.entry(id).or_default();
        peer.open = peer.open.saturating_sub(1);
        if peer.open > 0 || peer.reach != Reachability::Reached {
            return;
        }
        let why = "the connection was lost";
        peer.reach = Reachability::Lost(why.to_owned());
        if is_missed {
            peer.reasons.insert(why.to_owned());
            log::info!(peer = id.0, "lost the connection to instance {}", id.0);
            self.0.lost.notify_one();
        }
    }

    /// Waits until the last connection for calls to any peer is lost. Returns at once if that has
    /// happened since the last wait.
    pub async fn any_lost(&self) {
        self.0.lost.notified().await;
    }

    /// Records a failed attempt to connect, which says nothing about open connections. Each cause
    /// is logged once until the peer is reached, because a lost connection may be followed by a
    /// certificate error.
    pub fn not_reached(&self, id: InstanceId, why: &str) {
        self.0.connectivity.record_failed_dial(id);
        let mut peers = self.guard();
        let peer = peers.entry(id).or_default();
        if peer.open > 0 {
            return;
        }
        let is_new = peer.reasons.len() < REASONS_MAX && peer.reasons.insert(why.to_owned());
        let before = std::mem::replace(&mut peer.reach, Reachability::Lost(why.to_owned()));
        if is_new && !matches!(before, Reachability::Refused(_)) {
            log::info!(peer = id.0, why, "cannot connect to instance {}", id.0);
        }
    }

    /// Records that this instance refuses the process at a peer's address. That says nothing about
    /// open connections, which may lead to another process.
    pub fn refuses(&self, id: InstanceId, refusal: PeerRefusal) {
        self.guard().entry(id).or_default().record_refusal(refusal.words().to_owned());
    }

    /// Logs why a process that claims this id is refused, once for each process and reason.
    pub(super) fn log_refusal(&self, id: InstanceId, run: u64, why: &'static str) {
        let mut peers = self.guard();
        let logged = &mut peers.entry(id).or_default().logged;
        if logged.len() > REASONS_MAX {
            logged.clear();
        }
        if logged.insert((run, why)) {
            log::warn!(peer = id.0, "refusing instance {}: {why}", id.0);
        }
    }

    /// Records that the process at a peer's address refuses this instance. That says nothing about
    /// open connections.
    pub fn refused_by(&self, id: InstanceId, refusal: PeerRefusal) {
        let mut peers = self.guard();
        let peer = peers.entry(id).or_default();
        let why = format!("it refuses this instance: {}", refusal.words());
        if peer.reasons.insert(why.clone()) {
            log::warn!(peer = id.0, "instance {} refuses this instance: {}", id.0, refusal.words());
        }
        peer.record_refusal(why);
    }

    /// Starts counting the silence of a peer, in case it never responds.
    pub(in crate::cluster) fn expect_response(&self, id: InstanceId) {
        self.guard().entry(id).or_default().expected_since.get_or_insert_with(clock::now);
    }

    /// Returns the time since a peer was last seen. For a peer that was never seen, returns the
    /// time spent waiting for it, but only after `LOST_AFTER`: a shorter time would make it look
    /// alive.
    pub(in crate::cluster) fn silence(&self, id: InstanceId) -> Option<Duration> {
        let peers = self.guard();
        let (peer, now) = (peers.get(&id)?, clock::now());
        let waited = peer.expected_since.map(|at| now - at).filter(|it| *it > LOST_AFTER);
        peer.last_seen.map(|at| now - at).or(waited)
    }

    /// Returns whether a peer is reached, and if not why.
    pub fn reach(&self, id: InstanceId) -> Reachability {
        self.guard().get(&id).map_or_default(|peer| peer.reach.clone())
    }

    /// Records that a peer has acknowledged a vote, or entries that are now on its disk.
    pub fn acknowledged(&self, id: InstanceId, progress: Progress) {
        let mut peers = self.guard();
        let peer = peers.entry(id).or_default();
        if let Some(store) = peer.store {
            peer.remember(store, progress);
        }
    }

    /// Returns the random id of a peer's process, from its last accepted handshake.
    pub fn run(&self, id: InstanceId) -> Option<u64> {
        self.process(id).map(|process| process.run)
    }

    /// Returns the progress that a store has acknowledged, as far as this instance knows.
    pub fn remembered(&self, id: InstanceId, store: StoreId) -> Option<Progress> {
        self.guard().get(&id)?.acknowledged.get(&store).copied()
    }

    /// Returns whether another store has acknowledged entries under this raft id.
    pub fn knows_another_store(&self, id: InstanceId, store: StoreId) -> bool {
        let peers = self.guard();
        let stores = peers.get(&id).into_iter().flat_map(|peer| &peer.acknowledged);
        stores.into_iter().any(|(other, known)| *other != store && known.last.is_some())
    }

    /// Returns the store that completed a handshake under a raft id.
    pub fn store(&self, id: InstanceId) -> Option<StoreId> {
        self.guard().get(&id)?.store
    }

    /// Returns the newest rules version that a peer supports; `None` before its first handshake.
    pub fn newest_rules(&self, id: InstanceId) -> Option<Rules> {
        self.guard().get(&id)?.rules
    }
}

impl PeerEntry {
    fn record_refusal(&mut self, why: String) {
        if self.open == 0 {
            self.reach = Reachability::Refused(why);
        }
    }

    fn remember(&mut self, store: StoreId, progress: Progress) {
        let known = self.acknowledged.entry(store).or_default();
        *known = known.further(progress);
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderIdExt as _;

    use super::*;
    use crate::{
        cluster::rpc::hello::Known,
        storage::raft_types::{LogId, TypeConfig, Vote},
    };

    type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;

    const ID: InstanceId = InstanceId(2);

    fn at(term: u64, entry: u64) -> Progress {
        let last = Some(LogId::new(LeaderId::new_committed(term, 1), entry));
        Progress { vote: Vote::new(term, 1), last }
    }

    fn facts(
        store: u128,
        run: u64,
        progress: Progress,
        acknowledged: Option<Progress>,
    ) -> PeerFacts {
        PeerFacts {
            history: None,
            store: StoreId(store),
            run,
            progress,
            acknowledged,
            rules: Rules(5),
            known: Known::Unknown,
            remembered: None,
        }
    }

    #[test]
    fn reachability_follows_the_latest_event() {
        let peers = Peers::default();
        assert_eq!(peers.reach(ID), Reachability::Untried);
        peers.not_reached(ID, "nothing listens");
        assert_eq!(peers.reach(ID), Reachability::Lost("nothing listens".to_owned()));
        peers.reached(ID);
        assert_eq!(peers.reach(ID), Reachability::Reached);
        peers.refuses(ID, PeerRefusal::Store);
        peers.refused_by(ID, PeerRefusal::Removed);
        assert_eq!(peers.reach(ID), Reachability::Reached, "the open connection still works");
        peers.ended(ID, true);
        peers.refuses(ID, PeerRefusal::Store);
        assert_eq!(peers.reach(ID), Reachability::Refused(PeerRefusal::Store.words().to_owned()));
        peers.refused_by(ID, PeerRefusal::Removed);
        let why = format!("it refuses this instance: {}", PeerRefusal::Removed.words());
        assert_eq!(peers.reach(ID), Reachability::Refused(why));
        peers.not_reached(ID, "nothing listens");
        assert_eq!(peers.reach(ID), Reachability::Lost("nothing listens".to_owned()));
        assert_eq!(peers.reach(InstanceId(3)), Reachability::Untried);
    }

    /// On a single CPU, the end of a connection is often reported after the next connection opens.
    #[test]
    fn a_peer_that_answers_is_reached_though_an_older_connection_to_it_has_ended() {
        let peers = Peers::default();
        peers.reached(ID);
        peers.reached(ID);
        peers.ended(ID, true);
        peers.not_reached(ID, "the connection attempt timed out");
        assert_eq!(peers.reach(ID), Reachability::Reached);
        peers.ended(ID, true);
        assert_eq!(peers.reach(ID), Reachability::Lost("the connection was lost".to_owned()));
        peers.reached(ID);
        assert_eq!(peers.reach(ID), Reachability::Reached);
    }

    #[test]
    fn acknowledged_progress_is_remembered_per_store() {
        let (peers, first, second) = (Peers::default(), StoreId(10), StoreId(20));
        assert_eq!((peers.store(ID), peers.run(ID), peers.newest_rules(ID)), (None, None, None));
        peers.acknowledged(ID, at(9, 9));
        assert_eq!(peers.remembered(ID, first), None, "no store has introduced itself");

        // Only the vote is remembered from a peer's `progress`, but `acknowledged` is remembered in
        // full.
        peers.met(ID, &facts(10, 4, at(3, 7), None));
        let (store, run, rules) = (peers.store(ID), peers.run(ID), peers.newest_rules(ID));
        assert_eq!((store, run, rules), (Some(first), Some(4), Some(Rules(5))));
        assert_eq!(peers.remembered(ID, first), Some(Progress::of_vote(Vote::new(3, 1))));
        assert!(!peers.knows_another_store(ID, second), "a vote can be given up");
        peers.met(ID, &facts(10, 5, at(3, 7), Some(at(3, 6))));
        assert_eq!((peers.remembered(ID, first), peers.run(ID)), (Some(at(3, 6)), Some(5)));
        peers.acknowledged(ID, at(3, 8));
        peers.acknowledged(ID, at(3, 7));
        assert_eq!(peers.remembered(ID, first), Some(at(3, 8)), "it never goes back");
        assert!(peers.knows_another_store(ID, second));
        assert!(!peers.knows_another_store(ID, first));
        assert!(!peers.knows_another_store(InstanceId(3), second));

        peers.met(ID, &facts(20, 6, at(2, 1), None));
        assert_eq!((peers.store(ID), peers.remembered(ID, first)), (Some(second), Some(at(3, 8))));
        peers.acknowledged(ID, at(2, 2));
        assert_eq!(peers.remembered(ID, second), Some(at(2, 2)));
    }

    #[test]
    fn each_cause_of_an_outage_is_logged_once_up_to_a_limit() {
        let peers = Peers::default();
        let logged = || peers.guard()[&ID].reasons.len();
        for why in ["one", "two", "one"] {
            peers.not_reached(ID, why);
        }
        assert_eq!(logged(), 2);
        (0..20).for_each(|number| peers.not_reached(ID, &format!("reason {number}")));
        assert_eq!(logged(), REASONS_MAX);
        peers.reached(ID);
        assert_eq!(logged(), 0, "the next outage is another one");
    }
}
