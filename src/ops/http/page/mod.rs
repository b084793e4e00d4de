//! The page for people: the cluster, its members and its chains, live. It is plain HTML, CSS and
//! JavaScript, made by this program alone, and asks this instance alone.
//!
//! A reader that needs the token is asked for it by a form, and gets a cookie for it.
//!
//! Repair ids and chain names on it are chosen by strangers. The page sets them as text only, and
//! should that ever fail, its policy lets a browser run no script but ours and ask no one else.

use std::future::ready;

use axum::{
    Extension,
    body::Bytes,
    extract::{DefaultBodyLimit, State},
    handler::Handler as _,
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use utoipa::ToSchema;

use super::{HttpSources, access, no_store, route::ApiRoute, sign_in};

/// The rights of the page in a browser: our scripts, our styles, our answers, and nothing else; in
/// no other page's frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The longest form, in bytes: a token with each character escaped.
const FORM_BYTES_MAX: usize = 16 * 1024;

const HTML: &str = "text/html";
const SCRIPT: &str = "text/javascript";
const STYLE: &str = "text/css";

/// Returns the page and its parts. The parts have paths below the page's own, so that all of it
/// works below any path that a proxy gives it.
pub(super) fn routes() -> Vec<ApiRoute> {
    let file = |path, id, media_type: &'static str, text: &'static str| {
        ApiRoute::get(path, id, move || ready(asset(media_type, text)))
            .summary("Get a file of the status page")
            .text(200, media_type, "The file.")
    };
    let submit = sign_in.layer(DefaultBodyLimit::max(FORM_BYTES_MAX));
    vec![
        file("/", "getPage", HTML, include_str!("index.html")).summary("Get the status page"),
        file("/page/main.js", "getPageMain", SCRIPT, include_str!("main.js")),
        file("/page/draw.js", "getPageDraw", SCRIPT, include_str!("draw.js")),
        file("/page/words.js", "getPageWords", SCRIPT, include_str!("words.js")),
        file("/page/style.css", "getPageStyle", STYLE, include_str!("style.css")),
        ApiRoute::get("/sign-in", "getSignInForm", form).summary("Get the sign-in form").text(
            200,
            HTML,
            "The form, or a notice if the instance has no admin token.",
        ),
        ApiRoute::new(Method::POST, "/sign-in", "signIn", submit)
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

/// Shows the form to a reader that could do without it, and wants to see repair ids.
async fn form(State(sources): State<HttpSources>) -> Response {
    let has_token = sources.token.borrow().0.is_some();
    let why = if has_token {
        "with the token, repair ids are shown as well"
    } else {
        "this instance has no operators' token; start it with --admin-token-file"
    };
    sign_in::form(StatusCode::OK, why, has_token)
}

/// Takes the token from the form, and gives a cookie for it.
async fn sign_in(
    State(sources): State<HttpSources>,
    Extension(throttle): Extension<access::SourceThrottle>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let token = sources.token.borrow().clone();
    let form: Option<SignInForm> = serde_urlencoded::from_bytes(&body).ok();
    let valid = form.filter(|form| token.is(form.token.trim()));
    if let Some(wait) = throttle.check_form(valid.is_some()) {
        return access::too_many_requests(wait);
    }
    match valid {
        Some(form) => {
            let cookie = access::cookie(form.token.trim(), &headers);
            // Back to where the page is, by a path that holds below that of a proxy.
            let headers = [(header::LOCATION, "./".to_owned()), (header::SET_COOKIE, cookie)];
            no_store((StatusCode::SEE_OTHER, headers))
        }
        None => {
            let why = "this is not the operators' token; it is in the file of --admin-token-file";
            sign_in::form(StatusCode::FORBIDDEN, why, token.0.is_some())
        }
    }
}

/// No part may be kept: after an upgrade they must fit each other.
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
