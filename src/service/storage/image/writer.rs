//! The background writer of the image. It periodically collects the dirty pages, writes them as one
//! batch and syncs, so applying an entry wakes no thread. Every batch leaves the image at an entry
//! boundary.

use std::{
    io, mem,
    ops::ControlFlow,
    panic::{self, AssertUnwindSafe},
    path::PathBuf,
    sync::{Arc, mpsc::Receiver},
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::{
    dirty::{BATCH_PAGES, ImageChanges, pages_of},
    panics::panic_text,
};
use crate::{
    base::{clock, log},
    registry::Dataset,
    storage::{
        disk::{
            Disk, DiskLock,
            stall::StallMonitor,
            worker::{self, JobQueue, Worker},
        },
        fault::{DiskFault, FaultReporter, failed},
        image_store::{ImagePage, ImageStore, OpenImage, Stamp, numbers_in},
        raft_types::LogId,
    },
    telemetry::metrics::Metrics,
};

/// The pause after each sync, which bounds how far the image lags. Meanwhile the pages of a burst
/// of joins fill up, and are written once.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// Collects the changes that the image lacks, or returns `None` if nothing has changed.
pub(in crate::storage) type ChangeSource = Box<dyn FnMut() -> Option<ImageChanges> + Send>;

/// Wakes the writer. Dropping the notifier stops the writer after a final write and sync.
#[derive(Debug)]
pub(in crate::storage) struct ImageNotifier(JobQueue<()>);

impl ImageNotifier {
    /// Wakes the writer when [`super::DirtyPages`] requires it.
    pub(in crate::storage) fn ring(&self) {
        // Sending fails only if the writer has reported a fault, which stops the instance.
        let _ = self.0.send(());
    }
}

/// Reports the last entry that is durable in the image.
#[derive(Clone, Debug)]
pub struct ImageProgress(watch::Receiver<Option<LogId>>);

impl ImageProgress {
    /// Returns the last entry that the image would hold after a power cut now.
    pub fn durable(&self) -> Option<LogId> {
        *self.0.borrow()
    }

    /// Waits until the entry with this index is durable in the image; false if the writer ended
    /// before.
    pub async fn reaches(&mut self, index: u64) -> bool {
        self.0.wait_for(|durable| durable.is_some_and(|at| at.index >= index)).await.is_ok()
    }

    /// Waits until the writer has stopped, after which nothing writes to the image.
    pub async fn ended(&mut self) {
        while self.0.changed().await.is_ok() {}
    }
}

/// The state that the writer starts from.
pub(in crate::storage) struct Start {
    /// The directory of the image.
    pub(in crate::storage) path: PathBuf,
    /// The disk.
    pub(in crate::storage) disk: Arc<dyn Disk>,
    /// Keeps other processes away from the directory until the last write is done.
    pub(in crate::storage) lock: DiskLock,
    /// The writer's stall monitor.
    pub(in crate::storage) pulse: StallMonitor,
    /// The store that holds the image.
    pub(in crate::storage) store: Arc<dyn ImageStore>,
    /// The open image. If `None`, the first change must be [`ImageChanges::Whole`].
    pub(in crate::storage) image: Option<Box<dyn OpenImage>>,
    /// The last entry that the image holds.
    pub(in crate::storage) at: Option<LogId>,
    /// Collects the changes from the registry.
    pub(in crate::storage) source: ChangeSource,
}

/// Starts the writer.
///
/// # Errors
/// If the thread cannot be spawned.
pub(in crate::storage) fn spawn(
    start: Start,
    metrics: &Metrics,
    faults: &FaultReporter,
) -> Result<(ImageNotifier, ImageProgress), DiskFault> {
    let Start { path, disk, lock, pulse, store, image, at, source } = start;
    let (progress, watch) = watch::channel(at.filter(|_| image.is_some()));
    let writer = ImageWriter {
        image,
        store,
        path: path.clone(),
        disk,
        metrics: metrics.clone(),
        faults: faults.clone(),
        pulse,
        source,
        at,
        is_synced: true,
        next_flush: Some(clock::now()),
        _lock: lock,
        progress,
    };
    let (queue, _) = worker::start(writer, failed("start the writer of", &path))?;
    Ok((ImageNotifier(queue), ImageProgress(watch)))
}

/// Fields are dropped in this order: sled closes its files, the directory is unlocked, and then
/// waiters are notified.
struct ImageWriter {
    image: Option<Box<dyn OpenImage>>,
    store: Arc<dyn ImageStore>,
    path: PathBuf,
    disk: Arc<dyn Disk>,
    metrics: Metrics,
    faults: FaultReporter,
    pulse: StallMonitor,
    source: ChangeSource,
    /// The last entry that was written, and whether it is durable.
    at: Option<LogId>,
    is_synced: bool,
    /// When the next periodic flush is due, or `None` if the writer sleeps until it is woken.
    next_flush: Option<Instant>,
    /// Keeps other processes out of the directory while the writer runs.
    _lock: DiskLock,
    progress: watch::Sender<Option<LogId>>,
}

impl Worker for ImageWriter {
    type Job = ();
    const NAME: &str = "image-writer";

    /// Handles a wakeup, either for a full batch of dirty pages or for the first change after an
    /// idle period. Syncs only if the flush interval has passed, or the whole image is rewritten.
    fn work(&mut self, (): (), _: &Receiver<()>) -> ControlFlow<()> {
        let is_flush_due = self.next_flush.is_none_or(|until| clock::now() >= until);
        self.attempt(|writer| writer.save(is_flush_due))
    }

    fn due(&self) -> Option<Instant> {
        self.next_flush
    }

    /// Writes and syncs, because the flush interval has passed or the instance is shutting down.
    fn idle(&mut self) -> ControlFlow<()> {
        self.attempt(|writer| writer.save(true))
    }

    fn pulse(&self) -> &StallMonitor {
        &self.pulse
    }

    fn pause(&self) -> Option<BoxFuture<'static, ()>> {
        self.disk.pause(&self.path)
    }
}

