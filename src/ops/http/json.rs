//! JSON request bodies, and the `{"done": ...}` and `{"error": ...}` responses.

use std::fmt::Display;

use axum::{
    Json,
    extract::{FromRequest, Request, rejection::JsonRejection},
    http::StatusCode,
    response::Response,
};

use super::{HttpSources, activity::ConnectionActivity, no_store};
use crate::ops::api::ApiMessage;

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
        let body = Json::from_request(request, sources).await;
        let body = body.map_err(|error| error_response(error.status(), error.body_text()))?;
        if let Some(activity) = activity {
            activity.begin_handling().await;
        }
        Ok(Self(body.0))
    }
}

/// Returns 200 with `{"done": message}`.
pub(super) fn done(message: String) -> Response {
    no_store(Json(ApiMessage::Done(message)))
}

/// Returns `status` with `{"error": message}`.
pub(super) fn error_response(status: StatusCode, message: impl Display) -> Response {
    no_store((status, Json(ApiMessage::Error(message.to_string()))))
}
