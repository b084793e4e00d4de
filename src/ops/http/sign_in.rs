//! The form by which a person shows the token, on the page and wherever the page is refused.

use axum::{
    http::{StatusCode, header},
    response::Response,
};

use super::no_store;

/// The rights of the form in a browser. It has no script.
const FORM_POLICY: &str = "default-src 'none'; style-src 'self'; base-uri 'none'; \
    form-action 'self'; frame-ancestors 'none'";

/// Returns the form for the token, and why it is needed. Without a token there is nothing to fill
/// in.
pub(super) fn form(status: StatusCode, why: &str, has_token: bool) -> Response {
    let form = if has_token { include_str!("page/sign-in.html") } else { "" };
    let text = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>EMNetChain</title>\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <link rel=\"stylesheet\" href=\"page/style.css\">\
         <h1>EMNetChain</h1><p class=\"notice\">{why}.</p>{form}</html>\n"
    );
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, FORM_POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    no_store((status, headers, text))
}
