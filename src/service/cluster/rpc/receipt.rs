//! *Receipts*: frames with which the recipient of a large request reports that its bytes are still
//! arriving.
//!
//! A transfer between instances ends when it makes no progress, however long it takes. The sender
//! cannot see that progress in its own writes, because a socket buffer can hold minutes of a thin
//! line. So the recipient reports it.
//!
//! A receipt's id has the highest bit set, and the other bits hold a number. Its body is an empty
//! [`Response::Failed`].

use std::time::{Duration, Instant};

use super::{Response, RpcFrame, frame};

/// The least time between two receipts on a connection.
pub(in crate::cluster) const RECEIPT_INTERVAL: Duration = Duration::from_millis(250);

const RECEIPT_BIT: u64 = 1 << 63;

/// Encodes a receipt. On a snapshot's connection, `number` is the bytes of the file that are
/// stored. On other connections, it is the rate at which requests arrive, in bytes a second.
pub(in crate::cluster) fn encode(number: u64) -> Vec<u8> {
    let frame = frame::encode(RECEIPT_BIT | number, &Response::Failed(String::new()));
    frame.expect("an empty response fits into a frame")
}

/// Returns the number in a receipt; `None` if the frame is a response.
pub(in crate::cluster) fn decode(frame: &RpcFrame) -> Option<u64> {
    (frame.id & RECEIPT_BIT != 0).then_some(frame.id & !RECEIPT_BIT)
}

/// Measures a *backlog*: a period in which every read from a connection ends inside a frame, so
/// that the sender evidently has more bytes than the line has carried.
#[derive(Debug, Default)]
pub(in crate::cluster) struct BacklogMeter(Option<Backlog>);

#[derive(Debug)]
struct Backlog {
    since: Instant,
    bytes: u64,
    reported_at: Instant,
}

impl BacklogMeter {
    /// Records a read that has ended inside a frame. `bytes` have arrived since the previous call.
    /// Returns the backlog's average rate in bytes a second, if a receipt is due.
    pub(in crate::cluster) fn record(&mut self, bytes: usize, now: Instant) -> Option<u64> {
        let Some(backlog) = &mut self.0 else {
            self.0 = Some(Backlog { since: now, bytes: 0, reported_at: now });
            return None;
        };
        backlog.bytes += bytes as u64;
        (now - backlog.reported_at >= RECEIPT_INTERVAL).then(|| {
            backlog.reported_at = now;
            (backlog.bytes as f64 / (now - backlog.since).as_secs_f64()) as u64
        })
    }

    /// Records that all the bytes that have arrived are whole frames.
    pub(in crate::cluster) fn end(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn a_receipt_is_due_only_during_a_lasting_backlog() {
        let (mut meter, start) = (BacklogMeter::default(), clock::now());
        let at = |ms| start + Duration::from_millis(ms);
        let due = [0, 249, 250, 499, 1000].map(|ms| meter.record(1000, at(ms)));
        assert_eq!(due, [None, None, Some(8000), None, Some(4000)]);
        meter.end();
        assert_eq!(meter.record(1000, at(9000)), None, "the connection was idle");
    }

    /// Instances of different releases exchange these bytes.
    #[test]
    fn the_golden_bytes_of_a_receipt_are_unchanged() {
        assert_eq!(encode(7)[8..], [7, 0, 0, 0, 0, 0, 0, 0x80, 2, 1, 0]);
    }
}
