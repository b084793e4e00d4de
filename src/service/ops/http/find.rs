//! `GET /api/v1/find?text=TEXT`: finds players in rooms, those that have left, and those that were
//! refused, and says of each where it is or why it is out.

use std::net::IpAddr;

use axum::{
    Json,
    extract::{Query, State},
    http::StatusCode,
    response::Response,
};
use futures_util::future::OptionFuture;
use serde::Deserialize;
use tokio::{sync::Semaphore, task::spawn_blocking};
use utoipa::IntoParams;

use super::{HttpSources, chains::quoted, json::error_response, no_store, route::ApiRoute};
use crate::{
    base::ids::{Age, InstanceId, MemberId, MemberIdExt as _, Timestamp},
    cluster::refusals::{InstanceRefusals, SEARCH_TIMEOUT, Unanswered},
    ops::api::{FindReport, Finding},
    registry::{
        Player, PlayerDeparture,
        query::search::{
            FoundClient, FoundPlayers, FoundRefusal, PlayerQuery, PlayerSnapshot, PlayerState,
            SEARCH_BYTES_MAX, SEARCH_RESULTS_MAX, best_matches,
        },
    },
};

/// Allows one scan of the records at a time, because each occupies a whole core.
static SCANNING: Semaphore = Semaphore::const_new(1);

const NOTHING: &str = "No member, recent departure or recent refusal matches. If the player has \
    just tried to join, its connection has not reached the service: run `EMNetChain doctor URL` on \
    its network.";

