//! The handshake by which two instances verify each other, over any transport, before they exchange
//! raft messages.
//!
//! Each side compares its peer's claims ([`PeerFacts`]) with its own knowledge, and rejects a peer
//! that
//!
//! - supports no rules version under which this instance serves: its release is older than 0.7.0;
//! - has a different history id: clusters that were bootstrapped separately must never merge, even
//!   if their member lists and cluster ids match;
//! - was removed from the cluster by an entry that is applied here;
//! - presents a store that differs from the store recorded for its raft id: its disk was lost or
//!   replaced, and its votes with it;
//! - reports less progress than it is known to have acknowledged: its data directory is an older
//!   copy (see [`progress`](crate::cluster::rpc::progress));
//! - claims the raft id of a process that is still running: it is a copy of that instance (see
//!   `process`).
//!
//! A rejected peer changes nothing that this instance knows about the member whose id it claims.
//!
//! Each side also learns what its peer knows about it, because an instance cannot detect its own
//! data loss. An instance that learns that its votes are lost locks its [`RaftGate`] at once and
//! exits ([`FenceReason`]). Refilling it from the leader is not safe. Suppose that instances 1 and
//! 3 have committed entry X, instance 3 is rolled back, and instance 1 dies while refilling it:
//! instances 2 and 3 could then elect a leader without X.
//!
//! An instance with an empty log opens its gate when a member confirms that it may join: its raft
//! id is listed, and no store is recorded for that id yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::vote::RaftLeaderId as _;
use tokio::{
    io::AsyncWriteExt as _,
    sync::{Notify, watch},
    time::timeout,
};

use super::{
    fenced::{FenceReason, FenceState},
    gate::RaftGate,
    own_address::OwnAddress,
    peers::Peers,
};
use crate::{
    base::{
        ids::{InstanceId, StoreId},
        log, mutex, runtime,
    },
    cluster::{
        liveness::timeline::ClusterTimeline,
        rpc::{
            hello::{self, HandshakeTrailer, Hello, Known, OLDEST_SERVED, PeerFacts, PeerRefusal},
            progress::{Acknowledged, Progress},
            transport::{Lane, NodeName, Stream},
        },
    },
    net::directory::ClientAddrs,
    registry::{Registry, Rules},
    storage::{
        RegistryView,
        raft_types::{Member, Membership},
    },
};

/// The handshake timeout, on either side.
pub(in crate::cluster) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// The most inbound peers that are remembered for `confirm_own_address`. A cluster has far fewer.
const CALLERS_MAX: usize = 64;

/// The members as they are in this instance's own log.
pub(crate) type Roster = BTreeMap<InstanceId, Member>;

/// Identifies this instance to its peers, and decides whether to accept them. Clones share their
/// state.
#[derive(Clone)]
pub struct Handshaker(Arc<Inner>);

struct Inner {
    me: NodeName,
    store: StoreId,
    /// The newest rules that this instance can apply.
    rules: Rules,
    /// A random id that distinguishes this process from earlier processes of the same instance.
    run: u64,
    view: RegistryView,
    acknowledged: Acknowledged,
    peers: Peers,
    place: OwnAddress,
    /// The instances that have connected to this instance.
    callers: Mutex<BTreeSet<InstanceId>>,
    gate: RaftGate,
    roster: watch::Sender<Roster>,
    /// Wakes the connections after a change of `roster`. The channel itself would wake them in
    /// random order, and a simulation could not be replayed.
    roster_changed: Notify,
    /// The member list that this instance was started with.
    list: Mutex<Option<BTreeMap<InstanceId, String>>>,
    learnt: watch::Sender<FenceState>,
    /// Whether this instance has joined its cluster. A peer with a different history id then no
    /// longer fences it.
    settled: AtomicBool,
    own_addrs: OnceLock<ClientAddrs>,
    /// The client listeners of each peer, from its latest accepted handshake.
    peer_addrs: watch::Sender<BTreeMap<InstanceId, ClientAddrs>>,
    timeline: ClusterTimeline,
}

