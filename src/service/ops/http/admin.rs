//! `POST /api/v1/cluster/*`: membership changes, leadership transfer, rules upgrade and draining.
//!
//! [`super::access`] authorises these requests before they reach a handler.

use std::fmt::Display;

use axum::{extract::State, http::StatusCode, response::Response};

use super::{
    HttpSources,
    json::{JsonBody, done, error_response},
    route::ApiRoute,
};
use crate::{
    base::log,
    cluster::membership::change::{Change, ChangeError},
    ops::api::{AnyMember, NewMember, Nothing, OneMember},
};

pub(super) fn routes() -> Vec<ApiRoute> {
    let replicated = [
        ApiRoute::action("/api/v1/cluster/add", "addMember", add)
            .summary("Add an instance as a learner, or change a member's address"),
        ApiRoute::action("/api/v1/cluster/promote", "promoteMember", promote)
            .summary("Promote a learner to a voter"),
        ApiRoute::action("/api/v1/cluster/remove", "removeMember", remove)
            .summary("Remove a member"),
        ApiRoute::action("/api/v1/cluster/transfer-leader", "transferLeader", transfer_leader)
            .summary("Transfer leadership"),
        ApiRoute::action("/api/v1/cluster/upgrade", "upgradeCluster", upgrade)
            .summary("Raise the rules version to the newest that every member supports"),
    ];
    let local = ApiRoute::action("/api/v1/cluster/drain", "drainInstance", drain)
        .summary("Drain this instance")
        .description(
            "The instance stops accepting new clients and hands over leadership, but keeps \
             replicating. Restart it to return it to service.",
        );
    replicated.into_iter().map(with_change_errors).chain([local]).collect()
}

/// Describes the responses of [`status_of`].
pub(super) fn with_change_errors(route: ApiRoute) -> ApiRoute {
    route
        .error(409, "The change was rejected; nothing changed.")
        .error(503, "There is no leader or no quorum; nothing changed.")
        .error(504, "The outcome is unknown; check the state and retry if necessary.")
}

async fn add(
    State(sources): State<HttpSources>,
    JsonBody(NewMember { id, address }): JsonBody<NewMember>,
) -> Response {
    match address.parse() {
        Ok(member) => change(&sources, Change::Add { instance: id, member }).await,
        Err(why) => error_response(StatusCode::CONFLICT, why),
    }
}

async fn drain(
    State(sources): State<HttpSources>,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Response {
    let outcome = sources.backend.drain().await;
    log::info!("an operator asked to drain this instance; done: {outcome}");
    done(outcome)
}

async fn promote(
    State(sources): State<HttpSources>,
    JsonBody(OneMember { id }): JsonBody<OneMember>,
) -> Response {
    change(&sources, Change::Promote(id)).await
}

async fn remove(
    State(sources): State<HttpSources>,
    JsonBody(OneMember { id }): JsonBody<OneMember>,
) -> Response {
    change(&sources, Change::Remove(id)).await
}

async fn transfer_leader(
    State(sources): State<HttpSources>,
    JsonBody(AnyMember { id }): JsonBody<AnyMember>,
) -> Response {
    change(&sources, Change::TransferLeader(id)).await
}

async fn upgrade(
    State(sources): State<HttpSources>,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Response {
    change(&sources, Change::Upgrade).await
}

async fn change(sources: &HttpSources, change: Change) -> Response {
    let outcome = sources.backend.change(change.clone()).await;
    log::info!("{}", audit_line(&describe(&change), outcome.as_ref()));
    outcome.map_or_else(|error| error_response(status_of(&error), error), done)
}

fn describe(change: &Change) -> String {
    match change {
        Change::Add { instance, member } => {
            format!("add instance {} at {}", instance.0, member.raft_addr)
        }
        Change::Promote(id) => format!("promote instance {}", id.0),
        Change::Remove(id) => format!("remove instance {}", id.0),
        Change::TransferLeader(Some(id)) => format!("make instance {} the leader", id.0),
        Change::TransferLeader(None) => "transfer the leadership".to_owned(),
        Change::Upgrade => "upgrade the rules version".to_owned(),
    }
}

/// Returns the log line for an operator's request. `request` completes "asked to".
pub(super) fn audit_line(request: &str, outcome: Result<&String, impl Display>) -> String {
    match outcome {
        Ok(result) => format!("an operator asked to {request}; done: {result}"),
        Err(why) => format!("an operator asked to {request}; failed: {why}"),
    }
}

/// Returns the status and the message for a command that was not confirmed.
pub(super) fn command_failure(error: &ChangeError) -> (StatusCode, String) {
    // The error's own advice is for a change of the cluster's members.
    let message = if let ChangeError::Unknown(why) = error {
        format!("the outcome is unknown, and the change may still take effect: {why}")
    } else {
        error.to_string()
    };
    (status_of(error), message)
}

/// Returns the HTTP status for a failed change.
fn status_of(error: &ChangeError) -> StatusCode {
    match error {
        ChangeError::Refused(_) => StatusCode::CONFLICT,
        ChangeError::NoLeader | ChangeError::NoMajority(_) => StatusCode::SERVICE_UNAVAILABLE,
        ChangeError::Unknown(_) => StatusCode::GATEWAY_TIMEOUT,
    }
}
