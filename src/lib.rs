//! EMNetChain links programs across the internet into peer-to-peer chains.
//!
//! Every node has two UDP sockets, a *head* and a *tail*. The service introduces each node to its
//! two neighbours, and links them across the gap when a node disappears. Nodes then exchange
//! messages directly.
//!
//! **To write an application, start with [`Node::builder`](client::Node::builder).** This program
//! joins the room `blue`, greets its members, and prints what they send:
//!
//! ```no_run
//! use emnetchain::client::{Node, NodeEvent};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let mut node = Node::builder("emnet://chain.example/blue").name("ada").join().await?;
//!     node.linked().await?;
//!     node.broadcast("hello, all").await?;
//!     while let Some(event) = node.next().await {
//!         if let NodeEvent::Message { bytes, .. } = event {
//!             println!("{:?}", String::from_utf8_lossy(&bytes));
//!         }
//!     }
//!     Ok(())
//! }
//! ```
//!
//! [`client`] has the rest. With `default-features = false, features = ["client"]`, none of the
//! server is built. The feature `webrtc` adds direct links to web pages, which are otherwise
//! relayed. The default features include it.
//!
//! **To run an instance of the service inside a program,** read a [`config::Config`] from
//! [`config::Sources`], and pass both to [`instance::run`]. Most operators run the binary instead.

#![cfg_attr(
    not(feature = "server"),
    allow(rustdoc::broken_intra_doc_links, reason = "some links lead to the service")
)]

#[cfg(all(feature = "test-rules", not(debug_assertions)))]
compile_error!("the feature `test-rules` is a made-up version of the rules, for tests only");

// Public only for the binary.
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod cli;

#[cfg(feature = "client")]
pub use emnetchain_client::client;
#[cfg(test)]
use emnetchain_fuzz as fuzz;

/// The configuration of an instance.
#[cfg(feature = "server")]
pub mod config {
    pub use emnetchain_service::config::{Config, ConfigError, ConfigErrors, Sources};
}

/// Runs an instance of the service inside a program.
#[cfg(feature = "server")]
pub mod instance {
    pub use emnetchain_common::platform::console::Exit;
    pub use emnetchain_service::instance::run;
}

/// Starts the log that [`instance::run`] needs.
#[cfg(feature = "server")]
pub mod logging {
    pub use emnetchain_service::telemetry::logging::{
        LogFormat, LogHandle, LogLevel, LoggingError, OtlpEndpoint, start,
    };
}

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: fuzz::memory::CountingAllocator = fuzz::memory::CountingAllocator;