impl std::fmt::Debug for Handshaker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Greeter").field("me", &self.0.me).finish()
    }
}

/// The peer and the lane of a connection whose handshake has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifiedPeer {
    /// The instance at the other end.
    pub peer: InstanceId,
    /// The purpose of the connection.
    pub lane: Lane,
}

/// Why the handshake of an inbound connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeError {
    /// This instance refused the peer.
    Refused(PeerRefusal),
    /// The other end refused this instance.
    Declined(PeerRefusal),
}

impl Handshaker {
    /// Creates the handshaker of instance `me`. `held` is the progress of its store at startup, and
    /// `rules` is the newest rules version that its binary supports.
    pub fn new(
        me: NodeName,
        store: StoreId,
        held: Progress,
        rules: Rules,
        view: RegistryView,
    ) -> Self {
        // If there is no randomness, every process gets the same id. Peers then cannot detect a
        // rolled-back data directory, and only this instance's own check remains.
        let run = runtime::random().unwrap_or_default() as u64;
        let voted_for = held.vote.leader_id;
        let stored = (voted_for.term(), InstanceId(*voted_for.node_id()));
        Self(Arc::new(Inner {
            me,
            store,
            rules,
            run,
            view,
            acknowledged: Acknowledged::begin(held),
            peers: Peers::default(),
            place: OwnAddress::default(),
            callers: Mutex::default(),
            gate: RaftGate::default(),
            roster: watch::Sender::default(),
            roster_changed: Notify::new(),
            list: Mutex::default(),
            learnt: watch::Sender::default(),
            settled: AtomicBool::new(false),
            own_addrs: OnceLock::new(),
            peer_addrs: watch::Sender::default(),
            timeline: ClusterTimeline::new(me.node, stored),
        }))
    }

    /// Sets the client listeners to send in handshakes. Call this before the first handshake.
    pub(in crate::cluster) fn advertise(&self, addrs: ClientAddrs) {
        self.0.own_addrs.get_or_init(|| addrs);
    }

    fn own_trailer(&self) -> HandshakeTrailer {
        let addrs = self.0.own_addrs.get_or_init(ClientAddrs::default).clone();
        HandshakeTrailer { addrs, timeline: Some(self.0.timeline.report()) }
    }

    /// Returns when the instances started, and when the leader changed.
    pub(crate) fn timeline(&self) -> &ClusterTimeline {
        &self.0.timeline
    }

    /// Returns the client listeners of the peers.
    pub(crate) fn client_addrs(&self) -> watch::Receiver<BTreeMap<InstanceId, ClientAddrs>> {
        self.0.peer_addrs.subscribe()
    }

    /// Records a peer whose handshake succeeded, and ties the connection to the peer's process.
    fn accept(
        &self,
        stream: &mut Box<dyn Stream>,
        VerifiedPeer { peer, lane }: VerifiedPeer,
        facts: &PeerFacts,
        HandshakeTrailer { addrs, timeline }: HandshakeTrailer,
    ) {
        self.0.timeline.learn(peer, timeline);
        self.0.peers.accept(peer, facts).attach(stream, lane);
        self.0.peer_addrs.send_if_modified(|all| all.insert(peer, addrs.clone()) != Some(addrs));
    }

    /// Returns the table with the state of each peer.
    pub fn peers(&self) -> &Peers {
        &self.0.peers
    }

    /// Returns the state that detects whether this instance was started at the wrong address.
    pub fn place(&self) -> &OwnAddress {
        &self.0.place
    }

    /// Returns the gate, which blocks Raft's messages until this store is known to be intact.
    pub fn gate(&self) -> &RaftGate {
        &self.0.gate
    }

    /// Returns the highest vote and log id that this instance has acknowledged.
    pub fn acknowledged(&self) -> &Acknowledged {
        &self.0.acknowledged
    }

    /// Returns the id of the store in this instance's data directory.
    pub fn store(&self) -> StoreId {
        self.0.store
    }

    /// Returns the newest rules that this instance can apply.
    pub fn newest_rules(&self) -> Rules {
        self.0.rules
    }

