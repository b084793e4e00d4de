//! `POST /api/v1/chain/*`: creates, changes and deletes join policies, and removes one or all
//! clients of a room. Access rules and error statuses are those of [`super::admin`].
//!
//! A handler checks only the form of its request. Everything that depends on the room's state is
//! decided by the registry when it applies the operation, and the response reports that verdict.

use axum::{extract::State, http::StatusCode, response::Response};

use super::{
    HttpSources,
    admin::{audit_line, command_failure, with_change_errors},
    chains::{ApiError, not_a_room, quoted},
    json::{JsonBody, done, error_response},
    room::unavailable,
    route::ApiRoute,
};
use crate::{
    base::{
        ids::{ChainName, MemberId, MemberIdExt as _},
        limits::{BANS_MAX, TERMS_MAX, TOKEN_BYTES},
        log,
        room::OverLimit,
        runtime,
    },
    cluster::membership::change::ChangeError,
    ops::api::{JoinPolicyRequest, OneChain, RemovalRequest},
    registry::{
        Command, Expulsion, JoinPolicy, OperationOutcome, OperationRefusal, OperationVerdict,
        OperatorAction, OperatorCommand, PolicyFields,
    },
    server::hash_of,
};

pub(super) fn routes() -> Vec<ApiRoute> {
    let routes = [
        ApiRoute::action("/api/v1/chain/create", "createJoinPolicy", create)
            .summary("Create a room's join policy")
            .description(
                "The room must have no join policy when the change takes effect. A token removes \
                 the room's clients, except those that have a user.",
            ),
        ApiRoute::action("/api/v1/chain/change", "changeJoinPolicy", change)
            .summary("Change a room's join policy")
            .description(
                "Omitted fields keep the values that they have when the change takes effect. A new \
                 token removes the room's clients, except those that have a user. The response \
                 describes the resulting policy.",
            ),
        ApiRoute::action("/api/v1/chain/delete", "deleteJoinPolicy", delete)
            .summary("Delete a room's join policy")
            .description(
                "Its clients stay in the room. Anyone can then join, unless the instances run \
                 with `--chains listed`. So if the policy has a token, the response is 409 while \
                 the room has a client or a state.",
            ),
        ApiRoute::action("/api/v1/chain/drop", "dropChain", drop_clients)
            .summary("Remove all clients from a room")
            .description("Its join policy stays, and its state is deleted."),
        ApiRoute::action("/api/v1/chain/remove", "removeChainMember", remove_member)
            .summary("Remove a member from a room")
            .description(
                "Every node of the room is notified. If the member was already removed, or the \
                 room has no space for the ban, the response is 409 and nothing changes.",
            ),
    ];
    routes.map(with_change_errors).into()
}

async fn create(
    State(sources): State<HttpSources>,
    JsonBody(body): JsonBody<JoinPolicyRequest>,
) -> Response {
    operate(&sources, &body.name, |chain| body.fields(chain).map(OperatorAction::CreatePolicy))
        .await
}

async fn change(
    State(sources): State<HttpSources>,
    JsonBody(body): JsonBody<JoinPolicyRequest>,
) -> Response {
    operate(&sources, &body.name, |chain| body.fields(chain).map(OperatorAction::ChangePolicy))
        .await
}

async fn delete(
    State(sources): State<HttpSources>,
    JsonBody(OneChain { name }): JsonBody<OneChain>,
) -> Response {
    operate(&sources, &name, |_| Ok(OperatorAction::DeletePolicy)).await
}

async fn drop_clients(
    State(sources): State<HttpSources>,
    JsonBody(OneChain { name }): JsonBody<OneChain>,
) -> Response {
    operate(&sources, &name, |_| Ok(OperatorAction::DropClients)).await
}

async fn remove_member(
    State(sources): State<HttpSources>,
    JsonBody(body): JsonBody<RemovalRequest>,
) -> Response {
    operate(&sources, &body.name, |chain| body.order(chain).map(OperatorAction::RemoveMember)).await
}

/// Has the registry decide the action that `parse` returns for the room `name`, and responds with
/// the verdict.
async fn operate(
    sources: &HttpSources,
    name: &str,
    parse: impl FnOnce(&ChainName) -> Result<OperatorAction, JoinPolicyError>,
) -> Response {
    let outcome = async {
        let chain = ChainName::parse(name).ok_or(JoinPolicyError::Name)?;
        let action = parse(&chain)?;
        let outcome = match sources.verdict_on(&chain, &action).await {
            Ok(Ok(outcome)) => {
                Ok(describe_outcome(&chain, outcome) + sources.warning_about(&action))
            }
            Ok(Err(refusal)) => Err(JoinPolicyError::of(&chain, &action, refusal).into()),
            Err(failure) => Err(failure),
        };
        let request = format!("{} room {}", describe_action(&action), chain.shown());
        let line = audit_line(&request, outcome.as_ref().map_err(|(_, why)| why));
        log::info!(chain = chain.shown(), "{line}");
        outcome
    };
    outcome.await.map_or_else(|(status, why)| error_response(status, why), done)
}

