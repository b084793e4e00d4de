//! A client's connection, which carries lines of JSON: over TCP, TLS or WebSocket.

use std::{io, net::SocketAddr};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{self, ClientConnection, pki_types::ServerName},
};
use tungstenite::{
    Bytes, Error, HandshakeError, Message, WebSocket, client::client_with_config,
    protocol::WebSocketConfig,
};

use super::ledger::Wrong;

const READ_BUFFER_BYTES: usize = 1024;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// Adapts a tokio stream to the `Read` and `Write` traits that tungstenite needs.
struct NonBlocking(TcpStream);

impl io::Read for NonBlocking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl io::Write for NonBlocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The connection below a WebSocket, with or without TLS.
pub(crate) struct WebTransport {
    tcp: NonBlocking,
    tls: Option<ClientConnection>,
}

impl WebTransport {
    async fn readable(&self) -> Result<(), Wrong> {
        self.tcp.0.readable().await.map_err(|_| Wrong::Reset)
    }
}

impl io::Read for WebTransport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(tls, &mut self.tcp).read(buffer),
            None => self.tcp.read(buffer),
        }
    }
}

impl io::Write for WebTransport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(tls, &mut self.tcp).write(bytes),
            None => self.tcp.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.tls.as_mut().map_or(Ok(()), |tls| rustls::Stream::new(tls, &mut self.tcp).flush())
    }
}

pub(crate) enum LineSocket {
    Stream(BufReader<Box<dyn Stream>>),
    /// A WebSocket, and the unread rest of its last message. The end of a message also ends a line.
    Web(Box<WebSocket<WebTransport>>, Bytes),
}

async fn dial(at: SocketAddr) -> Result<TcpStream, Wrong> {
    let tcp = TcpStream::connect(at).await;
    tcp.and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp)).map_err(|_| Wrong::NoConnection)
}

fn server_name() -> ServerName<'static> {
    "localhost".try_into().expect("it is a DNS name")
}

impl LineSocket {
    pub(crate) async fn open(at: SocketAddr, tls: Option<&TlsConnector>) -> Result<Self, Wrong> {
        let (tcp, name) = (dial(at).await?, server_name());
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => Box::new(tls.connect(name, tcp).await.map_err(|_| Wrong::NoConnection)?),
            None => Box::new(tcp),
        };
        Ok(Self::Stream(BufReader::with_capacity(READ_BUFFER_BYTES, stream)))
    }

    pub(crate) async fn open_web(
        at: SocketAddr,
        path: &str,
        tls: Option<&TlsConnector>,
    ) -> Result<Self, Wrong> {
        let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
        let tcp = NonBlocking(dial(at).await?);
        let tls = tls.map(|it| ClientConnection::new(it.config().clone(), server_name()));
        let transport = WebTransport { tcp, tls: tls.transpose().expect("its settings are valid") };
        let mut step = client_with_config(format!("ws://{at}/{path}"), transport, Some(config));
        while let Err(HandshakeError::Interrupted(rest)) = step {
            rest.get_ref().get_ref().readable().await?;
            step = rest.handshake();
        }
        Ok(Self::Web(Box::new(step.map_err(|_| Wrong::NoConnection)?.0), Bytes::new()))
    }

    pub(crate) async fn send(&mut self, message: &str) -> Result<(), Wrong> {
        let line = [message, "\n"].concat();
        let is_sent = match self {
            Self::Stream(it) => it.write_all(line.as_bytes()).await.and(it.flush().await).is_ok(),
            Self::Web(socket, _) => socket.send(Message::text(line)).is_ok(),
        };
        is_sent.ok_or(Wrong::NoConnection)
    }

    /// Reads the next line into `line`, replacing its contents.
    pub(crate) async fn read(&mut self, line: &mut Vec<u8>) -> Result<(), Wrong> {
        line.clear();
        match self {
            Self::Stream(it) => _ = it.read_until(b'\n', line).await.map_err(|_| Wrong::Reset)?,
            Self::Web(socket, rest) => {
                if rest.is_empty() {
                    *rest = next_payload(socket).await?;
                }
                let end = rest.iter().position(|byte| *byte == b'\n');
                line.extend_from_slice(&rest.split_to(end.map_or(rest.len(), |at| at + 1)));
            }
        }
        if line.is_empty() { Err(Wrong::ClosedEarly) } else { Ok(()) }
    }

    /// Sends a WebSocket's close frame.
    pub(crate) fn close(&mut self) {
        if let Self::Web(socket, _) = self {
            // A failure shows in the next read.
            let _ = socket.close(None);
        }
    }
}

/// Returns the payload of the next data message, or empty bytes if the connection has closed.
async fn next_payload(socket: &mut WebSocket<WebTransport>) -> Result<Bytes, Wrong> {
    loop {
        match socket.read() {
            Ok(message @ (Message::Text(_) | Message::Binary(_))) => return Ok(message.into_data()),
            Ok(_) => {}
            Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                socket.get_ref().readable().await?;
            }
            Err(Error::ConnectionClosed) => return Ok(Bytes::new()),
            Err(_) => return Err(Wrong::Reset),
        }
    }
}
