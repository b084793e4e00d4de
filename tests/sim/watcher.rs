//! Checks R4 in every scenario, with a *watcher*: a simulated back end that follows the events of
//! all chains. It keeps switching instances, even within an entry's events, and is sometimes
//! offline. The rooms that it rebuilds from the events must equal the instance's rooms.

use std::collections::{BTreeMap, BTreeSet};

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::{
    registry::{ChainScope, Registry, Rules},
    storage::{FeedId, RegistryView, ResetCause},
};

use crate::mirror::Mirror;

#[derive(Default)]
pub(crate) struct Watcher {
    /// Planted bug: the watcher misses every seventh event.
    pub(crate) omits: bool,
    mirror: Mirror,
    last: Option<FeedId>,
    /// The id of the last event before a restore, kept until the watcher is told of the restore.
    stale: Option<FeedId>,
    /// The instances whose registries the mirror has been compared with since the last restore.
    pub(crate) agreed_with: BTreeSet<InstanceId>,
    events: u64,
    /// The first and the last entry that each instance has applied since its start or snapshot.
    applied: BTreeMap<InstanceId, (u64, u64)>,
}

impl Watcher {
    /// Returns a fresh watcher for a newly bootstrapped cluster, with the same planted bug.
    pub(crate) fn fresh(&self) -> Self {
        Self { omits: self.omits, ..Self::default() }
    }

    pub(crate) fn expect_restore(&mut self) {
        self.stale = Some(self.last.take().expect("it has watched"));
        self.agreed_with.clear();
    }

    pub(crate) fn on_start(&mut self, who: InstanceId) {
        self.applied.remove(&who);
    }

    /// Records that an instance has applied an entry, and sometimes reads that instance's events.
    pub(crate) fn on_applied(
        &mut self,
        who: InstanceId,
        index: u64,
        view: &RegistryView,
    ) -> Result<(), String> {
        let unbroken = self.applied.get(&who).filter(|(_, last)| last + 1 == index);
        let first = unbroken.map_or(index, |(first, _)| *first);
        self.applied.insert(who, (first, index));
        let is_behind = self.last.is_some_and(|last| last.position() > (index + 1, 0));
        let is_away = index % 100 >= 70 || !(index + who.0).is_multiple_of(3);
        if is_behind || is_away || view.read(Registry::rules) < Rules::V5 {
            return Ok(());
        }
        let visit = self.visit(who, view, first);
        visit.map_err(|why| {
            format!("R4: a watcher rebuilds the registry: {who:?} at {index}: {why}")
        })
    }

    fn visit(
        &mut self,
        who: InstanceId,
        view: &RegistryView,
        first_kept: u64,
    ) -> Result<(), String> {
        let Some((mut reader, list)) = view.watch(ChainScope::All, self.last.or(self.stale)) else {
            return Ok(());
        };
        let cause = list.as_ref().map(|it| it.cause);
        if self.stale.take().is_some() != (cause == Some(ResetCause::Restored)) {
            return Err(format!(
                "a restore is told if and only if there was one, not as {cause:?}"
            ));
        }
        if let Some(list) = list {
            if self.last.is_some_and(|last| last.position() >= (first_kept, 0)) {
                return Err(format!("a needless reset after {:?}", self.last));
            }
            (self.mirror, self.last) = (Mirror::default(), Some(reader.at()));
            list.into_events().try_for_each(|event| self.mirror.follow(&event))?;
        }
        while !reader.is_current() {
            for (id, event) in reader.read().ok_or("it was cut off")? {
                if self.last.replace(id).is_some_and(|last| last.position() >= id.position()) {
                    return Err(format!("{id} is out of order"));
                }
                self.events += 1;
                if !(self.omits && self.events.is_multiple_of(7)) {
                    self.mirror.follow(&event)?;
                }
                if self.events.is_multiple_of(3) {
                    return Ok(());
                }
            }
        }
        self.last = Some(reader.at());
        self.agreed_with.insert(who);
        let truth = view.read(Mirror::of);
        (self.mirror == truth).ok_or_else(|| format!("{:?}, not {truth:?}", self.mirror))
    }
}
