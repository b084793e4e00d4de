//! A witness observes one boot of an instance from inside. It sees every appended or applied entry,
//! and reports it to the oracle. It also passes each entry's effects to the client sessions, in
//! place of the service's dispatcher. Many planted bugs are injected here.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use emnetchain_common::base::ids::{ChainName, Incarnation, InstanceId, Part};
use emnetchain_service::{
    cluster::ClientSessions,
    registry::{
        Applied, BatchId, Command, Effect, MemberAction, Message, Notification, Proposal, Record,
        Serial, queue::Queued,
    },
    server::Outbox,
    storage::{
        ApplyObserver, RegistryView,
        raft_types::{Entry, LogId, Vote},
    },
};
use openraft::EntryPayload;
use tokio::sync::mpsc;

use crate::{now_ms, oracle::Oracle, planted::Planted};

pub(crate) struct Witness {
    instance: InstanceId,
    boot: u64,
    pub(crate) planted: Planted,
    oracle: Arc<Oracle>,
    outbox: Arc<Outbox>,
    /// Where [`Planted::SuspectsTear`] sends its false reports.
    reports: mpsc::Sender<Queued>,
    effects: Mutex<mpsc::Receiver<Applied>>,
    view: OnceLock<RegistryView>,
    /// Whether an incarnation has begun in this process.
    begun: AtomicBool,
    /// Whether to corrupt the registry at the next entry that has an `AddPeer` command.
    damage: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The index that follows the last applied entry.
    next: u64,
    /// The term of the last entry applied.
    term: u64,
    /// How many installed snapshots have already been added to the statistics.
    snapshots: u64,
    /// Counts down the entries whose effects [`Planted::WaiterNotTold`] drops.
    entries_to_drop: u32,
    /// The batches that this process has appended as the leader, for [`Planted::AppliedTwice`].
    batches: BTreeSet<BatchId>,
    /// The total length of earlier pauses, and the start of the current pause.
    paused_ms: u64,
    paused_at: Option<u64>,
    /// The incarnation whose client sessions are open.
    open: Option<Incarnation>,
    /// The instance has crashed, so anything that its remaining tasks report is ignored.
    is_over: bool,
}

impl State {
    fn paused_ms(&self) -> u64 {
        self.paused_ms + self.paused_at.map_or_default(|at| now_ms() - at)
    }
}

/// Subtracts a link number from `u32::MAX`, so that an increasing sequence decreases.
fn mirror_number(link: &mut Serial) {
    link.0 = u64::from(u32::MAX) - link.0;
}

fn swap(part: &mut Part) {
    *part = if *part == Part::Head { Part::Tail } else { Part::Head };
}

impl ClientSessions for &Witness {
    fn open(&self, incarnation: Incarnation) {
        self.state.lock().unwrap().open = Some(incarnation);
        let forgets = self.planted == Planted::SessionsOutliveLives;
        if !forgets || !self.begun.swap(true, Ordering::Relaxed) {
            self.outbox.begin(incarnation);
        }
    }

    fn close(&self, _reason: &'static str) {
        self.state.lock().unwrap().open = None;
        self.disconnect_all();
    }

    fn disconnect_all(&self) {
        if self.planted != Planted::SessionsOutliveLives {
            self.outbox.stop_all();
        }
    }

    /// Never returns, because a simulated instance is killed instead of shut down gracefully.
    async fn stopping(&self) {
        std::future::pending().await
    }
}

impl Witness {
    pub(crate) fn new(
        (instance, boot): (InstanceId, u64),
        planted: Planted,
        oracle: Arc<Oracle>,
        outbox: Arc<Outbox>,
        reports: mpsc::Sender<Queued>,
        effects: mpsc::Receiver<Applied>,
    ) -> Arc<Self> {
        let (effects, state) = (Mutex::new(effects), Mutex::default());
        let (view, [begun, damage]) = (OnceLock::new(), [false; 2].map(AtomicBool::new));
        Arc::new(Self {
            instance,
            boot,
            planted,
            oracle,
            outbox,
            reports,
            effects,
            view,
            begun,
            damage,
            state,
        })
    }

    /// Gives the witness access to the instance's registry.
    pub(crate) fn set_view(&self, view: RegistryView) {
        assert!(self.view.set(view).is_ok(), "a life has one registry");
    }

    /// Makes this instance's registry diverge, by dropping the next `AddPeer` commands that it
    /// applies.
    pub(crate) fn corrupt_registry(&self) {
        self.damage.store(true, Ordering::Relaxed);
    }

    /// Returns the incarnation whose sessions are open, or `None` if the instance does not serve.
    pub(crate) fn open_incarnation(&self) -> Option<Incarnation> {
        self.state.lock().unwrap().open
    }

    pub(crate) fn on_crash(&self) {
        let mut state = self.state.lock().unwrap();
        (state.open, state.is_over) = (None, true);
    }

