//! The oracle observes every instance, and checks the safety properties. Their names, such as S12,
//! are listed in `proto-docs/internals/simulation.md`.
//!
//! An entry counts as committed once any instance applies it. The oracle then applies it to a
//! reference registry, which every instance must agree with. The messages that instances send to
//! their sessions must match the reference registry's effects. Those effects in turn must satisfy
//! the invariants in `tests/model/answer_checks`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use emnetchain_common::base::ids::{Endpoint, Incarnation, InstanceId, SessionId, Source};
use emnetchain_service::{
    registry::{
        Applied, BackEndAction, Command, Effect, EventKind, Proposal, Record, Registry,
        RegistryEvent, Rules, Verdict,
    },
    storage::{
        self, RegistryView, RunningDigest,
        raft_codec::RaftCodec as _,
        raft_types::{Entry, LogId, Vote},
    },
};
use openraft::{EntryPayload, vote::RaftLeaderId as _};

use crate::{
    answer_checks::{Seen, Told},
    bootstrap::{BootstrapCheck, Loss},
    disk::Disk,
    leaders::{Boot, Leaders},
    mailbox::{Mailbox, Notice},
    matches::PoolCheck,
    members::Members,
    trace::{Trace, digest},
    watcher::Watcher,
};

/// Each instance's registry gets a full consistency check once in this many entries.
const CHECK_EVERY: u64 = 8;

/// The committed entry at one index, and its results in the reference registry.
struct CommittedEntry {
    id: LogId,
    /// The digest of the entry.
    digest: u64,
    /// The digest of the registry after the entry.
    image: u64,
    effects: Vec<Effect>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stats {
    pub(crate) entries: u64,
    pub(crate) links: u64,
    pub(crate) elections: u64,
    /// Effects, such as answers, that were passed to client sessions.
    pub(crate) told: u64,
    pub(crate) crashes: u64,
    /// How often an instance installed a snapshot from another instance.
    pub(crate) snapshots: u64,
    /// Committed membership entries.
    pub(crate) changes: u64,
    pub(crate) pauses: u64,
    pub(crate) partitions: u64,
    /// Faults that impaired or firewalled at least one route.
    pub(crate) partial_failures: u64,
    /// Disks that were slow, hung or failed.
    pub(crate) disk_faults: u64,
    /// Large states that a back end wrote amid random faults.
    pub(crate) states_amid_faults: u64,
    /// The completed transfers over thin lines: of missed entries, of forwarded writes, and of
    /// snapshots.
    pub(crate) thin_backlogs: u64,
    pub(crate) thin_proposals: u64,
    pub(crate) slow_snapshots: u64,
    /// The total duration of the slow snapshots, and how many of them an outage interrupted.
    pub(crate) slow_snapshot_seconds: u64,
    pub(crate) interrupted_snapshots: u64,
    pub(crate) twins: u64,
    pub(crate) clones: u64,
    /// Handshakes in which a member accepted a twin or a clone.
    pub(crate) strangers_accepted: u64,
    /// Liveness checks that found a healthy quorum while some other voter was unhealthy.
    pub(crate) degraded_checks: u64,
    /// Liveness checks that found a voter connected to all live instances.
    pub(crate) hub_checks: u64,
    /// While there was a healthy quorum: the longest wait of a client, and the longest time without
    /// a leader.
    pub(crate) longest_wait_ms: u64,
    pub(crate) longest_leaderless_ms: u64,
    pub(crate) virtual_ms: u64,
}

/// Checks the events of all instances, and keeps the run's trace and first failure.
pub(crate) struct Oracle {
    disks: Mutex<BTreeMap<InstanceId, Arc<Disk>>>,
    mailbox: Mailbox,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    log: BTreeMap<u64, CommittedEntry>,
    /// The reference registry, which applies whole entries.
    registry: Registry,
    /// The digest of `registry`.
    running: RunningDigest,
    /// A second registry, which applies the same commands one at a time (S11).
    single: Registry,
    /// The sockets of the clients in `single`, each with the source that owns it.
    sockets: Vec<(Endpoint, Source)>,
    told: Told,
    pools: PoolCheck,
    watcher: Watcher,
    leaders: Leaders,
    members: Members,
    votes: BTreeMap<InstanceId, (u64, u64, bool)>,
    bootstrap: BootstrapCheck,
    /// The newest rules version that each instance supports.
    programs: BTreeMap<InstanceId, Rules>,
    /// The instance whose registry a scenario has corrupted. The oracle does not check that
    /// instance's digests and answers.
    excused: Option<InstanceId>,
    /// The requests that have taken effect, kept to detect a request that takes effect twice (S1).
    done: BTreeSet<(SessionId, String)>,
    /// The effects that were passed to sessions, by log index and position within the entry.
    carried_out: BTreeSet<(u64, usize)>,
    /// Whether the oracle has stopped checking the instances' writes, applied entries and answers.
    checks_disabled: bool,
    is_restored: bool,
    failure: Option<String>,
    stats: Stats,
    trace: Trace,
}

fn require(holds: bool, property: &str, what: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{property}: {}", what())) }
}

impl Oracle {
    pub(crate) fn new(mailbox: Mailbox) -> Arc<Self> {
        Arc::new(Self { disks: Mutex::default(), mailbox, state: Mutex::default() })
    }