    /// Returns this instance's id.
    pub fn me(&self) -> InstanceId {
        self.0.me.node
    }

    /// Returns the members in this instance's own log.
    pub fn roster(&self) -> watch::Receiver<Roster> {
        self.0.roster.subscribe()
    }

    /// Records the members in this instance's own log.
    pub fn set_roster(&self, membership: &Membership) {
        let nodes = membership.membership().nodes();
        let roster: Roster = nodes.map(|(id, member)| (InstanceId(*id), member.clone())).collect();
        let has_changed = self.0.roster.send_if_modified(|known| {
            let is_new = *known != roster;
            *known = roster;
            is_new
        });
        if has_changed {
            self.0.roster_changed.notify_waiters();
        }
        self.confirm_own_address(None);
    }

    /// Waits until the members in this instance's own log meet a condition.
    pub(super) async fn wait_for_roster(&self, condition: impl Fn(&Roster) -> bool) {
        loop {
            // Subscribe before checking, so that no change is missed in between.
            let changed = self.0.roster_changed.notified();
            if condition(&self.0.roster.borrow()) {
                return;
            }
            changed.await;
        }
    }

    /// Marks this instance's address as correct once a member has connected to it. A peer may
    /// connect before the log here lists it as a member, and may keep that connection for good. So
    /// inbound peers are remembered, and checked again when the membership changes.
    fn confirm_own_address(&self, caller: Option<InstanceId>) {
        let mut callers = mutex::lock(&self.0.callers);
        callers.extend(caller);
        if self.0.roster.borrow().keys().any(|member| callers.contains(member)) {
            self.0.place.called();
        }
        if callers.len() > CALLERS_MAX {
            callers.pop_last();
        }
    }

    /// Returns the member list that this instance was started with; `None` until that is known.
    pub fn list(&self) -> Option<BTreeMap<InstanceId, String>> {
        mutex::lock(&self.0.list).clone()
    }

    /// Records the member list that this instance was started with.
    pub fn set_list(&self, list: BTreeMap<InstanceId, String>) {
        let listed = self.0.peers.listed();
        listed.set(list.clone());
        for (id, member) in self.0.roster.borrow().iter() {
            listed.forget_if_recorded(*id, &member.raft_addr);
        }
        *mutex::lock(&self.0.list) = Some(list);
    }

    /// Subscribes to the peers' reports that this instance has been removed, or is fenced: it must
    /// not continue with its data directory.
    pub fn learnt(&self) -> watch::Receiver<FenceState> {
        self.0.learnt.subscribe()
    }

    /// Returns whether this instance's log is empty.
    fn is_empty(&self) -> bool {
        self.0.acknowledged.now().last.is_none() && self.0.roster.borrow().is_empty()
    }

    /// Looks up a raft id in this instance's membership and registry.
    pub fn known(&self, peer: InstanceId) -> Known {
        let named = self.0.roster.borrow().get(&peer).cloned();
        self.0.view.read(|registry| {
            let instance = registry.instance(peer);
            match (named, instance) {
                (None, None) => Known::Unknown,
                (None, Some(instance)) if instance.removed_by.is_some() => {
                    Known::Removed(instance.removed_by.unwrap_or_default())
                }
                (named, instance) => {
                    let recorded = instance.and_then(|instance| instance.store);
                    let store = named.and_then(|member| member.store).or(recorded);
                    let lived = registry.incarnation(peer).0 > 0;
                    Known::Named { store, lived }
                }
            }
        })
    }

    /// Returns the facts to send to a peer. If the peer's `store` is given, they include the
    /// progress that this instance remembers for that store.
    fn facts(&self, peer: InstanceId, store: Option<StoreId>) -> PeerFacts {
        PeerFacts {
            history: self.0.view.read(Registry::history),
            store: self.0.store,
            run: self.0.run,
            progress: self.0.acknowledged.now(),
            acknowledged: self.0.acknowledged.since_start(),
            rules: self.0.rules,
            known: self.known(peer),
            remembered: store.and_then(|store| self.0.peers.remembered(peer, store)),
        }
    }

