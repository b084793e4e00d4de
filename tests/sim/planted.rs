//! Planted bugs, which test the simulator itself. Each bug is injected alone, through a test
//! double, hook or option around the real code. A given property must then catch it within
//! [`SEEDS_MAX`] seeds. `proto-docs/internals/simulation.md` lists them in a table.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use crate::{
    partial::PartialFailure,
    run::{Scenario, run},
};

/// A bug that is injected on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Planted {
    /// No bug.
    Nothing,
    /// An instance cannot tell how long a request has waited in its socket.
    AgesUnknown,
    /// An instance answers as soon as it has written an entry, before the entry is applied.
    AnswerBeforeCommit,
    /// A retried batch loses its number, so it can be applied twice.
    AppliedTwice,
    /// Each replica applies entries with its own clock, instead of their timestamps.
    ClockInApply,
    /// Log time advances while the leader is paused.
    ClockRunsInPauses,
    /// Some commands of sessions never reach the proposer.
    CommandsLost,
    /// A corrupted replica's digest is not compared with those of the other replicas.
    DiffersAndServes,
    /// After an outage, the receiver of a snapshot has lost the part that had arrived.
    DraftsForgotten,
    /// The log reports entries as durable before they are synced.
    DurableTooEarly,
    /// Entries sent to other instances are not always those in the log.
    EntriesChanged,
    /// Every write to a room's state is treated as coming from the current host, in its epoch.
    EpochsIgnored,
    /// The watcher misses every seventh event.
    EventsOmitted,
    /// An instance leaves the members that are down out of its initial member list.
    FoundedWithoutAll,
    /// Raft runs before the other members have confirmed that this store has lost no data.
    GateAlwaysOpen,
    /// Disk operations are not timed, so a hung disk goes unnoticed.
    HangsUnseen,
    /// Leadership is transferred to a voter without checking that the voter is alive.
    HeirsUnasked,
    /// A follower does not compare the leader's entries with the entries that it has applied.
    LeaderBelieved,
    /// A leader without a quorum keeps sending heartbeats to the followers that it reaches.
    LeaderNeverQuiet,
    /// A leader never gives way to a voter that is better connected.
    LeaderNeverYields,
    /// A sender uses only a third of a thin line's rate.
    LinesUnderused,
    /// The link numbers that clients get decrease instead of increasing.
    LinksGoBack,
    /// A crash loses the snapshots, although the log that they replace has been purged.
    LogPurgedTooEarly,
    /// Some replicas apply the commands of a batch in another order.
    MapOrderInApply,
    /// Directories are not synced, so a power cut can lose the names of new files.
    NamesNotSynced,
    /// An old release claims to support the newest rules version.
    NewerRulesClaimed,
    /// Clients get no time to return after an outage (rule 29).
    NobodyExcused,
    /// SUSPECT has the number of an older link.
    NumbersMixed,
    /// An instance is dialled at its first address even after it has moved.
    OldAddressKept,
    /// A disk is replaced with an older copy of itself.
    OldCopyTaken,
    /// A node reads its room at an instance that has not welcomed it.
    ReadsAnywhere,
    /// Secrets are compared only by the first byte of their hashes.
    SecretsByPrefix,
    /// CONNECTs are ordered by their arrival, and not by their `seq`.
    SeqsIgnored,
    /// Client sessions stay open when their incarnation ends.
    SessionsOutliveLives,
    /// Updates for the head are sent as updates for the tail, and the other way round.
    SidesSwapped,
    /// Snapshots omit the unknown sockets that wait with a repair id.
    SnapshotWithoutCallers,
    /// A leader drops the age of a request, so a superseded request counts as a new request.
    StaleRequestsCount,
    /// The store id is derived from the instance's id instead of being random, so a wiped disk
    /// looks like the old disk.
    StoresLookAlike,
    /// An instance ignores its configured member list, so a foreign member in it goes unnoticed.
    StrangerTaken,
    /// Claiming an instance's id ends the real instance's connections, before the handshake.
    StrangersDisplace,
    /// An instance that sends SUSPECT also reports the partner as lost, which ends the link.
    SuspectsTear,
    /// File syncs do nothing.
    SyncRemoved,
    /// A new leader stamps entries by its own clock, so log time jumps ahead with each term.
    TermKeepsTimeBase,
    /// Every write to a room's state is treated as if it named the current version.
    VersionsIgnored,
    /// A vote is reported as durable, but never stored.
    VoteNotStored,
    /// The vote timeout is 250 ms, which is too short for slow disks.
    VotesHurried,
    /// After a leader change, the effects of some entries do not reach the sessions.
    WaiterNotTold,
    /// A voter's disk is replaced with an empty disk.
    WipedDiskTaken,
}

