//! `EMNetChain send`: offers a file, sends what receivers ask for, and reports who has it.

use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    time::Instant,
};

use indicatif::HumanBytes;
use tokio::{sync::Notify, time::timeout};

use super::{
    HEARTBEAT,
    blocks::{block_count, bytes_in},
    heartbeats,
    message::{TransferHeader, TransferMessage},
    message_of,
    screen::{TransferScreen, describe_file, shown},
    source::SourceFile,
    upload::{Fate, Upload, UploadStep},
};
use crate::{
    base::{clock, limits::TRANSFER_RECEIVERS_MAX},
    cli::{
        args::SendArgs,
        failure::Failure,
        joining::{self, STOP_LINGER},
    },
    client::{Node, NodeSender, SendError},
    platform::{console::Exit, signals},
};

pub(in crate::cli) fn run(args: &SendArgs) -> Result<Exit, Failure> {
    let screen = TransferScreen::default();
    let source = SourceFile::open(&args.file, args.save_as.as_deref(), &screen)?;
    let transfer = getrandom::u64()
        .map_err(|error| Failure::internal(format!("cannot generate random bytes: {error}")))?;
    joining::run_node(
        &args.transfer.join,
        |builder| builder,
        async |node, name| {
            let sender = FileSender {
                args,
                name,
                transfer,
                node: node.sender(),
                upload: RefCell::new(Upload::new(block_count(source.offer.size))),
                source,
                screen,
                has_news: Notify::new(),
                earliest_end: Cell::new(None),
                uploaded: Cell::new(0),
            };
            sender.run(node).await
        },
    )
}

/// Sends and listens concurrently, because a broadcast may wait for long.
struct FileSender<'a> {
    args: &'a SendArgs,
    name: String,
    transfer: u64,
    node: NodeSender,
    source: SourceFile,
    upload: RefCell<Upload>,
    screen: TransferScreen,
    /// Notified at each report, once enough receivers have answered.
    has_news: Notify,
    /// When every receiver has had time to answer. `None` until the upload starts.
    earliest_end: Cell<Option<Instant>>,
    uploaded: Cell<u64>,
}

