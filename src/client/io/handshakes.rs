//! TCP handshakes that outlive the dial that began them.
//!
//! A dial gives up after two seconds, so that the node reports its trouble, and sends a fresh SYN
//! soon after an outage. But behind a full uplink queue, every handshake takes longer than that. So
//! an unanswered handshake goes on, and the next dial of that address takes whichever handshake
//! completes first. A slow line thus connects in one round trip, and no other case waits longer.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::base::{clock, mutex};

/// How long one dial waits for an address.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The age at which a handshake is abandoned, and its unused connection too. It exceeds the longest
/// backoff between two dials.
const HANDSHAKE_LIFETIME: Duration = Duration::from_secs(12);

/// The handshakes with one address. Each yields when it began, and its connection and duration.
type AddressHandshakes<S> = JoinSet<(Instant, io::Result<(S, Duration)>)>;

/// A node's unanswered handshakes. Clones share them.
pub(super) struct SlowHandshakes<S = TcpStream>(
    Arc<Mutex<BTreeMap<SocketAddr, AddressHandshakes<S>>>>,
);

impl<S> Default for SlowHandshakes<S> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<S> Clone for SlowHandshakes<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: Send + 'static> SlowHandshakes<S> {
    /// Runs `handshake` beside the earlier handshakes with `at`. Returns the first connection, and
    /// how long it took to open.
    pub(super) async fn connect(
        &self,
        at: SocketAddr,
        handshake: impl Future<Output = io::Result<S>> + Send + 'static,
    ) -> io::Result<(S, Duration)> {
        let mut pending = mutex::lock(&self.0).remove(&at).unwrap_or_default();
        let dialled_at = Instant::from_std(clock::now());
        pending.spawn(async move {
            let connect = async { timeout(HANDSHAKE_LIFETIME, handshake).await? };
            (dialled_at, connect.await.map(|stream| (stream, dialled_at.elapsed())))
        });
        let first = timeout(CONNECT_TIMEOUT, async {
            loop {
                let (began, result) = pending.join_next().await.expect("ours ends the loop")?;
                // The failure of an earlier handshake says nothing about the present.
                if began == dialled_at || result.is_ok() && began.elapsed() < HANDSHAKE_LIFETIME {
                    return result;
                }
            }
        });
        first.await.unwrap_or_else(|_| {
            mutex::lock(&self.0).insert(at, pending);
            Err(io::Error::new(ErrorKind::TimedOut, "no answer yet"))
        })
    }

    /// Ends all handshakes, because the node has a connection.
    pub(super) fn clear(&self) {
        mutex::lock(&self.0).clear();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Dials with a handshake that ends after some seconds. Returns the winner's duration.
    async fn dial(
        slow: &SlowHandshakes<()>,
        seconds: u64,
        result: Result<(), ErrorKind>,
    ) -> Result<u64, ErrorKind> {
        let handshake = async move {
            sleep(Duration::from_secs(seconds)).await;
            Ok(result?)
        };
        let dialled = slow.connect(([192, 0, 2, 1], 1).into(), handshake).await;
        dialled.map(|((), time)| time.as_secs()).map_err(|error| error.kind())
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_dial_completes_a_slow_handshake() {
        let slow = SlowHandshakes::default();
        for expected in [Err(ErrorKind::TimedOut), Err(ErrorKind::TimedOut), Ok(5)] {
            assert_eq!(dial(&slow, 5, Ok(())).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_earlier_handshake_that_hangs_fails_or_is_stale_does_not_affect_a_dial() {
        let refused = ErrorKind::ConnectionRefused;
        let slow = SlowHandshakes::default();
        for (seconds, result, pause) in [(100, Ok(()), 0), (3, Err(refused), 2), (3, Ok(()), 60)] {
            assert_eq!(dial(&slow, seconds, result).await, Err(ErrorKind::TimedOut));
            sleep(Duration::from_secs(pause)).await;
            assert_eq!(dial(&slow, 1, Ok(())).await, Ok(1));
        }
        assert_eq!(dial(&slow, 0, Err(refused)).await, Err(refused));
    }
}
