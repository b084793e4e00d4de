//! Turns the arguments of `send` into a list: walks folders, hashes files, and copies streams to a
//! temporary file, because a digest comes before the data and a latecomer needs all of it again.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
};

use emnetchain_common::platform::files::open_regular;
use indicatif::ProgressBar;
use ring::digest::{Context, SHA256};

use super::{
    blocks::BLOCK_BYTES,
    content::FileContent,
    list::{DEPTH_MAX, ENTRIES_MAX, ListEntry, ListError},
    screen::TransferScreen,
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
    /// One for each entry.
    pub(super) origins: Vec<EntryOrigin>,
    /// The bytes of all streams. It has no name, so nothing is left behind.
    pub(super) spool: Option<File>,
    /// An entry and its open file. A single file may thus be moved or deleted while it is sent.
    pub(super) latest: Option<(usize, File)>,
}

pub(super) fn gather(
    paths: &[PathBuf],
    save_as: Option<&OsStr>,
    screen: &TransferScreen,
) -> Result<Gathered, Failure> {
    let names = top_names(paths, save_as)?;
    let (found, bar) = (Gathered::default(), screen.bar("hashing", 0));
    let mut walk = SourceWalk { found, spooled: 0, screen, bar };
    for (path, name) in paths.iter().zip(names) {
        if is_stdin(path) {
            let (content, origin) = walk.spool(path, io::stdin().lock())?;
            walk.push(0, &name, Some(content), origin)?;
        } else {
            walk.add(path, &name, 0)?;
        }
    }
    Ok(walk.found)
}

fn is_stdin(path: &Path) -> bool {
    path == Path::new("-") && !path.exists()
}

/// Returns the name that each argument has at the receivers.
fn top_names(paths: &[PathBuf], save_as: Option<&OsStr>) -> Result<Vec<OsString>, Failure> {
    if let Some(name) = save_as {
        return if paths.len() > 1 {
            Err(Failure::usage("--save-as names one file or folder, but several are given"))
        } else if Path::new(name).file_name() == Some(name) {
            Ok(vec![name.to_owned()])
        } else {
            let why = "it is not the name of a file; choose another with --save-as";
            Err(Failure::usage(format!("cannot send {name:?}: {why}")))
        };
    }
    let mut taken = BTreeSet::new();
    let name_of = |path: &PathBuf| {
        let name = match path.file_name() {
            _ if is_stdin(path) => Some("stdin".into()),
            Some(name) => Some(name.to_owned()),
            // Such as `.`
            None => {
                let real = fs::canonicalize(path).map_err(|error| unreadable(path, &error))?;
                real.file_name().map(OsStr::to_owned)
            }
        };
        let why = match name {
            Some(name) if taken.insert(name.clone()) => return Ok(name),
            Some(_) => "an earlier argument has the same name; send it alone with --save-as",
            None => "it has no name; choose one with --save-as",
        };
        Err(Failure::usage(format!("cannot send {path:?}: {why}")))
    };
    paths.iter().map(name_of).collect()
}

struct SourceWalk<'a> {
    found: Gathered,
    spooled: u64,
    screen: &'a TransferScreen,
    bar: ProgressBar,
}

impl SourceWalk<'_> {
    fn add(&mut self, path: &Path, name: &OsStr, depth: usize) -> Result<(), Failure> {
        let (failed, is_named) = (|error| unreadable(path, &error), depth == 0);
        let about = if is_named { fs::metadata(path) } else { fs::symlink_metadata(path) };
        let about = about.map_err(failed)?;
        let origin = EntryOrigin::Path { path: path.to_owned(), is_named };
        if about.is_dir() {
            self.push(depth, name, None, origin)?;
            let entries = fs::read_dir(path).map_err(failed)?.take(ENTRIES_MAX);
            let names: io::Result<BTreeSet<_>> = entries.map(|it| Ok(it?.file_name())).collect();
            let names = names.map_err(failed)?;
            if names.len() == ENTRIES_MAX {
                return Err(beyond_limit(ListError::TooMany));
            }
            return names.iter().try_for_each(|name| self.add(&path.join(name), name, depth + 1));
        }
        if !about.is_file() && !is_named {
            let what = if about.is_symlink() { "a symbolic link" } else { "not a regular file" };
            self.screen.warn(&format!("skipped {path:?}: it is {what}"));
            return Ok(());
        }
        // The files of /proc claim to be empty, and those of /sys to be larger than they are.
        if about.is_file() && about.len() > 0 {
            let file = open_source(path, is_named).map_err(failed)?;
            self.bar.inc_length(about.len());
            let content = hash(path, (&file).take(about.len()), &self.bar, |_| Ok(()))?;
            if content.size == about.len() {
                self.found.latest = Some((self.found.entries.len(), file));
                return self.push(depth, name, Some(content), origin);
            }
        }
        let (content, origin) = self.spool(path, open_source(path, is_named).map_err(failed)?)?;
        self.push(depth, name, Some(content), origin)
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
        let content = hash(path, stream, bar, |bytes| {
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

    fn push(
        &mut self,
        depth: usize,
        name: &OsStr,
        content: Option<FileContent>,
        origin: EntryOrigin,
    ) -> Result<(), Failure> {
        if depth > DEPTH_MAX {
            return Err(beyond_limit(ListError::TooDeep));
        } else if self.found.entries.len() == ENTRIES_MAX {
            return Err(beyond_limit(ListError::TooMany));
        }
        self.found.entries.push(ListEntry { depth, name: name.as_encoded_bytes().into(), content });
        self.found.origins.push(origin);
        Ok(())
    }
}

/// Reads to the end, and passes the bytes on.
fn hash(
    path: &Path,
    mut reader: impl Read,
    bar: &ProgressBar,
    mut store: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<FileContent, Failure> {
    let (mut hasher, mut size, mut buffer) = (Context::new(&SHA256), 0, vec![0; BLOCK_BYTES]);
    loop {
        match reader.read(&mut buffer) {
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

pub(super) fn beyond_limit(error: ListError) -> Failure {
    let advice = match error {
        ListError::Name => "choose another with --save-as",
        ListError::TooMany | ListError::TooDeep | ListError::TooLong | ListError::Invalid => {
            "pack the files into an archive first"
        }
    };
    Failure::usage(format!("cannot send: {error}; {advice}"))
}

pub(super) fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::disk(if error.kind() == io::ErrorKind::UnexpectedEof {
        format!("{path:?} has shrunk while it was read")
    } else {
        format!("cannot read {path:?}: {error}")
    })
}
