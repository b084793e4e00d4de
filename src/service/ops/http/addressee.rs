//! Refuses a request that is meant for another instance on this machine.
//!
//! A configuration file does not always fix the HTTP address: with `auto`, the first service to
//! start takes the standard port. So a command says in a header which configuration file or data
//! directory it means, and an instance that uses neither does nothing. This prevents mistakes; the
//! admin token is what keeps strangers out.

use std::path::Path;

use axum::{
    extract::{Request, State},
    http::{HeaderName, StatusCode},
    middleware::Next,
    response::Response,
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};

use super::json;

/// The paths that identify an instance on its machine. Each is in base64, to suit a header.
#[derive(Clone, Debug, Default)]
pub struct Addressee(Vec<String>);

impl Addressee {
    /// The request header that carries it.
    pub const HEADER: HeaderName = HeaderName::from_static("emnetchain-addressee");

    /// Identifies an instance by its configuration file, its data directory, or both.
    pub fn new<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Self {
        // Another account may be unable to resolve the path.
        let resolve = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path)).ok();
        let paths = paths.into_iter().filter_map(resolve).map(|path| path.into_os_string());
        Self(paths.map(|path| BASE64_URL_SAFE_NO_PAD.encode(path.as_encoded_bytes())).collect())
    }

    /// Returns the value of the header.
    pub fn to_header(&self) -> String {
        self.0.join(",")
    }

    fn shares_a_path_with(&self, header: &[u8]) -> bool {
        let mut named = header.split(|byte| *byte == b',');
        named.any(|named| self.0.iter().any(|own| own.as_bytes() == named))
    }
}

/// Middleware that responds with 421 if the request names another instance.
pub(super) async fn check(State(own): State<Addressee>, request: Request, next: Next) -> Response {
    let named = request.headers().get(Addressee::HEADER);
    if named.is_none_or(|named| own.shares_a_path_with(named.as_bytes())) {
        return next.run(request).await;
    }
    let why = "the instance at this address uses another configuration file and data directory \
               than the command names; start the service that you mean, or give its HTTP address \
               with --http-addr";
    json::error_response(StatusCode::MISDIRECTED_REQUEST, why)
}
