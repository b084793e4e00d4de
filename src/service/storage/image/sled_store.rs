//! The production [`ImageStore`]: a directory with a sled database.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    database::{Database, LongValues, Options, into_io, sled_config},
    dirs, open,
};
use crate::{
    base::ids::ClusterId,
    storage::{
        StorageError,
        disk::{
            Disk,
            files::{self, failed},
        },
        fault::DiskFault,
        image_store::{FoundImage, ImageStore, OpenImage},
    },
};

/// The directory in which sled keeps the image.
#[derive(Clone, Debug)]
pub(in crate::storage) struct SledStore {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    cluster: ClusterId,
    options: Options,
}

impl SledStore {
    /// Creates a store for the image in `path`. `disk` must be the real file system, because sled
    /// cannot write to a simulated disk.
    pub(in crate::storage) fn new(
        disk: Arc<dyn Disk>,
        path: &Path,
        cluster: ClusterId,
        options: Options,
    ) -> Self {
        Self { disk, path: path.to_path_buf(), cluster, options }
    }

    /// Returns the path at which the old image is kept while its replacement is written.
    fn superseded(&self) -> PathBuf {
        self.path.with_extension("old")
    }
}

impl ImageStore for SledStore {
    fn open(&self) -> Result<FoundImage, StorageError> {
        open::open(&self.path, self.cluster, &self.options)
    }

    /// Moves the old image aside, and creates an empty image. The new image counts as damaged until
    /// its stamp (log position, record count and digest) is written.
    fn replace(&self) -> Result<Box<dyn OpenImage>, DiskFault> {
        let old = self.superseded();
        dirs::remove(&old)?;
        if self.path.exists() {
            files::rename(&*self.disk, &self.path, &old)?;
        }
        self.disk.create_dir(&self.path)?;
        let db = sled_config(&self.path).open().map_err(into_io);
        let db = db.map_err(failed("open", &self.path))?;
        Ok(Box::new(Database::around(
            db,
            &self.path,
            self.cluster,
            &self.options,
            LongValues::new(),
        )?))
    }

    fn remove_superseded(&self) -> Result<(), DiskFault> {
        dirs::remove(&self.superseded())
    }

    fn set_aside(&self) -> Result<PathBuf, DiskFault> {
        let mut number = 1;
        let mut older = Vec::new();
        for path in files::list(&*self.disk, files::parent(&self.path))? {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if let Some(old) = name.strip_prefix("registry.bad-") {
                number = number.max(old.parse::<u64>().map_or(1, |old| old.saturating_add(1)));
                older.push(path);
            }
        }
        let aside = self.path.with_extension(format!("bad-{number}"));
        files::rename(&*self.disk, &self.path, &aside)?;
        for path in older {
            dirs::remove(&path)?;
        }
        Ok(aside)
    }
}
