//! Reports readiness and status to systemd by sd_notify(3): one text datagram per message.

use std::{env, ffi::OsString, io, process, time::Duration};

/// The service manager that started this process.
pub struct ServiceManager {
    socket: OsString,
}

impl ServiceManager {
    /// Returns the manager, if one asks for notifications.
    pub fn from_environment() -> Option<Self> {
        env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()).map(|socket| Self { socket })
    }

    /// Returns the manager and the timeout of its watchdog, if it watches this process.
    pub fn with_watchdog() -> Option<(Self, Duration)> {
        if env::var("WATCHDOG_PID").is_ok_and(|pid| pid.parse() != Ok(process::id())) {
            return None;
        }
        let micros = env::var("WATCHDOG_USEC").ok()?.parse().ok().filter(|micros| *micros > 0)?;
        Some((Self::from_environment()?, Duration::from_micros(micros)))
    }

    /// Sends a message without blocking.
    ///
    /// # Errors
    /// If the socket is missing or its queue is full.
    #[cfg(target_os = "linux")]
    pub fn send(&self, message: &str) -> io::Result<()> {
        use std::os::{
            linux::net::SocketAddrExt as _,
            unix::net::{SocketAddr, UnixDatagram},
        };

        let address = match self.socket.as_encoded_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(&self.socket)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to_addr(message.as_bytes(), &address).map(drop)
    }

    /// Fails: only Linux has systemd.
    #[cfg(not(target_os = "linux"))]
    pub fn send(&self, _message: &str) -> io::Result<()> {
        let why = format!("{} needs Linux", self.socket.display());
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    }
}
