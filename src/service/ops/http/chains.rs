//! `GET /api/v1/chains` lists rooms, and `GET /api/v1/chain` returns consecutive clients of one.
//! Both read the local replica.

use axum::{
    Extension, Json,
    extract::{Query, State, rejection::QueryRejection},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{HttpSources, access::Reader, client::describe_cause, no_store, route::ApiRoute};
use crate::{
    base::{
        ids::{ChainName, MemberId, MemberIdExt as _, Socket, Timestamp},
        limits::VIEW_ITEMS_MAX,
    },
    ops::api::{
        BanReport, Chain, ChainList, ChainReport, Client, JoinPolicy, JoinPolicyReport, KeyReport,
        PoolReport, RoomReport, Run, Totals, TransportReport, UserReport, Window,
    },
    registry::{
        self, BanTarget, ChainOrder, CutOff, RegistryAndLog, Room, RoomCounts, Serial, WindowEntry,
    },
};

/// An HTTP status and an error message.
pub(super) type ApiError = (StatusCode, String);

/// The default `limit` for rooms and for clients.
const CHAINS: usize = 100;
const CLIENTS: usize = 50;

// `#[param]` takes only literals, so the queries below repeat these numbers.
const _: () = assert!(CHAINS == 100 && CLIENTS == 50 && VIEW_ITEMS_MAX == 1000);

pub(super) fn routes() -> Vec<ApiRoute> {
    vec![
        ApiRoute::get("/api/v1/chains", "listChains", chains)
            .summary("List rooms")
            .query::<ListQuery>()
            .json::<ChainList>(
                "The first rooms in the requested order, the pools, and all join policies.",
            ),
        ApiRoute::get("/api/v1/chain", "getChain", chain)
            .summary("Get consecutive clients of a chain")
            .description(
                "At most one of `at`, `from`, `after` and `before` may be given; by default the \
                 window starts at the first client of the path. A window positioned in a cut-off \
                 run shows that run.",
            )
            .query::<WindowQuery>()
            .json::<ChainReport>("The room's totals, a window of its clients, and their links.")
            .error(404, "The room does not exist, or none of its clients owns the socket `at`."),
    ]
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    /// `size` (default): most members and plain JSON clients first. `broken`: only rooms with
    /// broken links, most broken first. `name`: by name.
    #[serde(default)]
    #[param(inline)]
    order: ListOrder,
    /// Only rooms and pools whose names start with this. Requires `order=name`.
    prefix: Option<String>,
    /// The maximum number of rooms, and of pools.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq, Eq, ToSchema)]
#[serde(rename_all = "lowercase")]
enum ListOrder {
    Broken,
    Name,
    #[default]
    Size,
}

impl From<RoomCounts> for Totals {
    fn from(counts: RoomCounts) -> Self {
        let RoomCounts { members, plain_clients, clients, cut_off, asks, links, broken_links } =
            counts;
        Self { members, plain_clients, clients, cut_off, asks, links, broken_links }
    }
}

impl Chain {
    fn of(name: &ChainName, counts: RoomCounts) -> Self {
        Self {
            name: name.0.to_string(),
            totals: counts.into(),
            seats: name.seats().filter(|_| !name.is_pool()),
            pool: name.numbered().map(|(pool, _)| pool.to_owned()),
        }
    }
}

impl JoinPolicyReport {
    fn of(look: RegistryAndLog<'_>, terms: &registry::JoinPolicy) -> Self {
        let policy = JoinPolicy {
            name: terms.chain.0.to_string(),
            token: terms.token.is_some(),
            max: terms.connected_max,
            connected: look.registry.connected(&terms.chain),
            legacy: terms.admits_legacy(),
        };
        Self { policy, require_encryption: terms.requires_encryption, strict: terms.is_strict }
    }
}

impl KeyReport {
    fn of(look: RegistryAndLog<'_>, client: Serial) -> Option<Self> {
        let bound = look.registry.account_of(client)?.keys.as_ref()?;
        let key = bound.keys.signing.to_string();
        Some(Self { serial: client.0, key, direct_links: bound.has_direct_links })
    }
}

impl UserReport {
    fn of(look: RegistryAndLog<'_>, client: Serial) -> Option<Self> {
        let user = look.registry.user_of(client)?;
        let moderator = look.registry.attributes_of(client)?.grants.is_moderator();
        Some(Self { serial: client.0, user: user.to_string(), moderator })
    }
}

impl BanReport {
    pub(super) fn all(room: &Room, now: Timestamp) -> Vec<Self> {
        let bans = room.banned(now).into_iter().map(|(target, (until, reason))| {
            let (user, member) = match target {
                BanTarget::User(user) => (Some(user.to_string()), None),
                BanTarget::Client(client) => (None, Some(MemberId::from_raw(client.0).to_string())),
            };
            Self {
                user,
                member,
                reason: reason.into(),
                seconds: until.ms_since(now).div_ceil(1000),
            }
        });
        bans.collect()
    }
}

impl RoomReport {
    fn of(look: RegistryAndLog<'_>, chain: &ChainName) -> Option<Self> {
        let room = look.registry.room(chain)?;
        let banned = BanReport::all(room, look.now);
        Some(Self {
            version: room.state.version,
            bytes: room.state.data.0.len() as u64,
            closed: room.is_closed,
            bans: banned.len() as u64,
            banned,
        })
    }
}

async fn chains(
    State(sources): State<HttpSources>,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Response {
    respond(query, |query: ListQuery| query.run(&sources))
}

impl ListQuery {
    fn run(self, sources: &HttpSources) -> Result<ChainList, ApiError> {
        let limit = limit(self.limit, CHAINS)?;
        let prefix = self.prefix.as_deref().unwrap_or_default();
        if self.order != ListOrder::Name && !prefix.is_empty() {
            return Err(bad_request("`prefix` requires `order=name`"));
        }
        let order = match self.order {
            ListOrder::Broken => ChainOrder::Gaps,
            ListOrder::Name => ChainOrder::Name { prefix },
            ListOrder::Size => ChainOrder::Size,
        };
        Ok(sources.read(|look| {
            let mut chains = look.registry.chains(order, limit + 1);
            // A room outlasts its clients. Those with clients that are passed are in the list.
            if self.order != ListOrder::Broken {
                let rooms = look.registry.rooms_from(prefix).take(limit + 1);
                let is_missing =
                    |it: &&ChainName| it.0.starts_with(prefix) && look.registry.clients_of(it) == 0;
                chains.extend(rooms.filter(is_missing).map(|it| (it.clone(), <_>::default())));
            }
            if self.order == ListOrder::Name {
                chains.sort_by(|a, b| a.0.cmp(&b.0));
            }
            let more = chains.len() > limit;
            chains.truncate(limit);
            let pools_max = if self.order == ListOrder::Broken { 0 } else { limit + 1 };
            let pools = look.registry.pools(prefix).take(pools_max);
            let mut pools = Vec::from_iter(pools.map(|(name, counts)| PoolReport {
                name: name.0.to_string(),
                seats: name.seats().unwrap_or_default(),
                rooms: counts.rooms,
                members: counts.members,
            }));
            let more_pools = pools.len() > limit;
            pools.truncate(limit);
            let counts = look.registry.counts();
            let terms = look.registry.all_terms().map(|terms| JoinPolicyReport::of(look, terms));
            ChainList {
                applied: look.entry,
                total: counts.rooms,
                broken: counts.broken_rooms,
                more,
                chains: chains.iter().map(|(name, counts)| Chain::of(name, *counts)).collect(),
                pools,
                more_pools,
                terms: terms.collect(),
            }
        }))
    }
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct WindowQuery {
    /// The room's name; omit it for the default room.
    #[serde(default)]
    name: String,
    /// Centre the window on the client that owns this socket (`IP:PORT`).
    at: Option<String>,
    /// Start at the client with this serial.
    from: Option<u64>,
    /// Start after the client with this serial.
    after: Option<u64>,
    /// End before the client with this serial.
    before: Option<u64>,
    /// The maximum number of clients.
    #[param(minimum = 1, maximum = 1000, default = 50)]
    limit: Option<usize>,
}

impl Run {
    fn of(look: RegistryAndLog<'_>, run: &CutOff) -> Self {
        Self {
            first: run.first.0,
            last: run.last.0,
            clients: run.clients,
            since_ms: look.now.ms_since(run.cut.since),
            why: describe_cause(run.cut.cause).into(),
        }
    }
}

async fn chain(
    State(sources): State<HttpSources>,
    Extension(reader): Extension<Reader>,
    query: Result<Query<WindowQuery>, QueryRejection>,
) -> Response {
    respond(query, |query: WindowQuery| query.run(&sources, reader))
}

impl WindowQuery {
    fn run(self, sources: &HttpSources, reader: Reader) -> Result<ChainReport, ApiError> {
        let limit = limit(self.limit, CLIENTS)?;
        let at = self.at.as_deref();
        let given =
            [at.is_some(), self.from.is_some(), self.after.is_some(), self.before.is_some()];
        if given.into_iter().filter(|is_given| *is_given).count() > 1 {
            return Err(bad_request("only one of `at`, `from`, `after` and `before` may be given"));
        }
        let at = at.map(socket).transpose()?;
        let name = ChainName::parse(&self.name).ok_or_else(|| bad_request(ChainName::FORM))?;
        sources.read(|look| {
            let found = at.as_ref().map(|socket| find(look, &name, socket)).transpose()?;
            let starts = [
                found.map(WindowEntry::Around),
                self.before.map(|before| WindowEntry::Before(Serial(before))),
                self.after.map(|after| WindowEntry::After(Serial(after))),
                self.from.map(|from| WindowEntry::From(Serial(from))),
            ];
            let start = starts.into_iter().flatten().next().unwrap_or(WindowEntry::Start);
            let shown = match look.registry.window(&name, start, limit) {
                Some(shown) => shown,
                // The default room and rooms with a join policy or a room exist even when empty.
                None if name.0.is_empty()
                    || look.registry.room(&name).is_some()
                    || look.registry.terms_of(&name).is_some_and(|it| it.chain == name) =>
                {
                    <_>::default()
                }
                None if name.is_pool() => return Err(not_found(not_a_room(&name))),
                None => {
                    let why = format!(
                        "there is no room {}; `EMNetChain room list` (/api/v1/chains) lists the \
                         rooms",
                        quoted(&name)
                    );
                    return Err(not_found(why));
                }
            };
            let clients = shown.clients.iter();
            let clients = clients.filter_map(|serial| Client::of(look, *serial, reader));
            let window = Window {
                name: name.0.to_string(),
                applied: look.entry,
                first: shown.ends.map(|(first, _)| first.0),
                last: shown.ends.map(|(_, last)| last.0),
                tips: shown.tips.iter().map(|serial| serial.0).collect(),
                more_gaps: (shown.gaps.len() as u64) < shown.totals.broken_links,
                gaps: shown.gaps.iter().map(|serial| serial.0).collect(),
                runs_cut_off: shown.cut_off.iter().map(|run| Run::of(look, run)).collect(),
                earlier: shown.beyond.0,
                later: shown.beyond.1,
                found: found.map(|serial| serial.0),
                window: clients.collect(),
                totals: shown.totals.into(),
            };
            Ok(ChainReport::of(look, &name, window, &shown.clients))
        })
    }
}

/// Returns the error's text for a pool's name in the place of a room's.
pub(super) fn not_a_room(pool: &ChainName) -> String {
    format!("{} is a pool; name one of its rooms, which `EMNetChain room list` lists", quoted(pool))
}

impl ChainReport {
    fn of(look: RegistryAndLog<'_>, name: &ChainName, window: Window, clients: &[Serial]) -> Self {
        let registry = look.registry;
        let is_page = |it: &&Serial| registry.attributes_of(**it).is_some_and(|it| it.is_page);
        let is_absent = |it: &&Serial| registry.account_of(**it).is_some_and(|it| !it.is_present());
        let seats = name.seats().filter(|_| !name.is_pool());
        Self {
            window,
            host: registry.host_of(name).map(|(host, _)| host.0),
            transports: TransportReport::of_clients(look, clients),
            keys: clients.iter().filter_map(|it| KeyReport::of(look, *it)).collect(),
            users: clients.iter().filter_map(|it| UserReport::of(look, *it)).collect(),
            room: RoomReport::of(look, name),
            pages: clients.iter().filter(is_page).map(|it| it.0).collect(),
            absent: clients.iter().filter(is_absent).map(|it| it.0).collect(),
            seats,
            seats_taken: seats.map(|_| registry.member_count(name)),
        }
    }
}

/// Returns the client of this room that owns the socket.
fn find(look: RegistryAndLog<'_>, name: &ChainName, socket: &Socket) -> Result<Serial, ApiError> {
    let owner = look.registry.find(socket.endpoint()).map(|(serial, _)| serial);
    let member = owner
        .filter(|serial| look.registry.client(*serial).is_some_and(|client| client.chain == *name));
    member.ok_or_else(|| {
        not_found(format!(
            "no client in room {} owns {socket}; see `EMNetChain explain {socket}` \
             (/api/v1/explain?address={socket})",
            quoted(name)
        ))
    })
}

/// Returns a room's name, quoted for a message.
pub(super) fn quoted(name: &ChainName) -> String {
    format!("{:?}", name.shown())
}

/// Parses a socket address from a query.
pub(super) fn socket(text: &str) -> Result<Socket, ApiError> {
    Socket::parse(text)
        .ok_or_else(|| bad_request(&format!("{text:?} is not an IP:PORT or [IP]:PORT")))
}

pub(super) fn bad_request(why: &str) -> ApiError {
    (StatusCode::BAD_REQUEST, why.to_owned())
}

fn not_found(why: String) -> ApiError {
    (StatusCode::NOT_FOUND, why)
}

pub(super) fn limit(requested: Option<usize>, default: usize) -> Result<usize, ApiError> {
    let limit = requested.unwrap_or(default);
    let fits = (1..=VIEW_ITEMS_MAX).contains(&limit);
    fits.then_some(limit)
        .ok_or_else(|| bad_request(&format!("`limit` must be from 1 to {VIEW_ITEMS_MAX}")))
}

/// Runs a query, and converts its result or rejection to a JSON response.
pub(super) fn respond<Q, A: Serialize>(
    query: Result<Query<Q>, QueryRejection>,
    run: impl FnOnce(Q) -> Result<A, ApiError>,
) -> Response {
    let answer = match query {
        Ok(Query(query)) => run(query),
        Err(rejection) => Err((rejection.status(), rejection.body_text())),
    };
    no_store(match answer {
        Ok(answer) => Json(answer).into_response(),
        Err((code, error)) => super::json::error_response(code, error),
    })
}

impl HttpSources {
    /// Calls `what` with the current registry and event log.
    pub(super) fn read<T>(&self, what: impl FnOnce(RegistryAndLog<'_>) -> T) -> T {
        let (mut what, mut seen) = (Some(what), None);
        self.backend.look(&mut |look| seen = what.take().map(|what| what(look)));
        seen.expect("`Backend::look` calls its argument once")
    }
}
