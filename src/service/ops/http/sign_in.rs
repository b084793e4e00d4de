//! Renders the HTML form for the admin token, shown at `/sign-in` and when access to the status
//! page is denied.

use axum::{
    http::{StatusCode, header},
    response::Response,
};

use super::no_store;

/// The form's Content Security Policy.
const FORM_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

const NEEDS_TLS: &str = "<p class=\"notice\">The admin token is not sent without TLS over a \
    public network. Use a proxy with https:// or an SSH tunnel, or add <code>?insecure</code> to \
    the URL to send it in plaintext.</p>";

/// The sentence above the form.
#[derive(Clone, Copy, Debug)]
pub(super) enum SignInPrompt<'a> {
    /// The reader has done nothing wrong.
    Greeting(&'a str),
    Error(&'a str),
}

/// Like [`form`], but withholds the form if the token would cross a public network without TLS.
pub(super) fn ask(is_exposed: bool, status: StatusCode, why: SignInPrompt<'_>) -> Response {
    if is_exposed { page(status, why, NEEDS_TLS) } else { form(status, why) }
}

/// Returns a page with the sentence `why` and the form.
pub(super) fn form(status: StatusCode, why: SignInPrompt<'_>) -> Response {
    page(status, why, include_str!("page/sign-in.html"))
}

fn page(status: StatusCode, why: SignInPrompt<'_>, content: &str) -> Response {
    let why = match why {
        SignInPrompt::Greeting(text) => format!("<p>{text}.</p>"),
        SignInPrompt::Error(text) => format!("<p class=\"notice\" role=\"alert\">{text}.</p>"),
    };
    let text = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>EMNetChain</title>\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <link rel=\"stylesheet\" href=\"page/style.css\">\
         <body class=\"sign-in\"><h1>EMNetChain</h1>{why}{content}</html>\n"
    );
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, FORM_POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    no_store((status, headers, text))
}
