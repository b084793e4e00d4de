//! Length-prefixed, checksummed framing of RPC messages. Integers are little-endian:
//!
//! ```text
//! length u32 | crc32 u32 | id u64 | body          length and crc32 cover id and body
//! ```
//!
//! The body is one message, encoded by [`crate::base::codec`]. A response carries the id of its
//! request. The length is checked against [`RPC_FRAME_BYTES_MAX`], and the buffer grows only as
//! bytes arrive, so a forged length allocates nothing.

use std::io;

use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::base::{
    codec::{self, Newer, Undecodable},
    limits::RPC_FRAME_BYTES_MAX,
};

/// The size of the header: length, checksum and id.
const HEADER_BYTES: usize = 16;

/// The size of the id, which the length field counts in addition to the body.
const ID_BYTES: usize = 8;

/// The offset of the first byte that the length and the checksum cover.
const COVERED_FROM: usize = HEADER_BYTES - ID_BYTES;

/// The size of one read from the connection.
const READ_BYTES: usize = 64 * 1024;

/// A buffer that has grown beyond this is freed once it is empty.
const BUFFER_BYTES_KEPT: usize = 1024 * 1024;

/// One message, not yet decoded.
#[derive(Debug, PartialEq, Eq)]
pub struct RpcFrame {
    /// The id of the request. A response carries the id of its request.
    pub id: u64,
    /// The contents.
    pub body: Vec<u8>,
}

/// Why a frame could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum RpcFrameError {
    /// The checksum does not match the contents.
    #[error("the checksum of a frame does not match")]
    Checksum,
    /// The connection failed, or ended within a frame.
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    /// The length is above the limit, or below the minimum.
    #[error("a frame of {0} bytes exceeds the limit of {RPC_FRAME_BYTES_MAX}")]
    Length(usize),
    /// The body does not decode as the expected type of message.
    #[error("the body of a frame cannot be decoded")]
    Malformed,
    /// The body is of a rules version that this binary does not know.
    #[error("the body of a frame was {0}")]
    Newer(Newer),
}

/// Encodes a message as a frame.
///
/// # Errors
/// If the frame would exceed the size limit.
pub(in crate::cluster) fn encode<T: Serialize>(
    id: u64,
    message: &T,
) -> Result<Vec<u8>, RpcFrameError> {
    let frame = vec![0; HEADER_BYTES];
    seal(id, codec::append(message, frame))
}

/// Fills in the header of a frame whose body is in place behind [`HEADER_BYTES`] bytes.
fn seal(id: u64, mut frame: Vec<u8>) -> Result<Vec<u8>, RpcFrameError> {
    let length = frame.len() - COVERED_FROM;
    if length > RPC_FRAME_BYTES_MAX {
        return Err(RpcFrameError::Length(length));
    }
    let prefix = u32::try_from(length).expect("the limit is below 4 GiB");
    frame[COVERED_FROM..HEADER_BYTES].copy_from_slice(&id.to_le_bytes());
    let check = crc32fast::hash(&frame[COVERED_FROM..]);
    frame[..4].copy_from_slice(&prefix.to_le_bytes());
    frame[4..COVERED_FROM].copy_from_slice(&check.to_le_bytes());
    Ok(frame)
}

/// Builds a frame with a raw body of `length` bytes, which `fill` writes in place.
///
/// # Errors
/// If `fill` fails, or the frame would exceed the size limit.
pub(in crate::cluster) fn encode_raw(
    id: u64,
    length: usize,
    fill: impl FnOnce(&mut [u8]) -> io::Result<()>,
) -> Result<Vec<u8>, RpcFrameError> {
    let mut frame = vec![0; HEADER_BYTES + length];
    fill(&mut frame[HEADER_BYTES..])?;
    seal(id, frame)
}

/// Decodes the body of a frame.
///
/// # Errors
/// If the body is not exactly one encoded `T`.
pub(in crate::cluster) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, RpcFrameError> {
    codec::decode(body).map_err(|error| match error {
        Undecodable::Newer(newer) => RpcFrameError::Newer(newer),
        Undecodable::Malformed => RpcFrameError::Malformed,
    })
}

/// The result of one step of an [`RpcFrameReader`].
#[derive(Debug)]
pub(in crate::cluster) enum ReadStep {
    /// A frame is complete.
    Frame(RpcFrame),
    /// Bytes have arrived, and they end inside a frame.
    Part,
    /// The connection has ended between frames.
    End,
}

/// Reads frames from a byte stream.
#[derive(Debug)]
pub struct RpcFrameReader<R> {
    input: R,
    buffer: Vec<u8>,
    /// The offset in `buffer` of the first byte that has not been consumed.
    from: usize,
    /// The bytes that have arrived since the last call of `take_arrived_bytes`.
    arrived_bytes: usize,
}

impl<R: AsyncRead + Unpin> RpcFrameReader<R> {
    /// Creates a reader. `input` must be at the start of a frame.
    pub fn new(input: R) -> Self {
        Self { input, buffer: Vec::new(), from: 0, arrived_bytes: 0 }
    }

    /// Returns the next frame; `None` if the connection ends between frames. Cancel safe.
    ///
    /// # Errors
    /// If the connection fails, or carries an invalid frame.
    pub async fn next(&mut self) -> Result<Option<RpcFrame>, RpcFrameError> {
        loop {
            match self.advance().await? {
                ReadStep::Frame(frame) => return Ok(Some(frame)),
                ReadStep::Part => {}
                ReadStep::End => return Ok(None),
            }
        }
    }

