//! The types of the settings for browsers.

use super::{Setting, ValueError, value::list};
use crate::{
    base::{network::IpNetwork, web_url::WebSocketUrl},
    server::WebOrigin,
};

/// The most that a client reads of the list in HELLO.
const URLS_MAX: usize = 8;
const URL_BYTES_MAX: usize = 200;

/// The most origins, and the most networks of proxies. A large CDN has a few thousand networks.
const ALLOWED_MAX: usize = 10_000;

impl Setting for Vec<WebOrigin> {
    const PLACEHOLDER: &'static str = "ORIGIN";
    const ITEMS_MAX: Option<usize> = Some(ALLOWED_MAX);
    const ON_OFF: [Option<&'static str>; 2] = [None, Some("none")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        list(text, "none", origin)
    }
}

impl Setting for Vec<IpNetwork> {
    const PLACEHOLDER: &'static str = "NETWORK";
    const ITEMS_MAX: Option<usize> = Some(ALLOWED_MAX);
    const ON_OFF: [Option<&'static str>; 2] = [None, Some("none")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        list(text, "none", |it| it.parse().map_err(|error| ValueError(format!("{error}"))))
    }
}

impl Setting for Vec<WebSocketUrl> {
    const PLACEHOLDER: &'static str = "URL";
    const ITEMS_MAX: Option<usize> = Some(URLS_MAX);
    // An empty list leaves nothing but the automatic URLs.
    const ON_OFF: [Option<&'static str>; 2] = [Some("auto"), Some("auto")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        list(text, "auto", |it| match it.len() {
            ..=URL_BYTES_MAX => it.parse().map_err(|error| ValueError(format!("{it:?}: {error}"))),
            _ => Err(ValueError(format!("a URL may have {URL_BYTES_MAX} bytes"))),
        })
    }
}

fn origin(text: &str) -> Result<WebOrigin, ValueError> {
    match text.to_ascii_lowercase().as_str() {
        "*" => Ok(WebOrigin::Any),
        "loopback" => Ok(WebOrigin::Loopback),
        lower if lower == "null" || lower.starts_with("file:") => Err(ValueError(format!(
            "{text:?} cannot be listed, because any site can give its pages that origin; serve \
             the page from localhost, or admit all pages with `*`"
        ))),
        _ => WebOrigin::exact(text).ok_or_else(|| {
            ValueError(format!(
                "{text:?} is not an origin; write `loopback`, or one like https://game.example, in \
                 ASCII and without a path or a wildcard"
            ))
        }),
    }
}
