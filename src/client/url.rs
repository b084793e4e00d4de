//! Parses service URLs such as `emnet://chain.example/blue`.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use crate::base::{
    argument::{clip, is_clipped},
    host_port::{self, HostPortError, UrlParts},
    ids::ChainName,
    limits::{
        ARGUMENT_BYTES_MAX, CHAIN_NAME_BYTES_MAX, GRACE_MAX, SEATED_NAME_BYTES_MAX, SEATS_MAX,
    },
    plaintext::{INSECURE, PlaintextSecret},
    sanitise::shorten,
};

/// The most URLs in a list, and the most addresses that one connection attempt dials.
pub const ADDRESSES_MAX: usize = 32;

/// Default ports.
const CHAIN_PORT: u16 = 8081;
const REFLECTOR_PORT: u16 = 3478;

/// The addresses of a service.
///
/// | URL | meaning |
/// |---|---|
/// | `emnet://chain.example` | the default room, at TCP port 8081, with STUN at UDP port 3478 |
/// | `emnet://chain.example:9001/blue` | the room `blue`, at another port |
/// | `…?udp=stun.example:3478` | another STUN server |
/// | `emnets://chain.example` | with TLS |
/// | `emnet://chain.example?insecure` | sends tokens without TLS, even to a public address |
/// | `ws://chain.example:8081/blue`, `wss://…` | a web page's URL; as `emnet://` and `emnets://` |
///
/// As in a web page, `ws://` and `wss://` default to the ports 80 and 443. But the node does not
/// speak WebSocket, so such a URL must lead to an instance, and not to an HTTP proxy.
///
/// `emnet://` is optional, `udp=:3479` means another port on the same host, and IPv6 addresses need
/// brackets. A name may resolve to several instances, of which the node uses any one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceUrl {
    /// The chain server (`-chain-addr` of the service).
    pub chain: HostPort,
    /// A server for discovering the node's public address: the service's own (`--udp-addr`),
    /// or any STUN server. It need not exist.
    pub udp: HostPort,
    /// The room's name, which is empty for the default room.
    pub name: String,
    /// The protocol.
    pub scheme: Scheme,
    /// Whether it has `?insecure`.
    pub(super) is_insecure: bool,
    /// Whether the room's name is protected like a token.
    pub(super) is_name_secret: bool,
}

/// The protocol that a URL asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// `emnet`: without TLS.
    Plain,
    /// `emnets`: with TLS.
    Secure,
}

/// The name or address of a host, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// A name, an IPv4 address, or an IPv6 address without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// An invalid service URL, room name, number of seats or grace. The message includes a valid
/// example.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{:?} {fault}; write it like {}", shorten(text), fault.example())]
pub struct UrlError {
    text: String,
    fault: UrlErrorKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UrlErrorKind {
    #[error("does not begin with emnet://, emnets://, ws:// or wss://")]
    Scheme,
    #[error("has the path of an HTTP proxy, which only the web client can use")]
    ProxyPath,
    #[error(
        "has an invalid room name (1 to {CHAIN_NAME_BYTES_MAX} ASCII letters, digits, `-`, `.` and \
         `_`)"
    )]
    ChainName,
    #[error("is a list, but this takes a single URL")]
    List,
    #[error("names another room than the first URL of its list")]
    ListRooms,
    #[error("has another scheme than the first URL of its list")]
    ListSchemes,
    #[error("differs in ?{INSECURE} from the first URL of its list; all need it, or none")]
    ListInsecure,
    #[error("is one URL too many for a list, which has at most {ADDRESSES_MAX}")]
    LongList,
    #[error(
        "is too long for a URL or a list of them, which has at most {ARGUMENT_BYTES_MAX} bytes"
    )]
    Long,
    #[error("has port 0")]
    PortZero,
    #[error("has an option other than udp= and {INSECURE}")]
    UnknownOption,
    #[error("has an IPv6 address without brackets")]
    Brackets,
    #[error("has a port that is not a number up to 65535")]
    Port,
    #[error("names no host")]
    Host,
    #[error("has two values for one option")]
    RepeatedOption,
    #[error("has user info, which is not used: pass a token as `token` (--token-file)")]
    UserInfo,
    #[error("has a fragment, which is not used: a room is named by /NAME")]
    Fragment,
    #[error(
        "is not a room's name (1 to {CHAIN_NAME_BYTES_MAX} ASCII letters, digits, `-`, `.` and `_`)"
    )]
    RoomName,
    #[error("names a room, and so does the option `room`")]
    TwoRooms,
    #[error("is not a number of seats, which is 1 to {SEATS_MAX}")]
    Seats,
    #[error("needs the option `seats` for a quick match")]
    MatchWithoutSeats,
    #[error("already has seats, so leave out the options for seats and quick match, or the `~`")]
    SeatsTwice,
    #[error(
        "is too long for a room with seats, whose name has at most {SEATED_NAME_BYTES_MAX} \
         characters"
    )]
    LongWithSeats,
    #[error("is too long for a grace, which is at most {} s", GRACE_MAX.as_secs())]
    LongGrace,
}

