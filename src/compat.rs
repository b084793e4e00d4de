//! Paths and names of earlier releases. Code in `src` uses the current ones.

pub use crate::base::{clock, sanitise as plain};
#[cfg(feature = "server")]
pub use crate::{
    base::{codec, runtime},
    net::listen as sockets,
    registry::queue,
    storage::raft_types as raft,
    telemetry::metrics,
};

/// The items of `base::ids`, and the former names of some.
pub mod ids {
    pub use crate::base::ids::{QuotaKey as Holder, *};
}

/// The items of `base::limits`, and the former names of some.
pub mod limits {
    pub use crate::base::limits::{
        SESSION_MESSAGE_BURST as TALK_BURST, SESSION_MESSAGE_INTERVAL as TALK_INTERVAL,
        SESSION_PINGS_MISSED as TALK_PINGS_MISSED, SESSION_READY_TIMEOUT as TALK_READY_WAIT, *,
    };
}

/// The items of `platform::console`, and the former names of some.
#[cfg(feature = "server")]
pub mod console {
    pub use crate::platform::console::{OutputError as Unsaid, *};
}

/// The items of `platform::secrets`, and the former names of some.
#[cfg(feature = "server")]
pub mod secrets {
    pub use crate::platform::secrets::{TokenError as TokenFault, *};
}

/// The items of `net::certificates`, and the former names of some.
#[cfg(feature = "server")]
pub mod certificates {
    pub use crate::net::certificates::{CertificateFileError as CertificateFault, *};
}

/// The items of `telemetry::logging`, and the former names of some.
#[cfg(feature = "server")]
pub mod logging {
    pub use crate::telemetry::logging::{LoggingError as LogsFault, *};
}
