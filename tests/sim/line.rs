//! A *thin line*: one direction of a route with limited bandwidth. Its connections take turns to
//! send one packet each, as TCP connections roughly do behind a router with a short queue.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{sync::mpsc, time::sleep_until};

use crate::{now, pipe::Pipe};

/// The payload of a full packet.
pub(crate) const PACKET_BYTES: usize = 1400;

/// The resolution of tokio's timers.
const TIMER_STEP: Duration = Duration::from_millis(1);

/// A line, and the pipes that wait for their turn on it.
#[derive(Debug)]
pub(crate) struct Line {
    turns: mpsc::UnboundedSender<Weak<Pipe>>,
    carried: AtomicU64,
}

impl Line {
    /// Creates a line, and spawns a task that transmits its packets until the line is dropped.
    pub(crate) fn new(bytes_per_second: u32) -> Arc<Self> {
        let (turns, waiting) = mpsc::unbounded_channel();
        let line = Arc::new(Self { turns, carried: AtomicU64::new(0) });
        tokio::spawn(transmit(Arc::downgrade(&line), bytes_per_second, waiting));
        line
    }

    /// Queues a pipe to send one packet, behind the pipes that are already waiting.
    pub(crate) fn request_turn(&self, pipe: Weak<Pipe>) {
        // This fails only while the runtime shuts down.
        drop(self.turns.send(pipe));
    }

    /// Returns how many bytes the line has transmitted.
    pub(crate) fn carried(&self) -> u64 {
        self.carried.load(Ordering::Relaxed)
    }
}

async fn transmit(
    line: Weak<Line>,
    bytes_per_second: u32,
    mut waiting: mpsc::UnboundedReceiver<Weak<Pipe>>,
) {
    let mut free_at = now();
    while let Some(pipe) = waiting.recv().await {
        if let (Some(line), Some(pipe)) = (line.upgrade(), pipe.upgrade()) {
            pipe.transmit_packet(&line, |bytes| {
                line.carried.fetch_add(bytes as u64, Ordering::Relaxed);
                // Timers fire up to one step late. Backdate the start, so no bandwidth is lost.
                let start = free_at.max(now() - TIMER_STEP);
                free_at = start + Duration::from_secs(bytes as u64) / bytes_per_second;
                free_at
            });
        }
        sleep_until(free_at).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        time::sleep,
    };

    use super::*;
    use crate::pipe::End;

    /// Returns the sending and the receiving end of a connection over the line.
    fn connection(line: &Arc<Line>) -> (End, End) {
        let [there, back] = [Duration::from_millis(10); 2].map(Pipe::new);
        there.set_line(Some(line));
        (End::new(&back, &there), End::new(&there, &back))
    }

    /// Sends bytes over a new connection. Returns the time until the last write returned, and the
    /// time until the last byte arrived, both in tenths of a second.
    async fn copy(line: &Arc<Line>, bytes: usize) -> (u128, u128) {
        let ((mut sender, mut receiver), begun) = (connection(line), now());
        let tenths = || (now() - begun).as_millis() / 100;
        let sending = async {
            sender.write_all(&vec![7; bytes]).await.unwrap();
            sender.shutdown().await.unwrap();
            tenths()
        };
        let receiving = async {
            let (mut buffer, mut received) = ([0; 8192], 0);
            while let count @ 1.. = receiver.read(&mut buffer).await.unwrap() {
                assert!(count <= PACKET_BYTES);
                received += count;
            }
            assert_eq!(received, bytes);
            tenths()
        };
        tokio::join!(sending, receiving)
    }

    #[tokio::test(start_paused = true)]
    async fn connections_share_the_rate_and_a_short_message_overtakes_a_backlog() {
        let line = Line::new(100_000);
        let message = async {
            sleep(Duration::from_millis(500)).await;
            copy(&line, 100).await
        };
        let (first, second, message) =
            tokio::join!(copy(&line, 102_000), copy(&line, 102_000), message);
        assert_eq!([first, second, message], [(0, 20), (0, 20), (0, 0)]);
        assert_eq!(line.carried(), 204_100);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_writer_continues_once_a_third_of_its_socket_buffer_is_free() {
        assert_eq!(copy(&Line::new(100_000), 256 * 1024 + 1).await, (8, 26));
    }
}
