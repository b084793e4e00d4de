//! Fuzz target for the snapshot reader, whose input comes from disks, backups and other instances.

use std::{assert_matches, fs, path::Path};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    SnapshotFile,
    format::{self, Contents},
    header::{End, Header},
};
use crate::{
    base::codec::{self, Undecodable},
    fuzz::Target,
    registry::{Dataset, Meta, Record, Registry, Serial, Table},
    storage::{
        error::Unusable,
        raft_codec::Coded,
        raft_types::{Entry, SnapshotMeta},
        real_disk::RealDisk,
    },
};

fn read(mut bytes: &[u8]) -> Result<(Contents, Table<Record>), Unusable> {
    let mut records = Table::default();
    let take = |some: Vec<(Serial, Record)>| records.append(some.into_iter().collect());
    let contents = format::read(&mut bytes, None, take)?;
    Ok((contents, records))
}

/// Recomputes the checksums of all frames that can be delimited, so that mutated input is decoded.
fn sealed(input: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    let (mut at, mut records) = (12, 0);
    while let Some(prefix) = bytes.get(at..at + 4) {
        let length = u32::from_le_bytes(prefix.try_into().expect("4 bytes")) as usize;
        if !(1..=bytes.len()).contains(&length) || bytes.len() < at + 8 + length {
            break;
        }
        if bytes[at + 8] == b'E' {
            let check = crc32fast::hash(&bytes[..at]);
            let end = codec::encode(&End { records, check });
            let length = u32::try_from(end.len() + 1).expect("short");
            bytes.truncate(at);
            bytes.extend(length.to_le_bytes());
            bytes.extend([0; 4]);
            bytes.push(b'E');
            bytes.extend(end);
        }
        let end = at + 8 + u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4")) as usize;
        let mut body = &bytes[at + 9..end];
        while let (b'R', Ok((_, rest))) = (bytes[at + 8], codec::take::<(Serial, Record)>(body)) {
            (body, records) = (rest, records + 1);
        }
        let check = crc32fast::hash(&bytes[at + 8..end]);
        bytes[at + 4..at + 8].copy_from_slice(&check.to_le_bytes());
        at = end;
    }
    bytes
}

/// Returns whether `bytes` decode. If so, asserts that the value's encoding survives a round trip.
fn decodes<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    let Ok(value) = codec::decode::<T>(bytes) else { return false };
    let encoded = codec::encode(&value);
    let again: T = codec::decode(&encoded).expect("what was encoded decodes");
    assert!(codec::encode(&again) == encoded, "the encoding stays the same");
    true
}

#[test]
fn coded() {
    // The memory limit allows for serde, which preallocates up to 1 MiB for a list.
    let corpus = crate::golden::all_of("storage.txt");
    Target::new("coded", 2 << 20).with(corpus).run(20_000, |input, _| {
        let is_log = decodes::<Coded<Entry>>(input) | decodes::<Coded<SnapshotMeta>>(input);
        is_log | decodes::<(Serial, Record)>(input) | decodes::<Meta>(input)
    });
}

#[test]
fn snapshot() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures");
    let corpus = [fs::read(fixtures.join("rules-2/chain.backup")).expect("a fixture")];
    // The memory limit allows for serde, which preallocates up to 1 MiB for a list.
    Target::new("snapshot", 3 << 20).with(corpus).run(5000, |input, chance| {
        let is_sealed = chance.percent(70);
        let bytes = if is_sealed { sealed(input) } else { input.to_vec() };
        let Ok((contents, records)) = read(&bytes) else { return false };
        let Contents { header, .. } = contents;
        let written = |header: &Header, records: &Table<Record>| {
            let mut bytes = Vec::new();
            format::write(&mut bytes, header, records).expect("memory takes all");
            bytes
        };
        let again = written(&header, &records);
        let (contents, same) = read(&again).expect("what was written is read");
        assert!(records == same && written(&contents.header, &same) == again);
        Registry::from_dataset(Dataset { meta: header.meta, records }).is_ok()
    });
}

/// A valid checksum shows only that the bytes are unchanged, so opening must also decode them.
#[test]
fn a_record_that_cannot_be_read_spoils_a_snapshot_with_right_checksums() {
    let fixture =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/rules-2/chain.backup");
    let bytes = fs::read(fixture).expect("a fixture");
    let (contents, _) = read(&bytes).expect("it is whole");
    let first = 12 + 8 + u32::from_le_bytes(bytes[12..16].try_into().expect("4 bytes")) as usize;
    assert_eq!(bytes[first + 8], b'R', "the first frame of records");
    let spoiled = (first + 9..first + 50).find_map(|at| {
        let mut bytes = bytes.clone();
        bytes[at] = 0x7f;
        let read = codec::take::<(Serial, Record)>(&bytes[first + 9..]);
        matches!(read, Err(Undecodable::Malformed)).then(|| sealed(&bytes))
    });
    let dir = tempfile::tempdir().expect("a directory");
    let open = |bytes: &[u8]| {
        let path = dir.path().join("it.snap");
        fs::write(&path, bytes).expect("room for it");
        SnapshotFile::open(&RealDisk, &path, contents.header.cluster)
    };
    assert!(open(&bytes).is_ok());
    let refused = open(&spoiled.expect("some byte matters")).expect_err("it is not whole");
    assert_matches!(refused, Unusable::Damaged(_));
}
