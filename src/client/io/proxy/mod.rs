//! Reaches the service and its relay through the HTTP proxy in `HTTPS_PROXY`, if a direct
//! connection fails.
//!
//! A tunnel (RFC 9110, 9.3.6) leads to an IP address where possible, because failover and the relay
//! need one particular instance. But behind a proxy, DNS may not know outside names, and the proxy
//! may admit only names. [`BY_NAME`] then stands for the address that the proxy chooses.
//!
//! hyper-util would add 15 crates to the client, its matcher ignores ports in `NO_PROXY`, and its
//! tunnel does not report the status of a refusal.

mod settings;

use std::{
    fmt, io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use self::settings::{ProxyServer, is_exempt};
use super::resolver::Resolver;
use crate::client::url::{HostPort, ServiceUrl};

/// Stands for the host in the service's URL. It is discard-only (RFC 6666), so no neighbour that
/// finds it in a relay ticket sends to it.
pub(crate) const BY_NAME: IpAddr = IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0));

/// How long a direct connection may take before the proxy is tried too.
pub(super) const DIRECT_HEAD_START: Duration = Duration::from_secs(2);

/// Timeout for the TCP handshake with one address of the proxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a tunnel, from the proxy's name to its response.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest response header.
const HEADER_BYTES_MAX: usize = 16 * 1024;

/// The proxy that applies to one service. Clones share it.
#[derive(Clone)]
pub(crate) struct HttpProxy(Arc<SharedProxy>);

struct SharedProxy {
    /// `None` if the variable is invalid, which only matters once a direct connection has failed.
    server: Option<ProxyServer>,
    no_proxy: String,
    service: HostPort,
    resolver: Resolver,
    /// Whether the latest connection to the service needed the proxy.
    is_needed: AtomicBool,
}

impl fmt::Debug for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpProxy").finish_non_exhaustive()
    }
}

impl HttpProxy {
    /// Returns the proxy that the environment names for a service, if any.
    pub(crate) fn from_env(service: &ServiceUrl, resolver: &Resolver) -> Option<Self> {
        let variable = |name: &str| {
            let values = [name, &name.to_ascii_uppercase()].map(|name| std::env::var(name).ok());
            values.into_iter().flatten().find(|value| !value.trim().is_empty())
        };
        let no_proxy = variable("no_proxy").unwrap_or_default();
        Self::new(variable("https_proxy")?.trim(), no_proxy, service, resolver)
    }

    fn new(url: &str, no_proxy: String, service: &ServiceUrl, resolver: &Resolver) -> Option<Self> {
        if is_exempt(&service.chain, &no_proxy) {
            return None;
        }
        Some(Self(Arc::new(SharedProxy {
            server: ProxyServer::parse(url),
            no_proxy,
            service: service.chain.clone(),
            resolver: resolver.clone(),
            is_needed: AtomicBool::new(false),
        })))
    }

    /// Returns the proxy's own addresses.
    pub(super) async fn addresses(&self) -> io::Result<Vec<SocketAddr>> {
        let found = self.0.resolver.resolve(&self.server()?.at).await;
        found.map_err(|error| self.explain(&error))
    }

    /// Returns the stand-in for the service's address, if its URL has a name.
    pub(crate) fn by_name(&self) -> Option<SocketAddr> {
        self.0.service.ip().is_none().then_some(SocketAddr::new(BY_NAME, self.0.service.port))
    }

    /// Returns whether connections to this address may use the proxy.
    pub(crate) fn applies_to(&self, to: SocketAddr) -> bool {
        !is_exempt(&self.target(to), &self.0.no_proxy)
    }

    /// Notes how the service was reached, so that later connections need not wait for a timeout.
    pub(crate) fn set_needed(&self, is_needed: bool) {
        self.0.is_needed.store(is_needed, Ordering::Relaxed);
    }

    /// Like [`fall_back_after`], without a head start if the proxy was needed before.
    pub(crate) async fn fall_back<T>(
        &self,
        direct: impl Future<Output = io::Result<T>>,
        tunnelled: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let is_needed = self.0.is_needed.load(Ordering::Relaxed);
        let head_start = if is_needed { Duration::ZERO } else { DIRECT_HEAD_START };
        fall_back_after(head_start, direct, tunnelled).await
    }

