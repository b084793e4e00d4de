//! Parses the variables `HTTPS_PROXY` and `NO_PROXY`, in the forms that curl and Go accept.

use base64::{Engine as _, prelude::BASE64_STANDARD};

use crate::{
    base::{
        host_port,
        network::{IpNetwork, IpNetworkExt as _},
    },
    client::url::{HostPort, percent_decode},
};

/// The port of a proxy URL that has none.
const HTTP_PORT: u16 = 80;

/// Names that never lead to another host (RFC 6761).
const LOCAL_DOMAINS: [&str; 2] = ["localhost", "invalid"];

/// An HTTP proxy. It lacks `Debug`, so that its password cannot end up in a log.
pub(super) struct ProxyServer {
    pub(super) at: HostPort,
    /// The value of `Proxy-Authorization`.
    pub(super) authorization: Option<String>,
}

impl ProxyServer {
    /// Parses `[http://][user[:password]@]host[:port][/]`.
    pub(super) fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (user_info, address) = rest.rsplit_once('@').unzip();
        let address = address.unwrap_or(rest).trim_end_matches('/');
        let at = HostPort::parse(address, "", HTTP_PORT).ok()?;
        let authorization = user_info.map(|text| {
            let colon = if text.contains(':') { "" } else { ":" };
            format!("Basic {}", BASE64_STANDARD.encode(percent_decode(text) + colon))
        });
        scheme.eq_ignore_ascii_case("http").then_some(Self { at, authorization })
    }
}

/// Returns whether a destination is this host, or matches an entry of the list `no_proxy`.
pub(super) fn is_exempt(to: &HostPort, no_proxy: &str) -> bool {
    let name = to.host.trim_end_matches('.').to_ascii_lowercase();
    let is_within = |domain: &str| match to.ip() {
        Some(ip) => domain.parse::<IpNetwork>().is_ok_and(|network| network.contains(ip)),
        None => {
            let domain = domain.trim_matches('.').to_ascii_lowercase();
            name.strip_suffix(&domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        }
    };
    let matches = |entry: &str| {
        let host = entry.strip_prefix("*.").unwrap_or(entry);
        let with_port = host_port::parse(host, "", to.port);
        entry == "*"
            || is_within(host)
            || with_port.is_ok_and(|(host, port)| port == to.port && is_within(host))
    };
    let ip = to.ip().map(|ip| ip.to_canonical());
    ip.is_some_and(|ip| ip.is_loopback() || ip.is_unspecified())
        || no_proxy.split([',', ' ']).chain(LOCAL_DOMAINS).any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_url_has_an_optional_scheme_port_and_user() {
        for (url, at, authorization) in [
            ("proxy.test:3128", "proxy.test:3128", None),
            ("HTTP://[2001:db8::1]/", "[2001:db8::1]:80", None),
            ("http://Aladdin:open%20sesame@p:1/", "p:1", Some("QWxhZGRpbjpvcGVuIHNlc2FtZQ==")),
            ("http://a@p:1", "p:1", Some("YTo=")),
        ] {
            let server = ProxyServer::parse(url).unwrap();
            assert_eq!(server.at.to_string(), at);
            assert_eq!(server.authorization, authorization.map(|it| format!("Basic {it}")));
        }
        for url in ["socks5://p:1080", "https://p", "http://", "p:port", "p/path"] {
            assert!(ProxyServer::parse(url).is_none(), "{url}");
        }
    }

    #[test]
    fn this_host_and_listed_destinations_are_exempt() {
        for (no_proxy, host, expected) in [
            ("", "chain.test", false),
            ("", "127.0.0.2", true),
            ("", "::ffff:127.0.0.1", true),
            ("", "LocalHost.", true),
            ("", "typo.invalid", true),
            ("*", "192.0.2.1", true),
            ("a.test, Chain.test", "chain.test", true),
            (".chain.test", "eu.chain.test", true),
            ("*.chain.test", "eu.chain.test", true),
            ("chain.test,", "blockchain.test", false),
            ("chain.test:443", "chain.test", true),
            ("chain.test:80", "chain.test", false),
            ("192.0.2.0/24", "192.0.2.1", true),
            ("2.1", "192.0.2.1", false),
            ("2001:db8::1", "2001:db8::1", true),
            ("[2001:db8::1]:443", "2001:db8::1", true),
        ] {
            let to = HostPort { host: host.into(), port: 443 };
            assert_eq!(is_exempt(&to, no_proxy), expected, "{host} in {no_proxy}");
        }
    }
}
