//! Checks Raft's safety properties (S14), and the leaders' timestamps (log-time), from the entries
//! that the instances write.

use std::{collections::BTreeMap, mem::take};

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::{
    registry::{Proposal, Registry},
    storage::{
        raft_codec::RaftCodec as _,
        raft_types::{Entry, LogId, TypeConfig},
    },
};
use openraft::{EntryPayload, vote::RaftLeaderIdExt as _};

use crate::{
    now_ms,
    trace::{digest, fold},
};

/// A leader id: its term and its instance id. openraft orders leaders by this pair, so within one
/// term a higher id can replace a lower id.
pub(crate) type Leader = (u64, u64);

/// An entry's leader and index. They identify the entry, and thereby all entries before it.
pub(crate) type Position = (Leader, u64);

/// One process of an instance: the instance's id, and the number of crashes before its start.
pub(crate) type Boot = (InstanceId, u64);

/// How far log time may run ahead of the leader's running time. Each pause adds this allowance
/// again, to cover one reading of the clock before the pause and one after it.
const AHEAD_MAX_MS: u64 = 600;

/// Returns the position of an entry.
pub(crate) fn position(id: LogId) -> Position {
    let leader = id.committed_leader_id();
    ((leader.term, leader.node_id), id.index)
}

/// An entry that some instance has written to its log.
struct Written {
    /// The digest of this entry and all entries before it.
    digest: u64,
    before: Option<Position>,
}

/// The total time for which an instance has run, without pauses and downtime.
#[derive(Default)]
struct Running {
    ran_ms: u64,
    since_ms: Option<u64>,
}

impl Running {
    fn ms(&self) -> u64 {
        self.ran_ms + self.since_ms.map_or_default(|since| now_ms() - since)
    }
}

/// The baseline against which one leader's timestamps are checked.
struct ClockBaseline {
    /// The log time before the leader's first proposal.
    began_at_ms: u64,
    /// The running time of the leader's instance when it wrote its first entry.
    ran_ms: u64,
    pauses: u64,
}

/// Remembers every entry that any instance has written, and who led when.
#[derive(Default)]
pub(crate) struct Leaders {
    written: BTreeMap<Position, Written>,
    boots: BTreeMap<Leader, Boot>,
    /// The highest leader id in any vote or entry so far.
    highest: Leader,
    /// The committed entries by index, each with the value of `highest` when it was first applied.
    committed: Vec<(Leader, Position)>,
    running: BTreeMap<InstanceId, Running>,
    pauses: BTreeMap<InstanceId, u64>,
    /// For each leader, the running time of its instance when it wrote its first entry.
    first_wrote: BTreeMap<Leader, u64>,
    baselines: BTreeMap<Leader, ClockBaseline>,
}

impl Leaders {
    /// Records that an instance starts or stops running.
    pub(crate) fn set_running(&mut self, who: InstanceId, runs: bool) {
        let running = self.running.entry(who).or_default();
        running.ran_ms = running.ms();
        running.since_ms = runs.then(now_ms);
        *self.pauses.entry(who).or_default() += 1;
    }

    /// Forgets all entries, because the cluster is bootstrapped anew. Running times are kept.
    pub(crate) fn forget(&mut self) {
        let (running, pauses) = (take(&mut self.running), take(&mut self.pauses));
        *self = Self { running, pauses, ..Self::default() };
    }

    /// Records the leader id in a vote.
    pub(crate) fn on_vote(&mut self, vote: Leader) {
        self.highest = self.highest.max(vote);
    }

    /// Checks an entry that an instance appends to its log. Returns true if it is the first entry
    /// of a new leader.
    pub(crate) fn on_write(
        &mut self,
        boot: Boot,
        before: Option<LogId>,
        entry: &Entry,
    ) -> Result<bool, String> {
        let (before, at) = (before.map(position), position(entry.log_id));
        let chain = before.and_then(|before| self.written.get(&before));
        let chain = fold(chain.map_or_default(|chain| chain.digest), digest(&entry.fields()));
        if let Some(known) = self.written.get(&at) {
            let same = known.digest == chain;
            return if same { Ok(false) } else { Err(format!("S14: logs match: {boot:?} {at:?}")) };
        }
        let (leader, _) = at;
        if before.is_some_and(|(earlier, _)| earlier > leader) {
            return Err(format!("S14: leaders go up in a log: {boot:?} {before:?} {at:?}"));
        }
        self.written.insert(at, Written { digest: chain, before });
        if leader.0 == 0 {
            return Ok(false); // every initial member writes the bootstrap entry
        }
        let is_new = !self.boots.contains_key(&leader);
        let known = *self.boots.entry(leader).or_insert(boot);
        if known != boot || boot.0.0 != leader.1 {
            return Err(format!("S14: one life leads: {known:?} and {boot:?} as {leader:?}"));
        }
        if is_new {
            self.check_completeness(leader, before)?;
            self.highest = self.highest.max(leader);
            let ran = self.running.get(&boot.0).map_or_default(Running::ms);
            self.first_wrote.insert(leader, ran);
        }
        Ok(is_new)
    }

