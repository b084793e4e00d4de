//! `POST /api/v1/chain/*`: creates, changes and deletes join policies, and removes one or all
//! clients of a chain. Access rules and error statuses are those of [`super::admin`].

use axum::{extract::State, http::StatusCode, response::Response};

use super::{
    HttpSources,
    admin::{command_failure, with_change_errors},
    chains::quoted,
    json::{JsonBody, done, error_response},
    route::ApiRoute,
};
use crate::{
    base::{
        ids::{ChainName, MemberId},
        limits::{BAN_MAX, REASON_BYTES_MAX, TERMS_MAX, TOKEN_BYTES},
    },
    ops::api::{JoinPolicyRequest, OneChain, RemovalRequest},
    registry::{Command, Expulsion, JoinPolicy, RegistryAndLog, Rules, Serial},
    server::hash_of,
};

pub(super) fn routes() -> Vec<ApiRoute> {
    let routes = [
        ApiRoute::action("/api/v1/chain/create", "createJoinPolicy", create)
            .summary("Create a chain's join policy"),
        ApiRoute::action("/api/v1/chain/change", "changeJoinPolicy", change)
            .summary("Change a chain's join policy"),
        ApiRoute::action("/api/v1/chain/delete", "deleteJoinPolicy", delete)
            .summary("Delete a chain's join policy")
            .description(
                "Its clients stay in the chain. Anyone can then join, unless the instances run \
                 with `--chains listed`.",
            ),
        ApiRoute::action("/api/v1/chain/drop", "dropChain", drop_clients)
            .summary("Remove all clients from a chain")
            .description("Its join policy stays, and its state is deleted. Needs server 0.4.0."),
        ApiRoute::action("/api/v1/chain/remove", "removeChainMember", remove_member)
            .summary("Remove a member from a chain")
            .description("Every node of the chain is notified. Needs server 0.4.0."),
    ];
    routes.map(with_change_errors).into()
}

async fn create(
    State(sources): State<HttpSources>,
    JsonBody(body): JsonBody<JoinPolicyRequest>,
) -> Response {
    set_policy(&sources, body, true).await
}

async fn change(
    State(sources): State<HttpSources>,
    JsonBody(body): JsonBody<JoinPolicyRequest>,
) -> Response {
    set_policy(&sources, body, false).await
}

async fn delete(
    State(sources): State<HttpSources>,
    JsonBody(OneChain { name }): JsonBody<OneChain>,
) -> Response {
    let Some(chain) = ChainName::parse(&name) else { return JoinPolicyError::Name.response() };
    let Some(policy) = sources.read(|look| look.registry.terms_of(&chain).cloned()) else {
        return JoinPolicyError::NotMade(quoted(&chain)).response();
    };
    let (name, operand) = (quoted(&chain), chain.shown());
    let mut done = format!(
        "deleted the join policy of chain {name}; its clients stay in it (`EMNetChain chain drop \
         {operand}` removes them)"
    );
    if policy.token.is_some() {
        done += "; WARNING: the chain is public now: anyone can join it without the token, unless \
                 the instances run with --chains listed";
    }
    submit(&sources, Command::DropTerms { chain }, done).await
}

async fn drop_clients(
    State(sources): State<HttpSources>,
    JsonBody(OneChain { name }): JsonBody<OneChain>,
) -> Response {
    let Some(chain) = ChainName::parse(&name) else { return JoinPolicyError::Name.response() };
    match sources.read(|look| describe_drop(look, &chain)) {
        Ok(done) => submit(&sources, Command::DropChain(chain), done).await,
        Err(error) => error.response(),
    }
}

async fn remove_member(
    State(sources): State<HttpSources>,
    JsonBody(body): JsonBody<RemovalRequest>,
) -> Response {
    match sources.read(|look| body.resolve(look)) {
        Ok((order, done)) => submit(&sources, Command::Expel(Box::new(order)), done).await,
        Err(error) => error.response(),
    }
}

