//! Decides from the state digests of several replicas whether the local replica has diverged. The
//! task in `consistency::checker` collects the digests.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::sync::watch;

use crate::base::ids::InstanceId;

/// Why an incarnation ends when its replica has diverged.
pub(crate) const UNFIT: &str = "the registry of this instance differs from that of others";

/// Whether this instance's registry agrees with the other replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Divergence {
    /// No difference is known.
    #[default]
    Fits,
    /// Two digests differed at this entry in a single comparison, and neither had a quorum. That
    /// may be transient, so the replica still serves clients.
    Suspect {
        /// The entry.
        entry: u64,
    },
    /// A second comparison has found conflicting digests, at this entry, and no majority has either
    /// of them. The replica does not serve clients.
    Contested {
        /// The entry.
        entry: u64,
    },
    /// A majority of the voters has another digest at this entry. A replica cannot repair itself,
    /// so this state lasts until another registry is installed.
    Differs {
        /// The entry.
        entry: u64,
    },
}

impl Divergence {
    /// Returns why this replica must not answer clients, and what to do: a sentence without its
    /// full stop. `None` if it may.
    pub fn trouble(self) -> Option<String> {
        match self {
            Self::Fits | Self::Suspect { .. } => None,
            Self::Contested { entry } => Some(format!(
                "the replicas differ at entry {entry}, and no quorum has the same registry: \
                 start the voters that are down, and see \"When replicas differ\" in \
                 deploy/RUNBOOK.md"
            )),
            Self::Differs { entry } => Some(format!(
                "the registry of this instance differs from that of a majority of the voters at \
                 entry {entry}: stop it and give it theirs, by \"When replicas differ\" in \
                 deploy/RUNBOOK.md"
            )),
        }
    }

    /// Returns the state after another comparison.
    pub(in crate::cluster) fn after(self, verdict: Comparison) -> Self {
        match (self, verdict) {
            (Self::Differs { .. }, _) => self,
            (_, Comparison::Differs(entry)) => Self::Differs { entry },
            (Self::Contested { .. }, Comparison::Contested(_)) => self,
            (_, Comparison::Agrees) => Self::Fits,
            (Self::Fits, Comparison::Contested(entry)) => Self::Suspect { entry },
            (_, Comparison::Contested(entry)) => Self::Contested { entry },
            (_, Comparison::Nothing) => self,
        }
    }
}

/// The divergence state of this replica; clones share it.
#[derive(Clone, Debug, Default)]
pub(in crate::cluster) struct SharedDivergence(
    pub(in crate::cluster) Arc<watch::Sender<Divergence>>,
);

/// The digests of one replica, by entry.
pub(in crate::cluster) type DigestsByEntry = BTreeMap<u64, u64>;

/// The result of comparing a replica's digests with the voters' digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Comparison {
    /// Too few replicas have digests at the same entries to decide.
    Nothing,
    /// A majority has the same digest as the replica.
    Agrees,
    /// At this entry another voter has a different digest, and no digest has a majority.
    Contested(u64),
    /// At this entry a majority has another digest.
    Differs(u64),
}

