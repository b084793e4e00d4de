//! One instance of the development cluster as a child process: starting it, noticing its exit and
//! deciding when to restart it.

use std::{
    env,
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    process::{self, Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use axum::{body::Bytes, http::Method};
use emnetchain_common::{base::clock, platform::stdio::StandardInput};
use emnetchain_service::{
    config::{DevConfig, DevPlan, Sources, key},
    ops::api::Status,
};
use tokio::time::timeout;

use super::directory::data_dir;
use crate::cli::{endpoint::AdminEndpoint, failure::Failure};

/// Long enough for the other instances to elect a leader, so that the user sees the failover.
const RESTART_DELAY: Duration = Duration::from_secs(3);

const RESTART_DELAY_MAX: Duration = Duration::from_secs(60);

/// Bounds how long a frozen instance delays the supervision of the other instances.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Exits this process when its standard input closes. The instances of `dev` call this.
///
/// Their input is a pipe that only `dev` holds open. Every operating system closes it when `dev`
/// ends, even by `kill -9`, so no instance is left behind. The abrupt exit loses nothing, because
/// an instance acknowledges only what is on disk.
pub(in crate::cli) fn exit_when_stdin_closes() -> Result<(), Failure> {
    let watch = || {
        drop(io::copy(&mut StandardInput, &mut io::sink()));
        process::exit(0);
    };
    let thread = thread::Builder::new().name("stdin".to_owned()).spawn(watch);
    thread.map(drop).map_err(|error| Failure::internal(format!("cannot start a thread: {error}")))
}

/// An instance that is running or waiting for its restart. Dropping it kills the process.
pub(super) struct InstanceProcess {
    pub(super) config: DevConfig,
    pub(super) log: PathBuf,
    /// Whether the current process has been ready at any time.
    pub(super) has_been_ready: bool,
    program: PathBuf,
    flags: [String; 7],
    data_dir: PathBuf,
    access_keys: Option<PathBuf>,
    endpoint: AdminEndpoint,
    child: Option<Child>,
    restart_at: Option<Instant>,
    /// How many times in a row it has exited with an error, or before it was ready.
    failures: u32,
}

impl InstanceProcess {
    /// Prepares an instance, and empties its log from the previous run.
    pub(super) fn new(
        plan: &DevPlan,
        config: DevConfig,
        directory: &Path,
        access_keys: Option<PathBuf>,
    ) -> Result<Self, Failure> {
        // Looked up once: on Linux the lookup gives a wrong path after the program is rebuilt.
        let program = env::current_exe()
            .map_err(|error| Failure::internal(format!("cannot find this program: {error}")))?;
        let data_dir = data_dir(directory, config.id.0);
        let log = data_dir.with_extension("log");
        File::create(&log)
            .map_err(|error| Failure::disk(format!("cannot write {}: {error}", log.display())))?;
        let mut sources = Sources::default();
        sources.give_flag(key("http_addr"), config.http.to_string().into());
        Ok(Self {
            config,
            log,
            has_been_ready: false,
            program,
            flags: plan.flags(&config),
            data_dir,
            access_keys,
            endpoint: AdminEndpoint::single(&sources)?,
            child: None,
            restart_at: None,
            failures: 0,
        })
    }

    /// Starts the process, and returns its id.
    pub(super) fn start(&mut self) -> io::Result<u32> {
        self.has_been_ready = false;
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = Command::new(&self.program);
        command.args(["serve", "--exit-when-stdin-closes"]).args(&self.flags);
        command.arg("--data-dir").arg(&self.data_dir);
        if let Some(file) = &self.access_keys {
            command.arg("--access-keys-file").arg(file).arg("--access-tokens=optional");
        }
        // These variables are meant for a normal instance. On Windows their case does not matter.
        for (name, _) in env::vars_os() {
            if name.to_string_lossy().to_ascii_uppercase().starts_with("EMNETCHAIN_") {
                command.env_remove(name);
            }
        }
        command.env_remove("NOTIFY_SOCKET");
        let child = command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn()?;
        self.restart_at = None;
        Ok(self.child.insert(child).id())
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the exit status if the process has exited since the previous call.
    pub(super) fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status)
    }

    /// Schedules the next start, and returns the delay until then.
    pub(super) fn schedule_restart(&mut self, is_error: bool) -> Duration {
        let has_failed = is_error || !self.has_been_ready;
        self.failures = if has_failed { self.failures.saturating_add(1) } else { 0 };
        let delay = restart_delay(self.failures);
        self.restart_at = Some(clock::now() + delay);
        delay
    }

    pub(super) fn is_restart_due(&self) -> bool {
        self.restart_at.is_some_and(|time| clock::now() >= time)
    }

    /// Returns the instance's `/status`, if it is running and responds.
    pub(super) async fn status(&self) -> Option<Status> {
        self.child.as_ref()?;
        let request = self.endpoint.call(Method::GET, "/status", Bytes::new());
        timeout(STATUS_TIMEOUT, request).await.ok()?.ok()?.read().ok()
    }

    /// Returns the line of the log that best explains an exit with an error.
    pub(super) fn last_error(&self) -> String {
        let log = read_end(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        // Only the last few lines are searched, because earlier processes wrote to this log too.
        let error = log.lines().rev().take(10).find(|line| line.contains(" ERROR "));
        error.or_else(|| log.lines().next_back()).unwrap_or_default().to_owned()
    }
}

/// Reads the end of a log, which may have grown for months.
fn read_end(log: &Path) -> io::Result<Vec<u8>> {
    const END_BYTES: u64 = 64 * 1024;
    let (mut file, mut bytes) = (File::open(log)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(END_BYTES)))?;
    file.take(END_BYTES).read_to_end(&mut bytes).map(|_| bytes)
}

impl Drop for InstanceProcess {
    // A graceful shutdown would only wait to hand clients over to instances that are stopping too.
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            drop(child.kill());
            drop(child.wait());
        }
    }
}

/// Doubles the delay for each consecutive failure after the first.
fn restart_delay(failures: u32) -> Duration {
    let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
    RESTART_DELAY.saturating_mul(factor).min(RESTART_DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restart_delay_doubles_up_to_a_minute() {
        let delays = [0, 1, 2, 3, 5, 6, u32::MAX].map(|count| restart_delay(count).as_secs());
        assert_eq!(delays, [3, 3, 6, 12, 48, 60, 60]);
    }
}
