//! Reads requests from a connection and writes their responses, with a bound on the requests in
//! flight. While requests arrive slowly, it also writes [receipts](crate::cluster::rpc::receipt).

use super::{ServeError, check_author};
use crate::{
    base::{clock, ids::InstanceId},
    cluster::rpc::{
        Response, RpcFrameError, RpcFrameReader, RpcRequest,
        frame::{self, ReadStep},
        link::write_out,
        receipt::{self, BacklogMeter},
        transport::Stream,
    },
};

/// Requests in flight per connection. At this limit, reading pauses.
pub(super) const IN_FLIGHT_MAX: usize = 64;

/// Responses are buffered up to this size before a write.
const WRITE_BYTES: usize = 64 * 1024;

/// Processes the requests of one connection.
pub(super) trait RequestHandler: Send {
    /// Starts processing a request.
    fn begin(&mut self, id: u64, request: RpcRequest) -> Result<(), ServeError>;

    /// Returns the number of requests in flight.
    fn len(&self) -> usize;

    /// Is called after each read that ends inside a request, with the rate in the receipt if one is
    /// due.
    fn record_backlog(&self, _receipt: Option<u64>) {}

    /// Waits for the next responses. Cancel-safe.
    fn next(&mut self) -> impl Future<Output = Result<Vec<(u64, Response)>, ServeError>> + Send;
}

/// Serves until the peer closes the connection. Flushes whenever nothing else is ready.
pub(super) async fn serve_requests(
    stream: Box<dyn Stream>,
    peer: InstanceId,
    mut work: impl RequestHandler,
) -> Result<(), ServeError> {
    let (input, mut output) = tokio::io::split(stream);
    let mut frames = RpcFrameReader::new(input);
    let (mut out, mut backlog) = (Vec::new(), BacklogMeter::default());
    loop {
        tokio::select! {
            biased;
            () = std::future::ready(()), if out.len() >= WRITE_BYTES => {
                write_out(&mut output, &mut out).await.map_err(RpcFrameError::Io)?;
            }
            done = work.next(), if work.len() > 0 => {
                for (id, response) in done? {
                    out.extend(frame::encode(id, &response)?);
                }
            }
            arrival = frames.advance(), if work.len() < IN_FLIGHT_MAX => {
                match arrival? {
                    ReadStep::Frame(frame) => {
                        let request = frame::decode(&frame.body)?;
                        check_author(&request, peer)?;
                        work.begin(frame.id, request)?;
                    }
                    ReadStep::Part => {}
                    ReadStep::End => return Ok(()),
                }
                let bytes = frames.take_arrived_bytes();
                if frames.is_between_frames() {
                    backlog.end();
                } else {
                    let rate = backlog.record(bytes, clock::now());
                    work.record_backlog(rate);
                    out.extend(rate.into_iter().flat_map(receipt::encode));
                }
            }
            () = std::future::ready(()), if !out.is_empty() => {
                write_out(&mut output, &mut out).await.map_err(RpcFrameError::Io)?;
            }
        }
    }
}
