//! A client's stream, which a handshake may upgrade to WebSocket. The payloads of its messages then
//! form the stream, and message boundaries have no meaning.

use std::{
    io::{self, ErrorKind},
    net::IpAddr,
    sync::{Mutex, MutexGuard, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tungstenite::{
    Bytes, Error, Message,
    protocol::{
        CloseFrame, Role, WebSocketConfig, WebSocketContext,
        frame::{
            Frame, FrameHeader,
            coding::{CloseCode, Data, OpCode},
        },
    },
};

use super::policy::WebRefusal;
use crate::{
    base::{
        limits::{JUNK_BYTES_MAX, WEBSOCKET_MESSAGE_BYTES_MAX},
        mutex,
    },
    server::stream::ClientStream,
    telemetry::metrics::{GaugeGuard, Metrics},
};

/// The size of a codec's read buffer, which grows only for a longer frame.
const READ_BUFFER_BYTES: usize = 2048;

/// Each byte of payload allows the client to send this many more bytes of frames. Without this
/// budget, pings and empty frames would bypass every limit, because the session never sees them.
const ALLOWANCE_PER_BYTE: usize = 16;

/// A stream as it was accepted or, after [`Self::upgrade`], the WebSocket that runs on it.
#[derive(Debug)]
pub(in crate::server) struct MaybeWebSocket {
    inner: Box<dyn ClientStream>,
    upgraded: OnceLock<Box<Mutex<WebSocketState>>>,
}

#[derive(Debug)]
struct WebSocketState {
    /// `None` between messages, so that an idle page holds no buffer.
    codec: Option<Box<WebSocketContext>>,
    traffic: FrameTraffic,
    /// The payload bytes of the last message that the session has not read yet.
    unread: Bytes,
    /// Whether a read would not block, even if nothing more arrives.
    is_readable: bool,
    has_ended: bool,
    /// Whether to send the FIN once the buffered frames are written.
    is_finishing: bool,
    is_proxied: bool,
    /// The header `Origin`, for the record of a refusal.
    origin: Option<Box<str>>,
    fault: Option<FrameFault>,
    _counted: GaugeGuard,
}

/// How a client has broken the rules for frames. The text is the reason in the close frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::server) enum FrameFault {
    #[error("too many frames without data")]
    Flood,
    #[error("a message may have {WEBSOCKET_MESSAGE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("an invalid frame")]
    Invalid,
}

/// The bytes between the codec and the inner stream.
#[derive(Debug)]
struct FrameTraffic {
    allowance: usize,
    /// An upper bound on the bytes that the codec has read, but not yet returned in a message.
    undecoded: usize,
    unsent: Vec<u8>,
}

/// The inner stream as tungstenite reads and writes it.
struct FrameIo<'a> {
    inner: &'a dyn ClientStream,
    traffic: &'a mut FrameTraffic,
}

impl io::Read for FrameIo<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.traffic.allowance == 0 {
            return Err(ErrorKind::QuotaExceeded.into());
        }
        let count = self.inner.try_read(buffer)?;
        self.traffic.allowance = self.traffic.allowance.saturating_sub(count);
        self.traffic.undecoded = self.traffic.undecoded.saturating_add(count);
        Ok(count)
    }
}

impl io::Write for FrameIo<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Limit the buffer, which a client could otherwise grow by sending pings and never reading
        // the pongs.
        if self.traffic.unsent.len() >= READ_BUFFER_BYTES {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.traffic.unsent.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn new_codec(received: &[u8]) -> Box<WebSocketContext> {
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(0)
        .max_write_buffer_size(2 * WEBSOCKET_MESSAGE_BYTES_MAX)
        .max_frame_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX))
        .max_message_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX));
    Box::new(WebSocketContext::from_partially_read(received.to_vec(), Role::Server, Some(config)))
}

/// Returns the length of the shortest frame in which a client can send a message.
fn framed_length(message: &Message) -> usize {
    let header = FrameHeader { mask: Some([0; 4]), ..FrameHeader::default() };
    header.len(message.len() as u64) + message.len()
}

impl MaybeWebSocket {
    pub(in crate::server) fn wrap(inner: Box<dyn ClientStream>) -> Self {
        Self { inner, upgraded: OnceLock::new() }
    }