impl ImageWriter {
    /// Runs `job`. An error, or a panic in sled, is reported as a disk fault and stops the writer.
    fn attempt(&mut self, job: impl FnOnce(&mut Self) -> Result<(), DiskFault>) -> ControlFlow<()> {
        let done = panic::catch_unwind(AssertUnwindSafe(|| job(self)));
        let fault = match done {
            Ok(Ok(())) => return ControlFlow::Continue(()),
            Ok(Err(fault)) => fault,
            Err(panic) => {
                let source = io::Error::other(panic_text(&*panic).to_owned());
                failed("write", &self.path)(source)
            }
        };
        log::error!(%fault, "the image cannot be written");
        self.faults.report(fault);
        // Leak the database: on drop sled would write to the failed disk again.
        mem::forget(self.image.take());
        ControlFlow::Break(())
    }

    /// Writes the pending changes. If `sync` is set, they are durable on return.
    fn save(&mut self, sync: bool) -> Result<(), DiskFault> {
        match (self.source)() {
            Some(ImageChanges::Pages(pages, stamp)) => self.write(&pages, &stamp)?,
            Some(ImageChanges::Numbers(numbers, image, stamp)) => {
                self.write(&pages_of(numbers, &image), &stamp)?;
            }
            Some(ImageChanges::Whole(image, stamp)) => return self.replace(&image, &stamp),
            // Nothing changed during the flush interval, so sleep until the next change.
            None if self.is_synced => self.next_flush = None,
            None => {}
        }
        if sync && !self.is_synced { self.sync() } else { Ok(()) }
    }

    fn write(&mut self, pages: &[ImagePage], stamp: &Stamp) -> Result<(), DiskFault> {
        let image = self.image.as_mut().expect("a start without an image begins with a whole one");
        let _operation = self.pulse.begin();
        image.write(pages, Some(stamp))?;
        self.at = stamp.at.last_log_id;
        self.is_synced = false;
        Ok(())
    }

    /// Syncs the image, and starts the next flush interval.
    fn sync(&mut self) -> Result<(), DiskFault> {
        let image = self.image.as_mut().expect("written before it is synced");
        let operation = self.pulse.begin();
        image.flush()?;
        self.pulse.took(operation.elapsed());
        self.metrics.image_sync_seconds.observe(operation.elapsed().as_secs_f64());
        drop(operation);
        self.metrics.image_bytes.set(i64::try_from(image.bytes()).unwrap_or(i64::MAX));
        self.progress.send_replace(self.at);
        self.is_synced = true;
        self.next_flush = Some(clock::now() + FLUSH_INTERVAL);
        Ok(())
    }

    /// Replaces the image. The stamp (log position, record count and digest) is written last, so a
    /// crash before it leaves no valid image, and startup uses the snapshot or the log.
    fn replace(&mut self, dataset: &Dataset, stamp: &Stamp) -> Result<(), DiskFault> {
        drop(self.image.take());
        let new = {
            let _operation = self.pulse.begin();
            self.image.insert(self.store.replace()?)
        };
        let mut synced = clock::now();
        for numbers in numbers_in(dataset).chunks(BATCH_PAGES) {
            let _operation = self.pulse.begin();
            new.write(&pages_of(numbers.iter().copied(), dataset), None)?;
            // Flush periodically, because sled copes badly with a large amount of unflushed data.
            if clock::now() - synced >= FLUSH_INTERVAL {
                new.flush()?;
                synced = clock::now();
            }
        }
        self.write(&[], stamp)?;
        self.sync()?;
        self.store.remove_superseded()
    }
}
