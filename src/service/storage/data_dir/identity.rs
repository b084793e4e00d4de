//! Reads and writes `identity.json`, the checksummed file that names the cluster and instance that
//! own a data directory.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::REMEDY;
use crate::{
    base::ids::{ClusterId, InstanceId, StoreId},
    storage::{
        StorageError,
        disk::{Disk, files},
    },
};

/// The largest file that is read. An intact one has about 200 bytes.
const BYTES_MAX: usize = 64 * 1024;

/// The layout of the data directory that this version reads and writes.
pub(super) const FORMAT: u32 = 2;

/// The layout of version 0.2.0, which is migrated.
const FORMAT_OF_0_2: u32 = 1;

/// The remedy for a directory of version 0.2.0.
pub(in crate::storage) const MIGRATE: &str = "a single instance migrates it when it starts; for a \
    cluster, stop all instances, then run `EMNetChain migrate export FILE DIR...` on copies of \
    their directories and `EMNetChain migrate import FILE --data-dir DIR` on each";

/// The remedy for a directory of a later version.
const NEWER: &str = "install a newer EMNetChain";

/// The name of the identity file in the data directory.
pub(super) const IDENTITY_FILE: &str = "identity.json";

/// The cluster and the instance that own the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster id that the directory was created with. It is written into the raft log and the
    /// image to detect foreign files, and stays the same if the directory adopts another cluster.
    pub seal: ClusterId,
    /// The node.
    pub node: InstanceId,
    /// Whether log and image have been opened once.
    pub initialised: bool,
    /// The store id of the raft log, or `None` before initialisation. It is recorded so that the
    /// log of another directory is refused.
    pub store: Option<StoreId>,
}

impl Identity {
    /// Returns the id that the raft log carries.
    pub(in crate::storage) fn log_id(&self) -> [u8; 16] {
        self.seal.0.to_be_bytes()
    }
}

/// The JSON form of the identity.
#[derive(Serialize, Deserialize)]
struct IdentityFile {
    format: u32,
    cluster: String,
    /// Omitted if it equals `cluster`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seal: Option<String>,
    node: u64,
    initialised: bool,
    /// Omitted until the store id is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    store: Option<String>,
    check: String,
}

impl IdentityFile {
    /// Returns the checksum over all other fields.
    fn expected_check(&self) -> String {
        let mut text =
            format!("{} {} {} {}", self.format, self.cluster, self.node, self.initialised);
        for id in [&self.seal, &self.store].into_iter().flatten() {
            text = format!("{text} {id}");
        }
        format!("{:08x}", crc32fast::hash(text.as_bytes()))
    }
}

/// Reads the identity of a directory; `None` if the file does not exist.
pub(in crate::storage) fn read_identity(
    disk: &dyn Disk,
    directory: &Path,
) -> Result<Option<Identity>, StorageError> {
    let path = directory.join(IDENTITY_FILE);
    let Some(bytes) = files::read(disk, &path, BYTES_MAX + 1)? else { return Ok(None) };
    parse_identity(&bytes, FORMAT).map(Some).map_err(|(what, way_out)| StorageError::Damaged {
        path,
        what,
        way_out,
    })
}

/// Reads the identity of a directory of version 0.2.0; `None` for anything else, which
/// [`read_identity`] then reads or reports.
pub(in crate::storage) fn read_legacy_identity(
    disk: &dyn Disk,
    directory: &Path,
) -> Option<Identity> {
    let bytes = files::read(disk, &directory.join(IDENTITY_FILE), BYTES_MAX + 1).ok()??;
    parse_identity(&bytes, FORMAT_OF_0_2).ok()
}

/// Parses an identity file of the format `expected`. An error holds a description and a remedy.
pub(super) fn parse_identity(
    bytes: &[u8],
    expected: u32,
) -> Result<Identity, (String, &'static str)> {
    let damaged = |what: String| (what, REMEDY);
    if bytes.len() > BYTES_MAX {
        return Err(damaged(format!("it is larger than {} KiB", BYTES_MAX / 1024)));
    }
    let file: IdentityFile =
        serde_json::from_slice(bytes).map_err(|error| damaged(format!("not readable: {error}")))?;
    if file.check != file.expected_check() {
        return Err(damaged("its checksum does not match".into()));
    }
    let format = file.format;
    if format != expected {
        if format == FORMAT_OF_0_2 {
            return Err(("a data directory of version 0.2.0".into(), MIGRATE));
        }
        let what = format!("format {format}, where this version knows format {FORMAT}");
        return Err((what, NEWER));
    }
    let id = |text: &String| {
        let parsed = u128::from_str_radix(text, 16);
        parsed.map_err(|error| damaged(format!("`{text}` is not an id: {error}")))
    };
    Ok(Identity {
        cluster: ClusterId(id(&file.cluster)?),
        seal: ClusterId(id(file.seal.as_ref().unwrap_or(&file.cluster))?),
        node: InstanceId(file.node),
        initialised: file.initialised,
        store: file.store.as_ref().map(id).transpose()?.map(StoreId),
    })
}

/// Writes the identity file atomically.
pub(in crate::storage) fn write_identity(
    disk: &dyn Disk,
    directory: &Path,
    identity: Identity,
) -> Result<(), StorageError> {
    let mut file = IdentityFile {
        format: FORMAT,
        cluster: identity.cluster.to_string(),
        seal: (identity.seal != identity.cluster).then(|| identity.seal.to_string()),
        node: identity.node.0,
        initialised: identity.initialised,
        store: identity.store.map(|store| store.to_string()),
        check: String::new(),
    };
    file.check = file.expected_check();
    let mut text = serde_json::to_vec_pretty(&file).expect("plain fields encode into memory");
    text.push(b'\n');
    Ok(files::write_atomically(disk, &directory.join(IDENTITY_FILE), &text)?)
}
