//! The file that is being sent.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use ring::digest::{Context, SHA256};

use super::{
    blocks::{block_count, block_length, bytes_in},
    message::OfferedFile,
    name::check_name,
    screen::TransferScreen,
};
use crate::{cli::failure::Failure, platform::files::read_exact_at};

#[derive(Debug)]
pub(super) struct SourceFile {
    file: File,
    path: PathBuf,
    pub(super) offer: OfferedFile,
}

impl SourceFile {
    /// Opens a file, and reads it once for its digest.
    pub(super) fn open(
        path: &Path,
        name: Option<&str>,
        screen: &TransferScreen,
    ) -> Result<Self, Failure> {
        let failed = |error| unreadable(path, &error);
        // Before it is opened, which would block on a named pipe.
        if !fs::metadata(path).map_err(failed)?.is_file() {
            return Err(Failure::usage(format!(
                "{path:?} is not a regular file; pack a directory or a stream into one first"
            )));
        }
        let own_name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.unwrap_or(&own_name).to_owned();
        check_name(&name).map_err(|error| {
            Failure::usage(format!("cannot send {name:?}: {error}; choose another with --save-as"))
        })?;
        let file = File::open(path).map_err(failed)?;
        let size = file.metadata().map_err(failed)?.len();
        let offer = OfferedFile { name, size, digest: [0; _] };
        let mut source = Self { file, path: path.to_owned(), offer };
        let (mut hasher, bar) = (Context::new(&SHA256), screen.bar("hashing", size));
        for index in 0..block_count(size) {
            hasher.update(&source.read(index)?);
            bar.set_position(bytes_in(index + 1, size));
        }
        source.offer.digest.copy_from_slice(hasher.finish().as_ref());
        Ok(source)
    }

    pub(super) fn read(&self, index: u64) -> Result<Vec<u8>, Failure> {
        let mut block = vec![0; block_length(index, self.offer.size)];
        read_exact_at(&self.file, &mut block, bytes_in(index, self.offer.size))
            .map_err(|error| unreadable(&self.path, &error))?;
        Ok(block)
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::disk(if error.kind() == io::ErrorKind::UnexpectedEof {
        format!("{path:?} has shrunk while it was read")
    } else {
        format!("cannot read {path:?}: {error}")
    })
}