    /// Decides from a peer's facts whether to accept it.
    fn evaluate(&self, peer: InstanceId, facts: &PeerFacts) -> Result<(), PeerRefusal> {
        if facts.rules < OLDEST_SERVED {
            return Err(PeerRefusal::Version);
        }
        let mine = self.0.view.read(Registry::history);
        if mine.zip(facts.history).is_some_and(|(mine, theirs)| mine != theirs) {
            return Err(PeerRefusal::History);
        }
        match self.known(peer) {
            Known::Removed(_) => return Err(PeerRefusal::Removed),
            Known::Named { store: Some(recorded), .. } if recorded != facts.store => {
                return Err(PeerRefusal::Store);
            }
            Known::Named { .. } | Known::Unknown => {}
        }
        // A learner's store is not in the membership yet, but the leader relies on the entries that
        // the learner has acknowledged. So a different store must not take over its id.
        if self.0.peers.knows_another_store(peer, facts.store) {
            return Err(PeerRefusal::Store);
        }
        // Check for a rollback only if the peer has restarted. A running process may have
        // acknowledged more on another connection since it sent these facts. If a running process
        // is rolled back together with its memory, it detects that itself, from the progress that
        // its peers remember.
        let is_another_run = self.0.peers.run(peer) != Some(facts.run);
        let remembered = self.0.peers.remembered(peer, facts.store).filter(|_| is_another_run);
        if remembered.is_some_and(|remembered| facts.progress.is_behind(&remembered)) {
            return Err(PeerRefusal::RolledBack);
        }
        Ok(())
    }

    /// Decides whether the process at the other end of a new connection is the member that it
    /// claims to be, and logs a refusal. Changes no state of that member.
    async fn identify(&self, peer: InstanceId, facts: &PeerFacts) -> Result<(), PeerRefusal> {
        let peers = &self.0.peers;
        let log = |why| peers.log_refusal(peer, facts.run, why);
        let mut gone = None;
        loop {
            // The earlier process may acknowledge more during the wait, so evaluate after it too.
            self.evaluate(peer, facts).inspect_err(|refusal| log(refusal.words()))?;
            let earlier = peers.process(peer);
            let earlier = earlier.filter(|it| it.run != facts.run && Some(it.run) != gone);
            let Some(earlier) = earlier else { return Ok(()) };
            if earlier.is_running().await {
                log("it is a second process under that node id, and the first is still running");
                // The wire has no closer code. `learn_refusal` recognises this case.
                let is_copy = peers.store(peer) == Some(facts.store);
                return Err(if is_copy { PeerRefusal::RolledBack } else { PeerRefusal::Store });
            }
            gone = Some(earlier.run);
        }
    }

    /// Fences this instance if a peer has refused it as a copy of a running instance: the peer says
    /// "rolled back", although the progress that it was `sent` is not behind.
    ///
    /// An instance that has joined its cluster keeps running. It is the original, and the peer has
    /// met the copy first.
    fn learn_refusal(
        &self,
        by: InstanceId,
        refusal: Option<PeerRefusal>,
        facts: &PeerFacts,
        sent: Progress,
    ) {
        let remembered = facts.remembered.unwrap_or_default();
        if refusal == Some(PeerRefusal::RolledBack)
            && !sent.is_behind(&remembered)
            && !self.is_settled()
        {
            let (me, store) = (self.me(), self.0.store);
            self.fence(FenceReason::RolledBack { me, by, store, held: sent, remembered });
        }
    }

