//! One offer at a receiver, whoever sends it: its list, its files, and the lines that it prints.

use std::time::Duration;

use emnetchain_client::client::MemberKey;
use emnetchain_common::{base::clock, platform::console::Exit};
use indicatif::ProgressBar;

use super::{
    batch::FileBatch,
    blocks::{BlockSet, block_count, bytes_in},
    content::FileContent,
    inbox::{DownloadError, FilePlace, InboxDir},
    list::{ENTRIES_MAX, FileList, LIST_BYTES_MAX, ListEntry, ListError},
    message::{OfferDetails, REQUEST_RANGES_MAX, ReceiverState, TransferOffer},
    name::check_name,
    saving::EntryOutcome,
    screen::{
        TransferScreen, describe_file, describe_offer, describe_proof, label, show_progress,
        shown_path,
    },
};

/// How long the disk is worked on between two events.
const WORK_SLICE: Duration = Duration::from_millis(2);

/// What all transfers of a receiver use.
pub(super) struct Reception {
    pub(super) inbox: InboxDir,
    pub(super) screen: TransferScreen,
    pub(super) size_max: Option<u64>,
}

enum IncomingStage {
    /// The list of files is arriving.
    Listing {
        bytes: Vec<u8>,
        present: BlockSet,
    },
    Saving(Box<FileBatch>),
    Settled,
}

/// The first thing that was refused, and how many were.
struct TransferRefusal {
    reason: String,
    exit: Exit,
    count: u64,
}

pub(super) struct IncomingTransfer {
    pub(super) offer: TransferOffer,
    /// The node that offered it first.
    sender: String,
    stage: IncomingStage,
    refusal: Option<TransferRefusal>,
    bar: Option<ProgressBar>,
}

impl IncomingTransfer {
    /// Other transfers have yet to write `reserved` bytes.
    pub(super) fn start(
        offer: TransferOffer,
        sender: String,
        sender_key: MemberKey,
        at: &Reception,
        reserved: u64,
    ) -> Self {
        let stage = IncomingStage::Settled;
        let mut this = Self { offer, sender, stage, refusal: None, bar: None };
        match first_stage(&this.offer, at.size_max) {
            Ok(stage) => this.stage = stage,
            Err(error) => this.refuse(None, &error, at),
        }
        // A file that is refused at once is not announced.
        let outcomes = this.batch().map_or_default(|batch| batch.step(&at.inbox, reserved));
        if !this.is_settled() && outcomes.iter().all(|(_, outcome)| outcome.is_ok()) {
            let (label, proof) = (label(&this.offer), describe_proof(sender_key));
            at.screen.say(&format!("receiving {label} from {}, {proof}", this.sender));
            this.bar = Some(at.screen.bar(&label, this.offer.bytes()));
        }
        this.record(outcomes, at);
        this
    }

    fn batch(&mut self) -> Option<&mut FileBatch> {
        if let IncomingStage::Saving(batch) = &mut self.stage { Some(batch) } else { None }
    }

    pub(super) fn is_settled(&self) -> bool {
        matches!(self.stage, IncomingStage::Settled)
    }

    pub(super) fn has_work(&self) -> bool {
        matches!(&self.stage, IncomingStage::Saving(batch) if batch.has_work())
    }

    pub(super) fn lacking_bytes(&self) -> u64 {
        if let IncomingStage::Saving(batch) = &self.stage { batch.lacking_bytes() } else { 0 }
    }

    pub(super) fn state(&self, round: u64) -> ReceiverState {
        let (blocks, missing) = match (&self.stage, &self.refusal) {
            (IncomingStage::Listing { bytes, present }, _) => {
                let missing = present.missing(0..block_count(bytes.len() as u64));
                (present.count(), missing.take(REQUEST_RANGES_MAX).collect())
            }
            (IncomingStage::Saving(batch), _) => (batch.blocks(), batch.missing()),
            (IncomingStage::Settled, None) => return ReceiverState::Confirmed,
            (IncomingStage::Settled, Some(TransferRefusal { reason, count, .. })) => {
                let reason = if *count > 1 {
                    format!("{count} entries, first {reason}")
                } else {
                    reason.clone()
                };
                return ReceiverState::Refused { reason };
            }
        };
        ReceiverState::Receiving { round, blocks, missing }
    }

    /// Stores a block, and returns whether the senders should hear of the new state at once.
    pub(super) fn write(&mut self, index: u64, block: &[u8], at: &Reception) -> bool {
        match &mut self.stage {
            IncomingStage::Listing { bytes, present } => {
                let content = self.offer.file.content;
                if content.has_block(index, block) && present.insert(index..index + 1) > 0 {
                    let start = bytes_in(index, content.size) as usize;
                    bytes[start..start + block.len()].copy_from_slice(block);
                }
                if present.count() == block_count(content.size) {
                    match read_list(&self.offer, bytes) {
                        Ok(stage) => self.stage = stage,
                        Err(error) => self.refuse(None, &error, at),
                    }
                }
            }
            IncomingStage::Saving(batch) => {
                let outcomes = batch.write(&at.inbox, index, block);
                self.record(outcomes, at);
            }
            IncomingStage::Settled => return false,
        }
        self.is_settled()
    }

    /// Does some of what needs no further blocks.
    pub(super) fn work(&mut self, at: &Reception, reserved: u64) {
        let end = clock::now() + WORK_SLICE;
        while let Some(batch) = self.batch().filter(|it| it.has_work()) {
            let outcomes = batch.step(&at.inbox, reserved);
            self.record(outcomes, at);
            if clock::now() >= end {
                break;
            }
        }
    }

