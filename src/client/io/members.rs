//! Passes the application's queries about members to the core, and its answers back.

use std::collections::BTreeMap;

use tokio::sync::{mpsc, oneshot};

use crate::{
    base::clock,
    client::core::{
        Core,
        action::{MemberQueryId, MemberQueryResult},
        service::MemberQueryKind,
    },
};

/// Queries that may wait for the node's task. Further callers wait for room.
const QUERIES_MAX: usize = 16;

/// A query, and where its answer goes.
pub(crate) type MemberQuery = (MemberQueryKind, oneshot::Sender<MemberQueryResult>);

/// The task's end of the queries.
#[derive(Debug)]
pub(crate) struct MemberQueries {
    incoming: mpsc::Receiver<MemberQuery>,
    pending: BTreeMap<MemberQueryId, oneshot::Sender<MemberQueryResult>>,
}

impl MemberQueries {
    pub(crate) fn channel() -> (mpsc::Sender<MemberQuery>, Self) {
        let (sender, incoming) = mpsc::channel(QUERIES_MAX);
        (sender, Self { incoming, pending: BTreeMap::new() })
    }

    /// Waits for a query. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Option<MemberQuery> {
        self.incoming.recv().await
    }

    pub(super) fn start(&mut self, (kind, reply): MemberQuery, core: &mut Core) {
        self.pending.insert(core.query_members(kind, clock::now()), reply);
    }

    pub(super) fn complete(&mut self, id: MemberQueryId, result: MemberQueryResult) {
        if let Some(reply) = self.pending.remove(&id) {
            // The caller may have given up.
            let _ = reply.send(result);
        }
    }
}
