//! Translates the addresses of legacy clients behind a NAT. They must announce its public address,
//! but their oracle uses 127.0.0.1 for members, and 127.0.0.2 for sockets in no chain (strangers).

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crate::{
    faults::name::Name,
    support::site::{Door, Lost, Place},
};

/// The lowest public port of a stranger.
const STRANGERS: u16 = 1 << 15;

#[derive(Debug)]
pub(super) struct BehindNat {
    pub(super) name: Name,
    pub(super) public: IpAddr,
}

fn map_sockets(json: &str, map: impl Fn(SocketAddr) -> SocketAddr) -> String {
    let part = |text: &str| text.parse().map_or(text.to_owned(), |it| map(it).to_string());
    Vec::from_iter(json.split('"').map(part)).join("\"")
}

impl Door for BehindNat {
    fn to_wire(&self, request: &str) -> String {
        map_sockets(request, |socket| {
            assert!(socket.port() < STRANGERS, "the ports are used up");
            let is_stranger = socket.ip() == IpAddr::from([127, 0, 0, 2]);
            (self.public, socket.port() + STRANGERS * u16::from(is_stranger)).into()
        })
    }

    fn to_oracle(&self, answer: &str) -> String {
        map_sockets(answer, |socket| {
            assert_eq!(socket.ip(), self.public, "{answer}");
            let host = 1 + u8::from(socket.port() >= STRANGERS);
            ([127, 0, 0, host], socket.port() % STRANGERS).into()
        })
    }

    fn find(&self) -> Place {
        self.name.find()
    }

    fn lost(&self, place: Place, what: &str) -> Lost {
        self.name.lost(place, what)
    }

    fn abandon(&self) {
        self.name.abandon();
    }

    fn may_deliver_late(&self) -> bool {
        self.name.may_deliver_late()
    }

    fn patience(&self) -> (Duration, Duration) {
        self.name.patience()
    }
}
