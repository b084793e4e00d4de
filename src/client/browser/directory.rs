//! The URLs of the instances: those that the page was given, and those that the service advertises.
//! The core knows an instance by an address, and a page cannot resolve a name, so an address in the
//! discard-only network stands for each URL.

use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use crate::{
    base::{
        plaintext::{INSECURE, NeedsTls, PlaintextSecret, split_insecure},
        web_url::{RoomPathError, WebSocketUrl},
    },
    client::{
        core::network::PageNetwork,
        url::{ADDRESSES_MAX, HostPort, Scheme, ServiceUrl},
    },
    wire::v2::ServerMessage,
};

/// What a page announces. The service replaces it by a placeholder.
pub(super) const OWN_ADDRESS: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0);

const STUN_PORT: u16 = 3478;

/// Browsers gather more slowly with more.
const STUN_SERVERS_MAX: usize = 3;

/// The shortest and the longest time by which Chromium delays every new WebSocket after many have
/// failed. That lasts for minutes after an outage, and each dial that is given up prolongs it.
const THROTTLED_DELAY: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];

/// Why a page's URLs are unusable. They are not quoted, because a query may hold a token.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum PageUrlError {
    /// One is invalid.
    #[error(
        "write the URL like ws://127.0.0.1:8081/ROOM or wss://chain.example/ROOM, without a \
         final slash or a query other than ?{INSECURE}, and with only ASCII letters, digits, `-`, \
         `.` and `_` in the room's name"
    )]
    Form,
    /// One has a path that is neither a room's name nor the recipes' prefix.
    #[error(transparent)]
    Path(#[from] RoomPathError),
    /// There are none, or too many.
    #[error("give from 1 to {ADDRESSES_MAX} URLs")]
    Count,
    /// They name different chains.
    #[error("all URLs must end in the same room's name")]
    Chains,
    /// Only some have `?insecure`.
    #[error("all URLs need ?{INSECURE}, or none")]
    Insecure,
}

/// What a page knows of the instances.
#[derive(Debug, Default)]
pub(super) struct InstanceDirectory {
    given: Vec<WebSocketUrl>,
    advertised: Vec<WebSocketUrl>,
    /// Whether the given URLs have `?insecure`, which also covers the advertised ones.
    is_insecure: bool,
    /// Pairs of a host name and one of its IP addresses. Only Node.js can look them up.
    pub(super) addresses: Vec<(String, String)>,
    /// The one that has last sent HELLO.
    current: Option<WebSocketUrl>,
    seen: Option<IpAddr>,
    dial_delay: Duration,
    pub(super) stun: Vec<String>,
}

impl InstanceDirectory {
    /// Also returns what the first URL is to the core.
    pub(super) fn new(
        urls: &[String],
        room: Option<&str>,
    ) -> Result<(Self, ServiceUrl), PageUrlError> {
        let (given, services): (Vec<_>, Vec<_>) =
            urls.iter().map(|url| parse(url, room)).collect::<Result<_, _>>()?;
        let service = services.first().filter(|_| urls.len() <= ADDRESSES_MAX);
        let service = service.ok_or(PageUrlError::Count)?;
        if services.iter().any(|other| other.name != service.name) {
            return Err(PageUrlError::Chains);
        }
        let is_insecure = service.is_insecure;
        if services.iter().any(|other| other.is_insecure != is_insecure) {
            return Err(PageUrlError::Insecure);
        }
        Ok((Self { given, is_insecure, ..Self::default() }, service.clone()))
    }

    /// Checks that at least one of the given URLs may get a token.
    pub(super) fn check_token(&self) -> Result<(), NeedsTls> {
        let is_allowed = self.given.iter().any(|url| self.check_token_for(url).is_ok());
        if is_allowed { Ok(()) } else { self.check_token_for(&self.given[0]) }
    }

    fn check_token_for(&self, to: &WebSocketUrl) -> Result<(), NeedsTls> {
        if to.is_secure || self.is_insecure {
            return Ok(());
        }
        let mut known = self.addresses.iter().filter(|(host, _)| *host == to.host).peekable();
        if known.peek().is_none() {
            return PlaintextSecret::PAGE_TOKEN.check(&to.host);
        }
        // The WebSocket may choose any of them.
        known.try_for_each(|(_, ip)| PlaintextSecret::PAGE_TOKEN.check(ip))
    }

    /// Takes the addresses in a message from the instance at `from`. Returns whether it has any.
    pub(super) fn learn(&mut self, from: &WebSocketUrl, update: &ServerMessage<'_>) -> bool {
        let (ServerMessage::Hello { servers, .. } | ServerMessage::Move { servers, .. }) = update
        else {
            return false;
        };
        let urls = servers.iter().filter_map(|text| WebSocketUrl::advertised(text, from.is_secure));
        let urls = Vec::from_iter(urls.take(ADDRESSES_MAX));
        if !urls.is_empty() {
            self.advertised = urls;
        }
        if let ServerMessage::Hello { seen, udp, .. } = update {
            self.current = Some(from.clone());
            self.seen = *seen;
            self.stun = stun_servers(from, udp);
        }
        true
    }