impl UrlError {
    pub(super) fn new(text: &str, fault: UrlErrorKind) -> Self {
        Self { text: text.to_owned(), fault }
    }

    /// Refuses an overlong URL or list before anything searches it, and so quotes none of it.
    pub(super) fn check_length(urls: &str) -> Result<(), Self> {
        if is_clipped(urls) { Err(Self::new("…", UrlErrorKind::Long)) } else { Ok(()) }
    }
}

impl UrlErrorKind {
    fn example(self) -> &'static str {
        match self {
            Self::RoomName | Self::LongWithSeats | Self::SeatsTwice => "ada.notes",
            Self::LongGrace => "30s",
            Self::Seats => "4",
            Self::ListRooms | Self::ListSchemes | Self::LongList => {
                "emnet://a.example/blue,emnet://b.example/blue"
            }
            Self::ListInsecure => "emnet://a.example?insecure,emnet://b.example?insecure",
            Self::MatchWithoutSeats => "seats=4",
            Self::UnknownOption | Self::RepeatedOption => "emnet://chain.example?udp=:3478",
            Self::Brackets => "emnet://chain.example or emnet://[2001:db8::1]:8081",
            Self::ChainName | Self::Fragment | Self::ProxyPath => "emnet://chain.example/ada.notes",
            Self::Host
            | Self::List
            | Self::Long
            | Self::Port
            | Self::PortZero
            | Self::Scheme
            | Self::TwoRooms
            | Self::UserInfo => "emnet://chain.example or emnet://127.0.0.1:8081",
        }
    }
}

impl FromStr for ServiceUrl {
    type Err = UrlError;

    fn from_str(url: &str) -> Result<Self, UrlError> {
        UrlError::check_length(url)?;
        Self::parse(url.trim()).map_err(|fault| UrlError { text: redact(url), fault })
    }
}

impl ServiceUrl {
    /// Parses a URL, and applies the option [`room`](super::ChainBuilder::room) if it is given.
    ///
    /// # Errors
    /// If the URL or the room's name is invalid, or both name a chain.
    pub fn with_room(url: &str, room: Option<&str>) -> Result<Self, UrlError> {
        let service: Self = url.parse()?;
        let Some(room) = room.map(clip) else { return Ok(service) };
        if room.is_empty() || ChainName::parse(room).is_none() {
            Err(UrlError { text: room.to_owned(), fault: UrlErrorKind::RoomName })
        } else if !service.name.is_empty() {
            Err(UrlError { text: redact(url), fault: UrlErrorKind::TwoRooms })
        } else {
            Ok(Self { name: room.to_owned(), ..service })
        }
    }

    /// Returns the secret of a CONNECT that must stay on private networks, if it has one.
    pub(super) fn plaintext_secret(&self, has_token: bool) -> Option<PlaintextSecret> {
        let name = self.is_name_secret.then_some(PlaintextSecret::ROOM_NAME);
        let secret = has_token.then_some(PlaintextSecret::TOKEN).or(name);
        secret.filter(|_| self.scheme == Scheme::Plain && !self.is_insecure)
    }

    fn parse(url: &str) -> Result<Self, UrlErrorKind> {
        // An empty fragment and empty user info carry no information.
        let url = url.strip_suffix('#').unwrap_or(url);
        let parts = UrlParts::split(url, "emnet");
        let address = parts.address.strip_prefix('@').unwrap_or(parts.address);
        let name = parts.path;
        if [address, name, parts.query].concat().contains('@') {
            return Err(UrlErrorKind::UserInfo);
        }
        if url.contains('#') {
            return Err(UrlErrorKind::Fragment);
        }
        if url.contains(',') {
            return Err(UrlErrorKind::List);
        }
        let (scheme, web_port) = match parts.scheme.as_str() {
            "emnet" | "emnet+seed" => (Scheme::Plain, None),
            "emnets" => (Scheme::Secure, None),
            "ws" => (Scheme::Plain, Some(parts.web_port())),
            "wss" => (Scheme::Secure, Some(parts.web_port())),
            _ => return Err(UrlErrorKind::Scheme),
        };
        if web_port.is_some() && name.contains('/') {
            return Err(UrlErrorKind::ProxyPath);
        }
        if ChainName::parse(name).is_none() {
            return Err(UrlErrorKind::ChainName);
        }
        let chain = HostPort::parse(address, "", web_port.unwrap_or(CHAIN_PORT))?;
        if chain.port == 0 {
            return Err(UrlErrorKind::PortZero);
        }
        let (options, mut udp) = (parts.query.strip_prefix('?').unwrap_or_default(), None);
        let is_insecure = options.split('&').any(|option| option == INSECURE);
        for option in options.split('&').filter(|option| !["", INSECURE].contains(option)) {
            let value = match option.split_once('=') {
                Some(("udp", value)) => value,
                Some(("dis", _)) => continue, // a node needs no repair server
                Some(_) | None => return Err(UrlErrorKind::UnknownOption),
            };
            // Within literal brackets, `%` starts an IPv6 zone.
            let value = if value.contains('[') { value.to_owned() } else { percent_decode(value) };
            let at = HostPort::parse(
                value.strip_suffix('/').unwrap_or(&value),
                &chain.host,
                REFLECTOR_PORT,
            )?;
            if *udp.get_or_insert_with(|| at.clone()) != at {
                return Err(UrlErrorKind::RepeatedOption);
            }
        }
        let udp =
            udp.unwrap_or_else(|| HostPort { host: chain.host.clone(), port: REFLECTOR_PORT });
        Ok(Self { chain, udp, name: name.to_owned(), scheme, is_insecure, is_name_secret: false })
    }
}

