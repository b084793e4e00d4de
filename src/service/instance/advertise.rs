//! Maintains the list of server addresses that is advertised to clients. It follows the membership,
//! the addresses learnt in handshakes, DNS and the configuration.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{sync::watch, time::sleep};

use crate::{
    base::host_port,
    cluster::{Cluster, identity::handshaker::Handshaker, rpc::transport::Transport},
    config::Config,
    net::directory::{ClientAddrs, Directory, port_for},
    relay::{PublicAddress, RelayMode, RelayOptions},
    server::Servers,
};

/// How often the members' host names are resolved again.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);

/// Publishes the [`Directory`].
pub(super) struct Advertiser {
    own: ClientAddrs,
    handshaker: Handshaker,
    resolver: Arc<dyn Transport>,
    config: watch::Receiver<Config>,
    relay: watch::Receiver<RelayOptions>,
    directory: watch::Sender<Directory>,
}

impl Advertiser {
    pub(super) fn new(
        servers: &Servers,
        cluster: &Cluster,
        resolver: Arc<dyn Transport>,
        config: watch::Receiver<Config>,
        relay: watch::Receiver<RelayOptions>,
    ) -> Self {
        let (own, directory) = (servers.client_addrs(), servers.directory());
        Self { own, handshaker: cluster.handshaker.clone(), resolver, config, relay, directory }
    }

    /// Runs as long as the instance does.
    pub(super) async fn run(mut self) -> String {
        let (mut roster, mut learned) = (self.handshaker.roster(), self.handshaker.client_addrs());
        let mut hosts = BTreeMap::new();
        loop {
            let members = roster.borrow_and_update().clone();
            let mut known = learned.borrow_and_update().clone();
            let own = members.get(&self.handshaker.me()).map(|member| member.raft_addr.clone());
            let others: Vec<_> = members
                .into_iter()
                .filter_map(|(id, member)| Some((member.raft_addr, known.remove(&id)?)))
                .collect();
            // A slow resolver must not hold back what is known without it.
            self.publish(own.as_deref(), &others, &hosts);
            hosts.retain(|name, _| others.iter().any(|(raft_addr, _)| raft_addr == name));
            hosts.extend(self.resolve(&others).await);
            self.publish(own.as_deref(), &others, &hosts);
            tokio::select! {
                Ok(()) = roster.changed() => {}
                Ok(()) = learned.changed() => {}
                Ok(()) = self.config.changed() => {}
                Ok(()) = self.relay.changed() => {}
                () = sleep(RESOLVE_INTERVAL) => {}
            }
        }
    }

    /// Resolves the raft addresses of the members that listen on a wildcard. Failed lookups are
    /// left out, so that the previous result stays.
    async fn resolve(&self, others: &[(String, ClientAddrs)]) -> Vec<(String, Vec<IpAddr>)> {
        let mut lookups = Vec::new();
        for (name, _) in others.iter().filter(|(_, addrs)| addrs.has_wildcard()) {
            lookups.push(async move {
                let found = self.resolver.resolve(name).await;
                let mut ips: Vec<_> = found.iter().map(|it| it.ip().to_canonical()).collect();
                // DNS rotates its answers, which must not count as a change.
                ips.sort();
                (!ips.is_empty()).then(|| (name.clone(), ips))
            });
        }
        join_all(lookups).await.into_iter().flatten().collect()
    }

    fn publish(
        &self,
        own_raft_addr: Option<&str>,
        others: &[(String, ClientAddrs)],
        hosts: &BTreeMap<String, Vec<IpAddr>>,
    ) {
        let raft_addrs = others.iter().map(|(name, _)| Some(name.as_str())).chain([own_raft_addr]);
        let host_names: Option<_> = raft_addrs.map(|address| host_name(address?)).collect();
        let config = self.config.borrow();
        let enabled = |mut addrs: ClientAddrs| {
            addrs.chains.retain(|_| config.client_servers.0.is_none());
            addrs.reflectors.retain(|_| config.client_reflectors.0.is_none());
            addrs
        };
        let others = others.iter().map(|(name, addrs)| {
            enabled(addrs.on_host(hosts.get(name).map_or(&[], Vec::as_slice)))
        });
        let own = enabled(self.own.clone());
        let public_reflectors = public_reflectors(&self.relay.borrow(), &own.reflectors);
        let host_names = host_names.unwrap_or_default();
        let new = Directory { own, public_reflectors, others: others.collect(), host_names };
        // A change wakes every session.
        if *self.directory.borrow() != new {
            self.directory.send_replace(new);
        }
    }
}

/// Returns the host of a raft address, unless that is an IP address.
fn host_name(raft_addr: &str) -> Option<String> {
    let (host, _) = host_port::split(raft_addr)?;
    raft_addr.parse::<SocketAddr>().is_err().then(|| host.to_owned())
}

/// Returns the configured UDP addresses of the built-in relay, which shares its sockets with STUN.
fn public_reflectors(relay: &RelayOptions, bound: &[SocketAddr]) -> Vec<SocketAddr> {
    if relay.mode == RelayMode::External || bound.is_empty() {
        return Vec::new();
    }
    let udp = relay.addresses.iter().filter_map(|address| match *address {
        PublicAddress::Host(ip) => Some(SocketAddr::new(ip, port_for(bound, Some(ip))?)),
        PublicAddress::Udp(address) => Some(address),
        PublicAddress::Tcp(_) => None,
    });
    udp.collect()
}
