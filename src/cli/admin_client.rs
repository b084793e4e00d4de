//! One HTTP request to a running instance.

use std::{
    fmt::Display,
    io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use axum::{
    body::{Body, Bytes, to_bytes},
    http::{Method, Request, Response, StatusCode, header},
};
use futures_util::StreamExt as _;
use hyper::{body::Body as _, client::conn::http1};
use hyper_util::rt::TokioIo;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value as Json;
use tokio::{net::TcpStream, time::timeout};

use super::failure::Failure;
use crate::{
    base::sanitise::plain,
    config::{Setting, Sources, ValueError},
    ops::{
        api::Sentence,
        http::{DEFAULT_ADDR, gate::COMMAND},
    },
    platform::secrets::read_text,
};

/// Longest wait for an answer: longer than the service lets a change of the cluster take.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// Longest pause of a download.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The longest answer, in bytes.
const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// An instance's HTTP, and what opens it.
#[derive(Debug)]
pub(super) struct Remote {
    /// `HOST:PORT`, looked up at each call.
    address: String,
    token: Option<String>,
}

/// The meaning of `--http-addr`.
enum Where {
    At(String),
    Auto,
    Off,
}

impl Setting for Where {
    const PLACEHOLDER: &'static str = "HOST:PORT";

    fn parse(text: &str) -> Result<Self, ValueError> {
        match text {
            "auto" => return Ok(Self::Auto),
            "off" => return Ok(Self::Off),
            _ => {}
        }
        let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
        let is_host = !host.is_empty() && (!host.contains(':') || host.starts_with('['));
        match is_host && port.parse::<u16>().is_ok_and(|port| port > 0) {
            true => Ok(Self::At(text.to_owned())),
            false => Err(ValueError(format!(
                "{text:?} is not the address of an instance; write HOST:PORT, such as \
                 localhost:9180, or ip:port or [ip]:port"
            ))),
        }
    }
}

/// Returns the `Host` of the request. A receiver on this machine is called by its address: it knows
/// its own operators by that.
fn host(given: &str, reached: Option<SocketAddr>) -> String {
    match reached {
        Some(reached) if reached.ip().to_canonical().is_loopback() => reached.to_string(),
        Some(_) | None => given.to_owned(),
    }
}

/// Connects to an instance. Its own configuration may name a wildcard, which stands for loopback
/// here. `[::]` takes both families, and a container often has no `::1`.
async fn connect(address: &str) -> io::Result<TcpStream> {
    match address.parse::<SocketAddr>() {
        Ok(wildcard) if wildcard.ip().is_unspecified() => {
            TcpStream::connect((Ipv4Addr::LOCALHOST, wildcard.port())).await
        }
        Ok(_) | Err(_) => TcpStream::connect(address).await,
    }
}

impl Remote {
    /// Returns the instance that the settings name.
    pub(super) fn of(sources: &Sources) -> Result<Self, Failure> {
        let address = match sources.read_key("http_addr")? {
            Where::At(address) => address,
            Where::Auto => DEFAULT_ADDR.to_string(),
            Where::Off => {
                return Err(Failure::usage("--http-addr is off; name that of an instance"));
            }
        };
        let token_file: Option<PathBuf> = sources.read_key("admin_token_file")?;
        let read = |path: &PathBuf| {
            let text = read_text(path);
            let file = path.display();
            text.map_err(|error| Failure::usage(format!("--admin-token-file {file}: {error}")))
        };
        let token = token_file.as_ref().map(read).transpose()?;
        Ok(Self { address, token: token.map(|text| text.trim().to_owned()) })
    }

    /// Returns the answer to GET.
    pub(super) fn get(&self, path: &str) -> Result<InstanceAnswer, Failure> {
        let json = self.call(Method::GET, path, Body::empty())?;
        Ok(InstanceAnswer { address: self.address.clone(), json })
    }

    /// Returns the sentence that answers POST.
    pub(super) fn post(&self, path: &str, body: &impl Serialize) -> Result<String, Failure> {
        let body = serde_json::to_vec(body).map_err(Failure::usage)?;
        let json = self.call(Method::POST, path, Body::from(body))?;
        match (InstanceAnswer { address: self.address.clone(), json }).read()? {
            Sentence::Done(done) => Ok(done),
            Sentence::Error(why) => Err(Failure::instance(why)),
        }
    }

    /// Fails, with the instance's reason, unless it can serve clients now.
    pub(super) fn check_ready(&self) -> Result<(), Failure> {
        let request = self.request(Method::GET, "/readyz", Body::empty())?;
        let read = async |answer: Response<Body>| {
            let status = answer.status();
            if ![StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE].contains(&status) {
                return self.read(answer).await.map(drop);
            }
            match (status, String::from_utf8_lossy(&self.body(answer).await?).trim()) {
                (StatusCode::OK, "ready") => Ok(()),
                (StatusCode::OK, _) => Err(stranger(&self.address)),
                (_, why) => Err(Failure::instance(format!("not ready: {}", plain(why)))),
            }
        };
        runtime()?.block_on(self.ask(request, ANSWER_MAX, read))
    }

    fn call(&self, method: Method, path: &str, body: Body) -> Result<Json, Failure> {
        let request = self.request(method, path, body)?;
        let asking = self.ask(request, ANSWER_MAX, async |answer| self.read(answer).await);
        runtime()?.block_on(asking)
    }

    /// Has what it sends to GET taken piece by piece, however much it is. It may take
    /// `answer_max` to begin; when `stop` ends, so does this.
    pub(super) fn download(
        &self,
        path: &str,
        answer_max: Duration,
        stop: impl Future<Output = Failure>,
        mut take: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let request = self.request(Method::GET, path, Body::empty())?;
        let read = async |answer: Response<Body>| {
            if answer.status() != StatusCode::OK {
                return self.read(answer).await.map(drop);
            }
            let all = answer.body().size_hint().exact().unwrap_or(0);
            let (mut body, mut taken) = (answer.into_body().into_data_stream(), 0);
            let broken = |taken: u64, why: &dyn Display| {
                let address = &self.address;
                let why = format!("{address} broke off after {taken} of {all} bytes: {why}");
                Failure::instance(why)
            };
            loop {
                let piece = timeout(PAUSE_MAX, body.next()).await;
                match piece.map_err(|_| broken(taken, &"nothing comes any more"))? {
                    Some(piece) => {
                        let piece = piece.map_err(|error| broken(taken, &error))?;
                        take(&piece)?;
                        taken += piece.len() as u64;
                    }
                    None if taken < all => return Err(broken(taken, &"the connection was closed")),
                    None => return Ok(()),
                }
            }
        };
        runtime()?.block_on(async {
            tokio::select! {
                done = self.ask(request, answer_max, read) => done,
                why = stop => Err(why),
            }
        })
    }

    fn request(&self, method: Method, path: &str, body: Body) -> Result<Request<Body>, Failure> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::USER_AGENT, format!("{COMMAND}{}", env!("CARGO_PKG_VERSION")));
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        request.body(body).map_err(Failure::usage)
    }

    /// Sends a request, and has the answer read by `read`.
    async fn ask<T>(
        &self,
        mut request: Request<Body>,
        answer_max: Duration,
        read: impl AsyncFnOnce(Response<Body>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let unreachable = |error: io::Error| {
            Failure::instance(format!(
                "no instance answers at {}: {error}; start it, or name another by --http-addr",
                self.address
            ))
        };
        let late = |_| self.late();
        let stream = timeout(answer_max, connect(&self.address)).await.map_err(late)?;
        let stream = stream.map_err(unreachable)?;
        let host = host(&self.address, stream.peer_addr().ok());
        let wrong = |_| Failure::usage(format!("{host:?} is not the name of a host"));
        let host = host.parse().map_err(wrong)?;
        request.headers_mut().insert(header::HOST, host);
        let stream = TokioIo::new(stream);
        let broken = |error: hyper::Error| Failure::instance(format!("{}: {error}", self.address));
        let (mut sender, connection) = http1::handshake(stream).await.map_err(broken)?;
        let asking = async {
            let answer = timeout(answer_max, sender.send_request(request)).await.map_err(late)?;
            read(answer.map_err(broken)?.map(Body::new)).await
        };
        tokio::pin!(asking);
        tokio::select! {
            answer = &mut asking => answer,
            // The caller that waits for its bytes is told why there are no more.
            _ = connection => asking.await,
        }
    }

    /// Reads an answer in JSON.
    async fn read(&self, answer: Response<Body>) -> Result<Json, Failure> {
        let status = answer.status();
        let body = self.body(answer).await?;
        let value: Json = serde_json::from_slice(&body).map_err(|_| stranger(&self.address))?;
        match value.get("error").and_then(Json::as_str) {
            Some(error) => Err(Failure::instance(error)),
            None if status == StatusCode::OK => Ok(value),
            None => Err(Failure::instance(format!("{} answers {status}", self.address))),
        }
    }

    async fn body(&self, answer: Response<Body>) -> Result<Bytes, Failure> {
        let body = timeout(ANSWER_MAX, to_bytes(answer.into_body(), ANSWER_BYTES_MAX)).await;
        body.map_err(|_| self.late())?.map_err(Failure::instance)
    }

    fn late(&self) -> Failure {
        Failure::instance(format!("the instance at {} does not answer in time", self.address))
    }
}

/// The answer of an instance in JSON.
pub(super) struct InstanceAnswer {
    address: String,
    json: Json,
}

impl InstanceAnswer {
    /// The answer as it came, for scripts.
    pub(super) fn json(&self) -> &Json {
        &self.json
    }

    /// Reads it; refuses what is no answer of an instance, for scripts as well.
    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        T::deserialize(&self.json).map_err(|_| stranger(&self.address))
    }
}

fn stranger(address: &str) -> Failure {
    let why = format!("{address} answers, but it is no EMNetChain instance of this version");
    Failure::instance(why)
}

pub(super) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::system(format!("the process cannot wait: {error}")))
}
