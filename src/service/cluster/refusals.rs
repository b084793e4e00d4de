//! Collects the refusals that match an operator's search from all instances. Each instance
//! remembers only its own.

use std::{fmt::Debug, time::Duration};

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{
    Cluster,
    rpc::{AskDigests, AskRefusals},
};
use crate::{
    base::{ids::InstanceId, log},
    registry::{Rules, query::search::FoundRefusal},
    storage::raft_types::Member,
};

/// How long a search waits for the other instances.
pub(crate) const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The refusals that this instance remembers.
pub(crate) trait RefusalSource: Debug + Send + Sync {
    /// Returns those that match a text. Must not block for long.
    fn matching(&self, text: &str) -> Vec<FoundRefusal>;
}

/// Why an instance's refusals are missing from a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    /// It has not answered in time.
    Late,
    /// Its release remembers no refusals.
    OldRelease,
}

pub(crate) type InstanceRefusals = (InstanceId, Result<Vec<FoundRefusal>, Unanswered>);

impl Cluster {
    /// Returns the answer of every instance, this one first, within [`SEARCH_TIMEOUT`].
    pub(crate) async fn find_refusals(&self, text: &str) -> Vec<InstanceRefusals> {
        let own = self.refusals.as_ref().map_or_default(|source| source.matching(text));
        let others = self.members().into_iter().filter(|(id, _)| *id != self.instance);
        let answers = others.map(|(id, member)| async move {
            let answer = timeout(SEARCH_TIMEOUT, self.ask_refusals(id, &member, text)).await;
            (id, answer.unwrap_or(Err(Unanswered::Late)))
        });
        [(self.instance, Ok(own))].into_iter().chain(join_all(answers).await).collect()
    }

    async fn ask_refusals(
        &self,
        id: InstanceId,
        member: &Member,
        text: &str,
    ) -> Result<Vec<FoundRefusal>, Unanswered> {
        let late = |error| {
            log::debug!(id = id.0, %error, "no refusals");
            Unanswered::Late
        };
        // An instance closes the connection at a request that it does not know, and heartbeats
        // share that connection. So first send a request that every release knows: if it needs a
        // new connection, the handshake reveals what the instance supports now.
        self.network.ask(id, member, AskDigests, SEARCH_TIMEOUT).await.map_err(late)?;
        if self.newest_rules(id) < Some(Rules::V17) {
            return Err(Unanswered::OldRelease);
        }
        let question = AskRefusals(text.to_owned());
        self.network.ask(id, member, question, SEARCH_TIMEOUT).await.map_err(late)
    }
}
