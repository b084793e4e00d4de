//! Paths of version 0.2.0 whose items have moved or were renamed.

pub use super::{
    PendingAnswer as Waiting, RpcFrame as Frame, RpcFrameError as FrameError,
    RpcFrameReader as FrameReader, RpcRequest as Request,
};
pub use crate::cluster::service::{ServeError, Service, ServiceOptions};
