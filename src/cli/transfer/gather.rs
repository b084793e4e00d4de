//! Reads what `send` is to offer: hashes files, and copies streams to a temporary file, because a
//! digest comes before the data and a latecomer needs all of it again.

use std::{
    fs::File,
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
};

use emnetchain_common::platform::{files::open_regular, stdio::StandardInput};
use indicatif::ProgressBar;
use ring::digest::{Context, SHA256};

use super::{
    access::PrivateEntries,
    blocks::BLOCK_BYTES,
    content::FileContent,
    list::ListEntry,
    screen::TransferScreen,
    walk::{SourceEntry, SourceKind, unreadable},
};
use crate::cli::failure::Failure;

/// Where the bytes of an entry are.
#[derive(Debug)]
pub(super) enum EntryOrigin {
    /// Only a path that the user has named may be a symbolic link.
    Path {
        path: PathBuf,
        is_named: bool,
    },
    Spool {
        start: u64,
    },
}

#[derive(Debug, Default)]
pub(super) struct Gathered {
    pub(super) entries: Vec<ListEntry>,
    pub(super) private: PrivateEntries,
    /// One for each entry.
    pub(super) origins: Vec<EntryOrigin>,
    /// The bytes of all streams. It has no name, so nothing is left behind.
    pub(super) spool: Option<File>,
    /// An entry and its open file. A single file may thus be moved or deleted while it is sent.
    pub(super) latest: Option<(usize, File)>,
}

pub(super) fn gather(
    entries: Vec<SourceEntry>,
    screen: &TransferScreen,
) -> Result<Gathered, Failure> {
    let private = entries.iter().map(|it| it.access).collect();
    let (found, bar) = (Gathered { private, ..Gathered::default() }, screen.bar("hashing", 0));
    let mut reader = SourceReader { found, spooled: 0, bar, buffer: vec![0; BLOCK_BYTES] };
    for SourceEntry { path, name, depth, kind, .. } in entries {
        let is_named = depth == 0;
        let read = match kind {
            SourceKind::Folder => None,
            SourceKind::File => Some(reader.read_file(&path, is_named)?),
            SourceKind::Stdin => Some(reader.spool(&path, StandardInput)?),
        };
        let (content, origin) = read.unzip();
        reader.found.entries.push(ListEntry { depth, name: name.into_encoded_bytes(), content });
        reader.found.origins.push(origin.unwrap_or(EntryOrigin::Path { path, is_named }));
    }
    Ok(reader.found)
}

struct SourceReader {
    found: Gathered,
    spooled: u64,
    bar: ProgressBar,
    buffer: Vec<u8>,
}

impl SourceReader {
    fn read_file(
        &mut self,
        path: &Path,
        is_named: bool,
    ) -> Result<(FileContent, EntryOrigin), Failure> {
        let failed = |error| unreadable(path, &error);
        let mut file = open_source(path, is_named).map_err(failed)?;
        let about = file.metadata().map_err(failed)?;
        // The files of /proc claim to be empty, and those of /sys to be larger than they are.
        if about.is_file() && about.len() > 0 {
            self.bar.inc_length(about.len());
            let whole = (&file).take(about.len());
            let content = hash(path, whole, &mut self.buffer, &self.bar, |_| Ok(()))?;
            if content.size == about.len() {
                self.found.latest = Some((self.found.entries.len(), file));
                return Ok((content, EntryOrigin::Path { path: path.to_owned(), is_named }));
            }
            file = open_source(path, is_named).map_err(failed)?;
        }
        self.spool(path, file)
    }

    fn spool(
        &mut self,
        path: &Path,
        stream: impl Read,
    ) -> Result<(FileContent, EntryOrigin), Failure> {
        let (spool, bar) = (&mut self.found.spool, &self.bar);
        let mut store = |bytes: &[u8]| match spool {
            Some(file) => file.write_all(bytes),
            None => spool.insert(tempfile::tempfile()?).write_all(bytes),
        };
        let content = hash(path, stream, &mut self.buffer, bar, |bytes| {
            bar.inc_length(bytes.len() as u64);
            store(bytes).map_err(|error| {
                let dir = std::env::temp_dir();
                Failure::disk(format!("cannot copy {path:?} to a file in {dir:?}: {error}"))
            })
        })?;
        let start = self.spooled;
        self.spooled += content.size;
        Ok((content, EntryOrigin::Spool { start }))
    }
}

/// Reads to the end, and passes the bytes on.
fn hash(
    path: &Path,
    mut reader: impl Read,
    buffer: &mut [u8],
    bar: &ProgressBar,
    mut store: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<FileContent, Failure> {
    let (mut hasher, mut size) = (Context::new(&SHA256), 0);
    loop {
        match reader.read(buffer) {
            Ok(0) => return Ok(FileContent::hashed(size, hasher)),
            Ok(count) => {
                store(&buffer[..count])?;
                hasher.update(&buffer[..count]);
                size += count as u64;
                bar.inc(count as u64);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(unreadable(path, &error)),
        }
    }
}

pub(super) fn open_source(path: &Path, is_named: bool) -> io::Result<File> {
    if is_named { File::open(path) } else { open_regular(path, File::options().read(true)) }
}