    /// Whether this boot of the instance has crashed.
    pub(crate) fn is_over(&self) -> bool {
        self.state.lock().unwrap().is_over
    }

    /// Keeps only the effects for sessions of this instance's current incarnation.
    fn local_effects(&self, effects: Vec<Effect>) -> Vec<Effect> {
        let incarnation = self.open_incarnation();
        let is_mine = |effect: &Effect| {
            let session = effect.session();
            session.instance == self.instance && Some(session.incarnation) == incarnation
        };
        effects.into_iter().filter(is_mine).collect()
    }

    /// Reports that the instance has opened its log, and whether the log was empty.
    pub(crate) fn on_log_opened(&self, is_empty: bool) {
        self.oracle.on_log_opened(self.instance, is_empty);
    }

    /// Fails the run if the log was purged under a replication task. That task would send `entries`
    /// as if they began at `start`, and the follower would exit over the gap.
    pub(crate) fn on_replication_read(&self, start: u64, entries: &[Entry]) {
        if entries.first().is_some_and(|first| first.log_id.index != start) && !self.is_over() {
            self.oracle.fail(format!("S14: logs match: replication reads purged entry {start}"));
        }
    }

    /// Reports a vote that the instance has stored and is about to send.
    pub(crate) fn on_vote(&self, vote: &Vote) {
        if self.is_over() {
            return;
        }
        self.oracle.on_vote(self.instance, vote);
    }

    /// Reports entries that are appended to the log after the entry `before`.
    pub(crate) fn on_append(&self, before: Option<LogId>, entries: &[Entry]) {
        if self.is_over() {
            return;
        }
        self.oracle.on_append((self.instance, self.boot), before, entries);
        if self.planted == Planted::AnswerBeforeCommit {
            entries.iter().for_each(|entry| self.answer_early(entry));
        }
    }

    fn tell(&self, index: u64, effects: Vec<Effect>) {
        for mut effect in effects {
            self.oracle.on_effect(self.instance, index, &effect);
            self.alter_told(&mut effect);
            self.outbox.dispatch(&[effect]);
        }
    }

    /// Planted bugs: alters a protocol 2 update on its way to a client.
    fn alter_told(&self, effect: &mut Effect) {
        let Effect::Tell { session, message: Message::News(news), .. } = effect else { return };
        match (self.planted, news) {
            (Planted::LinksGoBack, Notification::Partner(partner)) => {
                mirror_number(&mut partner.link)
            }
            (
                Planted::LinksGoBack,
                Notification::Alone { link, .. } | Notification::Suspect { link, .. },
            ) => {
                mirror_number(link);
            }
            (Planted::NumbersMixed, Notification::Suspect { link, .. }) => link.0 -= 1,
            (Planted::SidesSwapped, Notification::Partner(partner)) => swap(&mut partner.part),
            (Planted::SidesSwapped, Notification::Alone { part, .. }) => swap(part),
            (Planted::SuspectsTear, Notification::Suspect { part, link }) => {
                let report = Command::Lose { session: *session, part: *part, link: *link };
                let _ = self.reports.try_send(report.into());
            }
            _ => {}
        }
    }

    /// Planted bug: returns true for the first entries of each term, whose effects are dropped.
    fn drops_effects(&self, entry: &Entry) -> bool {
        let mut state = self.state.lock().unwrap();
        let term = entry.log_id.committed_leader_id().term;
        let is_new = std::mem::replace(&mut state.term, term) != term;
        if is_new && self.planted == Planted::WaiterNotTold {
            state.entries_to_drop = 20;
        }
        state.entries_to_drop = state.entries_to_drop.saturating_sub(1);
        state.entries_to_drop > 0
    }

    /// Planted bug: answers clients when an entry is appended, instead of when it is applied.
    fn answer_early(&self, entry: &Entry) {
        let EntryPayload::Normal(proposal) = &entry.payload else { return };
        let Some(view) = self.view.get() else { return };
        let mut registry = view.read(Clone::clone);
        let effects = registry.apply(proposal).effects;
        self.tell(entry.log_id.index, self.local_effects(effects));
    }

