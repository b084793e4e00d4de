//! A fictitious rules version 18, in test builds only (feature `test-rules`). It adds a command,
//! two fields and a changed rule, to test clusters of mixed versions. Its number rises with each
//! real version.

use serde::{Deserialize, Serialize};

use super::{Registry, Rules};
use crate::base::ids::InstanceId;

/// The test-only rules version.
const VERSION: Rules = Rules(18);

/// A new command: an instance announces that it supports the new version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The instance.
    pub by: InstanceId,
}

/// The fields that this version adds to the registry's global state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    /// The number of marks made.
    pub marks: u64,
    /// The number of ADD_PEERs applied under the new rules.
    pub peers: u64,
}

impl Registry {
    pub(super) fn mark(&mut self) {
        self.dataset.meta.marks.marks += 1;
    }

    /// Applies the changed rule: each ADD_PEER is counted, and its record names the rules version
    /// that created it.
    pub(super) fn mark_peer(&mut self) -> Option<Rules> {
        let rules = self.rules();
        (rules >= VERSION).then(|| {
            self.dataset.meta.marks.peers += 1;
            rules
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::{
            codec,
            ids::{Incarnation, PeerId, SessionId, Source, Timestamp},
        },
        registry::{Command, Proposal, Record},
    };

    fn apply(registry: &mut Registry, command: Command) {
        registry.apply(&Proposal { at: Timestamp(1), batch: None, commands: vec![command] });
    }

    fn add_peer(registry: &mut Registry, candidate: u32) {
        let (instance, incarnation) = (InstanceId(1), Incarnation(1));
        let session = SessionId { instance, incarnation, connection: 1 };
        let address = "any text".to_owned();
        let (source, candidate) = (Source::of([10, 0, 0, 1].into()), PeerId(candidate));
        apply(registry, Command::AddPeer { session, source, address, candidate });
    }

    fn versions(registry: &Registry) -> Vec<u8> {
        let records = registry.dataset().records.iter();
        records.map(|(_, record)| codec::encode(record)[0]).collect()
    }

    #[test]
    fn nothing_of_new_rules_happens_or_is_written_before_they_are_in_force() {
        let mut registry = Registry::default();
        let mark = || Command::Mark(Mark { by: InstanceId(1) });
        apply(&mut registry, mark());
        add_peer(&mut registry, 1);
        assert_eq!(registry.dataset().meta.marks, Marks::default());
        assert_eq!(codec::encode(&registry.dataset().meta)[0], 2);
        assert_eq!(versions(&registry), [2]);

        apply(&mut registry, Command::UpgradeRules { rules: VERSION });
        apply(&mut registry, mark());
        add_peer(&mut registry, 2);
        assert_eq!(registry.dataset().meta.marks, Marks { marks: 1, peers: 1 });
        assert_eq!(codec::encode(&registry.dataset().meta)[0], 18);
        assert_eq!(versions(&registry), [2, 18], "what was there keeps its bytes");
        for (_, record) in registry.dataset().records.iter() {
            assert_eq!(codec::decode::<Record>(&codec::encode(record)).as_ref(), Ok(record));
        }
        // They are never lowered.
        apply(&mut registry, Command::UpgradeRules { rules: Rules::FIRST });
        assert_eq!(registry.rules(), VERSION);
    }
}
