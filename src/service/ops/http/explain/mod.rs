//! `GET /api/v1/explain?address=IP:PORT`: diagnoses one socket. It reports the socket's partner or
//! pending request and its recent events, both as data and as text.

mod text;

use axum::{
    Extension,
    extract::{Query, State, rejection::QueryRejection},
    response::Response,
};
use serde::Deserialize;
use utoipa::IntoParams;

use super::{
    HttpSources,
    access::Reader,
    chains::{respond, socket},
    route::ApiRoute,
};
use crate::{
    base::ids::{Endpoint, Part, Socket},
    ops::api::{
        Client, EventLogStats, Explanation, HistoryEvent, PendingRequest, SocketReport,
        TransportReport,
    },
    registry::{Event, EventKind, RegistryAndLog},
};

/// Maximum number of events in a response.
const EVENTS_MAX: usize = 100;

pub(super) fn routes() -> Vec<ApiRoute> {
    let route = ApiRoute::get("/api/v1/explain", "explainSocket", explain)
        .summary("Explain the state of a socket")
        .query::<ExplainQuery>()
        .json::<SocketReport>("Its state and recent events; also for an unknown socket.");
    vec![route]
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct ExplainQuery {
    /// The socket: `IP:PORT` or `[IP]:PORT`.
    address: String,
}

async fn explain(
    State(sources): State<HttpSources>,
    Extension(reader): Extension<Reader>,
    query: Result<Query<ExplainQuery>, QueryRejection>,
) -> Response {
    respond(query, |query: ExplainQuery| {
        let socket = socket(&query.address)?;
        Ok(sources.read(|look| {
            let owner = look.registry.find(socket.endpoint()).map(|(serial, _)| serial);
            SocketReport {
                explanation: Explanation::of(look, &socket, reader),
                transports: TransportReport::of_clients(look, owner.as_slice()),
            }
        }))
    })
}

impl Explanation {
    fn of(look: RegistryAndLog<'_>, socket: &Socket, reader: Reader) -> Self {
        let endpoint = socket.endpoint();
        let found = look.registry.find(endpoint);
        let client = found.and_then(|(serial, _)| Client::of(look, serial, reader));
        let callers = match found {
            Some(_) => Vec::new(),
            None => look.registry.callers(endpoint),
        };
        let own = OwnSockets::of(look, endpoint);
        let events = look.history.about(&own.sockets(), EVENTS_MAX);
        let says = match found {
            Some((serial, part)) => text::of_client(look, serial, part, reader),
            None if callers.is_empty() => vec![text::of_unknown(socket)],
            None => {
                callers.iter().map(|caller| text::of_caller(look.now, caller, reader)).collect()
            }
        };
        let (remembered, capacity) = look.history.room();
        Self {
            address: socket.to_string(),
            part: found.map(|(_, part)| part.as_str().into()),
            client,
            waits: callers
                .iter()
                .map(|caller| PendingRequest::of(look.now, &caller.ask, reader))
                .collect(),
            says,
            events: events
                .into_iter()
                .map(|event| HistoryEvent::of(look, &own, event, reader))
                .collect(),
            history: EventLogStats {
                events: remembered,
                capacity,
                since_ms: look.history.since().map(|since| look.now.ms_since(since)),
            },
        }
    }
}

impl HistoryEvent {
    fn of(look: RegistryAndLog<'_>, own: &OwnSockets, event: &Event, reader: Reader) -> Self {
        Self {
            ago_ms: look.now.ms_since(event.at),
            entry: event.entry,
            request: event.note.session.map(|session| session.to_string()),
            text: text::of_event(own, &event.note, reader),
        }
    }
}

/// Both sockets of the explained client, or only the queried socket if no client is known.
struct OwnSockets(Vec<(Endpoint, Option<Part>)>);

impl OwnSockets {
    fn of(look: RegistryAndLog<'_>, socket: Endpoint) -> Self {
        let parts = [Part::Head, Part::Tail];
        if let Some(client) =
            look.registry.find(socket).and_then(|(serial, _)| look.registry.client(serial))
        {
            let own = parts.map(|part| (client.socket(part).endpoint(), Some(part)));
            return Self(own.to_vec());
        }
        // For a removed client, its last join event names both sockets.
        let events = look.history.about(&[socket], usize::MAX);
        match events.iter().rev().find(|event| event.note.what == EventKind::Joined) {
            Some(joining) => {
                let sockets = joining.note.about.iter().flatten().copied();
                Self(sockets.zip(parts.map(Some)).collect())
            }
            None => Self(vec![(socket, None)]),
        }
    }

    fn sockets(&self) -> Vec<Endpoint> {
        self.0.iter().map(|(socket, _)| *socket).collect()
    }

    /// Returns `None` for a foreign socket; otherwise whether it is the head or tail, if known.
    fn part(&self, socket: Endpoint) -> Option<Option<Part>> {
        self.0.iter().find(|(own, _)| *own == socket).map(|(_, part)| *part)
    }
}
