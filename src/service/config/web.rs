//! The keys about browsers. Like those of `extra`, they have no field in [`Config`](super::Config).

use super::{Key, Preset, ValueError, raw::RawConfig};
use crate::server::{WebOptions, WebOrigin};

/// The most that a client reads of the list in HELLO.
const URLS_MAX: usize = 8;
const URL_BYTES_MAX: usize = 200;

pub(super) const ORIGINS: Key = Key {
    name: "web_origins",
    section: "Browsers",
    help: "Origins of the web pages that may connect to the chain port by WebSocket: a list such\n\
           as `loopback,https://game.example`. `loopback` admits pages that are served from the\n\
           browser's own machine, `*` admits any page, and `none` admits no page. The list\n\
           replaces the default, so include `loopback` if pages on localhost should keep\n\
           working.\n",
    placeholder: "ORIGIN",
    is_switch: false,
    is_list: true,
    is_live: true,
    preset: Preset::Default("loopback"),
};

pub(super) const URLS: Key = Key {
    name: "web_urls",
    help: "WebSocket URLs at which web pages reach the instances, one for each instance and at\n\
           most 8, such as `wss://host1.example:8081`. Pages need the list to fail over, and to\n\
           reach the same relay as their neighbour. `auto` derives it from client_servers. Set\n\
           it if you use TLS, because the URLs must match the names in the certificate, and\n\
           behind a proxy. Give all instances the same list.\n",
    placeholder: "URL",
    preset: Preset::Default("auto"),
    ..ORIGINS
};

pub(super) const PROXIES: Key = Key {
    name: "web_proxies",
    help: "Addresses or networks of the HTTP proxies in front of the chain port, such as\n\
           `127.0.0.1,10.0.0.0/8`. The instance takes a page's address from their\n\
           X-Forwarded-For header, and applies the per-address limits to that address. Requests\n\
           through an unlisted proxy on loopback or a private network are refused.\n",
    placeholder: "NETWORK",
    preset: Preset::Default("none"),
    ..ORIGINS
};

/// Parses the keys, and records the errors in `raw`.
pub(super) fn read(raw: &mut RawConfig) -> Option<WebOptions> {
    let origins = raw.read(ORIGINS.name, |text| list(text, "none", origin));
    let proxies = raw.read(PROXIES.name, |text| {
        list(text, "none", |it| it.parse().map_err(|error| ValueError(format!("{error}"))))
    });
    let urls = raw.read(URLS.name, |text| {
        let urls = list(text, "auto", |it| match it.len() {
            ..=URL_BYTES_MAX => it.parse().map_err(|error| ValueError(format!("{it:?}: {error}"))),
            _ => Err(ValueError(format!("a URL may have {URL_BYTES_MAX} bytes"))),
        })?;
        match urls.len() {
            ..=URLS_MAX => Ok(urls),
            count => Err(ValueError(format!("these are {count} URLs; at most {URLS_MAX} fit"))),
        }
    });
    Some(WebOptions { origins: origins?, proxies: proxies?, urls: urls? })
}

/// `empty` is the word for a list without items.
fn list<T>(
    text: &str,
    empty: &str,
    item: impl Fn(&str) -> Result<T, ValueError>,
) -> Result<Vec<T>, ValueError> {
    if text.eq_ignore_ascii_case(empty) {
        return Ok(Vec::new());
    }
    text.split(',').map(|it| item(it.trim())).collect()
}

fn origin(text: &str) -> Result<WebOrigin, ValueError> {
    match text.to_ascii_lowercase().as_str() {
        "*" => Ok(WebOrigin::Any),
        "loopback" => Ok(WebOrigin::Loopback),
        _ => WebOrigin::exact(text).ok_or_else(|| {
            ValueError(format!(
                "{text:?} is not an origin; write `loopback`, or one like https://game.example, in \
                 ASCII and without a path or a wildcard"
            ))
        }),
    }
}

/// Returns the keys whose values differ.
pub(crate) fn changed_web_keys(old: &WebOptions, new: &WebOptions) -> Vec<&'static str> {
    let keys = [
        (ORIGINS, old.origins == new.origins),
        (URLS, old.urls == new.urls),
        (PROXIES, old.proxies == new.proxies),
    ];
    keys.iter().filter(|(_, is_same)| !is_same).map(|(key, _)| key.name).collect()
}