    /// Registers the disk of a new instance.
    pub(crate) fn register_disk(&self, instance: InstanceId, disk: &Arc<Disk>) {
        self.disks.lock().unwrap().insert(instance, Arc::clone(disk));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Adds a line to the trace, which is printed after a failure and used to compare two runs.
    pub(crate) fn note(&self, line: String) {
        self.lock().trace.note(line);
    }

    /// Fails the run. Only the first failure is kept.
    pub(crate) fn fail(&self, what: String) {
        let mut state = self.lock();
        state.trace.note(what.clone());
        state.failure.get_or_insert(what);
        self.mailbox.send(Notice::Failure);
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.lock().failure.clone()
    }

    /// Returns the last lines of the trace, and a digest of the whole trace.
    pub(crate) fn trace(&self) -> (String, u64) {
        let state = self.lock();
        (state.trace.tail(), state.trace.digest())
    }

    /// Updates the statistics, and returns them.
    pub(crate) fn count(&self, change: impl FnOnce(&mut Stats)) -> Stats {
        let mut state = self.lock();
        change(&mut state.stats);
        state.stats
    }

    /// Records that an instance starts or stops running.
    pub(crate) fn set_running(&self, who: InstanceId, runs: bool) {
        self.lock().leaders.set_running(who, runs);
    }

    /// Returns the cluster's membership according to the log.
    pub(crate) fn members(&self) -> Members {
        self.lock().members.clone()
    }

    /// Reads the reference registry, which reflects all committed entries.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&Registry) -> T) -> T {
        look(&self.lock().registry)
    }

    /// Records that an instance's disk was wiped, or replaced with an older copy.
    pub(crate) fn on_disk_lost(&self, who: InstanceId, loss: Loss) {
        let mut state = self.lock();
        state.bootstrap.on_disk_lost(who, loss);
        state.votes.remove(&who);
    }

    /// Exempts an instance whose registry is about to be corrupted from the comparisons.
    pub(crate) fn excuse(&self, who: InstanceId) {
        self.lock().excused = Some(who);
    }

    /// Switches the checks off, for a scenario that makes two histories diverge on purpose and
    /// checks the outcome itself.
    pub(crate) fn disable_checks(&self) {
        self.lock().checks_disabled = true;
    }

    /// Whether a scenario has corrupted the registry of any instance.
    pub(crate) fn excuses_any(&self) -> bool {
        self.lock().excused.is_some()
    }

    /// Returns the instances whose disks hold the bootstrap entry, as far as the oracle knows.
    pub(crate) fn holders(&self) -> BTreeSet<InstanceId> {
        self.lock().bootstrap.holders()
    }

    /// Whether the log of an instance was empty when it was last opened.
    pub(crate) fn was_empty(&self, who: InstanceId) -> bool {
        self.lock().bootstrap.was_empty(who)
    }

    /// Records the start of an instance that supports rules versions up to `newest`.
    pub(crate) fn on_start(&self, who: InstanceId, newest: Rules) {
        self.lock().watcher.on_start(who);
        self.lock().programs.insert(who, newest);
    }

    /// Records that an instance has opened its log, and whether the log was empty.
    pub(crate) fn on_log_opened(&self, who: InstanceId, is_empty: bool) {
        self.lock().bootstrap.on_log_opened(who, is_empty);
    }

    /// Records that a backup is restored. The committed log ends here, so only the watcher's checks
    /// continue.
    pub(crate) fn on_restore(&self) {
        let mut state = self.lock();
        (state.checks_disabled, state.is_restored) = (true, true);
        state.watcher.expect_restore();
    }

    pub(crate) fn watcher_agreed_with(&self) -> BTreeSet<InstanceId> {
        self.lock().watcher.agreed_with.clone()
    }

    pub(crate) fn omit_events(&self) {
        self.lock().watcher.omits = true;
    }