    /// Saves the files that have arrived, without waiting for more to share their sync.
    pub(super) fn save(&mut self, at: &Reception) {
        let outcomes = self.batch().map_or_default(|batch| batch.save(&at.inbox));
        self.record(outcomes, at);
    }

    /// Prints outcomes, and shows the progress.
    fn record(&mut self, outcomes: Vec<EntryOutcome>, at: &Reception) {
        let Some(FileBatch { list, .. }) = self.batch() else { return };
        let (mut lines, mut refused) = (Vec::new(), Vec::new());
        for (entry, outcome) in outcomes {
            match outcome {
                Ok(place) => lines.push(describe_saved(list, entry, &place)),
                Err(error) => refused.push((shown_path(&list.path(entry)), error)),
            }
        }
        if !lines.is_empty() {
            at.screen.say(&lines.join("\n"));
        }
        let is_disk_full = refused.iter().any(|(_, error)| error.is_lack_of_space());
        refused.into_iter().for_each(|(path, error)| self.refuse(Some(path), &error, at));
        if is_disk_full {
            self.save(at);
            self.settle(at);
        }
        let IncomingStage::Saving(batch) = &self.stage else { return };
        if batch.is_done() {
            self.stage = IncomingStage::Settled;
            self.bar = None;
            if self.offer.is_list() && self.refusal.is_none() {
                at.screen.say(&format!("received {}", describe_offer(&self.offer)));
            }
        } else if let Some(bar) = &self.bar {
            show_progress(bar, batch.blocks(), batch.list.block_count());
        }
    }

    /// Refuses one entry, or without a path all that is left.
    fn refuse(&mut self, path: Option<String>, error: &DownloadError, at: &Reception) {
        let what = path.clone().unwrap_or_else(|| label(&self.offer));
        at.screen.warn(&format!("refused {what} from {}: {error}", self.sender));
        let refusal = self.refusal.get_or_insert_with(|| {
            let is_named = path.is_some() && self.offer.is_list();
            let reason = if is_named { format!("{what}: {error}") } else { error.to_string() };
            TransferRefusal { reason, exit: Exit::Unavailable, count: 0 }
        });
        refusal.count += 1;
        if matches!(error, DownloadError::NoSpace | DownloadError::Disk(_)) {
            refusal.exit = Exit::Disk;
        }
        if path.is_none() {
            self.settle(at);
        }
    }

    /// Ends the transfer, and returns whether a draft was kept.
    fn settle(&mut self, at: &Reception) -> bool {
        self.bar = None;
        let stage = std::mem::replace(&mut self.stage, IncomingStage::Settled);
        let IncomingStage::Saving(batch) = stage else { return false };
        let is_kept = batch.suspend();
        at.inbox.drafts.expire();
        is_kept
    }

    /// Returns the exit code for `--once`. The cause is printed if files are missing.
    pub(super) fn close(mut self, cause: &str, at: &Reception) -> Exit {
        self.save(at);
        if self.is_settled() {
            return self.refusal.map_or(at.screen.success(), |it| it.exit);
        }
        let (is_kept, label) = (self.settle(at), label(&self.offer));
        at.screen.warn(&if is_kept || self.offer.is_list() {
            format!("kept the incomplete {label}: {cause}; sending again resumes it")
        } else {
            format!("discarded the incomplete {label}: {cause}")
        });
        self.refusal.map_or(Exit::Unavailable, |it| it.exit)
    }
}

fn describe_saved(list: &FileList, entry: usize, place: &FilePlace) -> String {
    let verb = if place.is_existing { "already have" } else { "saved" };
    let (path, offered) = (place.path.to_string(), shown_path(&list.path(entry)));
    let file = describe_file(&path, &list.content(entry).expect("only files have a place"));
    let note = (path != offered).then(|| format!(", sent as {offered}"));
    format!("{verb} {file}{}", note.unwrap_or_default())
}

fn first_stage(
    offer: &TransferOffer,
    size_max: Option<u64>,
) -> Result<IncomingStage, DownloadError> {
    let content = offer.file.content;
    if !offer.is_list() {
        check_name(&offer.file.name)?;
    }
    if let Some(limit) = size_max.filter(|limit| offer.bytes() > *limit) {
        return Err(DownloadError::TooLarge(limit));
    }
    let name = match &offer.details {
        None => offer.file.name.clone().into_bytes(),
        Some(OfferDetails::Name(name)) => name.clone(),
        Some(OfferDetails::List(totals)) if totals.files > ENTRIES_MAX as u64 => {
            return Err(ListError::TooMany.into());
        }
        Some(OfferDetails::List(_)) => {
            return match content.size {
                0 => Err(ListError::Invalid.into()),
                size @ 1..=LIST_BYTES_MAX => {
                    let bytes = vec![0; size as usize];
                    Ok(IncomingStage::Listing { bytes, present: BlockSet::default() })
                }
                _ => Err(ListError::TooLong.into()),
            };
        }
    };
    let list = FileList::new(vec![ListEntry { depth: 0, name, content: Some(content) }], 0)?;
    Ok(IncomingStage::Saving(FileBatch::new(list, offer.private.clone()).into()))
}

fn read_list(offer: &TransferOffer, bytes: &[u8]) -> Result<IncomingStage, DownloadError> {
    if FileContent::of(bytes) != offer.file.content {
        return Err(DownloadError::Mismatch);
    }
    let list = FileList::decode(bytes)?;
    // The size limit was checked against the offer.
    if offer.details != Some(OfferDetails::List(list.totals)) {
        return Err(ListError::Invalid.into());
    }
    Ok(IncomingStage::Saving(FileBatch::new(list, offer.private.clone()).into()))
}
