//! Broadcasts the lines of standard input.

use std::{
    cell::Cell,
    io::{self, BufRead, Read as _},
};

use emnetchain_client::client::{DeliveryError, NodeSender, SendError};
use emnetchain_common::{base::limits::RELIABLE_BYTES_MAX, platform::console::complain};
use tokio::sync::mpsc;

/// Reads standard input line by line, on a thread of its own.
pub(super) fn stdin_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = io::stdin().lock();
        while let Some(line) = read_line(&mut input) {
            let line = String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned();
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    lines
}

/// Reads a line; `None` at EOF. A line that is too long for a message is truncated to one byte over
/// the limit, so that input without newlines cannot exhaust memory.
fn read_line(input: &mut impl BufRead) -> Option<Vec<u8>> {
    let (mut line, most) = (Vec::new(), RELIABLE_BYTES_MAX + 1);
    input.take(most as u64).read_until(b'\n', &mut line).ok()?;
    if line.len() == most && !line.ends_with(b"\n") {
        input.skip_until(b'\n').ok()?;
    }
    (!line.is_empty()).then_some(line)
}

/// Broadcasts all lines and flushes. Without input it never returns.
pub(super) async fn send_lines(
    lines: Option<mpsc::Receiver<String>>,
    sender: NodeSender,
    name: &str,
    unsent: &Cell<u64>,
) -> Result<(), DeliveryError> {
    let Some(mut lines) = lines else { return std::future::pending().await };
    for number in 1_u64.. {
        let Some(line) = lines.recv().await else { break };
        match sender.broadcast(format!("{name}: {line}")).await {
            Ok(()) => {}
            Err(SendError::Full | SendError::Ended | SendError::Crashed) => break,
            // The size in the error would be that of the truncated line.
            Err(SendError::TooLarge { limit, .. }) => {
                complain(&format!(
                    "line {number} was not delivered: with the node's name it exceeds {limit} bytes"
                ));
                unsent.set(unsent.get() + 1);
            }
            Err(error) => {
                complain(&format!("line {number} was not delivered: {error}"));
                unsent.set(unsent.get() + 1);
            }
        }
    }
    sender.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlong_line_is_truncated_while_it_is_read() {
        let endless = io::repeat(b'x').take(20 << 20);
        let mut input = io::BufReader::new(endless.chain(&b"\nnext\n\nlast"[..]));
        assert_eq!(read_line(&mut input).unwrap().len(), RELIABLE_BYTES_MAX + 1);
        let rest: Vec<_> = std::iter::from_fn(|| read_line(&mut input)).collect();
        assert_eq!(rest, [&b"next\n"[..], b"\n", b"last"]);
    }
}
