//! The `EMNetChain` binary: parses the command line, starts logging and runs one instance.

use std::{io, process::ExitCode, sync::mpsc, thread, time::Duration};

use emnetchain::{
    cli::{self, Task},
    config::{Config, Sources},
    console::{self, Exit},
    instance::{self, offline},
    logging,
    runtime::serving_threads,
};
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long a failed instance may take to drop its resources; one of its threads may be stuck.
const DROP_TIMEOUT: Duration = Duration::from_millis(500);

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
    let runtime = match ServingRuntime::start() {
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

/// A runtime that runs and ends on other threads, so that a stuck task cannot delay the exit.
struct ServingRuntime {
    handle: Handle,
    running: oneshot::Sender<()>,
    ended: mpsc::Receiver<()>,
}

impl ServingRuntime {
    fn start() -> io::Result<Self> {
        // A lone worker of the work-stealing scheduler runs each task as soon as it is woken. The
        // other scheduler runs them in order, so that more messages share a write.
        let threads = serving_threads();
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
