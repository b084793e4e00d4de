//! Loads TLS certificates and private keys, for raft and for client connections, and warns before
//! certificates expire. rustls only rejects an expired certificate during a handshake, so a
//! [`Reminder`] logs warnings in the days before.

mod dates;
pub(crate) mod pem;

use std::{
    convert::Infallible,
    error::Error,
    fmt,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use tokio_rustls::rustls::pki_types::CertificateDer;

pub use dates::{Dates, Stage, now};
pub use pem::{read_certificates, read_key};

use crate::{
    base::{log, mutex},
    platform::secrets::Exposed,
};

/// How often a running instance checks for expiry.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Why a certificate or key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateFileError {
    /// The private key can be read by others.
    #[error(transparent)]
    Exposed(#[from] Exposed),
    /// The certificate is that of another instance.
    #[error("{}: it is not the certificate of {name}", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The name that it should carry.
        name: String,
    },
    /// A file is unreadable or has invalid contents.
    #[error("{}: {why}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        why: Box<dyn Error + Send + Sync>,
    },
}

impl CertificateFileError {
    /// Creates the error for an unreadable or invalid file.
    pub fn unusable(path: &Path, why: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Unusable { path: path.to_owned(), why: why.into() }
    }
}

/// Checks that every certificate of the chain in the file at `path` is valid now.
pub(crate) fn check_chain_dates(
    path: &Path,
    chain: &[CertificateDer<'_>],
) -> Result<(), CertificateFileError> {
    let now = now();
    let fault = (1..).zip(chain).find_map(|(number, certificate)| {
        let why = Dates::of(certificate)?.fault(now)?;
        Some(if number == 1 { why } else { format!("certificate {number} of the file: {why}") })
    });
    fault.map_or(Ok(()), |why| Err(CertificateFileError::unusable(path, why)))
}

/// Logs the approaching expiry of certificates: when they leave [`Stage::Good`], from then on each
/// day of the last week, and once they have expired.
#[derive(Debug)]
pub struct Reminder {
    /// The certificates, as the log calls them.
    of: &'static str,
    /// The stage that was logged last.
    logged: Mutex<Stage>,
}

/// A log message about the remaining validity of certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notice {
    of: &'static str,
    stage: Stage,
}

impl Reminder {
    /// Creates a reminder of certificates that the log calls this.
    pub fn new(of: &'static str) -> Self {
        Self { of, logged: Mutex::new(Stage::Good) }
    }

    /// Logs the remaining validity at startup. `dates` is `None` if it is unknown.
    pub fn begin(&self, dates: Option<Dates>) {
        let now = now();
        match self.check(dates, now) {
            (Stage::Good, _) => {
                let days = dates.map(|dates| dates.days_left(now));
                let rest = days.map_or_default(|days| format!(" for {days} more days"));
                log::info!(days, "{} are valid{rest}", self.of);
            }
            (stage, _) => Notice { of: self.of, stage }.log(),
        }
    }

    /// Checks for expiry periodically, for ever.
    pub async fn keep(&self, dates: impl Fn() -> Option<Dates>) -> Infallible {
        loop {
            self.due(dates(), now()).inspect(|notice| notice.log());
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the warning that is due at `now`, unless it was already returned.
    pub fn due(&self, dates: Option<Dates>, now: i64) -> Option<Notice> {
        let (stage, is_new) = self.check(dates, now);
        (is_new && stage != Stage::Good).then_some(Notice { of: self.of, stage })
    }

    /// Returns the stage at `now`, and whether it has changed.
    fn check(&self, dates: Option<Dates>, now: i64) -> (Stage, bool) {
        let stage = dates.map_or(Stage::Good, |dates| dates.stage(now));
        let mut logged = mutex::lock(&self.logged);
        (stage, std::mem::replace(&mut *logged, stage) != stage)
    }
}

impl Notice {
    fn log(self) {
        match self.stage {
            Stage::Expired => log::error!("{self}"),
            Stage::Good | Stage::Month | Stage::Days(_) => log::warn!("{self}"),
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { of, stage } = self;
        match stage {
            Stage::Good => return write!(f, "{of} are valid"),
            Stage::Month => write!(f, "{of} expire within 30 days"),
            Stage::Days(0) => write!(f, "{of} expire within a day"),
            Stage::Days(1) => write!(f, "{of} expire in 1 day"),
            Stage::Days(days) => write!(f, "{of} expire in {days} days"),
            Stage::Expired => {
                write!(f, "{of} have expired: open connections continue, but new ones fail")
            }
        }?;
        f.write_str("; replace them and send SIGHUP")
    }
}