    /// Planted bugs: alters the leader's own entries before they are appended to the log.
    pub(crate) fn alter_appended(&self, entries: Vec<Entry>) -> Vec<Entry> {
        let mut state = self.state.lock().unwrap();
        let alter = |mut entry: Entry| {
            let leader = *entry.log_id.committed_leader_id();
            let EntryPayload::Normal(proposal) = &mut entry.payload else { return entry };
            if leader.node_id != self.instance.0 {
                return entry; // another leader created this entry
            }
            match (self.planted, proposal.batch) {
                (Planted::AppliedTwice, Some(batch)) if !state.batches.insert(batch) => {
                    proposal.batch = None;
                }
                (Planted::ClockRunsInPauses, _) => {
                    proposal.at = proposal.at.plus_ms(state.paused_ms());
                }
                (Planted::EpochsIgnored | Planted::VersionsIgnored, _) => {
                    proposal.commands.iter_mut().for_each(|command| self.forge_write(command));
                }
                (Planted::StaleRequestsCount, _) => {
                    for command in &mut proposal.commands {
                        if let Command::Late(late) = command {
                            *command = late.command();
                        }
                    }
                }
                (Planted::TermKeepsTimeBase, _) => {
                    proposal.at = proposal.at.plus_ms(3_000 * (leader.term - 1));
                }
                _ => {}
            }
            entry
        };
        entries.into_iter().map(alter).collect()
    }

    /// Planted bugs: alters a `SetState` request so that it passes the version or the epoch check.
    fn forge_write(&self, command: &mut Command) {
        let (Command::Room(request), Some(view)) = (command, self.view.get()) else { return };
        let MemberAction::SetState { epoch, version, .. } = &mut request.action else { return };
        view.read(|registry| {
            let chain = ChainName::default();
            if self.planted == Planted::VersionsIgnored {
                *version = registry.room(&chain).map_or_default(|room| room.state.version);
            } else if let Some((rank, host)) = registry.chain_members(&chain, Serial(0)).next() {
                (*epoch, request.session) = (rank.0, host.session.unwrap_or(request.session));
            }
        });
    }

    pub(crate) fn set_paused(&self, paused: bool) {
        let mut state = self.state.lock().unwrap();
        state.paused_ms = state.paused_ms();
        state.paused_at = paused.then(now_ms);
    }

    /// Planted bug: after a snapshot, disconnects the waiting unknown sockets on this replica
    /// alone, as if the snapshot had omitted them.
    fn forget_callers(&self, proposal: &mut Proposal) {
        let view = self.view.get().expect("it sees the registry before it applies");
        let forget =
            |record: &Record| Some(Command::Disconnect { session: record.caller()?.ask.session });
        let forgotten: Vec<Command> = view.read(|registry| {
            registry.dataset().records.iter().filter_map(|(_, record)| forget(record)).collect()
        });
        proposal.commands.splice(0..0, forgotten);
    }
}

impl ApplyObserver for Witness {
    /// Alters an entry before it is applied, for a planted bug or to corrupt the registry. Also
    /// counts the snapshots that were installed since the previous entry.
    fn before_apply(&self, mut entry: Entry) -> Entry {
        let follows = {
            let mut state = self.state.lock().unwrap();
            let next = entry.log_id.index + 1;
            let is_normal = matches!(entry.payload, EntryPayload::Normal(_));
            let follows = state.next == entry.log_id.index || entry.log_id.index == 0;
            let installed = self.view.get().map_or_default(RegistryView::installed);
            let counted = std::mem::replace(&mut state.snapshots, installed);
            self.oracle.count(|stats| stats.snapshots += installed - counted);
            if is_normal || follows {
                state.next = next;
            }
            follows
        };
        if let EntryPayload::Normal(proposal) = &mut entry.payload {
            let is_add = |command: &Command| matches!(command, Command::AddPeer { .. });
            if proposal.commands.iter().any(is_add) && self.damage.swap(false, Ordering::Relaxed) {
                proposal.commands.retain(|command| !is_add(command));
                if self.planted == Planted::DiffersAndServes {
                    self.view.get().expect("it sees the registry before it applies").disown();
                }
            }
            match self.planted {
                Planted::ClockInApply => proposal.at = proposal.at.plus_ms(self.instance.0),
                Planted::MapOrderInApply if self.instance.0.is_multiple_of(2) => {
                    proposal.commands.reverse();
                }
                Planted::SnapshotWithoutCallers if !follows => self.forget_callers(proposal),
                _ => {}
            }
        }
        entry
    }

    /// Reports an applied entry, and passes its effects to the sessions. No later entry has been
    /// applied yet.
    fn on_applied(&self, entry: &Entry) {
        if self.is_over() {
            return;
        }
        let index = entry.log_id.index;
        let (mut effects, mut notices) = (Vec::new(), Vec::new());
        while let Ok(outcome) = self.effects.lock().unwrap().try_recv() {
            effects.extend(outcome.effects);
            notices.extend(outcome.deferred);
        }
        let view = self.view.get().expect("it sees the registry before it applies");
        self.oracle.on_applied(self.instance, entry, view);
        if !self.drops_effects(entry) && self.planted != Planted::AnswerBeforeCommit {
            self.tell(index, self.local_effects(effects));
            self.outbox.dispatch(&notices);
        }
        if let Some(incarnation) = self.open_incarnation() {
            self.oracle.on_effects_done(self.instance, incarnation, index);
        }
    }
}
