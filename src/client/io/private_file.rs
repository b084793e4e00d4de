//! Creates a private file atomically: after a crash it is whole or missing.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::Path,
};

use crate::{
    client::options::random_bytes,
    platform::{private::for_owner_only, sync::sync_all},
};

/// As on Linux.
const SYMBOLIC_LINKS_MAX: usize = 40;

/// Creates a file with one line. It replaces no file, so the caller must read the path to learn
/// whether another process was first. A dangling symbolic link gets its target.
pub(super) fn create(path: &Path, line: &str) -> io::Result<()> {
    let mut path = std::path::absolute(path)?;
    for _ in 0..SYMBOLIC_LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path.pop();
        path.push(target);
    }
    let number = u64::from_be_bytes(random_bytes()?);
    let draft = path.with_file_name(format!(".emnetchain-{number:016x}.new"));
    let stored = write(&draft, line).and_then(|()| publish(&draft, &path));
    let _ = fs::remove_file(&draft);
    // Windows cannot open a directory this way, and some file systems cannot sync one.
    let _ = path.parent().map(|dir| File::open(dir).and_then(|dir| sync_all(&dir)));
    stored
}

fn write(path: &Path, line: &str) -> io::Result<()> {
    let mut file = for_owner_only(OpenOptions::new().write(true).create_new(true)).open(path)?;
    writeln!(file, "{line}")?;
    sync_all(&file)
}

/// Gives a complete file its name. A link fails if the name exists, so the first of two processes
/// wins. Where the file system has no links, the last one does, and the file is still whole.
fn publish(draft: &Path, path: &Path) -> io::Result<()> {
    match fs::hard_link(draft, path) {
        Err(_) if fs::symlink_metadata(path).is_err() => fs::rename(draft, path),
        Ok(()) | Err(_) => Ok(()),
    }
}
