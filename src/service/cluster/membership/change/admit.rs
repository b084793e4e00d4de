//! Adds a learner, changes a member's address, and promotes a learner to voter.

use std::{collections::BTreeMap, io, time::Duration};

use openraft::{ChangeMembers, async_runtime::WatchReceiver};

use super::{
    ChangeError, Leading, START_EMPTY, apply, find, is_caught_up, lag, node, not_a_member,
};
use crate::{
    base::ids::{InstanceId, StoreId},
    cluster::{liveness::lease::LOST_AFTER, rpc::Introduce},
    storage::raft_types::Member,
};

/// The timeout of a probe for the store at an address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Leading<'_> {
    /// Adds an instance as a learner. If it is already a member, changes its address instead.
    pub(super) async fn add(
        &self,
        instance: InstanceId,
        member: Member,
    ) -> Result<String, ChangeError> {
        let id = instance.0;
        if id == 0 {
            let why = "0 is not a valid node id: ids begin at 1";
            return Err(ChangeError::Refused(why.to_owned()));
        }
        let address = member.raft_addr.clone();
        let me = *self.raft.node_id();
        if node(self.raft, me).is_some_and(|own| own.raft_addr.is_empty()) && id != me {
            return Err(ChangeError::Refused(format!(
                "no instance reaches instance {me}, because it has no --raft-addr: start it again \
                 with one, and repeat this"
            )));
        }
        if let Some((other, spelled)) = self.other_member_at(instance, &address).await
            // Members may exchange their addresses.
            && !self.is_found_at(instance, &member).await
        {
            let alias = if spelled == address { String::new() } else { format!(" (as {spelled})") };
            return Err(ChangeError::Refused(format!(
                "{address} is the address of instance {other}{alias}: give the address that \
                 instance {id} has for itself"
            )));
        }
        if let Some(known) = node(self.raft, id) {
            return self.move_to(instance, known, member).await;
        }
        if self.view.read(|registry| registry.instance(instance).is_some()) {
            return Err(ChangeError::Refused(format!(
                "instance {id} was a member before, and a node id is never reused: give the new \
                 instance an unused node id"
            )));
        }
        apply(
            self.raft,
            ChangeMembers::AddNodes(BTreeMap::from([(id, Member::at(address.clone()))])),
        )
        .await?;
        Ok(added(id, &address))
    }

    /// Returns the id of another member that has this address, and that member's address as it is
    /// written in the membership.
    async fn other_member_at(&self, instance: InstanceId, address: &str) -> Option<(u64, String)> {
        let mut members: BTreeMap<String, u64> = {
            let states = self.raft.metrics();
            let now = states.borrow_watched();
            let members = now.membership_config.nodes().filter(|(id, _)| **id != instance.0);
            members.map(|(id, member)| (member.raft_addr.clone(), *id)).collect()
        };
        let same = self.network.same_as(address, members.keys().cloned().collect()).await;
        let other = same.into_iter().next()?;
        members.remove_entry(&other).map(|(address, id)| (id, address))
    }

    /// Returns whether a member already responds at the address in `new`. The leader cannot dial
    /// itself. It relies on a follower that has found it there, and that says so by naming its
    /// store, which an operator's request never does.
    async fn is_found_at(&self, instance: InstanceId, new: &Member) -> bool {
        let Some(known) = node(self.raft, instance.0) else { return false };
        if instance.0 == *self.raft.node_id() {
            return new.store.is_some() && new.store == known.store;
        }
        self.network.probe_store(instance, new, PROBE_TIMEOUT).await.is_ok()
    }

    /// Changes a member's address.
    async fn move_to(
        &self,
        instance: InstanceId,
        known: Member,
        new: Member,
    ) -> Result<String, ChangeError> {
        let (id, address) = (instance.0, new.raft_addr.clone());
        let lived = self.view.read(|registry| registry.incarnation(instance)).0 > 0;
        let store = known.store.or_else(|| self.peers.store(instance));
        let moved = Member { raft_addr: address.clone(), store: known.store };
        let is_me = id == *self.raft.node_id();
        let is_another = known.raft_addr != address;
        if is_me
            && is_another
            && !self.raft.voter_ids().eq([id])
            && !self.is_found_at(instance, &new).await
            && self.network.same_as(&address, vec![known.raft_addr.clone()]).await.is_empty()
        {
            return Err(ChangeError::Refused(format!(
                "instance {id} leads and is reached at {}: stop it first, then repeat this at \
                 another instance, and start it at the new address with its data",
                known.raft_addr
            )));
        }
        let mut is_running = !is_me && self.is_heard(id, LOST_AFTER);
        if is_running && is_another {
            is_running = self.responds_at_new_address(instance, &known, &moved, store).await?;
        }
        apply(self.raft, ChangeMembers::SetNodes(BTreeMap::from([(id, moved)]))).await?;
        if !lived && store.is_none() {
            return Ok(added(id, &address));
        }
        if is_running || is_me {
            return Ok(format!("instance {id} is now reached at {address}"));
        }
        Ok(format!(
            "instance {id} is now looked for at {address}; start it there with its data directory \
             as it is (an empty one would be refused) and --raft-addr for the new address"
        ))
    }

    /// Probes a recently active member before its address changes. Returns true if it already
    /// responds at the new address, and false if it has been stopped.
    ///
    /// # Errors
    /// If the member may still run at its old address only. The change would then cut off a healthy
    /// member.
    async fn responds_at_new_address(
        &self,
        instance: InstanceId,
        known: &Member,
        moved: &Member,
        store: Option<StoreId>,
    ) -> Result<bool, ChangeError> {
        let id = instance.0;
        let why = match self.network.probe_store(instance, moved, PROBE_TIMEOUT).await {
            Ok(found) if found == store => return Ok(true),
            Ok(_) => "another store answers there".to_owned(),
            Err(error) => error.to_string(),
        };
        // The member counts as stopped only if a connection to its old address, or the handshake
        // there, is refused. After a timeout it may merely be slow.
        let gone = [io::ErrorKind::ConnectionRefused, io::ErrorKind::ConnectionAborted];
        let still = self.network.probe_store(instance, known, PROBE_TIMEOUT).await;
        if still.is_err_and(|error| gone.contains(&error.kind())) {
            return Ok(false);
        }
        Err(ChangeError::Refused(format!(
            "instance {id} runs and is reached at {}, but not at {} ({why}): stop it first, then \
             repeat this, and start it at the new address with its data",
            known.raft_addr, moved.raft_addr
        )))
    }

    /// Promotes a learner to voter, if it is reachable and has caught up.
    pub(super) async fn promote(&self, instance: InstanceId) -> Result<String, ChangeError> {
        let (id, raft) = (instance.0, self.raft);
        match find(raft, id) {
            None => return Err(not_a_member(raft, id)),
            Some(true) => return Ok(format!("instance {id} votes already")),
            Some(false) => {}
        }
        // A few large entries can take minutes on a thin line, so a small lag is not enough.
        let goal = raft.metrics().borrow_watched().cluster_committed;
        let has_reached_goal = || {
            let states = raft.metrics();
            let now = states.borrow_watched();
            now.replication.as_ref().and_then(|known| *known.get(&id)?) >= goal
        };
        let is_ready =
            || self.is_heard(id, LOST_AFTER) && is_caught_up(raft, id) && has_reached_goal();
        self.wait_until(is_ready).await?;
        if !is_ready() {
            let state = match (self.network.transfers().snapshots().get(&instance), lag(raft, id)) {
                (Some(snapshot), _) => format!("{snapshot};"),
                _ if !self.is_heard(id, LOST_AFTER) => {
                    format!("is not reached{}; start it, and", self.why(instance))
                }
                (None, Some(lag)) => format!("is still {lag} entries behind;"),
                (None, None) => "is receiving its first entries;".to_owned(),
            };
            return Err(ChangeError::Refused(format!(
                "instance {id} {state} promote it when it has caught up"
            )));
        }
        let store = self.record_store(instance).await?;
        // The recorded store must still be the store of the learner's latest handshake.
        if self.peers.store(instance) != Some(store) {
            return Err(ChangeError::Refused(format!(
                "another store answers as instance {id} now; remove it, and add it under an \
                 unused node id"
            )));
        }
        apply(raft, ChangeMembers::AddVoterIds([id].into())).await?;
        Ok(format!("instance {id} votes"))
    }

    /// Requests a learner's store id and records it in the membership, permanently. This precedes
    /// promotion, because a store votes only if its own log names it.
    async fn record_store(&self, instance: InstanceId) -> Result<StoreId, ChangeError> {
        let id = instance.0;
        let known = node(self.raft, id).ok_or_else(|| not_a_member(self.raft, id))?;
        let asked = self.network.ask(instance, &known, Introduce, PROBE_TIMEOUT).await;
        let store = asked.map(|standing| standing.store()).map_err(|error| {
            ChangeError::Refused(format!(
                "instance {id} does not say which store it has ({error}); promote it again when it \
                 is reached"
            ))
        })?;
        match known.store {
            Some(recorded) if recorded == store => {}
            Some(recorded) => {
                return Err(ChangeError::Refused(format!(
                    "node id {id} belongs to store {recorded}, and {store} answers: a node id is \
                     never reused; remove it, and add it under an unused node id"
                )));
            }
            None => {
                let recorded = Member { store: Some(store), ..known };
                apply(self.raft, ChangeMembers::SetNodes(BTreeMap::from([(id, recorded)]))).await?;
            }
        }
        Ok(store)
    }
}

/// Returns the operator's message for a new learner that has no data yet.
fn added(id: u64, address: &str) -> String {
    format!(
        "instance {id} at {address} is a learner; {START_EMPTY}, and `EMNetChain cluster promote \
         {id}` lets it vote when it has caught up"
    )
}
