//! Superseded requests: legacy requests that arrive after their client has moved on (rule 25).
//!
//! A client that gets no response from a paused or partitioned instance retries elsewhere. The
//! first copy of its request stays in that instance's socket buffer or queue, and reaches the log
//! when the instance recovers. Protocol 2 numbers its requests and links, but a legacy request has
//! no such numbers. It would therefore be taken as a report of whichever partner the socket has by
//! then.
//!
//! A stale request is recognised in two ways: by its age, which the instance measures, or by a
//! repair id that the client used before its current id.

use crate::{
    base::ids::{Part, RepairId, SessionId, Socket, Source, Timestamp},
    registry::{
        AfterSend, CloseReason, ConnectionState, Ended, EventKind, LateRequest, Message,
        PendingRequest, Record, Registry, RegistryEvent, Request, Rules, Serial, Side,
        command::LateBody,
    },
};

/// How long a superseded repair id is still recognised after it is first repeated. Stale copies
/// arrive together, when an instance recovers. A client that really reuses an old id keeps
/// retrying, and succeeds after this time.
const SUPERSEDED_MS: u64 = 5_000;

impl Registry {
    pub(in crate::registry) fn execute_late(&mut self, request: &LateRequest) {
        let LateRequest { age_ms, session, source, ref body } = *request;
        let arrived = Timestamp(self.now().0.saturating_sub(age_ms));
        match body {
            LateBody::Connect { head, tail, .. }
                if [&head.0, &tail.0].iter().any(|it| self.has_rejoined(source, it, arrived)) =>
            {
                self.ignore_superseded(session, &head.0, None);
            }
            LateBody::Reconnect { id, orphan }
                if self.has_asked_again(source, id, &orphan.0, arrived) =>
            {
                self.ignore_superseded(session, &orphan.0, self.find_owned(source, &orphan.0));
            }
            LateBody::Connect { .. } | LateBody::Reconnect { .. } => {
                self.execute(&request.command());
            }
        }
    }

    /// Returns whether the client that owns a socket has joined, or made a request, after `time`.
    fn has_rejoined(&self, source: Source, socket: &Socket, time: Timestamp) -> bool {
        let owner = self.find_owned(source, socket).and_then(|(serial, _)| self.client(serial));
        owner.is_some_and(|client| {
            let mut asks = [client.tail_side.ask(), client.head_side.ask()].into_iter().flatten();
            client.joined > time || asks.any(|ask| self.was_made_after(ask, time))
        })
    }

    /// Returns whether a socket has made a request, or got its partner, after `time`. A request
    /// cannot be a report of a partner that its sender did not know yet.
    fn has_asked_again(
        &self,
        source: Source,
        id: &RepairId,
        socket: &Socket,
        time: Timestamp,
    ) -> bool {
        let Some((serial, part)) = self.find_owned(source, socket) else {
            let wait = self.caller(id, socket).filter(|(_, owner)| *owner == source);
            let ask = wait.and_then(|(at, _)| self.pending_request(at));
            return ask.is_some_and(|ask| self.was_made_after(ask, time));
        };
        match self.client(serial).map(|client| client.side(part)) {
            Some(Side::Linked { since, .. } | Side::Paired { since, .. }) => *since > time,
            Some(Side::Asking(ask)) => self.was_made_after(ask, time),
            Some(Side::Open(_)) | None => false,
        }
    }

    /// Returns whether a request was made or retried after `time`. Each retry restarts the timeout,
    /// so the deadline reveals the time of the latest retry.
    fn was_made_after(&self, ask: &PendingRequest, time: Timestamp) -> bool {
        ask.since > time || ask.until > time.plus_ms(self.policy().ask_ms_max)
    }

    /// Returns whether `id` was answered before, and the socket has since moved on to another
    /// partner or another id. If so, the cached response expires within [`SUPERSEDED_MS`].
    pub(in crate::registry) fn is_superseded_id(
        &mut self,
        source: Source,
        id: &RepairId,
        socket: &Socket,
        (serial, part): (Serial, Part),
    ) -> bool {
        let key = (socket.endpoint(), source, id.clone());
        let record = self.index.answers.get(&key).copied().filter(|_| self.rules() >= Rules::V3);
        let Some(record) = record else { return false };
        let Some(Record::Answer(answer)) = self.dataset.records.get(record) else { return false };
        let is_superseded = match (self.partner(serial, part), self.client(serial)) {
            // If the other neighbour has reported the partner too, the request is likely to be new.
            (Some(partner), _) => {
                partner.endpoint() != answer.partner.endpoint()
                    && !self.is_partner_suspect(serial, part)
            }
            (None, client) => client.and_then(|it| it.side(part).ask()).is_some_and(|ask| {
                matches!(&ask.request, Request::Reconnect(current) if current != id)
                    && ask.line != ConnectionState::Detached
            }),
        };
        if is_superseded {
            let until = answer.until.min(self.now().plus_ms(SUPERSEDED_MS));
            self.edit(record, |record| {
                if let Record::Answer(answer) = record {
                    answer.until = until;
                }
            });
        }
        is_superseded
    }

    /// Closes the session of a superseded request. If the socket `side` has a partner, the session
    /// is first sent that partner, as for any retry.
    pub(in crate::registry) fn ignore_superseded(
        &mut self,
        session: SessionId,
        socket: &Socket,
        side: Option<(Serial, Part)>,
    ) {
        let about = [Some(socket.endpoint()), None];
        self.note(RegistryEvent {
            about,
            session: Some(session),
            what: EventKind::Ended(Ended::Superseded),
        });
        match side.and_then(|(serial, part)| self.partner(serial, part)).cloned() {
            Some(ip) => self.tell(session, Message::Repair { ip }, AfterSend::Close),
            None => self.release(session, CloseReason::Superseded),
        }
    }
}