impl HttpSources {
    /// Returns a warning if an operation sets a token, and the rules in force leave the present
    /// clients in the room.
    fn warning_about(&self, action: &OperatorAction) -> &'static str {
        let (OperatorAction::CreatePolicy(fields) | OperatorAction::ChangePolicy(fields)) = action
        else {
            return "";
        };
        if fields.token.flatten().is_none()
            || self.read(|it| it.registry.rules().enforces_policies())
        {
            return "";
        }
        "; WARNING: until `EMNetChain cluster upgrade`, a new token removes nobody, so use \
         `EMNetChain room drop` to remove the present clients"
    }

    /// Replicates an operation, and returns the registry's verdict on it.
    async fn verdict_on(
        &self,
        chain: &ChainName,
        action: &OperatorAction,
    ) -> Result<OperationVerdict, ApiError> {
        let id = runtime::random().map_err(unavailable)? as u64;
        let operation = OperatorCommand::new(chain.clone(), id, action.clone());
        let command = Command::Operate(Box::new(operation));
        self.backend.order(command).await.map_err(|error| command_failure(&error))?;
        self.backend.operation_verdict(id).ok_or_else(|| {
            let why = "this instance had fallen too far behind to see the result";
            command_failure(&ChangeError::Unknown(why.to_owned()))
        })
    }
}

/// Why a request is rejected with 409.
#[derive(Debug, thiserror::Error)]
enum JoinPolicyError {
    #[error(
        "room {0} has {BANS_MAX} bans by this command, so nobody was removed; use `EMNetChain room \
         ban` instead, or lift one with `EMNetChain room unban`"
    )]
    Bans(String),
    #[error("room {0} has no clients; `EMNetChain room list` lists the rooms")]
    Empty(String),
    #[error("quick match would offer rooms that this limit keeps closed; use fewer seats instead")]
    FewerThanSeats,
    #[error("the limit of {TERMS_MAX} join policies is reached; delete one first")]
    Full,
    #[error("room {0} already has a join policy; use `EMNetChain room change`")]
    Known(String),
    #[error(
        "legacy clients cannot encrypt their links; admit them with `--require-encryption no` \
         (\"require_encryption\": false)"
    )]
    LegacyWithEncryption,
    #[error("legacy clients have no keys; admit them with `--strict no` (\"strict\": false)")]
    LegacyWithStrict,
    #[error("a room {}", ChainName::FORM)]
    Name,
    #[error("a room of a pool has the pool's join policy; name the pool {0:?}")]
    Numbered(String),
    #[error("room {0} has no such member; `EMNetChain room show` lists the ids")]
    NoMember(String),
    #[error(transparent)]
    Removal(OverLimit),
    #[error("room {0} has no join policy to delete; `EMNetChain room drop` removes its clients")]
    NotMade(String),
    #[error("{}", not_a_room(.0))]
    Pool(ChainName),
    #[error(
        "room {} is private, and strangers would see its clients or its state; first remove them \
         with `EMNetChain room drop {}`, or open it with `EMNetChain room change {} --token-file \
         none`",
        quoted(.0), room_argument(.0), .0.shown()
    )]
    Private(ChainName),
    #[error(
        "the token must have {} to {} visible ASCII characters, without }}",
        TOKEN_BYTES.start(), TOKEN_BYTES.end()
    )]
    Token,
    #[error("room {0} has no join policy; create one with `EMNetChain room create`")]
    Unknown(String),
}

impl JoinPolicyError {
    fn of(chain: &ChainName, action: &OperatorAction, refusal: OperationRefusal) -> Self {
        let name = quoted(chain);
        match refusal {
            OperationRefusal::PolicyExists => Self::Known(name),
            OperationRefusal::NoPolicy if *action == OperatorAction::DeletePolicy => {
                Self::NotMade(name)
            }
            OperationRefusal::NoPolicy => Self::Unknown(name),
            OperationRefusal::TooManyPolicies => Self::Full,
            OperationRefusal::LegacyWithEncryption => Self::LegacyWithEncryption,
            OperationRefusal::LegacyWithStrict => Self::LegacyWithStrict,
            OperationRefusal::EmptyChain | OperationRefusal::NoSuchMember if chain.is_pool() => {
                Self::Pool(chain.clone())
            }
            OperationRefusal::EmptyChain => Self::Empty(name),
            OperationRefusal::NoSuchMember => Self::NoMember(name),
            OperationRefusal::NumberedRoom => Self::Numbered(chain.pool_or_self().to_owned()),
            OperationRefusal::PrivateRoomInUse => Self::Private(chain.clone()),
            OperationRefusal::TooManyBans => Self::Bans(name),
        }
    }
}

