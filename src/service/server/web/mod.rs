//! WebSocket (RFC 6455) on the chain port, for browsers. It is only a carrier: protocol 2 and TURN
//! run inside it unchanged (`proto-docs/protocol/websocket.md`).
//!
//! - [`policy`]: the pages and proxies that are admitted.
//! - [`stream`]: the frames of an upgraded connection.

mod policy;
mod stream;

pub(crate) use self::policy::{WebOptions, WebOrigin};
pub(super) use self::{
    policy::WebRefusal,
    stream::{FrameFault, MaybeWebSocket},
};