    /// Opens a tunnel. If the proxy refuses, the error's kind is `PermissionDenied`.
    pub(crate) async fn tunnel(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let (server, target) = (self.server()?, self.target(to));
        let open = async {
            let mut stream = connect_to_any(&self.0.resolver.resolve(&server.at).await?).await?;
            let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
            if let Some(authorization) = &server.authorization {
                request += &format!("Proxy-Authorization: {authorization}\r\n");
            }
            stream.write_all((request + "\r\n").as_bytes()).await?;
            let (status, hint) = match read_status(&mut stream).await? {
                200..300 => return Ok(stream),
                403 => (403, " (many proxies admit only port 443)"),
                407 => (407, " (it needs a valid user:password@ in its URL)"),
                status => (status, ""),
            };
            let text = format!("HTTP status {status} for {target}{hint}");
            Err(io::Error::new(io::ErrorKind::PermissionDenied, text))
        };
        let opened = timeout(TUNNEL_TIMEOUT, open).await;
        let opened = opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        opened.map_err(|error| self.explain(&error))
    }

    /// Returns what a tunnel to this address asks the proxy for.
    pub(crate) fn target(&self, to: SocketAddr) -> HostPort {
        match to.ip() {
            BY_NAME => HostPort { host: self.0.service.host.clone(), port: to.port() },
            IpAddr::V4(_) | IpAddr::V6(_) => HostPort::of(to),
        }
    }

    fn server(&self) -> io::Result<&ProxyServer> {
        // The value is not quoted, as it may hold a password.
        let text = "HTTPS_PROXY is not used, because it does not look like http://HOST:PORT";
        self.0.server.as_ref().ok_or_else(|| io::Error::other(text))
    }

    fn explain(&self, error: &io::Error) -> io::Error {
        let at = self.server().map_or_default(|server| server.at.to_string());
        io::Error::new(error.kind(), format!("through the proxy {at} (HTTPS_PROXY): {error}"))
    }
}

/// Connects to one address: by `direct`, or else through the proxy. Also returns whether it
/// took the proxy.
pub(crate) async fn connect(
    to: SocketAddr,
    direct: impl Future<Output = io::Result<TcpStream>>,
    proxy: Option<&HttpProxy>,
) -> io::Result<(TcpStream, bool)> {
    let direct = async { Ok((direct.await?, false)) };
    let Some(proxy) = proxy.filter(|proxy| proxy.applies_to(to)) else { return direct.await };
    let tunnelled = async { Ok((proxy.tunnel(to).await?, true)) };
    if to.ip() == BY_NAME { tunnelled.await } else { proxy.fall_back(direct, tunnelled).await }
}

/// Returns the result of `direct` or, if that fails or outlasts its head start, of `tunnelled`. An
/// error names both causes.
pub(super) async fn fall_back_after<T>(
    head_start: Duration,
    direct: impl Future<Output = io::Result<T>>,
    tunnelled: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let (mut direct, mut tunnelled) = (Box::pin(direct), Box::pin(tunnelled));
    let first = match timeout(head_start, &mut direct).await {
        Ok(first) => first,
        Err(_) => tokio::select! {
            first = &mut direct => first,
            second = &mut tunnelled => return match second {
                Ok(done) => Ok(done),
                Err(second) => direct.await.map_err(|first| both(&first, &second)),
            },
        },
    };
    match first {
        Ok(done) => Ok(done),
        Err(first) => tunnelled.await.map_err(|second| both(&first, &second)),
    }
}

fn both(direct: &io::Error, tunnelled: &io::Error) -> io::Error {
    io::Error::new(direct.kind(), format!("{direct}; {tunnelled}"))
}

async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut error = io::ErrorKind::TimedOut.into();
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(failed)) => error = failed,
            Err(_) => {}
        }
    }
    Err(error)
}

