//! A receiver's directory: where each offered path goes, without leaving it or replacing anything.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use emnetchain_common::platform::files::{
    HAS_WINDOWS_NAMES, create_private_dir, open_regular, sync_dir,
};
use indicatif::HumanBytes;

use super::{
    access::EntryAccess,
    blocks::block_count,
    content::{ContentCheck, FileContent},
    draft::DraftStore,
    list::ListError,
    name::{
        NameRules, UnsafeName, WINDOWS_CHARACTERS, check_component, safe_folder_name, safe_name,
        tagged,
    },
};

/// Why a receiver will not have a file. The sender is told, so no text has a local path.
#[derive(Debug, thiserror::Error)]
pub(super) enum DownloadError {
    #[error(transparent)]
    Name(#[from] UnsafeName),
    #[error(transparent)]
    List(#[from] ListError),
    #[error("the file is larger than the receiver's limit of {}", HumanBytes(*.0))]
    TooLarge(u64),
    #[error("the disk has too little free space")]
    NoSpace,
    #[error("a different file has that name; `receive --keep-both` saves both")]
    NameTaken,
    #[error("a file or a symbolic link has the folder's name")]
    NotAFolder,
    #[error("the data does not match its digest; the file may have changed while it was sent")]
    Mismatch,
    #[error("the file cannot be saved: {0}")]
    Disk(#[from] io::Error),
}

impl DownloadError {
    /// Returns whether further files would fail too.
    pub(super) fn is_lack_of_space(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::NoSpace)
            || matches!(self, Self::Disk(it) if matches!(it.kind(), StorageFull | QuotaExceeded))
    }
}

#[derive(Debug)]
pub(super) struct InboxDir {
    dir: PathBuf,
    rules: NameRules,
    keeps_both: bool,
    pub(super) drafts: DraftStore,
}

impl InboxDir {
    /// Creates the directory if it is missing, and checks that it can be written.
    pub(super) fn open(dir: &Path, keeps_both: bool) -> io::Result<Self> {
        Self::open_on(dir, keeps_both, HAS_WINDOWS_NAMES)
    }

    fn open_on(dir: &Path, keeps_both: bool, is_windows: bool) -> io::Result<Self> {
        // An empty path joins like the current directory, but cannot be listed.
        let dir = std::path::absolute(dir)?;
        let missing = dir.ancestors().take_while(|it| !it.exists()).count();
        fs::create_dir_all(&dir)?;
        // A drop box, which cannot be read, cannot be synced either.
        let parents = dir.ancestors().skip(1).take(missing);
        parents.filter(|it| it.read_dir().is_ok()).try_for_each(sync_dir)?;
        let drafts = DraftStore::open(&dir)?;
        // On other systems the file system decides: Linux may write to FAT or to a Windows share.
        let is_lenient =
            !is_windows && drafts.create_random(WINDOWS_CHARACTERS, EntryAccess::Private).is_ok();
        let rules = if is_lenient { NameRules::Unix } else { NameRules::Portable };
        Ok(Self { dir, rules, keeps_both, drafts })
    }

    /// Returns the local form of the path that a sender gives a file.
    pub(super) fn local_path(&self, names: &[&[u8]]) -> InboxPath {
        self.local_path_with(names, safe_name)
    }

    fn local_path_with(&self, names: &[&[u8]], last: fn(&[u8], NameRules) -> String) -> InboxPath {
        let (name, folders) = names.split_last().expect("a path has a name");
        let folders = folders.iter().map(|it| safe_folder_name(it, self.rules)).collect();
        InboxPath { folders, name: last(name, self.rules) }
    }

    /// Creates the folder of a sender's path, unless it is there, and returns its full path.
    pub(super) fn create_folder(
        &self,
        names: &[&[u8]],
        access: EntryAccess,
    ) -> Result<PathBuf, DownloadError> {
        let full = self.resolve(&self.local_path_with(names, safe_folder_name))?;
        let created = match access {
            EntryAccess::Ordinary => fs::create_dir(&full),
            EntryAccess::Private => create_private_dir(&full),
        };
        match created {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => check_folder(&full)?,
            Err(error) => return Err(error.into()),
        }
        Ok(full)
    }

    /// Returns the folder that holds a path. Unlike [`Self::resolve`], it checks nothing.
    pub(super) fn folder_of(&self, path: &InboxPath) -> PathBuf {
        let mut full = self.dir.clone();
        full.extend(&path.folders);
        full
    }

    /// Returns whether nothing has this name. The path may lead through a link, so it must be
    /// resolved before it is used.
    fn is_free(&self, path: &InboxPath) -> bool {
        path.folders.iter().chain([&path.name]).all(|name| check_component(name).is_ok())
            && fs::symlink_metadata(self.folder_of(path).join(&path.name))
                .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Returns the full path, having checked that no link leads to it.
    pub(super) fn resolve(&self, path: &InboxPath) -> Result<PathBuf, DownloadError> {
        let mut full = self.dir.clone();
        for folder in &path.folders {
            check_component(folder)?;
            full.push(folder);
            check_folder(&full)?;
        }
        check_component(&path.name)?;
        Ok(full.join(&path.name))
    }
}

fn check_folder(path: &Path) -> Result<(), DownloadError> {
    if fs::symlink_metadata(path)?.is_dir() { Ok(()) } else { Err(DownloadError::NotAFolder) }
}

/// A path of safe names, relative to the directory.
#[derive(Clone, Debug)]
pub(super) struct InboxPath {
    folders: Vec<String>,
    name: String,
}

impl std::fmt::Display for InboxPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.folders.iter().try_for_each(|folder| write!(f, "{folder}/"))?;
        f.write_str(&self.name)
    }
}

/// Where a file belongs.
#[derive(Debug)]
pub(super) struct FilePlace {
    pub(super) path: InboxPath,
    /// Whether the same bytes are there already. Otherwise the name is free.
    pub(super) is_existing: bool,
}

/// Finds a file's place in steps, because a file that has its name may have to be hashed.
pub(super) struct PlaceSearch {
    path: InboxPath,
    content: FileContent,
    is_tagged: bool,
    existing: Option<(File, ContentCheck)>,
}

impl PlaceSearch {
    pub(super) fn new(path: InboxPath, content: FileContent) -> Self {
        Self { path, content, is_tagged: false, existing: None }
    }

