//! The five unidirectional streams that each end opens, in this order: acknowledgements and
//! messages for the neighbour alone, then control frames, entries and addressed messages of
//! end-to-end delivery. They are separate so that nothing waits behind other data that is lost,
//! blocked or unread.

use bytes::Bytes;
use noq_proto::{Connection, Dir, ReadError, StreamId};

use crate::{
    client::core::channel::{NeighbourMessage, OutStream},
    wire::{
        direct::{ControlStreamFrame, DirectFrame},
        entry_stream::EntryStreamFrame,
        frames::{FrameDecoder, MalformedFrame, StreamFrame},
    },
};

pub(super) const STREAM_COUNT: u8 = 5;

/// The flow control window of a stream, and the limit on unacknowledged data. 100 Mbit/s at a
/// round-trip time of 200 ms needs 2.5 MB.
pub(super) const WINDOW_BYTES: u32 = 4 << 20;

/// Acknowledgements may exceed the limit on unacknowledged data, up to this.
const URGENT_WINDOW_BYTES: u64 = WINDOW_BYTES as u64 + 64 * 1024;

const DATA_WINDOW_BYTES_MIN: u64 = 128 * 1024;

/// Messages pass to and from the library in batches of about this size.
const BATCH_BYTES: usize = 32 * 1024;

/// The streams of an established connection.
#[derive(Debug)]
pub(in crate::client::core::link) struct LinkStreams {
    acks_out: FrameWriter,
    messages_out: FrameWriter,
    acks_in: FrameReader,
    messages_in: FrameReader,
    controls_out: FrameWriter,
    entries_out: FrameWriter,
    controls_in: FrameReader,
    entries_in: FrameReader,
    direct_out: FrameWriter,
    direct_in: FrameReader,
    /// The limit on unacknowledged data up to which entries and addressed messages are written.
    data_window: u64,
    unsent_ack: Option<u32>,
    next_message: Option<NeighbourMessage>,
}

impl LinkStreams {
    /// Opens the streams. Returns `None` if the peer does not allow them.
    pub(super) fn open(connection: &mut Connection) -> Option<Self> {
        let acks = connection.streams().open(Dir::Uni)?;
        let messages = connection.streams().open(Dir::Uni)?;
        let controls = connection.streams().open(Dir::Uni)?;
        let entries = connection.streams().open(Dir::Uni)?;
        let direct = connection.streams().open(Dir::Uni)?;
        connection.send_stream(acks).set_priority(1).ok()?;
        connection.send_stream(controls).set_priority(1).ok()?;
        let peer = !connection.side();
        let reader = |index| FrameReader {
            id: StreamId::new(peer, Dir::Uni, index),
            is_readable: false,
            decoder: FrameDecoder::default(),
        };
        Some(Self {
            acks_out: FrameWriter::new(acks),
            messages_out: FrameWriter::new(messages),
            acks_in: reader(0),
            messages_in: reader(1),
            controls_out: FrameWriter::new(controls),
            entries_out: FrameWriter::new(entries),
            controls_in: reader(2),
            entries_in: reader(3),
            direct_out: FrameWriter::new(direct),
            direct_in: reader(4),
            data_window: 0,
            unsent_ack: None,
            next_message: None,
        })
    }

    /// Accepts the streams that the peer has opened.
    pub(super) fn accept(&mut self, connection: &mut Connection) {
        while let Some(id) = connection.streams().accept(Dir::Uni) {
            self.mark_readable(id);
        }
    }

    /// Notes that a stream is new, or that data has arrived on it.
    pub(super) fn mark_readable(&mut self, id: StreamId) {
        for reader in [
            &mut self.acks_in,
            &mut self.messages_in,
            &mut self.controls_in,
            &mut self.entries_in,
            &mut self.direct_in,
        ] {
            reader.is_readable |= reader.id == id;
        }
    }

    /// Returns whether the library has been handed everything that was written.
    pub(super) fn is_flushed(&self) -> bool {
        let writers = [
            &self.acks_out,
            &self.messages_out,
            &self.controls_out,
            &self.entries_out,
            &self.direct_out,
        ];
        self.unsent_ack.is_none() && writers.into_iter().all(FrameWriter::is_empty)
    }

