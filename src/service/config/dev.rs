//! The fixed configuration of the three instances that `EMNetChain dev` runs.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use crate::{
    base::ids::InstanceId,
    net::listen::{Datagrams, listen},
};

/// The id and the loopback addresses of one instance of the development cluster.
#[derive(Clone, Copy)]
pub struct DevConfig {
    pub id: InstanceId,
    pub chain: SocketAddr,
    pub http: SocketAddr,
    repair: SocketAddr,
    stun: SocketAddr,
    raft: SocketAddr,
}

/// A port that an instance needs and cannot bind.
pub struct UnavailablePort {
    /// `TCP` or `UDP`.
    pub protocol: &'static str,
    pub port: u16,
    pub error: io::Error,
}

impl DevConfig {
    /// All instances. The first has the standard ports, so that the default URLs of clients and
    /// commands reach it.
    pub const CLUSTER: [Self; 3] = [Self::nth(0), Self::nth(1), Self::nth(2)];

    const fn nth(index: u16) -> Self {
        Self {
            id: InstanceId(index as u64 + 1),
            // Legacy clients expect the repair server one port below the chain server.
            repair: loopback(8080 + 2 * index),
            chain: loopback(8081 + 2 * index),
            http: loopback(9180 + index),
            stun: loopback(3478 + index),
            raft: loopback(7181 + index),
        }
    }

    /// Returns the flags of this instance, except for its data directory.
    pub fn flags(&self) -> [String; 7] {
        let members = Self::CLUSTER.map(|member| format!("{}={}", member.id.0, member.raft));
        [
            format!("--node-id={}", self.id.0),
            format!("--chain-addr={}", self.chain),
            format!("--dis-addr={}", self.repair),
            format!("--udp-addr={}", self.stun),
            format!("--http-addr={}", self.http),
            format!("--raft-addr={}", self.raft),
            format!("--initial-cluster={}", members.join(",")),
        ]
    }

    /// Binds and releases each port as the instance would, and returns the ports that failed.
    /// Must be called within a tokio runtime.
    pub fn unavailable_ports(&self) -> Vec<UnavailablePort> {
        let tcp = [self.repair, self.chain, self.http, self.raft]
            .map(|address| ("TCP", address, listen(address, |_| Ok(())).err()));
        let udp = ("UDP", self.stun, Datagrams::bind(self.stun).err());
        let failures = tcp.into_iter().chain([udp]).filter_map(|(protocol, address, error)| {
            Some(UnavailablePort { protocol, port: address.port(), error: error? })
        });
        failures.collect()
    }
}

const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}
