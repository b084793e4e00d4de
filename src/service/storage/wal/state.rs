//! The file `state`: the vote, the purge position, and the list of segments.
//!
//! The file has two slots, a page apart. A new state overwrites the older slot, and is acknowledged
//! after a single sync, because votes must be fast. Meanwhile the other slot holds everything
//! acknowledged, so a torn write loses nothing. Shortly afterwards the writer copies the state to
//! the other slot too. From then on, damage to either slot loses nothing.
//!
//! A third page holds the *watermark*: the generation of the newest state, and the durable length
//! of the last segment. It is rewritten after every sync of the state or the log, so it is never
//! ahead of them. That write is not synced, and so adds no latency. Recovery uses the watermark to
//! detect that the log has lost its tail or its newest state. The watermark can lag only after a
//! power cut, by as long as the kernel keeps a dirty page.
//!
//! ```text
//! slot, at 0 and at 4096                       watermark, at 8192
//!  0  magic "EMSTATE2"                          0  generation u64
//!  8  body length u32                           8  durable up to, offset u64
//! 12  CRC-32 of the body                       16  sealed CRC-32 of bytes 0..16
//! 16  body: [`SavedState`] by [`crate::base::codec`]
//! ```

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use super::{
    format::WalFormat,
    frame::{Id, Seal},
};
use crate::{
    base::{
        clock,
        codec::{self, Undecodable},
    },
    storage::{
        LogError,
        disk::{Access, Disk, DiskFile},
        fault::DiskFault,
        raft_types::{LogId, Vote},
    },
};

/// The name of the state file in the log's directory.
pub(super) const STATE_NAME: &str = "state";
/// The temporary name of the state file while the log is being created.
pub(super) const NEW_STATE_NAME: &str = "state.new";

const SLOT_BYTES: usize = 4096;
const SLOT_HEADER_BYTES: usize = 16;
const WATERMARK_AT: u64 = 2 * SLOT_BYTES as u64;
const WATERMARK_BYTES: usize = 20;

/// How long after the last state change the file's second copy of the state is written. An election
/// writes several states in a row, and a vote that queued behind a copy's sync could come too late.
const COPY_AFTER: Duration = Duration::from_secs(2);

/// The maximum delay before the second copy of the state is written, even if the state keeps
/// changing.
const COPY_WITHIN: Duration = Duration::from_secs(10);

/// The log's persistent metadata, which the state file stores twice, in two slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedState {
    /// Rises with every state written.
    pub(super) generation: u64,
    /// The cluster that the log belongs to.
    pub(super) cluster: Id,
    /// The store id, chosen at random when the log was created.
    pub(super) store: Id,
    /// The last saved vote.
    #[serde(with = "crate::storage::raft_codec")]
    pub(super) vote: Option<Vote>,
    /// The last entry purged.
    #[serde(with = "crate::storage::raft_codec")]
    pub(super) purged: Option<LogId>,
    /// First index of each segment of the log, in order.
    pub(super) segments: Vec<u64>,
    /// First index of each segment that is no longer part of the log and may still exist.
    pub(super) dropped: Vec<u64>,
    /// The durable part of the last segment when this was written, in bytes.
    pub(super) durable: u64,
}

/// The open file.
#[derive(Debug)]
pub(super) struct StateFile {
    file: Arc<dyn DiskFile>,
    /// The slot to write next. If the slots differ, this is the older or damaged slot.
    next_slot: usize,
    /// Set while only one of the file's two slots holds the newest state.
    one_copy: Option<OneCopy>,
    seal: Seal,
}

/// The newest state while only one of the file's two slots holds it.
#[derive(Debug)]
struct OneCopy {
    slot: Vec<u8>,
    /// When the two slots began to differ. Further state changes do not reset this time.
    since: Instant,
    written: Instant,
}

/// The result of [`StateFile::open`].
#[derive(Debug)]
pub(super) struct OpenedState {
    pub(super) file: StateFile,
    pub(super) state: SavedState,
    /// Whether either of the two copies of the state is damaged, or is stale after a crash.
    pub(super) one_slot_stale: bool,
    /// How many bytes of the last segment are known to have been synced.
    pub(super) durable: u64,
}

impl StateFile {
    /// Makes the file under its temporary name, complete and synced.
    pub(super) fn create(disk: &dyn Disk, dir: &Path, state: &SavedState) -> Result<(), DiskFault> {
        let path = dir.join(NEW_STATE_NAME);
        disk.remove(&path)?;
        let file = disk.create(&path)?;
        let seal = Seal::new(&state.cluster, &state.store);
        let mut new = Self { file, next_slot: 0, one_copy: None, seal };
        new.write(state)?;
        new.copy()?;
        new.file.sync()
    }

    /// Reads the newest state.
    pub(super) fn open(
        disk: &dyn Disk,
        dir: &Path,
        access: Access,
        format: WalFormat,
    ) -> Result<OpenedState, LogError> {
        let file = disk.open(&dir.join(STATE_NAME), access)?;
        let slots = [read_slot(&*file, 0, format)?, read_slot(&*file, 1, format)?];
        let (state, next_slot, one_slot_stale) = match slots {
            [None, None] => {
                let what = "both copies of the vote and the segment list are damaged";
                return Err(LogError::damaged(file.path(), 0, what));
            }
            [Some(a), Some(b)] if a == b => (a, 0, false),
            [Some(a), Some(b)] if a.generation == b.generation => {
                let what = "the two copies of the state contradict each other";
                return Err(LogError::damaged(file.path(), 0, what));
            }
            [Some(a), Some(b)] if a.generation < b.generation => (b, 0, true),
            [Some(a), _] => (a, 1, true),
            [None, Some(b)] => (b, 0, true),
        };
        let seal = Seal::new(&state.cluster, &state.store);
        let noted = read_watermark(&*file, &seal)?;
        if noted.is_some_and(|noted| noted.generation > state.generation) {
            // The watermark, which is written after each sync, shows that a newer state was
            // acknowledged. Using the older state could revoke a vote.
            let what = "the newest copy of the vote and the segment list is damaged";
            return Err(LogError::damaged(file.path(), 0, what));
        }
        let noted = noted.filter(|noted| noted.generation == state.generation);
        let durable = state.durable.max(noted.map_or_default(|noted| noted.durable));
        let file = Self { file, next_slot, one_copy: None, seal };
        Ok(OpenedState { file, state, one_slot_stale, durable })
    }