pub(super) fn routes() -> Vec<ApiRoute> {
    let route = ApiRoute::get("/api/v1/find", "findPlayers", find)
        .summary("Find players that are in a room, have left one, or were refused")
        .query::<FindQuery>()
        .json::<FindReport>("The matches, which may be none.");
    vec![route]
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct FindQuery {
    /// Part of a name, a user or a refused page's origin, in any case; or an id such as `n17`, an
    /// IP address, an `IP:PORT`, a room or a pool. At most 256 bytes.
    text: String,
}

async fn find(
    State(sources): State<HttpSources>,
    Query(FindQuery { text }): Query<FindQuery>,
) -> Response {
    let Some(query) = PlayerQuery::parse(&text) else {
        let why = format!(
            "the search needs a text of 1 to {SEARCH_BYTES_MAX} bytes: a name, a user, an id, an \
             IP address or a room"
        );
        return error_response(StatusCode::BAD_REQUEST, why);
    };
    let asking = sources.cluster.as_ref().map(|cluster| cluster.find_refusals(text.trim()));
    let (scanned, answers) = tokio::join!(scan(&sources, &query), OptionFuture::from(asking));
    let Some((now, players)) = scanned else {
        let why = "the instance is stopping; ask another instance".to_owned();
        return error_response(StatusCode::SERVICE_UNAVAILABLE, why);
    };
    let mut report = FindReport::new(&query, now, players, answers.unwrap_or_default());
    if sources.trouble().is_some() {
        let note = "This instance is not ready, so its members and departures may be out of date.";
        report.notes.push(note.to_owned());
    }
    no_store(Json(report))
}

/// Searches a snapshot on a thread of its own. Returns the snapshot's log time too.
async fn scan(sources: &HttpSources, query: &PlayerQuery) -> Option<(Timestamp, FoundPlayers)> {
    let turn = SCANNING.acquire().await.ok()?;
    let (now, snapshot) = sources.read(|look| (look.now, PlayerSnapshot::of(look)));
    let query = query.clone();
    let search = move || {
        // The thread keeps the turn, because it continues if the client disconnects.
        let _turn = turn;
        (now, snapshot.search(&query))
    };
    spawn_blocking(search).await.ok()
}

impl FindReport {
    fn new(
        query: &PlayerQuery,
        now: Timestamp,
        FoundPlayers { present, departures, former }: FoundPlayers,
        answers: Vec<InstanceRefusals>,
    ) -> Self {
        let (mut refusals, mut unanswered, mut notes) = (Vec::new(), Vec::new(), Vec::new());
        for (instance, answer) in answers {
            match answer {
                Ok(found) => refusals.extend(found.into_iter().map(|it| (instance, it))),
                Err(why) => {
                    unanswered.push(instance.0);
                    notes.push(describe_unanswered(instance, why));
                }
            }
        }
        refusals.sort_by_key(|(_, it)| it.ago_ms);
        let refusals =
            best_matches(refusals.into_iter(), |(_, it)| query.closeness_of_refusal(&it.facts));
        let left = departures.iter().map(|it| Finding::of_departure(now, it));
        let mut kinds: [Vec<_>; 3] = [
            present.iter().map(|it| Finding::of_client(now, it)).collect(),
            left.chain(former.iter().map(|it| Finding::of_client(now, it))).collect(),
            refusals.into_iter().map(|(instance, it)| Finding::of_refusal(instance, it)).collect(),
        ];
        let truncated = kinds.iter().any(|kind| kind.len() > SEARCH_RESULTS_MAX);
        kinds.iter_mut().for_each(|kind| kind.truncate(SEARCH_RESULTS_MAX));
        let members = kinds[0].len();
        let mut results = Vec::from_iter(kinds.into_iter().flatten());
        results[members..].sort_by_key(|it| it.ago_ms);
        if truncated {
            notes.push(format!(
                "Only {SEARCH_RESULTS_MAX} members, departures and refusals each are listed, and \
                 more match. Search for a whole name, a user or an id."
            ));
        }
        if results.is_empty() {
            notes.insert(0, NOTHING.to_owned());
        }
        Self { results, truncated, unanswered, notes }
    }
}

fn describe_unanswered(InstanceId(id): InstanceId, why: Unanswered) -> String {
    match why {
        Unanswered::Late => format!(
            "Instance {id} did not answer within {} s, so its refusals are missing.",
            SEARCH_TIMEOUT.as_secs()
        ),
        Unanswered::OldRelease => format!(
            "Instance {id} runs an earlier release, which remembers no refusals. Upgrade it."
        ),
    }
}

impl Finding {
    fn new(kind: &'static str, player: &Player, ago_ms: u64, says: String) -> Self {
        let address = IpAddr::from(player.source);
        Self {
            kind: kind.into(),
            room: player.room.as_ref().map(|room| room.shown().to_owned()),
            id: player.client.map(|client| MemberId::from_raw(client.0).to_string()),
            name: Some(player.name.to_string()).filter(|name| !name.is_empty()),
            user: player.user.as_deref().map(str::to_owned),
            address: if address.is_ipv6() { format!("{address}/64") } else { address.to_string() },
            socket: player.sockets[0].map(|head| head.to_string()),
            origin: None,
            instance: None,
            ago_ms,
            count: 1,
            reason: kind.into(),
            message: None,
            says,
        }
    }

    fn of_client(now: Timestamp, found: &FoundClient) -> Self {
        let FoundClient { player, state, joined, last_active, instance } = found;
        let (room, instance) =
            (player.room.as_ref().map_or_default(quoted), instance.map(|it| it.0));
        let at = instance.unwrap_or_default();
        let (reason, how) = match state {
            PlayerState::Connected => ("connected", format!("is connected to instance {at}")),
            PlayerState::Probed => {
                ("probed", format!("has yet to answer a probe from instance {at}"))
            }
            PlayerState::Reconnecting => {
                ("reconnecting", "has lost its connection; it may still return".to_owned())
            }
            PlayerState::Away => ("away", "is away; its grace keeps its place".to_owned()),
            PlayerState::Plain => ("plain", "is a plain JSON client".to_owned()),
            PlayerState::Former => {
                let ago_ms = now.ms_since(*last_active);
                let says = format!(
                    "It is absent from room {room}, and was last active {} ago. This instance does \
                     not remember why it left.",
                    Age(ago_ms)
                );
                return Self { reason: "absent".into(), ..Self::new("left", player, ago_ms, says) };
            }
        };
        let ago_ms = now.ms_since(*joined);
        let says = format!("It joined room {room} {} ago, and {how}.", Age(ago_ms));
        Self { reason: reason.into(), instance, ..Self::new("member", player, ago_ms, says) }
    }

    fn of_departure(
        now: Timestamp,
        PlayerDeparture { at, player, cause }: &PlayerDeparture,
    ) -> Self {
        let (room, ago_ms) = (player.room.as_ref().map_or_default(quoted), now.ms_since(*at));
        let says = format!("It left room {room} {} ago: {cause}.", Age(ago_ms));
        let message = cause.message().map(str::to_owned);
        Self { reason: cause.as_str().into(), message, ..Self::new("left", player, ago_ms, says) }
    }

    fn of_refusal(InstanceId(id): InstanceId, found: FoundRefusal) -> Self {
        let FoundRefusal { facts, count, ago_ms } = found;
        let room =
            facts.player.room.as_ref().map_or_default(|it| format!(" for room {}", quoted(it)));
        let times =
            if count > 1 { format!(" {count} times, the last time") } else { String::new() };
        let says =
            format!("Instance {id} refused it{room}{times} {} ago: {}.", Age(ago_ms), facts.text);
        Self {
            origin: facts.origin.map(String::from),
            instance: Some(id),
            count,
            reason: facts.reason.into(),
            message: facts.message,
            ..Self::new("refused", &facts.player, ago_ms, says)
        }
    }
}
