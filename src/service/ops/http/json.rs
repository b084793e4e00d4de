//! JSON request bodies, and the `{"done": ...}` and `{"error": ...}` responses.

use std::fmt::Display;

use axum::{
    Json,
    body::{Bytes, HttpBody as _},
    extract::{DefaultBodyLimit, FromRequest, Request, rejection::JsonRejection},
    http::StatusCode,
    response::Response,
};

use super::{HttpSources, activity::ConnectionActivity, no_store};
use crate::{base::sanitise::shorten, ops::api::ApiMessage};

/// Maximum size of a JSON body.
const JSON_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Extracts a JSON body like [`Json`], but rejects with [`error_response`].
///
/// It requires `Content-Type: application/json`. That also protects against CSRF: a browser does
/// not send this type across origins without a preflight.
///
/// Once the body is complete, the connection stays open until the request is answered.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: Send> FromRequest<HttpSources> for JsonBody<T>
where
    Json<T>: FromRequest<HttpSources, Rejection = JsonRejection>,
{
    type Rejection = Response;

    async fn from_request(request: Request, sources: &HttpSources) -> Result<Self, Response> {
        let activity = request.extensions().get::<ConnectionActivity>().cloned();
        let request =
            limit_body(request, JSON_BYTES_MAX).ok_or_else(|| too_large(JSON_BYTES_MAX))?;
        let body = Json::from_request(request, sources).await;
        let body = body.map_err(|it| refuse_body(it.status(), it.body_text(), JSON_BYTES_MAX))?;
        if let Some(activity) = activity {
            activity.begin_handling().await;
        }
        Ok(Self(body.0))
    }
}

/// Extracts a body of at most `LIMIT` bytes.
pub(super) struct LimitedBody<const LIMIT: usize>(pub(super) Bytes);

impl<const LIMIT: usize> FromRequest<HttpSources> for LimitedBody<LIMIT> {
    type Rejection = Response;

    async fn from_request(request: Request, sources: &HttpSources) -> Result<Self, Response> {
        let request = limit_body(request, LIMIT).ok_or_else(|| too_large(LIMIT))?;
        let body = Bytes::from_request(request, sources).await;
        body.map(Self).map_err(|it| refuse_body(it.status(), it.body_text(), LIMIT))
    }
}

/// Has axum read at most `limit` bytes of the body. Returns `None` if the request announces more,
/// so that it can be refused before any of the body is read.
fn limit_body(mut request: Request, limit: usize) -> Option<Request> {
    DefaultBodyLimit::max(limit).apply(&mut request);
    (request.body().size_hint().lower() <= limit as u64).then_some(request)
}

/// Converts axum's rejection of a body, whose own text does not name the limit.
fn refuse_body(status: StatusCode, text: String, limit: usize) -> Response {
    if status == StatusCode::PAYLOAD_TOO_LARGE {
        return too_large(limit);
    }
    error_response(status, text)
}

fn too_large(limit: usize) -> Response {
    let why = format!("the body of this request may have {limit} bytes at most");
    error_response(StatusCode::PAYLOAD_TOO_LARGE, why)
}

/// Returns 200 with `{"done": message}`.
pub(super) fn done(message: String) -> Response {
    no_store(Json(ApiMessage::Done(message)))
}

/// Returns `status` with `{"error": message}`. The message may quote a request of any length.
pub(super) fn error_response(status: StatusCode, message: impl Display) -> Response {
    no_store((status, Json(ApiMessage::Error(shorten(&message.to_string()).into_owned()))))
}
