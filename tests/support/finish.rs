//! Runs a program to completion, with a timeout.

use std::{
    io::Read,
    process::{Child, Command, Output, Stdio},
    thread,
    time::Duration,
};

use emnetchain_common::base::clock;

/// The timeout. It is longer than any of the program's own deadlines, even on a busy machine.
const RUNNING_MAX: Duration = Duration::from_secs(120);

/// As [`Command::output`], but a program that hangs is killed and fails the test.
pub trait Finish {
    /// Runs the command to completion, and returns its output.
    fn finish(&mut self) -> Output;
}

impl Finish for Command {
    fn finish(&mut self) -> Output {
        let piped = self.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        output_of(piped.spawn().expect("the program can be started"))
    }
}

/// Waits for a child whose standard output and error are piped, and returns its output.
pub fn output_of(mut child: Child) -> Output {
    let stdout = child.stdout.take().map(read_in_thread).expect("piped");
    let stderr = child.stderr.take().map(read_in_thread).expect("piped");
    let deadline = clock::now() + RUNNING_MAX;
    let status = loop {
        if let Some(status) = child.try_wait().expect("it can be waited for") {
            break status;
        }
        if clock::now() > deadline {
            child.kill().expect("it runs");
            child.wait().expect("it can be waited for");
            let said = stderr.join().expect("it only reads");
            panic!("the program does not end: {}", String::from_utf8_lossy(&said));
        }
        thread::sleep(Duration::from_millis(2));
    };
    let read = |reader: thread::JoinHandle<Vec<u8>>| reader.join().expect("it only reads");
    Output { status, stdout: read(stdout), stderr: read(stderr) }
}

/// Reads a pipe to its end in a thread, so that the program never blocks on a full pipe.
fn read_in_thread(mut from: impl Read + Send + 'static) -> thread::JoinHandle<Vec<u8>> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        let _ = from.read_to_end(&mut bytes);
        bytes
    })
}