    fn run_check(&self, check: impl FnOnce(&mut State) -> Result<(), String>) {
        let result = {
            let mut state = self.lock();
            if state.checks_disabled { Ok(()) } else { check(&mut state) }
        };
        result.unwrap_or_else(|failure| self.fail(failure));
    }

    /// Checks a vote that an instance has stored.
    pub(crate) fn on_vote(&self, who: InstanceId, vote: &Vote) {
        let is = (vote.leader_id.term(), *vote.leader_id.node_id(), vote.committed);
        self.run_check(|state| {
            state.bootstrap.on_vote(who)?;
            let was = state.votes.insert(who, is).unwrap_or_default();
            state.leaders.on_vote((is.0, is.1));
            require(is >= was, "S14: a vote never goes back", || format!("{who:?} {was:?} {is:?}"))
        });
    }

    /// Checks entries that an instance appends to its log, after the entry `before`.
    pub(crate) fn on_append(&self, boot: Boot, mut before: Option<LogId>, entries: &[Entry]) {
        self.run_check(|state| {
            for entry in entries {
                if entry.log_id.index == 0
                    && state.bootstrap.on_write(boot.0, digest(&entry.payload.fields()))?
                {
                    state.reset();
                }
                if let EntryPayload::Normal(proposal) = &entry.payload {
                    state.check_raise(proposal)?;
                }
                if let EntryPayload::Membership(members) = &entry.payload {
                    state.members.on_propose(entry.log_id, members);
                }
                if state.leaders.on_write(boot, before, entry)? {
                    state.stats.elections += 1;
                    let leader = entry.log_id.committed_leader_id();
                    state.trace.note(format!("{boot:?} leads as {leader}"));
                }
                before = Some(entry.log_id);
            }
            Ok(())
        });
    }

    /// Checks an entry that an instance has applied, and the instance's resulting registry.
    pub(crate) fn on_applied(&self, who: InstanceId, entry: &Entry, view: &RegistryView) {
        let (index, entry_digest) = (entry.log_id.index, digest(&entry.fields()));
        if self.lock().is_restored {
            let result = self.lock().watcher.on_applied(who, index, view);
            return result.unwrap_or_else(|failure| self.fail(failure));
        }
        let image = view.digest().digest;
        self.run_check(|state| {
            if state.log.contains_key(&index) {
                let known = &state.log[&index];
                let same = known.id == entry.log_id && known.digest == entry_digest;
                require(same, "S14: what is committed stays", || format!("{who:?} at {index}"))?;
            } else {
                let disks = self.disks.lock().unwrap();
                let durable = disks.iter().filter(|(_, disk)| disk.is_durable(entry.log_id));
                let durable: BTreeSet<u64> = durable.map(|(id, _)| id.0).collect();
                require(
                    state.members.is_majority(&durable),
                    "S12: what is applied is on the disks of a majority",
                    || format!("{who:?} at {index}: {durable:?}"),
                )?;
                state.commit(entry)?;
            }
            if state.excused == Some(who) {
                return Ok(());
            }
            let known = &state.log[&index];
            require(known.image == image, "S10: replicas agree", || {
                format!("{who:?} at {index}: {image:x} and not {:x}", known.image)
            })?;
            let (who_short, short) = (who.0, image >> 48);
            state.trace.note(format!("{who_short} applied {}: {short:x}", entry.log_id));
            if index % CHECK_EVERY == who.0 {
                let whole = view.read(|registry| {
                    registry.check().map(|()| storage::digest(registry.dataset()))
                });
                let whole = whole.map_err(|violation| format!("check: {violation}"))?;
                require(whole == image, "S10: a digest is one of the whole registry", || {
                    format!("{who:?} at {index}")
                })?;
            }
            state.watcher.on_applied(who, index, view)
        });
    }

    /// Checks an effect that an instance passes to a session: it must belong to the committed entry
    /// at `index`, and must not have been passed on before.
    pub(crate) fn on_effect(&self, who: InstanceId, index: u64, effect: &Effect) {
        self.run_check(|state| {
            if state.excused == Some(who) {
                return Ok(());
            }
            let known = state.log.get(&index).ok_or_else(|| {
                format!(
                    "S12: nothing is told before it is committed: {who:?} at {index}: {effect:?}"
                )
            })?;
            let same = known.effects.iter().enumerate().filter(|(_, known)| *known == effect);
            let fresh = same.map(|(n, _)| (index, n)).find(|at| !state.carried_out.contains(at));
            let at = fresh.ok_or_else(|| {
                format!("S1: what the log says is told, and once: {who:?} at {index}: {effect:?}")
            })?;
            state.carried_out.insert(at);
            state.stats.told += 1;
            Ok(())
        });
    }

