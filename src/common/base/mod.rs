//! Primitives that every layer uses: identifiers, limits, the clock, text sanitising, the storage
//! encoding and the async runtime.

pub mod clock;
#[cfg(feature = "server")]
pub mod codec;
#[cfg(feature = "client")]
pub(crate) mod departure;
#[cfg(feature = "client")]
pub(crate) mod host_port;
pub(crate) mod ids;
#[cfg(feature = "client")]
pub(crate) mod keys;
pub(crate) mod limits;
#[cfg(feature = "client")]
pub(crate) mod link_tls;
#[cfg(feature = "client")]
pub(crate) mod log;
#[cfg(feature = "client")]
pub(crate) mod mutex;
#[cfg(feature = "client")]
pub(crate) mod network;
#[cfg(feature = "client")]
pub(crate) mod room;
#[cfg(feature = "server")]
pub mod runtime;
pub mod sanitise;
#[cfg(feature = "client")]
pub(crate) mod turn;
#[cfg(feature = "client")]
pub(crate) mod web_url;
#[cfg(feature = "server")]
pub(crate) mod x509;
