//! The checks for a `ws://` or `wss://` URL: what a web page would meet at each address of that
//! URL, and of those that the service advertises to it.

use std::{
    io::{self, ErrorKind},
    net::IpAddr,
};

use tokio::time::timeout;
use tungstenite::{
    Message,
    client::IntoClientRequest as _,
    handshake::{
        client::{Response, generate_request},
        machine::TryParse as _,
    },
    http::HeaderValue,
    protocol::{Role, WebSocketConfig, WebSocketContext},
};

use super::{
    connection::{DoctorConnection, InstanceAddress, STEP_TIMEOUT},
    finding::{Diagnosis, DoctorCheck, quote},
    instance::{explain, is_hidden},
};
use crate::{
    base::{limits::WEBSOCKET_MESSAGE_BYTES_MAX, web_url::WebSocketUrl},
    wire::{
        Decoder, Dialect,
        v2::{ServerMessage, client::PREFLIGHT},
    },
};

const PROXY_ADVICE: &str = "check that the URL leads to --chain-addr of a current release; a proxy \
    must use HTTP/1.1, and pass the headers Upgrade and Connection on";

const SETTING_ADVICE: &str = "change that setting on every instance";

/// Returns whether an instance has refused the page. That fails a `join`, whatever others do.
pub(super) fn is_refusal(finding: &Diagnosis) -> bool {
    finding.advice.as_deref() == Some(SETTING_ADVICE)
}

/// Why a page would not get HELLO.
#[derive(Debug, thiserror::Error)]
enum WebError {
    #[error("the handshake was answered with HTTP status {0}")]
    Status(u16),
    #[error("refused: {}", quote(.0))]
    Refused(String),
    #[error("no HELLO by WebSocket: {0}")]
    Frames(#[from] Box<tungstenite::Error>),
    #[error("no HELLO by WebSocket: {0}")]
    Io(#[from] io::Error),
}

/// What an instance says to a page.
struct WebHello {
    seen: Option<IpAddr>,
    servers: Vec<String>,
}

/// Returns the finding about one address of a URL, and the URLs that its instance advertises.
pub(super) async fn greet(
    url: WebSocketUrl,
    address: InstanceAddress,
    origin: Option<HeaderValue>,
) -> (Diagnosis, Vec<WebSocketUrl>) {
    let topic = DoctorCheck::Web.of(format!("{url} at {}", address.at));
    let mut connection = match DoctorConnection::open(&address).await {
        Ok(connection) => connection,
        Err(error) => {
            let Diagnosis { detail, advice, .. } = explain(&address, &error);
            let advice = advice.unwrap_or_default().replace("emnet://", "ws://").replace(
                "with --ca",
                "to Node.js in NODE_EXTRA_CA_CERTS, to a browser in its settings, and to the \
                 doctor with --ca",
            );
            return (topic.fail(detail, advice), Vec::new());
        }
    };
    let page = match origin.as_ref().and_then(|origin| origin.to_str().ok()) {
        Some(origin) => format!("admits pages of {origin}"),
        None => "speaks WebSocket; add --origin to check a page's origin".to_owned(),
    };
    let hello = timeout(STEP_TIMEOUT, ask(&mut connection, &url, origin)).await;
    let hello = match hello.unwrap_or_else(|_| Err(io::Error::from(ErrorKind::TimedOut).into())) {
        Ok(hello) => hello,
        Err(error @ WebError::Refused(_)) => {
            return (topic.fail(error, SETTING_ADVICE), Vec::new());
        }
        Err(error) => return (topic.fail(error, PROXY_ADVICE), Vec::new()),
    };
    let urls = hello.servers.iter().filter_map(|it| WebSocketUrl::advertised(it, url.is_secure));
    let urls = Vec::from_iter(urls);
    let finding = match hello.seen.filter(|it| is_hidden(connection.local_ip, address.at.ip(), *it))
    {
        Some(seen) => topic.warn(
            format!("sees this host as {seen}, so all pages share one address and its limits"),
            "have the proxy send X-Forwarded-For, and list it in --web-proxies",
        ),
        None if urls.is_empty() => {
            topic.ok(format!("{page}; it names no other instance (a cluster needs --web-urls)"))
        }
        None => topic.ok(page),
    };
    (finding, urls)
}

async fn ask(
    connection: &mut DoctorConnection,
    url: &WebSocketUrl,
    origin: Option<HeaderValue>,
) -> Result<WebHello, WebError> {
    let mut request = url.to_string().into_client_request().map_err(Box::new)?;
    request.headers_mut().extend(origin.map(|it| (tungstenite::http::header::ORIGIN, it)));
    connection.write_bytes(&generate_request(request).map_err(Box::new)?.0).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(connection.read_byte().await?);
    }
    let response = Response::try_parse(&head).map_err(Box::new)?;
    match response.map(|(_, response)| response.status().as_u16()) {
        Some(101) => {}
        status => return Err(WebError::Status(status.unwrap_or_default())),
    }
    let config = WebSocketConfig::default().max_frame_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX));
    let mut context = WebSocketContext::new(Role::Client, Some(config.write_buffer_size(0)));
    let (mut frames, mut decoder) = (FrameBuffer::default(), Decoder::new(Dialect::Json));
    let preflight = Message::text(PREFLIGHT.encode());
    context.write(&mut frames, preflight).map_err(Box::new)?;
    // After a failed write, a refusal may still be there to read.
    let _ = connection.write_bytes(&frames.written).await;
    loop {
        let bytes = match context.read(&mut frames) {
            Ok(Message::Close(Some(close))) => {
                return Err(WebError::Refused(close.reason.to_string()));
            }
            Ok(message) => message.into_data(),
            Err(tungstenite::Error::Io(_)) => {
                frames.unread = Some(connection.read_byte().await?);
                continue;
            }
            Err(error) => return Err(Box::new(error).into()),
        };
        // HELLO is the first line of a session.
        let object = decoder.next(&mut &bytes[..]).and_then(Result::ok);
        if let Some(ServerMessage::Hello { seen, servers, .. }) =
            object.as_ref().map(ServerMessage::decode)
        {
            return Ok(WebHello { seen, servers });
        }
    }
}

/// Stands between tungstenite, which does not wait, and the connection.
#[derive(Default)]
struct FrameBuffer {
    unread: Option<u8>,
    written: Vec<u8>,
}

impl io::Read for FrameBuffer {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        [self.unread.take().ok_or(ErrorKind::WouldBlock)?].as_slice().read(buffer)
    }
}

impl io::Write for FrameBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.written.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