    /// Checks that an instance has passed on all effects of an entry that concern the sessions of
    /// its current incarnation (L2).
    pub(crate) fn on_effects_done(&self, who: InstanceId, incarnation: Incarnation, index: u64) {
        self.run_check(|state| {
            let Some(known) = state.log.get(&index) else { return Ok(()) };
            if state.excused == Some(who) {
                return Ok(());
            }
            let missing = known.effects.iter().enumerate().find(|(n, effect)| {
                let session = effect.session();
                let is_its = session.instance == who && session.incarnation == incarnation;
                is_its && !state.carried_out.contains(&(index, *n))
            });
            require(missing.is_none(), "L2: every caller that waits is told", || {
                format!("{who:?} at {index}: {missing:?}")
            })
        });
    }
}

impl State {
    /// Resets the oracle when no disk remembers the old cluster, and a new cluster is bootstrapped.
    fn reset(&mut self) {
        self.leaders.forget();
        *self = Self {
            bootstrap: std::mem::take(&mut self.bootstrap),
            leaders: std::mem::take(&mut self.leaders),
            stats: self.stats,
            trace: std::mem::take(&mut self.trace),
            failure: self.failure.take(),
            programs: std::mem::take(&mut self.programs),
            watcher: self.watcher.fresh(),
            ..Self::default()
        };
    }

    /// Checks that a proposal raises the rules version only if every member supports the new
    /// version.
    fn check_raise(&self, proposal: &Proposal) -> Result<(), String> {
        let raised = proposal.commands.iter().find_map(|command| match command {
            Command::UpgradeRules { rules } if *rules > self.registry.rules() => Some(*rules),
            _ => None,
        });
        let Some(rules) = raised else { return Ok(()) };
        let members = self.members.all();
        let older = members.iter().find(|id| self.programs.get(id).is_none_or(|it| *it < rules));
        require(older.is_none(), "U: rules are raised when every member knows them", || {
            format!("{older:?} does not know {rules:?}")
        })
    }

    /// Checks that a proposal has no command that needs a newer rules version than the cluster
    /// uses.
    fn check_rules_in_force(&self, proposal: &Proposal) -> Result<(), String> {
        let early = proposal.commands.iter().find(|it| it.rules() > self.registry.rules());
        let property = "U: nothing of newer rules is written before they are in force";
        require(early.is_none(), property, || format!("{early:?}"))
    }

    /// Applies a newly committed entry to the reference registries.
    fn commit(&mut self, entry: &Entry) -> Result<(), String> {
        let index = entry.log_id.index;
        let next = self.log.last_key_value().map_or_default(|(last, _)| last + 1);
        require(index == next, "S14: what is committed stays", || {
            format!("{index} is applied where {next} is next")
        })?;
        let mut effects = Vec::new();
        match &entry.payload {
            EntryPayload::Blank => {
                self.registry.leader_changed();
                self.single.leader_changed();
                self.running.follow(&self.registry.take_changed(), self.registry.dataset());
            }
            EntryPayload::Normal(proposal) => {
                self.check_rules_in_force(proposal)?;
                self.leaders.check_timestamp(entry.log_id, proposal, &self.registry)?;
                let applied = self.registry.apply(proposal);
                self.running.follow(&self.registry.take_changed(), self.registry.dataset());
                self.count_links(&applied);
                self.check_commands(proposal, &applied)?;
                effects = applied.effects;
            }
            EntryPayload::Membership(members) => {
                for registry in [&mut self.registry, &mut self.single] {
                    let named = members.nodes().map(|(id, node)| (InstanceId(*id), node.store));
                    registry.members_changed(index, named);
                }
                self.members.on_commit(entry.log_id);
                self.stats.changes += 1;
            }
        }
        let image = self.running.digest(&self.registry.dataset().meta);
        let digest = digest(&entry.fields());
        self.log.insert(index, CommittedEntry { id: entry.log_id, digest, image, effects });
        self.leaders.on_commit(entry.log_id);
        self.stats.entries += 1;
        Ok(())
    }

    fn count_links(&mut self, applied: &Applied) {
        let is_link = |note: &&RegistryEvent| {
            matches!(note.what, EventKind::Linked { .. } | EventKind::Paired { .. })
        };
        self.stats.links += applied.notes.iter().filter(is_link).count() as u64;
    }

