//! All code that is specific to an operating system, behind one portable interface. Linux is the
//! primary platform. Where another system offers less, the function documents its fallback and the
//! weaker guarantee.
//!
//! | | Linux | macOS | Windows |
//! |---|---|---|---|
//! | [`files`]: names in a directory are synced | yes | yes | if the file system can |
//! | [`journal`]: log lines have a priority | under systemd | no | no |
//! | [`notify`]: readiness is reported to | systemd | nothing | nothing |
//! | [`offload`]: received datagrams are coalesced | yes | no | no |
//! | [`private`]: only the owner reads a file | modes | modes | rights of the directory |
//! | [`sockets`]: bytes not acknowledged | `SIOCOUTQ` | `SO_NWRITE` | unknown |
//! | [`sockets`]: a timeout for them | `TCP_USER_TIMEOUT` | the system's | the system's |
//! | [`sockets`]: the address a datagram was sent to | known | known | known from 10 on |
//! | [`sockets`]: datagrams sent per system call | many | one | one |
//! | [`process`]: the limit of open files | raised | raised | there is none |
//! | [`process`]: metrics named `process_*` | `/proc` | none | none |
//! | [`signals`]: reload without a restart | SIGHUP | SIGHUP | none |
//! | [`stdio`]: a closed standard input or output is an error | yes | yes | not noticed |
//! | [`sync`]: the drive's cache is flushed | yes | if the file system can | yes |
//! | [`sync_batch`]: many files share one sync | on most local file systems | no | no |

#[cfg(feature = "server")]
pub mod console;
#[cfg(feature = "server")]
pub mod disk;
#[cfg(feature = "server")]
pub mod files;
#[cfg(feature = "server")]
mod fragments;
#[cfg(feature = "server")]
pub mod journal;
#[cfg(feature = "server")]
pub mod notify;
pub mod offload;
pub mod private;
#[cfg(feature = "server")]
pub mod process;
#[cfg(feature = "server")]
pub mod remedy;
#[cfg(feature = "server")]
pub mod secrets;
#[cfg(feature = "server")]
pub mod signals;
#[cfg(feature = "server")]
pub mod sockets;
#[cfg(feature = "server")]
pub mod stdio;
pub mod suspend;
pub mod sync;
#[cfg(feature = "server")]
pub mod sync_batch;
pub mod text;
pub mod tls_provider;
pub mod trust;