    /// Queues a message. Returns false if there is no room.
    pub(super) fn send(&mut self, connection: &mut Connection, message: &[u8]) -> bool {
        let out = &mut self.messages_out;
        if out.batch.len() >= BATCH_BYTES {
            out.flush(connection);
        }
        let has_room = out.batch.len() < BATCH_BYTES;
        if has_room {
            StreamFrame::Message(message).encode(&mut out.batch);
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
        self.acks_out.flush_within(connection, URGENT_WINDOW_BYTES);
        self.controls_out.flush_within(connection, URGENT_WINDOW_BYTES);
        self.messages_out.flush(connection);
        let [entries, direct] = self.data_windows();
        self.entries_out.flush_within(connection, entries);
        self.direct_out.flush_within(connection, direct);
        if self.direct_out.is_empty() || self.entries_out.is_empty() {
            self.direct_out.streak = 0;
            self.entries_out.streak = 0;
        }
    }

    /// Has `encode` append frames while there is room. No more data is queued than keeps the path
    /// busy, because here it can no longer be overtaken by the messages of other senders.
    pub(super) fn send_frames(
        &mut self,
        connection: &mut Connection,
        stream: OutStream,
        congestion_window: u64,
        encode: impl FnMut(&mut Vec<u8>) -> bool,
    ) {
        let wanted = congestion_window.saturating_mul(2).max(DATA_WINDOW_BYTES_MIN);
        self.data_window = wanted.min(WINDOW_BYTES.into());
        let [entries, direct] = self.data_windows();
        match stream {
            OutStream::Control => self.controls_out.fill(connection, URGENT_WINDOW_BYTES, encode),
            OutStream::Entries => self.entries_out.fill(connection, entries, encode),
            OutStream::Direct => self.direct_out.fill(connection, direct, encode),
        }
    }

    /// Returns the windows of entries and of addressed messages. Whichever is written first would
    /// take all room, so while both have data, the one that has had more gets a smaller window.
    fn data_windows(&self) -> [u64; 2] {
        let whole = self.data_window;
        let part = self.data_window / 2;
        if self.direct_out.is_empty() || self.entries_out.is_empty() {
            [whole; 2]
        } else if self.direct_out.streak > self.entries_out.streak {
            [whole, part]
        } else {
            [part, whole]
        }
    }

    pub(in crate::client::core::link) fn poll_control(
        &mut self,
        connection: &mut Connection,
    ) -> Decoded<ControlStreamFrame> {
        self.controls_in.next(connection, ControlStreamFrame::length_max, ControlStreamFrame::parse)
    }

    pub(in crate::client::core::link) fn poll_entry(
        &mut self,
        connection: &mut Connection,
    ) -> Decoded<EntryStreamFrame> {
        self.entries_in.next(connection, EntryStreamFrame::length_max, EntryStreamFrame::parse)
    }

    pub(in crate::client::core::link) fn poll_direct(
        &mut self,
        connection: &mut Connection,
    ) -> Decoded<DirectFrame> {
        self.direct_in.next(connection, DirectFrame::length_max, DirectFrame::parse)
    }

    /// Returns the latest acknowledgement that has arrived since the last call.
    pub(super) fn poll_ack(&mut self, connection: &mut Connection) -> Decoded<u32> {
        let mut latest = None;
        while let Some(count) =
            self.acks_in.next_neighbour_frame(connection, |frame| match frame {
                StreamFrame::Ack(count) => Some(count),
                StreamFrame::Message(_) | StreamFrame::Unsigned => None,
            })?
        {
            latest = Some(count);
        }
        Ok(latest)
    }

    /// Decodes the next message into [`Self::next_message`], unless one is waiting there.
    pub(super) fn read_ahead(&mut self, connection: &mut Connection) -> Result<(), MalformedFrame> {
        if self.next_message.is_none() {
            self.next_message =
                self.messages_in.next_neighbour_frame(connection, |frame| match frame {
                    StreamFrame::Message(bytes) => Some(NeighbourMessage::Payload(bytes.into())),
                    StreamFrame::Unsigned => Some(NeighbourMessage::Unsigned),
                    StreamFrame::Ack(_) => None,
                })?;
        }
        Ok(())
    }

    pub(super) fn next_message(&mut self) -> &mut Option<NeighbourMessage> {
        &mut self.next_message
    }
}

pub(in crate::client::core::link) type Decoded<T> = Result<Option<T>, MalformedFrame>;

#[derive(Debug)]
struct FrameWriter {
    id: StreamId,
    /// The rest of a batch that flow control has held back.
    blocked: Bytes,
    /// The frames that follow it.
    batch: Vec<u8>,
    /// The bytes that it has written while another stream had some too.
    streak: usize,
}

impl FrameWriter {
    fn new(id: StreamId) -> Self {
        Self { id, blocked: Bytes::new(), batch: Vec::new(), streak: 0 }
    }