    /// Applies a proposal one command at a time, and checks the invariants on the clients' answers
    /// after each command. Together, the commands must have the same effects as the batch (S11).
    fn check_commands(&mut self, proposal: &Proposal, applied: &Applied) -> Result<(), String> {
        let takes_effect = applied.verdict == Verdict::Applied && !proposal.commands.is_empty();
        let commands = if takes_effect { &proposal.commands[..] } else { &[Command::Tick] };
        let mut effects = Vec::new();
        for command in commands {
            if let Some(request) = request_of(command) {
                require(self.done.insert(request), "S1: a command takes effect once", || {
                    format!("{command:?}")
                })?;
            }
            let (since, clients) = (self.single.now(), self.single.totals().clients);
            let commands = vec![command.clone()];
            let applied = self.single.apply(&Proposal { at: proposal.at, batch: None, commands });
            self.note_sockets();
            let known = std::mem::take(&mut self.sockets);
            let (now, policy) = (self.single.now(), self.single.policy());
            let clients = (clients, self.single.totals().clients);
            let seen = Seen {
                command: for_chain_rules(command),
                applied: &applied,
                since,
                now,
                policy,
                known: &known,
                clients,
            };
            if *command != Command::Tick || !applied.effects.is_empty() {
                self.trace.note(format!("  {command:?} -> {:?}", applied.effects));
            }
            self.told.see(seen).map_err(|failure| format!("{failure}: {command:?}"))?;
            self.pools.see(&self.single, command, &applied)?;
            self.sockets = known;
            effects.extend(applied.effects);
        }
        require(effects == applied.effects, "S11: a batch does what its commands do", || {
            format!("{:?} and not {effects:?}", applied.effects)
        })
    }
}

impl State {
    /// Refreshes `sockets` if any client's record has changed.
    fn note_sockets(&mut self) {
        let changed = self.single.take_changed();
        let records = &self.single.dataset().records;
        let is_client = |record: Option<&Record>| matches!(record, Some(Record::Client(_)));
        let mut both = changed.iter().map(|(serial, old)| (old.as_deref(), records.get(*serial)));
        if !both.any(|(old, new)| is_client(old) || is_client(new)) {
            return;
        }
        let sockets = records.iter().filter_map(|(_, record)| {
            let client = record.client()?;
            let sockets = [&client.tail.0, &client.head.0];
            Some(sockets.map(|socket| (socket.endpoint(), client.source)))
        });
        self.sockets = sockets.flatten().collect();
    }
}

/// Returns the command to show to the answer checks, which refuse a back end's orders because a ban
/// ends links. A write to a room's state must not affect links, so it is checked as a `Tick`.
fn for_chain_rules(command: &Command) -> &Command {
    match command {
        Command::BackEnd(order) if matches!(order.action, BackEndAction::SetState { .. }) => {
            &Command::Tick
        }
        _ => command,
    }
}

/// Returns a key that identifies a command, or `None` if a session may send the command repeatedly.
fn request_of(command: &Command) -> Option<(SessionId, String)> {
    match command {
        Command::AddPeer { session, address, .. } => Some((*session, format!("add {address}"))),
        Command::AskIp { session, id } => Some((*session, format!("ask for {}", id.0))),
        Command::Connect { session, .. } => Some((*session, "connect".to_owned())),
        Command::HalfClose { session } => Some((*session, "half-close".to_owned())),
        Command::Reconnect { session, .. } => Some((*session, "reconnect".to_owned())),
        Command::SignInWithKeys(it) => {
            Some((it.request.session, format!("sign in {}", it.request.seq)))
        }
        Command::Leave { session } => Some((*session, "leave".to_owned())),
        Command::Late(late) => request_of(&late.command()),
        _ => None,
    }
}

#[test]
fn the_answer_checks_accept_a_set_state_order_and_reject_a_ban() {
    use emnetchain_common::base::ids::ChainName;
    use emnetchain_service::registry::{BackEndCommand, BanTarget, Serial, StateBytes};

    crate::begin_time();
    let check = |action| {
        let order =
            Command::BackEnd(Box::new(BackEndCommand::new(ChainName::default(), 1, action)));
        let mut state = State::default();
        let proposal = Proposal { at: state.registry.now(), batch: None, commands: vec![order] };
        let applied = state.registry.apply(&proposal);
        state.check_commands(&proposal, &applied)
    };
    assert_eq!(check(BackEndAction::SetState { version: 0, data: StateBytes::default() }), Ok(()));
    let target = BanTarget::Client(Serial(1));
    assert!(check(BackEndAction::Ban { target, reason: String::new(), ban_ms: 1 }).is_err());
}
