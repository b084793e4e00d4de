//! Name resolution that survives a slow or failing DNS server: each name has at most one lookup in
//! flight, which outlives its callers, and the last good result is served meanwhile (RFC 8767).
//!
//! A list of URLs works like DNS round robin. The rest of the node knows only the first URL, whose
//! hosts resolve to the addresses of all URLs.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    panic::catch_unwind,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{sync::watch, task::JoinSet, time::timeout};

use crate::{
    base::mutex,
    client::url::{HostPort, ServiceUrl},
};

/// How long to wait for a fresh result when a cached one exists.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(50);

/// How long to wait for the next name of a list once one has resolved.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);

/// Cached names. The service chooses most of them, so they need a bound.
const NAMES_MAX: usize = 128;

/// The kind of error of a lookup for which the system has denied a thread.
pub(super) const NO_THREAD: io::ErrorKind = io::ErrorKind::QuotaExceeded;

/// A cache in front of the system's resolver. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolver {
    names: Arc<Mutex<BTreeMap<String, watch::Sender<CachedName>>>>,
    /// For each of the three servers in a URL, that server in all URLs of a list.
    lists: Arc<[Vec<HostPort>; 2]>,
}

#[derive(Debug, Default)]
struct CachedName {
    addresses: Vec<SocketAddr>,
    error: Option<io::Error>,
    in_flight: bool,
}

impl CachedName {
    fn with_port(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        if self.addresses.is_empty() {
            return Err(self.error.as_ref().map_or_else(no_address, duplicate));
        }
        let mut addresses = self.addresses.clone();
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }
}

impl Resolver {
    pub(super) fn for_urls(urls: &[ServiceUrl]) -> Self {
        let servers = |url: &ServiceUrl| [url.chain.clone(), url.udp.clone()];
        let lists = [0, 1].map(|at| urls.iter().map(|url| servers(url)[at].clone()).collect());
        Self { names: Arc::default(), lists: Arc::new(lists) }
    }

    /// Returns the hosts for which `at` stands.
    pub(super) fn list_of<'a>(&'a self, at: &'a HostPort) -> &'a [HostPort] {
        let list = self.lists.iter().find(|list| list.first() == Some(at));
        list.map_or(std::slice::from_ref(at), Vec::as_slice)
    }

    /// Returns those hosts as an error names them.
    pub(super) fn names(&self, at: &HostPort) -> String {
        Vec::from_iter(self.list_of(at).iter().map(ToString::to_string)).join(", ")
    }

    /// Returns what the latest lookups of a single host have found.
    pub(super) fn cached(&self, at: &HostPort) -> io::Result<Vec<SocketAddr>> {
        if let Some(ip) = at.ip() {
            return Ok(vec![SocketAddr::new(ip, at.port)]);
        }
        let names = mutex::lock(&self.names);
        names.get(&at.host).ok_or_else(no_address)?.borrow().with_port(at.port)
    }

    /// Returns the host, among those for which `at` stands, that has resolved to `address`. That
    /// host's name must be in the certificate. A relay may have another port than its instance.
    pub(super) fn host_at<'a>(&'a self, at: &'a HostPort, address: SocketAddr) -> &'a str {
        let names = mutex::lock(&self.names);
        let has_ip = |it: &&HostPort| {
            let cached = names.get(&it.host).map(|name| name.borrow());
            it.ip() == Some(address.ip())
                || cached.is_some_and(|name| name.addresses.iter().any(|a| a.ip() == address.ip()))
        };
        let hosts = self.list_of(at).iter().filter(has_ip);
        &hosts.min_by_key(|it| it.port != address.port()).unwrap_or(at).host
    }

    /// Returns at least one address of a host.
    pub(crate) async fn resolve(&self, at: &HostPort) -> io::Result<Vec<SocketAddr>> {
        if let [at] = self.list_of(at) {
            return self.resolve_one(at).await;
        }
        let all = self.resolve_all(std::slice::from_ref(at)).await?;
        Ok(all.into_iter().map(|(address, _)| address).collect())
    }

