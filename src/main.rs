//! The `EMNetChain` binary: parses the command line, starts logging and runs one instance.

use std::{process::ExitCode, time::Duration};

use emnetchain::{
    cli::{self, Task},
    config::{Config, Sources},
    console::{self, Exit},
    instance::{self, offline},
    logging,
    runtime::serving_threads,
};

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
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = match runtime.worker_threads(serving_threads()).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            console::complain(&format!("cannot start the async runtime: {error}"));
            return Exit::Internal;
        }
    };
    let traces = config.otlp_endpoint.as_ref().map(|to| (to, config.node_id));
    let logs = {
        let _context = runtime.enter();
        logging::start(&config.log_level, config.log_format, traces)
    };
    let logs = match logs {
        Ok(logs) => logs,
        Err(why) => {
            console::complain(&why.to_string());
            return Exit::Usage;
        }
    };
    let instance = instance::run(config, sources, logs.clone());
    let exit = runtime.block_on(async { tokio::spawn(instance).await }).unwrap_or(Exit::Internal);
    logs.finish();
    // After a clean stop, no remaining task may delay the exit. After a failure, drop the tasks
    // first: they hold connections, which the kernel might otherwise be slow to close.
    if exit == Exit::Clean {
        runtime.shutdown_background();
    } else {
        runtime.shutdown_timeout(DROP_TIMEOUT);
    }
    exit
}
