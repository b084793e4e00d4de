//! `EMNetChain receive`: answers offers, and saves their files.

use std::{collections::BTreeMap, fs, pin::pin};

use indicatif::ProgressBar;

use super::{
    download::{Download, DownloadError, DownloadRoom},
    draft::DraftName,
    heartbeats,
    message::{OfferedFile, ReceiverState, TransferHeader, TransferMessage},
    message_of,
    screen::{TransferScreen, describe_file, describe_node, shown},
};
use crate::{
    cli::{args::ReceiveArgs, failure::Failure, joining},
    client::{MemberId, Node, NodeSender},
    platform::{console::Exit, signals},
};

/// The most files that arrive at once. Further senders wait.
const DOWNLOADS_MAX: usize = 4;

/// The most transfers that are remembered, including those that wait for their sender to end.
const TRANSFERS_MAX: usize = 64;

/// A sender, and its number for a transfer.
type TransferKey = (MemberId, u64);

pub(in crate::cli) fn run(args: &ReceiveArgs) -> Result<Exit, Failure> {
    if args.dir.is_file() {
        return Err(Failure::disk(format!("cannot save files in {:?}: not a directory", args.dir)));
    }
    // A directory that cannot be written should fail now, not at the first offer.
    fs::create_dir_all(&args.dir)
        .and_then(|()| DraftName::create(&args.dir))
        .map_err(|error| Failure::disk(format!("cannot save files in {:?}: {error}", args.dir)))?;
    joining::run_node(
        &args.transfer.join,
        |builder| builder,
        async |node, name| {
            let mut receiver = FileReceiver {
                args,
                reporter: TransferReporter { node: node.sender(), name: shown(&name) },
                screen: TransferScreen::default(),
                transfers: BTreeMap::new(),
            };
            let outcome = receiver.listen(node).await;
            receiver.stop(outcome)
        },
    )
}

struct TransferReporter {
    node: NodeSender,
    name: String,
}

impl TransferReporter {
    fn report(&self, (sender, transfer): TransferKey, state: ReceiverState) {
        let header = TransferHeader::Report { receiver: self.name.clone(), state };
        // If the buffer is full, the next heartbeat repeats it.
        let _ = self.node.try_send_to(sender, TransferMessage::new(transfer, header).encode());
    }
}

enum IncomingStage {
    Downloading(Box<Download>, ProgressBar),
    Saved,
    Failed(DownloadError),
}

/// A transfer, from its first offer until its sender has ended.
struct IncomingTransfer {
    file: OfferedFile,
    sender: String,
    stage: IncomingStage,
    round: u64,
    silent_ticks: u64,
    has_ended: bool,
}

impl IncomingTransfer {
    fn download(&self) -> Option<&Download> {
        if let IncomingStage::Downloading(download, _) = &self.stage {
            Some(download)
        } else {
            None
        }
    }

    fn has_work(&self) -> bool {
        self.download().is_some_and(Download::has_work)
    }

    fn state(&self) -> ReceiverState {
        match &self.stage {
            IncomingStage::Downloading(download, _) => ReceiverState::Receiving {
                round: self.round,
                blocks: download.blocks(),
                missing: download.missing(),
            },
            IncomingStage::Saved => ReceiverState::Confirmed,
            IncomingStage::Failed(error) => ReceiverState::Refused { reason: error.to_string() },
        }
    }

    /// Stores a block if one is given, and continues to verify. Returns whether that has decided
    /// the outcome.
    fn advance(&mut self, block: Option<(u64, &[u8])>, screen: &TransferScreen) -> bool {
        let IncomingStage::Downloading(download, bar) = &mut self.stage else { return false };
        let written = block.map_or(Ok(()), |(index, bytes)| download.write(index, bytes));
        bar.set_position(download.bytes());
        match written.and_then(|()| download.advance()) {
            Ok(false) => return false,
            Ok(true) => {
                let verb = if download.is_existing() { "already have" } else { "saved" };
                self.stage = IncomingStage::Saved;
                screen.say(&format!("{verb} {}", describe_file(&self.file)));
            }
            Err(error) => {
                self.stage = IncomingStage::Failed(error);
                self.warn_if_failed(screen);
            }
        }
        true
    }

    fn warn_if_failed(&self, screen: &TransferScreen) {
        if let IncomingStage::Failed(error) = &self.stage {
            let name = shown(&self.file.name);
            screen.warn(&format!("refused {name} from {}: {error}", self.sender));
        }
    }

    /// Discards an incomplete file, and returns the exit code for `--once`.
    fn close(self, cause: &str, screen: &TransferScreen) -> Exit {
        match self.stage {
            IncomingStage::Downloading(download, bar) => {
                drop((download, bar));
                screen.warn(&format!("discarded the incomplete {}: {cause}", self.file.name));
                Exit::Unavailable
            }
            IncomingStage::Saved => screen.success(),
            IncomingStage::Failed(DownloadError::NoSpace | DownloadError::Disk(_)) => Exit::Disk,
            IncomingStage::Failed(_) => Exit::Unavailable,
        }
    }
}

