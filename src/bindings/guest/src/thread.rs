//! The thread and the runtime of a node.

use std::{
    io,
    sync::Once,
    thread::{Builder, JoinHandle},
    time::Duration,
};

/// How long an ended node waits for the threads of its name lookups. Idle threads end at once, but
/// a lookup in progress cannot be interrupted, and is left to finish by itself.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// Starts the thread of a node.
pub fn spawn(body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    static SET_UP: Once = Once::new();
    SET_UP.call_once(|| {
        crate::panics::record_panics();
        #[cfg(unix)]
        crate::fork::count_forks();
        #[cfg(windows)]
        stay_loaded();
    });
    with_signals_blocked(|| Builder::new().name("emnetchain-node".into()).spawn(body))
}

/// Runs a node on a new runtime. When this returns, the file descriptors of both are closed.
pub fn block_on<F: Future>(node: F) -> io::Result<F::Output> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let output = runtime.block_on(node);
    runtime.shutdown_timeout(LOOKUP_TIMEOUT);
    Ok(output)
}

/// Keeps `FreeLibrary` from unmapping the code that our threads run, as `-z nodelete` does for
/// `dlclose`.
#[cfg(windows)]
fn stay_loaded() {
    const PIN: u32 = 1;
    const FROM_ADDRESS: u32 = 4;
    static INSIDE_MODULE: u16 = 0;
    #[link(name = "kernel32")]
    unsafe extern "system" {
        fn GetModuleHandleExW(flags: u32, address: *const u16, module: *mut usize) -> i32;
    }
    // SAFETY: the address is only compared, and the handle has the size of a pointer.
    unsafe { GetModuleHandleExW(PIN | FROM_ADDRESS, &raw const INSIDE_MODULE, &mut 0) };
}

/// A thread that `spawn` starts inherits the blocked signals, so the program's handlers never run
/// on it. Nor can its write to a closed connection end the process with SIGPIPE, which a Rust
/// program ignores and a C program does not. Faults stay unblocked, for crash reporters.
#[cfg(unix)]
fn with_signals_blocked<T>(spawn: impl FnOnce() -> T) -> T {
    // SAFETY: a signal set is plain data, and the calls get pointers to these two local sets.
    unsafe {
        let [mut blocked, mut previous]: [libc::sigset_t; 2] = std::mem::zeroed();
        libc::sigfillset(&raw mut blocked);
        for fault in [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE, libc::SIGSYS] {
            libc::sigdelset(&raw mut blocked, fault);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const blocked, &raw mut previous);
        let spawned = spawn();
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const previous, std::ptr::null_mut());
        spawned
    }
}

#[cfg(not(unix))]
fn with_signals_blocked<T>(spawn: impl FnOnce() -> T) -> T {
    spawn()
}
