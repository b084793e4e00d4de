//! Encodes and decodes snapshot files. Integers are little-endian:
//!
//! ```text
//! "EMNETSNP" | format u32 | frame...
//! frame: length u32 | crc32 u32 | kind u8 | body          length and crc32 cover kind and body
//!   H    coded: cluster id, log position and members, the registry's metadata
//!   R    (serial, record) after (serial, record), each coded, by rising serial, at most 1 MiB
//!   E    coded: number of records, crc32 of every byte before this frame
//! ```
//!
//! A file has one `H`, any number of `R`, one `E`, and nothing after it. *Coded* is the encoding of
//! [`crate::base::codec`]. Format 2, that of version 0.2.0, has the same frames with other bodies.

use std::io::{self, Read, Write};

use super::header::{End, Header};
use crate::{
    base::{
        codec::{self, Newer, Undecodable},
        ids::ClusterId,
    },
    registry::{Record, Rules, Serial, Table},
    storage::error::Unusable,
};

const MAGIC: &[u8; 8] = b"EMNETSNP";

/// The version of the framing. The frames' contents are versioned separately, by the rules version.
const FORMAT: u32 = 3;

/// A frame of records is closed once it has this size, so that reading and sending go in steps.
const FRAME_BYTES_TARGET: usize = 256 * 1024;

/// A longer frame is rejected as corrupt before memory is allocated for it.
const FRAME_BYTES_MAX: usize = 1024 * 1024;

const HEADER: u8 = b'H';
const RECORDS: u8 = b'R';
const END: u8 = b'E';

/// Writes a whole snapshot; returns the checksum that its last frame holds.
pub(in crate::storage) fn write(
    out: &mut impl Write,
    header: &Header,
    records: &Table<Record>,
) -> io::Result<u32> {
    let mut out = Checked::new(out);
    out.write_all(MAGIC)?;
    out.write_all(&FORMAT.to_le_bytes())?;
    write_frame(&mut out, HEADER, &codec::encode(header))?;
    let mut body = Vec::with_capacity(FRAME_BYTES_TARGET);
    for pair in records.iter() {
        body = codec::append(&pair, body);
        if body.len() >= FRAME_BYTES_TARGET {
            write_frame(&mut out, RECORDS, &body)?;
            body.clear();
        }
    }
    write_frame(&mut out, RECORDS, &body)?;
    let records = u64::try_from(records.len()).expect("a table's length fits 64 bits");
    let check = out.check();
    write_frame(&mut out, END, &codec::encode(&End { records, check }))?;
    Ok(check)
}

fn write_frame(out: &mut impl Write, kind: u8, body: &[u8]) -> io::Result<()> {
    let length = u32::try_from(body.len() + 1).expect("frames are cut far below 4 GiB");
    let mut check = crc32fast::Hasher::new();
    check.update(&[kind]);
    check.update(body);
    out.write_all(&length.to_le_bytes())?;
    out.write_all(&check.finalize().to_le_bytes())?;
    out.write_all(&[kind])?;
    out.write_all(body)
}

/// A summary of a verified snapshot, without its records.
#[derive(Debug)]
pub(in crate::storage) struct Contents {
    /// The header.
    pub(in crate::storage) header: Header,
    /// The number of records.
    pub(in crate::storage) records: u64,
    /// The checksum of the whole file.
    pub(in crate::storage) check: u32,
}

/// Reads and verifies a whole snapshot, passing its records on in batches. The caller must discard
/// them if an error follows. Without a cluster id, any cluster's snapshot is accepted.
pub(in crate::storage) fn read(
    input: &mut impl Read,
    cluster: Option<ClusterId>,
    mut take: impl FnMut(Vec<(Serial, Record)>),
) -> Result<Contents, Unusable> {
    let (frames, header) = SnapshotFrames::open(input, FORMAT)?;
    let header: Header = codec::decode(&header)?;
    if header.meta.rules > Rules::NEWEST {
        return Err(Newer { found: header.meta.rules.0, newest: codec::NEWEST }.into());
    }
    if let Some(expected) = cluster.filter(|cluster| *cluster != header.cluster) {
        return Err(Unusable::Foreign { found: header.cluster, expected });
    }
    let End { records, check } = frames.read(codec::decode, |mut body| {
        let mut records = Vec::new();
        while !body.is_empty() {
            let (pair, rest) = codec::take(body)?;
            records.push(pair);
            body = rest;
        }
        let count = records.len();
        take(records);
        Ok(count)
    })?;
    Ok(Contents { header, records, check })
}

