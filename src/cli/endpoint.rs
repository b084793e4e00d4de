//! HTTP requests to one address of the admin API. Each request uses a new connection.

use std::{
    fmt::Display,
    io,
    net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _},
    path::PathBuf,
    time::Duration,
};

use axum::{
    body::{Body, Bytes, to_bytes},
    http::{HeaderMap, Method, Request, Response, StatusCode, header},
};
use emnetchain_client::TlsClient;
use emnetchain_common::{
    base::{
        host_port,
        plaintext::{PlaintextSecret, split_insecure},
        sanitise::plain,
    },
    platform::text::read_text,
};
use emnetchain_service::{
    cluster::rpc::transport::Stream,
    config::{Setting, Sources, ValueError},
    ops::http::{
        Addressee, DEFAULT_ADDR,
        access::{CLI_USER_AGENT, LocalToken},
    },
};
use futures_util::StreamExt as _;
use hyper::{body::Body as _, client::conn::http1};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use tokio::{net::TcpStream, time::timeout};

use super::{failure::Failure, named_instance::NamedInstance};

/// Longer than the server's own timeout for a membership change.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a download may stall.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the watch may be silent: five heartbeats.
const WATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest response that is buffered.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The target of [`AdminEndpoint::probe`]. A proxy for back ends passes this path on, unlike
/// `/livez`, and an instance rejects it without any work because it names no room.
const PROBE_PATH: &str = "/api/v1/room";

/// The HTTP address of an instance or of its proxy, and the admin token for it.
#[derive(Clone, Debug)]
pub(super) struct AdminEndpoint {
    /// `HOST:PORT`, resolved for each request.
    address: String,
    /// The one of its addresses to use; otherwise the first that accepts.
    pinned: Option<SocketAddr>,
    /// For a proxy in front of the instance.
    tls: Option<TlsClient>,
    /// Whether the token may cross a public network in plaintext.
    is_insecure: bool,
    token: Option<String>,
    /// Without `token`: the instance's own token once a probe has found its file, or why that file
    /// cannot be read.
    local_token: Option<Result<LocalToken, Failure>>,
    /// Which instance must answer, if the address is one of this machine.
    addressee: Option<Addressee>,
}

/// A failed request, by what it may have done (`deploy/http.md`, "The outcome of a change").
pub(super) enum CallFailure {
    /// It had no effect, and every instance would answer the same.
    Refused(Failure),
    /// It had no effect, and another instance may serve it.
    Unserved(Failure),
    /// It may have taken effect.
    InDoubt(Failure),
}

impl From<CallFailure> for Failure {
    fn from(failure: CallFailure) -> Self {
        let (CallFailure::Refused(why) | CallFailure::Unserved(why) | CallFailure::InDoubt(why)) =
            failure;
        why
    }
}

/// Why a stream has ended.
pub(super) enum StreamEnd {
    /// Another instance may serve it.
    Lost(Failure),
    Final(Failure),
}

/// Several values of `--http-addr`, with commas between them.
struct InstanceAddrs(Vec<InstanceAddr>);

impl Setting for InstanceAddrs {
    const PLACEHOLDER: &'static str = InstanceAddr::PLACEHOLDER;

    fn parse(text: &str) -> Result<Self, ValueError> {
        text.split(',').map(|it| InstanceAddr::parse(it.trim())).collect::<Result<_, _>>().map(Self)
    }
}

/// `--http-addr` as a client reads it: unlike a listener, it may name a host.
enum InstanceAddr {
    At(String),
    Insecure(String),
    Secure(String),
    Auto,
    Off,
}

impl Setting for InstanceAddr {
    const PLACEHOLDER: &'static str = "HOST:PORT";