struct FileReceiver<'a> {
    args: &'a ReceiveArgs,
    reporter: TransferReporter,
    screen: TransferScreen,
    transfers: BTreeMap<TransferKey, IncomingTransfer>,
}

impl FileReceiver<'_> {
    /// Runs until a signal, or with `--once` until a transfer is over and gives the exit code.
    async fn listen(&mut self, node: &mut Node) -> Result<Option<Exit>, Failure> {
        let (mut heartbeats, mut stop) = (heartbeats(), pin!(signals::stopped()));
        let mut has_joined = false;
        loop {
            let has_work = self.transfers.values().any(IncomingTransfer::has_work);
            tokio::select! {
                () = &mut stop => return Ok(None),
                event = node.next() => {
                    if let Some((from, message)) = message_of(event.as_ref(), &self.screen)? {
                        self.handle_message(from, message);
                    }
                }
                _ = heartbeats.tick() => {
                    for (key, transfer) in &mut self.transfers {
                        transfer.silent_ticks += 1;
                        self.reporter.report(*key, transfer.state());
                    }
                }
                () = tokio::task::yield_now(), if has_work => {}
            }
            if !has_joined && let Some(id) = node.id() {
                has_joined = true;
                let own = describe_node(&self.reporter.name, id);
                self.screen.say(&format!("waiting for files as {own}"));
            }
            for (key, transfer) in self.transfers.iter_mut().filter(|(_, it)| it.has_work()) {
                if transfer.advance(None, &self.screen) {
                    self.reporter.report(*key, transfer.state());
                }
            }
            // Until its sender ends, other receivers may need this node to forward the file.
            if let Some(exit) = self.close_ended().filter(|_| self.args.once) {
                return Ok(Some(exit));
            }
        }
    }

    fn handle_message(&mut self, from: MemberId, message: TransferMessage<'_>) {
        let key = (from, message.transfer);
        let Some(transfer) = self.transfers.get_mut(&key) else {
            if let TransferHeader::Offer { round, sender, file } = message.header {
                self.handle_new_offer(key, round, &sender, file);
            }
            return;
        };
        transfer.silent_ticks = 0;
        let is_report_due = match message.header {
            TransferHeader::Offer { round, .. } => {
                std::mem::replace(&mut transfer.round, round) != round
            }
            TransferHeader::Block { index } => {
                transfer.advance(Some((index, message.payload)), &self.screen)
            }
            TransferHeader::End => {
                transfer.has_ended = true;
                false
            }
            TransferHeader::Report { .. } => false,
        };
        if is_report_due {
            self.reporter.report(key, transfer.state());
        }
    }

    fn handle_new_offer(&mut self, key: TransferKey, round: u64, sender: &str, file: OfferedFile) {
        if self.args.once && !self.transfers.is_empty() {
            return;
        }
        let remaining = |it: &IncomingTransfer| Some(it.file.size - it.download()?.bytes());
        let remaining: Vec<u64> = self.transfers.values().filter_map(remaining).collect();
        if remaining.len() >= DOWNLOADS_MAX || self.transfers.len() >= TRANSFERS_MAX {
            // Asking for nothing keeps the sender waiting, and repeating its offer.
            let waiting = ReceiverState::Receiving { round, blocks: 0, missing: Vec::new() };
            return self.reporter.report(key, waiting);
        }
        let sender = describe_node(sender, key.0);
        let room = DownloadRoom { size_max: self.args.max_size, reserved: remaining.iter().sum() };
        let stage = match Download::start(&self.args.dir, &file, room) {
            Ok(download) => {
                self.screen.say(&format!("receiving {} from {sender}", file.name));
                IncomingStage::Downloading(download.into(), self.screen.bar(&file.name, file.size))
            }
            Err(error) => IncomingStage::Failed(error),
        };
        let transfer =
            IncomingTransfer { file, sender, stage, round, silent_ticks: 0, has_ended: false };
        transfer.warn_if_failed(&self.screen);
        self.reporter.report(key, transfer.state());
        self.transfers.insert(key, transfer);
    }

    /// Closes the transfers whose sender has ended or is silent. Returns the last one's exit code.
    fn close_ended(&mut self) -> Option<Exit> {
        let timeout = self.args.transfer.timeout.as_secs();
        let ended = self
            .transfers
            .extract_if(.., |_, it| (it.has_ended || it.silent_ticks > timeout) && !it.has_work());
        let mut exit = None;
        for (_, transfer) in ended {
            let cause = if transfer.has_ended { "has stopped sending" } else { "is gone" };
            let cause = format!("{} {cause}", transfer.sender);
            exit = Some(transfer.close(&cause, &self.screen));
        }
        exit
    }

    /// Tells the senders not to wait, and discards incomplete files.
    fn stop(self, outcome: Result<Option<Exit>, Failure>) -> Result<Exit, Failure> {
        let mut last = Exit::Unavailable;
        for (key, transfer) in self.transfers {
            let state = transfer.download().map_or(transfer.state(), |_| ReceiverState::Stopped);
            self.reporter.report(key, state);
            last = transfer.close("the receiver is stopping", &self.screen);
        }
        Ok(outcome?.unwrap_or(if self.args.once { last } else { self.screen.success() }))
    }
}
