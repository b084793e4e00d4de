//! Explains to operators what an instance with an empty log is waiting for, and what they can do.

use std::collections::BTreeMap;

use crate::{
    base::ids::InstanceId,
    cluster::{
        identity::fenced::FenceState,
        rpc::{BootstrapAnswer, CallError},
    },
    storage::raft_types::Member,
};

/// Returns the addresses in a member list.
pub(crate) fn addresses(members: &BTreeMap<InstanceId, Member>) -> BTreeMap<InstanceId, String> {
    members.iter().map(|(id, member)| (*id, member.raft_addr.clone())).collect()
}

/// The responses of the other listed instances.
pub(super) type Answers = BTreeMap<InstanceId, Result<BootstrapAnswer, CallError>>;

/// What an instance with an empty log knows while it waits.
pub(super) struct Waiting<'a> {
    pub(crate) me: InstanceId,
    pub(crate) members: &'a BTreeMap<InstanceId, Member>,
    pub(crate) answers: &'a Answers,
}

impl Waiting<'_> {
    fn named(&self, id: InstanceId) -> String {
        let address = self.members.get(&id).map(|member| member.raft_addr.as_str());
        format!("{} ({})", id.0, address.unwrap_or("?"))
    }

    /// Returns a sentence that says what is waited for and what an operator can do.
    pub(crate) fn text(&self, fence: &FenceState, is_known: bool) -> String {
        let me = self.me.0;
        if let Some((entry, by)) = fence.removed {
            return removed_text(self.me, entry, by);
        }
        if is_known {
            return "the cluster knows this instance; waiting for its leader".to_owned();
        }
        let founded =
            self.answers.values().any(|it| matches!(it, Ok(BootstrapAnswer::Founded { .. })));
        if founded || !self.members.contains_key(&self.me) {
            let absent = self.absent();
            let unheard = if founded || absent.is_empty() {
                String::new()
            } else {
                format!("; no answer from {}", absent.join(", "))
            };
            return format!(
                "waiting to be added to the cluster; on a member: EMNetChain cluster add \
                 {me}=HOST:PORT{unheard}"
            );
        }
        let differing: Vec<String> = self
            .answers
            .iter()
            .filter(|(_, it)| {
                let own = addresses(self.members);
                matches!(it, Ok(BootstrapAnswer::Empty { list, .. }) if *list != own)
            })
            .map(|(id, _)| self.named(*id))
            .collect();
        if !differing.is_empty() {
            return format!(
                "bootstrapping the cluster: {} was started with a different --initial-cluster; \
                 start all members with the same list",
                differing.join(", ")
            );
        }
        let absent = self.absent();
        if absent.is_empty() {
            let first = self.members.keys().next().copied().unwrap_or(self.me);
            return format!("bootstrapping the cluster: waiting for instance {} to begin", first.0);
        }
        format!(
            "bootstrapping the cluster: waiting for {}; all listed members must be running: start \
             the missing ones. If none of them has ever served, you may instead start the others \
             with a shorter --initial-cluster and add them later (EMNetChain cluster add)",
            absent.join(", ")
        )
    }

    /// Returns the listed instances that did not respond, each with its address and the error.
    fn absent(&self) -> Vec<String> {
        let silent =
            self.answers.iter().filter_map(|(id, answer)| Some((id, answer.as_ref().err()?)));
        silent.map(|(id, why)| format!("{}: {why}", self.named(*id))).collect()
    }
}

/// Returns the message for an instance that has been removed.
pub(crate) fn removed_text(me: InstanceId, entry: u64, by: InstanceId) -> String {
    format!(
        "this instance was removed from the cluster by entry {entry}, according to instance {}; \
         stop it, unless `cluster replace` is to take it back: id {} is never used again, and a \
         new instance needs an empty data directory",
        by.0, me.0
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::bootstrap::tests::{answers, empty, list};

    #[test]
    fn the_bootstrap_status_names_the_obstacle_and_the_remedy() {
        let members = list(&[1, 2, 3]);
        let text = |me: u64, answers: &Answers, fence: &FenceState, is_known: bool| {
            let me = InstanceId(me);
            Waiting { me, members: &members, answers }.text(fence, is_known)
        };
        let nothing = FenceState::default();
        let ids = [1, 2, 3];
        let missing = answers(&[
            (2, empty(20, &ids)),
            (3, Err(CallError::Unreachable("nothing listens".to_owned()))),
        ]);
        let told = text(1, &missing, &nothing, false);
        assert!(
            told.contains("3 (host-3:7000): cannot be reached: nothing listens")
                && told.contains("cluster add")
        );
        assert!(!told.contains("2 (host-2"), "{told}");
        let differing = answers(&[(2, empty(20, &[1, 2])), (3, empty(30, &ids))]);
        let told = text(1, &differing, &nothing, false);
        assert!(told.contains("2 (host-2:7000) was started with a different"), "{told}");
        let told =
            text(2, &answers(&[(1, empty(10, &ids)), (3, empty(30, &ids))]), &nothing, false);
        assert!(told.contains("instance 1 to begin"), "{told}");
        let told = text(4, &missing, &nothing, false);
        assert!(told.contains("cluster add 4=HOST:PORT") && told.contains("no answer from 3"));
        let told = text(4, &missing, &nothing, true);
        assert!(told.contains("waiting for its leader"), "{told}");
        let removed = FenceState { removed: Some((7, InstanceId(2))), ..nothing };
        let told = text(3, &missing, &removed, false);
        assert!(told.contains("by entry 7, according to instance 2"), "{told}");
    }
}