impl RemovalRequest {
    /// Validates the request, and returns its order with the success message.
    fn resolve(self, look: RegistryAndLog<'_>) -> Result<(Expulsion, String), JoinPolicyError> {
        if look.registry.rules() < Rules::V7 {
            return Err(JoinPolicyError::OldRules("removing a member", Rules::V7.0));
        }
        let chain = ChainName::parse(&self.name).ok_or(JoinPolicyError::Name)?;
        let is_there = |id: &MemberId| {
            look.registry.account_of(Serial(id.0)).is_some_and(|account| account.chain == chain)
        };
        let member = self.member.parse().ok().filter(is_there);
        let member = member.ok_or_else(|| JoinPolicyError::NoMember(quoted(&chain)))?;
        let order = Expulsion::new(member.0, self.reason, self.ban_seconds.saturating_mul(1000));
        if !order.is_within_limits() {
            return Err(JoinPolicyError::Removal);
        }
        let who = match look.registry.user_of(Serial(member.0)) {
            Some(user) => format!("its user {user:?}"),
            None => "its secret (it has no user, so a new secret evades this)".to_owned(),
        };
        let (name, seconds) = (quoted(&chain), self.ban_seconds);
        Ok((
            order,
            format!("removed {member} from chain {name}; {who} may not return for {seconds} s"),
        ))
    }
}

/// Returns the success message for dropping a chain, or why it cannot be dropped.
fn describe_drop(look: RegistryAndLog<'_>, chain: &ChainName) -> Result<String, JoinPolicyError> {
    if look.registry.rules() < Rules::V3 {
        return Err(JoinPolicyError::OldRules("dropping a chain", Rules::V3.0));
    }
    let (name, has_policy) = (quoted(chain), look.registry.terms_of(chain).is_some());
    let clients = match look.registry.clients_of(chain) {
        0 if look.registry.room(chain).is_some() => "any state and closing".to_owned(),
        0 => return Err(JoinPolicyError::Empty(name)),
        1 => "1 client".to_owned(),
        count => format!("{count} clients"),
    };
    let then = if has_policy {
        "its join policy is unchanged"
    } else {
        "it has no join policy, so clients can join again"
    };
    Ok(format!("removed {clients} from chain {name}; {then}"))
}

async fn set_policy(sources: &HttpSources, body: JoinPolicyRequest, is_new: bool) -> Response {
    match sources.read(|look| body.resolve(look, is_new)) {
        Ok(policy) => {
            let done = describe(&policy);
            submit(sources, Command::SetTerms(Box::new(policy)), done).await
        }
        Err(error) => error.response(),
    }
}

/// Why a request is rejected with 409.
#[derive(Debug, thiserror::Error)]
enum JoinPolicyError {
    #[error("chain {0} has no clients; `EMNetChain chain list` lists the chains")]
    Empty(String),
    #[error("the limit of {TERMS_MAX} join policies is reached; delete one first")]
    Full,
    #[error("chain {0} already has a join policy; use `EMNetChain chain change`")]
    Known(String),
    #[error(
        "legacy clients cannot encrypt their links; admit them with `--require-encryption no` \
         (\"require_encryption\": false)"
    )]
    LegacyWithEncryption,
    #[error("legacy clients have no keys; admit them with `--strict no` (\"strict\": false)")]
    LegacyWithStrict,
    #[error("a chain {}", ChainName::FORM)]
    Name,
    #[error("chain {0} has no such member; an id is `n` and a serial from `EMNetChain chain show`")]
    NoMember(String),
    #[error(
        "the reason may have {REASON_BYTES_MAX} bytes at most, and the ban {} hours",
        BAN_MAX.as_secs() / 3600
    )]
    Removal,
    #[error("chain {0} has no join policy to delete; `EMNetChain chain drop` removes its clients")]
    NotMade(String),
    #[error("{0} needs rules version {1}; run `EMNetChain cluster upgrade` first")]
    OldRules(&'static str, u32),
    #[error(
        "the token must have {} to {} visible ASCII characters, without }}",
        TOKEN_BYTES.start(), TOKEN_BYTES.end()
    )]
    Token,
    #[error("chain {0} has no join policy; create one with `EMNetChain chain create`")]
    Unknown(String),
}

