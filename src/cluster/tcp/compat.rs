//! Paths of version 0.2.0 whose items have moved or were renamed.

pub use crate::{certificates::CertificateFault as TlsError, cluster::rpc::PeerRefusal as Refusal};