    /// Acts on a peer's facts about this instance. They may let an empty instance receive Raft's
    /// messages, or show that this instance has lost data, has another history id, or was removed.
    fn learn(&self, by: InstanceId, facts: &PeerFacts) {
        let me = self.0.me.node;
        let mine = self.0.view.read(Registry::history);
        if let Some((mine, theirs)) = mine.zip(facts.history)
            && mine != theirs
        {
            // An instance that has already joined its cluster keeps running, and only refuses the
            // peer.
            if !self.is_settled() {
                self.fence(FenceReason::History { by, mine, theirs });
            }
            return;
        }
        match facts.known {
            Known::Named { store: Some(recorded), .. } if recorded != self.0.store => {
                self.fence(FenceReason::Lost { me, by, recorded: Some(recorded) });
            }
            Known::Named { lived: true, .. } if self.is_empty() => {
                self.fence(FenceReason::Lost { me, by, recorded: None });
            }
            // No store is recorded, so this instance was added after the bootstrap. A founding
            // member must write the bootstrap entry before its gate opens; see
            // `membership::bootstrap`.
            Known::Named { store: None, .. } if self.is_empty() => {
                if !self.0.gate.is_open() {
                    log::info!(peer = by.0, "the cluster knows this instance; joining it");
                }
                self.0.gate.open();
            }
            Known::Named { .. } | Known::Unknown => {}
            Known::Removed(entry) => {
                self.0.learnt.send_if_modified(|learnt| {
                    let is_new = learnt.removed.is_none();
                    learnt.removed.get_or_insert((entry, by));
                    is_new
                });
                // A removed instance must not vote. Skip the rollback check below, because the
                // removal is the more useful message for the operator.
                self.0.gate.lock();
                return;
            }
        }
        let held = self.0.acknowledged.now();
        if let Some(remembered) = facts.remembered
            && held.is_behind(&remembered)
        {
            self.fence(FenceReason::RolledBack { me, by, store: self.0.store, held, remembered });
        }
    }

    fn fence(&self, turned: FenceReason) {
        self.0.gate.lock();
        self.0.learnt.send_if_modified(|learnt| {
            let is_new = learnt.turned.is_none();
            learnt.turned.get_or_insert(turned);
            is_new
        });
    }

    /// Returns the facts to send to a peer after the handshake.
    pub fn facts_for(&self, peer: InstanceId) -> PeerFacts {
        self.facts(peer, self.0.peers.store(peer))
    }

    /// Evaluates a connected peer's updated facts, and records them.
    ///
    /// # Errors
    /// If the new facts make this instance refuse the peer.
    pub fn update_peer(&self, peer: InstanceId, facts: &PeerFacts) -> Result<(), PeerRefusal> {
        self.learn(peer, facts);
        let judged = self.evaluate(peer, facts);
        match judged {
            Ok(()) => self.0.peers.met(peer, facts),
            Err(refusal) => self.0.peers.log_refusal(peer, facts.run, refusal.words()),
        }
        judged
    }

    /// Records that this instance has joined its cluster. From now on a peer with a different
    /// history id is only refused, and no longer makes this instance exit.
    pub fn settled(&self) {
        self.0.settled.store(true, Ordering::Release);
    }

    fn is_settled(&self) -> bool {
        self.0.settled.load(Ordering::Acquire)
    }

    /// Performs the dialler's side of the handshake, on a connection to `to`.
    ///
    /// # Errors
    /// If the connection fails, or either side refuses the handshake.
    pub async fn initiate(
        &self,
        stream: &mut Box<dyn Stream>,
        to: InstanceId,
        lane: Lane,
    ) -> io::Result<()> {
        // A probe may dial an address that is not the peer's.
        self.initiate_at(stream, to, lane, lane != Lane::Probe).await
    }