impl JoinPolicyError {
    fn response(&self) -> Response {
        error_response(StatusCode::CONFLICT, self)
    }
}

/// Replicates `command`, and responds with the message `then` once it is applied.
async fn submit(sources: &HttpSources, command: Command, then: String) -> Response {
    let outcome = sources.backend.order(command).await;
    tracing::info!(done = then, ?outcome, "chain change requested");
    match outcome.map_err(|error| command_failure(&error)) {
        Ok(()) => done(then),
        Err((status, why)) => error_response(status, why),
    }
}

impl JoinPolicyRequest {
    /// Validates the request, and merges it with the current policy or the defaults.
    fn resolve(
        self,
        look: RegistryAndLog<'_>,
        is_new: bool,
    ) -> Result<JoinPolicy, JoinPolicyError> {
        let chain = ChainName::parse(&self.name).ok_or(JoinPolicyError::Name)?;
        let (known, name) = (look.registry.terms_of(&chain).cloned(), quoted(&chain));
        let before = match (known, is_new) {
            (Some(_), true) => return Err(JoinPolicyError::Known(name)),
            (None, false) => return Err(JoinPolicyError::Unknown(name)),
            (None, true) if look.registry.all_terms().count() >= TERMS_MAX => {
                return Err(JoinPolicyError::Full);
            }
            (Some(before), false) => before,
            (None, true) => {
                let takes_legacy = self.token.as_deref().unwrap_or_default().is_empty();
                JoinPolicy {
                    chain: chain.clone(),
                    token: None,
                    connected_max: None,
                    takes_legacy,
                    requires_encryption: false,
                    is_strict: false,
                }
            }
        };
        let token = match self.token {
            None => before.token,
            Some(token) if token.is_empty() => None,
            Some(token) if is_token(&token) => Some(hash_of(&chain, &token)),
            Some(_) => return Err(JoinPolicyError::Token),
        };
        let connected_max = match self.max {
            None => before.connected_max,
            Some(max) => Some(max).filter(|max| *max > 0),
        };
        let takes_legacy = self.legacy.unwrap_or(before.takes_legacy);
        let requires_encryption = self.require_encryption.unwrap_or(before.requires_encryption);
        if requires_encryption && self.legacy == Some(true) {
            return Err(JoinPolicyError::LegacyWithEncryption);
        }
        if requires_encryption && look.registry.rules() < Rules::V4 {
            return Err(JoinPolicyError::OldRules("requiring encryption", Rules::V4.0));
        }
        let is_strict = self.strict.unwrap_or(before.is_strict);
        if is_strict && self.legacy == Some(true) {
            return Err(JoinPolicyError::LegacyWithStrict);
        }
        if is_strict && look.registry.rules() < Rules::V7 {
            return Err(JoinPolicyError::OldRules("a strict chain", Rules::V7.0));
        }
        Ok(JoinPolicy { chain, token, connected_max, takes_legacy, requires_encryption, is_strict })
    }
}

/// Returns whether a client could send `text` as a token. Its first message must have no `}` inside
/// a string, because the server may be the original implementation.
fn is_token(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'}';
    TOKEN_BYTES.contains(&text.len()) && text.bytes().all(is_plain)
}

fn describe(policy: &JoinPolicy) -> String {
    let with = if policy.token.is_some() { "only with the token" } else { "without a token" };
    let most = match policy.connected_max {
        Some(most) => format!("at most {most} at a time"),
        None => "in any number".to_owned(),
    };
    let which = match (policy.requires_encryption, policy.takes_legacy) {
        _ if policy.is_strict => {
            "only if they sign and seal their messages; its current clients stay"
        }
        (true, _) => "only if they encrypt their links; its current clients stay",
        (false, true) => "legacy clients too",
        (false, false) => "no legacy clients",
    };
    format!("chain {} accepts clients {with}, {most}, and {which}", quoted(&policy.chain))
}
