//! Dials the service over TCP or TLS. Each connection has a task, which races the instances'
//! addresses and then relays messages to and from the core.

use std::{
    fmt,
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    sync::mpsc,
    task::JoinSet,
    time::timeout,
};

use super::{handshakes::SlowHandshakes, proxy::HttpProxy, resolver::Resolver, tls::TlsClient};
use crate::{
    base::{
        clock,
        limits::JUNK_BYTES_MAX,
        plaintext::{NeedsTls, PlaintextSecret},
    },
    client::{
        core::{
            Input,
            action::ConnectionId,
            service::{Alternatives, list_failures},
        },
        event::Trouble,
        url::{ADDRESSES_MAX, HostPort},
    },
    wire::{Decoder, Dialect},
};

/// The further wait for DNS once the proxy is tried, which can resolve the name itself.
const PROXIED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// All addresses of one IP family are dialled within this time, however many are unreachable.
const STAGGER_TOTAL: Duration = Duration::from_secs(1);

/// Delay before the next address is dialled in parallel (RFC 8305, 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// TCP keepalive idle time and interval. A connection may be idle for days; keepalive detects a
/// dead peer and refreshes NAT mappings.
const KEEPALIVE: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(5)];

/// The service's host names, and the preferences for choosing an instance.
#[derive(Clone, Default)]
pub(super) struct Destination {
    pub(super) to: Vec<HostPort>,
    /// Addresses that have already failed. They are tried last, in this order.
    pub(super) tried: Vec<SocketAddr>,
    /// Addresses that are not dialled.
    pub(super) skipped: Vec<SocketAddr>,
    pub(super) resolver: Resolver,
    /// The IP family of the addresses that the node announces. It comes first, because the service
    /// can verify them only against a source address of that family.
    pub(super) is_v4: bool,
    /// Set if the connection uses TLS.
    pub(super) tls: Option<TlsClient>,
    /// Set if the connection would reveal a secret, and so must stay on private networks.
    pub(super) secret: Option<PlaintextSecret>,
    pub(super) proxy: Option<HttpProxy>,
    pub(super) handshakes: SlowHandshakes,
}

/// An established TCP connection.
pub(super) struct Dialled {
    pub(super) stream: TcpStream,
    pub(super) at: SocketAddr,
    /// The name that the instance's certificate must match.
    pub(super) host: String,
    /// The host and port that led to `at`.
    pub(super) name: String,
    pub(super) alternatives: Alternatives,
    /// How long it took to open, which is a round trip.
    pub(super) handshake: Duration,
}

/// The errors of all addresses of a race, the most telling last.
#[derive(Debug)]
struct RaceFailure(Vec<(SocketAddr, io::Error)>);

impl fmt::Display for RaceFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.last() {
            Some((_, error)) => error.fmt(f),
            None => f.write_str("it has no other address"),
        }
    }
}

impl std::error::Error for RaceFailure {}

/// Connects, sends `request`, and reports incoming messages until the connection ends.
pub(super) async fn run_connection(
    destination: Destination,
    connection: ConnectionId,
    request: String,
    requests: mpsc::Receiver<String>,
    reports: mpsc::Sender<Input<'static>>,
) {
    let dialled = Box::pin(destination.connect()).await;
    let why = match dialled.inspect(|_| destination.handshakes.clear()) {
        Ok(Dialled { stream, at, host, name, alternatives, handshake }) => {
            // Sending only fails if the node has stopped, which also aborts this task.
            let connected = Input::Connected { connection, at, name, alternatives, handshake };
            let _ = reports.send(connected).await;
            // An IO error is handled like a normal close: the core reconnects.
            match destination.tls {
                None => _ = exchange(stream, connection, request, requests, &reports).await,
                Some(tls) => match tls.connect(stream, &host).await {
                    Ok(stream) => {
                        let _ = reports.send(Input::Secured(connection)).await;
                        _ = exchange(stream, connection, request, requests, &reports).await
                    }
                    Err(error) => {
                        let trouble = Trouble::new(error.to_string());
                        let _ = reports.send(Input::Rejected { connection, trouble }).await;
                    }
                },
            }
            None
        }
        Err(error) if error.get_ref().is_some_and(|cause| cause.is::<NeedsTls>()) => {
            let names = destination.resolver.names(&destination.to[0]);
            let trouble = Trouble::new(format!("{names}: {error}"));
            let _ = reports.send(Input::Rejected { connection, trouble }).await;
            None
        }
        Err(error) => destination.explain(&error),
    };
    let _ = reports.send(Input::Disconnected { connection, why }).await;
}

