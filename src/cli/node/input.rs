//! Broadcasts the lines of standard input.

use std::{
    cell::Cell,
    io::{self, BufRead as _, BufReader, Read},
};

use emnetchain_client::client::{DeliveryError, NodeSender, SendError};
use emnetchain_common::{
    base::limits::RELIABLE_BYTES_MAX,
    platform::{
        console::{Exit, complain},
        stdio::StandardInput,
    },
};
use tokio::sync::mpsc;

/// The lines of standard input, without their line ends. An error is the last item.
pub(super) struct InputLines {
    /// Lines that were read together stay together, so that they share a signature and a packet.
    batches: mpsc::Receiver<io::Result<Vec<Vec<u8>>>>,
    batch: std::vec::IntoIter<Vec<u8>>,
}

impl InputLines {
    async fn next(&mut self) -> Option<io::Result<Vec<u8>>> {
        loop {
            if let Some(line) = self.batch.next() {
                return Some(Ok(line));
            }
            match self.batches.recv().await? {
                Ok(batch) => self.batch = batch.into_iter(),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// Reads standard input on a thread of its own.
pub(super) fn stdin_lines() -> InputLines {
    let (sender, batches) = mpsc::channel(1);
    std::thread::spawn(move || {
        let pass_on = |batch| sender.blocking_send(Ok(batch)).is_ok();
        if let Err(error) = read_lines(StandardInput, pass_on) {
            // Without a receiver, the command has ended already.
            drop(sender.blocking_send(Err(error)));
        }
    });
    InputLines { batches, batch: <_>::default() }
}

/// Passes the complete lines to `take` before each read, until the input ends or `take` returns
/// false. A line that is too long for a message is truncated to one byte over the limit, so that
/// input without newlines cannot exhaust memory.
fn read_lines(input: impl Read, mut take: impl FnMut(Vec<Vec<u8>>) -> bool) -> io::Result<()> {
    let (mut input, mut batch) = (BufReader::new(input), Vec::new());
    loop {
        let (mut line, most) = (Vec::new(), RELIABLE_BYTES_MAX + 1);
        if input.by_ref().take(most as u64).read_until(b'\n', &mut line)? == 0 {
            return Ok(());
        }
        if line.pop_if(|last| *last == b'\n').is_some() {
            line.pop_if(|last| *last == b'\r');
        }
        let is_truncated = line.len() == most;
        batch.push(line);
        let must_read = is_truncated || !input.buffer().contains(&b'\n');
        if must_read && !take(std::mem::take(&mut batch)) {
            return Ok(());
        }
        if is_truncated {
            input.skip_until(b'\n')?;
        }
    }
}

/// Broadcasts all lines and flushes. Without input it never returns. If a line is not sent, it
/// prints why and sets `exit`.
pub(super) async fn send_lines(
    lines: Option<InputLines>,
    sender: NodeSender,
    name: &str,
    exit: &Cell<Exit>,
) -> Result<(), DeliveryError> {
    let Some(mut lines) = lines else { return std::future::pending().await };
    for number in 1_u64.. {
        let line = match lines.next().await {
            Some(Ok(line)) => line,
            Some(Err(error)) => {
                complain(&format!("line {number} of standard input cannot be read: {error}"));
                exit.set(Exit::Disk);
                break;
            }
            None => break,
        };
        // A truncated line may end within a character. Its size is the cause to name.
        let why = if line.len() <= RELIABLE_BYTES_MAX && str::from_utf8(&line).is_err() {
            "it is not UTF-8 text; convert it, or send it with `EMNetChain send`".to_owned()
        } else {
            match sender.broadcast([name.as_bytes(), b": ", &line].concat()).await {
                Ok(()) => continue,
                Err(SendError::Full | SendError::Ended | SendError::Crashed) => break,
                // The size in the error would be that of the truncated line.
                Err(SendError::TooLarge { limit, .. }) => {
                    format!("with the node's name it exceeds {limit} bytes")
                }
                Err(error) => error.to_string(),
            }
        };
        complain(&format!("line {number} was not delivered: {why}"));
        exit.set(Exit::Unavailable);
    }
    sender.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlong_line_is_truncated_and_the_others_lose_only_their_line_end() {
        let overlong = io::repeat(b'x').take(20 << 20);
        let input = overlong.chain(&b"\nnext\r\n\nkept\r\r\nlast"[..]);
        let mut lines = Vec::new();
        let take = |batch| {
            lines.extend(batch);
            true
        };
        read_lines(input, take).unwrap();
        assert_eq!(lines.remove(0).len(), RELIABLE_BYTES_MAX + 1);
        assert_eq!(lines, [&b"next"[..], b"", b"kept\r", b"last"]);
    }

    #[test]
    fn an_endless_line_is_passed_on_for_its_refusal_at_once() {
        read_lines(io::repeat(b'x'), |_| false).unwrap();
    }

    #[test]
    fn the_lines_of_one_read_are_one_batch_and_none_waits_for_the_next_read() {
        let mut batches = Vec::new();
        let take = |batch: Vec<Vec<u8>>| {
            batches.push(batch.join(&b' '));
            true
        };
        read_lines(b"a\nb\nhal".chain(&b"f\nc\n"[..]).chain(&b"d\n"[..]), take).unwrap();
        assert_eq!(batches, [&b"a b"[..], b"half c", b"d"]);
    }
}