/// Compares the digests of replica `me` with the voters' digests. `electorate` holds one set of
/// voters, or two during joint consensus, when a digest needs a majority of each set.
pub(in crate::cluster) fn judge(
    me: InstanceId,
    known: &BTreeMap<InstanceId, DigestsByEntry>,
    electorate: &[BTreeSet<InstanceId>],
) -> Comparison {
    let mut holders: BTreeMap<u64, BTreeMap<u64, BTreeSet<InstanceId>>> = BTreeMap::new();
    let votes = |id: &InstanceId| electorate.iter().any(|voters| voters.contains(id));
    for (id, digests) in known.iter().filter(|(id, _)| votes(id)) {
        for (entry, digest) in digests {
            holders.entry(*entry).or_default().entry(*digest).or_default().insert(*id);
        }
    }
    let is_majority = |some: &BTreeSet<InstanceId>| {
        let of = |voters: &BTreeSet<_>| 2 * voters.intersection(some).count() > voters.len();
        !electorate.is_empty() && electorate.iter().all(of)
    };
    let decided = |digests: &BTreeMap<u64, BTreeSet<InstanceId>>| {
        digests.iter().find(|(_, some)| is_majority(some)).map(|(digest, _)| *digest)
    };
    let right: DigestsByEntry =
        holders.iter().filter_map(|(entry, digests)| Some((*entry, decided(digests)?))).collect();
    let differs = |digests: &DigestsByEntry| {
        let mut differing = digests
            .iter()
            .filter(|(entry, digest)| right.get(entry).is_some_and(|majority| majority != *digest));
        differing.next().map(|(entry, _)| *entry)
    };
    let Some(mine) = known.get(&me) else { return Comparison::Nothing };
    if let Some(entry) = differs(mine) {
        return Comparison::Differs(entry);
    }
    let agreed = mine.keys().rev().find(|entry| right.contains_key(entry));
    // A voter that a quorum contradicts at another entry casts no suspicion on other replicas.
    let sound = |id: &InstanceId| known.get(id).is_some_and(|digests| differs(digests).is_none());
    let contested = mine.iter().rev().find(|(entry, digest)| {
        let others = holders.get(entry).into_iter().flatten().filter(|(other, _)| other != digest);
        !right.contains_key(entry) && others.flat_map(|(_, some)| some).any(sound)
    });
    match (agreed, contested) {
        (None, None) => Comparison::Nothing,
        (agreed, Some((entry, _))) if agreed < Some(entry) => Comparison::Contested(*entry),
        (_, _) => Comparison::Agrees,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses text such as `64:a 128:b` into digests by entry.
    fn points(text: &str) -> DigestsByEntry {
        let point = |text: &str| {
            let (entry, digest) = text.split_once(':').unwrap();
            (entry.parse().unwrap(), u64::from(digest.as_bytes()[0]))
        };
        text.split_whitespace().map(point).collect()
    }

    fn verdict(me: u64, electorate: &[&[u64]], known: &[(u64, &str)]) -> Comparison {
        let set = |ids: &&[u64]| ids.iter().copied().map(InstanceId).collect();
        let electorate: Vec<BTreeSet<InstanceId>> = electorate.iter().map(set).collect();
        let known = known.iter().map(|(id, text)| (InstanceId(*id), points(text))).collect();
        judge(InstanceId(me), &known, &electorate)
    }

    const THREE: &[&[u64]] = &[&[1, 2, 3]];
    const FIVE: &[&[u64]] = &[&[1, 2, 3, 4, 5]];

    #[test]
    fn a_majority_decides() {
        let all = [(1, "64:a"), (2, "64:a"), (3, "64:x")];
        assert_eq!(verdict(1, THREE, &all), Comparison::Agrees);
        assert_eq!(verdict(2, THREE, &all), Comparison::Agrees);
        assert_eq!(verdict(3, THREE, &all), Comparison::Differs(64));
        assert_eq!(verdict(1, THREE, &all[..2]), Comparison::Agrees, "two of three are a majority");
        assert_eq!(verdict(1, &[&[1]], &[(1, "64:a")]), Comparison::Agrees, "one of one is");
        let split = [(1, "64:a"), (2, "64:a"), (3, "64:x"), (4, "64:y"), (5, "64:a")];
        assert_eq!(verdict(4, FIVE, &split), Comparison::Differs(64));
    }

    #[test]
    fn conflicting_digests_without_a_majority_are_contested() {
        for me in [1, 3] {
            let two = [(1, "64:a"), (3, "64:x")];
            assert_eq!(verdict(me, THREE, &two), Comparison::Contested(64));
            assert_eq!(verdict(me, &[&[1, 3]], &two), Comparison::Contested(64), "an even number");
        }
        let halves = [(1, "64:a"), (2, "64:a"), (3, "64:x"), (4, "64:x")];
        for me in 1..=4 {
            assert_eq!(verdict(me, FIVE, &halves), Comparison::Contested(64));
        }
        let three = [(1, "64:a"), (2, "64:b"), (3, "64:c")];
        assert_eq!(verdict(2, THREE, &three), Comparison::Contested(64));
    }

    #[test]
    fn digests_are_compared_only_at_shared_entries() {
        assert_eq!(verdict(1, THREE, &[(1, "64:a")]), Comparison::Nothing);
        let apart = [(1, "64:a 70:b"), (2, "128:x 130:y"), (3, "128:x 131:z")];
        assert_eq!(verdict(1, THREE, &apart), Comparison::Nothing, "one that lags");
        let fresh = [(1, "131:z"), (2, "64:a 128:x 131:z"), (3, "64:a 128:x 130:y")];
        assert_eq!(verdict(1, THREE, &fresh), Comparison::Agrees, "one that was just started");
        assert_eq!(verdict(1, &[], &[(1, "0:a"), (2, "0:b")]), Comparison::Nothing, "not founded");
    }

    #[test]
    fn a_diverged_voter_cannot_contest_later_digests() {
        let all = [(1, "64:a 70:b"), (2, "64:a 71:c"), (3, "64:x 70:y")];
        assert_eq!(verdict(1, THREE, &all), Comparison::Agrees);
        assert_eq!(verdict(3, THREE, &all), Comparison::Differs(64));
        let since = [(1, "64:a 70:b"), (2, "64:a 71:c"), (3, "64:a 70:y")];
        assert_eq!(verdict(1, THREE, &since), Comparison::Contested(70), "it is not found out yet");
        let later = [(1, "64:a 70:b 72:d"), (2, "64:a 72:d"), (3, "64:a 70:y")];
        assert_eq!(verdict(1, THREE, &later), Comparison::Agrees, "it was settled since");
    }

    #[test]
    fn learners_are_judged_and_do_not_count() {
        let all = [(1, "64:a"), (2, "64:a"), (4, "64:x")];
        assert_eq!(verdict(4, THREE, &all), Comparison::Differs(64));
        let alone = [(1, "64:a"), (4, "64:x"), (5, "64:x")];
        assert_eq!(verdict(1, THREE, &alone), Comparison::Nothing);
        assert_eq!(verdict(4, THREE, &alone), Comparison::Contested(64));
        assert_eq!(verdict(4, &[&[1]], &alone), Comparison::Differs(64));
    }

    #[test]
    fn while_voters_change_both_sets_must_agree() {
        let joint: &[&[u64]] = &[&[1, 2, 3], &[3, 4, 5]];
        let some = [(1, "64:a"), (2, "64:a"), (3, "64:x")];
        assert_eq!(verdict(3, joint, &some), Comparison::Contested(64));
        let more = [(1, "64:a"), (2, "64:a"), (3, "64:x"), (4, "64:a"), (5, "64:a")];
        assert_eq!(verdict(3, joint, &more), Comparison::Differs(64));
    }

    #[test]
    fn a_conflict_must_repeat_and_divergence_is_permanent() {
        let doubt = Divergence::Fits.after(Comparison::Contested(64));
        assert_eq!((doubt, doubt.trouble()), (Divergence::Suspect { entry: 64 }, None));
        assert_eq!(doubt.after(Comparison::Agrees), Divergence::Fits);
        let contested = doubt.after(Comparison::Contested(70));
        assert!(contested.trouble().unwrap().contains("at entry 70"));
        assert_eq!(contested.after(Comparison::Nothing), contested, "silence settles nothing");
        assert_eq!(contested.after(Comparison::Contested(99)), contested, "it is said once");
        assert_eq!(contested.after(Comparison::Agrees), Divergence::Fits);
        let differs = contested.after(Comparison::Differs(64));
        assert!(differs.trouble().unwrap().contains("at entry 64"));
        assert_eq!(differs.after(Comparison::Agrees), differs);
    }
}
