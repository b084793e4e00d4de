//! The legacy join protocol: a client announces its two sockets to the chain server, and receives
//! its neighbours' sockets.
//!
//! - request: `{"msg":"CONNECT","head":"ip:port","tail":"ip:port"}`
//! - replies: `{"msg":"CONNECT","part":"head","ip":"ip:port"}` and the same for `tail`

use std::net::IpAddr;
#[cfg(feature = "client")]
use std::net::SocketAddr;

use serde::Serialize;

use super::{AddressPolicy, Ignored, Object, address::announced};
use crate::base::ids::{HeadAddr, Part, Socket, TailAddr};

/// A request to join the chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectRequest {
    /// The socket that faces the later neighbour.
    pub head: HeadAddr,
    /// The socket that faces the earlier neighbour.
    pub tail: TailAddr,
}

impl ConnectRequest {
    /// Reads the request of a client that connects from `source`.
    pub fn parse(object: &Object, policy: AddressPolicy, source: IpAddr) -> Result<Self, Ignored> {
        if object.text("msg") != Some("CONNECT") {
            return Err(Ignored::UnknownMessage);
        }
        let head = object.text("head").ok_or(Ignored::MissingField)?;
        let tail = object.text("tail").ok_or(Ignored::MissingField)?;
        let head = HeadAddr(announced(head, policy, source)?);
        let tail = TailAddr(announced(tail, policy, source)?);
        if head.0.endpoint() == tail.0.endpoint() {
            return Err(Ignored::HeadIsTail);
        }
        Ok(Self { head, tail })
    }
}

/// Encodes the reply that introduces `ip` as the neighbour of `part`.
pub fn reply(part: Part, ip: &Socket) -> Vec<u8> {
    #[derive(Serialize)]
    struct Reply<'a> {
        msg: &'a str,
        part: &'a str,
        ip: String,
    }
    let reply = Reply { msg: "CONNECT", part: part.as_str(), ip: ip.to_string() };
    serde_json::to_vec(&reply).expect("strings encode")
}

/// Encodes a client's request. It must be sent in one write with nothing after it, because the
/// original implementation reads only once.
#[cfg(feature = "client")]
pub fn request([tail, head]: [SocketAddr; 2]) -> String {
    #[derive(Serialize)]
    struct Request {
        msg: &'static str,
        head: SocketAddr,
        tail: SocketAddr,
    }
    serde_json::to_string(&Request { msg: "CONNECT", head, tail }).expect("strings encode")
}

/// Decodes a [`reply`] into the client's side and the neighbour's socket.
#[cfg(feature = "client")]
pub fn parse_reply(object: &Object) -> Option<(Part, SocketAddr)> {
    object.part().zip(object.neighbour())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(feature = "client")]
    fn requests_and_replies_round_trip() {
        let text = request(["[2001:db8::1]:6", "10.0.0.1:5"].map(|it| it.parse().unwrap()));
        assert_eq!(text, r#"{"msg":"CONNECT","head":"10.0.0.1:5","tail":"[2001:db8::1]:6"}"#);
        let object = serde_json::from_str(&text).unwrap();
        let sent =
            ConnectRequest::parse(&object, AddressPolicy::Any, [10, 0, 0, 1].into()).unwrap();
        assert_eq!(sent.tail.0.to_string(), "[2001:db8::1]:6");
        for part in [Part::Head, Part::Tail] {
            let object = serde_json::from_slice(&reply(part, &sent.head.0)).unwrap();
            assert_eq!(parse_reply(&object), Some((part, ([10, 0, 0, 1], 5).into())));
        }
    }

    #[test]
    fn join_replies_match_the_original_implementation() {
        let reply = |part, ip| String::from_utf8(reply(part, &Socket::parse(ip).unwrap())).unwrap();
        assert_eq!(
            reply(Part::Head, "1.2.3.4:5"),
            r#"{"msg":"CONNECT","part":"head","ip":"1.2.3.4:5"}"#
        );
        assert_eq!(
            reply(Part::Tail, "[2001:DB8::0:1]:05"),
            r#"{"msg":"CONNECT","part":"tail","ip":"[2001:DB8::0:1]:05"}"#,
            "a socket is told as it was announced"
        );
    }
}