    /// Switches to frames, which begin with the bytes that were `received` after the handshake.
    pub(in crate::server) fn upgrade(
        &self,
        received: &[u8],
        is_proxied: bool,
        origin: Option<Box<str>>,
        metrics: &Metrics,
    ) {
        let undecoded = received.len();
        let state = WebSocketState {
            codec: (undecoded > 0).then(|| new_codec(received)),
            traffic: FrameTraffic { allowance: JUNK_BYTES_MAX, undecoded, unsent: Vec::new() },
            unread: Bytes::new(),
            is_readable: undecoded > 0,
            has_ended: false,
            is_finishing: false,
            is_proxied,
            origin,
            fault: None,
            _counted: GaugeGuard::raise(metrics.websockets.clone()),
        };
        let _ = self.upgraded.set(Box::new(Mutex::new(state)));
    }

    pub(in crate::server) fn is_websocket(&self) -> bool {
        self.upgraded.get().is_some()
    }

    /// Returns whether the stream is a WebSocket that came through a trusted proxy.
    pub(in crate::server) fn is_proxied(&self) -> bool {
        self.state().is_some_and(|state| state.is_proxied)
    }

    /// Returns the origin of the page, if the stream is a browser's WebSocket.
    pub(in crate::server) fn origin(&self) -> Option<Box<str>> {
        self.state()?.origin.clone()
    }

    /// Returns the fault that has ended the input, if any.
    pub(in crate::server) fn fault(&self) -> Option<FrameFault> {
        self.state()?.fault
    }

    /// Sends the close frame of a refusal.
    pub(in crate::server) fn refuse(&self, refusal: WebRefusal) {
        if let Some(mut state) = self.state() {
            state.close(&*self.inner, CloseCode::Policy, &refusal.to_string());
        }
    }

    fn state(&self) -> Option<MutexGuard<'_, WebSocketState>> {
        self.upgraded.get().map(|state| mutex::lock(state))
    }
}

impl WebSocketState {
    fn read(&mut self, buffer: &mut [u8], inner: &dyn ClientStream) -> io::Result<usize> {
        self.is_readable = true;
        let decoded = self.decode(inner);
        // Send any reply to a ping or a close frame. Ignore errors, because the next read reports a
        // broken connection.
        let _ = self.flush(inner);
        decoded?;
        let count = buffer.len().min(self.unread.len());
        buffer[..count].copy_from_slice(&self.unread.split_to(count));
        if self.unread.is_empty() {
            self.unread = Bytes::new(); // an empty slice would keep the codec's buffer alive
            self.is_readable = self.has_ended || self.traffic.undecoded > 0;
        }
        Ok(count)
    }

    /// Reads frames until there is a payload, or the input has ended.
    fn decode(&mut self, inner: &dyn ClientStream) -> io::Result<()> {
        while self.unread.is_empty() && !self.has_ended {
            let (codec, traffic) =
                (self.codec.get_or_insert_with(|| new_codec(&[])), &mut self.traffic);
            let message = match codec.read(&mut FrameIo { inner, traffic }) {
                Ok(message) => message,
                Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => {
                    self.is_readable = false;
                    return Err(error);
                }
                Err(error) => return self.fail(error, inner),
            };
            traffic.undecoded = traffic.undecoded.saturating_sub(framed_length(&message));
            self.has_ended = message.is_close();
            if message.is_binary() || message.is_text() {
                self.unread = message.into_data();
                let earned = ALLOWANCE_PER_BYTE * self.unread.len();
                traffic.allowance = JUNK_BYTES_MAX.min(traffic.allowance + earned);
            }
        }
        Ok(())
    }

    /// Ends the input. If the client caused the error, it gets a close frame with the reason.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other errors are invalid frames")]
    fn fail(&mut self, error: Error, inner: &dyn ClientStream) -> io::Result<()> {
        use tungstenite::error::ProtocolError::ResetWithoutClosingHandshake;
        self.has_ended = true;
        let (fault, code) = match error {
            // A closed tab sends no close frame.
            Error::Protocol(ResetWithoutClosingHandshake)
            | Error::ConnectionClosed
            | Error::AlreadyClosed => return Ok(()),
            Error::Io(error) if error.kind() != ErrorKind::QuotaExceeded => return Err(error),
            Error::Io(_) => (FrameFault::Flood, CloseCode::Policy),
            Error::Capacity(_) => (FrameFault::TooLarge, CloseCode::Size),
            _ => (FrameFault::Invalid, CloseCode::Protocol),
        };
        self.fault = Some(fault);
        self.close(inner, code, &fault.to_string());
        Err(io::Error::other(fault))
    }

