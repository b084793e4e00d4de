//! The client side of the plain JSON protocol: the exact bytes of requests and valid responses.
//!
//! Each client has a number, which its socket addresses encode, so that a response shows whose
//! socket it names. In `10.x.y.z:port`, `x.y.z` is the number and the port is the socket's role.

use std::net::{Ipv4Addr, SocketAddrV4};

/// The maximum number of clients in a run, because a number must fit three bytes of an address.
pub(crate) const CLIENTS_MAX: usize = 1 << 24;

/// Which of a client's two sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Faces the later neighbour.
    Head,
    /// Faces the earlier neighbour.
    Tail,
}

impl Part {
    fn port(self) -> u16 {
        match self {
            Self::Head => 1000,
            Self::Tail => 2000,
        }
    }
}

/// The port of an *orphan*, which is a socket that has lost its partner and requests a repair.
const ORPHAN_PORT: u16 = 3000;

/// The CONNECT of client `number`.
pub(crate) fn connect(number: usize) -> String {
    let (head, tail) = (socket(number, Part::Head.port()), socket(number, Part::Tail.port()));
    format!(r#"{{"msg":"CONNECT","head":"{head}","tail":"{tail}"}}"#)
}

/// The RECONNECT with which orphan `number` asks for its partner.
pub(crate) fn reconnect(id: &str, number: usize) -> String {
    let ip = socket(number, ORPHAN_PORT);
    format!(r#"{{"msg":"RECONNECT","id":"{id}","ip":"{ip}"}}"#)
}

/// Returns the expected response to a RECONNECT whose partner is orphan `number`.
pub(crate) fn repaired(number: usize) -> String {
    format!(r#"{{"msg":"CONNECT","ip":"{}"}}"#, socket(number, ORPHAN_PORT))
}

/// Parses a response to CONNECT into the recipient's linked socket and the partner's number.
/// Returns `None` unless the bytes are exactly what the original implementation would send.
pub(crate) fn read_link(message: &[u8]) -> Option<(Part, usize)> {
    let text = std::str::from_utf8(message).ok()?;
    let rest = text.strip_prefix(r#"{"msg":"CONNECT","part":""#)?;
    let (part, far_end, rest) = match rest.split_at_checked(4)? {
        ("head", rest) => (Part::Head, Part::Tail, rest),
        ("tail", rest) => (Part::Tail, Part::Head, rest),
        _ => return None,
    };
    let ip = rest.strip_circumfix(r#"","ip":""#, r#""}"#)?;
    let [_, x, y, z] = ip.parse::<SocketAddrV4>().ok()?.ip().octets();
    let number = usize::from(x) << 16 | usize::from(y) << 8 | usize::from(z);
    (ip == socket(number, far_end.port()).to_string()).then_some((part, number))
}

fn socket(number: usize, port: u16) -> SocketAddrV4 {
    assert!(number < CLIENTS_MAX, "a run numbers at most {CLIENTS_MAX} clients");
    let [.., x, y, z] = number.to_be_bytes();
    SocketAddrV4::new(Ipv4Addr::new(10, x, y, z), port)
}
