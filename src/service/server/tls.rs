//! Optional TLS for clients, on the same ports as plaintext. The first byte decides: a TLS
//! handshake begins with 22 (RFC 8446, 5.1), and no client message does.
//!
//! The handshake counts towards the timeout for the first request, and the connection is silent
//! until then, so the limits on silent connections also bound handshakes.

use std::{
    fmt,
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, Once, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use futures_util::future::BoxFuture;
use tokio::net::TcpStream;
use tokio_rustls::rustls::{
    self, ServerConfig, ServerConnection,
    pki_types::CertificateDer,
    server::{AcceptedAlert, Acceptor, ClientHello},
    version::TLS13,
};

use super::{proxy, stream::ClientStream};
use crate::{
    base::{log, mutex},
    net::certificates::{
        CertificateFileError, Dates, check_chain_dates, read_certificates, read_key,
    },
    platform::tls_provider::{tls_provider, tls_server_provider},
};

/// The first byte of a handshake.
const HANDSHAKE: u8 = 22;

/// The server certificate and TLS configuration for client connections.
#[derive(Clone)]
pub struct ClientTls {
    path: PathBuf,
    certificates: Vec<CertificateDer<'static>>,
    config: Arc<ServerConfig>,
    /// For clients that offer no key exchange but P-384.
    fallback: Arc<ServerConfig>,
}

impl ClientTls {
    /// Reads the certificate chain and its private key.
    ///
    /// # Errors
    /// If a file is invalid, or other users can read the key.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, CertificateFileError> {
        let certificates = read_certificates(certificate)?;
        let key = read_key(key)?;
        let unusable = |error: rustls::Error| CertificateFileError::unusable(certificate, error);
        let configure = |provider| {
            let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
                .with_protocol_versions(&[&TLS13])?
                .with_no_client_auth()
                .with_single_cert(certificates.clone(), key.clone_key())?;
            // Clients reconnect rarely, and often to another instance, which cannot resume the
            // session.
            config.send_tls13_tickets = 0;
            Ok(Arc::new(config))
        };
        let config = configure(tls_server_provider()).map_err(unusable)?;
        let fallback = configure(tls_provider()).map_err(unusable)?;
        Ok(Self { path: certificate.to_owned(), certificates, config, fallback })
    }

    /// Returns the configuration that has a key exchange in common with this client.
    fn config_for(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let offered = hello.named_groups().unwrap_or_default();
        let usual = &self.config.crypto_provider().kx_groups;
        let is_usual = usual.iter().any(|group| offered.contains(&group.name()));
        Arc::clone(if is_usual { &self.config } else { &self.fallback })
    }

    /// Returns the period in which the whole chain is valid, or `None` if no certificate parses.
    pub fn dates(&self) -> Option<Dates> {
        self.certificates.iter().filter_map(Dates::of).reduce(Dates::and)
    }

    /// Returns the period from which the warnings of the chain's expiry follow.
    pub(crate) fn watched_dates(&self) -> Option<Dates> {
        Dates::watched(self.certificates.iter().filter_map(Dates::of))
    }

    /// Checks that the whole chain is valid now.
    pub(crate) fn check_dates(&self) -> Result<(), CertificateFileError> {
        check_chain_dates(&self.path, &self.certificates)
    }
}

impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        self.certificates == other.certificates
    }
}

impl Eq for ClientTls {}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

/// A client connection that uses TLS or plaintext, depending on its first byte.
#[derive(Debug)]
pub(super) struct MaybeTls {
    tcp: TcpStream,
    tls: Arc<ClientTls>,
    /// Whether a PROXY header was skipped; a second header is junk.
    is_proxied: AtomicBool,
    /// Set by the first read; `None` inside for plaintext.
    secure: OnceLock<Option<Box<Mutex<TlsState>>>>,
}

/// The state of a TLS connection.
#[derive(Debug)]
struct TlsState {
    phase: TlsPhase,
    /// The bytes by which TLS was detected, until the next read processes them.
    first: Vec<u8>,
    /// Decrypted bytes that have not been read.
    unread: usize,
    /// Whether `close_notify` has arrived. Like a FIN, it keeps the stream readable.
    peer_has_closed: bool,
    /// Whether to send the FIN once the buffered records are written.
    is_ending: bool,
}

