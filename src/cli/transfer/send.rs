//! `EMNetChain send`: offers files, sends what receivers ask for, and reports who has them.

use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    time::Instant,
};

use emnetchain_client::client::{ChainBuilder, Node, NodeEvent, NodeSender};
use emnetchain_common::{
    base::{clock, limits::TRANSFER_RECEIVERS_MAX},
    platform::{console::Exit, signals},
};
use indicatif::HumanBytes;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    EVENT_QUEUE_BYTES, HEARTBEAT,
    gather::gather,
    heartbeats,
    message::{TransferHeader, TransferMessage},
    message_of,
    room::TransferRoom,
    screen::{TransferScreen, describe_offer, label, show_progress, shown},
    source::TransferSource,
    upload::{Fate, Upload, UploadStep},
    walk::walk,
};
use crate::cli::{
    args::SendArgs,
    failure::Failure,
    joining::{self, STOP_LINGER},
    table::counted,
};

/// The most blocks between two offers. The node buffers many seconds of a slow line at once, so by
/// the clock alone a latecomer would see no offer among them.
const OFFER_BLOCKS: u64 = 16;

pub(in crate::cli) fn run(args: &SendArgs) -> Result<Exit, Failure> {
    let room = TransferRoom::parse(&args.transfer.join)?.into_private()?;
    let screen = TransferScreen::default();
    let source = TransferSource::new(gather(walk(args, &screen)?, &screen)?)?;
    let transfer = getrandom::u64()
        .map_err(|error| Failure::internal(format!("cannot generate random bytes: {error}")))?;
    joining::run_node(
        &room.join,
        |builder| {
            let builder = room.protect(builder).event_queue_bytes(EVENT_QUEUE_BYTES);
            let builder = builder.watch_members(true);
            args.secret_file.iter().fold(builder, ChainBuilder::secret_file)
        },
        async |node, name| {
            let sender = FileSender {
                args,
                room: &room,
                name,
                transfer,
                node: node.sender(),
                upload: RefCell::new(Upload::new(source.block_count())),
                source,
                screen,
                has_news: Notify::new(),
                has_newcomer: Cell::new(false),
                has_started: Cell::new(false),
                may_be_over: Notify::new(),
                was_busy: Cell::new(false),
                uploaded: Cell::new(0),
            };
            sender.run(node).await.inspect_err(|_| sender.say_how_to_resume())
        },
    )
}

/// Sends and listens concurrently, because a broadcast may wait for long.
struct FileSender<'a> {
    args: &'a SendArgs,
    room: &'a TransferRoom,
    name: String,
    transfer: u64,
    node: NodeSender,
    source: TransferSource,
    upload: RefCell<Upload>,
    screen: TransferScreen,
    /// Notified for each newcomer, and at each report once the upload has started.
    has_news: Notify,
    /// Whether a member has joined since the latest offer.
    has_newcomer: Cell<bool>,
    /// Whether enough receivers have answered.
    has_started: Cell<bool>,
    /// Notified after each event, while the upload is idle.
    may_be_over: Notify,
    /// Whether a receiver has been at work since the last call began.
    was_busy: Cell<bool>,
    uploaded: Cell<u64>,
}