    /// As [`Self::next`], but reads from the connection at most once, so that the caller sees the
    /// progress of a large frame.
    pub(in crate::cluster) async fn advance(&mut self) -> Result<ReadStep, RpcFrameError> {
        if let Some(frame) = self.take()? {
            return Ok(ReadStep::Frame(frame));
        }
        self.reserve();
        let bytes = self.input.read_buf(&mut self.buffer).await?;
        self.arrived_bytes = self.arrived_bytes.saturating_add(bytes);
        match bytes {
            0 if self.is_between_frames() => Ok(ReadStep::End),
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            _ => Ok(self.take()?.map_or(ReadStep::Part, ReadStep::Frame)),
        }
    }

    /// Returns whether every byte that has arrived has been returned in a frame.
    pub(in crate::cluster) fn is_between_frames(&self) -> bool {
        self.buffer.len() == self.from
    }

    /// Returns how many bytes have arrived since the last call.
    pub(in crate::cluster) fn take_arrived_bytes(&mut self) -> usize {
        std::mem::take(&mut self.arrived_bytes)
    }

    /// Takes the next frame from the buffer, if it has arrived completely.
    fn take(&mut self) -> Result<Option<RpcFrame>, RpcFrameError> {
        let arrived = &self.buffer[self.from..];
        let Some((prefix, rest)) = arrived.split_first_chunk::<4>() else { return Ok(None) };
        let length = u32::from_le_bytes(*prefix) as usize;
        if !(ID_BYTES..=RPC_FRAME_BYTES_MAX).contains(&length) {
            return Err(RpcFrameError::Length(length));
        }
        let Some((check, rest)) = rest.split_first_chunk::<4>() else { return Ok(None) };
        let Some(covered) = rest.get(..length) else { return Ok(None) };
        if crc32fast::hash(covered) != u32::from_le_bytes(*check) {
            return Err(RpcFrameError::Checksum);
        }
        let (id, body) = covered.split_first_chunk().expect("the length was checked");
        let frame = RpcFrame { id: u64::from_le_bytes(*id), body: body.to_vec() };
        self.from += COVERED_FROM + length;
        Ok(Some(frame))
    }

    fn reserve(&mut self) {
        self.buffer.drain(..self.from);
        self.from = 0;
        if self.buffer.is_empty() && self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
        self.buffer.reserve(READ_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    /// Feeds these pieces to a reader. Returns the frames, and whether reading ended with an error.
    fn read(pieces: Vec<Vec<u8>>) -> (Vec<RpcFrame>, bool) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let (mut far, near) = tokio::io::duplex(1 << 20);
            let writing = async {
                for piece in pieces {
                    let _ = tokio::io::AsyncWriteExt::write_all(&mut far, &piece).await;
                    tokio::task::yield_now().await;
                }
                drop(far);
            };
            let reading = async {
                let mut frames = Vec::new();
                let mut reader = RpcFrameReader::new(near);
                loop {
                    match reader.next().await {
                        Ok(Some(frame)) => frames.push(frame),
                        Ok(None) => return (frames, false),
                        Err(_) => return (frames, true),
                    }
                }
            };
            tokio::join!(writing, reading).1
        })
    }

    fn cut_up(bytes: &[u8], sizes: &[usize]) -> Vec<Vec<u8>> {
        let (mut rest, mut pieces) = (bytes, Vec::new());
        for size in sizes {
            let (piece, after) = rest.split_at((*size).min(rest.len()));
            pieces.push(piece.to_vec());
            rest = after;
        }
        pieces.push(rest.to_vec());
        pieces
    }

    fn bytes(most: usize) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(any::<u8>(), 0..most)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn rpc_frames_round_trip_however_the_stream_is_split(
            messages in prop::collection::vec((any::<u64>(), bytes(300)), 0..8),
            sizes in prop::collection::vec(0_usize..200, 0..12),
        ) {
            let mut bytes = Vec::new();
            for (id, body) in &messages {
                bytes.extend(encode(*id, body).unwrap());
            }
            let (frames, failed) = read(cut_up(&bytes, &sizes));
            prop_assert!(!failed);
            let decoded: Vec<(u64, Vec<u8>)> =
                frames.iter().map(|frame| (frame.id, decode(&frame.body).unwrap())).collect();
            prop_assert_eq!(decoded, messages);
        }

        #[test]
        fn a_corrupt_rpc_frame_is_rejected(
            body in bytes(200), at in any::<prop::sample::Index>(),
            flip in 1_u8..,
        ) {
            let mut bytes = encode(7, &body).unwrap();
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            let (frames, failed) = read(vec![bytes]);
            prop_assert!(frames.is_empty() && failed);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic_the_frame_reader(bytes in bytes(400)) {
            let _ = read(vec![bytes.clone()]);
            let _ = decode::<super::super::RpcRequest>(&bytes);
            let _ = decode::<super::super::Response>(&bytes);
        }
    }

    #[test]
    fn a_frame_length_alone_allocates_no_memory() {
        let most = u32::try_from(RPC_FRAME_BYTES_MAX).unwrap().to_le_bytes();
        let mut reader = RpcFrameReader::new(tokio::io::empty());
        reader.buffer.extend(most);
        assert!(reader.take().unwrap().is_none());
        reader.reserve();
        assert!(reader.buffer.capacity() <= 2 * READ_BYTES);
        for length in [0, 7, RPC_FRAME_BYTES_MAX as u32 + 1, u32::MAX] {
            reader.buffer = length.to_le_bytes().to_vec();
            assert_matches!(reader.take(), Err(RpcFrameError::Length(_)), "{length}");
        }
        assert_matches!(
            encode_raw(0, RPC_FRAME_BYTES_MAX, |_| Ok(())),
            Err(RpcFrameError::Length(_))
        );
    }
}
