//! Bootstraps a new cluster, joins an existing cluster, or rejoins after a restart.
//!
//! # Bootstrapping
//!
//! All instances of a new cluster start with the same member list. The bootstrap entry, the first
//! in the log, names each of them with the id of its store. Only one such entry can exist:
//!
//! - Only the listed member with the lowest id creates it, and only when *every* other listed
//!   member reports an empty log and the same list. A majority would not do: two of three could
//!   bootstrap while the third holds the only disk that remembers an earlier bootstrap.
//! - The other members never create it. They copy it from a member that has it, and only if it
//!   names their own store. So the entry is decided once, on one disk. If that disk is lost, the
//!   instance id returns with a new store, which no copy of the entry names.
//!
//! A missing member is waited for and reported. The operator can start it, or start the other
//! members with a shorter list and add it later. Once there is a leader, the cluster gets a random
//! history id ([`Command::SetHistoryId`](crate::registry::Command::SetHistoryId)), so two clusters
//! never share an id, even with equal lists.
//!
//! # Joining
//!
//! An instance whose id no entry names waits until an operator adds it. If the membership names its
//! id without a store, the leader is expecting it: the [handshake](crate::cluster::identity) opens
//! the gate, and the leader replicates the log.
//!
//! An instance that the bootstrap entry names copies that entry first. A leader's first request
//! syncs the vote before the entries, so a power cut in between would leave a vote and no log: the
//! instance could not vote ([`gate`](crate::cluster::identity::gate)), and could no longer write
//! the bootstrap entry either.
//!
//! If the id belongs to another store, or has served clients before, the instance has lost its
//! disk. It exits, and needs a new id.
//!
//! # Restarting
//!
//! An instance with data handshakes with all its peers before its gate opens, with a short timeout,
//! so that peers that are down do not block it. If a peer remembers more progress of this store
//! than the store holds, or has another history id, the instance exits before it has voted.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use openraft::{Raft, async_runtime::WatchReceiver, errors::Fatal};
use tokio::{sync::watch, time::timeout};

use super::{
    announcer::Announcer,
    bootstrap_status::{Answers, Waiting, addresses},
    local_member::is_sole_voter,
};
use crate::{
    base::ids::{InstanceId, StoreId},
    cluster::{
        Cluster,
        error::ClusterError,
        identity::{fenced::FenceReason, handshaker::Handshaker},
        rpc::{BootstrapAnswer, Introduce, hello::Known},
    },
    storage::{
        StateMachine,
        raft_types::{Member, TypeConfig},
    },
};

/// How often an empty instance queries the listed members.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout for one response, and for all the handshakes at startup together.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

impl BootstrapAnswer {
    /// Returns this instance's bootstrap state as reported to `peer`; `None` while its log is empty
    /// and its member list has not been set yet.
    ///
    /// # Errors
    /// If Raft has stopped.
    pub(in crate::cluster) async fn of(
        raft: &Raft<TypeConfig, StateMachine>,
        handshaker: &Handshaker,
        peer: InstanceId,
    ) -> Result<Option<Self>, Fatal<TypeConfig>> {
        let store = handshaker.store();
        let is_initialised = raft.is_initialized().await?;
        let states = raft.metrics();
        let membership = states.borrow_watched().membership_config.clone();
        if !is_initialised {
            return Ok(handshaker.list().map(|list| Self::Empty { store, list }));
        }
        let is_first = membership.log_id().is_some_and(|id| id.index == 0);
        let nodes = membership.membership().nodes();
        let first: BTreeMap<_, _> =
            nodes.map(|(id, member)| (InstanceId(*id), member.clone())).collect();
        let first = is_first.then_some(first);
        Ok(Some(Self::Founded { store, known: handshaker.known(peer), first }))
    }

    /// Returns the store of the responding instance.
    pub fn store(&self) -> StoreId {
        match self {
            Self::Empty { store, .. } | Self::Founded { store, .. } => *store,
        }
    }
}

/// The initial members, for an instance whose log is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// This instance is the only member of a new cluster, at this address.
    Alone(Member),
    /// These members, by id.
    With(BTreeMap<InstanceId, Member>),
}

