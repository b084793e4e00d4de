//! Certificates and private keys in files (PEM), for connections between instances and for those of
//! clients. rustls refuses an expired certificate in the middle of a handshake; a [`Reminder`]
//! tells the operator days before.

mod dates;
pub(crate) mod pem;

use std::{
    convert::Infallible,
    error::Error,
    fmt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::Duration,
};

pub use dates::{Dates, Stage, now};
pub use pem::{read_certificates, read_key};

use crate::platform::secrets::Exposed;

/// Interval between looks at the dates while an instance runs: they can be told by the hour.
const DATES_EVERY: Duration = Duration::from_secs(60);

/// Why a file is of no use.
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
    /// A file does not hold what it should.
    #[error("{}: {why}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The fault.
        #[source]
        why: Box<dyn Error + Send + Sync>,
    },
}

impl CertificateFileError {
    /// Says why a file does not hold what it should.
    pub fn unusable(path: &Path, why: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Unusable { path: path.to_owned(), why: why.into() }
    }
}

/// Tells the operator in the log when certificates come to their end: 30 days before, each day of
/// the last week, and when they have expired.
#[derive(Debug)]
pub struct Reminder {
    /// The certificates, as the log calls them.
    of: &'static str,
    /// The last news.
    told: Mutex<Stage>,
}

/// The news of the time that certificates have left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notice {
    of: &'static str,
    stage: Stage,
}

impl Reminder {
    /// Creates a reminder of certificates that the log calls this.
    pub fn new(of: &'static str) -> Self {
        Self { of, told: Mutex::new(Stage::Good) }
    }

    /// Says until when the certificates are good; `None` if they do not tell.
    pub fn begin(&self, dates: Option<Dates>) {
        let now = now();
        match self.look(dates, now) {
            (Stage::Good, _) => {
                let days = dates.map(|dates| dates.days_left(now));
                tracing::info!(days, "{} are good", self.of);
            }
            (stage, _) => Notice { of: self.of, stage }.log(),
        }
    }

    /// Looks at the dates as long as the instance runs.
    pub async fn keep(&self, dates: impl Fn() -> Option<Dates>) -> Infallible {
        loop {
            self.due(dates(), now()).inspect(|notice| notice.log());
            tokio::time::sleep(DATES_EVERY).await;
        }
    }

    /// Returns the news of a moment, if there is any that was not told yet.
    pub fn due(&self, dates: Option<Dates>, now: i64) -> Option<Notice> {
        let (stage, is_new) = self.look(dates, now);
        (is_new && stage != Stage::Good).then_some(Notice { of: self.of, stage })
    }

    /// Returns what there is to tell at a moment, and whether that is news.
    fn look(&self, dates: Option<Dates>, now: i64) -> (Stage, bool) {
        let stage = dates.map_or(Stage::Good, |dates| dates.stage(now));
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        (stage, std::mem::replace(&mut *told, stage) != stage)
    }
}

impl Notice {
    fn log(self) {
        match self.stage {
            Stage::Expired => tracing::error!("{self}"),
            Stage::Good | Stage::Month | Stage::Days(_) => tracing::warn!("{self}"),
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { of, stage } = self;
        match stage {
            Stage::Good => return write!(f, "{of} are good"),
            Stage::Month => write!(f, "{of} expire within 30 days"),
            Stage::Days(0) => write!(f, "{of} expire within a day"),
            Stage::Days(1) => write!(f, "{of} expire in 1 day"),
            Stage::Days(days) => write!(f, "{of} expire in {days} days"),
            Stage::Expired => {
                write!(f, "{of} have expired: open connections go on, and no new one can be opened")
            }
        }?;
        f.write_str("; put new ones in place and send SIGHUP")
    }
}
