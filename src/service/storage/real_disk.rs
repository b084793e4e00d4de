//! The production [`Disk`]: the operating system's file system.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

use super::{
    disk::{
        Access, Disk, DiskFile, DiskLock,
        files::{failed, parent},
    },
    fault::DiskFault,
    file_lock::FileLock,
    image::{self, SledStore},
    image_store::ImageStore,
};
use crate::{base::ids::ClusterId, platform};

/// The machine's file system.
#[derive(Clone, Copy, Debug)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn names(&self, dir: &Path) -> Result<Vec<String>, DiskFault> {
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed("list", dir))?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed("list", dir))?;
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn create_dir(&self, dir: &Path) -> Result<(), DiskFault> {
        if dir.is_dir() {
            return Ok(());
        }
        platform::files::create_private_dir(dir).map_err(failed("create", dir))?;
        self.sync_dir(parent(dir))
    }

    fn create(&self, path: &Path) -> Result<Arc<dyn DiskFile>, DiskFault> {
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create_new(true);
        let file = platform::private::for_owner_only(options).open(path);
        let file = file.map_err(failed("create", path))?;
        Ok(Arc::new(RealFile { path: path.to_owned(), file }))
    }

    fn open(&self, path: &Path, access: Access) -> Result<Arc<dyn DiskFile>, DiskFault> {
        let file = OpenOptions::new().read(true).write(access == Access::Write).open(path);
        let file = file.map_err(failed("open", path))?;
        Ok(Arc::new(RealFile { path: path.to_owned(), file }))
    }

    fn open_stream(&self, path: &Path) -> Result<Box<dyn Read>, DiskFault> {
        Ok(Box::new(File::open(path).map_err(failed("open", path))?))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskFault> {
        fs::rename(from, to).map_err(failed("rename", from))
    }

    fn remove(&self, path: &Path) -> Result<(), DiskFault> {
        match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed("remove", path)),
        }
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskFault> {
        platform::files::sync_dir(dir).map_err(failed("sync", dir))
    }

    fn lock(&self, path: &Path, access: Access) -> Result<Option<DiskLock>, DiskFault> {
        let write = access == Access::Write;
        let mut options = OpenOptions::new();
        let options = options.read(true).write(write).create(write).truncate(false);
        let file = platform::private::for_owner_only(options).open(path);
        let file = file.map_err(failed("open", path))?;
        let lock = FileLock::try_acquire(file).map_err(failed("lock", path))?;
        Ok(lock.map(|lock| Arc::new(lock) as DiskLock))
    }

    fn image_store(&self, path: &Path, cluster: ClusterId) -> Arc<dyn ImageStore> {
        Arc::new(SledStore::new(Arc::new(*self), path, cluster, image::Options::default()))
    }
}

#[derive(Debug)]
struct RealFile {
    path: PathBuf,
    file: File,
}

impl DiskFile for RealFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn size(&self) -> Result<u64, DiskFault> {
        Ok(self.file.metadata().map_err(failed("stat", &self.path))?.len())
    }

    fn modified(&self) -> Result<u64, DiskFault> {
        let modified = self.file.metadata().and_then(|about| about.modified());
        let modified = modified.map_err(failed("stat", &self.path))?;
        Ok(modified.duration_since(UNIX_EPOCH).map_or_default(|since| since.as_secs()))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), DiskFault> {
        let read = platform::files::read_exact_at(&self.file, buffer, offset);
        read.map_err(failed("read", &self.path))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<(), DiskFault> {
        let written = platform::files::write_all_at(&self.file, bytes, offset);
        written.map_err(failed("write", &self.path))
    }

    fn set_size(&self, size: u64) -> Result<(), DiskFault> {
        self.file.set_len(size).map_err(failed("cut", &self.path))
    }

    fn sync(&self) -> Result<(), DiskFault> {
        platform::sync::sync_data(&self.file).map_err(failed("sync", &self.path))
    }

    fn in_place(&self) -> Result<(), DiskFault> {
        let is_same = platform::files::leads_to(&self.path, &self.file);
        match is_same.map_err(failed("find", &self.path))? {
            true => Ok(()),
            false => {
                let why = "it was moved or replaced while the instance ran";
                Err(failed("find", &self.path)(io::Error::other(why)))
            }
        }
    }
}