    /// Checks leader completeness (the Raft paper, figure 3): the leader's log, which ends at
    /// `last`, must contain every entry that was committed before this leader id first appeared.
    fn check_completeness(&self, leader: Leader, last: Option<Position>) -> Result<(), String> {
        let before = self.committed.partition_point(|(highest, _)| *highest < leader);
        let Some((_, wanted)) = before.checked_sub(1).map(|last| self.committed[last]) else {
            return Ok(());
        };
        let mut at = last;
        while at.is_some_and(|(_, index)| index > wanted.1) {
            at = at.and_then(|at| self.written.get(&at)).and_then(|written| written.before);
        }
        if at == Some(wanted) {
            return Ok(());
        }
        Err(format!("S14: a leader holds what was committed: {leader:?} {last:?} lacks {wanted:?}"))
    }

    /// Records that an entry is applied for the first time, and so is committed.
    pub(crate) fn on_commit(&mut self, id: LogId) {
        self.committed.push((self.highest, position(id)));
    }

    /// Checks the timestamp of a proposal that is about to be applied: log time must not have
    /// advanced by more than the leader's running time.
    pub(crate) fn check_timestamp(
        &mut self,
        id: LogId,
        proposal: &Proposal,
        registry: &Registry,
    ) -> Result<(), String> {
        let (leader, index) = position(id);
        let who = InstanceId(leader.1);
        let pauses = self.pauses.get(&who).copied().unwrap_or_default();
        let ran = self.running.get(&who).map_or_default(Running::ms);
        let first = self.first_wrote.get(&leader).copied().unwrap_or_default();
        let baseline = self.baselines.entry(leader).or_insert_with(|| ClockBaseline {
            began_at_ms: registry.now().0,
            ran_ms: first,
            pauses,
        });
        let most = baseline.began_at_ms + ran.saturating_sub(baseline.ran_ms);
        let most = most + AHEAD_MAX_MS * (1 + pauses - baseline.pauses);
        if proposal.at.0 <= most.min(now_ms()) {
            return Ok(());
        }
        Err(format!(
            "log-time: log time passes while its stamper runs: entry {index} of {leader:?} \
             at {} and not {most}, at {}",
            proposal.at.0,
            now_ms()
        ))
    }
}

/// Tests the check that only one process leads under a leader id. It must fail if an instance
/// continues its old term after a crash, and if another instance writes under the leader's id.
#[test]
fn two_processes_under_one_leader_id_are_detected() {
    type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;
    let id = |term, index| LogId::new(LeaderId::new_committed(term, 1), index);
    let entry = |term, index| Entry { log_id: id(term, index), payload: EntryPayload::Blank };
    let [first, again, other] =
        [(1, 1), (1, 2), (2, 1)].map(|(instance, boot)| (InstanceId(instance), boot));
    for wrong in [again, other] {
        let mut leaders = Leaders::default();
        assert_eq!(leaders.on_write(first, None, &entry(1, 1)), Ok(true), "it begins to lead");
        assert_eq!(leaders.on_write(first, Some(id(1, 1)), &entry(1, 2)), Ok(false));
        assert_eq!(leaders.on_write(other, None, &entry(1, 1)), Ok(false), "a copy");
        let found = leaders.on_write(wrong, Some(id(1, 2)), &entry(1, 3)).unwrap_err();
        assert!(found.starts_with("S14: one life leads"), "{found}");
        let mut leaders = Leaders::default();
        assert_eq!(leaders.on_write(first, None, &entry(1, 1)), Ok(true));
        assert_eq!(leaders.on_write(again, Some(id(1, 1)), &entry(2, 2)), Ok(true), "a new term");
    }
}
