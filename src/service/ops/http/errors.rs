//! Middleware that converts error responses to `{"error": "..."}`.
//!
//! Handlers already use this format. The rejections of axum's router and extractors are plain text
//! or empty, and are converted here.

use axum::{
    body::to_bytes,
    http::{HeaderValue, StatusCode, header},
    response::Response,
};

use super::{connections::HEAD_BYTES_MAX, json};

/// Maximum size of a rejection's text, which may quote the request's query.
const TEXT_BYTES_MAX: usize = 8 * HEAD_BYTES_MAX;

/// Converts an error response to JSON, unless it is JSON already or exempt.
pub(super) async fn to_json(response: Response) -> Response {
    let status = response.status();
    let is_error = status.is_client_error() || status.is_server_error();
    let kind = response.headers().get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    // Exempt: the HTML sign-in form, and the 503 of /readyz, whose text is the result that the
    // supervisor asked for.
    let is_page = kind.is_some_and(|kind| kind.starts_with(b"text/html"));
    let is_json = kind.is_some_and(|kind| kind.starts_with(b"application/json"));
    if !is_error || is_page || is_json || status == StatusCode::SERVICE_UNAVAILABLE {
        return response;
    }
    let (head, body) = response.into_parts();
    let text = to_bytes(body, TEXT_BYTES_MAX).await.unwrap_or_default();
    let text = String::from_utf8_lossy(&text).trim().to_owned();
    let message = match status {
        StatusCode::METHOD_NOT_ALLOWED => {
            "method not allowed; the `Allow` header lists the methods of this path".to_owned()
        }
        _ if text.is_empty() => {
            status.canonical_reason().unwrap_or("request failed").to_lowercase()
        }
        _ => text,
    };
    let mut converted = json::error_response(status, message);
    // Keep the other headers, such as `Allow`.
    for (name, value) in &head.headers {
        if ![header::CONTENT_TYPE, header::CONTENT_LENGTH, header::CACHE_CONTROL].contains(name) {
            converted.headers_mut().append(name, value.clone());
        }
    }
    converted
}