/// Reads the header of the final response, and returns its status code.
async fn read_status(stream: &mut TcpStream) -> io::Result<u16> {
    let invalid = || io::Error::other("its response is not HTTP");
    let mut header = Vec::new();
    // By the byte, so that nothing of the tunnel is consumed.
    for _ in 0..HEADER_BYTES_MAX {
        header.push(stream.read_u8().await?);
        if header.ends_with(b"\n\r\n") || header.ends_with(b"\n\n") {
            let text = String::from_utf8_lossy(&header);
            let code = text.strip_prefix("HTTP/").and_then(|it| it.split_whitespace().nth(1));
            match code.and_then(|it| it.parse().ok()).ok_or_else(invalid)? {
                100..200 => header.clear(),
                status => return Ok(status),
            }
        }
    }
    Err(invalid())
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::{net::TcpListener, time::sleep};

    use super::*;
    use crate::base::clock;

    fn proxy(url: &str) -> HttpProxy {
        let service = "chain.test:443".parse().unwrap();
        HttpProxy::new(url, String::new(), &service, &Resolver::default()).unwrap()
    }

    /// Returns the request that a mock got, and what came through the tunnel or the error.
    async fn tunnel(response: &[u8]) -> (String, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = proxy(&format!("http://user:secret@{}", listener.local_addr().unwrap()));
        let mock = async {
            let (mut stream, mut request) = (listener.accept().await.unwrap().0, String::new());
            while !request.ends_with("\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap().into());
            }
            stream.write_all(response).await.unwrap();
            request
        };
        let (request, result) = tokio::join!(mock, proxy.tunnel(proxy.by_name().unwrap()));
        let mut text = String::new();
        match result {
            Ok(mut stream) => _ = stream.read_to_string(&mut text).await.unwrap(),
            Err(error) => text = error.to_string(),
        }
        (request, text)
    }

    #[tokio::test]
    async fn a_tunnel_begins_after_the_final_response() {
        let (request, text) =
            tunnel(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.0 200 OK\r\nVia: x\r\n\r\nfirst").await;
        let expected = "CONNECT chain.test:443 HTTP/1.1\r\nHost: chain.test:443\r\n\
                        Proxy-Authorization: Basic dXNlcjpzZWNyZXQ=\r\n\r\n";
        assert_eq!((&request[..], &text[..]), (expected, "first"));
    }

    #[tokio::test]
    async fn an_error_names_the_proxy_and_the_cause_but_no_password() {
        for (response, cause) in [
            (&b"HTTP/1.1 407 \x1b[2J\r\n\r\n"[..], "status 407 for chain.test:443 (it needs"),
            (b"HTTP/1.1 403 Forbidden\n\n", "port 443"),
            (b"SSH-2.0 200\r\n\r\n", "not HTTP"),
            (&[b'x'; HEADER_BYTES_MAX], "not HTTP"),
            (b"HTTP/1.1 200", "end of file"),
        ] {
            let (_, text) = tunnel(response).await;
            assert!(text.contains("proxy 127.0.0.1:") && text.contains(cause), "{text}");
            assert!(!text.contains("secret") && !text.contains('\x1b'), "{text}");
        }
        let socks = proxy("socks5://user:secret@127.0.0.1:1");
        let text = socks.tunnel(socks.by_name().unwrap()).await.unwrap_err().to_string();
        assert!(text.contains("HTTPS_PROXY is not used") && !text.contains("secret"), "{text}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_proxy_is_tried_only_if_a_direct_connection_fails_or_hangs() {
        let (proxy, began) = (proxy("127.0.0.1:1"), clock::now());
        let fail = |text| ready(Err::<&str, _>(io::Error::other(text)));
        let slow = |time| async move {
            sleep(time).await;
            Ok("direct")
        };
        let tunnel = || ready(Ok("tunnel"));
        assert_eq!(proxy.fall_back(fail("a"), tunnel()).await.unwrap(), "tunnel");
        assert_eq!(proxy.fall_back(fail("a"), fail("b")).await.unwrap_err().to_string(), "a; b");
        assert_eq!(clock::now() - began, Duration::ZERO);
        assert_eq!(proxy.fall_back(slow(DIRECT_HEAD_START / 2), tunnel()).await.unwrap(), "direct");
        assert_eq!(proxy.fall_back(slow(TUNNEL_TIMEOUT), fail("b")).await.unwrap(), "direct");
        for (is_needed, wait) in [(false, DIRECT_HEAD_START), (true, Duration::ZERO)] {
            proxy.set_needed(is_needed);
            let began = clock::now();
            assert_eq!(proxy.fall_back(pending(), tunnel()).await.unwrap(), "tunnel");
            assert_eq!(clock::now() - began, wait);
        }
    }
}
