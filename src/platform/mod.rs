//! Everything that is the operating system's, behind one interface for all of them: the rest of
//! the crate is written for no system. The service is at home on Linux; where another system
//! offers less, a function says what it does there instead, and which promise is weaker.
//!
//! | | Linux | macOS | Windows |
//! |---|---|---|---|
//! | [`files`]: names in a directory are synced | yes | yes | if the file system can |
//! | [`notify`]: readiness is reported to | systemd | nothing | nothing |
//! | [`poller`]: the sockets of clients are watched by | an epoll of their own | tokio | tokio |
//! | [`private`]: only the owner reads a file | modes | modes | rights of the directory |
//! | [`sockets`]: bytes not acknowledged | `SIOCOUTQ` | `SO_NWRITE` | not told |
//! | [`sockets`]: a deadline for them | `TCP_USER_TIMEOUT` | the system's | the system's |
//! | [`sockets`]: the address a datagram was sent to | told | told | told from 10 on |
//! | [`sockets`]: datagrams that leave in one call | many | one | one |
//! | [`process`]: the limit of open files | raised | raised | there is none |
//! | [`process`]: metrics named `process_*` | `/proc` | none | none |
//! | [`signals`]: reload without a restart | SIGHUP | SIGHUP | none |
//! | [`stdout`]: a closed standard output is an error | yes | yes | not noticed |

#[cfg(feature = "server")]
pub(crate) mod console;
#[cfg(feature = "server")]
pub(crate) mod disk;
#[cfg(feature = "server")]
pub(crate) mod files;
#[cfg(feature = "server")]
pub(crate) mod notify;
#[cfg(feature = "server")]
pub(crate) mod poller;
pub(crate) mod private;
#[cfg(feature = "server")]
pub(crate) mod process;
#[cfg(feature = "server")]
pub(crate) mod secrets;
#[cfg(feature = "server")]
pub(crate) mod signals;
#[cfg(feature = "server")]
pub(crate) mod sockets;
#[cfg(feature = "server")]
pub(crate) mod stdout;
