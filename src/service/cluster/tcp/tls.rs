//! Mutual TLS 1.3 between instances, with certificates from the cluster's own CA.
//!
//! Any holder of such a certificate is an instance, and its DNS name says which instance
//! ([`NodeName::dns_name`]). Session resumption is off, so every connection is verified against the
//! current files. [`Tls::reload`] rereads them. Open connections survive a reload unless the CA has
//! changed; then all are closed and reopened.

use std::{
    convert::Infallible,
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{net::TcpStream, sync::watch};
use tokio_rustls::{
    TlsAcceptor, TlsConnector, client, rustls,
    rustls::{
        CertificateError, ClientConfig, RootCertStore, ServerConfig,
        client::{Resumption, WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor},
        pki_types::{CertificateDer, UnixTime},
        server::{ParsedCertificate, WebPkiClientVerifier},
        version::TLS13,
    },
    server,
};

use super::{
    NodeName,
    names::{PeerVerifier, is_of, server_name},
};
use crate::{
    base::{log, mutex},
    net::certificates::{
        CertificateFileError, Dates, Reminder, check_chain_dates, read_certificates, read_key,
    },
    platform::tls_provider::{tls_provider, tls_server_provider},
};

/// The paths of the certificates and the key, which are PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the cluster's CA; more than one while it is being replaced.
    pub ca: PathBuf,
    /// This instance's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// Its private key, readable by its owner only.
    pub key: PathBuf,
}

/// Certificates and key of this instance, ready for use.
pub struct Tls {
    files: TlsFiles,
    me: NodeName,
    current: Mutex<Arc<LoadedTls>>,
    /// Notified when a reload changes the CA.
    authorities: watch::Sender<()>,
    reminder: Reminder,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("files", &self.files).field("me", &self.me).finish()
    }
}

/// The parsed files, and the TLS configurations built from them.
struct LoadedTls {
    /// The certificates of the CA.
    ca: Vec<CertificateDer<'static>>,
    /// This instance's certificate, followed by any intermediate certificates.
    chain: Vec<CertificateDer<'static>>,
    /// The period from which the warnings of expiry follow; `None` if no certificate's dates can be
    /// parsed.
    dates: Option<Dates>,
    client: ClientConfig,
    verifier: Arc<WebPkiServerVerifier>,
    server: Arc<ServerConfig>,
}

impl Tls {
    /// Loads the certificate, the key and the CA of instance `me`.
    ///
    /// # Errors
    /// If a file is unusable, the key file's permissions are too open, or the certificate is not
    /// for `me` or not signed by the CA.
    pub fn load(files: TlsFiles, me: NodeName) -> Result<Self, CertificateFileError> {
        let loaded = read(&files, me)?;
        Ok(Self::new(files, me, loaded))
    }

    fn new(files: TlsFiles, me: NodeName, loaded: LoadedTls) -> Self {
        let (authorities, _) = watch::channel(());
        let reminder = Reminder::new("the certificates between instances");
        Self { files, me, current: Mutex::new(Arc::new(loaded)), authorities, reminder }
    }

    /// Reads the files of an attacker, whose certificate another CA has signed.
    #[cfg(test)]
    pub(super) fn load_forged(files: TlsFiles, me: NodeName) -> Result<Self, CertificateFileError> {
        let (chain, ca) = (read_certificates(&files.certificate)?, read_certificates(&files.ca)?);
        let loaded = assemble(&files, me, chain, ca)?;
        Ok(Self::new(files, me, loaded))
    }

    /// Reloads the files for future connections. Returns whether the certificates have changed.
    ///
    /// # Errors
    /// As for [`Tls::load`], or if a certificate is not valid now. The previous certificates then
    /// stay in use.
    pub fn reload(&self) -> Result<bool, CertificateFileError> {
        check_dates(&self.files)?;
        let loaded = Arc::new(read(&self.files, self.me)?);
        let before = {
            let mut current = mutex::lock(&self.current);
            std::mem::replace(&mut *current, Arc::clone(&loaded))
        };
        if before.ca != loaded.ca {
            self.authorities.send_replace(());
        }
        Ok(before.ca != loaded.ca || before.chain != loaded.chain)
    }

    /// When the first certificate expires, in seconds since 1970; 0 if unknown.
    pub fn good_until(&self) -> i64 {
        self.current().dates.map_or_default(|dates| dates.until)
    }

    /// Logs when the certificates expire, or why they are not valid now.
    pub fn log_validity(&self) {
        match check_dates(&self.files) {
            Ok(()) => self.reminder.begin(self.current().dates),
            Err(error) => log::error!("this instance cannot connect to others: {error}"),
        }
    }

    /// Logs reminders as the certificates approach their expiry. Runs until it is dropped.
    pub async fn watch_dates(self: Arc<Self>) -> Infallible {
        self.reminder.keep(|| self.current().dates).await
    }

    /// Returns the expiry notice that is due, unless it was logged already.
    #[cfg(test)]
    pub(super) fn due(&self, now: i64) -> Option<crate::net::certificates::Notice> {
        self.reminder.due(self.current().dates, now)
    }

    /// Waits for the first change of the CA after this call.
    pub(super) fn authority_changes(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut changes = self.authorities.subscribe();
        async move {
            if changes.changed().await.is_err() {
                std::future::pending().await
            }
        }
    }

    fn current(&self) -> Arc<LoadedTls> {
        Arc::clone(&mutex::lock(&self.current))
    }

