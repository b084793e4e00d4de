//! The changes that an operator can make by HTTP: members of the cluster, its leader, and whether
//! this instance serves. `POST /api/v1/cluster/<action>` with a JSON object; the answer is a JSON
//! object with a sentence for people under `done`, or under `error`.
//!
//! Which requests may be made, [`super::gate`] decides. A request must also say that it is JSON,
//! which no web page can make a visitor's browser do unasked.

use std::fmt::Display;

use axum::{
    Json, Router,
    extract::{FromRequest, State, rejection::JsonRejection},
    http::StatusCode,
    response::Response,
    routing::post,
};

use super::{HttpSources, no_store};
use crate::{
    cluster::membership::change::{Change, ChangeError},
    ops::api::{AnyMember, ApiMessage, NewMember, Nothing, OneMember},
};

pub(super) fn routes() -> Router<HttpSources> {
    Router::new()
        .route("/api/v1/cluster/add", post(add))
        .route("/api/v1/cluster/drain", post(drain))
        .route("/api/v1/cluster/promote", post(promote))
        .route("/api/v1/cluster/remove", post(remove))
        .route("/api/v1/cluster/transfer-leader", post(transfer_leader))
        .route("/api/v1/cluster/upgrade", post(upgrade))
}

/// The body of a request. An error in it is answered as all errors are.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T> FromRequest<HttpSources> for JsonBody<T>
where
    Json<T>: FromRequest<HttpSources, Rejection = JsonRejection>,
{
    type Rejection = Response;

    async fn from_request(
        request: axum::extract::Request,
        sources: &HttpSources,
    ) -> Result<Self, Response> {
        let body = Json::from_request(request, sources).await;
        let body = body.map_err(|error| error_response(error.status(), error.body_text()))?;
        Ok(Self(body.0))
    }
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
    tracing::info!(outcome, "an operator drains this instance");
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
    tracing::info!(?change, ?outcome, "an operator changes the cluster");
    outcome.map_or_else(|error| error_response(status_of(&error), error), done)
}

/// Returns the status code that says why a change was not made.
pub(super) fn status_of(error: &ChangeError) -> StatusCode {
    match error {
        ChangeError::Refused(_) => StatusCode::CONFLICT,
        ChangeError::NoLeader | ChangeError::NoMajority(_) => StatusCode::SERVICE_UNAVAILABLE,
        ChangeError::Unknown(_) => StatusCode::GATEWAY_TIMEOUT,
    }
}

/// Tells an operator what was done.
pub(super) fn done(sentence: String) -> Response {
    no_store(Json(ApiMessage::Done(sentence)))
}

/// Tells an operator why nothing was done.
pub(super) fn error_response(status: StatusCode, why: impl Display) -> Response {
    no_store((status, Json(ApiMessage::Error(why.to_string()))))
}