impl Bootstrap {
    /// Returns the addresses by instance id.
    pub(crate) fn list(&self, me: InstanceId) -> BTreeMap<InstanceId, String> {
        match self {
            Self::Alone(member) => BTreeMap::from([(me, member.raft_addr.clone())]),
            Self::With(members) => addresses(members),
        }
    }
}

impl Cluster {
    /// Bootstraps or joins a cluster; if this instance is already a member, verifies that it may
    /// continue. `progress` tells operators what it is waiting for.
    ///
    /// # Errors
    /// If this instance has lost its votes, its data conflicts with that of its peers, or Raft
    /// stops.
    pub async fn bootstrap(
        &self,
        bootstrap: Bootstrap,
        progress: &watch::Sender<String>,
    ) -> Result<(), ClusterError> {
        self.handshaker.set_list(bootstrap.list(self.instance));
        let joining = async {
            if self.is_initialised().await? {
                progress.send_replace("handshaking with the other instances".to_owned());
                self.handshake_all(&bootstrap).await;
                if let Some(reason) = self.fence_state().borrow().turned.clone() {
                    return Err(reason.into());
                }
                // No reachable member remembers a vote or an entry that this store has lost, so
                // Raft may receive messages.
                self.handshaker.gate().open();
            }
            match bootstrap {
                Bootstrap::Alone(member) => self.bootstrap_alone(member).await,
                Bootstrap::With(members) => self.bootstrap_with(members, progress).await,
            }
        };
        tokio::select! {
            biased;
            reason = self.wait_fenced() => Err(reason.into()),
            joined = joining => joined,
        }
    }

    /// Waits until this instance is fenced: it must not continue with its data directory.
    pub async fn wait_fenced(&self) -> FenceReason {
        let mut fence = self.fence_state();
        loop {
            if let Some(reason) = fence.borrow_and_update().turned.clone() {
                return reason;
            }
            if fence.changed().await.is_err() {
                std::future::pending::<()>().await; // unreachable: `self` holds the sender
            }
        }
    }

    /// Returns whether the log has its first entry.
    async fn is_initialised(&self) -> Result<bool, ClusterError> {
        let known = self.raft.is_initialized().await;
        known.map_err(ClusterError::raft)
    }

    /// Handshakes with all other members and listed instances, concurrently.
    pub(super) async fn handshake_all(&self, bootstrap: &Bootstrap) {
        let mut others = self.members();
        if let Bootstrap::With(listed) = bootstrap {
            for (id, member) in listed {
                others.entry(*id).or_insert_with(|| member.clone());
            }
        }
        let announcer = Announcer::new(self);
        let announcing = announcer.announce_to_all(others, RESPONSE_TIMEOUT);
        let _ = timeout(RESPONSE_TIMEOUT, announcing).await;
    }

    async fn bootstrap_alone(&self, member: Member) -> Result<(), ClusterError> {
        if !self.is_initialised().await? {
            let member = Member { store: Some(self.handshaker.store()), ..member };
            self.initialise(BTreeMap::from([(self.instance, member)])).await?;
        }
        if is_sole_voter(&self.raft) {
            // No other instance can be the leader, so there is no need to wait for a timeout.
            let elected = self.raft.trigger().elect(false).await;
            elected.map_err(ClusterError::raft)?;
        }
        Ok(())
    }

    /// Writes the bootstrap entry as the first entry of the log.
    async fn initialise(&self, members: BTreeMap<InstanceId, Member>) -> Result<(), ClusterError> {
        let nodes: BTreeMap<u64, Member> =
            members.into_iter().map(|(id, member)| (id.0, member)).collect();
        let initialised = self.raft.initialize(nodes).await;
        let initialised = initialised.map_err(|error| ClusterError::Found(error.into()));
        if initialised.is_err() && !self.is_initialised().await? {
            return initialised;
        }
        // The log now holds this entry, or the entries that a faster leader has replicated.
        self.handshaker.gate().open();
        Ok(())
    }

