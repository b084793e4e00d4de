//! The configuration of the three instances that `EMNetChain dev` runs, and the choice of their
//! ports.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use crate::{
    base::ids::InstanceId,
    net::listen::{Datagrams, listen},
};

/// A taken port moves up in these steps, so that it is likely to be the same in the next run.
const PORT_STEP: u16 = 100;

/// One more step would take a Raft port into the range of the chain servers.
const PORT_STEPS_MAX: u16 = 8;

/// The id and the loopback addresses of one instance of the development cluster.
#[derive(Clone, Copy, Debug)]
pub struct DevConfig {
    pub id: InstanceId,
    pub chain: SocketAddr,
    pub repair: SocketAddr,
    pub http: SocketAddr,
    pub raft: SocketAddr,
    stun: SocketAddr,
}

/// The instances of the development cluster, on ports that were free a moment ago.
#[derive(Debug)]
pub struct DevPlan {
    pub instances: [DevConfig; 3],
    /// A sentence for each port that is not the standard port.
    pub notes: Vec<String>,
}

/// Why the development cluster has no port for one of its listeners.
#[derive(Debug, thiserror::Error)]
pub enum DevPortError {
    #[error("{0} port {1} cannot be bound on 127.0.0.1: {2}")]
    Bind(&'static str, u16, io::Error),
    #[error(
        "{0} port {1} is in use on 127.0.0.1, and so are its alternatives; stop the program that \
         uses it, such as another EMNetChain"
    )]
    Exhausted(&'static str, u16),
    #[error(
        "TCP port {0} is in use on 127.0.0.1, and the cluster's data names it for Raft; stop the \
         program that uses it, such as another `EMNetChain dev`, or run the command in another \
         directory"
    )]
    Raft(u16),
}

impl DevPlan {
    /// The Raft ports of a cluster that found them free.
    pub const RAFT_PORTS: [u16; 3] = [7181, 7182, 7183];

    /// Chooses the ports. The first instance prefers the standard ports, so that the default URLs
    /// of clients and commands reach it. `raft_ports` are those of an existing cluster: they cannot
    /// move, because its instances have stored each other's addresses.
    ///
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If a listener has no free port.
    pub fn new(raft_ports: Option<[u16; 3]>) -> Result<Self, DevPortError> {
        // Each port is bound as the instance would bind it, and released.
        Self::choose(raft_ports, |protocol, port| match protocol {
            "UDP" => Datagrams::bind(loopback(port)).map(drop),
            _ => listen(loopback(port), |_| Ok(())).map(drop),
        })
    }

    fn choose(
        raft_ports: Option<[u16; 3]>,
        bind: impl Fn(&str, u16) -> io::Result<()>,
    ) -> Result<Self, DevPortError> {
        let is_free = |protocol, port| match bind(protocol, port) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(false),
            Err(error) => Err(DevPortError::Bind(protocol, port, error)),
        };
        let mut notes = Vec::new();
        let mut instance = |index: u16| {
            let id = index + 1;
            let mut pick = |protocol, standard: u16, purpose: &str| {
                for port in (0..=PORT_STEPS_MAX).map(|step| standard + step * PORT_STEP) {
                    if is_free(protocol, port)? {
                        notes.extend((port != standard).then(|| {
                            format!(
                                "{protocol} port {standard} is in use, so instance {id} takes port \
                                 {port} for {purpose}."
                            )
                        }));
                        return Ok(loopback(port));
                    }
                }
                Err(DevPortError::Exhausted(protocol, standard))
            };
            let raft = match raft_ports.map(|ports| ports[usize::from(index)]) {
                Some(port) if is_free("TCP", port)? => loopback(port),
                Some(port) => return Err(DevPortError::Raft(port)),
                None => pick("TCP", Self::RAFT_PORTS[usize::from(index)], "Raft")?,
            };
            Ok(DevConfig {
                id: InstanceId(id.into()),
                chain: pick("TCP", 8081 + 2 * index, "joining")?,
                // Legacy clients expect the repair server one port below the chain server.
                repair: pick("TCP", 8080 + 2 * index, "RECONNECT")?,
                http: pick("TCP", 9180 + index, "the status page and --http-addr")?,
                stun: pick("UDP", 3478 + index, "STUN")?,
                raft,
            })
        };
        let instances = [instance(0)?, instance(1)?, instance(2)?];
        Ok(Self { instances, notes })
    }

    /// Returns the flags of an instance, except for its data directory.
    pub fn flags(&self, instance: &DevConfig) -> [String; 7] {
        let members = self.instances.map(|member| format!("{}={}", member.id.0, member.raft));
        [
            format!("--node-id={}", instance.id.0),
            format!("--chain-addr={}", instance.chain),
            format!("--dis-addr={}", instance.repair),
            format!("--udp-addr={}", instance.stun),
            format!("--http-addr={}", instance.http),
            format!("--raft-addr={}", instance.raft),
            format!("--initial-cluster={}", members.join(",")),
        ]
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn plan(raft_ports: Option<[u16; 3]>, taken: &[u16]) -> Result<DevPlan, DevPortError> {
        DevPlan::choose(raft_ports, |_, port| match taken.contains(&port) {
            true => Err(io::ErrorKind::AddrInUse.into()),
            false => Ok(()),
        })
    }

    #[test]
    fn only_a_taken_port_moves() {
        assert_eq!(plan(None, &[]).unwrap().notes, [""; 0]);
        let DevPlan { instances: [first, second, _], notes } = plan(None, &[8080, 8180]).unwrap();
        assert_eq!(
            [first.repair, first.chain, second.repair].map(|it| it.port()),
            [8280, 8081, 8082]
        );
        assert_eq!(
            notes,
            ["TCP port 8080 is in use, so instance 1 takes port 8280 for RECONNECT."]
        );
    }

    #[test]
    fn a_raft_port_moves_only_in_a_new_cluster() {
        let new = plan(None, &[7182]).unwrap();
        let members = "--initial-cluster=1=127.0.0.1:7181,2=127.0.0.1:7282,3=127.0.0.1:7183";
        assert!(new.flags(&new.instances[0]).iter().any(|flag| flag == members));
        let recorded = Some([7181, 7282, 7183]);
        assert_eq!(plan(recorded, &[]).unwrap().instances[1].raft.port(), 7282);
        assert_matches!(plan(recorded, &[7282]), Err(DevPortError::Raft(7282)));
    }

    #[test]
    fn the_search_for_a_port_ends() {
        let taken = Vec::from_iter((3478..=4278).step_by(100));
        assert!(plan(None, &taken[..8]).is_ok());
        assert_matches!(plan(None, &taken), Err(DevPortError::Exhausted("UDP", 3478)));
        let denied = DevPlan::choose(None, |_, _| Err(io::ErrorKind::PermissionDenied.into()));
        assert_matches!(denied, Err(DevPortError::Bind(..)));
    }
}
