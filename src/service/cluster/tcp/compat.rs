//! Paths of earlier releases whose items have moved or were renamed.

use super::Tls;
pub use super::check_readable as look_into;
pub use crate::{
    cluster::rpc::PeerRefusal as Refusal, net::certificates::CertificateFileError as TlsError,
};

impl Tls {
    /// The former name of [`Self::log_validity`].
    pub fn tell_dates(&self) {
        self.log_validity();
    }
}
