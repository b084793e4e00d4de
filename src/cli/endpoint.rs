//! HTTP requests to one address of the admin API. Each request uses a new connection.
//!
//! We connect by ourselves and give hyper the stream, because ureq's stable API neither takes the
//! IP address for a name nor says whether a failed request was sent.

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
        limits::ACCESS_TOKEN_BYTES_MAX,
        plaintext::{PlaintextSecret, split_insecure},
        sanitise::plain,
    },
    platform::text::read_text,
};
use emnetchain_service::{
    config::{Setting, Sources, ValueError},
    ops::http::{
        Addressee, DEFAULT_ADDR,
        access::{CLI_USER_AGENT, LocalToken},
    },
};
use futures_util::{StreamExt as _, TryFutureExt as _};
use hyper::{
    body::Body as _,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};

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
    /// For a proxy in front of the instance, with the name that its certificate must have.
    tls: Option<(TlsClient, String)>,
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
    At { address: String, tls_name: Option<String>, is_insecure: bool },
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
        let secure = text.strip_prefix("https://").map(|rest| (rest.trim_end_matches('/'), 443));
        let (address, default_port) = secure.unwrap_or((text, 0));
        let Ok((host, port @ 1..)) = host_port::parse(address, "", default_port) else {
            return Err(ValueError(format!(
                "{text:?} is not the address of an instance; write HOST:PORT, such as \
                 localhost:9180, or ip:port or [ip]:port"
            )));
        };
        let tls_name = secure.map(|_| host.to_owned());
        Ok(Self::At { address: host_port::join(host, port), tls_name, is_insecure })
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

