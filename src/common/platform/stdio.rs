//! Reads standard input and writes standard output, whatever state the parent process left them in.
//!
//! Rust hides two failures that would look like success to a script. Its runtime opens `/dev/null`
//! in place of a closed standard stream, so that no file gets that descriptor. And it treats an
//! unreadable descriptor as empty, and an unwritable one as a sink. Both are errors here, except on
//! Windows.
//!
//! A stream may also be non-blocking, because it shares that mode with every process that has it
//! open, such as Node.js or ssh. Resetting the mode would break those, so [`Blocking`] waits.

use std::io::{self, Read};

/// Standard input, without a buffer. A read waits for data, and fails if the stream is closed.
#[derive(Debug)]
pub struct StandardInput;

impl Read for StandardInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        system::read(buffer)
    }
}

/// A stream whose writes wait until it is ready, even if it is in non-blocking mode.
#[derive(Debug)]
pub struct Blocking<S>(pub S);

/// Writes all bytes to standard output.
///
/// # Errors
/// If standard output is closed, or takes no bytes.
pub fn write_all(bytes: &[u8]) -> io::Result<()> {
    system::write_all(bytes)
}

#[cfg(unix)]
mod system {
    #![expect(
        unsafe_code,
        reason = "what runs before `main` is unsafe to declare, and fcntl is foreign"
    )]

    use std::{
        io::{self, Write},
        os::fd::AsFd,
        sync::atomic::{AtomicBool, Ordering},
    };

    use rustix::{
        event::{PollFd, PollFlags, poll},
        io::{Errno, retry_on_intr},
    };

    use super::Blocking;

    /// Whether standard input and standard output were closed when the process began.
    static WAS_CLOSED: [AtomicBool; 2] = [const { AtomicBool::new(false) }; 2];

    /// Looks before Rust's runtime does: the loader calls what is in this section before `main`.
    #[used]
    #[cfg_attr(target_os = "linux", unsafe(link_section = ".init_array"))]
    #[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func"))]
    static BEFORE_MAIN: extern "C" fn() = look;

    extern "C" fn look() {
        for (descriptor, was_closed) in (0..).zip(&WAS_CLOSED) {
            // SAFETY: the call takes a number and touches no memory of ours; -1 means closed.
            let flags = unsafe { libc::fcntl(descriptor, libc::F_GETFD) };
            was_closed.store(flags < 0, Ordering::Relaxed);
        }
    }

    fn expect_open(descriptor: libc::c_int) -> io::Result<()> {
        let was_closed = WAS_CLOSED[descriptor as usize].load(Ordering::Relaxed);
        if was_closed { Err(Errno::BADF.into()) } else { Ok(()) }
    }

    /// Repeats `operation` until it is neither interrupted nor would block.
    fn when_ready<S: AsFd, T>(
        stream: &mut S,
        readiness: PollFlags,
        mut operation: impl FnMut(&mut S) -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match operation(stream) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    retry_on_intr(|| poll(&mut [PollFd::new(stream, readiness)], None))?;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    impl<S: AsFd + Write> Write for Blocking<S> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            when_ready(&mut self.0, PollFlags::OUT, |stream| stream.write(bytes))
        }

        fn flush(&mut self) -> io::Result<()> {
            when_ready(&mut self.0, PollFlags::OUT, Write::flush)
        }
    }

    pub(super) fn read(buffer: &mut [u8]) -> io::Result<usize> {
        expect_open(libc::STDIN_FILENO)?;
        when_ready(&mut io::stdin(), PollFlags::IN, |it| Ok(rustix::io::read(it, &mut *buffer)?))
    }

    pub(super) fn write_all(mut bytes: &[u8]) -> io::Result<()> {
        expect_open(libc::STDOUT_FILENO)?;
        let mut stdout = io::stdout().lock();
        while !bytes.is_empty() {
            match when_ready(&mut stdout, PollFlags::OUT, |it| Ok(rustix::io::write(it, bytes)?))? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => bytes = &bytes[written..],
            }
        }
        Ok(())
    }
}

#[cfg(windows)]
mod system {
    use std::io::{self, Read as _, Write};

    use super::Blocking;

    impl<S: Write> Write for Blocking<S> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            self.0.flush()
        }
    }

    pub(super) fn read(buffer: &mut [u8]) -> io::Result<usize> {
        io::stdin().read(buffer)
    }

    pub(super) fn write_all(bytes: &[u8]) -> io::Result<()> {
        let mut stdout = io::stdout().lock();
        stdout.write_all(bytes)?;
        stdout.flush()
    }
}
