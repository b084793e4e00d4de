//! A protocol 2 connection to one instance, on which every step has a timeout.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::finding::quote;
use crate::{
    base::plaintext::{NeedsTls, PlaintextSecret},
    client::io::{
        proxy::{self, HttpProxy},
        tls::{TlsClient, TlsConnectError},
    },
    wire::{
        Decoder, Dialect, Object,
        v2::{ClientMessage, ServerMessage},
    },
};

/// Timeout for one step: a lookup, a handshake, or a request that needs no quorum.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The most that is read from one connection.
const READ_BYTES_MAX: u64 = 256 * 1024;

/// One address of an instance.
#[derive(Clone, Debug)]
pub(super) struct InstanceAddress {
    pub(super) at: SocketAddr,
    /// With TLS: the trust, and the name that the certificate must have.
    pub(super) tls: Option<(TlsClient, String)>,
    pub(super) proxy: Option<HttpProxy>,
}

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    #[error(transparent)]
    Tls(#[from] TlsConnectError),
    #[error("no {awaited} within {} s", within.as_secs())]
    Silent { awaited: &'static str, within: Duration },
    #[error("the connection ended before {awaited}")]
    Closed { awaited: &'static str },
    #[error("error {}: {}", quote(code), quote(text))]
    Refused { code: String, text: String },
}

trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for T {}

/// An established connection.
pub(super) struct DoctorConnection {
    stream: BufReader<Box<dyn ByteStream>>,
    decoder: Decoder,
    read_bytes: u64,
    pub(super) local_ip: IpAddr,
    /// The host that it leads to, and its peer, which differ in a tunnel.
    hops: [String; 2],
    /// Whether it runs through the HTTP proxy.
    pub(super) is_tunnelled: bool,
    /// The chain that the instance presented; empty without TLS.
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

impl DoctorConnection {
    pub(super) async fn open(address: &InstanceAddress) -> Result<Self, StepError> {
        let connect = async {
            let direct = async {
                let stream = timeout(STEP_TIMEOUT, TcpStream::connect(address.at)).await;
                stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            };
            let (stream, is_tunnelled) =
                proxy::connect(address.at, direct, address.proxy.as_ref()).await?;
            stream.set_nodelay(true)?;
            Ok((stream.local_addr()?.ip(), stream.peer_addr()?.ip(), stream, is_tunnelled))
        };
        let (local_ip, peer, stream, is_tunnelled) = connect.await.map_err(StepError::Connect)?;
        let target = address.proxy.as_ref().map(|proxy| proxy.target(address.at).host);
        let hops = [target.unwrap_or_else(|| peer.to_string()), peer.to_string()];
        let (stream, certificates): (Box<dyn ByteStream>, _) = match &address.tls {
            None => (Box::new(stream), Vec::new()),
            Some((tls, host)) => {
                // An instance without a certificate ignores the handshake.
                let silent = TlsConnectError::Handshake { source: io::ErrorKind::TimedOut.into() };
                let handshake = timeout(STEP_TIMEOUT, Box::pin(tls.connect(stream, host)));
                let stream = handshake.await.map_err(|_| silent)??;
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
                (Box::new(stream), chain)
            }
        };
        let (stream, decoder) = (BufReader::new(stream), Decoder::new(Dialect::Json));
        Ok(Self { stream, decoder, read_bytes: 0, local_ip, hops, is_tunnelled, certificates })
    }

    /// Checks that the connection stays on private networks.
    pub(super) fn check_route(&self, secret: PlaintextSecret) -> Result<(), NeedsTls> {
        self.hops.iter().try_for_each(|host| secret.check(host))
    }

    /// Sends a request, and waits for the message named `awaited`.
    pub(super) async fn ask(
        &mut self,
        request: &ClientMessage,
        awaited: &'static str,
        within: Duration,
    ) -> Result<Object, StepError> {
        self.ask_lines(&request.encode(), awaited, within).await
    }

    /// Does the same with requests that are encoded already.
    pub(super) async fn ask_lines(
        &mut self,
        lines: &str,
        awaited: &'static str,
        within: Duration,
    ) -> Result<Object, StepError> {
        let exchange = async {
            // After a failed write, an ERROR may still be there to read.
            let _ = self.write_bytes(lines.as_bytes()).await;
            self.read_until(awaited).await
        };
        timeout(within, exchange).await.unwrap_or(Err(StepError::Silent { awaited, within }))
    }

    /// Waits for a further message named `awaited`.
    pub(super) async fn expect(&mut self, awaited: &'static str) -> Result<Object, StepError> {
        let silent = StepError::Silent { awaited, within: STEP_TIMEOUT };
        timeout(STEP_TIMEOUT, self.read_until(awaited)).await.unwrap_or(Err(silent))
    }

    pub(super) async fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    pub(super) async fn read_byte(&mut self) -> io::Result<u8> {
        self.read_bytes += 1;
        match self.read_bytes {
            ..=READ_BYTES_MAX => self.stream.read_u8().await,
            _ => Err(io::ErrorKind::QuotaExceeded.into()),
        }
    }

    /// Skips other messages, but not an ERROR.
    async fn read_until(&mut self, awaited: &'static str) -> Result<Object, StepError> {
        // By the byte, so that nothing of the next message is consumed.
        while let Ok(byte) = self.read_byte().await {
            let Some(Ok(object)) = self.decoder.next(&mut &[byte][..]) else { continue };
            if object.text("msg") == Some(awaited) {
                return Ok(object);
            }
            if let ServerMessage::Error { code, text, .. } = ServerMessage::decode(&object) {
                return Err(StepError::Refused { code: code.to_owned(), text: text.to_owned() });
            }
        }
        Err(StepError::Closed { awaited })
    }
}
