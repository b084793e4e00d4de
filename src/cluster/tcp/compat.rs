//! Paths of version 0.2.0 whose items have moved or were renamed.

pub use crate::{
    cluster::rpc::PeerRefusal as Refusal, net::certificates::CertificateFileError as TlsError,
};
