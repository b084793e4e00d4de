//! The two unidirectional streams that each end opens: first one for acknowledgements, then one for
//! reliable messages. They are separate so that an acknowledgement never waits behind messages that
//! are lost, blocked or unread.

use bytes::Bytes;
use noq_proto::{Connection, Dir, ReadError, StreamId};

use crate::{
    client::core::link::queue::ReliableMessage,
    wire::frames::{FrameDecoder, MalformedFrame, StreamFrame},
};

pub(super) const STREAM_COUNT: u8 = 2;

/// The flow control window of a stream, and the limit on unacknowledged data. 100 Mbit/s at a
/// round-trip time of 200 ms needs 2.5 MB.
pub(super) const WINDOW_BYTES: u32 = 4 << 20;

/// Acknowledgements may exceed the limit on unacknowledged data by this much.
const ACK_RESERVE_BYTES: u64 = 64 * 1024;

/// Messages pass to and from the library in batches of about this size.
const BATCH_BYTES: usize = 32 * 1024;

/// The streams of an established connection.
#[derive(Debug)]
pub(super) struct LinkStreams {
    acks_out: FrameWriter,
    messages_out: FrameWriter,
    acks_in: FrameReader,
    messages_in: FrameReader,
    unsent_ack: Option<u32>,
    next_message: Option<ReliableMessage>,
}

impl LinkStreams {
    /// Opens the streams. Returns `None` if the peer does not allow them.
    pub(super) fn open(connection: &mut Connection) -> Option<Self> {
        let acks = connection.streams().open(Dir::Uni)?;
        let messages = connection.streams().open(Dir::Uni)?;
        connection.send_stream(acks).set_priority(1).ok()?;
        let peer = !connection.side();
        let reader = |index| FrameReader {
            id: StreamId::new(peer, Dir::Uni, index),
            is_open: false,
            decoder: FrameDecoder::default(),
        };
        Some(Self {
            acks_out: FrameWriter::new(acks),
            messages_out: FrameWriter::new(messages),
            acks_in: reader(0),
            messages_in: reader(1),
            unsent_ack: None,
            next_message: None,
        })
    }

    /// Accepts the streams that the peer has opened.
    pub(super) fn accept(&mut self, connection: &mut Connection) {
        while let Some(id) = connection.streams().accept(Dir::Uni) {
            for reader in [&mut self.acks_in, &mut self.messages_in] {
                reader.is_open |= reader.id == id;
            }
        }
    }

    /// Queues a message. Returns false if there is no room.
    pub(super) fn send(&mut self, connection: &mut Connection, message: &ReliableMessage) -> bool {
        let out = &mut self.messages_out;
        if out.batch.len() >= BATCH_BYTES {
            out.flush(connection);
        }
        let has_room = out.batch.len() < BATCH_BYTES;
        if has_room {
            let frame =
                StreamFrame::Message { broadcast: message.broadcast, bytes: &message.bytes };
            frame.encode(&mut out.batch);
        }
        has_room
    }

    pub(super) fn send_ack(&mut self, count: u32) {
        self.unsent_ack = Some(count);
    }

    /// Hands the library as much as flow control allows.
    pub(super) fn flush(&mut self, connection: &mut Connection) {
        if let Some(count) = self.unsent_ack.take_if(|_| self.acks_out.is_empty()) {
            StreamFrame::Ack(count).encode(&mut self.acks_out.batch);
        }
        if !self.acks_out.is_empty() {
            connection.set_send_window(u64::from(WINDOW_BYTES) + ACK_RESERVE_BYTES);
            self.acks_out.flush(connection);
            connection.set_send_window(WINDOW_BYTES.into());
        }
        self.messages_out.flush(connection);
    }

    /// Returns the latest acknowledgement that has arrived since the last call.
    pub(super) fn poll_ack(&mut self, connection: &mut Connection) -> Decoded<u32> {
        let mut latest = None;
        while let Some(count) = self.acks_in.next(connection, |frame| match frame {
            StreamFrame::Ack(count) => Some(count),
            StreamFrame::Message { .. } => None,
        })? {
            latest = Some(count);
        }
        Ok(latest)
    }

    /// Decodes the next message into [`Self::next_message`], unless one is waiting there.
    pub(super) fn read_ahead(&mut self, connection: &mut Connection) -> Result<(), MalformedFrame> {
        if self.next_message.is_none() {
            self.next_message = self.messages_in.next(connection, |frame| match frame {
                StreamFrame::Message { broadcast, bytes } => {
                    Some(ReliableMessage { broadcast, bytes: bytes.into() })
                }
                StreamFrame::Ack(_) => None,
            })?;
        }
        Ok(())
    }

    pub(super) fn next_message(&mut self) -> &mut Option<ReliableMessage> {
        &mut self.next_message
    }
}

type Decoded<T> = Result<Option<T>, MalformedFrame>;

#[derive(Debug)]
struct FrameWriter {
    id: StreamId,
    /// The rest of a batch that flow control has held back.
    blocked: Bytes,
    /// The frames that follow it.
    batch: Vec<u8>,
}

impl FrameWriter {
    fn new(id: StreamId) -> Self {
        Self { id, blocked: Bytes::new(), batch: Vec::new() }
    }

    fn is_empty(&self) -> bool {
        self.blocked.is_empty() && self.batch.is_empty()
    }

    /// Hands batches to the library without copying them.
    fn flush(&mut self, connection: &mut Connection) {
        while !self.is_empty() {
            if self.blocked.is_empty() {
                let next = Vec::with_capacity(self.batch.len());
                self.batch.shrink_to_fit();
                self.blocked = std::mem::replace(&mut self.batch, next).into();
            }
            // If the peer has stopped the stream, the link's delivery timeout ends the wait.
            let mut chunks = std::slice::from_mut(&mut self.blocked);
            if connection.send_stream(self.id).write_chunks(&mut chunks).is_err() {
                return;
            }
        }
    }
}

#[derive(Debug)]
struct FrameReader {
    id: StreamId,
    is_open: bool,
    decoder: FrameDecoder,
}

impl FrameReader {
    /// Returns the next frame. `convert` returns `None` for one that is wrong for this stream.
    fn next<T>(
        &mut self,
        connection: &mut Connection,
        convert: impl Fn(StreamFrame<'_>) -> Option<T>,
    ) -> Decoded<T> {
        loop {
            if let Some(frame) = self.decoder.next()? {
                return convert(frame).map(Some).ok_or(MalformedFrame);
            }
            if !self.is_open || self.read(connection)? == 0 {
                return Ok(None);
            }
        }
    }

    /// Moves a batch to the decoder, and returns its size. The streams last as long as the
    /// connection, so it is an error if one ends.
    fn read(&mut self, connection: &mut Connection) -> Result<usize, MalformedFrame> {
        let mut stream = connection.recv_stream(self.id);
        let mut chunks = stream.read(true).map_err(|_| MalformedFrame)?;
        let mut count = 0;
        while count < BATCH_BYTES {
            match chunks.next(BATCH_BYTES) {
                Ok(Some(chunk)) => {
                    count += chunk.bytes.len();
                    self.decoder.push(&chunk.bytes);
                }
                Err(ReadError::Blocked) => break,
                Ok(None) | Err(_) => return Err(MalformedFrame),
            }
        }
        Ok(count)
    }
}