/// Returns whether the input begins like a snapshot of this format, and a reader of the whole
/// input. A pipe cannot be read twice.
pub(in crate::storage) fn has_format(
    mut input: impl Read,
    format: u32,
) -> Result<(bool, impl Read), Unusable> {
    let mut prologue = [0; 12];
    input.read_exact(&mut prologue).map_err(unreadable)?;
    let has_format = prologue == *[&MAGIC[..], &format.to_le_bytes()].concat();
    Ok((has_format, io::Cursor::new(prologue).chain(input)))
}

/// The frames of a snapshot after its header, whatever the encoding of their bodies.
pub(in crate::storage) struct SnapshotFrames<R>(Checked<R>);

impl<R: Read> SnapshotFrames<R> {
    /// Begins to read a snapshot of this format; also returns the body of its header.
    pub(in crate::storage) fn open(input: R, format: u32) -> Result<(Self, Vec<u8>), Unusable> {
        let mut input = Checked::new(input);
        let mut prologue = [0; 12];
        input.read_exact(&mut prologue).map_err(unreadable)?;
        let [magic @ .., a, b, c, d] = prologue;
        if magic != *MAGIC {
            return Err(damaged("it does not begin like a snapshot"));
        }
        // No checksum has been verified yet, so an unknown number may mean corruption or a newer
        // format.
        if u32::from_le_bytes([a, b, c, d]) != format {
            return Err(damaged(
                "its format is not known here: it is damaged, or a newer EMNetChain wrote it",
            ));
        }
        match read_frame(&mut input)? {
            (HEADER, body) => Ok((Self(input), body)),
            _ => Err(damaged("it has no header")),
        }
    }

    /// Reads the rest, and verifies that no frame is missing. `take` decodes a frame of records and
    /// returns their number.
    pub(in crate::storage) fn read(
        mut self,
        decode_end: fn(&[u8]) -> Result<End, Undecodable>,
        mut take: impl FnMut(&[u8]) -> Result<usize, Undecodable>,
    ) -> Result<End, Unusable> {
        let mut records = 0;
        loop {
            let check = self.0.check();
            match read_frame(&mut self.0)? {
                (RECORDS, body) => records += take(&body)? as u64,
                (END, body) => {
                    let end = decode_end(&body)?;
                    if (end.records, end.check) != (records, check) {
                        return Err(damaged("frames are missing from it"));
                    }
                    if self.0.read(&mut [0]).map_err(unreadable)? != 0 {
                        return Err(damaged("something follows its end"));
                    }
                    return Ok(end);
                }
                _ => return Err(damaged("it holds a frame of no known kind")),
            }
        }
    }
}

fn read_frame(input: &mut impl Read) -> Result<(u8, Vec<u8>), Unusable> {
    let mut prefix = [0; 8];
    input.read_exact(&mut prefix).map_err(unreadable)?;
    let [l0, l1, l2, l3, c0, c1, c2, c3] = prefix;
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if !(1..=FRAME_BYTES_MAX).contains(&length) {
        return Err(damaged("a frame has an impossible length"));
    }
    let mut body = vec![0; length];
    input.read_exact(&mut body).map_err(unreadable)?;
    if crc32fast::hash(&body) != u32::from_le_bytes([c0, c1, c2, c3]) {
        return Err(damaged("the checksum of a frame does not match"));
    }
    let kind = body.remove(0);
    Ok((kind, body))
}

fn unreadable(error: io::Error) -> Unusable {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        damaged("it is cut short")
    } else {
        Unusable::Io(error)
    }
}

fn damaged(what: &str) -> Unusable {
    Unusable::Damaged(what.into())
}

/// Passes bytes through and keeps the checksum of all of them.
struct Checked<T> {
    inner: T,
    hasher: crc32fast::Hasher,
}

impl<T> Checked<T> {
    fn new(inner: T) -> Self {
        Self { inner, hasher: crc32fast::Hasher::new() }
    }

    fn check(&self) -> u32 {
        self.hasher.clone().finalize()
    }
}

impl<T: Write> Write for Checked<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for Checked<T> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(bytes)?;
        self.hasher.update(&bytes[..read]);
        Ok(read)
    }
}