/// The client's hello decides the configuration, so rustls has no connection before that message.
enum TlsPhase {
    /// The hello is incomplete. Nothing can be sent yet.
    Hello(Acceptor),
    Accepted(ServerConnection),
}

impl fmt::Debug for TlsPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hello(_) => f.write_str("Hello"),
            Self::Accepted(connection) => connection.fmt(f),
        }
    }
}

/// The TCP connection as rustls reads and writes it.
struct TcpIo<'a>(&'a TcpStream);

impl io::Read for TcpIo<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl io::Write for TcpIo<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    /// Lets the records of a handshake share a system call and a packet.
    fn write_vectored(&mut self, records: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(records)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MaybeTls {
    pub(super) fn new(tcp: TcpStream, tls: Arc<ClientTls>) -> Self {
        Self { tcp, tls, is_proxied: AtomicBool::new(false), secure: OnceLock::new() }
    }

    /// Returns the TLS state, if the client uses TLS.
    fn secure(&self) -> Option<MutexGuard<'_, TlsState>> {
        let secure = self.secure.get()?.as_ref()?;
        Some(mutex::lock(secure))
    }

    fn read_past_proxy_header(&self, buffer: &mut [u8]) -> io::Result<usize> {
        // Warn only once per process, because any client can trigger the warning.
        static WARNING: Once = Once::new();
        let count = self.tcp.try_read(buffer)?;
        let Some(header) = proxy::header_length(&buffer[..count]) else { return Ok(count) };
        if self.is_proxied.swap(true, Ordering::Relaxed) {
            return Ok(count);
        }
        WARNING.call_once(|| {
            log::warn!(
                "a connection began with a PROXY protocol header, which is ignored: clients of \
                 that load balancer share its address and its per-source limits"
            );
        });
        buffer.copy_within(header..count, 0);
        if header < count { Ok(count - header) } else { self.tcp.try_read(buffer) }
    }

    /// Reads the first bytes and detects TLS. The handshake is left to the next read, so that the
    /// session can wait for its turn before that work.
    fn begin(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.read_past_proxy_header(buffer)?;
        if buffer[..count].first() != Some(&HANDSHAKE) {
            let _ = self.secure.set(None);
            return Ok(count);
        }
        let (phase, first) = (TlsPhase::Hello(Acceptor::default()), buffer[..count].to_vec());
        let secure = TlsState { phase, first, unread: 0, peer_has_closed: false, is_ending: false };
        let _ = self.secure.set(Some(Box::new(Mutex::new(secure))));
        Err(io::ErrorKind::WouldBlock.into())
    }
}

impl TlsState {
    fn connection(&mut self) -> Option<&mut ServerConnection> {
        match &mut self.phase {
            TlsPhase::Hello(_) => None,
            TlsPhase::Accepted(connection) => Some(connection),
        }
    }

