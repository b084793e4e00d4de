//! Incomplete files. Each has a hidden name that comes from its digest, so a later transfer of the
//! same bytes finds it. A draft is locked while it is in use, because receivers may share a folder.

use std::{
    cmp::Reverse,
    ffi::OsStr,
    fs::{self, File, Metadata, TryLockError},
    io,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use emnetchain_common::{
    base::clock,
    platform::{
        disk,
        files::{has_one_name, leads_to, mode_and_owner, open_regular, rename_new},
        private::for_owner_only,
    },
};

use super::{access::EntryAccess, content::FileContent};

const PREFIX: &str = ".emnetchain-";
const SUFFIX: &str = ".part";

/// The most drafts that are kept while no transfer uses them.
pub(super) const IDLE_DRAFTS_MAX: usize = 512;

/// The hex digits in the name of a draft that a later transfer finds, and of one that it does not.
const DIGEST_DIGITS: usize = 32;
const RANDOM_DIGITS: usize = 16;

/// How long after its last write a draft is kept.
const IDLE_SECONDS_MAX: u64 = 7 * 24 * 3600;

/// An open draft. It is deleted on drop, unless it is kept or has been published.
#[derive(Debug)]
pub(super) struct DraftFile {
    pub(super) file: File,
    path: PathBuf,
    /// Whether a later transfer would find it.
    is_findable: bool,
    /// Whether its name stays, or is gone already.
    is_kept: bool,
}

impl DraftFile {
    fn create(path: PathBuf, access: EntryAccess, is_findable: bool) -> io::Result<Self> {
        let mut options = File::options();
        if access == EntryAccess::Private {
            for_owner_only(&mut options);
        }
        let file = options.read(true).write(true).create_new(true).open(&path)?;
        Ok(Self { file, path, is_findable, is_kept: false })
    }

    /// Leaves the draft for a later transfer, and returns whether that would find it.
    pub(super) fn keep(mut self) -> bool {
        self.is_kept = self.is_findable;
        self.is_kept
    }

    /// Gives the file its final name. Its data must have been synced.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if anything has that name, even a dangling symbolic link.
    pub(super) fn publish(&mut self, target: &Path) -> io::Result<()> {
        self.is_kept = rename_new(&self.path, target)?;
        if !self.is_kept && fs::hard_link(&self.path, target).is_err() {
            // The file system has no links either. Reserve the name, and replace the reservation.
            File::create_new(target)?;
            fs::rename(&self.path, target).inspect_err(|_| _ = fs::remove_file(target))?;
        }
        Ok(())
    }
}

impl Drop for DraftFile {
    fn drop(&mut self) {
        // After a rename, the name may be that of another receiver's draft.
        if !self.is_kept && leads_to(&self.path, &self.file).unwrap_or(false) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// A draft that no receiver has locked.
struct IdleDraft {
    path: PathBuf,
    written_at: u64,
    bytes: u64,
    /// Whether it is certain that nobody will use it again.
    is_useless: bool,
}

impl IdleDraft {
    fn inspect(path: PathBuf) -> Option<Self> {
        let (file, is_locked) = open_if_idle(&path)?;
        let written_at = file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH);
        let written_at = written_at.unwrap_or_default().as_secs();
        let is_findable = path.file_name().and_then(draft_digits) == Some(DIGEST_DIGITS);
        // Without locks, every draft looks idle.
        let is_useless = !is_findable && is_locked;
        Some(Self { path, written_at, bytes: disk::allocated(&file).ok()?, is_useless })
    }

    fn remove(&self) -> bool {
        open_if_idle(&self.path).is_some_and(|_lock| fs::remove_file(&self.path).is_ok())
    }
}

/// Returns the file, and whether it could be locked.
fn open_if_idle(path: &Path) -> Option<(File, bool)> {
    let file = open_regular(path, File::options().read(true).write(true)).ok()?;
    let locked = file.try_lock();
    (!matches!(locked, Err(TryLockError::WouldBlock))).then_some((file, locked.is_ok()))
}

/// The drafts in a receiver's directory.
#[derive(Debug)]
pub(super) struct DraftStore {
    dir: PathBuf,
    /// The owner of new files, which a mount may choose.
    owner: Option<u32>,
}

impl DraftStore {
    /// # Errors
    /// If no file can be created there.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let mut store = Self { dir: dir.to_owned(), owner: None };
        store.owner = owner(&store.create_random("", EntryAccess::Private)?.file.metadata()?);
        store.expire();
        Ok(store)
    }

    /// Creates a draft that no transfer will look for, with this text in its name.
    pub(super) fn create_random(&self, text: &str, access: EntryAccess) -> io::Result<DraftFile> {
        loop {
            let name = format!("{PREFIX}{:0RANDOM_DIGITS$x}{text}{SUFFIX}", getrandom::u64()?);
            let draft = DraftFile::create(self.dir.join(name), access, false)?;
            // Another receiver may have found it before it was locked, and deletes it then.
            let is_taken = matches!(draft.file.try_lock(), Err(TryLockError::WouldBlock));
            if !is_taken && draft.path.try_exists()? {
                return Ok(draft);
            }
        }
    }

    pub(super) fn create(
        &self,
        content: &FileContent,
        access: EntryAccess,
    ) -> io::Result<DraftFile> {
        match DraftFile::create(self.path(content, access), access, true) {
            Ok(draft) if draft.file.try_lock().is_ok() => Ok(draft),
            // Another transfer has the name, or the file system has no locks.
            Ok(_) | Err(_) => self.create_random("", access),
        }
    }

    /// Takes the draft that an earlier transfer of this content has left.
    pub(super) fn resume(&self, content: &FileContent, access: EntryAccess) -> Option<DraftFile> {
        let path = self.path(content, access);
        let file = open_regular(&path, File::options().read(true).write(true)).ok()?;
        file.try_lock().ok()?;
        let about = file.metadata().ok()?;
        // Its name can be predicted, so another user may have put something there.
        let is_own = owner(&about) == self.owner && has_one_name(&about);
        let is_usable = is_own && about.len() <= content.size && leads_to(&path, &file).ok()?;
        is_usable.then(|| DraftFile { file, path, is_findable: true, is_kept: false })
    }

    /// A private file uses the other half of its digest, so that it never continues a draft that
    /// another user may have open.
    fn path(&self, content: &FileContent, access: EntryAccess) -> PathBuf {
        let half = match access {
            EntryAccess::Ordinary => 0..DIGEST_DIGITS,
            EntryAccess::Private => DIGEST_DIGITS..2 * DIGEST_DIGITS,
        };
        self.dir.join(format!("{PREFIX}{}{SUFFIX}", &content.hex_digest()[half]))
    }

    /// Deletes the idle drafts that are useless, too old or too many.
    pub(super) fn expire(&self) {
        let now = clock::unix_seconds();
        for (newer, draft) in self.idle().iter().enumerate() {
            let is_old = now.saturating_sub(draft.written_at) > IDLE_SECONDS_MAX;
            if draft.is_useless || is_old || newer >= IDLE_DRAFTS_MAX {
                draft.remove();
            }
        }
    }

    /// Returns the free bytes, if at least this many are. Deletes idle drafts, oldest first, if
    /// that helps.
    pub(super) fn make_room(&self, bytes: u64) -> Option<u64> {
        // If the free space is unknown, a full disk still fails the write.
        let mut free = disk::size(&self.dir).map_or(u64::MAX, |disk| disk.free);
        let mut idle = if free < bytes { self.idle() } else { Vec::new() };
        if bytes.saturating_sub(free) > idle.iter().map(|it| it.bytes).sum() {
            return None;
        }
        while free < bytes {
            let draft = idle.pop()?;
            if draft.remove() {
                free += draft.bytes;
            }
        }
        Some(free)
    }

    /// Returns the idle drafts, newest first.
    fn idle(&self) -> Vec<IdleDraft> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let drafts = entries.filter(|it| draft_digits(&it.file_name()).is_some());
        let mut idle: Vec<_> = drafts.filter_map(|it| IdleDraft::inspect(it.path())).collect();
        idle.sort_by_key(|it| Reverse(it.written_at));
        idle
    }
}

