//! Renders the HTML form for the admin token, shown at `/sign-in` and when access to the status
//! page is denied.

use axum::{
    http::{StatusCode, header},
    response::Response,
};

use super::no_store;

/// The form's Content Security Policy; it allows no scripts.
const FORM_POLICY: &str = "default-src 'none'; style-src 'self'; base-uri 'none'; \
    form-action 'self'; frame-ancestors 'none'";

/// Returns a page with the notice `why` and the form.
pub(super) fn form(status: StatusCode, why: &str) -> Response {
    let form = include_str!("page/sign-in.html");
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
