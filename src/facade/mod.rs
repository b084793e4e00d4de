//! The public API: the items of the inner crates that every later release keeps.
//!
//! Each module but `client` is rebuilt here from a list, so a new `pub` item of an inner crate does
//! not become API.

/// Rebuilds modules of the service, from entries of the form `name = path: ITEM...;`. Submodules
/// follow the items in braces.
#[cfg(feature = "server")]
macro_rules! frozen {
    ($($name:ident = $($path:ident)::+: $($item:ident)* $({ $($inner:tt)* })?;)*) => {$(
        /// Internals of the service, which stay public because a release has had them.
        pub mod $name {
            #[allow(unused_imports, unreachable_pub, reason = "some modules have no public item")]
            pub use emnetchain_service::$($path)::+::{$($item),*};
            $(frozen! { $($inner)* })?
        }
    )*};
}

mod compat;
#[cfg(feature = "server")]
mod service;

pub use compat::*;
#[cfg(feature = "client")]
pub use emnetchain_client::client;
#[cfg(feature = "server")]
pub use service::*;

/// Codecs for the client-facing protocols, in both directions.
pub mod wire {
    pub use emnetchain_common::wire::{
        AddressPolicy, Decoder, Dialect, Forbidden, Ignored, Object, UnknownPolicy, Value,
        WireError, allow, emnet,
    };

    /// The legacy join protocol: a client announces its two sockets to the chain server, and
    /// receives those of its neighbours.
    pub mod chain {
        pub use emnetchain_common::wire::chain::{ConnectRequest, reply};
    }

    /// The reflector (the original implementation's EMUDP), which replies to a datagram with
    /// its source `ip:port`.
    pub mod reflector {
        pub use emnetchain_common::wire::reflector::{
            Answer, Reflection, Silence, answer, is_reflection,
        };
    }

    /// The legacy repair protocol (the original implementation's EMDisi): a client whose
    /// neighbour has left requests a new one.
    pub mod repair {
        pub use emnetchain_common::wire::repair::{ReconnectRequest, reply};
    }

    /// STUN Binding over UDP (RFC 8489).
    pub mod stun {
        pub use emnetchain_common::wire::stun::{BindingRequest, Unanswerable, is_stun};
    }

    /// Protocol 2 messages, as specified in `proto-docs/protocol/protocol-2.md`.
    pub mod v2 {
        pub use emnetchain_common::wire::v2::{
            ClientMessage, Code, Connect, ErrorReply, Secret, ServerMessage, is_asked_for,
        };
    }
}
