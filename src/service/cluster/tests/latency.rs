//! Latency and limited rates for the connections of the tests.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream},
    time::sleep_until,
};

use super::*;

/// The rate of the dialler's direction. Its socket buffer is unlimited, so writes never block.
#[derive(Clone)]
pub(super) struct ThinLine {
    bytes_per_second: u32,
    carried: Arc<AtomicUsize>,
    /// The network, if this is a connection for calls from instance 1.
    held_by: Option<Wires>,
}

impl Wires {
    /// Sets the round trip of new connections from and to these instances.
    pub(super) fn set_round_trip(&self, ids: &[u64], ms: u64) {
        let round_trips = ids.iter().map(|id| (InstanceId(*id), Duration::from_millis(ms)));
        self.0.lock().unwrap().round_trips.extend(round_trips);
    }

    /// Limits the rate of each connection that these instances open or accept from now on. Returns
    /// the count of the bytes that they carry for entries, snapshots and calls.
    pub(super) fn set_rate(&self, ids: &[u64], bytes_per_second: u32) -> Arc<AtomicUsize> {
        self.set_round_trip(ids, 20);
        let line = ThinLine { bytes_per_second, carried: Arc::default(), held_by: None };
        let mut wired = self.0.lock().unwrap();
        wired.lines.extend(ids.iter().map(|id| (InstanceId(*id), line.clone())));
        let is_thin = |id| ids.contains(&id);
        wired.open.retain(|((from, to), _)| !is_thin(from.0) && !is_thin(to.0));
        line.carried
    }

    pub(super) fn line(&self, (from, to): Way, lane: Lane) -> Option<ThinLine> {
        let wired = self.0.lock().unwrap();
        let line = wired.lines.get(&from).or(wired.lines.get(&to))?.clone();
        let carried = if lane == Lane::Probe { Arc::default() } else { line.carried };
        let held_by = (lane == Lane::Calls && from.0 == 1).then(|| self.clone());
        Some(ThinLine { carried, held_by, ..line })
    }

    pub(super) fn round_trip(&self, (from, to): Way) -> Option<Duration> {
        let wired = self.0.lock().unwrap();
        wired.round_trips.get(&from).max(wired.round_trips.get(&to)).copied()
    }
}

/// Adds half of the round trip to each direction of a connection.
pub(super) fn delayed(
    stream: DuplexStream,
    round_trip: Duration,
    line: Option<ThinLine>,
) -> DuplexStream {
    let (near, relay) = tokio::io::duplex(256 * 1024);
    let (from_near, to_near) = tokio::io::split(relay);
    let (from_far, to_far) = tokio::io::split(stream);
    tokio::spawn(forward(from_near, to_far, round_trip / 2, line));
    tokio::spawn(forward(from_far, to_near, round_trip / 2, None));
    near
}

async fn forward(
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    delay: Duration,
    line: Option<ThinLine>,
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
            let Some(line) = &line else {
                output.write_all(&bytes).await?;
                continue;
            };
            let held = line.held_by.as_ref().and_then(|it| it.0.lock().unwrap().calls_held_until);
            if let Some(until) = held {
                sleep_until(until.into()).await;
            }
            for packet in bytes.chunks(1400) {
                sleep(Duration::from_secs(packet.len() as u64) / line.bytes_per_second).await;
                output.write_all(packet).await?;
                line.carried.fetch_add(packet.len(), Ordering::Relaxed);
            }
        }
        output.shutdown().await
    };
    drop(tokio::join!(read, write));
}