    async fn bootstrap_with(
        &self,
        members: BTreeMap<InstanceId, Member>,
        progress: &watch::Sender<String>,
    ) -> Result<(), ClusterError> {
        loop {
            if self.is_initialised().await? {
                return Ok(());
            }
            let answers = self.query_all(&members).await;
            // Write the entry if this store may; otherwise wait for the leader to replicate it.
            if let Some(first) = self.bootstrap_entry(&members, &answers) {
                return self.initialise(first).await;
            }
            if is_in_later_membership(self.handshaker.store(), &answers) {
                self.handshaker.gate().open();
            }
            let fence = self.fence_state().borrow().clone();
            let waiting = Waiting { me: self.instance, members: &members, answers: &answers };
            progress.send_replace(waiting.text(&fence, self.handshaker.gate().is_open()));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn query_all(&self, members: &BTreeMap<InstanceId, Member>) -> Answers {
        let others = members.iter().filter(|(id, _)| **id != self.instance);
        let asking = others.map(|(id, member)| async move {
            let answer = self.network.ask(*id, member, Introduce, RESPONSE_TIMEOUT).await;
            (*id, answer)
        });
        join_all(asking).await.into_iter().collect()
    }

    /// Returns the members for the log's first entry, if another instance has that entry and it
    /// names this store, or if this instance may create the entry now.
    fn bootstrap_entry(
        &self,
        members: &BTreeMap<InstanceId, Member>,
        answers: &Answers,
    ) -> Option<BTreeMap<InstanceId, Member>> {
        let mine = (self.instance, self.handshaker.store());
        entry_to_copy(mine, answers).or_else(|| entry_to_create(mine, members, answers))
    }
}

/// Returns the bootstrap entry that another member holds, if it names this store.
fn entry_to_copy(
    (me, store): (InstanceId, StoreId),
    answers: &Answers,
) -> Option<BTreeMap<InstanceId, Member>> {
    answers.values().find_map(|answer| match answer {
        Ok(BootstrapAnswer::Founded { first: Some(first), .. }) => {
            first.get(&me).is_some_and(|named| named.store == Some(store)).then(|| first.clone())
        }
        Ok(BootstrapAnswer::Founded { first: None, .. } | BootstrapAnswer::Empty { .. })
        | Err(_) => None,
    })
}

/// Returns whether a member's log names this store in a membership later than the bootstrap entry.
/// This instance then cannot copy that entry, and receives the whole log from the leader.
fn is_in_later_membership(store: StoreId, answers: &Answers) -> bool {
    answers.values().any(|answer| match answer {
        Ok(BootstrapAnswer::Founded {
            known: Known::Named { store: Some(named), .. },
            first,
            ..
        }) => first.is_none() && *named == store,
        Ok(BootstrapAnswer::Founded { .. } | BootstrapAnswer::Empty { .. }) | Err(_) => false,
    })
}

/// Creates the bootstrap entry, if this instance has the lowest id in its list and every other
/// listed instance reports an empty log, the same list and a distinct store.
fn entry_to_create(
    (me, store): (InstanceId, StoreId),
    members: &BTreeMap<InstanceId, Member>,
    answers: &Answers,
) -> Option<BTreeMap<InstanceId, Member>> {
    if members.first_key_value()?.0 != &me {
        return None;
    }
    let expected = addresses(members);
    let store_of = |id: &InstanceId| match answers.get(id) {
        None if *id == me => Some(store),
        Some(Ok(BootstrapAnswer::Empty { store, list })) if *list == expected => Some(*store),
        Some(_) | None => None,
    };
    let entry: Option<BTreeMap<_, _>> = members
        .iter()
        .map(|(id, member)| Some((*id, Member { store: Some(store_of(id)?), ..member.clone() })))
        .collect();
    // Two instances with the same store id run on copies of one data directory.
    let stores: BTreeSet<_> =
        entry.iter().flatten().filter_map(|(_, member)| member.store).collect();
    entry.filter(|entry| stores.len() == entry.len())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::cluster::rpc::CallError;

    pub(in crate::cluster) type Members = BTreeMap<InstanceId, Member>;

    pub(in crate::cluster) fn list(ids: &[u64]) -> Members {
        ids.iter().map(|id| (InstanceId(*id), Member::at(format!("host-{id}:7000")))).collect()
    }

    pub(in crate::cluster) fn empty(
        store: u128,
        ids: &[u64],
    ) -> Result<BootstrapAnswer, CallError> {
        Ok(BootstrapAnswer::Empty { store: StoreId(store), list: addresses(&list(ids)) })
    }

    fn founded(first: Option<Members>) -> Result<BootstrapAnswer, CallError> {
        Ok(BootstrapAnswer::Founded { store: StoreId(1), known: Known::Unknown, first })
    }

    pub(in crate::cluster) fn answers(of: &[(u64, Result<BootstrapAnswer, CallError>)]) -> Answers {
        of.iter().map(|(id, answer)| (InstanceId(*id), answer.clone())).collect()
    }

    fn mine(id: u64) -> (InstanceId, StoreId) {
        (InstanceId(id), StoreId(u128::from(id) * 10))
    }

    #[test]
    fn the_lowest_id_bootstraps_once_all_members_report_an_empty_log() {
        let (three, ids) = (list(&[1, 2, 3]), [1, 2, 3]);
        let all = answers(&[(2, empty(20, &ids)), (3, empty(30, &ids))]);
        let entry = entry_to_create(mine(1), &three, &all).unwrap();
        let stores: Vec<_> = entry.values().map(|member| member.store.unwrap().0).collect();
        assert_eq!(stores, [10, 20, 30]);
        assert_eq!(entry[&InstanceId(2)].raft_addr, "host-2:7000");

        assert_eq!(entry_to_create(mine(2), &three, &all), None, "only the lowest decides");
        for short in [
            answers(&[(2, empty(20, &ids))]),
            answers(&[(2, empty(20, &ids)), (3, Err(CallError::Lost))]),
            answers(&[(2, empty(20, &ids)), (3, empty(30, &[1, 3]))]),
            answers(&[(2, empty(20, &ids)), (3, founded(None))]),
            answers(&[(2, empty(20, &ids)), (3, empty(20, &ids))]),
        ] {
            assert_eq!(entry_to_create(mine(1), &three, &short), None, "{short:?}");
        }
        assert_eq!(entry_to_create(mine(4), &three, &all), None, "it is not on its list");
    }

    #[test]
    fn the_bootstrap_entry_is_copied_only_by_the_stores_that_it_names() {
        let named = |stores: [u128; 2]| {
            let members = list(&[1, 2]).into_iter().zip(stores);
            let with =
                |((id, member), store)| (id, Member { store: Some(StoreId(store)), ..member });
            members.map(with).collect::<Members>()
        };
        let first = named([10, 20]);
        let heard = answers(&[(1, founded(Some(first.clone())))]);
        assert_eq!(entry_to_copy(mine(2), &heard), Some(first));
        let other = answers(&[(1, founded(Some(named([10, 21]))))]);
        assert_eq!(entry_to_copy(mine(2), &other), None, "it names a store that was lost");
        assert_eq!(entry_to_copy(mine(2), &answers(&[(1, founded(None))])), None);
    }

    #[test]
    fn a_founder_that_comes_after_a_change_of_the_members_gets_the_log_from_the_leader() {
        let says = |store: u128, first: Option<Members>| {
            let known = Known::Named { store: Some(StoreId(store)), lived: false };
            answers(&[(1, Ok(BootstrapAnswer::Founded { store: StoreId(10), known, first }))])
        };
        assert!(is_in_later_membership(StoreId(20), &says(20, None)));
        assert!(
            !is_in_later_membership(StoreId(20), &says(20, Some(list(&[1, 2])))),
            "it copies that"
        );
        assert!(
            !is_in_later_membership(StoreId(20), &says(21, None)),
            "another store bears the number"
        );
        assert!(
            !is_in_later_membership(StoreId(20), &answers(&[(1, founded(None))])),
            "it is not named"
        );
    }
}
