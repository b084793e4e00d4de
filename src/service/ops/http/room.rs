//! `/api/v1/room`: a back end reads and governs one room.

use std::time::Duration;

use axum::{
    Extension, Json,
    extract::{Query, State},
    http::{Method, StatusCode},
    response::Response,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use super::{
    HttpSources,
    access::RoomManager,
    admin::command_failure,
    chains::{ApiError, bad_request, limit, not_a_room, quoted},
    json::{JsonBody, error_response},
    no_store,
    route::ApiRoute,
};
use crate::{
    base::{
        ids::{ChainName, MemberId, MemberIdExt as _},
        limits::{BANS_MAX, USER_BYTES_MAX, VIEW_ITEMS_MAX},
        room::OverLimit,
        runtime,
    },
    ops::api::{
        ApiMessage, BanReport, BanRequest, MemberGrants, OneRoom, RoomMember, RoomPage,
        StateReport, StateWrite, UnbanRequest,
    },
    registry::{
        BackEndAction, BackEndCommand, BanTarget, ChainScope, Command, Grants, MemberFacts,
        RoomError, Serial, StateBytes,
    },
    server::is_user,
    storage::RegistryView,
};

pub(super) fn routes() -> Vec<ApiRoute> {
    const NO_MEMBER: &str = "The room neither has nor remembers a member with that id.";
    let reads = [
        ApiRoute::get("/api/v1/room", "getRoom", read_room)
            .summary("Get a room's members, host and bans")
            .query::<PageQuery>()
            .json::<RoomPage>("The room; it reflects every acknowledged change."),
        ApiRoute::get("/api/v1/room/state", "getRoomState", read_state)
            .summary("Get a room's state")
            .query::<StateQuery>()
            .json::<StateReport>("The state; it reflects every acknowledged write."),
    ];
    let orders = [
        ApiRoute::new(Method::POST, "/api/v1/room/state", "setRoomState", write_state)
            .summary("Replace a room's state")
            .error(413, "The state exceeds 16 KiB.")
            .json_body::<StateWrite>()
            .json::<StateReport>("The state, with its new version.")
            .error(409, "The state has changed since `version`; read it again."),
        ApiRoute::new(Method::POST, "/api/v1/room/close", "closeRoom", close)
            .summary("Close a room, until the back end or a moderator opens it")
            .json_body::<OneRoom>()
            .done(),
        ApiRoute::new(Method::POST, "/api/v1/room/open", "openRoom", open)
            .summary("Open a room")
            .json_body::<OneRoom>()
            .done(),
        ApiRoute::new(Method::POST, "/api/v1/room/ban", "banFromRoom", ban)
            .summary("Remove and ban a user or a member, or extend a ban")
            .error(413, "The reason or the ban is too long.")
            .json_body::<BanRequest>()
            .done()
            .error(404, NO_MEMBER),
        ApiRoute::new(Method::POST, "/api/v1/room/unban", "unbanFromRoom", unban)
            .summary("Lift a ban")
            .json_body::<UnbanRequest>()
            .done()
            .error(404, NO_MEMBER),
    ];
    let orders = orders.map(|route| {
        route
            .error(504, "The outcome is unknown; read the room, and retry if necessary.")
            .error(507, "The room or the service is full; nothing changed.")
    });
    reads.into_iter().chain(orders).map(with_room_errors).collect()
}

pub(super) fn with_room_errors(route: ApiRoute) -> ApiRoute {
    route.error(501, "This feature is disabled.").error(
        503,
        "This instance cannot serve the request now; nothing changed. Try another instance.",
    )
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct PageQuery {
    /// The room.
    chain: String,
    /// The value of `next` in the previous page.
    from: Option<u64>,
    /// The maximum number of members.
    #[param(minimum = 1, maximum = 1000, default = 1000)]
    limit: Option<usize>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct StateQuery {
    /// The room.
    chain: String,
}

async fn read_room(
    State(sources): State<HttpSources>,
    Extension(manager): Extension<RoomManager>,
    Query(query): Query<PageQuery>,
) -> Response {
    answer(async {
        let (chain, limit) = (manager.room(&query.chain)?, limit(query.limit, VIEW_ITEMS_MAX)?);
        Ok(sources.caught_up().await?.read(|registry| {
            let mut members = registry.chain_members(&chain, Serial(query.from.unwrap_or(0)));
            let page = members.by_ref().take(limit);
            let (room, (host, epoch)) = (registry.room(&chain), registry.host_of(&chain).unzip());
            RoomPage {
                members: page.map(|(_, it)| RoomMember::of(&registry.facts_of(it))).collect(),
                next: members.next().map(|(rank, _)| rank.0),
                host: host.map(id_of),
                epoch,
                version: room.map_or_default(|room| room.state.version),
                closed: room.is_some_and(|room| room.is_closed),
                bans: room.map_or_default(|room| BanReport::all(room, registry.now())),
            }
        }))
    })
    .await
}

async fn read_state(
    State(sources): State<HttpSources>,
    Extension(manager): Extension<RoomManager>,
    Query(query): Query<StateQuery>,
) -> Response {
    answer(async {
        let chain = manager.room(&query.chain)?;
        sources.expect_state()?;
        let state = sources.caught_up().await?.read(|it| Some(it.room(&chain)?.state.clone()));
        let state = state.unwrap_or_default();
        Ok(StateReport { version: state.version, data: BASE64_STANDARD.encode(state.data.0) })
    })
    .await
}

async fn write_state(
    State(sources): State<HttpSources>,
    Extension(manager): Extension<RoomManager>,
    JsonBody(body): JsonBody<StateWrite>,
) -> Response {
    answer(async {
        let chain = manager.room(&body.chain)?;
        sources.expect_state()?;
        // Base64 has four characters for every three bytes.
        OverLimit::check_state(body.data.trim_end_matches('=').len() * 3 / 4).map_err(too_large)?;
        let data = BASE64_STANDARD.decode(&body.data);
        let data = data.map_err(|_| bad_request("`data` must be padded base64"))?;
        let action =
            BackEndAction::SetState { version: body.version, data: StateBytes(data.into()) };
        Ok(StateReport { version: sources.order(&chain, action).await?, data: body.data })
    })
    .await
}

async fn close(
    State(sources): State<HttpSources>,
    Extension(manager): Extension<RoomManager>,
    JsonBody(body): JsonBody<OneRoom>,
) -> Response {
    answer(async {
        let chain = manager.room(&body.chain)?;
        sources.order(&chain, BackEndAction::SetClosed(true)).await?;
        Ok(ApiMessage::Done(format!("room {} is closed to newcomers", quoted(&chain))))
    })
    .await
}

async fn open(
    State(sources): State<HttpSources>,
    Extension(manager): Extension<RoomManager>,
    JsonBody(body): JsonBody<OneRoom>,
) -> Response {
    answer(async {
        let chain = manager.room(&body.chain)?;
        sources.order(&chain, BackEndAction::SetClosed(false)).await?;
        Ok(ApiMessage::Done(format!("room {} is open", quoted(&chain))))
    })
    .await
}

async fn ban(
    State(sources): State<HttpSources>,
    Extension(manager): Extension<RoomManager>,
    JsonBody(BanRequest { chain, user, member, reason, seconds }): JsonBody<BanRequest>,
) -> Response {
    answer(async {
        let (chain, (target, who)) = (manager.room(&chain)?, target_of(user, member)?);
        let ban_ms = seconds.saturating_mul(1000);
        OverLimit::check_removal(&reason, Duration::from_millis(ban_ms)).map_err(too_large)?;
        sources.order(&chain, BackEndAction::Ban { target, reason, ban_ms }).await?;
        let ban = if seconds > 0 { format!(" for at least {seconds} s") } else { String::new() };
        Ok(ApiMessage::Done(format!("{who} is out of room {}{ban}", quoted(&chain))))
    })
    .await
}

async fn unban(
    State(sources): State<HttpSources>,
    Extension(manager): Extension<RoomManager>,
    JsonBody(UnbanRequest { chain, user, member }): JsonBody<UnbanRequest>,
) -> Response {
    answer(async {
        let (chain, (target, who)) = (manager.room(&chain)?, target_of(user, member)?);
        sources.order(&chain, BackEndAction::Unban(target)).await?;
        Ok(ApiMessage::Done(format!("any ban of {who} from room {} is lifted", quoted(&chain))))
    })
    .await
}

async fn answer<T: Serialize>(work: impl Future<Output = Result<T, ApiError>>) -> Response {
    work.await.map_or_else(|(status, why)| error_response(status, why), |it| no_store(Json(it)))
}

/// Returns the target of a ban, and its name for a message.
fn target_of(
    user: Option<String>,
    member: Option<String>,
) -> Result<(BanTarget, String), ApiError> {
    match (user, member.map(|id| id.parse::<MemberId>())) {
        (Some(user), None) if is_user(&user) => {
            Ok((BanTarget::User(user.as_str().into()), format!("user {user:?}")))
        }
        (Some(_), None) => Err(bad_request(&format!(
            "`user` must be printable text of 1 to {USER_BYTES_MAX} bytes"
        ))),
        (None, Some(Ok(id))) => Ok((BanTarget::Client(Serial(id.number())), id.to_string())),
        (None, Some(Err(_))) => Err(bad_request("`member` must be an id such as n17")),
        (None, None) | (Some(_), Some(_)) => Err(bad_request("give one of `user` and `member`")),
    }
}

fn too_large(value: OverLimit) -> ApiError {
    (StatusCode::PAYLOAD_TOO_LARGE, value.to_string())
}

fn refusal(why: RoomError) -> ApiError {
    if why == RoomError::Full {
        let text = format!("{why} (a room holds {BANS_MAX})");
        return (StatusCode::INSUFFICIENT_STORAGE, text);
    }
    if why == RoomError::Conflict {
        let text = format!("{why}, and name its version (`version`, or --if-version)");
        return (StatusCode::CONFLICT, text);
    }
    let statuses = [
        (RoomError::NoSuchMember, StatusCode::NOT_FOUND),
        (RoomError::TooLarge, StatusCode::PAYLOAD_TOO_LARGE),
        (RoomError::Disabled, StatusCode::NOT_IMPLEMENTED),
        (RoomError::Unconfirmed, StatusCode::GATEWAY_TIMEOUT),
    ];
    let status = statuses.into_iter().find(|(known, _)| *known == why);
    (status.map_or(StatusCode::CONFLICT, |(_, status)| status), why.to_string())
}

pub(super) fn unavailable(why: impl ToString) -> ApiError {
    (StatusCode::SERVICE_UNAVAILABLE, why.to_string())
}

pub(super) fn id_of(client: Serial) -> String {
    MemberId::from_raw(client.0).to_string()
}

impl RoomMember {
    pub(super) fn of(facts: &MemberFacts) -> Self {
        let Grants { moderate, exclusive, write, .. } = facts.grants;
        Self {
            id: id_of(facts.client),
            user: facts.user.as_deref().map(str::to_owned),
            name: facts.name.to_string(),
            data: facts.data.to_string(),
            key: facts.key.map(|key| key.to_string()),
            grants: MemberGrants { moderate, exclusive, write },
            away: facts.is_away,
        }
    }
}

impl RoomManager {
    /// Returns the room of that name, if this one may manage it.
    pub(super) fn chain(&self, name: &str) -> Result<ChainName, ApiError> {
        // So that an unset variable cannot select the default room.
        let chain = ChainName::parse(name).filter(|_| !name.is_empty()).ok_or_else(|| {
            bad_request(
                "`chain` must have 1 to 64 ASCII letters, digits, dots, dashes and underscores, or \
                 have seats as in duel~4 or duel~4~17",
            )
        })?;
        if let ChainScope::One(own) = self.scope()
            && !own.covers(&chain)
        {
            let own = if own.0.is_empty() { "default" } else { &own.0 };
            let why = format!("the token manages the room {own:?}, not {name:?}");
            return Err((StatusCode::FORBIDDEN, why));
        }
        Ok(chain)
    }

    /// Like [`Self::chain`], but refuses a pool.
    fn room(&self, name: &str) -> Result<ChainName, ApiError> {
        let chain = self.chain(name)?;
        if chain.is_pool() { Err(bad_request(&not_a_room(&chain))) } else { Ok(chain) }
    }
}

impl HttpSources {
    /// Returns the replica, if this instance is ready.
    fn ready_replica(&self) -> Result<&RegistryView, ApiError> {
        if let Some(why) = self.trouble() {
            return Err(unavailable(why));
        }
        self.replica.as_ref().ok_or_else(|| unavailable("this server has no rooms"))
    }

    /// Returns the replica, once it has everything that any instance has acknowledged or shown.
    pub(super) async fn caught_up(&self) -> Result<&RegistryView, ApiError> {
        let view = self.ready_replica()?;
        self.backend.order(Command::Tick).await.map_err(unavailable)?;
        Ok(view)
    }

    fn expect_state(&self) -> Result<(), ApiError> {
        if self.rooms.borrow().is_state_off { Err(refusal(RoomError::Disabled)) } else { Ok(()) }
    }

    async fn order(&self, chain: &ChainName, action: BackEndAction) -> Result<u64, ApiError> {
        let (view, id) = (self.ready_replica()?, runtime::random().map_err(unavailable)? as u64);
        let command = Command::BackEnd(Box::new(BackEndCommand::new(chain.clone(), id, action)));
        self.backend.order(command).await.map_err(|error| command_failure(&error))?;
        // A snapshot may have taken the place of its entry.
        let result = view.order_result(id).ok_or_else(|| refusal(RoomError::Unconfirmed))?;
        let outcome = result.map_or_else(RoomError::as_str, |_| "done");
        self.metrics.room_requests.with_label_values(&[outcome]).inc();
        result.map_err(refusal)
    }
}
