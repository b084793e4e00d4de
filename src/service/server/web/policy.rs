//! Decides from the headers of a handshake whether a page may connect, and from which address.

use std::net::IpAddr;

use tungstenite::http::{HeaderMap, header::ORIGIN};

use crate::{
    base::{
        host_port::{self, UrlParts},
        ids::is_local,
        network::{IpNetwork, IpNetworkExt as _},
        web_url::WebSocketUrl,
    },
    net::proxy_headers::is_proxy_header,
};

const FORWARDED_FOR: &str = "x-forwarded-for";

/// An instance's settings for browsers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WebOptions {
    pub(crate) origins: Vec<WebOrigin>,
    /// The proxies whose `X-Forwarded-For` is trusted.
    pub(crate) proxies: Vec<IpNetwork>,
    /// The instances' URLs to advertise to pages. If empty, pages get the same addresses as other
    /// clients.
    pub(crate) urls: Vec<WebSocketUrl>,
}

impl Default for WebOptions {
    fn default() -> Self {
        Self { origins: vec![WebOrigin::Loopback], proxies: Vec::new(), urls: Vec::new() }
    }
}

/// A set of origins (RFC 6454).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebOrigin {
    Any,
    /// Pages that are served from the browser's own machine.
    Loopback,
    Exact {
        scheme: String,
        host: String,
        port: u16,
    },
}

impl WebOrigin {
    /// Parses one origin, as a browser sends it or as its address bar shows it.
    pub(crate) fn exact(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        let url = UrlParts::split(&text, "");
        let (host, port) = host_port::parse(url.address, "", url.web_port()).ok()?;
        let is_origin = !url.scheme.is_empty() && url.path.is_empty() && url.query.is_empty();
        // A non-ASCII name could never match, because browsers send it in Punycode.
        let is_valid = is_origin && text.is_ascii();
        is_valid.then(|| Self::Exact { scheme: url.scheme, host: host.to_owned(), port })
    }

    /// Returns whether this set contains `origin`. `None` is an opaque origin, which a file or a
    /// sandboxed frame has.
    fn contains(&self, origin: Option<&Self>) -> bool {
        match (self, origin) {
            (Self::Any, _) => true,
            (Self::Loopback, Some(Self::Exact { host, .. })) => {
                host == "localhost"
                    || host.ends_with(".localhost")
                    || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            }
            (Self::Loopback | Self::Exact { .. }, _) => Some(self) == origin,
        }
    }
}

/// Why a valid handshake is refused. Each text fits a close frame's 123 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::server) enum WebRefusal {
    // The suggested flag includes `loopback`, because the flag replaces the default, and would
    // otherwise lock out pages on localhost.
    #[error(
        "the service does not admit this page's origin; list it beside the others, as in \
         --web-origins loopback,ORIGIN"
    )]
    Origin,
    #[error(
        "a page from a file or a sandbox has no origin; serve it from localhost, or admit all \
         pages with --web-origins '*'"
    )]
    NoOrigin,
    #[error("the service does not know the proxy at {0}; add it to --web-proxies")]
    Proxy(IpAddr),
    #[error("a proxy in --web-proxies must send the client's IP address in X-Forwarded-For")]
    Unforwarded,
}

impl WebOptions {
    /// Returns the address of the client whose handshake has come from `peer`.
    pub(in crate::server) fn admit(
        &self,
        headers: &HeaderMap,
        peer: IpAddr,
    ) -> Result<IpAddr, WebRefusal> {
        // A request without an origin is allowed: it is not from a browser, and any other program
        // could just as well use plain TCP.
        for origin in headers.get_all(ORIGIN) {
            let origin = origin.to_str().ok().and_then(WebOrigin::exact);
            if !self.origins.iter().any(|admitted| admitted.contains(origin.as_ref())) {
                return Err(origin.map_or(WebRefusal::NoOrigin, |_| WebRefusal::Origin));
            }
        }
        self.client_address(headers, peer)
    }