impl Destination {
    /// Connects to any instance, through the proxy if need be.
    pub(super) async fn connect(&self) -> io::Result<Dialled> {
        let Some(proxy) = &self.proxy else { return self.connect_directly().await };
        let direct = async { Ok((self.connect_directly().await?, false)) };
        let tunnelled = async { Ok((self.connect_through(proxy).await?, true)) };
        let (dialled, is_tunnelled) = proxy.fall_back(direct, tunnelled).await?;
        proxy.set_needed(is_tunnelled);
        Ok(dialled)
    }

    /// Returns the addresses in order of preference, each with the index of its host.
    async fn addresses(&self) -> io::Result<Vec<(SocketAddr, usize)>> {
        let mut all = self.resolver.resolve_all(&self.to).await?;
        all.sort();
        all.dedup_by_key(|(at, _)| *at);
        // Advertised addresses may be private to the cluster, so those of the URL have priority.
        // The random order spreads nodes over the instances.
        all.sort_by_cached_key(|(_, host)| (*host != 0, getrandom::u64().ok()));
        Ok(all)
    }

    /// Connects in the node's own IP family if possible.
    async fn connect_directly(&self) -> io::Result<Dialled> {
        let mut addresses = self.addresses().await?;
        let dialled = self.race(&addresses, None).await?;
        if dialled.at.is_ipv4() == self.is_v4 {
            return Ok(dialled);
        }
        // The other family may have won only because a packet was lost, or an outage just ended.
        addresses.retain(|(at, _)| at.is_ipv4() == self.is_v4);
        let again = timeout(ATTEMPT_DELAY + 2 * dialled.handshake, self.race(&addresses, None));
        Ok(again.await.ok().and_then(Result::ok).unwrap_or(dialled))
    }

    /// Asks the proxy for an instance's address or, if there is none or it refuses, for the name.
    async fn connect_through(&self, proxy: &HttpProxy) -> io::Result<Dialled> {
        let found = timeout(PROXIED_LOOKUP_TIMEOUT, self.addresses()).await;
        let mut all = found.ok().and_then(Result::ok).unwrap_or_default();
        let is_exempt = all.iter().any(|(at, host)| *host == 0 && !proxy.applies_to(*at));
        let by_name = proxy.by_name().filter(|_| !is_exempt);
        all.retain(|(at, _)| proxy.applies_to(*at));
        if all.is_empty() && by_name.is_none() {
            return Err(io::Error::other("HTTPS_PROXY does not apply to this address"));
        }
        let has_own = all.iter().any(|(_, host)| *host == 0);
        match (self.race(&all, Some(proxy)).await, by_name) {
            (Err(error), Some(at)) if !has_own || error.kind() == ErrorKind::PermissionDenied => {
                self.race(&[(at, 0)], Some(proxy)).await
            }
            (result, _) => result,
        }
    }

    /// Connects to one of the addresses that may get the node's secret.
    async fn race(
        &self,
        addresses: &[(SocketAddr, usize)],
        proxy: Option<&HttpProxy>,
    ) -> io::Result<Dialled> {
        let Some(secret) = self.secret else { return self.race_all(addresses, proxy).await };
        let check = |at| secret.check(proxy.map_or(HostPort::of(at), |it| it.target(at)).host);
        let private = Vec::from_iter(addresses.iter().copied().filter(|it| check(it.0).is_ok()));
        let dialled = self.race_all(&private, proxy).await.map_err(|error| {
            match addresses.iter().find_map(|(at, _)| check(*at).err()) {
                Some(refusal) if private.is_empty() => io::Error::other(refusal),
                Some(refusal) => io::Error::new(error.kind(), format!("{error}; {refusal}")),
                None => error,
            }
        })?;
        // With a tunnel, the peer is the proxy, and the way there must be private too.
        secret.check(dialled.stream.peer_addr()?.ip()).map_err(io::Error::other)?;
        Ok(dialled)
    }

