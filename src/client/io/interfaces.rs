//! Finds the host's addresses, the one among them that routes to the service, and the STUN servers
//! (*reflectors*) of its address family.

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use tokio::time::timeout;

use super::{
    proxy::{self, DIRECT_HEAD_START, HttpProxy},
    resolver::Resolver,
};
use crate::client::{
    core::service::ServiceRoute,
    url::{HostPort, ServiceUrl},
};

/// Timeout for resolving the URL's reflector. A node that is not behind a NAT can join without it.
const REFLECTOR_NAME_TIMEOUT: Duration = Duration::from_secs(5);

/// Addresses taken from the URL's reflector, and as many from those that the service advertised.
const REFLECTORS_MAX: usize = 16;

/// Finds the route to the service or, if its name or a route is lacking, that to the proxy.
pub(super) async fn discover(
    resolver: &Resolver,
    proxy: Option<&HttpProxy>,
    service: &ServiceUrl,
    advertised: &[HostPort],
    prefers_v4: bool,
) -> io::Result<ServiceRoute> {
    let direct = discover_directly(resolver, service, advertised, prefers_v4);
    let Some(proxy) = proxy else { return direct.await };
    let to_proxy = async {
        let local = first_source(&mut proxy.addresses().await?, prefers_v4)?;
        Ok(ServiceRoute { local, reflectors: Vec::new() })
    };
    // Not at once even if the proxy is needed for TCP: UDP may still pass.
    proxy::fall_back_after(DIRECT_HEAD_START, direct, to_proxy).await
}

async fn discover_directly(
    resolver: &Resolver,
    service: &ServiceUrl,
    advertised: &[HostPort],
    prefers_v4: bool,
) -> io::Result<ServiceRoute> {
    let (servers, configured, advertised) = tokio::join!(
        resolver.resolve(&service.chain),
        timeout(REFLECTOR_NAME_TIMEOUT, resolver.resolve(&service.udp)),
        resolver.resolve_all(advertised),
    );
    let mut servers = servers?;
    let advertised = Vec::from_iter(advertised.into_iter().flatten().map(|(address, _)| address));
    // The node may have moved to a network that reaches only other instances, in another family.
    let local = first_source(&mut servers, prefers_v4)
        .or_else(|error| first_source(&mut advertised.clone(), prefers_v4).map_err(|_| error))?;

    let configured = match configured {
        Ok(found) => found.unwrap_or_default(),
        // It may be the service's own name, which has resolved since.
        Err(_) => servers.iter().map(|server| (server.ip(), service.udp.port).into()).collect(),
    };
    let mut reflectors = Vec::new();
    for mut group in [configured, advertised] {
        group.retain(|at| at.is_ipv4() == local.is_ipv4() && !reflectors.contains(at));
        group.sort();
        group.dedup();
        // Each instance limits its answers per source, so nodes behind one NAT must spread.
        group.sort_by_cached_key(|_| getrandom::u64().ok());
        reflectors.extend(group.into_iter().take(REFLECTORS_MAX));
    }
    Ok(ServiceRoute { local, reflectors })
}

/// Returns the addresses of the host's interfaces. Without them, a link only lacks its LAN path.
pub(super) fn addresses() -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.iter().map(if_addrs::Interface::ip).collect()
}

/// Chooses the preferred address family if it has a route, else the other one.
fn first_source(servers: &mut [SocketAddr], prefers_v4: bool) -> io::Result<IpAddr> {
    servers.sort_by_key(|server| server.is_ipv4() != prefers_v4);
    let no_route = Err(io::ErrorKind::NetworkUnreachable.into());
    servers.iter().fold(no_route, |found, to| found.or_else(|_| source_for(*to)))
}

/// Returns the source address that the kernel picks for a destination. Nothing is sent.
fn source_for(address: SocketAddr) -> io::Result<IpAddr> {
    let any = if address.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address)?;
    Ok(socket.local_addr()?.ip())
}
