//! Limits a process to a share of one CPU core with SIGSTOP and SIGCONT. Unlike a cgroup quota,
//! this works in any container, and changes nothing on the machine.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use emnetchain_common::base::clock;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::cpu_time;

/// The resolution of the CPU time in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// An idle process saves up at most one period's CPU quota. 100 ms is a cgroup's default period.
const PERIOD: Duration = Duration::from_millis(100);

/// Limits a process until dropped. Drop it before reaping the process, because it sends signals.
pub(super) struct CpuLimit {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl CpuLimit {
    pub(super) fn start(process: u32, share: f64) -> Self {
        let pid = Pid::from_raw(process.try_into().unwrap()).unwrap();
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut allowed = cpu_time(process);
            let mut checked_at = clock::now();
            let mut is_stopped = false;
            while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                let (now, used) = (clock::now(), cpu_time(process));
                allowed += (now - checked_at).mul_f64(share);
                allowed = allowed.min(used + PERIOD.mul_f64(share));
                checked_at = now;
                if is_stopped != (used > allowed) {
                    is_stopped = !is_stopped;
                    let signal = if is_stopped { Signal::STOP } else { Signal::CONT };
                    kill_process(pid, signal).unwrap();
                }
            }
            kill_process(pid, Signal::CONT).unwrap();
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
