//! Extracts what access control needs from a request: its origin, proxy headers, `Host`, cross-site
//! markers and token. Also builds the sign-in cookie.

use std::net::{IpAddr, SocketAddr};

use axum::{
    extract::Request,
    http::{HeaderMap, Uri, header},
};

use super::{AdminToken, RemoteIp};
use crate::{
    base::plaintext::{INSECURE, PlaintextSecret},
    net::proxy_headers::is_proxy_header,
};

/// The name of the sign-in cookie.
pub(in crate::ops::http) const COOKIE: &str = "emnetchain-token";

/// Whether a request has the token, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenStatus {
    Missing,
    /// An invalid token in the `Authorization` header.
    Wrong,
    /// An invalid cookie. Treated as missing, since the token may have been rotated.
    Stale,
    InCookie,
    InHeader,
}

/// The inputs to the access decision.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestFacts {
    /// It comes from a loopback address.
    pub(super) is_local: bool,
    /// It has a header that proxies add.
    pub(super) is_forwarded: bool,
    /// It is addressed to `localhost` or a loopback address.
    pub(super) is_loopback_host: bool,
    pub(super) token: TokenStatus,
    /// A browser sent it on behalf of another site.
    pub(super) is_cross_site: bool,
    /// It is a top-level navigation.
    pub(super) is_followed_link: bool,
}

impl RequestFacts {
    pub(super) fn of(request: &Request, token: &AdminToken) -> Self {
        let headers = request.headers();
        let remote = request.extensions().get::<RemoteIp>();
        Self {
            is_local: remote.is_some_and(|remote| remote.0.to_canonical().is_loopback()),
            is_forwarded: headers.keys().any(|name| is_proxy_header(name.as_str())),
            is_loopback_host: is_loopback_host(request.uri(), headers),
            token: token_status(headers, token),
            is_cross_site: is_cross_site(headers),
            is_followed_link: is(headers, "sec-fetch-mode", "navigate")
                && is(headers, "sec-fetch-dest", "document"),
        }
    }

    /// Returns whether it is a direct loopback request.
    pub(super) fn is_direct(self) -> bool {
        self.is_local && !self.is_forwarded && self.is_loopback_host
    }
}

fn is(headers: &HeaderMap, name: &str, value: &str) -> bool {
    headers.get(name).is_some_and(|it| it.as_bytes() == value.as_bytes())
}

/// Returns whether a token that the browser sent next would cross a public network without TLS,
/// although its URL lacks `?insecure`. A proxy that names no scheme is presumed to use TLS.
pub(in crate::ops::http) fn would_expose_token(request: &Request) -> bool {
    let headers = request.headers();
    let clients = match headers.keys().any(|name| is_proxy_header(name.as_str())) {
        false => Vec::from_iter(request.extensions().get::<RemoteIp>().map(|remote| remote.0)),
        true if is(headers, "x-forwarded-proto", "http") => forwarded_for(headers),
        true => Vec::new(),
    };
    request.uri().query() != Some(INSECURE)
        && clients.iter().any(|ip| PlaintextSecret::ADMIN_TOKEN.check(ip).is_err())
}

/// The headers in which proxies report the client's address.
const CLIENT_IP_HEADERS: [&str; 6] = [
    "cf-connecting-ip",
    "forwarded",
    "true-client-ip",
    "x-client-ip",
    "x-forwarded-for",
    "x-real-ip",
];

/// Returns the candidates for the client's address: the last entry of each header.
///
/// A client can forge these headers. A forged entry comes before the one that the proxy appends, or
/// is in a header that the proxy does not touch; we cannot tell which header that is.
pub(super) fn forwarded_for(headers: &HeaderMap) -> Vec<IpAddr> {
    CLIENT_IP_HEADERS.iter().filter_map(|name| last_address(headers, name)).collect()
}

fn last_address(headers: &HeaderMap, name: &str) -> Option<IpAddr> {
    let line = headers.get_all(name).iter().next_back()?.to_str().ok()?;
    let last = line.rsplit(',').next()?;
    let address = match name {
        // RFC 7239 section 4: `for=192.0.2.7;proto=https`; values with colons are quoted.
        "forwarded" => last.split(';').find_map(|pair| {
            let (name, value) = pair.split_once('=')?;
            name.trim().eq_ignore_ascii_case("for").then_some(value)
        })?,
        _ => last,
    };
    let address = address.trim().trim_matches('"');
    let bare = address.trim_matches(['[', ']']);
    bare.parse().ok().or_else(|| address.parse().ok().map(|socket: SocketAddr| socket.ip()))
}

/// Returns whether the request names at least one host, and only loopback ones. An absolute target
/// overrides `Host` (RFC 9112 section 3.2.2), but an intermediary may have used either.
fn is_loopback_host(uri: &Uri, headers: &HeaderMap) -> bool {
    let target = uri.authority().map(|authority| Some(authority.as_str()));
    let hosts = headers.get_all(header::HOST).iter().map(|host| host.to_str().ok());
    let mut names = target.into_iter().chain(hosts).peekable();
    names.peek().is_some() && names.all(|name| name.is_some_and(is_loopback_name))
}

fn is_loopback_name(authority: &str) -> bool {
    // Colons inside the brackets of an IPv6 address do not start a port.
    let name = match authority.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|c| c.is_ascii_digit()) => name,
        Some(_) | None => authority,
    };
    let bare = name.strip_circumfix('[', ']');
    let address = match bare {
        Some(bare) => bare.parse().ok().map(IpAddr::V6),
        None => name.parse().ok().map(IpAddr::V4),
    };
    match address {
        Some(address) => address.to_canonical().is_loopback(),
        None => name.eq_ignore_ascii_case("localhost"),
    }
}

/// Returns whether a browser sent this on behalf of another origin. Current browsers set
/// `Sec-Fetch-Site`, which scripts cannot; for older ones, `Origin` must match `Host`.
fn is_cross_site(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return !matches!(site.as_bytes(), b"same-origin" | b"none");
    }
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    origin.map(|(_, authority)| authority) != host || host.is_none()
}

pub(super) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, given) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| given.trim_start())
}

fn token_status(headers: &HeaderMap, token: &AdminToken) -> TokenStatus {
    if let Some(given) = bearer(headers) {
        return if token.is(given) { TokenStatus::InHeader } else { TokenStatus::Wrong };
    }
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = cookies.flat_map(|cookies| cookies.split(';')).filter_map(|cookie| {
        let (name, value) = cookie.trim().split_once('=')?;
        (name == COOKIE).then_some(value)
    });
    // Check only one cookie, so that a request is a single attempt.
    let Some(cookie) = cookies.next_back() else { return TokenStatus::Missing };
    if token.is_cookie(cookie) { TokenStatus::InCookie } else { TokenStatus::Stale }
}

/// Returns the `Set-Cookie` value for a session cookie. It has no `Path`, so it is scoped to the
/// prefix under which a proxy serves the page.
pub(in crate::ops::http) fn cookie(token: &AdminToken, headers: &HeaderMap) -> String {
    let secure = if is(headers, "x-forwarded-proto", "https") { "; Secure" } else { "" };
    format!("{COOKIE}={}; HttpOnly; SameSite=Strict{secure}", token.cookie_value())
}