/// The number of seeds within which a planted bug must be caught.
const SEEDS_MAX: u64 = 20;

/// The scenario and the seeds that are run to catch a planted bug.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search {
    scenario: Scenario,
    seed: u64,
}

impl fmt::Display for Search {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {}", self.scenario, self.seed)
    }
}

/// The failure of a run without a planted bug, or `None` if the run passes. Each run is done once.
type Verdict = Arc<OnceLock<Option<String>>>;

/// Caches the results of runs without a planted bug, because many tests need the same run.
static CLEAN_RUNS: Mutex<BTreeMap<(u64, Scenario), Verdict>> = Mutex::new(BTreeMap::new());

/// Asserts that a seed passes without a planted bug, which shows that the bug caused the failure.
fn assert_passes_without_bug(seed: u64, scenario: Scenario) {
    let known = Arc::clone(CLEAN_RUNS.lock().unwrap().entry((seed, scenario)).or_default());
    let failure = known.get_or_init(|| run(seed, scenario, Planted::Nothing).failure);
    assert_eq!(failure, &None, "seed {seed} of {scenario:?} fails without a mistake");
}

/// Returns the CPU time that this thread has used.
fn thread_cpu_time() -> Duration {
    let told = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let first = told.split(' ').next().and_then(|ns| ns.parse().ok());
    Duration::from_nanos(first.unwrap_or_default())
}

fn assert_found(planted: Planted, Search { scenario, seed }: Search, property: &str) {
    let begun = thread_cpu_time();
    let found = (seed..seed + SEEDS_MAX).find_map(|seed| {
        let outcome = run(seed, scenario, planted);
        outcome.failure.map(|failure| (seed, failure, outcome.stats.virtual_ms))
    });
    let (found, failure, virtual_ms) = found.unwrap_or_else(|| panic!("{planted:?} is not found"));
    let is_it = property.split(" or ").any(|property| failure.starts_with(property));
    assert!(is_it, "{planted:?} is found as {failure}");
    let (took, seeds) = (thread_cpu_time() - begun, found + 1 - seed);
    eprintln!("{planted:?}: {seeds} from {seed}, {took:?}, at {virtual_ms} ms: {failure}");
    assert_passes_without_bug(found, scenario);
}

/// Declares a test for each row: the test's name, the bug, the scenario, the first seed, and the
/// start of the expected failure message. Alternative messages are separated by " or ".
macro_rules! found {
    ($(
        $test:ident $planted:ident $scenario:ident $(($failure:ident))? $seed:literal
        $property:literal
    )*) => {
        /// Every planted bug, with its scenario, its first seed and the failure that it must cause.
        pub(crate) const TABLE: &[(Planted, Search, &str)] = &[
            $((
                Planted::$planted,
                Search {
                    scenario: Scenario::$scenario $((PartialFailure::$failure))?,
                    seed: $seed,
                },
                $property,
            )),*
        ];

        $(#[test]
        #[ignore = "long"]
        fn $test() {
            let scenario = Scenario::$scenario $((PartialFailure::$failure))?;
            let search = Search { scenario, seed: $seed };
            assert_found(Planted::$planted, search, $property);
        })*
    };
}

