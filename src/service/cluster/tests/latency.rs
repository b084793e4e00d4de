//! Latency for the connections of the tests.

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream},
    time::sleep_until,
};

use super::*;

impl Wires {
    /// Sets the round trip of new connections from and to these instances.
    pub(super) fn set_round_trip(&self, ids: &[u64], ms: u64) {
        let round_trips = ids.iter().map(|id| (InstanceId(*id), Duration::from_millis(ms)));
        self.0.lock().unwrap().round_trips.extend(round_trips);
    }

    pub(super) fn round_trip(&self, (from, to): Way) -> Option<Duration> {
        let wired = self.0.lock().unwrap();
        wired.round_trips.get(&from).max(wired.round_trips.get(&to)).copied()
    }
}

/// Adds half of the round trip to each direction of a connection.
pub(super) fn delayed(stream: DuplexStream, round_trip: Duration) -> DuplexStream {
    let (near, relay) = tokio::io::duplex(256 * 1024);
    let (from_near, to_near) = tokio::io::split(relay);
    let (from_far, to_far) = tokio::io::split(stream);
    tokio::spawn(forward(from_near, to_far, round_trip / 2));
    tokio::spawn(forward(from_far, to_near, round_trip / 2));
    near
}

async fn forward(
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    delay: Duration,
) {
    let (queue, mut queued) = mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = vec![0; 16 * 1024];
        while let Ok(length @ 1..) = input.read(&mut buffer).await {
            drop(queue.send((clock::now() + delay, buffer[..length].to_vec())));
        }
        sleep(delay).await; // the FIN is delayed too
    };
    let write = async move {
        while let Some((due, bytes)) = queued.recv().await {
            sleep_until(due.into()).await;
            output.write_all(&bytes).await?;
        }
        output.shutdown().await
    };
    drop(tokio::join!(read, write));
}