    /// Takes the duration of a successful handshake, which is a script's only sign that the browser
    /// throttles its WebSockets. Returns whether [`Self::network`] has changed.
    pub(super) fn note_handshake(&mut self, duration: Duration) -> bool {
        let [shortest, longest] = THROTTLED_DELAY;
        let delay = if duration >= shortest { longest } else { Duration::ZERO };
        std::mem::replace(&mut self.dial_delay, delay) != delay
    }

    /// Returns the URLs to try for a session, in order. Chance spreads pages over instances. The
    /// first session begins with the first URL, which the page has drawn and is dialling already.
    pub(super) fn candidates(&self, tried: &[SocketAddr], has_token: bool) -> Vec<WebSocketUrl> {
        let all = self.given.iter().chain(&self.advertised);
        let urls = distinct(all.filter(|url| !has_token || self.check_token_for(url).is_ok()));
        let mut urls = Vec::from_iter(urls.into_iter().map(|url| {
            let last_tried = tried.iter().position(|at| *at == address_of(&url));
            let is_dialled = self.current.is_none() && url == self.given[0];
            ((last_tried, !is_dialled, !self.given.contains(&url), getrandom::u32().ok()), url)
        }));
        urls.sort_by_key(|(rank, _)| *rank);
        urls.into_iter().map(|(_, url)| url).collect()
    }

    pub(super) fn url_of(&self, address: SocketAddr) -> Option<&WebSocketUrl> {
        let mut all = self.current.iter().chain(&self.advertised).chain(&self.given);
        all.find(|url| address_of(url) == address)
    }

    pub(super) fn network(&self) -> PageNetwork {
        // The service's list is complete, and the page's may name the same instances otherwise.
        let others = if self.advertised.is_empty() { &self.given } else { &self.advertised };
        let instances = distinct(self.current.iter().chain(others));
        PageNetwork {
            instances: instances.iter().map(address_of).collect(),
            seen: self.seen,
            dial_delay: self.dial_delay,
        }
    }
}

/// Returns the address that a URL names, which a relay's ticket may name too, or else a stand-in.
pub(super) fn address_of(url: &WebSocketUrl) -> SocketAddr {
    let literal = url.host.parse::<IpAddr>().ok().filter(|_| url.path == "/");
    let stand_in = || {
        let hash = blake3::hash(url.to_string().as_bytes());
        let hash = u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("32 bytes"));
        Ipv6Addr::from_bits(OWN_ADDRESS.to_bits() | u128::from(hash)).into()
    };
    SocketAddr::new(literal.unwrap_or_else(stand_in), url.port)
}

fn distinct<'a>(urls: impl Iterator<Item = &'a WebSocketUrl>) -> Vec<WebSocketUrl> {
    let mut found = Vec::new();
    for url in urls {
        if !found.contains(url) {
            found.push(url.clone());
        }
    }
    found
}

/// Splits the chain's name off a WebSocket URL. A native node's URL stands for its chain port.
fn parse(text: &str, room: Option<&str>) -> Result<(WebSocketUrl, ServiceUrl), PageUrlError> {
    let service = |text: &str| ServiceUrl::with_room(text, room).map_err(|_| PageUrlError::Form);
    let (without_query, is_insecure) = split_insecure(text);
    let Ok(mut url) = without_query.parse::<WebSocketUrl>() else {
        let service = service(text)?;
        let url =
            WebSocketUrl::advertised(&service.chain.to_string(), service.scheme == Scheme::Secure);
        return Ok((url.ok_or(PageUrlError::Form)?, service));
    };
    let name = url.take_chain_name()?;
    // A slash behind the name must not put all chains into the default one.
    if name.is_empty() && room.is_none() && url.path != "/" {
        return Err(PageUrlError::Form);
    }
    let scheme = if url.is_secure { "emnets" } else { "emnet" };
    let service = service(&format!("{scheme}://{}/{name}", url.authority()))?;
    Ok((url, ServiceUrl { is_insecure, ..service }))
}

