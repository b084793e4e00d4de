//! A fake [`Backend`] with a small registry, which counts the changes requested of it.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::sync::RwLock;

use super::{
    backups::backup,
    views::{Story, story},
};
use crate::{
    base::ids::InstanceId,
    cluster::membership::change::{Change, ChangeError},
    ops::{
        Backend, BackupFile, NoBackup,
        api::{Chains, Digest, Member, Status},
    },
    registry::{Command, OperationVerdict, Proposal, RegistryAndLog, Rules},
};

pub(super) struct Fake {
    story: Mutex<Story>,
    changes: AtomicUsize,
    verdicts: Mutex<BTreeMap<u64, OperationVerdict>>,
    /// A drain does not finish while a test holds this for writing.
    pub(super) drain_lock: RwLock<()>,
}

impl Fake {
    pub(super) fn new() -> Self {
        let mut story = story();
        let (at, commands) =
            (story.registry.now(), vec![Command::UpgradeRules { rules: Rules::NEWEST }]);
        story.registry.apply(&Proposal { at, batch: None, commands });
        Self {
            story: Mutex::new(story),
            changes: AtomicUsize::new(0),
            verdicts: Mutex::default(),
            drain_lock: RwLock::new(()),
        }
    }

    /// Returns how often it was changed since this was last asked.
    pub(super) fn changes(&self) -> usize {
        self.changes.swap(0, Ordering::Relaxed)
    }
}

impl Backend for Fake {
    fn refresh(&self) {}

    fn status(&self) -> Status {
        Status {
            version: "1.2.3".into(),
            cluster: "c1".to_owned(),
            node: InstanceId(2),
            role: "follower".into(),
            leader: None,
            leader_changes: Vec::new(),
            term: 7,
            last_log_index: 9,
            applied_index: 8,
            trouble: None,
            rules: 2,
            newest_rules: 3,
            members: vec![Member {
                node: InstanceId(2),
                address: String::new(),
                voter: true,
                lag: None,
                silent_ms: None,
                started_ms: None,
                newest_rules: None,
            }],
            chains: Chains { count: 1, clients: 3, asks: 2, links: 2, ..Chains::default() },
            connections: [("chain".into(), 3)].into(),
            registry: None,
        }
    }

    fn digest(&self) -> Digest {
        Digest { applied: 8, digest: "00ff".to_owned() }
    }

    /// Shows the story half a second after its end.
    fn look(&self, show: &mut dyn FnMut(RegistryAndLog<'_>)) {
        let story = self.story.lock().unwrap();
        let now = story.registry.now().plus_ms(500);
        let history = story.history.as_ref().unwrap();
        show(RegistryAndLog { registry: &story.registry, history, entry: story.entry, now });
    }

    fn change(&self, change: Change) -> BoxFuture<'_, Result<String, ChangeError>> {
        self.changes.fetch_add(1, Ordering::Relaxed);
        let outcome = match change {
            Change::Remove(_) => Err(ChangeError::Refused("no such member".to_owned())),
            Change::Add { .. }
            | Change::Promote(_)
            | Change::TransferLeader(_)
            | Change::Upgrade => Err(ChangeError::NoMajority(format!("{change:?}"))),
        };
        std::future::ready(outcome).boxed()
    }

    fn order(&self, command: Command) -> BoxFuture<'_, Result<(), ChangeError>> {
        self.changes.fetch_add(1, Ordering::Relaxed);
        let mut story = self.story.lock().unwrap();
        let at = story.registry.now();
        let outcome = story.registry.apply(&Proposal { at, batch: None, commands: vec![command] });
        self.verdicts.lock().unwrap().extend(outcome.operation_verdicts);
        std::future::ready(Ok(())).boxed()
    }

    fn operation_verdict(&self, id: u64) -> Option<OperationVerdict> {
        self.verdicts.lock().unwrap().remove(&id)
    }

    fn drain(&self) -> BoxFuture<'_, String> {
        self.changes.fetch_add(1, Ordering::Relaxed);
        self.drain_lock.read().map(|_| "drained".to_owned()).boxed()
    }

    fn backup(&self) -> BoxFuture<'_, Result<BackupFile, NoBackup>> {
        std::future::ready(Ok(backup())).boxed()
    }
}