/// Removes the parts of a URL in which people put tokens, because errors end up in logs.
fn redact(url: &str) -> String {
    let end = url.find(['?', '#']).map_or(url.len(), |at| at + 1);
    let start = url.rfind('@').unwrap_or(0).min(end);
    let [before, after] = [start > 0, end < url.len()].map(|is_cut| if is_cut { "…" } else { "" });
    format!("{before}{}{after}", &url[start..end])
}

pub(super) fn percent_decode(value: &str) -> String {
    let mut pieces = value.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        let escape = piece.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok());
        bytes.push(escape.unwrap_or(b'%'));
        bytes.extend(piece.bytes().skip(if escape.is_some() { 2 } else { 0 }));
    }
    String::from_utf8_lossy_owned(bytes)
}

impl HostPort {
    pub(super) fn of(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: address.port() }
    }

    /// Returns the host if it is an IP literal.
    pub(super) fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    pub(super) fn parse(
        text: &str,
        default_host: &str,
        default_port: u16,
    ) -> Result<Self, UrlErrorKind> {
        let (host, port) =
            host_port::parse(text, default_host, default_port).map_err(|error| match error {
                HostPortError::Brackets => UrlErrorKind::Brackets,
                HostPortError::Host => UrlErrorKind::Host,
                HostPortError::Port => UrlErrorKind::Port,
            })?;
        Ok(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_port::join(&self.host, self.port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_written_is_usual() {
        for (url, chain, udp) in [
            ("emnet://a.example", "a.example:8081", "a.example:3478"),
            ("a.example/", "a.example:8081", "a.example:3478"),
            ("127.0.0.1:9001", "127.0.0.1:9001", "127.0.0.1:3478"),
            ("emnet://[::1]?udp=:9&dis=b:7", "[::1]:8081", "[::1]:9"),
            ("emnet://[::1]:5?dis=[::2]:6", "[::1]:5", "[::1]:3478"),
        ] {
            let read: ServiceUrl = url.parse().unwrap();
            let read = [read.chain, read.udp].map(|it| it.to_string());
            assert_eq!(read, [chain, udp], "{url}");
        }
    }

    #[test]
    fn a_url_has_a_room_and_a_scheme() {
        let read = |url: &str| url.parse::<ServiceUrl>().map(|url| (url.name, url.scheme));
        assert_eq!(read("emnet://a.example:1/blue?udp=:9"), Ok(("blue".to_owned(), Scheme::Plain)));
        assert_eq!(read("emnets://a.example/blue"), Ok(("blue".to_owned(), Scheme::Secure)));
        assert_eq!(read("emnet+seed://a.example?dis=b:8080"), Ok((String::new(), Scheme::Plain)));
    }

    #[test]
    fn only_tls_or_insecure_lets_a_token_go_anywhere() {
        let secret = |url: &str| url.parse::<ServiceUrl>().unwrap().plaintext_secret(true);
        for url in ["a", "ws://a/insecure", "a?udp=insecure"] {
            assert_eq!(secret(url), Some(PlaintextSecret::TOKEN), "{url}");
        }
        for url in ["emnets://a", "a?insecure", "ws://a/b?insecure", "a?udp=:9&insecure"] {
            assert_eq!(secret(url), None, "{url}");
        }
    }

    #[test]
    fn a_wrong_url_is_told_with_a_right_one() {
        for (url, fault) in [
            ("", "names no host"),
            ("emnet://", "names no host"),
            ("http://a", "does not begin with emnet://"),
            ("a:b", "has a port that"),
            ("a:70000", "has a port that"),
            ("a:0", "has port 0"),
            ("a b", "names no host"),
            ("emnet://a,emnet://b", "is a list"),
            ("::1", "without brackets"),
            ("a?dis", "has an option"),
            ("a?tcp=b", "has an option"),
            ("a?insecure=false", "has an option"),
            ("a/b/c", "has an invalid room name"),
            ("a/café", "ASCII letters"),
            ("a/my room", "write it like emnet://chain.example/ada.notes"),
        ] {
            let told = url.parse::<ServiceUrl>().unwrap_err().to_string();
            assert!(told.contains(fault) && told.contains("emnet://chain.example"), "{told}");
        }
    }
}
