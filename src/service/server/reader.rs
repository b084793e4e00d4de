//! Reads a client's bytes and buffers them until they decode into messages.

use std::{future::poll_fn, io};

use super::{Protocol, connection::Connection, stream::ClientStream};
use crate::wire::{Decoder, Object, WireError, decoder::WireEvent};

/// A decoder and the received bytes that it has not consumed yet.
pub(super) struct RequestReader {
    decoder: Decoder,
    unread: Vec<u8>,
}

impl RequestReader {
    pub(super) fn new(protocol: Protocol) -> Self {
        Self { decoder: Decoder::new(protocol.dialect()), unread: Vec::new() }
    }

    /// Stops accepting the legacy dialect; later messages must be JSON.
    pub(super) fn expect_json(&mut self) {
        self.decoder.expect_json();
    }

    /// Sets whether the next message may be an ACCESS, which has a higher size limit.
    pub(super) fn await_access(&mut self, awaits_access: bool) {
        self.decoder.await_access(awaits_access);
    }

    /// Appends received bytes.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Returns the bytes that have not been decoded.
    pub(super) fn unread(&self) -> &[u8] {
        &self.unread
    }

    /// Decodes the next message, or error, from the buffered bytes.
    pub(super) fn next_object(&mut self) -> Option<Result<Object, WireError>> {
        self.decode(Decoder::next)
    }

    /// Decodes the next message or error while the client's protocol is not known yet. Unlike
    /// [`Self::next_object`], it also reports when a too large or too deeply nested message asks
    /// for protocol 2.
    pub(super) fn next_event(&mut self) -> Option<WireEvent> {
        self.decode(Decoder::next_event)
    }

    fn decode<T>(&mut self, next: impl FnOnce(&mut Decoder, &mut &[u8]) -> T) -> T {
        let mut rest = self.unread.as_slice();
        let decoded = next(&mut self.decoder, &mut rest);
        let read = self.unread.len() - rest.len();
        self.unread.drain(..read);
        if self.unread.is_empty() {
            self.unread = Vec::new(); // a silent client holds no buffer
        }
        decoded
    }
}

/// The result of one read.
pub(super) enum Read {
    Bytes(usize),
    /// No bytes are available yet.
    Nothing,
    /// The client closed its sending side.
    End,
}

/// Waits for something to read.
pub(super) async fn readable(stream: &dyn ClientStream) -> io::Result<()> {
    poll_fn(|context| stream.poll_readable(context)).await
}

/// Reads once and passes the bytes to `take`. The buffer is on the stack, so a waiting session
/// holds none. It fits many requests, so one read normally empties the socket.
pub(super) fn receive(connection: &Connection, take: impl FnOnce(&[u8])) -> io::Result<Read> {
    let mut buffer = [0; 2048];
    match connection.stream().try_read(&mut buffer) {
        Ok(0) => Ok(Read::End),
        Ok(count) => {
            take(&buffer[..count]);
            Ok(Read::Bytes(count))
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Read::Nothing),
        Err(error) => Err(error),
    }
}
