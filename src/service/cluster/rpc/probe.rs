//! The messages on a [probe connection](super::transport::Lane::Probe) after its handshake: the
//! dialler sends one [`ProbeMessage`] at a time, and the listener answers each with its own.

use std::{io, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::{
    io::{ReadHalf, WriteHalf},
    time::timeout,
};

use super::{
    frame::{self, RpcFrameError, RpcFrameReader},
    link::{IDLE_TIMEOUT, write_out},
    transport::Stream,
};
use crate::{
    base::{clock, ids::InstanceId},
    cluster::liveness::{
        connectivity::{Connectivity, LARGE_PROBE_BYTES, PeerReport, ProbeSize},
        stalls::ReplicationStalls,
    },
};

/// The listener closes a connection on which no probe has arrived for this long.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(5);

/// A probe, or its response. Add new variants at the end, because they are encoded by position.
#[derive(Debug, Serialize, Deserialize)]
enum ProbeMessage {
    /// A small probe, or its response: the sender's report.
    Report(PeerReport),
    /// A large probe, or its response. The response is small, so that a loss is attributed to the
    /// right direction. It is empty, or has one byte if the listener is catching up and asks for
    /// the next probe to be empty. It is a string, because serde handles a `Vec<u8>` byte by byte.
    Padding(String),
}

/// Either end of a probe connection.
pub(in crate::cluster) struct ProbeConnection<'a> {
    peer: InstanceId,
    connectivity: &'a Connectivity,
    input: RpcFrameReader<ReadHalf<Box<dyn Stream>>>,
    output: WriteHalf<Box<dyn Stream>>,
    /// The size of the next large probe.
    padding: usize,
}

impl<'a> ProbeConnection<'a> {
    pub(in crate::cluster) fn new(
        stream: Box<dyn Stream>,
        peer: InstanceId,
        connectivity: &'a Connectivity,
    ) -> Self {
        let (input, output) = tokio::io::split(stream);
        Self {
            peer,
            connectivity,
            input: RpcFrameReader::new(input),
            output,
            padding: LARGE_PROBE_BYTES,
        }
    }

    /// Sends a probe, and records its response.
    ///
    /// # Errors
    /// If there is no response. The connection is of no further use then.
    pub(in crate::cluster) async fn probe(&mut self, size: ProbeSize) -> Result<(), RpcFrameError> {
        let probe = match size {
            ProbeSize::Small => ProbeMessage::Report(self.connectivity.own_report()),
            ProbeSize::Large => ProbeMessage::Padding("\0".repeat(self.padding)),
        };
        let sent_at = clock::now();
        self.send(&probe).await?;
        let response = self.receive(IDLE_TIMEOUT).await?;
        let closed = || io::Error::from(io::ErrorKind::UnexpectedEof);
        match response.ok_or_else(closed)? {
            ProbeMessage::Report(report) => self.connectivity.record_report(self.peer, report),
            ProbeMessage::Padding(request) => {
                if self.padding > 0 {
                    self.connectivity.record_probe_time(self.peer, clock::now() - sent_at);
                }
                self.padding = if request.is_empty() { LARGE_PROBE_BYTES } else { 0 };
            }
        }
        self.connectivity.record_answer(self.peer, size);
        Ok(())
    }

    /// Answers probes until the peer closes the connection.
    ///
    /// # Errors
    /// If the connection fails, falls silent, or carries an invalid message.
    pub(in crate::cluster) async fn serve(
        mut self,
        stalls: &ReplicationStalls,
    ) -> Result<(), RpcFrameError> {
        while let Some(probe) = self.receive(UNUSED_TIMEOUT).await? {
            let response = match probe {
                ProbeMessage::Report(report) => {
                    self.connectivity.record_report(self.peer, report);
                    ProbeMessage::Report(self.connectivity.own_report())
                }
                ProbeMessage::Padding(_) => {
                    ProbeMessage::Padding("\0".repeat(usize::from(stalls.is_catching_up())))
                }
            };
            self.send(&response).await?;
        }
        Ok(())
    }

    async fn send(&mut self, message: &ProbeMessage) -> Result<(), RpcFrameError> {
        Ok(write_out(&mut self.output, &mut frame::encode(0, message)?).await?)
    }

    async fn receive(&mut self, within: Duration) -> Result<Option<ProbeMessage>, RpcFrameError> {
        let next = timeout(within, self.input.next()).await;
        let frame = next.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        frame.map(|frame| frame::decode(&frame.body)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{base::codec, cluster::liveness::connectivity::PeerFault};

    /// Instances of different releases exchange these bytes.
    #[test]
    fn the_golden_bytes_of_a_probe_are_unchanged() {
        let report = PeerReport {
            leader: Some((7, InstanceId(2))),
            reaches: [InstanceId(2)].into(),
            faults: [(InstanceId(3), PeerFault::LargePackets)].into(),
            serves: 3,
            serves_steadily: 2,
            is_eligible: true,
            is_resting: false,
            sync_time: Duration::new(1, 5),
            commit_time: Duration::new(2, 6),
            probe_time: None,
        };
        let expected = [2, 0, 1, 7, 2, 1, 2, 1, 3, 1, 3, 2, 1, 0, 1, 5, 2, 6];
        assert_eq!(codec::encode(&ProbeMessage::Report(report.clone())), expected);
        let report = PeerReport { probe_time: Some(Duration::new(3, 7)), ..report };
        let expected = [&[13], &expected[1..], &[1, 3, 7]].concat();
        assert_eq!(codec::encode(&ProbeMessage::Report(report)), expected);
        assert_eq!(codec::encode(&ProbeMessage::Padding("\0".repeat(2))), [2, 1, 2, 0, 0]);
    }
}
