//! Primitives that every layer uses: identifiers, limits, the clock, text sanitising, the storage
//! encoding and the async runtime.

#[cfg(feature = "client")]
pub mod argument;
pub mod backoff;
pub mod clock;
#[cfg(feature = "server")]
pub mod codec;
#[cfg(feature = "client")]
pub mod departure;
#[cfg(feature = "client")]
pub mod farewell;
#[cfg(feature = "client")]
pub mod host_port;
pub mod ids;
#[cfg(feature = "client")]
pub mod keys;
pub mod limits;
#[cfg(feature = "client")]
pub mod link_tls;
#[cfg(feature = "client")]
pub mod log;
#[cfg(feature = "client")]
pub mod mutex;
#[cfg(feature = "client")]
pub mod network;
#[cfg(feature = "client")]
pub mod plaintext;
#[cfg(feature = "client")]
pub mod room;
#[cfg(feature = "server")]
pub mod runtime;
pub mod sanitise;
mod seated_name;
pub mod seats;
#[cfg(feature = "client")]
pub mod turn;
#[cfg(feature = "client")]
pub mod vicinity;
#[cfg(feature = "client")]
pub mod web_url;
#[cfg(feature = "server")]
pub mod x509;