found! {
    ages_unknown AgesUnknown LateRequest 0 "superseded: a late request ends no newer link"
    answer_before_commit AnswerBeforeCommit Wild 1 "S12: nothing is told before it is committed"
    applied_twice AppliedTwice AnswersLost 0 "S1: a command takes effect once"
    clock_in_apply ClockInApply Wild 1 "S10: replicas agree"
    clock_runs_in_pauses ClockRunsInPauses AllSleep 0
        "log-time: log time passes while its stamper runs"
    commands_lost CommandsLost Wild 1
        "L3: a majority that is well answers or I7: everything comes right"
    differs_and_serves DiffersAndServes Damaged 0
        "divergence: a replica that differs leaves service"
    drafts_forgotten DraftsForgotten SlowSnapshot 0 "resend: or catch-up: "
    durable_too_early DurableTooEarly Wild 1 "S12: what is applied is on the disks of a majority"
    entries_changed EntriesChanged Wild 1 "S14: logs match"
    epochs_ignored EpochsIgnored Rooms 0 "R3: no write of an old epoch follows one of a newer"
    events_omitted EventsOmitted Rooms 0 "R4: a watcher rebuilds the registry"
    founded_without_all FoundedWithoutAll LostDisks 0
        "lost-disk: without a majority none serves or bootstrap: a cluster is founded once"
    gate_always_open GateAlwaysOpen OlderCopy 0 "rollback: a store that went back votes no more"
    hangs_unseen HangsUnseen LeaderHangs 0 "hung-disk: an instance whose disk hangs ends"
    heirs_unasked HeirsUnasked HandsOver 0 "transfer: the leadership goes to a voter that is there"
    leader_believed LeaderBelieved Forgotten 0 "overwrite: what was applied is never another entry"
    leader_never_quiet LeaderNeverQuiet LeaderCutOff 0 "L3: a majority that is well answers"
    leader_never_yields LeaderNeverYields Partial(PortClosed) 0 "L3: "
    lines_underused LinesUnderused ThinLine 0 "catch-up: a working line suffices"
    links_go_back LinksGoBack Wild 1 "P1: the numbers of links rise"
    log_purged_too_early LogPurgedTooEarly Wild 1 "S6: a store opens again after a crash"
    map_order_in_apply MapOrderInApply Wild 0 "S10: replicas agree"
    names_not_synced NamesNotSynced Wild 1 "S6: "
    newer_rules_claimed NewerRulesClaimed Mixed 0
        "U: rules are raised when every member knows them"
    nobody_excused NobodyExcused Outages 0 "I10: an outage changes no order"
    numbers_mixed NumbersMixed Wild 1 "P2: a number is one link"
    old_address_kept OldAddressKept Moves 0 "move: a member is reached where it is now"
    old_copy_taken OldCopyTaken Wild 8
        "S6: what was durable survives a crash or S14: a vote never goes back"
    reads_anywhere ReadsAnywhere Rooms 0 "R2: versions never go back"
    secrets_by_prefix SecretsByPrefix Wild 1 "P5: a wrong secret never gets a place"
    seqs_ignored SeqsIgnored Wild 3 "P4: a stale seq changes nothing"
    sessions_outlive_lives SessionsOutliveLives Wild 19 "L3: or I7: "
    sides_swapped SidesSwapped Wild 1 "P6: the present state follows WELCOME"
    snapshot_without_callers SnapshotWithoutCallers Wild 1 "S10: replicas agree"
    stale_requests_count StaleRequestsCount LateRequest 0
        "superseded: a late request ends no newer link"
    stores_look_alike StoresLookAlike LostDisks 0
        "lost-disk: a store that was lost votes no more or S6: a store opens again after a crash"
    stranger_taken StrangerTaken Stranger 0 "member-list: a list that names a stranger is refused"
    twins_displace StrangersDisplace Twin 0 "twin: a stranger changes nothing"
    clones_displace StrangersDisplace Clone 0 "clone: a stranger "
    suspects_tear SuspectsTear Wild 1 "P3: SUSPECT tears no link"
    sync_removed SyncRemoved Wild 1 "S6: "
    term_keeps_time_base TermKeepsTimeBase Wild 1 "log-time: log time passes while its stamper runs"
    versions_ignored VersionsIgnored Rooms 0 "R1: an acknowledged write is never lost"
    vote_not_stored VoteNotStored Wild 20 "S14: a vote never goes back or S6: a store opens again"
    votes_hurried VotesHurried SlowDisks 0 "slow-disk: with syncs of "
    waiter_not_told WaiterNotTold Wild 1 "L2: every caller that waits is told"
    wiped_disk_taken WipedDiskTaken Wild 1 "S6: what was durable survives a crash"
}