/// The instance's own host comes first: behind a NAT or a proxy, it knows only its port.
fn stun_servers(instance: &WebSocketUrl, reflectors: &[String]) -> Vec<String> {
    let listed = reflectors.iter().filter_map(|text| HostPort::parse(text, "", STUN_PORT).ok());
    let mut servers = Vec::from_iter(listed);
    let port = servers.first().map_or(STUN_PORT, |first| first.port);
    let own = HostPort { host: instance.host.clone(), port };
    servers.retain(|server| *server != own);
    [own].iter().chain(&servers).take(STUN_SERVERS_MAX).map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn directory(urls: &[&str]) -> Result<(InstanceDirectory, ServiceUrl), PageUrlError> {
        InstanceDirectory::new(&Vec::from_iter(urls.iter().map(|it| (*it).to_owned())), None)
    }

    #[test]
    fn a_path_names_the_room_alone_or_after_the_prefix_of_the_recipes() {
        for (text, room, dialled, chain) in [
            ("ws://a:8081", None, "ws://a:8081/", ""),
            ("wss://a/blue", None, "wss://a:443/", "blue"),
            ("wss://a/emnet", None, "wss://a:443/", "emnet"),
            ("wss://a/emnet/blue", None, "wss://a:443/emnet/", "blue"),
            ("wss://a/one/two/", Some("blue"), "wss://a:443/one/two/", "blue"),
            ("ws://a?insecure", Some("blue"), "ws://a:80/", "blue"),
            ("emnets://a/blue", None, "wss://a:8081/", "blue"),
            ("emnets://a", Some("blue"), "wss://a:8081/", "blue"),
        ] {
            let (url, service) = parse(text, room).unwrap();
            assert_eq!((&*url.to_string(), &*service.name), (dialled, chain));
        }
        for text in ["ws://a/ada/notes", "ws://a/emnet/ada/notes", "ws://a/x/emnet/b", "ws://a//b"]
        {
            assert_matches!(parse(text, None), Err(PageUrlError::Path(_)), "{text}");
        }
        for urls in [&[][..], &["ws://a/b c"], &["ws://a/b/"], &["ws://a/b", "ws://c/d"]] {
            assert!(directory(urls).is_err(), "{urls:?}");
        }
    }

    #[test]
    fn a_token_goes_only_to_urls_that_are_private_or_secure() {
        for (urls, is_allowed) in [
            (&["ws://a.example/blue"][..], false),
            (&["emnet://192.0.2.1/blue"], false),
            (&["ws://a.example/blue?insecure"], true),
            (&["emnet://a.example/blue?insecure"], true),
            (&["wss://a.example/blue"], true),
            (&["ws://a.example", "ws://[::1]"], true),
        ] {
            assert_eq!(directory(urls).unwrap().0.check_token().is_ok(), is_allowed, "{urls:?}");
        }
        assert_matches!(directory(&["ws://a?insecure", "ws://b"]), Err(PageUrlError::Insecure));
    }

    #[test]
    fn a_name_with_known_addresses_is_private_if_all_of_them_are() {
        for (host, ips, is_allowed) in [
            ("a.example", ["10.0.0.1", "fd00::1"], true),
            ("a.example", ["10.0.0.1", "2001:db8::1"], false),
            ("a", ["192.0.2.1", "192.0.2.2"], false),
        ] {
            let (mut directory, _) = directory(&[&format!("ws://{host}")]).unwrap();
            directory.addresses = ips.map(|ip| (host.to_owned(), ip.to_owned())).into();
            assert_eq!(directory.check_token().is_ok(), is_allowed, "{host} at {ips:?}");
        }
    }

    #[test]
    fn a_token_does_not_follow_the_service_to_a_public_url() {
        let hosts = |url, has_token| {
            let (mut directory, _) = directory(&[url]).unwrap();
            let own = directory.given[0].clone();
            let servers =
                ["b.example:1", "wss://c.example", "10.0.0.4:1"].map(String::from).to_vec();
            directory.learn(&own, &ServerMessage::Move { servers, within: 0 });
            let urls = directory.candidates(&[], has_token);
            let mut hosts = Vec::from_iter(urls.into_iter().map(|it| it.host));
            hosts.sort();
            hosts.join(" ")
        };
        assert_eq!(hosts("ws://a", true), "10.0.0.4 a c.example");
        for all in [hosts("ws://a", false), hosts("ws://a?insecure", true)] {
            assert_eq!(all, "10.0.0.4 a b.example c.example");
        }
    }

    #[test]
    fn the_first_session_begins_with_the_first_url_unless_that_has_failed() {
        let (directory, _) = directory(&["ws://b", "ws://a", "ws://c"]).unwrap();
        for _ in 0..20 {
            assert_eq!(directory.candidates(&[], false)[0].host, "b");
        }
        assert_eq!(directory.candidates(&[address_of(&directory.given[0])], false)[2].host, "b");
    }

    #[test]
    fn an_instance_that_has_failed_comes_last_and_none_is_less_secure() {
        let (mut directory, _) = directory(&["wss://a/blue"]).unwrap();
        let own = directory.given[0].clone();
        let servers = ["ws://b", "c:8081", "wss://a/", "no url"].map(String::from).to_vec();
        assert!(directory.learn(&own, &ServerMessage::Move { servers, within: 0 }));
        let order = |tried| {
            Vec::from_iter(directory.candidates(tried, false).into_iter().map(|it| it.host))
        };
        let tried = [address_of(&own)];
        assert_eq!([order(&[]), order(&tried)], [["a", "c"], ["c", "a"]]);
    }
}
