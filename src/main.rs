//! The `EMNetChain` binary: parses the command line, starts logging and runs one instance.

use std::{env, io, process::ExitCode, sync::mpsc, thread, time::Duration};

use emnetchain::cli::{self, Task};
use emnetchain_common::{
    base::runtime::serving_threads,
    platform::console::{self, Exit},
};
use emnetchain_service::{
    config::{Config, Sources},
    instance::{self, offline},
    telemetry::logging,
};
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long a failed instance may take to drop its resources; one of its threads may be stuck.
const DROP_TIMEOUT: Duration = Duration::from_millis(500);

/// The environment variable by which programs on tokio are given their number of threads.
const WORKER_THREADS: &str = "TOKIO_WORKER_THREADS";
const WORKER_THREADS_MAX: usize = 1024;

fn main() -> ExitCode {
    let exit = match cli::start() {
        Task::Nothing(exit) => exit,
        Task::Backup { data_dir, file } => offline::backup(data_dir, file),
        Task::Check { data_dir } => offline::check(data_dir),
        Task::Restore { file, data_dir, node } => offline::restore(&file, &data_dir, node),
        Task::Serve { config, sources } => serve(*config, sources),
    };
    exit.into()
}

/// Runs an instance until it exits. A panic becomes an internal error.
fn serve(config: Config, sources: Sources) -> Exit {
    let Some(threads) = worker_threads() else {
        console::complain(&format!(
            "{WORKER_THREADS} must be a whole number from 1 to {WORKER_THREADS_MAX}; unset it to \
             use half of the processors"
        ));
        return Exit::Usage;
    };
    let runtime = match ServingRuntime::start(threads) {
        Ok(runtime) => runtime,
        Err(error) => {
            console::complain(&format!("cannot start the async runtime: {error}"));
            return Exit::Internal;
        }
    };
    let traces = config.otlp_endpoint.as_ref().map(|to| (to, config.node_id));
    let logs = {
        let _context = runtime.handle.enter();
        logging::start(&config.log_level, config.log_format, traces)
    };
    let logs = match logs {
        Ok(logs) => logs,
        Err(why) => {
            console::complain(&why.to_string());
            return Exit::Usage;
        }
    };
    let instance = runtime.handle.spawn(instance::run(config, sources, logs.clone()));
    let exit = runtime.handle.block_on(instance).unwrap_or(Exit::Internal);
    logs.finish();
    // After a clean stop, no remaining task may delay the exit. After a failure, drop the tasks
    // first: they hold connections, which the kernel might otherwise be slow to close.
    runtime.stop(if exit == Exit::Clean { Duration::ZERO } else { DROP_TIMEOUT });
    exit
}

/// Returns the number of threads that serve, or `None` if the environment names an invalid number.
fn worker_threads() -> Option<usize> {
    let Some(text) = env::var_os(WORKER_THREADS).filter(|text| !text.is_empty()) else {
        return Some(serving_threads());
    };
    text.to_str()?.trim().parse().ok().filter(|count| (1..=WORKER_THREADS_MAX).contains(count))
}

/// A runtime that runs and ends on other threads, so that a stuck task cannot delay the exit.
struct ServingRuntime {
    handle: Handle,
    running: oneshot::Sender<()>,
    ended: mpsc::Receiver<()>,
}

impl ServingRuntime {
    fn start(threads: usize) -> io::Result<Self> {
        // A lone worker of the work-stealing scheduler runs each task as soon as it is woken. The
        // other scheduler runs them in order, so that more messages share a write.
        let mut builder =
            if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
        let runtime = builder.worker_threads(threads).enable_all().build()?;
        let ((running, stopped), (ending, ended)) = (oneshot::channel(), mpsc::channel());
        let handle = runtime.handle().clone();
        thread::Builder::new().name("serving".to_owned()).spawn(move || {
            let _ = runtime.block_on(stopped);
            drop((runtime, ending));
        })?;
        Ok(Self { handle, running, ended })
    }

    /// Drops all tasks, and waits at most this long for that.
    fn stop(self, timeout: Duration) {
        drop(self.running);
        let _ = self.ended.recv_timeout(timeout);
    }
}