    fn parse(text: &str) -> Result<Self, ValueError> {
        match text {
            "auto" => return Ok(Self::Auto),
            "off" => return Ok(Self::Off),
            _ => {}
        }
        if text.contains(',') {
            return Err(ValueError("this command is about one instance; give one address".into()));
        }
        let (text, is_insecure) = split_insecure(text);
        if let Some(rest) = text.strip_prefix("https://")
            && let Ok((host, port)) = host_port::parse(rest.trim_end_matches('/'), "", 443)
        {
            let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
            return Ok(Self::Secure(format!("{host}:{port}")));
        }
        let is_host = |host: &str| !host.contains(':') || host.starts_with('[');
        match host_port::split(text).is_some_and(|(host, _)| is_host(host)) {
            true if is_insecure => Ok(Self::Insecure(text.to_owned())),
            true => Ok(Self::At(text.to_owned())),
            false => Err(ValueError(format!(
                "{text:?} is not the address of an instance; write HOST:PORT, such as \
                 localhost:9180, or ip:port or [ip]:port"
            ))),
        }
    }
}

/// Returns the `Host` header. On loopback it is the IP address, by which the instance recognises a
/// local request.
fn host(given: &str, reached: Option<SocketAddr>) -> String {
    match reached {
        Some(reached) if reached.ip().to_canonical().is_loopback() => reached.to_string(),
        Some(_) | None => given.to_owned(),
    }
}

/// Connects to an instance. A wildcard address, as in the server's own configuration, means IPv4
/// loopback: `[::]` is dual-stack, and containers often have no `::1`.
async fn connect(address: &str) -> io::Result<TcpStream> {
    match address.parse::<SocketAddr>() {
        Ok(wildcard) if wildcard.ip().is_unspecified() => {
            TcpStream::connect((Ipv4Addr::LOCALHOST, wildcard.port())).await
        }
        Ok(_) | Err(_) => TcpStream::connect(address).await,
    }
}

impl AdminEndpoint {
    /// Reads `--http-addr` as a single address.
    pub(super) fn single(sources: &Sources) -> Result<Self, Failure> {
        Self::at(sources.read_key("http_addr")?, sources)
    }

    /// Reads `--http-addr` as a list, which is never empty.
    pub(super) fn list(sources: &Sources) -> Result<Vec<Self>, Failure> {
        let InstanceAddrs(addresses) = sources.read_key("http_addr")?;
        addresses.into_iter().map(|address| Self::at(address, sources)).collect()
    }

    /// Returns an endpoint for each IP address that the name has now. A name without addresses is
    /// returned as it is, so that its request reports the resolver's error.
    pub(super) fn resolve(&self) -> Vec<Self> {
        let addresses = self.address.to_socket_addrs().into_iter().flatten();
        let all = Vec::from_iter(addresses.map(|it| Self { pinned: Some(it), ..self.clone() }));
        if all.is_empty() { vec![self.clone()] } else { all }
    }

    fn at(address: InstanceAddr, sources: &Sources) -> Result<Self, Failure> {
        let tls =
            matches!(address, InstanceAddr::Secure(_)).then(|| TlsClient::new(None)).transpose()?;
        let is_insecure = matches!(address, InstanceAddr::Insecure(_));
        let named = NamedInstance::of(sources)?;
        let address = match address {
            InstanceAddr::At(it) | InstanceAddr::Insecure(it) | InstanceAddr::Secure(it) => it,
            InstanceAddr::Auto => {
                named.as_ref().and_then(|it| it.last_address).unwrap_or(DEFAULT_ADDR).to_string()
            }
            InstanceAddr::Off => {
                return Err(Failure::usage("--http-addr is off; give an instance's address"));
            }
        };
        let token_file: Option<PathBuf> = sources.read_key("admin_token_file")?;
        let read = |path: &PathBuf| {
            let text = read_text(path);
            let file = path.display();
            text.map_err(|error| Failure::usage(format!("--admin-token-file {file}: {error}")))
        };
        let token = token_file.as_ref().map(read).transpose()?;
        let token = token.map(|text| text.trim().to_owned());
        let addressee = named.map(|it| it.addressee);
        Ok(Self { address, pinned: None, tls, is_insecure, token, local_token: None, addressee })
    }