    /// Writes a new state over the older of the file's two copies, and syncs it.
    pub(super) fn write(&mut self, state: &SavedState) -> Result<(), DiskFault> {
        let slot = encode_slot(state);
        self.write_slot(&slot)?;
        let written = clock::now();
        let since = self.one_copy.as_ref().map_or(written, |one| one.since);
        self.one_copy = Some(OneCopy { slot, since, written });
        // Record the new generation as durable only after the sync. Otherwise a power cut could
        // lose the state but keep that record, and the next start would refuse the log.
        self.note_durable(state.generation, state.durable)
    }

    /// Copies the newest state to the other slot, unless both slots already hold it.
    pub(super) fn copy(&mut self) -> Result<(), DiskFault> {
        let Some(one) = self.one_copy.take() else { return Ok(()) };
        self.write_slot(&one.slot)
    }

    /// Returns when the second copy of the state is due, or `None` if no copy is pending.
    pub(super) fn copy_due(&self) -> Option<Instant> {
        let one = self.one_copy.as_ref()?;
        Some((one.written + COPY_AFTER).min(one.since + COPY_WITHIN))
    }

    fn write_slot(&mut self, slot: &[u8]) -> Result<(), DiskFault> {
        self.file.write_at(slot, (self.next_slot * SLOT_BYTES) as u64)?;
        self.file.sync()?;
        self.next_slot = 1 - self.next_slot;
        Ok(())
    }

    /// Notes how much of the last segment is durable, without a sync.
    pub(super) fn note_durable(&self, generation: u64, durable: u64) -> Result<(), DiskFault> {
        let mut bytes = [0; WATERMARK_BYTES];
        bytes[0..8].copy_from_slice(&generation.to_le_bytes());
        bytes[8..16].copy_from_slice(&durable.to_le_bytes());
        let sum = self.seal.sum(&bytes[..16]);
        bytes[16..20].copy_from_slice(&sum.to_le_bytes());
        self.file.write_at(&bytes, WATERMARK_AT)
    }

    /// Syncs the file, which a killed process may have left unsynced.
    pub(super) fn sync(&self) -> Result<(), DiskFault> {
        self.file.sync()
    }

    /// Checks that the file was not moved or replaced, so that the next start will find it.
    pub(super) fn in_place(&self) -> Result<(), DiskFault> {
        self.file.in_place()
    }
}

pub(super) fn encode_slot(state: &SavedState) -> Vec<u8> {
    let body = codec::encode(state);
    let mut bytes = WalFormat::Current.state_magic().to_vec();
    bytes.extend_from_slice(&u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
    bytes.extend_from_slice(&body);
    assert!(bytes.len() <= SLOT_BYTES, "256 segments at 10 bytes each fit into a slot");
    bytes
}

/// Returns the state in a slot; `None` if it is not intact.
fn read_slot(
    file: &dyn DiskFile,
    slot: usize,
    format: WalFormat,
) -> Result<Option<SavedState>, LogError> {
    let bytes = read_page(file, (slot * SLOT_BYTES) as u64)?;
    let Some((header, rest)) = bytes.split_first_chunk::<SLOT_HEADER_BYTES>() else {
        return Ok(None);
    };
    let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("4 bytes"));
    let body = usize::try_from(number(8)).ok().and_then(|length| rest.get(..length));
    let intact =
        |body: &&[u8]| &header[..8] == format.state_magic() && crc32fast::hash(body) == number(12);
    match body.filter(intact).map(|body| format.decode(body)) {
        Some(Err(Undecodable::Newer(newer))) => {
            Err(LogError::damaged(file.path(), (slot * SLOT_BYTES) as u64, newer.to_string()))
        }
        decoded => Ok(decoded.and_then(Result::ok)),
    }
}

/// The watermark: the generation of the newest synced state, and the last segment's synced length.
#[derive(Clone, Copy, Debug)]
struct Noted {
    generation: u64,
    durable: u64,
}

/// Returns the watermark (the last synced generation and segment length), if it is intact.
fn read_watermark(file: &dyn DiskFile, seal: &Seal) -> Result<Option<Noted>, DiskFault> {
    let page = read_page(file, WATERMARK_AT)?;
    let Some(bytes) = page.first_chunk::<WATERMARK_BYTES>() else { return Ok(None) };
    let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
    let intact = bytes[16..20] == seal.sum(&bytes[..16]).to_le_bytes();
    Ok(intact.then(|| Noted { generation: number(0), durable: number(8) }))
}

/// Reads the page at `offset`, or less if the file ends earlier.
fn read_page(file: &dyn DiskFile, offset: u64) -> Result<Vec<u8>, DiskFault> {
    let there = file.size()?.saturating_sub(offset).min(SLOT_BYTES as u64);
    let mut bytes = vec![0; usize::try_from(there).expect("a page is small")];
    file.read_at(&mut bytes, offset)?;
    Ok(bytes)
}