    async fn resolve_one(&self, at: &HostPort) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = at.host.parse() {
            return Ok(vec![SocketAddr::new(ip, at.port)]);
        }
        self.resolve_by(at, look_up(at.host.clone())).await
    }

    /// Returns the addresses of several hosts, each with its host's index. Fails if there are none.
    pub(crate) async fn resolve_all(
        &self,
        hosts: &[HostPort],
    ) -> io::Result<Vec<(SocketAddr, usize)>> {
        let mut lookups = JoinSet::new();
        for (index, host) in hosts.iter().enumerate() {
            for host in self.list_of(host) {
                let (resolver, host) = (self.clone(), host.clone());
                lookups.spawn(async move { (index, resolver.resolve_one(&host).await) });
            }
        }
        let (mut all, mut error, mut limit) = (Vec::new(), no_address(), Duration::MAX);
        while let Ok(Some(Ok((index, result)))) = timeout(limit, lookups.join_next()).await {
            match result {
                Ok(found) => {
                    all.extend(found.into_iter().map(|address| (address, index)));
                    limit = STRAGGLER_TIMEOUT;
                }
                // A name that may exist takes precedence, because the node then keeps trying.
                Err(failed) if is_unknown_name(&error) => error = failed,
                Err(_) => {}
            }
        }
        if all.is_empty() { Err(error) } else { Ok(all) }
    }

    async fn resolve_by(
        &self,
        at: &HostPort,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let entry = self.entry(&at.host);
        let mut cached = entry.subscribe();
        if entry.send_if_modified(|name| !std::mem::replace(&mut name.in_flight, true)) {
            tokio::spawn(async move {
                let result = lookup.await;
                entry.send_modify(|name| {
                    name.in_flight = false;
                    name.error = result.map(|found| name.addresses = found).err();
                });
            });
        }
        let is_new = cached.borrow().addresses.is_empty();
        let limit = if is_new { Duration::MAX } else { REFRESH_TIMEOUT };
        let _ = timeout(limit, cached.wait_for(|name| !name.in_flight)).await;
        cached.borrow().with_port(at.port)
    }

    fn entry(&self, host: &str) -> watch::Sender<CachedName> {
        let mut names = mutex::lock(&self.names);
        if names.len() == NAMES_MAX && !names.contains_key(host) {
            names.pop_last();
        }
        names.entry(host.to_owned()).or_default().clone()
    }
}

/// Asks the system's resolver, on another thread.
async fn look_up(host: String) -> io::Result<Vec<SocketAddr>> {
    // tokio reports a thread that it cannot start only by a panic.
    let lookup = catch_unwind(|| tokio::task::spawn_blocking(|| (host, 0).to_socket_addrs()));
    let text = "cannot start a thread for the name lookup";
    Ok(lookup.map_err(|_| io::Error::new(NO_THREAD, text))?.await??.collect())
}

fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the name has no address")
}

fn duplicate(error: &io::Error) -> io::Error {
    let from_text = || io::Error::new(error.kind(), error.to_string());
    error.raw_os_error().map_or_else(from_text, io::Error::from_raw_os_error)
}

/// Returns whether DNS has answered that a name does not exist. On Unix the standard library keeps
/// only the text of `gai_strerror`. An unrecognised error counts as temporary, and is retried.
pub(crate) fn is_unknown_name(error: &io::Error) -> bool {
    const WSAHOST_NOT_FOUND: i32 = 11001;
    const WSANO_DATA: i32 = 11004;
    let text = error.to_string().to_lowercase();
    matches!(error.raw_os_error(), Some(WSAHOST_NOT_FOUND | WSANO_DATA))
        || ["not known", "no address", "does not resolve"].iter().any(|part| text.contains(part))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_counts_and_outlasts_a_dns_outage() {
        let (resolver, at) = (Resolver::default(), HostPort { host: "a.test".into(), port: 7 });
        let address = SocketAddr::from(([127, 0, 0, 1], 7));
        let outage = || ready(Err(io::Error::other("Temporary failure in name resolution")));
        assert!(!is_unknown_name(&resolver.resolve_by(&at, outage()).await.unwrap_err()));

        let slow = resolver.resolve_by(&at, async move {
            tokio::time::sleep(Duration::from_secs(7)).await;
            Ok(vec![address])
        });
        assert!(timeout(Duration::from_secs(5), slow).await.is_err());
        assert_eq!(resolver.resolve_by(&at, pending()).await.unwrap(), [address]);
        assert_eq!(resolver.resolve_by(&at, outage()).await.unwrap(), [address]);
        assert_eq!(resolver.resolve_by(&at, pending()).await.unwrap(), [address]);
    }
}
