//! Passes the application's queries about members and its changes of the room to the core, and the
//! answers back. Keeps the reasons for departures.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Mutex,
};

use tokio::sync::{mpsc, oneshot};

use crate::{
    base::{
        clock,
        departure::DepartureReason,
        ids::MemberId,
        mutex,
        room::{MemberAction, RoomError},
    },
    client::{
        core::{
            Core, Input,
            action::{MemberQueryId, MemberQueryResult, RoomCallId},
            service::MemberQueryKind,
        },
        members::Departure,
    },
    wire::v2::Secret,
};

/// Queries that may wait for the node's task. Further callers wait for room.
const QUERIES_MAX: usize = 16;

/// Departures whose reasons are kept.
const DEPARTURES_MAX: usize = 4096;

/// The latest departures that the application was sent, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct DepartureLog(Mutex<VecDeque<Departure>>);

impl DepartureLog {
    pub(super) fn record(&self, departures: Vec<Departure>) {
        for departure in departures {
            let mut kept = mutex::lock(&self.0);
            if kept.len() == DEPARTURES_MAX {
                kept.pop_front();
            }
            kept.push_back(departure);
        }
    }

    pub(crate) fn reason_of(&self, id: MemberId) -> Option<DepartureReason> {
        let kept = mutex::lock(&self.0);
        kept.iter().rev().find(|departure| departure.id == id)?.why
    }
}

/// A call that concerns the service, and where its answer goes.
#[derive(Debug)]
pub(crate) enum MemberQuery {
    Read(MemberQueryKind, oneshot::Sender<MemberQueryResult>),
    Change(MemberAction, oneshot::Sender<Result<u64, RoomError>>),
    AccessToken(Secret),
}

/// The task's end of the queries.
#[derive(Debug)]
pub(crate) struct MemberQueries {
    incoming: mpsc::Receiver<MemberQuery>,
    pending: BTreeMap<MemberQueryId, oneshot::Sender<MemberQueryResult>>,
    changes: BTreeMap<RoomCallId, oneshot::Sender<Result<u64, RoomError>>>,
}

impl MemberQueries {
    pub(crate) fn channel() -> (mpsc::Sender<MemberQuery>, Self) {
        let (sender, incoming) = mpsc::channel(QUERIES_MAX);
        (sender, Self { incoming, pending: BTreeMap::new(), changes: BTreeMap::new() })
    }

    /// Waits for a query. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Option<MemberQuery> {
        self.incoming.recv().await
    }

    pub(super) fn start(&mut self, query: MemberQuery, core: &mut Core) {
        let now = clock::now();
        match query {
            MemberQuery::Read(kind, reply) => {
                self.pending.insert(core.query_members(kind, now), reply);
            }
            MemberQuery::Change(action, reply) => {
                self.changes.insert(core.change_room(action, now), reply);
            }
            MemberQuery::AccessToken(token) => core.handle(Input::AccessToken(token), now),
        }
    }

    pub(crate) fn complete_change(&mut self, id: RoomCallId, result: Result<u64, RoomError>) {
        if let Some(reply) = self.changes.remove(&id) {
            let _ = reply.send(result);
        }
    }

    pub(crate) fn complete(&mut self, id: MemberQueryId, result: MemberQueryResult) {
        if let Some(reply) = self.pending.remove(&id) {
            // The caller may have given up.
            let _ = reply.send(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::MemberIdExt as _;

    #[test]
    fn the_latest_departure_of_an_id_counts_and_the_oldest_are_forgotten() {
        let (log, silent) = (DepartureLog::default(), Some(DepartureReason::Silent));
        let departure = |id, why| Departure { id: MemberId::from_raw(id), why };
        log.record((0..4096).map(|id| departure(id, silent)).collect());
        assert_eq!(log.reason_of(MemberId::from_raw(0)), silent);
        log.record(vec![departure(2, None)]);
        assert_eq!([0, 1, 2].map(|id| log.reason_of(MemberId::from_raw(id))), [None, silent, None]);
    }
}