    /// Reads decrypted bytes, fetching more from the socket if there are none.
    fn read(&mut self, buffer: &mut [u8], tcp: &TcpStream, tls: &ClientTls) -> io::Result<usize> {
        let mut first = &std::mem::take(&mut self.first)[..];
        // A client that has closed cannot finish the handshake, so the signature would be wasted.
        if !first.is_empty() && tcp.is_closed_by_peer() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        while !first.is_empty() && self.take(&mut first, tcp, tls)? > 0 {}
        loop {
            match self.connection().map(|connection| connection.reader().read(buffer)) {
                None => {}
                Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {}
                // A FIN without `close_notify` is an ordinary end of input.
                Some(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                Some(read) => {
                    self.unread = self.unread.saturating_sub(*read.as_ref().unwrap_or(&0));
                    return read;
                }
            }
            if self.take(&mut TcpIo(tcp), tcp, tls)? == 0 && self.connection().is_none() {
                return Ok(0);
            }
        }
    }

    /// Processes encrypted bytes and sends any handshake response. Returns how many bytes it read.
    fn take(
        &mut self,
        bytes: &mut dyn io::Read,
        tcp: &TcpStream,
        tls: &ClientTls,
    ) -> io::Result<usize> {
        let count = match &mut self.phase {
            TlsPhase::Hello(acceptor) => acceptor.read_tls(bytes)?,
            TlsPhase::Accepted(connection) => connection.read_tls(bytes)?,
        };
        // A failure sends an alert. A write error is ignored: input may remain to be read.
        let fault = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        self.accept_hello(tls).map_err(|(error, mut alert)| {
            let _ = alert.write_all(&mut TcpIo(tcp));
            fault(error)
        })?;
        let Some(connection) = self.connection() else { return Ok(count) };
        let taken = connection.process_new_packets();
        let _ = self.send(tcp);
        let state = taken.map_err(fault)?;
        self.unread = state.plaintext_bytes_to_read();
        self.peer_has_closed = state.peer_has_closed();
        Ok(count)
    }

    /// Creates the connection if the client's hello has just become complete.
    fn accept_hello(&mut self, tls: &ClientTls) -> Result<(), (rustls::Error, AcceptedAlert)> {
        if let TlsPhase::Hello(acceptor) = &mut self.phase
            && let Some(accepted) = acceptor.accept()?
        {
            let config = tls.config_for(&accepted.client_hello());
            self.phase = TlsPhase::Accepted(accepted.into_connection(config)?);
        }
        Ok(())
    }

    /// Writes buffered records, then the FIN if it is due. Returns true if nothing is left.
    fn send(&mut self, tcp: &TcpStream) -> io::Result<bool> {
        while let Some(connection) = self.connection().filter(|tls| tls.wants_write()) {
            match connection.write_tls(&mut TcpIo(tcp)) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        if std::mem::take(&mut self.is_ending) {
            tcp.finish()?;
        }
        Ok(true)
    }

    fn end(&mut self, tcp: &TcpStream) -> io::Result<()> {
        if let Some(connection) = self.connection() {
            connection.send_close_notify();
        }
        self.is_ending = true;
        self.send(tcp).map(drop)
    }
}

impl ClientStream for MaybeTls {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.secure.get() {
            None => self.begin(buffer),
            Some(None) => self.tcp.try_read(buffer),
            Some(Some(secure)) => mutex::lock(secure).read(buffer, &self.tcp, &self.tls),
        }
    }

    /// With TLS, encrypts as many bytes as rustls can buffer. Records that the socket does not
    /// accept stay buffered, and further writes return `WouldBlock` until they are sent.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let Some(mut secure) = self.secure() else { return self.tcp.try_write(bytes) };
        if !secure.send(&self.tcp)? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let taken =
            secure.connection().ok_or(io::ErrorKind::NotConnected)?.writer().write(bytes)?;
        secure.send(&self.tcp)?;
        Ok(taken)
    }

    fn try_write_last(&self, bytes: &[u8]) -> io::Result<usize> {
        if self.secure().is_none() {
            return self.tcp.try_write_last(bytes);
        }
        let taken = self.try_write(bytes)?;
        if taken == bytes.len() {
            self.finish()?;
        }
        Ok(taken)
    }

    fn try_flush(&self) -> io::Result<bool> {
        self.secure().map_or(Ok(true), |mut secure| secure.send(&self.tcp))
    }

    fn is_tls(&self) -> bool {
        matches!(self.secure.get(), Some(Some(_)))
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(mut secure) = self.secure() {
            if secure.unread > 0 || !secure.first.is_empty() || secure.peer_has_closed {
                return Poll::Ready(Ok(()));
            }
            // Flush a buffered handshake response, which no other task would send.
            while let Ok(false) = secure.send(&self.tcp) {
                ready!(self.tcp.poll_writable(context))?;
            }
        }
        self.tcp.poll_readable(context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_writable(context)
    }

    fn broken(&self) -> BoxFuture<'_, ()> {
        self.tcp.broken()
    }

    fn finish(&self) -> io::Result<()> {
        match self.secure() {
            Some(mut secure) => secure.end(&self.tcp),
            None => self.tcp.finish(),
        }
    }

    fn abort(&self) {
        self.tcp.abort();
    }

    fn local_ip(&self) -> Option<std::net::IpAddr> {
        self.tcp.local_ip()
    }

    fn peer_port(&self) -> Option<u16> {
        self.tcp.peer_port()
    }

    fn enlarge_buffers(&self) {
        self.tcp.enlarge_buffers();
    }

    fn is_closed_by_peer(&self) -> bool {
        self.tcp.is_closed_by_peer()
    }

    fn time_since_last_data(&self) -> std::time::Duration {
        self.tcp.time_since_last_data()
    }

    fn is_acknowledged(&self) -> io::Result<bool> {
        self.tcp.is_acknowledged()
    }
}
