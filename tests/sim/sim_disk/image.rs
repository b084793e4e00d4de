//! An in-memory stand-in for the sled image on a [`super::SimDisk`]. A power cut loses any number
//! of the latest unflushed batches. The image can also be rolled back or damaged.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use emnetchain_service::{
    registry::{Dataset, Record, Registry, Table},
    storage::{
        ClusterId, FoundImage, ImagePage, ImageStore, Intact, OpenImage, RunningDigest, Stamp,
        StorageError, fault::DiskFault,
    },
};

use super::{
    Inner, Survives, TestRng,
    state::{Kind, fault},
};

/// How many flushed versions are kept, so that an image can be rolled back.
const VERSIONS_MAX: usize = 16;

/// All images of a disk, by their directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Images(BTreeMap<PathBuf, Versions>);

/// An image's content after each batch. A version is `None` if its batch had no stamp.
#[derive(Clone, Debug)]
struct Versions {
    cluster: ClusterId,
    /// The flushed versions. The newest version is sure to survive a power cut.
    flushed: Vec<Version>,
    written: Vec<Version>,
    is_damaged: bool,
}

type Version = Option<(Stamp, Table<Record>)>;

impl Images {
    pub(super) fn cut_power(&mut self, survives: Survives, rng: &mut TestRng) {
        for image in self.0.values_mut() {
            let kept = match survives {
                Survives::Nothing => 0,
                Survives::Everything => image.written.len(),
                Survives::Sectors => rng.under(image.written.len() as u64 + 1) as usize,
            };
            image.written.truncate(kept);
            image.flush();
        }
    }

    pub(super) fn go_back(&mut self, flushes: usize) {
        for image in self.0.values_mut() {
            image.written.clear();
            image.flushed.truncate(image.flushed.len().saturating_sub(flushes).max(1));
        }
    }

    pub(super) fn damage(&mut self) {
        self.0.values_mut().for_each(|image| image.is_damaged = true);
    }
}

impl Versions {
    fn flush(&mut self) {
        self.flushed.extend(self.written.pop());
        self.written.clear();
        let old = self.flushed.len().saturating_sub(VERSIONS_MAX);
        self.flushed.drain(..old);
    }
}

/// Returns the store for the image in the directory `path`.
pub(super) fn store(disk: Arc<Inner>, path: &Path, cluster: ClusterId) -> Arc<dyn ImageStore> {
    Arc::new(Store { disk, path: path.to_path_buf(), cluster })
}

#[derive(Clone, Debug)]
struct Store {
    disk: Arc<Inner>,
    path: PathBuf,
    cluster: ClusterId,
}

impl ImageStore for Store {
    fn open(&self) -> Result<FoundImage, StorageError> {
        let sim = self.disk.sim();
        let Some(image) = sim.images.0.get(&self.path) else { return Ok(FoundImage::Absent) };
        if image.is_damaged {
            return Ok(FoundImage::Damaged("it was damaged by the simulation".to_owned()));
        }
        if image.cluster != self.cluster {
            return Err(StorageError::Foreign {
                path: self.path.clone(),
                found: format!("cluster {}", image.cluster),
                expected: format!("cluster {}", self.cluster),
            });
        }
        let newest = image.written.last().or(image.flushed.last()).cloned().flatten();
        let Some((Stamp { at, meta, tally }, records)) = newest else {
            return Ok(FoundImage::Damaged(
                "it holds no stamp: never finished, or lost".to_owned(),
            ));
        };
        let image = Dataset { meta, records: records.clone() };
        assert_eq!(RunningDigest::of(&image).tally(), tally, "a record was not written");
        let registry = Registry::from_dataset(image).expect("a whole registry was written");
        let image = Box::new(Open { store: self.clone(), records });
        Ok(FoundImage::Intact(Box::new(Intact { image, at, registry, tally })))
    }

    fn replace(&self) -> Result<Box<dyn OpenImage>, DiskFault> {
        let mut sim = self.disk.sim();
        sim.begin(Kind::NeedsRoom, "create", &self.path)?;
        let (cluster, flushed, written) = (self.cluster, vec![None], Vec::new());
        let new = Versions { cluster, flushed, written, is_damaged: false };
        sim.images.0.insert(self.path.clone(), new);
        Ok(Box::new(Open { store: self.clone(), records: Table::default() }))
    }

    fn remove_superseded(&self) -> Result<(), DiskFault> {
        Ok(())
    }

    fn set_aside(&self) -> Result<PathBuf, DiskFault> {
        let mut sim = self.disk.sim();
        sim.begin(Kind::Other, "rename", &self.path)?;
        sim.images.0.remove(&self.path);
        Ok(self.path.with_extension("bad-1"))
    }
}

/// An image that is open for writing.
struct Open {
    store: Store,
    records: Table<Record>,
}

impl OpenImage for Open {
    fn write(&mut self, pages: &[ImagePage], stamp: Option<&Stamp>) -> Result<(), DiskFault> {
        let mut sim = self.store.disk.sim();
        sim.begin(Kind::NeedsRoom, "write", &self.store.path)?;
        for page in pages {
            page.serials().for_each(|serial| drop(self.records.remove(serial)));
            self.records.append(page.records().unwrap().into_iter().collect());
        }
        let version = stamp.map(|stamp| (stamp.clone(), self.records.clone()));
        if let Some(image) = sim.images.0.get_mut(&self.store.path) {
            image.written.push(version);
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), DiskFault> {
        let mut sim = self.store.disk.sim();
        sim.begin(Kind::Other, "sync", &self.store.path)?;
        let Some(image) = sim.images.0.get_mut(&self.store.path) else {
            return Err(fault("sync", &self.store.path, libc::ENOENT));
        };
        image.flush();
        Ok(())
    }

    fn bytes(&self) -> u64 {
        0
    }
}
