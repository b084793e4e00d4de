//! What rules version 13 adds: a removed client's cached answers are deleted (rule 14), and an
//! offer has no timeout of its own (rule 15).

use emnetchain_service::registry::Rules;

use super::{Answer, Model, Name, Planted, same};

const V13: Rules = Rules(13);

impl Model {
    /// Whether an offer expires although the recipient's instance has reported nothing.
    pub(super) fn times_offers(&self) -> bool {
        self.rules < V13
    }

    /// Deletes the cached answers to or about a client before its removal.
    pub(super) fn delete_answers_of(&mut self, name: Name) {
        if self.rules < V13 {
            return;
        }
        let client = self.client(name).clone();
        let is_deleted = |answer: &Answer| {
            let is_its = |socket| client.sockets.iter().any(|own| same(own, socket));
            let is_own = is_its(&answer.socket) && answer.source == client.source;
            let is_needed = self.legacy_owner(answer.source, &answer.socket).is_some();
            (is_own && self.planted != Planted::AnswersOutliveClients)
                || (is_its(&answer.partner) && !is_needed)
        };
        self.answers = self.answers.iter().filter(|it| !is_deleted(it)).cloned().collect();
    }
}
