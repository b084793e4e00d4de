//! Serves the status page, a live view of the cluster and its chains, and handles sign-in. The page
//! is plain HTML, CSS and JavaScript embedded in the binary, and contacts only this instance.
//!
//! Names, users and repair ids are untrusted input. The page inserts them only as text. As defence
//! in depth, its Content Security Policy allows no other scripts and no requests to other origins.

use std::future::ready;

use axum::{
    Extension,
    extract::{Request, State},
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use utoipa::ToSchema;

use super::{
    HttpSources, access,
    json::LimitedBody,
    no_store,
    route::ApiRoute,
    sign_in::{self, SignInPrompt},
};

/// The page's Content Security Policy: same-origin scripts, styles and requests, and no framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Maximum size of the sign-in form: the longest token, fully percent-encoded.
const FORM_BYTES_MAX: usize = 16 * 1024;

const HTML: &str = "text/html";
const SCRIPT: &str = "text/javascript";
const STYLE: &str = "text/css";

/// The page refers to its files by relative paths, so it works under a proxy's path prefix.
pub(super) fn routes() -> Vec<ApiRoute> {
    let file = |path, id, media_type: &'static str, text: &'static str| {
        ApiRoute::get(path, id, move || ready(asset(media_type, text)))
            .summary("Get a file of the status page")
            .text(200, media_type, "The file.")
    };
    vec![
        file("/", "getPage", HTML, include_str!("index.html")).summary("Get the status page"),
        file("/page/main.js", "getPageMain", SCRIPT, include_str!("main.js")),
        file("/page/draw.js", "getPageDraw", SCRIPT, include_str!("draw.js")),
        file("/page/words.js", "getPageWords", SCRIPT, include_str!("words.js")),
        file("/page/sign-in.js", "getPageSignIn", SCRIPT, include_str!("sign-in.js")),
        file("/page/style.css", "getPageStyle", STYLE, include_str!("style.css")),
        ApiRoute::get("/sign-in", "getSignInForm", form).summary("Get the sign-in form").text(
            200,
            HTML,
            "The form.",
        ),
        ApiRoute::new(Method::POST, "/sign-in", "signIn", sign_in)
            .summary("Exchange the admin token for a cookie")
            .body::<SignInForm>("application/x-www-form-urlencoded")
            .empty(303, "Signed in.")
            .header::<String>(303, "Location", "The status page.")
            .header::<String>(303, "Set-Cookie", "A session cookie: HttpOnly, SameSite=Strict.")
            .text(403, HTML, "The token is invalid (HTML), or the request is cross-site (JSON).")
            .error(413, "The body exceeds 16 KiB."),
    ]
}

#[derive(Deserialize, ToSchema)]
struct SignInForm {
    /// The admin token.
    token: String,
}

/// Shows the form on request, for a user who already has access but wants to see repair ids.
async fn form(request: Request) -> Response {
    let is_exposed = access::would_expose_token(&request);
    sign_in::ask(is_exposed, StatusCode::OK, SignInPrompt::Greeting("Sign in to see repair ids"))
}

/// Exchanges the token in the form for a cookie.
async fn sign_in(
    State(sources): State<HttpSources>,
    Extension(throttle): Extension<access::SourceThrottle>,
    headers: HeaderMap,
    LimitedBody(body): LimitedBody<FORM_BYTES_MAX>,
) -> Response {
    let token = sources.token.borrow().clone();
    let form: Option<SignInForm> = serde_urlencoded::from_bytes(&body).ok();
    let is_valid = form.is_some_and(|form| token.is(form.token.trim()));
    if let Some(wait) = throttle.check_form(is_valid) {
        return access::too_many_requests(wait);
    }
    if !is_valid {
        return sign_in::form(StatusCode::FORBIDDEN, SignInPrompt::Error("invalid admin token"));
    }
    let cookie = access::cookie(&token, &headers);
    // A relative redirect also works under a proxy's path prefix.
    let headers = [(header::LOCATION, "./".to_owned()), (header::SET_COOKIE, cookie)];
    no_store((StatusCode::SEE_OTHER, headers))
}

/// Serves a file uncached, so that a browser never mixes versions after an upgrade.
fn asset(media_type: &str, text: &'static str) -> Response {
    let content_type = format!("{media_type}; charset=utf-8");
    let headers = [
        (header::CONTENT_TYPE, content_type.as_str()),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    no_store((headers, text).into_response())
}
