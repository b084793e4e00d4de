//! Maps socket addresses to clients. Every client has two entries, so they are packed: 16 bytes for
//! IPv4.

use std::net::IpAddr;

use crate::{
    base::ids::{Endpoint, Part},
    registry::{Client, Dataset, Serial, collections::sorted::SortedSet},
};

/// Maps each socket to its client. The value packs the client's serial with a lowest bit that is 1
/// for a head and 0 for a tail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Sockets {
    /// The key packs the address and the port into one number.
    v4: SortedSet<(u64, u64)>,
    v6: SortedSet<([u8; 16], u16, u64)>,
}

impl Sockets {
    /// Builds the map for all clients of a dataset.
    pub(in crate::registry) fn of(dataset: &Dataset) -> Self {
        let records = dataset.records.iter();
        let sockets =
            records.filter_map(|(serial, record)| Some(sockets_of(serial, record.client()?)));
        sockets.flatten().collect()
    }

    /// Returns whether no two clients claim the same socket.
    pub(in crate::registry) fn are_distinct(&self) -> bool {
        self.v4.iter().is_sorted_by(|(one, _), (next, _)| one < next)
            && self.v6.iter().is_sorted_by(|one, next| (one.0, one.1) < (next.0, next.1))
    }

    pub(in crate::registry) fn get(&self, socket: Endpoint) -> Option<(Serial, Part)> {
        let bits = self.bits_of(socket)?;
        Some((Serial(bits >> 1), if bits & 1 == 0 { Part::Tail } else { Part::Head }))
    }

    fn bits_of(&self, Endpoint { ip, port }: Endpoint) -> Option<u64> {
        match ip {
            IpAddr::V4(ip) => {
                let key = v4_key(ip.to_bits(), port);
                self.v4.from((key, 0)).next().filter(|(found, _)| *found == key).map(|it| it.1)
            }
            IpAddr::V6(ip) => {
                let key = (ip.octets(), port);
                let found = self.v6.from((key.0, key.1, 0)).next();
                found.filter(|(ip, port, _)| (*ip, *port) == key).map(|it| it.2)
            }
        }
    }

    pub(in crate::registry) fn insert(&mut self, socket: Endpoint, serial: Serial, part: Part) {
        let bits = bits_of(serial, part);
        match socket.ip {
            IpAddr::V4(ip) => self.v4.insert((v4_key(ip.to_bits(), socket.port), bits)),
            IpAddr::V6(ip) => self.v6.insert((ip.octets(), socket.port, bits)),
        }
    }

    pub(in crate::registry) fn remove(&mut self, socket: Endpoint) {
        let Some(bits) = self.bits_of(socket) else { return };
        match socket.ip {
            IpAddr::V4(ip) => self.v4.remove((v4_key(ip.to_bits(), socket.port), bits)),
            IpAddr::V6(ip) => self.v6.remove((ip.octets(), socket.port, bits)),
        }
    }
}

/// Returns a client's two entries for this map.
pub(in crate::registry) fn sockets_of(
    serial: Serial,
    client: &Client,
) -> [(Endpoint, Serial, Part); 2] {
    [Part::Tail, Part::Head].map(|part| (client.socket(part).endpoint(), serial, part))
}

/// Builds the map in bulk, which is faster than inserting each socket.
impl FromIterator<(Endpoint, Serial, Part)> for Sockets {
    fn from_iter<I: IntoIterator<Item = (Endpoint, Serial, Part)>>(all: I) -> Self {
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        for (Endpoint { ip, port }, serial, part) in all {
            match ip {
                IpAddr::V4(ip) => v4.push((v4_key(ip.to_bits(), port), bits_of(serial, part))),
                IpAddr::V6(ip) => v6.push((ip.octets(), port, bits_of(serial, part))),
            }
        }
        Self { v4: v4.into_iter().collect(), v6: v6.into_iter().collect() }
    }
}

fn bits_of(serial: Serial, part: Part) -> u64 {
    serial.0 << 1 | u64::from(part == Part::Head)
}

fn v4_key(ip: u32, port: u16) -> u64 {
    u64::from(ip) << 16 | u64::from(port)
}
