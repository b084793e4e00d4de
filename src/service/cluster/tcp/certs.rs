//! Generates a private CA and a certificate for each instance of a new cluster.
//!
//! The certificates expire in a distant century, so that a cluster never stops because of a date.
//! Operators who want expiry use their own CA; only the name in a certificate matters.
//!
//! The CA key is needed only to issue more certificates, and should not stay on an instance.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use tokio_rustls::rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime},
    server::WebPkiClientVerifier,
};

use super::NodeName;
use crate::{
    base::ids::InstanceId,
    net::certificates::pem,
    platform::tls_provider::tls_provider,
    platform::{
        self,
        text::{read_pem, read_pem_certificates},
    },
    storage::ClusterId,
};

/// A moment within the validity of every certificate that is made here (in the year 2025).
const A_VALID_MOMENT: Duration = Duration::from_secs(1_750_000_000);

/// Why certificates could not be made.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// Generating a key or a certificate failed.
    #[error("a certificate cannot be made: {0}")]
    Build(#[from] rcgen::Error),
    /// A file that would be written is there already.
    #[error("{}: it exists already; nothing was written", .0.display())]
    Exists(PathBuf),
    /// The CA in the directory was not generated for this cluster.
    #[error("{}: it is not a CA that was made here for this cluster", .0.display())]
    ForeignCa(PathBuf),
    /// A file could not be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

/// Creates `node-<id>.pem` and `node-<id>.key` in `dir` for each instance. Also creates a CA, as
/// `ca.pem` and `ca.key`, unless these files exist. The host names go into the certificates for
/// other tools; instances ignore them. Nothing is ever overwritten. Returns the files that were
/// written.
///
/// # Errors
/// If a file for an instance exists, only one of the CA's two files exists, the CA is unusable or
/// another cluster's, a certificate cannot be generated, or the disk fails.
pub fn make_certs(
    dir: &Path,
    cluster: ClusterId,
    nodes: &[(InstanceId, Vec<String>)],
) -> Result<Vec<PathBuf>, CertsError> {
    let named = |name: String| dir.join(name);
    let (ca_pem, ca_key) = (named("ca.pem".to_owned()), named("ca.key".to_owned()));
    let mut files = Vec::new();
    let authority = if ca_pem.exists() && ca_key.exists() {
        let text = read(&ca_key)?;
        // Parse the key here first for a better error: unlike rcgen, this parser reports a
        // passphrase or an unsupported curve.
        pem::parse_key(&text)
            .map_err(|why| CertsError::Io { path: ca_key, source: io::Error::other(why) })?;
        let key = KeyPair::from_pem(&text)?;
        Issuer::new(ca_params(cluster), key)
    } else {
        let key = new_key()?;
        let params = ca_params(cluster);
        files.push((ca_pem.clone(), params.self_signed(&key)?.pem()));
        files.push((ca_key, key.serialize_pem()));
        Issuer::new(params, key)
    };
    for (node, hosts) in nodes {
        let key = new_key()?;
        let params = node_params(NodeName { cluster, node: *node }, hosts)?;
        let certificate = params.signed_by(&key, &authority)?;
        if files.is_empty() && !is_signed_by(certificate.der(), &ca_pem)? {
            return Err(CertsError::ForeignCa(ca_pem));
        }
        files.push((named(format!("node-{}.pem", node.0)), certificate.pem()));
        files.push((named(format!("node-{}.key", node.0)), key.serialize_pem()));
    }
    write_all(dir, &files)?;
    Ok(files.into_iter().map(|(path, _)| path).collect())
}

/// Returns the parameters of a cluster's CA. They depend only on the cluster id, so the CA's key is
/// enough to issue more certificates later.
fn ca_params(cluster: ClusterId) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("{cluster}.emnetchain"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Returns the parameters of an instance's certificate, which serves for both client and server
/// authentication.
fn node_params(name: NodeName, hosts: &[String]) -> Result<CertificateParams, rcgen::Error> {
    let mut names = vec![name.dns_name()];
    names.extend(hosts.iter().cloned());
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = common_name(&format!("node-{}", name.node.0));
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

fn is_signed_by(certificate: &CertificateDer<'_>, ca: &Path) -> Result<bool, CertsError> {
    let failed = |source| CertsError::Io { path: ca.to_path_buf(), source };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_pem_certificates(ca).map_err(failed)?);
    let provider = Arc::new(tls_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
    let then = UnixTime::since_unix_epoch(A_VALID_MOMENT);
    Ok(verifier.is_ok_and(|verifier| verifier.verify_client_cert(certificate, &[], then).is_ok()))
}

fn read(path: &Path) -> Result<String, CertsError> {
    let text = File::open(path).and_then(read_pem);
    text.map_err(|source| CertsError::Io { path: path.to_path_buf(), source })
}

/// Generates a P-256 key. The default of rcgen is P-384, which makes each handshake much slower.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Writes new files, if none of them is there. Only keys are private: the service's user must be
/// able to read a certificate that root has copied.
fn write_all(dir: &Path, files: &[(PathBuf, String)]) -> Result<(), CertsError> {
    if let Some((path, _)) = files.iter().find(|(path, _)| path.exists()) {
        return Err(CertsError::Exists(path.clone()));
    }
    let failed = |path: &Path, source| CertsError::Io { path: path.to_path_buf(), source };
    platform::files::create_private_dir(dir).map_err(|source| failed(dir, source))?;
    for (path, text) in files {
        let mut options = OpenOptions::new();
        if path.extension().is_none_or(|extension| extension != "pem") {
            platform::private::for_owner_only(&mut options);
        }
        options
            .write(true)
            .create_new(true)
            .open(path)
            .and_then(|mut file| {
                file.write_all(text.as_bytes()).and_then(|()| platform::sync::sync_all(&file))
            })
            .map_err(|source| failed(path, source))?;
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod forge {
    //! Creates invalid certificates for tests.

    use super::*;

    /// Writes a certificate and a key for any `name`, signed by the CA of `cluster` in `dir`. With
    /// `expired`, the certificate expired in 2001.
    pub(in super::super) fn make(
        dir: &Path,
        cluster: ClusterId,
        name: NodeName,
        expired: bool,
    ) -> (PathBuf, PathBuf) {
        let key = KeyPair::from_pem(&read(&dir.join("ca.key")).unwrap()).unwrap();
        let authority = Issuer::new(ca_params(cluster), key);
        let mut params = node_params(name, &[]).unwrap();
        if expired {
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        }
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &authority).unwrap();
        let stem = format!("forged-{}-{expired}", name.dns_name());
        let files = (dir.join(format!("{stem}.pem")), dir.join(format!("{stem}.key")));
        let texts = [certificate.pem(), key.serialize_pem()];
        let [pem, key] = texts;
        write_all(dir, &[(files.0.clone(), pem), (files.1.clone(), key)]).unwrap();
        files
    }
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, fs};

    use super::*;

    #[test]
    fn make_certs_reuses_the_ca_and_overwrites_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("certs");
        let cluster = ClusterId(7);
        let hosts = vec!["one.example".to_owned(), "10.0.0.1".to_owned()];
        let first = make_certs(&path, cluster, &[(InstanceId(1), hosts)]).unwrap();
        assert_eq!(first.len(), 4);
        let ordinary = dir.path().join("ordinary");
        fs::write(&ordinary, "").unwrap();
        for file in &first {
            let is_key = read(file).unwrap().contains("PRIVATE KEY");
            let expected = if is_key { 0o600 } else { platform::files::mode(&ordinary) };
            assert_eq!(platform::files::mode(file), expected, "{}", file.display());
            if is_key {
                let key = KeyPair::from_pem(&read(file).unwrap()).unwrap();
                assert_eq!(key.algorithm(), &PKCS_ECDSA_P256_SHA256);
            }
        }
        let before: Vec<String> = first.iter().map(|file| read(file).unwrap()).collect();

        let again = make_certs(&path, cluster, &[(InstanceId(1), Vec::new())]);
        assert_matches!(again, Err(CertsError::Exists(_)));
        let other = make_certs(&path, ClusterId(8), &[(InstanceId(2), Vec::new())]);
        assert_matches!(other, Err(CertsError::ForeignCa(_)));
        let more = make_certs(&path, cluster, &[(InstanceId(2), Vec::new())]).unwrap();
        assert_eq!(more.len(), 2, "the CA is the same");
        let after: Vec<String> = first.iter().map(|file| read(file).unwrap()).collect();
        assert_eq!(before, after);

        // If only one of the CA's two files exists, it is not replaced: the operator may keep the
        // other file elsewhere.
        for half in ["ca.pem", "ca.key"] {
            let dir = tempfile::tempdir().unwrap();
            fs::copy(path.join(half), dir.path().join(half)).unwrap();
            let made = make_certs(dir.path(), cluster, &[(InstanceId(3), Vec::new())]);
            assert_matches!(&made, Err(CertsError::Exists(at)) if at.ends_with(half));
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was written");
        }
    }
}