    /// Returns the addresses of one IP family in the order in which to dial them.
    fn queue(&self, addresses: &[(SocketAddr, usize)], is_v4: bool) -> Vec<(SocketAddr, usize)> {
        let is_due = |at: &SocketAddr| at.is_ipv4() == is_v4 && !self.skipped.contains(at);
        let due = addresses.iter().copied().filter(|(at, _)| is_due(at));
        let mut queue = Vec::from_iter(due.take(ADDRESSES_MAX));
        queue.sort_by_key(|(at, _)| self.tried.iter().position(|tried| tried == at));
        queue
    }

    /// Returns the first of staggered connections (RFC 8305), or a [`RaceFailure`].
    async fn race_all(
        &self,
        addresses: &[(SocketAddr, usize)],
        proxy: Option<&HttpProxy>,
    ) -> io::Result<Dialled> {
        let [own, other] = [self.is_v4, !self.is_v4].map(|is_v4| self.queue(addresses, is_v4));
        let stagger = ATTEMPT_DELAY.min(STAGGER_TOTAL / own.len().max(other.len()).max(1) as u32);
        let mut waiting = own.iter().chain(&other).copied();
        let (mut attempts, mut failures) = (JoinSet::new(), Vec::<(SocketAddr, io::Error)>::new());
        let ((at, host), (stream, handshake)) = loop {
            if let Some((at, host)) = waiting.next() {
                let (proxy, handshakes) = (proxy.cloned(), self.handshakes.clone());
                attempts.spawn(async move {
                    let began = clock::now();
                    let opened = match proxy {
                        Some(proxy) => proxy.tunnel(at).await.map(|it| (it, clock::now() - began)),
                        None => handshakes.connect(at, TcpStream::connect(at)).await,
                    };
                    ((at, host), opened)
                });
            }
            match timeout(stagger, attempts.join_next()).await {
                Ok(None) => {
                    // Many hosts have no route in the other family, which explains nothing.
                    failures.sort_by_key(|(at, _)| at.is_ipv4() == self.is_v4);
                    let kind = failures.last().map_or(ErrorKind::NotFound, |it| it.1.kind());
                    return Err(io::Error::new(kind, RaceFailure(failures)));
                }
                Ok(Some(Ok((address, Ok(opened))))) => break (address, opened),
                Ok(Some(Ok(((at, _), Err(error))))) => failures.push((at, error)),
                // Still pending: dial the next address in parallel.
                Ok(Some(Err(_))) | Err(_) => {}
            }
        };
        let [idle, interval] = KEEPALIVE;
        let keepalive = TcpKeepalive::new().with_time(idle).with_interval(interval);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        // A link starts with several small requests in a row.
        stream.set_nodelay(true)?;
        let family = if at.is_ipv4() == self.is_v4 { &own } else { &other };
        let alternatives = self.alternatives(family, at);
        let name = self.resolver.host_at(&self.to[host], at).to_owned();
        let name = HostPort { host: name, port: at.port() }.to_string();
        Ok(Dialled { stream, at, host: self.host(host, at), name, alternatives, handshake })
    }

    /// Returns what else the node could try, if `at` has won among the addresses of its `family`.
    fn alternatives(&self, family: &[(SocketAddr, usize)], at: SocketAddr) -> Alternatives {
        let mut hosts = self.to.iter().flat_map(|it| self.resolver.list_of(it));
        let is_only = |host| self.resolver.cached(host).is_ok_and(|found| found == [at]);
        match family.iter().skip_while(|it| it.0 != at).nth(1) {
            Some((next, _)) if !self.tried.contains(next) => Alternatives::Untried,
            _ if family.len() > 1 || !self.skipped.is_empty() => Alternatives::Tried,
            _ if hosts.all(is_only) => Alternatives::None,
            Some(_) | None => Alternatives::Doubtful,
        }
    }

