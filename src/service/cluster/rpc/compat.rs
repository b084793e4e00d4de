//! Paths and names of earlier releases.

pub use super::BootstrapAnswer as FoundingAnswer;
pub use super::{
    PendingAnswer as Waiting, RpcFrame as Frame, RpcFrameError as FrameError,
    RpcFrameReader as FrameReader, RpcRequest as Request,
};
pub use crate::cluster::service::{ServeError, Service, ServiceOptions};
