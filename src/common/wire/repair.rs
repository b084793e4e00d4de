//! The legacy repair protocol (the original implementation's EMDisi): a client whose neighbour has
//! left requests a new neighbour.
//!
//! - request: `{"msg":"RECONNECT","id":"any text","ip":"ip:port"}`, where `ip` is the client's own
//!   socket that lost its neighbour
//! - reply: `{"msg":"CONNECT","ip":"ip:port"}`

#[cfg(feature = "client")]
use std::net::SocketAddr;
use std::{net::IpAddr, sync::Arc};

use serde::Serialize;

use super::{AddressPolicy, Ignored, Object, address::announced};
use crate::base::{
    ids::{OrphanAddr, RepairId, Socket},
    limits::REPAIR_ID_BYTES_MAX,
};

/// A request for a new neighbour for one socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReconnectRequest {
    /// The id that both clients share. As in the original implementation, any string is valid, even
    /// the empty string.
    pub id: RepairId,
    /// The socket that lost its neighbour.
    pub orphan: OrphanAddr,
}

impl ReconnectRequest {
    /// Reads the request of a client that connects from `source`.
    pub fn parse(object: &Object, policy: AddressPolicy, source: IpAddr) -> Result<Self, Ignored> {
        if object.text("msg") != Some("RECONNECT") {
            return Err(Ignored::UnknownMessage);
        }
        let id = object.text("id").ok_or(Ignored::MissingField)?;
        let orphan = object.text("ip").ok_or(Ignored::MissingField)?;
        if id.len() > REPAIR_ID_BYTES_MAX {
            return Err(Ignored::IdTooLong);
        }
        let orphan = OrphanAddr(announced(orphan, policy, source)?);
        Ok(Self { id: RepairId(Arc::from(id)), orphan })
    }
}

/// Encodes the reply that introduces `ip` as the new neighbour.
pub fn reply(ip: &Socket) -> Vec<u8> {
    #[derive(Serialize)]
    struct Reply<'a> {
        msg: &'a str,
        ip: String,
    }
    serde_json::to_vec(&Reply { msg: "CONNECT", ip: ip.to_string() }).expect("strings encode")
}

/// Encodes a client's request. It must be sent in one write with nothing after it, because the
/// original implementation reads only once.
#[cfg(feature = "client")]
pub fn request(id: super::link::LeaveId, orphan: SocketAddr) -> String {
    #[derive(Serialize)]
    struct Request {
        msg: &'static str,
        id: String,
        ip: SocketAddr,
    }
    let request = Request { msg: "RECONNECT", id: id.to_string(), ip: orphan };
    serde_json::to_string(&request).expect("strings encode")
}

/// Decodes a [`reply`] into the new neighbour's socket.
#[cfg(feature = "client")]
pub fn parse_reply(object: &Object) -> Option<SocketAddr> {
    object.neighbour()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(feature = "client")]
    fn requests_and_replies_round_trip() {
        let orphan = "[2001:db8::1]:6".parse().unwrap();
        let text = request(crate::wire::link::LeaveId(10), orphan);
        let id = "0000000000000000000000000000000a";
        assert_eq!(text, format!(r#"{{"msg":"RECONNECT","id":"{id}","ip":"[2001:db8::1]:6"}}"#));
        let object = serde_json::from_str(&text).unwrap();
        let sent =
            ReconnectRequest::parse(&object, AddressPolicy::Any, [10, 0, 0, 1].into()).unwrap();
        assert_eq!(&*sent.id.0, id);
        let object = serde_json::from_slice(&reply(&sent.orphan.0)).unwrap();
        assert_eq!(parse_reply(&object), Some(orphan));
    }

    #[test]
    fn repair_replies_match_the_original_implementation() {
        assert_eq!(
            String::from_utf8(reply(&Socket::parse("1.2.3.4:5").unwrap())).unwrap(),
            r#"{"msg":"CONNECT","ip":"1.2.3.4:5"}"#
        );
    }
}