    /// Performs the client's side of the TLS handshake, and verifies that the peer is `target`.
    pub(super) async fn connect(
        &self,
        stream: TcpStream,
        target: NodeName,
    ) -> io::Result<client::TlsStream<TcpStream>> {
        let name = server_name(target)?;
        let current = self.current();
        let verifier = PeerVerifier { standard: Arc::clone(&current.verifier), peer: target };
        let mut client = current.client.clone();
        client.dangerous().set_certificate_verifier(Arc::new(verifier));
        TlsConnector::from(Arc::new(client)).connect(name, stream).await
    }

    /// Performs the server's side of the TLS handshake, and returns the stream and the peer's
    /// certificate.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<(server::TlsStream<TcpStream>, CertificateDer<'static>)> {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.current().server));
        let stream = acceptor.accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates();
        let certificate = chain.and_then(<[_]>::first).cloned();
        let certificate = certificate.ok_or(io::ErrorKind::PermissionDenied)?;
        Ok((stream, certificate))
    }
}

/// Checks that the files hold certificates and a key, without checking whom they name.
///
/// # Errors
/// If a file is unusable, or the key file's permissions are too open.
pub fn check_readable(files: &TlsFiles) -> Result<(), CertificateFileError> {
    read_certificates(&files.certificate)?;
    read_certificates(&files.ca)?;
    read_key(&files.key).map(drop)
}

/// Checks that the files are usable by instance `me`, and valid now. Without `me`, checks only that
/// they are readable and valid now.
///
/// # Errors
/// As for [`Tls::load`], or if a certificate is out of date.
pub fn check_files(files: &TlsFiles, me: Option<NodeName>) -> Result<(), CertificateFileError> {
    match me {
        Some(me) => drop(read(files, me)?),
        None => check_readable(files)?,
    }
    check_dates(files)
}

/// Checks that the certificates of an instance and of its CA are valid now.
///
/// # Errors
/// If a certificate has expired or is not valid yet, or a file cannot be read.
fn check_dates(files: &TlsFiles) -> Result<(), CertificateFileError> {
    check_chain_dates(&files.certificate, &read_certificates(&files.certificate)?)?;
    // The file holds several CAs during a rotation, and a single valid CA is enough.
    let authorities = read_certificates(&files.ca)?;
    let checked = authorities.chunks(1).map(|ca| check_chain_dates(&files.ca, ca));
    checked.reduce(Result::or).unwrap_or(Ok(()))
}

fn read(files: &TlsFiles, me: NodeName) -> Result<LoadedTls, CertificateFileError> {
    let (chain, ca) = (read_certificates(&files.certificate)?, read_certificates(&files.ca)?);
    let is_ours = is_signed_by(&ca, &chain);
    let loaded = assemble(files, me, chain, ca)?;
    if !is_ours {
        let why = format!("it is not signed by the CA in {}", files.ca.display());
        return Err(CertificateFileError::unusable(&files.certificate, why));
    }
    Ok(loaded)
}

fn assemble(
    files: &TlsFiles,
    me: NodeName,
    chain: Vec<CertificateDer<'static>>,
    ca: Vec<CertificateDer<'static>>,
) -> Result<LoadedTls, CertificateFileError> {
    if !chain.first().is_some_and(|first| is_of(first, me)) {
        let (path, name) = (files.certificate.clone(), me.dns_name());
        return Err(CertificateFileError::Foreign { path, name });
    }
    let key = read_key(&files.key)?;
    let mut roots = RootCertStore::empty();
    let authority = ca.iter().filter_map(Dates::of).max_by_key(|dates| dates.until);
    let own = chain.iter().filter_map(Dates::of);
    let dates = Dates::watched(own.chain(authority));
    for root in &ca {
        roots
            .add(root.clone())
            .map_err(|error| CertificateFileError::unusable(&files.ca, error))?;
    }
    let roots = Arc::new(roots);
    let provider = Arc::new(tls_provider());
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(|error| CertificateFileError::unusable(&files.ca, error))?;
    let client_verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(|error| CertificateFileError::unusable(&files.ca, error))?;
    let of_certificate =
        |error: rustls::Error| CertificateFileError::unusable(&files.certificate, error);

    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(of_certificate)?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain.clone(), key.clone_key())
        .map_err(of_certificate)?;
    client.resumption = Resumption::disabled();
    // The recipient sees only whole records. At the default of 16 kB, a thin line would seem to
    // make no progress for seconds.
    client.max_fragment_size = Some(4096);
    let mut server = ServerConfig::builder_with_provider(Arc::new(tls_server_provider()))
        .with_protocol_versions(&[&TLS13])
        .map_err(of_certificate)?
        .with_client_cert_verifier(client_verifier)
        .with_single_cert(chain.clone(), key)
        .map_err(of_certificate)?;
    server.send_tls13_tickets = 0;
    Ok(LoadedTls { ca, chain, dates, client, verifier, server: Arc::new(server) })
}

/// Returns whether a certificate chains to one of these CAs. Expiry is checked separately, so this
/// verifies at the last moment of its validity.
fn is_signed_by(ca: &[CertificateDer<'static>], chain: &[CertificateDer<'static>]) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca.iter().cloned());
    let Some((own, between)) = chain.split_first() else { return false };
    let Ok(parsed) = ParsedCertificate::try_from(own) else { return false };
    let until = Dates::of(own).and_then(|dates| u64::try_from(dates.until).ok());
    let until = UnixTime::since_unix_epoch(Duration::from_secs(until.unwrap_or_default()));
    let algorithms = tls_provider().signature_verification_algorithms.all;
    let found =
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, between, until, algorithms);
    !matches!(
        found,
        Err(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature
        ))
    )
}