    /// Like [`Self::admit`], but for a page of any origin.
    pub(in crate::server) fn client_address(
        &self,
        headers: &HeaderMap,
        peer: IpAddr,
    ) -> Result<IpAddr, WebRefusal> {
        let is_proxy = |ip: IpAddr| self.proxies.iter().any(|network| network.contains(ip));
        if !is_proxy(peer) {
            // Refuse an unlisted local proxy. Its clients would appear to be local, so they would
            // escape the per-address limits, and could announce any address.
            let is_unknown_proxy =
                is_local(peer) && headers.keys().any(|name| is_proxy_header(name.as_str()));
            return if is_unknown_proxy { Err(WebRefusal::Proxy(peer)) } else { Ok(peer) };
        }
        // Each proxy appends its peer's address. Read from the right, and stop at the first address
        // that is not a trusted proxy, because the client can forge the entries before it.
        let lines = headers.get_all(FORWARDED_FOR).iter().rev();
        let mut client = Err(WebRefusal::Unforwarded);
        for hop in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
            client = parse_hop(hop).ok_or(WebRefusal::Unforwarded);
            if !client.is_ok_and(is_proxy) {
                break;
            }
        }
        client
    }
}

/// Parses an entry of `X-Forwarded-For`, to which some proxies add a port.
fn parse_hop(hop: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(hop).ok()?.trim();
    let ip: IpAddr =
        text.parse().ok().or_else(|| host_port::parse(text, "", 0).ok()?.0.parse().ok())?;
    Some(ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(options: &WebOptions, peer: &str, header: (&'static str, &str)) -> Option<String> {
        let mut headers = HeaderMap::new();
        headers.insert(header.0, header.1.parse().unwrap());
        options.admit(&headers, peer.parse().unwrap()).ok().map(|ip| ip.to_string())
    }

    #[test]
    fn an_unlisted_local_proxy_is_detected_by_any_proxy_header() {
        let local = IpAddr::from([127, 0, 0, 1]);
        for name in ["forwarded", "x-real-ip", "via", "x-forwarded-proto"] {
            let mut headers = HeaderMap::new();
            headers.insert(name, "192.0.2.7".parse().unwrap());
            assert_eq!(WebOptions::default().admit(&headers, local), Err(WebRefusal::Proxy(local)));
        }
    }

    #[test]
    fn an_origin_must_match_in_scheme_host_and_port() {
        let mut options = WebOptions::default();
        options.origins.extend(WebOrigin::exact("HTTPS://Game.Example:443/"));
        let admits =
            |options: &_, origin| admit(options, "192.0.2.1", ("origin", origin)).is_some();
        for origin in
            ["https://game.example", "http://localhost:5173", "http://127.0.0.1", "http://[::1]:1"]
        {
            assert!(admits(&options, origin), "{origin}");
        }
        for origin in [
            "null",
            "",
            "http://game.example",
            "https://game.example:444",
            "https://a.game.example",
            "https://game.example.test",
            "http://localhost.test",
            "http://127.0.0.1.test",
        ] {
            assert!(!admits(&options, origin), "{origin}");
            assert!(admits(
                &WebOptions { origins: vec![WebOrigin::Any], ..options.clone() },
                origin
            ));
        }
    }

    #[test]
    fn only_a_listed_proxy_names_the_client() {
        let options =
            WebOptions { proxies: vec!["10.0.0.0/24".parse().unwrap()], ..WebOptions::default() };
        for (peer, forwarded, client) in [
            ("10.0.0.1", "192.0.2.7", Some("192.0.2.7")),
            ("10.0.0.1", "127.0.0.1, 192.0.2.7, 10.0.0.2", Some("192.0.2.7")),
            ("10.0.0.1", "junk,[2001:db8::1]:4", Some("2001:db8::1")),
            ("10.0.0.1", "10.0.0.3", Some("10.0.0.3")),
            ("10.0.0.1", "192.0.2.7, unknown", None),
            ("10.0.1.1", "192.0.2.7", None),
            ("203.0.113.1", "127.0.0.1", Some("203.0.113.1")),
        ] {
            let found = admit(&options, peer, (FORWARDED_FOR, forwarded));
            assert_eq!(found.as_deref(), client, "{peer} {forwarded}");
        }
        assert_eq!(admit(&options, "10.0.0.1", ("host", "a")), None);
        let longest = WebRefusal::Proxy([0xffff; 8].into());
        assert!(longest.to_string().len() <= 123);
    }
}
