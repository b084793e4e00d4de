//! Stop and reload signals: SIGTERM, SIGINT and SIGHUP.
//!
//! On Windows, Ctrl-C, Ctrl-Break, closing the console and system shutdown all request a stop. No
//! event requests a reload.

use std::io;

/// The shell command that kills a process at once, when it is followed by the process id.
pub const KILL_COMMAND: &str = if cfg!(windows) { "taskkill /F /PID" } else { "kill -9" };

/// The request that a signal makes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// Read the configuration again.
    Reload,
    /// Stop.
    Stop,
}

/// The signal handlers of an instance.
pub struct Signals {
    stop: system::Stop,
    reload: system::Reload,
}

impl Signals {
    /// Installs the handlers; from now on none of these signals terminates the process by itself.
    ///
    /// # Errors
    /// If a handler cannot be installed.
    pub fn new() -> io::Result<Self> {
        Ok(Self { stop: system::Stop::new()?, reload: system::Reload::new()? })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            () = self.stop.recv() => Signal::Stop,
            () = self.reload.recv() => Signal::Reload,
        }
    }

    /// Waits until the process is told to stop.
    pub async fn stop(&mut self) {
        while self.next().await != Signal::Stop {}
    }
}

/// Waits for a stop signal. If no handler can be installed it never returns, and signals have their
/// default effect.
pub async fn stopped() {
    match system::Stop::new() {
        Ok(mut stop) => stop.recv().await,
        Err(_) => std::future::pending().await,
    }
}

#[cfg(unix)]
mod system {
    use std::io;

    use tokio::signal::unix::{Signal, SignalKind, signal};

    /// SIGTERM and SIGINT.
    pub(super) struct Stop {
        terminate: Signal,
        interrupt: Signal,
    }

    impl Stop {
        pub(super) fn new() -> io::Result<Self> {
            let (terminate, interrupt) = (SignalKind::terminate(), SignalKind::interrupt());
            Ok(Self { terminate: signal(terminate)?, interrupt: signal(interrupt)? })
        }

        pub(super) async fn recv(&mut self) {
            tokio::select! {
                _ = self.terminate.recv() => {}
                _ = self.interrupt.recv() => {}
            }
        }
    }

    /// SIGHUP.
    pub(super) struct Reload(Signal);

    impl Reload {
        pub(super) fn new() -> io::Result<Self> {
            Ok(Self(signal(SignalKind::hangup())?))
        }

        pub(super) async fn recv(&mut self) {
            self.0.recv().await;
        }
    }
}

#[cfg(windows)]
mod system {
    use std::io;

    use tokio::signal::windows::{
        CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown,
    };

    /// The console events that end a process.
    pub(super) struct Stop {
        interrupt: CtrlC,
        quit: CtrlBreak,
        close: CtrlClose,
        shutdown: CtrlShutdown,
    }

    impl Stop {
        pub(super) fn new() -> io::Result<Self> {
            Ok(Self {
                interrupt: ctrl_c()?,
                quit: ctrl_break()?,
                close: ctrl_close()?,
                shutdown: ctrl_shutdown()?,
            })
        }

        pub(super) async fn recv(&mut self) {
            tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.quit.recv() => {}
                _ = self.close.recv() => {}
                _ = self.shutdown.recv() => {}
            }
        }
    }

    /// No event asks for this.
    pub(super) struct Reload;

    impl Reload {
        #[expect(clippy::unnecessary_wraps, reason = "other systems may refuse it")]
        pub(super) fn new() -> io::Result<Self> {
            Ok(Self)
        }

        #[expect(clippy::unused_self, reason = "other systems have a signal here")]
        pub(super) async fn recv(&mut self) {
            std::future::pending().await
        }
    }
}