impl FileSender<'_> {
    async fn run(&self, node: &mut Node) -> Result<Exit, Failure> {
        let (file, wanted) = (describe_offer(&self.source.offer), self.args.receivers);
        self.screen.say(&format!("offering {file}\nthis sender's key is {}", node.key()));
        if let Some(command) = self.room.command("receive", "inbox --once") {
            self.screen.invite(&format!("to receive {}, run", self.noun()), &command)?;
        }
        self.screen.say(&format!("waiting for {}", receivers(wanted)));
        let outcome = tokio::select! {
            // If the node ends, its last event says why.
            biased;
            () = signals::stopped() => Err(Failure::unavailable("interrupted")),
            Err(failure) = self.listen(node) => Err(failure),
            outcome = self.conclude() => outcome,
            Err(failure) = self.transmit() => Err(failure),
        };
        // Receivers that miss this time out.
        let _ = timeout(STOP_LINGER, self.broadcast(TransferHeader::End, &[])).await;
        let upload = self.upload.borrow();
        let (confirmed, answered) = (upload.confirmed(), upload.answered());
        let summary = format!("{confirmed} of {} confirmed {}", receivers(answered), self.noun());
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

    /// The same command would choose another room than the one in which the receivers wait.
    fn say_how_to_resume(&self) {
        if let Some(url) = self.room.new_url().filter(|_| self.upload.borrow().answered() > 0) {
            self.screen.say(&format!("to resume with the same receivers, use the URL {url}"));
        }
    }

    fn noun(&self) -> &'static str {
        if self.source.offer.is_list() { "the files" } else { "the file" }
    }

    /// Handles reports, and notices silence.
    async fn listen(&self, node: &mut Node) -> Result<Infallible, Failure> {
        let (mut heartbeats, began_at) = (heartbeats(), clock::now());
        let (offer, mut bar) = (&self.source.offer, None);
        loop {
            tokio::select! {
                event = node.next() => {
                    if let Some((from, _, message)) = message_of(event.as_ref(), &self.screen)?
                        && message.transfer == self.transfer
                        && let TransferHeader::Report { receiver, state } = message.header
                    {
                        let place = message.payload.first_chunk().copied();
                        let news =
                            self.upload.borrow_mut().handle_report(from, &receiver, place, state);
                        news.inspect(|(receiver, fate)| self.announce(receiver, fate));
                        if self.has_started.get() || self.has_enough_receivers() {
                            self.has_started.set(true);
                            self.has_news.notify_one();
                        }
                    } else if let Some(NodeEvent::Joined(_)) = event {
                        self.has_newcomer.set(true);
                        self.has_news.notify_one();
                    }
                }
                _ = heartbeats.tick() => {
                    let gone = self.upload.borrow_mut().tick(self.args.transfer.timeout.as_secs());
                    gone.iter().for_each(|receiver| self.announce(receiver, &Fate::Gone));
                }
            }
            if !self.has_started.get() {
                self.upload.borrow_mut().forget_gone();
                self.check_wait(began_at)?;
            } else if let Some(blocks) = self.upload.borrow().slowest() {
                self.was_busy.set(true);
                let bar = bar.get_or_insert_with(|| self.screen.bar(&label(offer), offer.bytes()));
                show_progress(bar, blocks, self.source.block_count());
            } else {
                self.may_be_over.notify_one();
            }
        }
    }

    /// Returns when nobody lacks anything.
    async fn conclude(&self) -> Result<(), Failure> {
        loop {
            while !self.is_idle() {
                self.may_be_over.notified().await;
            }
            self.was_busy.set(false);
            tokio::select! {
                biased;
                () = self.wait_for_all_members() => return Ok(()),
                called = self.last_call() => called?,
            }
            if !self.was_busy.get() {
                return Ok(());
            }
        }
    }

    /// Returns whether the upload has started, and the fate of every receiver is known.
    fn is_idle(&self) -> bool {
        self.has_started.get() && self.upload.borrow().slowest().is_none()
    }

    /// Returns once the upload is idle and every other member has answered, so that no further
    /// receiver can be in the room.
    async fn wait_for_all_members(&self) {
        loop {
            if self.is_idle() && self.have_all_answered().await && self.is_idle() {
                return;
            }
            self.may_be_over.notified().await;
        }
    }

    async fn have_all_answered(&self) -> bool {
        let Ok(members) = self.node.members().await else { return false };
        let (upload, own) = (self.upload.borrow(), self.node.id());
        members.iter().all(|it| Some(it.id) == own || upload.has_answered(it.id))
    }

    /// Gives the silent members time to answer. A receiver that is far away, or has joined late,
    /// may not have seen an offer by the time that the others have confirmed.
    async fn last_call(&self) -> Result<(), Failure> {
        let offered_at = clock::now();
        self.offer().await?;
        // Whoever has missed it is cut off, and cannot be served.
        let _ = self.node.flush().await;
        // Answers take as long as acknowledgements, but the flush may also have waited for a
        // backlog or a repair.
        sleep(HEARTBEAT + (clock::now() - offered_at).min(2 * HEARTBEAT)).await;
        Ok(())
    }

    fn has_enough_receivers(&self) -> bool {
        self.upload.borrow().answered() >= self.args.receivers
    }

    fn check_wait(&self, began_at: Instant) -> Result<(), Failure> {
        match self.args.wait {
            Some(wait) if clock::now() - began_at >= wait => {
                let (answered, wanted) = (self.upload.borrow().answered(), self.args.receivers);
                let who = format!("{answered} of {}", receivers(wanted));
                Err(Failure::unavailable(format!("{who} answered within {wait:?}")))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn announce(&self, receiver: &str, fate: &Fate) {
        match fate {
            Fate::Confirmed => self.screen.say(&format!("{receiver} has {}", self.noun())),
            Fate::Refused { reason } => self.screen.warn(&format!("{receiver} refused: {reason}")),
            Fate::Gone => self.screen.warn(&format!("{receiver} is gone")),
            Fate::Dropped => self.screen.warn(&format!("{receiver} keeps losing the file's data")),
        }
    }

    /// Broadcasts offers and blocks.
    async fn transmit(&self) -> Result<Infallible, Failure> {
        self.wait_for_receivers().await?;
        let (mut offered_at, mut blocks_since) = (clock::now(), 0);
        loop {
            self.linked().await?;
            let step = self.upload.borrow_mut().next_step();
            match step {
                UploadStep::SendBlock(index) => {
                    let block = self.source.read(index)?;
                    self.broadcast(TransferHeader::Block { index }, &block).await?;
                    self.uploaded.set(self.uploaded.get() + block.len() as u64);
                    blocks_since += 1;
                }
                UploadStep::AnnounceRound => {}
                UploadStep::Wait => _ = timeout(HEARTBEAT, self.has_news.notified()).await,
            }
            let is_due = blocks_since >= OFFER_BLOCKS || clock::now() >= offered_at + HEARTBEAT;
            if is_due || step == UploadStep::AnnounceRound || self.has_newcomer.get() {
                self.offer().await?;
                offered_at = clock::now();
                blocks_since = 0;
            }
        }
    }

    async fn wait_for_receivers(&self) -> Result<(), Failure> {
        while !self.has_started.get() {
            self.linked().await?;
            self.offer().await?;
            let pause = async {
                // A node that has missed this offer gets a later one.
                let _ = self.node.flush().await;
                sleep(HEARTBEAT).await;
            };
            tokio::select! {
                () = pause => {}
                () = self.wait_for_start_or_newcomer() => {}
            }
        }
        Ok(())
    }

    async fn wait_for_start_or_newcomer(&self) {
        while !self.has_started.get() && !self.has_newcomer.get() {
            self.has_news.notified().await;
        }
    }

    /// A node without links would accept all blocks at once, and drop them.
    async fn linked(&self) -> Result<(), Failure> {
        self.node.linked().await.map_err(Failure::unavailable)
    }

    async fn offer(&self) -> Result<(), Failure> {
        self.has_newcomer.set(false);
        let (round, offer) = (self.upload.borrow().round, &self.source.offer);
        let (sender, file) = (shown(&self.name), offer.file.clone());
        self.broadcast(TransferHeader::Offer { round, sender, file }, &offer.payload()).await
    }

    async fn broadcast(&self, header: TransferHeader, payload: &[u8]) -> Result<(), Failure> {
        let message = TransferMessage { transfer: self.transfer, header, payload };
        self.node.broadcast(message.encode()).await.map_err(Failure::unavailable)
    }
}

fn receivers(count: u64) -> String {
    counted(count, "receiver")
}