/// Starts HTTP on a stream. The connection ends when its response is dropped.
async fn start_http(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> hyper::Result<SendRequest<Body>> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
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
        let named = NamedInstance::of(sources)?;
        let (address, tls_name, is_insecure) = match address {
            InstanceAddr::At { address, tls_name, is_insecure } => (address, tls_name, is_insecure),
            InstanceAddr::Auto => {
                let last = named.as_ref().and_then(|it| it.last_address);
                (last.unwrap_or(DEFAULT_ADDR).to_string(), None, false)
            }
            InstanceAddr::Off => {
                return Err(Failure::usage("--http-addr is off; give an instance's address"));
            }
        };
        let tls = tls_name.map(|name| TlsClient::new(None).map(|tls| (tls, name))).transpose()?;
        let token_file: Option<PathBuf> = sources.read_key("admin_token_file")?;
        let read = |path: &PathBuf| {
            let wrong =
                |why| Failure::usage(format!("--admin-token-file {}: {why}", path.display()));
            // It may be a back end's access token, which can be longer than an admin token.
            match read_text(path).map_err(|error| wrong(error.to_string()))?.trim() {
                token if token.len() <= ACCESS_TOKEN_BYTES_MAX => Ok(token.to_owned()),
                _ => Err(wrong(format!("the token has more than {ACCESS_TOKEN_BYTES_MAX} bytes"))),
            }
        };
        let token = token_file.as_ref().map(read).transpose()?;
        let addressee = named.map(|it| it.addressee);
        Ok(Self { address, pinned: None, tls, is_insecure, token, local_token: None, addressee })
    }

    /// Fails if the instance is down or hangs, even if its proxy accepts connections. Otherwise
    /// returns this endpoint, with the instance's own token if no other token was given.
    pub(super) async fn probe(&self) -> Result<Self, Failure> {
        // A denial is a sign of life too, and a wrong token must not count twice towards its limit.
        let anonymous = Self { token: None, local_token: None, ..self.clone() };
        let request = anonymous.request(Method::GET, PROBE_PATH, Body::empty())?;
        let (response, is_local) = anonymous.send(request, RESPONSE_TIMEOUT).await?;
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
    }

    /// Sends a request once, and returns its successful response.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<JsonResponse, CallFailure> {
        let request = self.request(method, path, body.into()).map_err(CallFailure::Refused)?;
        let (response, _) = self.send(request, RESPONSE_TIMEOUT).await?;
        Ok(JsonResponse { address: self.address.clone(), json: self.read(response).await? })
    }

    /// Passes a stream of events to `write`, from behind `last_id` on.
    pub(super) fn follow(
        &self,
        path: &str,
        last_id: &str,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> StreamEnd {
        let follow = async {
            let endpoint = match self.token {
                Some(_) => self.clone(),
                // The probe finds the instance's own token.
                None => self.within(WATCH_TIMEOUT, Box::pin(self.probe())).await?,
            };
            let mut request = self.request(Method::GET, path, Body::empty())?;
            request.headers_mut().insert("last-event-id", last_id.parse().map_err(Failure::usage)?);
            let (response, _) = endpoint.send(request, WATCH_TIMEOUT).await?;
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
        let end = runtime().and_then(|runtime| runtime.block_on(follow));
        end.map_or_else(StreamEnd::Lost, StreamEnd::Final)
    }

    /// Fails, with the instance's reason, unless it can serve clients now.
    pub(super) fn check_ready(&self) -> Result<(), Failure> {
        let request = self.request(Method::GET, "/readyz", Body::empty())?;
        runtime()?.block_on(async {
            let (response, _) = self.send(request, RESPONSE_TIMEOUT).await?;
            let status = response.status();
            if ![StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE].contains(&status) {
                return self.read(response).await.map(drop).map_err(Failure::from);
            }
            match (status, String::from_utf8_lossy(&self.body(response).await?).trim()) {
                (StatusCode::OK, "ready") => Ok(()),
                (StatusCode::OK, _) => Err(unexpected_response(&self.address)),
                (_, why) => Err(Failure::unavailable(format!("not ready: {}", plain(why)))),
            }
        })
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
        let download = async {
            let (response, _) = self.send(request, response_timeout).await?;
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
                done = download => done,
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

    /// Returns when the response begins, and also whether it is from loopback, without TLS. The
    /// connection and the response may each take up to `limit`.
    async fn send(
        &self,
        mut request: Request<Body>,
        limit: Duration,
    ) -> Result<(Response<Body>, bool), CallFailure> {
        let opened = self.within(limit, self.open(request.headers_mut())).await;
        let (mut sender, is_local) = opened.map_err(CallFailure::Unserved)?;
        let response = sender.send_request(request).map_err(|error| self.broken(error));
        let response = self.within(limit, response).await.map_err(CallFailure::InDoubt)?;
        Ok((response.map(Body::new), is_local))
    }

    /// Connects, and sets the headers that depend on the peer. No byte of the request is sent yet.
    async fn open(&self, headers: &mut HeaderMap) -> Result<(SendRequest<Body>, bool), Failure> {
        let unreachable = |error: io::Error| {
            Failure::unavailable(format!(
                "cannot connect to {}: {error}; start the instance, or set --http-addr (by \
                 default, an instance serves HTTP on 127.0.0.1:9180 only)",
                self.address
            ))
        };
        let target = self.pinned.map_or_else(|| self.address.clone(), |it| it.to_string());
        let stream = connect(&target).await.map_err(unreachable)?;
        let peer = stream.peer_addr().map_err(unreachable)?;
        if self.token.is_some() && self.tls.is_none() && !self.is_insecure {
            PlaintextSecret::ADMIN_TOKEN.check(peer.ip()).map_err(Failure::usage)?;
        }
        // An instance recognises a local request by a loopback address in `Host`.
        let is_local = self.tls.is_none() && peer.ip().to_canonical().is_loopback();
        let host = if is_local { peer.to_string() } else { self.address.clone() };
        headers.insert(header::HOST, host.parse().map_err(Failure::usage)?);
        if is_local {
            self.add_local_headers(headers, peer)?;
        }
        let sender = if let Some((tls, name)) = &self.tls {
            let stream = Box::pin(tls.connect(stream, name)).await.map_err(|error| {
                // The hints of the error itself are for nodes.
                let cause = std::error::Error::source(&error).unwrap_or(&error);
                self.broken(format!("{cause}; SSL_CERT_FILE can name a private CA"))
            })?;
            start_http(stream).await
        } else {
            start_http(stream).await
        };
        Ok((sender.map_err(|error| self.broken(error))?, is_local))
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
        let body = to_bytes(response.into_body(), RESPONSE_BYTES_MAX);
        self.within(RESPONSE_TIMEOUT, body.map_err(Failure::unavailable)).await
    }

    async fn within<T>(
        &self,
        limit: Duration,
        step: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let late = |_| Failure::unavailable(format!("the request to {} timed out", self.address));
        timeout(limit, step).await.map_err(late)?
    }

    fn broken(&self, why: impl Display) -> Failure {
        Failure::unavailable(format!("{}: {why}", self.address))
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