    fn is_empty(&self) -> bool {
        self.blocked.is_empty() && self.batch.is_empty()
    }

    /// Adds frames until `encode` has no more, or flow control holds a whole batch back.
    fn fill(
        &mut self,
        connection: &mut Connection,
        window: u64,
        mut encode: impl FnMut(&mut Vec<u8>) -> bool,
    ) {
        loop {
            if self.batch.len() >= BATCH_BYTES {
                self.flush_within(connection, window);
            }
            if self.batch.len() >= BATCH_BYTES || !encode(&mut self.batch) {
                return;
            }
        }
    }

    /// Flushes under another limit on the connection's unacknowledged data.
    fn flush_within(&mut self, connection: &mut Connection, window: u64) {
        if !self.is_empty() {
            connection.set_send_window(window);
            self.flush(connection);
            connection.set_send_window(WINDOW_BYTES.into());
        }
    }

    /// Hands batches to the library without copying them.
    fn flush(&mut self, connection: &mut Connection) {
        while !self.is_empty() {
            if self.blocked.is_empty() {
                // The spare room saves a slightly longer batch from being copied as it grows.
                let next = Vec::with_capacity(self.batch.len() + self.batch.len() / 8);
                self.batch.shrink_to_fit();
                self.blocked = std::mem::replace(&mut self.batch, next).into();
            }
            // If the peer has stopped the stream, the link's delivery timeout ends the wait.
            let mut chunks = std::slice::from_mut(&mut self.blocked);
            let Ok(written) = connection.send_stream(self.id).write_chunks(&mut chunks) else {
                return;
            };
            self.streak = self.streak.saturating_add(written);
        }
    }
}

#[derive(Debug)]
struct FrameReader {
    id: StreamId,
    /// Whether the library may have data. Asking it costs more than the rest of a quiet link's
    /// turn.
    is_readable: bool,
    decoder: FrameDecoder,
}

impl FrameReader {
    /// Returns the next frame. `convert` returns `None` for one that is wrong for this stream.
    fn next_neighbour_frame<T>(
        &mut self,
        connection: &mut Connection,
        convert: impl Fn(StreamFrame<'_>) -> Option<T>,
    ) -> Decoded<T> {
        let parse = |kind, body: &[u8]| StreamFrame::parse(kind, body).and_then(&convert);
        self.next(connection, StreamFrame::length_max, parse)
    }

    fn next<T>(
        &mut self,
        connection: &mut Connection,
        length_max: fn(u8) -> Option<usize>,
        parse: impl Fn(u8, &[u8]) -> Option<T>,
    ) -> Decoded<T> {
        loop {
            if let Some((kind, body)) = self.decoder.next_raw(length_max)? {
                return parse(kind, body).map(Some).ok_or(MalformedFrame);
            }
            if !self.is_readable || self.read(connection)? == 0 {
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
                Err(ReadError::Blocked) => {
                    self.is_readable = false;
                    break;
                }
                Ok(None) | Err(_) => return Err(MalformedFrame),
            }
        }
        Ok(count)
    }
}