    pub(super) fn step(&mut self, inbox: &InboxDir) -> Result<Option<FilePlace>, DownloadError> {
        if self.existing.is_none() {
            if inbox.is_free(&self.path) {
                return Ok(Some(FilePlace { path: self.path.clone(), is_existing: false }));
            }
            let full = inbox.resolve(&self.path)?;
            match fs::symlink_metadata(&full) {
                Ok(found) if found.is_file() && found.len() == self.content.size => {
                    let file = open_regular(&full, File::options().read(true))?;
                    self.existing = Some((file, ContentCheck::new(self.content)));
                }
                Ok(_) => {}
                // It has just been deleted, so the next step finds the name free.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
        let is_same = match &mut self.existing {
            Some((file, check)) => check.step(file, block_count(self.content.size))?,
            None => Some(false),
        };
        match is_same {
            None => Ok(None),
            Some(true) => Ok(Some(FilePlace { path: self.path.clone(), is_existing: true })),
            Some(false) if inbox.keeps_both && !self.is_tagged => {
                // Unlike a counter, the digest gives a version the same name each time it is sent.
                self.path.name = tagged(&self.path.name, &self.content);
                self.is_tagged = true;
                self.existing = None;
                Ok(None)
            }
            Some(false) => Err(DownloadError::NameTaken),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn on_windows_no_name_is_a_drive_a_stream_a_device_or_a_short_name() {
        for (name, saved) in [
            ("C:..", "C%3A.%2E"),
            ("C:x", "C%3Ax"),
            ("C:", "C%3A"),
            ("C:\\x", "C%3A%5Cx"),
            ("\\\\host\\share", "%5C%5Chost%5Cshare"),
            (".. ", "%2E.%20"),
            ("notes.txt:stream", "notes.txt%3Astream"),
            ("notes.txt::$DATA", "notes.txt%3A%3A$DATA"),
            ("GIT~1::$INDEX_ALLOCATION", "GIT~1%3A%3A$INDEX_ALLOCATION"),
            ("GIT~1", "GIT%7E1"),
            ("ENV~1.BAK", "ENV%7E1.BAK"),
            ("NUL", "%4EUL"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let inbox = InboxDir::open_on(dir.path(), false, true).unwrap();
            inbox.create_folder(&[name.as_bytes()], EntryAccess::Ordinary).unwrap();
            let file = inbox.resolve(&inbox.local_path(&[name.as_bytes(); 2])).unwrap();
            assert_eq!(file, inbox.dir.join(saved).join(saved));
            let entries = fs::read_dir(&dir).unwrap().map(|it| it.unwrap().file_name());
            assert_eq!(Vec::from_iter(entries), [saved]);
        }
    }

    #[test]
    fn a_name_that_is_a_path_is_never_joined() {
        let dir = tempfile::tempdir().unwrap();
        let inbox = InboxDir::open(dir.path(), false).unwrap();
        for (folder, name) in [(Some(".."), "a"), (Some("/"), "a"), (None, ".."), (None, "a/b")] {
            let folders = folder.into_iter().map(String::from).collect();
            let resolved = inbox.resolve(&InboxPath { folders, name: name.into() });
            assert_matches!(resolved, Err(DownloadError::Name(UnsafeName::Path)));
        }
    }
}