    /// Names each URL's host with its own error. It leaves out the hosts that have a skipped
    /// address, of which the core knows more, and returns `None` if no host is left.
    fn explain(&self, error: &io::Error) -> Option<String> {
        let race = error.get_ref().and_then(|cause| cause.downcast_ref::<RaceFailure>());
        let failures = self.resolver.list_of(&self.to[0]).iter().filter_map(|host| {
            let text = match (self.resolver.cached(host), race) {
                (Ok(found), _) if found.iter().any(|at| self.skipped.contains(at)) => return None,
                (Ok(found), Some(RaceFailure(failures))) => {
                    let own = failures.iter().rfind(|(at, _)| found.contains(at));
                    own.map_or(error, |(_, error)| error).to_string()
                }
                (Err(lookup), Some(_)) => lookup.to_string(),
                (_, None) => error.to_string(),
            };
            Some((host.to_string(), text))
        });
        let failures = Vec::from_iter(failures);
        let text = list_failures(failures.iter().map(|(name, text)| (&**name, &**text)));
        Some(text).filter(|text| !text.is_empty())
    }

    /// Returns the name to verify the certificate against: the one that was resolved or, for an
    /// advertised IP address, the host in the URL.
    fn host(&self, number: usize, at: SocketAddr) -> String {
        let is_bare = |host: &str| host.parse::<IpAddr>().is_ok();
        let [service, host] = [0, number].map(|number| self.resolver.host_at(&self.to[number], at));
        if is_bare(host) && !is_bare(service) { service } else { host }.to_owned()
    }
}

/// Writes requests and decodes replies until the stream ends or sends too much junk.
pub(super) async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    connection: ConnectionId,
    request: String,
    mut requests: mpsc::Receiver<String>,
    reports: &mpsc::Sender<Input<'static>>,
) -> io::Result<()> {
    send(&mut stream, &request).await?;
    let mut decoder = Decoder::new(Dialect::Json);
    let (mut buffer, mut junk_bytes) = ([0; 1024], 0);
    while junk_bytes < JUNK_BYTES_MAX {
        let count = tokio::select! {
            Some(request) = requests.recv() => {
                send(&mut stream, &request).await?;
                continue;
            }
            count = stream.read(&mut buffer) => count?,
        };
        if count == 0 {
            break;
        }
        junk_bytes += count;
        let mut input = &buffer[..count];
        while let Some(decoded) = decoder.next(&mut input) {
            junk_bytes = if decoded.is_ok() { 0 } else { junk_bytes };
            let _ = reports.send(Input::Received { connection, decoded }).await;
        }
    }
    Ok(())
}

/// Writes and flushes: a TLS stream keeps what the socket did not take at once.
async fn send(stream: &mut (impl AsyncWrite + Unpin), text: &str) -> io::Result<()> {
    stream.write_all(text.as_bytes()).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use tokio::io::{BufWriter, duplex};

    use super::{super::handshakes::CONNECT_TIMEOUT, *};

    #[tokio::test(start_paused = true)]
    async fn writes_to_a_buffering_stream_are_flushed() {
        let (near, mut far) = duplex(64);
        let ((requests, later), (reports, _reports)) = (mpsc::channel(1), mpsc::channel(1));
        tokio::spawn(async move {
            exchange(BufWriter::new(near), ConnectionId(1), "a".into(), later, &reports).await
        });
        assert_eq!(timeout(CONNECT_TIMEOUT, far.read_u8()).await.unwrap().unwrap(), b'a');
        requests.send("b".into()).await.unwrap();
        assert_eq!(timeout(CONNECT_TIMEOUT, far.read_u8()).await.unwrap().unwrap(), b'b');
    }

    #[test]
    fn an_advertised_ip_is_verified_against_the_name_in_the_url() {
        let to = ["a.test", "192.0.2.1", "b.test"].map(|it| HostPort { host: it.into(), port: 1 });
        let destination = Destination { to: to.to_vec(), ..Destination::default() };
        let hosts = [0, 1, 2].map(|index| destination.host(index, ([192, 0, 2, 1], 1).into()));
        assert_eq!(hosts, ["a.test", "a.test", "b.test"]);
    }
}
