//! Tracks the vote and last log id that each store has acknowledged, to detect a data directory
//! that was rolled back to an older copy.
//!
//! # Ordering
//!
//! Progress is ordered by vote, then by last log id. A log alone may legitimately shrink, when a
//! later leader truncates uncommitted entries (Raft, section 5.3). But then the vote is higher, and
//! a vote never decreases. One vote has one leader, which never truncates entries that it has
//! matched in a follower's log, so under one vote the acknowledged log id never decreases either.
//! The vote's committed flag is ignored, because it need not be durable before the next entry is.
//!
//! # What is recorded and compared
//!
//! Only progress that a store has *acknowledged* is recorded, because only that is known to be on
//! its disk: entries that it reported to its leader as durable, and votes that it granted. A
//! handshake may report more (the tail of the log may be about to be truncated), so only the vote
//! is recorded from it. A member reports the higher of its log at startup and the progress that it
//! has acknowledged since ([`Acknowledged`]). That is never less than its peers have recorded,
//! unless its disk was rolled back.

use std::{
    cmp::Ordering,
    fmt, io,
    sync::{Arc, Mutex},
};

use openraft::{RaftLogReader as _, storage::RaftLogStorage, vote::RaftLeaderId as _};
use serde::{Deserialize, Serialize};

use crate::{
    base::mutex,
    storage::raft_types::{LogId, TypeConfig, Vote},
};

/// A vote, and a log id that was acknowledged under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The vote.
    #[serde(with = "crate::storage::raft_codec")]
    pub vote: Vote,
    /// The log id; `None` before the first entry.
    #[serde(with = "crate::storage::raft_codec")]
    pub last: Option<LogId>,
}

impl Default for Progress {
    /// Returns the progress of an empty log.
    fn default() -> Self {
        Self::of_vote(Vote::new(0, 0))
    }
}

impl Progress {
    /// Returns the progress of a store that has granted a vote.
    pub fn of_vote(vote: Vote) -> Self {
        Self { vote, last: None }
    }

    /// Returns whether this has a lower vote than `other`, or the same vote and a lower log id.
    pub fn is_behind(&self, other: &Self) -> bool {
        self.compare(other) == Ordering::Less
    }

    /// Returns the greater of the two values.
    pub fn further(self, other: Self) -> Self {
        if self.is_behind(&other) { other } else { self }
    }

    fn compare(&self, other: &Self) -> Ordering {
        let vote = self.vote.leader_id.cmp(&other.vote.leader_id);
        vote.then_with(|| self.last.cmp(&other.last))
    }
}

/// Reads a store's vote and last log id at startup.
///
/// # Errors
/// If the log cannot be read.
pub(in crate::cluster) async fn held(
    log: &mut impl RaftLogStorage<TypeConfig>,
) -> io::Result<Progress> {
    let vote = log.get_log_reader().await.read_vote().await?;
    let vote = vote.unwrap_or(Progress::default().vote);
    Ok(Progress { vote, last: log.get_log_state().await?.last_log_id })
}

/// Formats the vote and the last entry for operators.
impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let leader = &self.vote.leader_id;
        write!(f, "vote {}-{}, ", leader.term(), leader.node_id())?;
        match &self.last {
            Some(last) => {
                let by = last.committed_leader_id();
                write!(f, "entry {} of term {}-{}", last.index, by.term, by.node_id)
            }
            None => write!(f, "no entry"),
        }
    }
}

/// The highest vote and log id that this instance has acknowledged; clones share them.
#[derive(Clone, Debug, Default)]
pub struct Acknowledged(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The maximum of the log's progress at startup and all acknowledgements since.
    reported: Progress,
    /// The highest acknowledgement since the start.
    since_start: Option<Progress>,
}

impl Acknowledged {
    /// Starts from the progress that the log held at startup.
    pub fn begin(held: Progress) -> Self {
        Self(Arc::new(Mutex::new(State { reported: held, since_start: None })))
    }

    /// Returns the highest progress that this instance reports in handshakes.
    pub fn now(&self) -> Progress {
        mutex::lock(&self.0).reported
    }

    /// Returns the highest acknowledgement since the start, for the peers to remember.
    pub fn since_start(&self) -> Option<Progress> {
        mutex::lock(&self.0).since_start
    }

    /// Records an acknowledgement. Call this before sending it, so that no peer remembers more than
    /// this instance reports.
    pub fn note(&self, progress: Progress) {
        let mut state = mutex::lock(&self.0);
        state.reported = state.reported.further(progress);
        let before = state.since_start.unwrap_or_default();
        state.since_start = Some(before.further(progress));
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderIdExt as _;

    use super::*;

    type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;

    fn at(vote: (u64, u64), last: Option<(u64, u64)>) -> Progress {
        let last = last.map(|(term, index)| LogId::new(LeaderId::new_committed(term, 1), index));
        Progress { vote: Vote::new(vote.0, vote.1), last }
    }

    #[test]
    fn progress_is_ordered_by_vote_and_then_by_log_id() {
        let ascending = [
            at((0, 0), None),
            at((3, 1), None),
            at((3, 1), Some((2, 9))),
            at((3, 1), Some((2, 10))),
            at((3, 1), Some((3, 10))),
            // A later leader has truncated uncommitted entries.
            at((3, 2), Some((2, 8))),
            at((4, 1), None),
        ];
        for pair in ascending.windows(2) {
            assert!(pair[0].is_behind(&pair[1]) && !pair[1].is_behind(&pair[0]), "{pair:?}");
            assert_eq!(pair[0].further(pair[1]), pair[1]);
        }
        let committed = Progress { vote: Vote::new_committed(3, 1), last: None };
        assert!(!at((3, 1), None).is_behind(&committed), "that mark need not be durable");
    }

    #[test]
    fn reported_progress_never_decreases() {
        let acknowledged = Acknowledged::begin(at((3, 1), Some((2, 9))));
        assert_eq!(acknowledged.since_start(), None);
        acknowledged.note(at((3, 1), Some((2, 4))));
        assert_eq!(acknowledged.now(), at((3, 1), Some((2, 9))));
        assert_eq!(acknowledged.since_start(), Some(at((3, 1), Some((2, 4)))));
        acknowledged.note(Progress::of_vote(Vote::new(4, 2)));
        assert_eq!(acknowledged.now(), at((4, 2), None));
    }
}