/// Returns how a command names a room of this name. A pool has many.
fn room_argument(chain: &ChainName) -> &str {
    if chain.is_pool() { "ROOM" } else { chain.shown() }
}

impl From<JoinPolicyError> for ApiError {
    fn from(error: JoinPolicyError) -> Self {
        (StatusCode::CONFLICT, error.to_string())
    }
}

impl RemovalRequest {
    /// Validates the request, and returns its order.
    fn order(&self, chain: &ChainName) -> Result<Expulsion, JoinPolicyError> {
        let member: MemberId =
            self.member.parse().map_err(|_| JoinPolicyError::NoMember(quoted(chain)))?;
        let ban_ms = self.ban_seconds.saturating_mul(1000);
        let order = Expulsion::new(member.number(), self.reason.clone(), ban_ms);
        order.check_limits().map(|()| order).map_err(JoinPolicyError::Removal)
    }
}

impl JoinPolicyRequest {
    /// Validates the request, and returns the fields that it sets.
    fn fields(&self, chain: &ChainName) -> Result<PolicyFields, JoinPolicyError> {
        let token = match self.token.as_deref() {
            None => None,
            Some("") => Some(None),
            Some(token) if is_token(token) => Some(Some(hash_of(chain, token))),
            Some(_) => return Err(JoinPolicyError::Token),
        };
        if chain.is_pool() && self.max.is_some_and(|max| max > 0 && Some(max) < chain.seats()) {
            return Err(JoinPolicyError::FewerThanSeats);
        }
        Ok(PolicyFields {
            token,
            connected_max: self.max.map(|max| Some(max).filter(|max| *max > 0)),
            // Plain JSON clients cannot present a token, so admitting them would defeat it.
            takes_legacy: self.legacy.or(token.flatten().map(|_| false)),
            requires_encryption: self.require_encryption,
            is_strict: self.strict,
        })
    }
}

/// Returns whether a client could send `text` as a token. Its first message must have no `}` inside
/// a string, because the server may be the original implementation.
fn is_token(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'}';
    TOKEN_BYTES.contains(&text.len()) && text.bytes().all(is_plain)
}

/// Returns the words that precede the room's name in the log.
fn describe_action(action: &OperatorAction) -> &'static str {
    match action {
        OperatorAction::CreatePolicy(_) => "create the join policy of",
        OperatorAction::ChangePolicy(_) => "change the join policy of",
        OperatorAction::DeletePolicy => "delete the join policy of",
        OperatorAction::DropClients => "remove all clients from",
        OperatorAction::RemoveMember(_) => "remove a member from",
    }
}

/// Returns the message of a successful operation.
fn describe_outcome(chain: &ChainName, outcome: OperationOutcome) -> String {
    let name = quoted(chain);
    match outcome {
        OperationOutcome::PolicySet { policy, removed: 0 } => describe_policy(&policy),
        OperationOutcome::PolicySet { policy, removed } => {
            format!("{}; removed {} that it excludes", describe_policy(&policy), clients(removed))
        }
        OperationOutcome::PolicyDeleted(policy) => {
            let mut done = format!(
                "deleted the join policy of room {name}; any clients stay in it (`EMNetChain room \
                 drop {}` removes them), and any state can expire",
                room_argument(chain)
            );
            if policy.token.is_some() {
                done += "; WARNING: the room is public now: anyone can join it without the \
                         token, unless the instances run with --chains listed";
            }
            done
        }
        OperationOutcome::ClientsDropped { clients: count, has_policy } => {
            let clients =
                if count == 0 { "any state and closing".to_owned() } else { clients(count) };
            let then = if has_policy {
                "its join policy is unchanged"
            } else {
                "it has no join policy, so clients can join again"
            };
            format!("removed {clients} from room {name}; {then}")
        }
        OperationOutcome::MemberRemoved { member, user, ban_ms } => {
            let who = match user {
                Some(user) => format!("its user {user:?}"),
                None => "its secret (it has no user, so a new secret evades this)".to_owned(),
            };
            let (member, seconds) = (MemberId::from_raw(member.0), ban_ms / 1000);
            format!("removed {member} from room {name}; {who} may not return for {seconds} s")
        }
    }
}

fn clients(count: u64) -> String {
    if count == 1 { "1 client".to_owned() } else { format!("{count} clients") }
}

fn describe_policy(policy: &JoinPolicy) -> String {
    let with = if policy.token.is_some() { "only with the token" } else { "without a token" };
    let most = match policy.connected_max {
        Some(most) => format!("at most {most} at a time"),
        None => "in any number".to_owned(),
    };
    let which = match (policy.requires_encryption, policy.takes_legacy) {
        _ if policy.is_strict => "only if they sign and seal their messages",
        (true, _) => "only if they encrypt their links",
        (false, true) => "legacy clients too",
        (false, false) => "no legacy clients",
    };
    format!("room {} accepts clients {with}, {most}, and {which}", quoted(&policy.chain))
}
