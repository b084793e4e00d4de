//! Lists what the arguments of `send` name. It reads no file, so whatever it refuses is refused
//! before a large file is hashed or a stream is used up.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, Metadata},
    io,
    path::{Path, PathBuf},
};

use super::{
    access::EntryAccess,
    list::{ENTRIES_MAX, ListBudget, ListError},
    screen::TransferScreen,
};
use crate::cli::{args::SendArgs, failure::Failure};

#[derive(Clone, Copy, Debug)]
pub(super) enum SourceKind {
    Folder,
    /// A regular file, or a pipe or device that the user has named.
    File,
    Stdin,
}

#[derive(Debug)]
pub(super) struct SourceEntry {
    pub(super) path: PathBuf,
    /// Its name at the receivers.
    pub(super) name: OsString,
    /// The number of folders above it, which is 0 for an argument.
    pub(super) depth: usize,
    pub(super) kind: SourceKind,
    pub(super) access: EntryAccess,
}

/// Returns the entries in the order of a list.
pub(super) fn walk(args: &SendArgs, screen: &TransferScreen) -> Result<Vec<SourceEntry>, Failure> {
    let names = top_names(&args.files, args.save_as.as_deref())?;
    let (budget, skips_special) = (ListBudget::default(), args.skip_special);
    let mut walk = SourceWalk { entries: Vec::new(), budget, skips_special, screen };
    for (path, name) in args.files.iter().cloned().zip(names) {
        if !is_stdin(&path) {
            walk.add(path, name, 0, EntryAccess::Ordinary)?;
        } else if path.exists() {
            // A pattern such as `*` may have matched the file.
            return Err(Failure::usage(
                "- means standard input, but a file has that name too; write ./- to send the \
                 file, or rename the file to send standard input",
            ));
        } else {
            let (kind, access) = (SourceKind::Stdin, EntryAccess::Private);
            walk.push(SourceEntry { path, name, depth: 0, kind, access }, Some(0))?;
        }
    }
    Ok(walk.entries)
}

fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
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
    entries: Vec<SourceEntry>,
    budget: ListBudget,
    skips_special: bool,
    screen: &'a TransferScreen,
}

impl SourceWalk<'_> {
    /// Everything in a private folder is private, because a receiver may have an ordinary folder
    /// of that name already.
    fn add(
        &mut self,
        path: PathBuf,
        name: OsString,
        depth: usize,
        of_folder: EntryAccess,
    ) -> Result<(), Failure> {
        let (failed, is_named) = (|error| unreadable(&path, &error), depth == 0);
        let about = if is_named { fs::metadata(&path) } else { fs::symlink_metadata(&path) };
        let about = about.map_err(failed)?;
        let access = match of_folder {
            EntryAccess::Ordinary => EntryAccess::of(&about),
            EntryAccess::Private => EntryAccess::Private,
        };
        if about.is_dir() {
            let entries = fs::read_dir(&path).map_err(failed)?.take(ENTRIES_MAX);
            let names: io::Result<BTreeSet<_>> = entries.map(|it| Ok(it?.file_name())).collect();
            let names = names.map_err(failed)?;
            if names.len() == ENTRIES_MAX {
                return Err(beyond_limit(ListError::TooMany));
            }
            let kind = SourceKind::Folder;
            self.push(SourceEntry { path: path.clone(), name, depth, kind, access }, None)?;
            names.into_iter().try_for_each(|it| self.add(path.join(&it), it, depth + 1, access))
        } else if about.is_file() || is_named {
            let kind = SourceKind::File;
            self.push(SourceEntry { path, name, depth, kind, access }, Some(about.len()))
        } else {
            self.skip(&path, &about)
        }
    }

    fn skip(&self, path: &Path, about: &Metadata) -> Result<(), Failure> {
        let what = if about.is_symlink() { "a symbolic link" } else { "not a regular file" };
        if !self.skips_special {
            return Err(Failure::usage(format!(
                "cannot send {path:?}: it is {what}; pack the folder into an archive, or leave \
                 out links, pipes, sockets and devices with --skip-special"
            )));
        }
        self.screen.warn(&format!("skipped {path:?}: it is {what}"));
        Ok(())
    }

    /// `size` is `None` for a folder, and 0 for a stream, whose size is not known yet.
    fn push(&mut self, entry: SourceEntry, size: Option<u64>) -> Result<(), Failure> {
        self.budget.add(entry.depth, entry.name.as_encoded_bytes(), size).map_err(beyond_limit)?;
        self.entries.push(entry);
        Ok(())
    }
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