/// Returns the number of digits in a name, if it is that of a draft.
fn draft_digits(name: &OsStr) -> Option<usize> {
    let id = name.to_str()?.strip_circumfix(PREFIX, SUFFIX)?;
    let is_hex = id.bytes().all(|it| it.is_ascii_hexdigit());
    (is_hex && matches!(id.len(), RANDOM_DIGITS | DIGEST_DIGITS)).then_some(id.len())
}

fn owner(about: &Metadata) -> Option<u32> {
    mode_and_owner(about).map(|(_, owner)| owner)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        EntryAccess::{Ordinary, Private},
        *,
    };

    fn numbered(number: usize) -> FileContent {
        FileContent::of(&number.to_be_bytes())
    }

    fn aged(store: &DraftStore, number: usize, seconds: u64) -> DraftFile {
        let draft = store.create(&numbered(number), Ordinary).unwrap();
        let time = UNIX_EPOCH + Duration::from_secs(clock::unix_seconds() - seconds);
        draft.file.set_modified(time).unwrap();
        draft
    }

    #[test]
    fn idle_drafts_expire_by_age_and_number() {
        let dir = tempfile::tempdir().unwrap();
        let store = DraftStore::open(dir.path()).unwrap();
        let exists = |number| store.path(&numbered(number), Ordinary).exists();
        let _in_use = aged(&store, 1000, 2 * IDLE_SECONDS_MAX);
        assert!(aged(&store, 1001, IDLE_SECONDS_MAX + 60).keep());
        assert!(aged(&store, 1002, IDLE_SECONDS_MAX - 60).keep());
        store.expire();
        assert_eq!([1000, 1001, 1002].map(exists), [true, false, true]);

        (0..IDLE_DRAFTS_MAX).for_each(|number| assert!(aged(&store, number, 0).keep()));
        // A file that cannot fit costs no draft.
        assert!(store.make_room(u64::MAX).is_none() && exists(1002));
        store.expire();
        assert!((0..IDLE_DRAFTS_MAX).all(exists) && exists(1000) && !exists(1002));
    }

    #[test]
    fn a_draft_that_no_transfer_would_find_expires_unless_it_is_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let store = DraftStore::open(dir.path()).unwrap();
        let (in_use, left) =
            (store.create_random("", Ordinary), ".emnetchain-0123456789abcdef.part");
        fs::write(dir.path().join(left), "x").unwrap();
        store.expire();
        assert!(in_use.unwrap().path.exists() && !dir.path().join(left).exists());
    }

    #[test]
    fn an_open_draft_cannot_be_used_by_a_second_transfer() {
        let (dir, content) = (tempfile::tempdir().unwrap(), FileContent::of(b"x"));
        let store = DraftStore::open(dir.path()).unwrap();
        let first = store.create(&content, Ordinary).unwrap();
        assert!(store.resume(&content, Ordinary).is_none());
        assert!(!store.create(&content, Ordinary).unwrap().keep());
        assert!(leads_to(&store.path(&content, Ordinary), &first.file).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_private_file_has_only_private_drafts() {
        let (dir, content) = (tempfile::tempdir().unwrap(), FileContent::of(b"x"));
        let store = DraftStore::open(dir.path()).unwrap();
        assert!(store.create(&content, Ordinary).unwrap().keep());
        assert!(store.resume(&content, Private).is_none());
        // The second draft finds its name taken.
        let drafts = [(); 2].map(|()| store.create(&content, Private).unwrap());
        for draft in &drafts {
            let mode = mode_and_owner(&draft.file.metadata().unwrap());
            assert!(mode.is_none_or(|(mode, _)| mode == 0o600));
        }
        assert_eq!(drafts.map(DraftFile::keep), [true, false]);
        assert!(store.resume(&content, Private).is_some());
    }
}
