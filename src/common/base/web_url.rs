//! The URL at which a browser reaches an instance.

use std::{fmt, str::FromStr};

use super::host_port::{self, UrlParts};

/// The path under which the manual's recipes have a proxy pass pages on to an instance.
const PROXY_PATH: &str = "/emnet/";

/// A `ws://` or `wss://` URL without a query, in its normal form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebSocketUrl {
    pub is_secure: bool,
    /// An IPv6 address has no brackets.
    pub host: String,
    pub port: u16,
    /// The path, with its leading slash.
    pub path: String,
}

/// A text that is not a [`WebSocketUrl`]. The error does not quote the text, because a query may
/// hold a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a WebSocket URL like wss://chain.example/path, without user, query or fragment")]
pub struct WebSocketUrlError;

/// A page's URL has a path before the room's name. Ignoring that path would put `/ada/notes` and
/// `/bob/notes` into one room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the URL's path must be /ROOM or {PROXY_PATH}ROOM, and a room's name has no slash: write it \
     like ada.notes. If the path is that of a proxy, end the URL with its slash, and name the room \
     in the option `room`"
)]
pub struct RoomPathError;

impl FromStr for WebSocketUrl {
    type Err = WebSocketUrlError;

    fn from_str(text: &str) -> Result<Self, WebSocketUrlError> {
        let url = UrlParts::split(text.trim(), "");
        let (host, port) =
            host_port::parse(url.address, "", url.web_port()).map_err(|_| WebSocketUrlError)?;
        let is_path = url.path.bytes().all(|it| it.is_ascii_graphic() && it != b'#');
        let is_secure = url.scheme == "wss";
        if !(is_secure || url.scheme == "ws") || port == 0 || !is_path || !url.query.is_empty() {
            return Err(WebSocketUrlError);
        }
        Ok(Self { is_secure, host: host.to_lowercase(), port, path: format!("/{}", url.path) })
    }
}

impl WebSocketUrl {
    /// Reads a URL or a `host:port` that a service advertises. A secure session never moves to a
    /// `ws://` URL.
    pub fn advertised(text: &str, is_secure: bool) -> Option<Self> {
        let scheme = if is_secure { "wss" } else { "ws" };
        let url = text.parse().or_else(|_| format!("{scheme}://{text}").parse());
        url.ok().filter(|url: &Self| url.is_secure || !is_secure)
    }

    /// Removes the room's name from a page's URL. It is empty if the path ends in a slash.
    pub fn take_chain_name(&mut self) -> Result<String, RoomPathError> {
        let name = self.path.split_off(self.path.rfind('/').map_or_default(|slash| slash + 1));
        let is_whole_name = name.is_empty() || ["/", PROXY_PATH].contains(&self.path.as_str());
        is_whole_name.then_some(name).ok_or(RoomPathError)
    }

    /// Returns `host:port`.
    pub fn authority(&self) -> String {
        host_port::join(&self.host, self.port)
    }
}

impl fmt::Display for WebSocketUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_secure { "wss" } else { "ws" };
        write!(f, "{scheme}://{}{}", self.authority(), self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_one_normal_form() {
        for (text, normal) in [
            (" WSS://Chain.Example ", "wss://chain.example:443/"),
            ("ws://[::1]/A/", "ws://[::1]:80/A/"),
            ("ws://a:8081/b", "ws://a:8081/b"),
        ] {
            assert_eq!(text.parse::<WebSocketUrl>().unwrap().to_string(), normal);
        }
        for text in
            ["", "a:1", "http://a", "ws://", "ws://a:0", "ws://u@a", "ws://a/?b", "ws://a?b"]
        {
            assert_eq!(text.parse::<WebSocketUrl>(), Err(WebSocketUrlError), "{text}");
        }
    }
}