    /// Queues a close frame, unless the WebSocket is already closing.
    fn close(&mut self, inner: &dyn ClientStream, code: CloseCode, reason: &str) {
        let mut io = FrameIo { inner, traffic: &mut self.traffic };
        let codec = self.codec.get_or_insert_with(|| new_codec(&[]));
        // Ignore errors, because the next flush reports a broken connection.
        let _ = codec.close(&mut io, Some(CloseFrame { code, reason: reason.into() }));
    }

    /// Writes buffered frames, then the FIN if it is due. Returns true if nothing is left.
    fn flush(&mut self, inner: &dyn ClientStream) -> io::Result<bool> {
        loop {
            let mut io = FrameIo { inner, traffic: &mut self.traffic };
            let has_all = match self.codec.as_mut().map(|codec| codec.flush(&mut io)) {
                None | Some(Ok(()) | Err(Error::ConnectionClosed)) => true,
                Some(Err(Error::Io(error))) if error.kind() == ErrorKind::WouldBlock => false,
                Some(Err(error)) => return Err(io::Error::other(error)),
            };
            let (unsent, is_last) = (&mut self.traffic.unsent, self.is_finishing && has_all);
            if unsent.is_empty() {
                break;
            }
            match if is_last { inner.try_write_last(unsent) } else { inner.try_write(unsent) } {
                Ok(taken) => *unsent = unsent.split_off(taken),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
            self.is_finishing &= !(is_last && unsent.is_empty());
        }
        self.codec.take_if(|codec| self.traffic.undecoded == 0 && codec.can_write());
        if std::mem::take(&mut self.is_finishing) {
            inner.finish()?;
        }
        inner.try_flush()
    }

    /// Writes at most one frame. Bytes that the socket does not accept are buffered, and further
    /// writes return `WouldBlock` until they are sent. The last frame shares a packet with the
    /// close frame and the FIN.
    fn write(
        &mut self,
        bytes: &[u8],
        is_last: bool,
        inner: &dyn ClientStream,
    ) -> io::Result<usize> {
        if !self.flush(inner)? {
            return Err(ErrorKind::WouldBlock.into());
        } else if self.codec.as_ref().is_some_and(|codec| !codec.can_write()) {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let taken = bytes.len().min(WEBSOCKET_MESSAGE_BYTES_MAX);
        let frame = Frame::message(bytes[..taken].to_vec(), OpCode::Data(Data::Binary), true);
        self.traffic.unsent.reserve(frame.len());
        frame.format(&mut self.traffic.unsent).map_err(io::Error::other)?;
        if is_last && taken == bytes.len() { self.finish(inner) } else { self.flush(inner) }?;
        Ok(taken)
    }

    fn finish(&mut self, inner: &dyn ClientStream) -> io::Result<bool> {
        self.close(inner, CloseCode::Normal, "");
        self.is_finishing = true;
        self.flush(inner)
    }
}

impl ClientStream for MaybeWebSocket {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.state() {
            Some(mut state) => state.read(buffer, &*self.inner),
            None => self.inner.try_read(buffer),
        }
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self.state() {
            Some(mut state) => state.write(bytes, false, &*self.inner),
            None => self.inner.try_write(bytes),
        }
    }

    fn try_write_last(&self, bytes: &[u8]) -> io::Result<usize> {
        match self.state() {
            Some(mut state) => state.write(bytes, true, &*self.inner),
            None => self.inner.try_write_last(bytes),
        }
    }

    fn try_flush(&self) -> io::Result<bool> {
        match self.state() {
            Some(mut state) => state.flush(&*self.inner),
            None => self.inner.try_flush(),
        }
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.state().is_some_and(|state| state.is_readable) {
            return Poll::Ready(Ok(()));
        }
        self.inner.poll_readable(context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner.poll_writable(context)
    }

    fn broken(&self) -> BoxFuture<'_, ()> {
        self.inner.broken()
    }

    fn finish(&self) -> io::Result<()> {
        let Some(mut state) = self.state() else { return self.inner.finish() };
        state.finish(&*self.inner).map(drop)
    }

    fn abort(&self) {
        self.inner.abort();
    }

    fn local_ip(&self) -> Option<IpAddr> {
        self.inner.local_ip()
    }

    fn peer_port(&self) -> Option<u16> {
        self.inner.peer_port()
    }

    fn enlarge_buffers(&self) {
        self.inner.enlarge_buffers();
    }

    fn is_closed_by_peer(&self) -> bool {
        self.inner.is_closed_by_peer()
    }

    fn time_since_last_data(&self) -> Duration {
        self.inner.time_since_last_data()
    }

    fn is_acknowledged(&self) -> io::Result<bool> {
        self.inner.is_acknowledged()
    }
}
