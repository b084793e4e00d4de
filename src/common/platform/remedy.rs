//! Advice for files that the process cannot use. A container has no shell, so its operator cannot
//! look up the process's user or its mounts.

use std::{error::Error, io, iter, path::Path};

/// Returns a clause to append to an error's message, if the file system has denied access.
/// Otherwise the clause is empty.
pub fn for_denied_access(error: &(dyn Error + 'static)) -> String {
    let causes = iter::successors(Some(error), |&error| error.source());
    // Refused TLS peers have the kind `PermissionDenied` too, but no code from the system.
    let mut from_system = causes
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .filter(|cause| cause.raw_os_error().is_some());
    match (from_system.next().map(io::Error::kind), unprivileged_user()) {
        (Some(io::ErrorKind::PermissionDenied), Some((uid, gid))) => format!(
            "; this process runs as uid {uid}: run it as the files' owner, or give it the files \
             with `chown -R {uid}:{gid}` (for a container, on the host)"
        ),
        (Some(io::ErrorKind::ReadOnlyFilesystem), _) => {
            "; a container needs a writable volume there, and a systemd unit `ReadWritePaths=`"
                .to_owned()
        }
        _ => String::new(),
    }
}

/// Returns a clause to append to the message about a missing file, if its folder is a Kubernetes
/// volume. Such a volume keeps its files in a folder `..data`.
pub fn for_missing_key(path: &Path) -> String {
    let is_in_volume = path.with_file_name("..data").exists();
    path.file_name().filter(|_| is_in_volume).map_or_default(|key| {
        format!("; add the key {} to the ConfigMap or Secret that is mounted there", key.display())
    })
}

/// Returns the user id and the group id of the process, unless it runs as root.
#[cfg(unix)]
fn unprivileged_user() -> Option<(u32, u32)> {
    let (user, group) = (rustix::process::geteuid(), rustix::process::getegid());
    (!user.is_root()).then(|| (user.as_raw(), group.as_raw()))
}

#[cfg(not(unix))]
fn unprivileged_user() -> Option<(u32, u32)> {
    None
}
