//! Creates files that only their owner can read. It needs only the standard library, so client-only
//! builds have it too.

use std::fs::{File, OpenOptions};

/// Makes new files private to their owner. On Windows they inherit their directory's permissions.
pub fn for_owner_only(options: &mut OpenOptions) -> &mut OpenOptions {
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    options
}

/// Makes an existing file private to its owner, if the caller owns it and its file system has
/// permissions. Does nothing on Windows.
#[cfg_attr(not(unix), expect(unused_variables, reason = "Windows has no modes"))]
pub fn restrict_to_owner(file: &File) {
    #[cfg(unix)]
    let _ = file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600));
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_new_private_file_has_mode_600() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("private");
        let file = for_owner_only(OpenOptions::new().write(true).create_new(true)).open(&path);
        assert_eq!(file.unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
