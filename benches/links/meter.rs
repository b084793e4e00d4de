//! Runs a sender and a receiver on a thread each, and measures what passes between them.

use std::{
    fs,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread,
    time::Duration,
};

use emnetchain_common::base::clock;

use emnetchain_test_support::{eventually, net::Host};

/// How long both ends keep running after the last send, so that messages in flight can arrive.
const DRAIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
}

/// The state that the sender and the receiver share. The counters are in bytes of payload.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub(crate) sent: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) is_receiver_ready: AtomicBool,
    /// Tells the sender to send no more.
    pub(crate) is_over: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    /// The goodput after the warm-up, in Mbit/s.
    pub(crate) megabits: f64,
    /// The user and system time of both ends, over the whole run.
    pub(crate) cpu_seconds_per_gigabyte: f64,
    /// The percentage of the sent bytes that arrived, over the whole run.
    pub(crate) percent: f64,
}

/// Runs the two ends on their hosts, or on loopback. The clock starts at the first byte received.
pub(crate) fn measure(
    timing: Timing,
    [from, to]: [Option<&Host>; 2],
    send: impl AsyncFnOnce(&Meter) + Send,
    receive: impl AsyncFnOnce(&Meter) + Send,
) -> Measurement {
    let meter = &Meter::default();
    thread::scope(|scope| {
        // Dropping `stop` ends both threads, even if this thread panics.
        let (stop, stopped) = tokio::sync::watch::channel(());
        let also_stopped = stopped.clone();
        let ends = [
            scope.spawn(move || run(from, send, meter, stopped)),
            scope.spawn(move || run(to, receive, meter, also_stopped)),
        ];
        eventually("data arrives", || (meter.received.load(Relaxed) > 0).then_some(()));
        thread::sleep(timing.warm_up);
        let (start, before) = (clock::now(), meter.received.load(Relaxed));
        thread::sleep(timing.duration);
        let (elapsed, bytes) = (clock::now() - start, meter.received.load(Relaxed) - before);
        meter.is_over.store(true, Relaxed);
        thread::sleep(DRAIN);
        drop(stop);
        let cpu_seconds: f64 = ends.into_iter().map(|end| end.join().unwrap()).sum();
        let received = meter.received.load(Relaxed) as f64;
        Measurement {
            megabits: bytes as f64 * 8e-6 / elapsed.as_secs_f64(),
            cpu_seconds_per_gigabyte: cpu_seconds * 1e9 / received,
            percent: 100.0 * received / meter.sent.load(Relaxed) as f64,
        }
    })
}

/// Runs one end on this thread until it is stopped. Returns the thread's CPU time in seconds.
fn run(
    host: Option<&Host>,
    end: impl AsyncFnOnce(&Meter),
    meter: &Meter,
    mut stopped: tokio::sync::watch::Receiver<()>,
) -> f64 {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = stopped.changed() => {}
                () = end(meter) => assert!(meter.is_over.load(Relaxed), "the link ended early"),
            }
        });
    };
    match host {
        Some(host) => host.within(run),
        None => run(),
    }
    let statistics = fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    statistics.split(' ').next().unwrap().parse::<f64>().unwrap() / 1e9
}