    /// Performs the dialler's side of the handshake. Unless `is_members_address`, a refusal says
    /// nothing about the member `to`.
    pub(super) async fn initiate_at(
        &self,
        stream: &mut Box<dyn Stream>,
        to: InstanceId,
        lane: Lane,
        is_members_address: bool,
    ) -> io::Result<()> {
        let refused = |why: String| io::Error::new(io::ErrorKind::ConnectionAborted, why);
        let hello = Hello { lane, from: self.0.me, to, facts: self.facts(to, None) };
        stream.write_all(&hello.encode(&self.own_trailer())).await?;
        stream.flush().await?;
        let (refusal, facts, trailer) = hello::receive(stream).await?;
        let mut judged = Ok(());
        if let Some(facts) = &facts {
            judged = self.identify(to, facts).await;
            // If a starting instance disagrees with the process at a member's address, its own data
            // directory is the likelier stranger.
            if judged.is_ok() || (is_members_address && !self.is_settled()) {
                self.learn(to, facts);
                self.learn_refusal(to, refusal, facts, hello.facts.progress);
            }
        }
        if let Some(refusal) = refusal {
            if is_members_address {
                self.0.peers.refused_by(to, refusal);
            }
            return Err(refused(format!("it refuses this instance: {}", refusal.words())));
        }
        let facts = facts.ok_or(io::ErrorKind::InvalidData)?;
        let own_facts = self.facts(to, Some(facts.store));
        hello::send(stream, hello::VERSION, judged.err(), Some(&own_facts)).await?;
        if let Err(refusal) = judged {
            if is_members_address {
                self.0.peers.refuses(to, refusal);
            }
            return Err(refused(refusal.words().to_owned()));
        }
        self.accept(stream, VerifiedPeer { peer: to, lane }, &facts, trailer);
        if lane == Lane::Calls {
            self.0.peers.reached(to);
        }
        Ok(())
    }

    /// Performs the listener's side of the handshake. `proven` returns whether the transport has
    /// authenticated the peer under a name.
    ///
    /// # Errors
    /// If the connection fails, either side refuses it, or the handshake times out.
    pub async fn respond(
        &self,
        stream: &mut Box<dyn Stream>,
        proven: impl Fn(NodeName) -> bool,
    ) -> Result<VerifiedPeer, HandshakeError> {
        let handshake = timeout(HANDSHAKE_TIMEOUT, self.complete_handshake(stream, proven));
        handshake.await.unwrap_or(Err(HandshakeError::Refused(PeerRefusal::Timeout)))
    }

    async fn complete_handshake(
        &self,
        stream: &mut Box<dyn Stream>,
        proven: impl Fn(NodeName) -> bool,
    ) -> Result<VerifiedPeer, HandshakeError> {
        let refuse = HandshakeError::Refused;
        let broken = |_: io::Error| HandshakeError::Refused(PeerRefusal::Preamble);
        let (version, hello, trailer) = match Hello::read(stream).await {
            Ok(read) => read,
            Err(refusal) => {
                if refusal == PeerRefusal::Version {
                    hello::send(stream, 1, Some(refusal), None).await.map_err(broken)?;
                }
                return Err(refuse(refusal));
            }
        };
        let peer = hello.from.node;
        let check_identity =
            || if proven(hello.from) { Ok(()) } else { Err(PeerRefusal::Identity) };
        if let Err(refusal) = hello.check(self.0.me).and_then(|()| check_identity()) {
            // An unauthenticated peer learns nothing about this instance.
            hello::send(stream, version, Some(refusal), None).await.map_err(broken)?;
            return Err(refuse(refusal));
        }
        let judged = self.identify(peer, &hello.facts).await;
        let own_facts = self.facts(peer, Some(hello.facts.store));
        if judged.is_ok() {
            self.learn(peer, &hello.facts);
        }
        let answer = hello::encode_answer(version, judged.err(), &own_facts, &self.own_trailer());
        stream.write_all(&answer).await.map_err(broken)?;
        stream.flush().await.map_err(broken)?;
        judged.map_err(refuse)?;
        let (verdict, facts, _) = hello::receive(stream).await.map_err(broken)?;
        if let Some(facts) = facts {
            self.learn(peer, &facts);
            self.learn_refusal(peer, verdict, &facts, own_facts.progress);
        }
        if let Some(refusal) = verdict {
            self.0.peers.refused_by(peer, refusal);
            return Err(HandshakeError::Declined(refusal));
        }
        let verified = VerifiedPeer { peer, lane: hello.lane };
        self.accept(stream, verified, &hello.facts, trailer);
        self.0.peers.arrived(peer);
        self.confirm_own_address(Some(peer));
        Ok(verified)
    }
}
