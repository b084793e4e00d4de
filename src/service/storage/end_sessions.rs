//! Closes all sessions in a restored or migrated registry, because the instances that held them are
//! gone.

use crate::registry::{Command, Proposal, Registry};

/// Starts a new incarnation of every instance, so that no old session is waited for.
pub(super) fn end_sessions(registry: &mut Registry) {
    let known = registry.dataset().meta.instances.iter();
    let commands = known.map(|(instance, known)| Command::Start {
        instance: *instance,
        incarnation: known.incarnation.next(),
    });
    let commands = commands.collect();
    registry.apply(&Proposal { at: registry.now(), batch: None, commands });
}
