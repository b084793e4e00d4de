//! Sets up logging to stderr, as text or JSON lines, with a filter that can change at run time.
//! Writes to stdout pass through here too, so that neither stream can block the service. With the
//! feature `otlp`, request spans can also be exported.

#[cfg(feature = "otlp")]
mod otlp;
mod priority;
mod queue;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self, IsTerminal},
    panic,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tracing_subscriber::{
    EnvFilter, Layer, Registry, fmt, layer::SubscriberExt, reload, util::SubscriberInitExt,
};

use self::{priority::LogOutput, queue::LineQueue};
use crate::{
    base::{ids::InstanceId, log},
    platform::stdio::Blocking,
};

/// Longest time for the last lines at the end of the process.
const LAST_LINES_MAX: Duration = Duration::from_millis(500);

/// Lines that standard error did not take.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Lines that standard output did not take.
static UNSAID: AtomicU64 = AtomicU64::new(0);

/// Returns the number of log lines dropped since the process began because standard error did not
/// take them.
pub fn lines_dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// The format of logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line.
    Json,
    /// A line for people.
    Text,
}

/// The filter of logs: a level, or levels of parts as in `info,emnetchain::cluster=debug`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevel {
    directives: String,
}

impl LogLevel {
    /// The names, from silence to everything.
    pub const NAMES: [&'static str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

    /// Reads a level; returns `None` if the text is none. A single word is the level of the
    /// service itself. Its libraries then speak up only to warn, for their daily business is not
    /// the operator's; and raft only for errors, as it warns ten times a second of an instance
    /// that is gone.
    pub fn parse(text: &str) -> Option<Self> {
        let is_good = |directive: &str| {
            let (_, level) = directive.split_once('=').unwrap_or(("", directive));
            Self::NAMES.iter().any(|name| name.eq_ignore_ascii_case(level))
        };
        let directives = match text.to_ascii_lowercase().as_str() {
            level @ ("off" | "error" | "warn") => level.to_owned(),
            level if Self::NAMES.contains(&level) => {
                format!("warn,openraft=error,emnetchain={level}")
            }
            _ => text.to_owned(),
        };
        // The parser panics at white space of more than one byte, such as U+2028.
        let parses = || text.is_ascii() && EnvFilter::builder().parse(&directives).is_ok();
        let is_good = text.split(',').all(is_good) && parses();
        is_good.then_some(Self { directives })
    }

    fn filter(&self) -> EnvFilter {
        // The STUN parser warns of every malformed packet, which anybody can send.
        let quiet = if self.directives.contains("stun_types") { "" } else { ",stun_types=off" };
        EnvFilter::builder()
            .parse(format!("{}{quiet}", self.directives))
            .expect("it was parsed when it was made")
    }
}

/// Where traces are sent: a collector that takes OTLP over HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtlpEndpoint(String);

impl OtlpEndpoint {
    /// Reads the address of a collector, such as `http://127.0.0.1:4318`; returns `None` if the
    /// text is none.
    pub fn parse(text: &str) -> Option<Self> {
        let host = text.strip_prefix("http://")?;
        let is_good = !host.is_empty() && text.parse::<axum::http::Uri>().is_ok();
        is_good.then(|| Self(text.trim_end_matches('/').to_owned()))
    }
}

/// Why there are no logs.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    /// There is no thread for the lines.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
    /// Traces cannot be sent.
    #[cfg(feature = "otlp")]
    #[error("--otlp-endpoint: {0}")]
    Traces(#[from] opentelemetry_otlp::ExporterBuildError),
}

/// The logs and traces of this process.
#[derive(Clone, Debug)]
pub struct LogHandle {
    filter: reload::Handle<EnvFilter, Registry>,
    lines: LineQueue,
    output: LineQueue,
    #[cfg(feature = "otlp")]
    traces: Option<otlp::Traces>,
}

impl LogHandle {
    /// Logs at this level from now on.
    pub fn set_level(&self, level: &LogLevel) {
        self.filter.reload(level.filter()).expect("the logs live as long as the process");
    }

    /// Writes a line to standard output, without waiting for it.
    pub fn say(&self, line: &str) {
        self.output.put(format!("{line}\n").as_bytes());
    }

    /// Sends the traces that are still to be sent, for a few seconds at most, and writes the
    /// last lines to each stream, for half a second.
    pub fn finish(&self) {
        #[cfg(feature = "otlp")]
        self.traces.iter().for_each(otlp::Traces::finish);
        self.output.finish(LAST_LINES_MAX);
        self.lines.finish(LAST_LINES_MAX);
    }
}

/// Starts the logs and traces of this process; to be called once, within a tokio runtime.
///
/// # Errors
/// If traces cannot be sent, or there is no thread for the lines: why.
pub fn start(
    level: &LogLevel,
    format: LogFormat,
    traces: Option<(&OtlpEndpoint, InstanceId)>,
) -> Result<LogHandle, LoggingError> {
    let (filter, handle) = reload::Layer::new(level.filter());
    let queue = LineQueue::start(Blocking(io::stderr()), &DROPPED, |_| {})?;
    let output = LineQueue::start(Blocking(io::stdout()), &UNSAID, warn_output_failed)?;
    log_panics();
    let lines = fmt::layer().with_writer(LogOutput::new(queue.clone()));
    let lines = match format {
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
        LogFormat::Text => lines.with_ansi(is_colourful()).boxed(),
    };
    let all = tracing_subscriber::registry().with(lines.with_filter(filter));
    #[cfg(feature = "otlp")]
    {
        let (layer, traces) = otlp::start(traces)?.unzip();
        all.with(layer).init();
        Ok(LogHandle { filter: handle, lines: queue, output, traces })
    }
    #[cfg(not(feature = "otlp"))]
    {
        // There is no endpoint in a build that cannot send to it.
        let _: Option<(&OtlpEndpoint, InstanceId)> = traces;
        all.init();
        Ok(LogHandle { filter: handle, lines: queue, output })
    }
}

/// A reader that closed standard output does not want more, and that is no fault. The instance
/// serves all the same; what reads these lines misses one.
fn warn_output_failed(error: &io::Error) {
    if error.kind() != io::ErrorKind::BrokenPipe {
        log::warn!(%error, "standard output cannot be written");
    }
}

/// Has panics logged. Rust's own way writes to standard error on the spot, where a task that failed
/// would wait for a reader that does not read, and the instance would not learn of its failure.
fn log_panics() {
    panic::set_hook(Box::new(|info| {
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            log::error!("{info}\n{backtrace}");
        } else {
            log::error!("{info}");
        }
    }));
}

/// Colours are for a person at a terminal, unless the environment objects (no-color.org).
fn is_colourful() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_levels_and_module_filters_are_parsed() {
        for text in LogLevel::NAMES {
            assert!(LogLevel::parse(text).is_some(), "{text}");
        }
        assert!(LogLevel::parse("info,emnetchain::cluster=debug,openraft=off").is_some());
        for text in [
            "",
            "loud",
            "info,",
            "emnetchain=loud",
            "INFO,inof",
            "info;debug",
            "info,\u{2028}n=info",
        ] {
            assert_eq!(LogLevel::parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_bare_log_level_does_not_make_libraries_verbose() {
        assert_eq!(
            LogLevel::parse("debug").unwrap().directives,
            "warn,openraft=error,emnetchain=debug"
        );
        assert_eq!(LogLevel::parse("error").unwrap().directives, "error");
    }
}