impl FileSender<'_> {
    async fn run(&self, node: &mut Node) -> Result<Exit, Failure> {
        let (file, wanted) = (describe_file(&self.source.offer), self.args.receivers);
        self.screen.say(&format!("offering {file}\nwaiting for {}", receivers(wanted)));
        let outcome = tokio::select! {
            // If the node ends, its last event says why.
            biased;
            () = signals::stopped() => Err(Failure::unavailable("interrupted")),
            outcome = self.listen(node) => outcome,
            Err(failure) = self.transmit() => Err(failure),
        };
        // Receivers that miss this time out.
        let _ = timeout(STOP_LINGER, self.broadcast(TransferHeader::End, &[])).await;
        let upload = self.upload.borrow();
        let (confirmed, answered) = (upload.confirmed(), upload.answered());
        let summary = format!("{confirmed} of {} confirmed the file", receivers(answered));
        outcome.map_err(|failure| failure.with_outcome(&summary))?;
        self.screen.say(&format!("uploaded {}", HumanBytes(self.uploaded.get())));
        if upload.is_overfull {
            let excess = format!("receivers beyond {TRANSFER_RECEIVERS_MAX} were ignored");
            return Err(Failure::unavailable(excess).with_outcome(&summary));
        }
        if confirmed < answered {
            return Err(Failure::unavailable(summary));
        }
        self.screen.say(&summary);
        Ok(self.screen.success())
    }

    /// Handles reports until the fate of every receiver is known.
    async fn listen(&self, node: &mut Node) -> Result<(), Failure> {
        let (mut heartbeats, began_at) = (heartbeats(), clock::now());
        let (size, mut bar) = (self.source.offer.size, None);
        loop {
            tokio::select! {
                event = node.next() => {
                    if let Some((from, message)) = message_of(event.as_ref(), &self.screen)?
                        && message.transfer == self.transfer
                        && let TransferHeader::Report { receiver, state } = message.header
                    {
                        let news = self.upload.borrow_mut().handle_report(from, &receiver, state);
                        news.inspect(|(receiver, fate)| self.announce(receiver, fate));
                        if self.has_enough_receivers() {
                            self.has_news.notify_one();
                        }
                    }
                }
                _ = heartbeats.tick() => {
                    let gone = self.upload.borrow_mut().tick(self.args.transfer.timeout.as_secs());
                    gone.iter().for_each(|receiver| self.announce(receiver, &Fate::Gone));
                }
            }
            let Some(earliest_end) = self.earliest_end.get() else {
                self.upload.borrow_mut().forget_gone();
                self.check_wait(began_at)?;
                continue;
            };
            match self.upload.borrow().slowest() {
                Some(blocks) => bar
                    .get_or_insert_with(|| self.screen.bar(&self.source.offer.name, size))
                    .set_position(bytes_in(blocks, size)),
                None if clock::now() >= earliest_end => return Ok(()),
                None => {}
            }
        }
    }

    fn has_enough_receivers(&self) -> bool {
        self.upload.borrow().answered() >= self.args.receivers
    }

    fn check_wait(&self, began_at: Instant) -> Result<(), Failure> {
        match self.args.wait {
            Some(wait) if clock::now() - began_at >= wait && !self.has_enough_receivers() => {
                let (answered, wanted) = (self.upload.borrow().answered(), self.args.receivers);
                let who = format!("{answered} of {}", receivers(wanted));
                Err(Failure::unavailable(format!("{who} answered within {wait:?}")))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn announce(&self, receiver: &str, fate: &Fate) {
        match fate {
            Fate::Confirmed => self.screen.say(&format!("{receiver} has the file")),
            Fate::Refused { reason } => self.screen.warn(&format!("{receiver} refused: {reason}")),
            Fate::Gone => self.screen.warn(&format!("{receiver} is gone")),
            Fate::Dropped => self.screen.warn(&format!("{receiver} keeps losing the file's data")),
        }
    }

    /// Broadcasts offers and blocks.
    async fn transmit(&self) -> Result<Infallible, Failure> {
        self.wait_for_receivers().await?;
        let mut offered_at = clock::now();
        loop {
            let step = self.upload.borrow_mut().next_step();
            match step {
                UploadStep::SendBlock(index) => {
                    let block = self.source.read(index)?;
                    self.broadcast(TransferHeader::Block { index }, &block).await?;
                    self.uploaded.set(self.uploaded.get() + block.len() as u64);
                }
                UploadStep::AnnounceRound => {}
                UploadStep::Wait => _ = timeout(HEARTBEAT, self.has_news.notified()).await,
            }
            if step == UploadStep::AnnounceRound || clock::now() >= offered_at + HEARTBEAT {
                self.offer().await?;
                offered_at = clock::now();
            }
        }
    }

    async fn wait_for_receivers(&self) -> Result<(), Failure> {
        loop {
            self.offer().await?;
            let offered_at = clock::now();
            // A node that has missed this offer gets a later one.
            let _ = self.node.flush().await;
            if self.has_enough_receivers() {
                // The first receiver may confirm a small file before the farthest has answered.
                let now = clock::now();
                self.earliest_end.set(Some(now + (now - offered_at) + HEARTBEAT));
                return Ok(());
            }
            let _ = timeout(HEARTBEAT, self.has_news.notified()).await;
        }
    }

    async fn offer(&self) -> Result<(), Failure> {
        let (round, file) = (self.upload.borrow().round, self.source.offer.clone());
        self.broadcast(TransferHeader::Offer { round, sender: shown(&self.name), file }, &[]).await
    }

    async fn broadcast(&self, header: TransferHeader, payload: &[u8]) -> Result<(), Failure> {
        let failed = |error: SendError| Failure::unavailable(error);
        // A node without links would accept the whole file at once, and drop it.
        if header != TransferHeader::End {
            self.node.linked().await.map_err(failed)?;
        }
        let message = TransferMessage { transfer: self.transfer, header, payload };
        self.node.broadcast(message.encode()).await.map_err(failed)
    }
}

fn receivers(count: u64) -> String {
    format!("{count} receiver{}", if count == 1 { "" } else { "s" })
}
