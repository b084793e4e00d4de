//! What rules version 9 adds: the extended recovery (rule 39).

use emnetchain_service::registry::SecretHash;

use super::{Model, Name};

impl Model {
    /// Counts a member's return, just before it resumes on another session.
    pub(super) fn note_return(&mut self, name: Name) {
        if self.is_member(name) && Some(self.client(name).refreshed) <= self.failed_at {
            self.returns += 1;
        }
    }

    /// Excuses a member that disconnects during an extended recovery, until that recovery ends.
    pub(super) fn excuse_if_extended(&mut self, name: Name) {
        let (Some(failed_at), Some(end)) = (self.failed_at, self.recovery) else { return };
        if end.ms_since(failed_at) > self.grace_end().ms_since(self.now) {
            self.excuse(name, end);
        }
    }

    pub(super) fn turned_away(&mut self, secret: &SecretHash) {
        let Some(failed_at) = self.failed_at else { return };
        for (name, _) in self.members.clone() {
            let v2 = self.client(name).v2.as_ref().expect("it is a member");
            if v2.secret == *secret && v2.session.is_none() {
                self.excuse(name, self.grace_end().min(failed_at.plus_ms(300_000)));
            }
        }
    }

    /// Handles an instance's report that it is behind with its handshakes.
    pub(super) fn extend_recovery(&mut self) {
        let (Some(failed_at), Some(old_end)) = (self.failed_at, self.recovery) else { return };
        if self.now >= old_end && self.now.ms_since(failed_at) >= 30_000 {
            return;
        }
        let from = old_end.max(self.now);
        let limits =
            [from.plus_ms(100 * self.returns), self.grace_end(), failed_at.plus_ms(300_000)];
        let Some(end) = limits.into_iter().min().filter(|end| *end > from) else { return };
        self.recovery = Some(end);
        self.returns = 0;
        for (name, _) in self.members.clone() {
            if self.session_of(name).is_none() && !self.is_excused(name) {
                self.excuse(name, end);
            }
        }
    }
}
