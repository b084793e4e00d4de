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
//! | [`stdout`]: a closed standard output is an error | yes | yes | not noticed |
//! | [`sync`]: the drive's cache is flushed | yes | if the file system can | yes |

#[cfg(feature = "server")]
pub(crate) mod console;
#[cfg(feature = "server")]
pub(crate) mod disk;
#[cfg(feature = "server")]
pub(crate) mod files;
#[cfg(feature = "server")]
mod fragments;
#[cfg(feature = "server")]
pub(crate) mod journal;
#[cfg(feature = "server")]
pub(crate) mod notify;
pub(crate) mod offload;
pub(crate) mod private;
#[cfg(feature = "server")]
pub(crate) mod process;
#[cfg(feature = "server")]
pub(crate) mod remedy;
#[cfg(feature = "server")]
pub(crate) mod secrets;
#[cfg(feature = "server")]
pub(crate) mod signals;
#[cfg(feature = "server")]
pub(crate) mod sockets;
#[cfg(feature = "server")]
pub(crate) mod stdout;
pub(crate) mod suspend;
pub(crate) mod sync;
pub(crate) mod text;
pub(crate) mod tls_provider;