    /// Fails if the instance is down or hangs, even if its proxy accepts connections. Otherwise
    /// returns this endpoint, with the instance's own token if no other token was given.
    pub(super) async fn probe(&self) -> Result<Self, Failure> {
        // A denial is a sign of life too, and a wrong token must not count twice towards its limit.
        let anonymous = Self { token: None, local_token: None, ..self.clone() };
        let mut request = anonymous.request(Method::GET, PROBE_PATH, Body::empty())?;
        let (stream, is_local) = anonymous.open(&mut request, RESPONSE_TIMEOUT).await?;
        let read = async |response: Response<Body>| {
            let path = LocalToken::path_named_by(response.headers());
            let local_token = path.filter(|_| is_local && self.token.is_none()).map(|path| {
                let name = plain(&path.to_string_lossy());
                LocalToken::read(path)
                    .map_err(|error| Failure::disk(format!("cannot read {name}: {error}")))
            });
            if response.status().is_server_error() {
                self.read(response).await?;
            }
            Ok(Self { local_token, ..self.clone() })
        };
        self.exchange(stream, request, RESPONSE_TIMEOUT, read).await
    }

    /// Sends a request once, and returns its successful response.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<JsonResponse, CallFailure> {
        let mut request = self.request(method, path, body.into()).map_err(CallFailure::Refused)?;
        let stream = self.open(&mut request, RESPONSE_TIMEOUT).await;
        let (stream, _) = stream.map_err(CallFailure::Unserved)?;
        let read = async |response| Ok(self.read(response).await);
        let answer = self.exchange(stream, request, RESPONSE_TIMEOUT, read).await;
        let json = answer.map_err(CallFailure::InDoubt)??;
        Ok(JsonResponse { address: self.address.clone(), json })
    }

    /// Passes a stream of events to `write`, from behind `last_id` on.
    pub(super) fn follow(
        &self,
        path: &str,
        last_id: &str,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> StreamEnd {
        let endpoint = match self.with_token() {
            Ok(endpoint) => endpoint,
            Err(why) => return StreamEnd::Lost(why),
        };
        let read = async |response: Response<Body>| {
            let status = response.status();
            if status != StatusCode::OK {
                let why = endpoint.read(response).await.expect_err("only 200 is a success").into();
                let is_final = status.is_client_error() || status == StatusCode::NOT_IMPLEMENTED;
                return if is_final { Ok(why) } else { Err(why) };
            }
            let mut body = response.into_body().into_data_stream();
            while let Ok(Some(Ok(chunk))) = timeout(WATCH_TIMEOUT, body.next()).await {
                if let Err(why) = write(&chunk) {
                    return Ok(why);
                }
            }
            Err(Failure::unavailable(format!("the stream from {} has ended", self.address)))
        };
        let end = self.request(Method::GET, path, Body::empty()).and_then(|mut request| {
            request.headers_mut().insert("last-event-id", last_id.parse().map_err(Failure::usage)?);
            runtime()?.block_on(endpoint.send(request, WATCH_TIMEOUT, read))
        });
        end.map_or_else(StreamEnd::Lost, StreamEnd::Final)
    }

    /// Returns this endpoint for a watch. Without a given token, it probes for the instance's own.
    fn with_token(&self) -> Result<Self, Failure> {
        if self.token.is_some() {
            return Ok(self.clone());
        }
        let probed = runtime()?.block_on(async { timeout(WATCH_TIMEOUT, self.probe()).await });
        probed.map_err(|_| self.timed_out())?
    }

    /// Performs the TLS handshake, if the address asks for one.
    async fn secure(&self, stream: TcpStream) -> Result<Box<dyn Stream>, Failure> {
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };
        let host = host_port::split(&self.address).map_or("", |(host, _)| host);
        let stream = Box::pin(tls.connect(stream, host.trim_matches(['[', ']']))).await;
        Ok(Box::new(stream.map_err(|error| {
            // The hints of the error itself are for nodes.
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            Failure::unavailable(format!(
                "{}: {cause}; SSL_CERT_FILE can name a private CA",
                self.address
            ))
        })?))
    }

    /// Fails, with the instance's reason, unless it can serve clients now.
    pub(super) fn check_ready(&self) -> Result<(), Failure> {
        let request = self.request(Method::GET, "/readyz", Body::empty())?;
        let read = async |response: Response<Body>| {
            let status = response.status();
            if ![StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE].contains(&status) {
                return self.read(response).await.map(drop).map_err(Failure::from);
            }
            match (status, String::from_utf8_lossy(&self.body(response).await?).trim()) {
                (StatusCode::OK, "ready") => Ok(()),
                (StatusCode::OK, _) => Err(unexpected_response(&self.address)),
                (_, why) => Err(Failure::unavailable(format!("not ready: {}", plain(why)))),
            }
        };
        runtime()?.block_on(self.send(request, RESPONSE_TIMEOUT, read))
    }

    /// Streams the body of a GET response, of any size, to `write`. The response must begin within
    /// `response_timeout`. Fails with the output of `stop` if that resolves first.
    pub(super) fn download(
        &self,
        path: &str,
        response_timeout: Duration,
        stop: impl Future<Output = Failure>,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let request = self.request(Method::GET, path, Body::empty())?;
        let read = async |response: Response<Body>| {
            if response.status() != StatusCode::OK {
                return self.read(response).await.map(drop).map_err(Failure::from);
            }
            let total = response.body().size_hint().exact().unwrap_or(0);
            let (mut body, mut received) = (response.into_body().into_data_stream(), 0);
            let broken = |received: u64, why: &dyn Display| {
                let address = &self.address;
                let why = format!(
                    "the download from {address} failed after {received} of {total} bytes: {why}"
                );
                Failure::unavailable(why)
            };
            loop {
                let chunk = timeout(STALL_TIMEOUT, body.next()).await;
                match chunk.map_err(|_| broken(received, &"timed out"))? {
                    Some(chunk) => {
                        let chunk = chunk.map_err(|error| broken(received, &error))?;
                        write(&chunk)?;
                        received += chunk.len() as u64;
                    }
                    None if received < total => {
                        return Err(broken(received, &"the connection was closed"));
                    }
                    None => return Ok(()),
                }
            }
        };
        runtime()?.block_on(async {
            tokio::select! {
                done = self.send(request, response_timeout, read) => done,
                why = stop => Err(why),
            }
        })
    }

    fn request(&self, method: Method, path: &str, body: Body) -> Result<Request<Body>, Failure> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::USER_AGENT, format!("{CLI_USER_AGENT}{}", env!("CARGO_PKG_VERSION")));
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        request.body(body).map_err(Failure::usage)
    }

    /// Sends a request and passes the response to `read`.
    async fn send<T>(
        &self,
        mut request: Request<Body>,
        response_timeout: Duration,
        read: impl AsyncFnOnce(Response<Body>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (stream, _) = self.open(&mut request, response_timeout).await?;
        self.exchange(stream, request, response_timeout, read).await
    }

    /// Connects, and sets the headers that depend on the peer. No byte of the request is sent yet.
    /// Also returns whether the peer is on loopback, without TLS.
    async fn open(
        &self,
        request: &mut Request<Body>,
        response_timeout: Duration,
    ) -> Result<(Box<dyn Stream>, bool), Failure> {
        let unreachable = |error: io::Error| {
            Failure::unavailable(format!(
                "cannot connect to {}: {error}; start the instance, or set --http-addr (by \
                 default, an instance serves HTTP on 127.0.0.1:9180 only)",
                self.address
            ))
        };
        let timed_out = |_| self.timed_out();
        let target = self.pinned.map_or_else(|| self.address.clone(), |it| it.to_string());
        let stream = timeout(response_timeout, connect(&target)).await.map_err(timed_out)?;
        let stream = stream.map_err(unreachable)?;
        let has_token = request.headers().contains_key(header::AUTHORIZATION);
        if has_token && self.tls.is_none() && !self.is_insecure {
            let peer = stream.peer_addr().map_err(unreachable)?;
            PlaintextSecret::ADMIN_TOKEN.check(peer.ip()).map_err(Failure::usage)?;
        }
        let peer = stream.peer_addr().ok().filter(|_| self.tls.is_none());
        let host = host(&self.address, peer);
        let wrong = |_| Failure::usage(format!("{host:?} is not a valid host name"));
        let host = host.parse().map_err(wrong)?;
        request.headers_mut().insert(header::HOST, host);
        let local = peer.filter(|peer| peer.ip().to_canonical().is_loopback());
        if let Some(peer) = local {
            self.add_local_headers(request.headers_mut(), peer)?;
        }
        let stream = timeout(response_timeout, self.secure(stream)).await.map_err(timed_out)??;
        Ok((stream, local.is_some()))
    }

    /// Adds the headers that are only for an instance on this machine.
    fn add_local_headers(&self, headers: &mut HeaderMap, peer: SocketAddr) -> Result<(), Failure> {
        if let Some(addressee) = &self.addressee {
            headers
                .insert(Addressee::HEADER, addressee.to_header().parse().map_err(Failure::usage)?);
        }
        if let Some(Ok(token)) = &self.local_token
            && let Some(token) = token.for_peer(peer)
        {
            let bearer = format!("Bearer {token}").parse().map_err(Failure::usage)?;
            headers.insert(header::AUTHORIZATION, bearer);
        }
        Ok(())
    }

    async fn exchange<T>(
        &self,
        stream: Box<dyn Stream>,
        request: Request<Body>,
        response_timeout: Duration,
        read: impl AsyncFnOnce(Response<Body>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let timed_out = |_| self.timed_out();
        let broken =
            |error: hyper::Error| Failure::unavailable(format!("{}: {error}", self.address));
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
        let exchange = async {
            let response =
                timeout(response_timeout, sender.send_request(request)).await.map_err(timed_out)?;
            read(response.map_err(broken)?.map(Body::new)).await
        };
        tokio::pin!(exchange);
        tokio::select! {
            response = &mut exchange => response,
            // Keep polling after the connection ends, to get the buffered body or the error.
            _ = connection => exchange.await,
        }
    }

    /// Parses a JSON response, and classifies an error.
    async fn read(&self, response: Response<Body>) -> Result<Json, CallFailure> {
        let (status, address) = (response.status(), &self.address);
        let body = self.body(response).await.map_err(CallFailure::InDoubt)?;
        let json = serde_json::from_slice::<Json>(&body).ok();
        if let Some(error) = json.as_ref().and_then(|json| json["error"].as_str()) {
            let why = match &self.local_token {
                Some(Err(cause)) if status == StatusCode::FORBIDDEN => {
                    Failure::unavailable(format!("{cause}\n{error}"))
                }
                Some(_) | None => Failure::unavailable(error),
            };
            return Err(match status.as_u16() {
                400..=499 | 501 | 507 => CallFailure::Refused(why),
                503 => CallFailure::Unserved(why),
                _ => CallFailure::InDoubt(why),
            });
        }
        // An instance's errors are JSON, so these come from a proxy or from another program.
        let foreign =
            |cause| Failure::unavailable(format!("{address} responded with {status}: {cause}"));
        match (status.as_u16(), json) {
            (200, Some(json)) => Ok(json),
            (300..=499, _) => Err(CallFailure::Refused(foreign(
                "it is not an EMNetChain instance, or a proxy does not pass this request on",
            ))),
            (502..=504, _) => {
                Err(CallFailure::InDoubt(foreign("the proxy got no answer from its instance")))
            }
            _ => Err(CallFailure::InDoubt(unexpected_response(address))),
        }
    }

    async fn body(&self, response: Response<Body>) -> Result<Bytes, Failure> {
        let body =
            timeout(RESPONSE_TIMEOUT, to_bytes(response.into_body(), RESPONSE_BYTES_MAX)).await;
        body.map_err(|_| self.timed_out())?.map_err(Failure::unavailable)
    }

    fn timed_out(&self) -> Failure {
        Failure::unavailable(format!("the request to {} timed out", self.address))
    }
}

/// A JSON response of an instance.
pub(super) struct JsonResponse {
    address: String,
    json: Json,
}

impl JsonResponse {
    /// Returns the response as received, for `--json`.
    pub(super) fn json(&self) -> &Json {
        &self.json
    }

    /// Deserialises the response. Call this for `--json` too, to reject another program's output.
    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        T::deserialize(&self.json).map_err(|_| unexpected_response(&self.address))
    }
}

fn unexpected_response(address: &str) -> Failure {
    let why = format!("{address} is not an EMNetChain instance of this version");
    Failure::unavailable(why)
}

pub(super) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::internal(format!("cannot start the async runtime: {error}")))
}
