//! `EMNetChain receive`: answers offers, and keeps track of their senders.

use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    path::Path,
    pin::pin,
    time::Duration,
};

use emnetchain_client::client::{MemberId, MemberKey, Node, NodeSender};
use emnetchain_common::platform::{console::Exit, files::boot_id, signals};
use ring::digest::{SHA256, digest};

use super::{
    EVENT_QUEUE_BYTES, heartbeats,
    inbox::InboxDir,
    incoming::{IncomingTransfer, Reception},
    message::{ReceiverState, TransferHeader, TransferMessage, TransferOffer},
    message_of,
    room::TransferRoom,
    screen::{TransferScreen, describe_node, describe_proof, shown},
};
use crate::cli::{args::ReceiveArgs, failure::Failure, joining};

/// The most transfers that arrive at once. Further senders wait.
const ARRIVING_MAX: usize = 4;

/// The most senders that are remembered, including those whose files have arrived.
const SENDERS_MAX: usize = 64;

/// The silence after which a sender counts as dead, if another has taken its place.
const REPLACED_TICKS: u64 = 3;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

/// Without this hint, a receiver and a sender with the same URL would both wait forever.
const OPEN_ROOM: &str = "`send` does not use this room without a token, because anybody can join \
                         it; use the URL that `send` prints, or give both commands a token";

/// A sender, and its number for a transfer.
type TransferKey = (MemberId, u64);

pub(in crate::cli) fn run(args: &ReceiveArgs) -> Result<Exit, Failure> {
    let room = TransferRoom::parse(&args.transfer.join)?;
    let room = if args.from.is_empty() { room.into_private()? } else { room };
    if args.dir.is_file() {
        return Err(Failure::disk(format!("cannot save files in {:?}: not a directory", args.dir)));
    }
    let inbox = InboxDir::open(&args.dir, args.keep_both)
        .map_err(|error| Failure::disk(format!("cannot save files in {:?}: {error}", args.dir)))?;
    let reception = Reception { inbox, screen: TransferScreen::default(), size_max: args.max_size };
    joining::run_node(
        &room.join,
        |builder| room.protect(builder).event_queue_bytes(EVENT_QUEUE_BYTES),
        async |node, name| {
            if let Some(command) = room.command("send", "FILE") {
                reception.screen.invite("to send files here, run", &command)?;
            } else if !room.is_private() {
                reception.screen.warn(OPEN_ROOM);
            }
            let place = describe_place(&args.dir);
            let reporter = TransferReporter { node: node.sender(), name: shown(&name), place };
            let (transfers, ignored) = Default::default();
            let mut receiver = FileReceiver { args, reporter, reception, transfers, ignored };
            let outcome = receiver.listen(node).await;
            receiver.stop(outcome)
        },
    )
}

/// Returns what a folder keeps across restarts of the receiver, and no other folder has. Copies of
/// a machine differ only in their boot id.
fn describe_place(dir: &Path) -> Option<String> {
    let created = fs::metadata(dir).and_then(|about| about.created()).ok();
    let boot = boot_id();
    let path = fs::canonicalize(dir).ok().filter(|_| created.is_some() || boot.is_some())?;
    Some(format!("{path:?} {created:?} {boot:?}"))
}

struct TransferReporter {
    node: NodeSender,
    name: String,
    place: Option<String>,
}

impl TransferReporter {
    fn report(&self, (sender, transfer): TransferKey, state: ReceiverState) {
        let header = TransferHeader::Report { receiver: self.name.clone(), state };
        let place =
            self.place.as_ref().map(|it| digest(&SHA256, format!("{transfer} {it}").as_bytes()));
        let payload = place.as_ref().map_or(&[][..], AsRef::as_ref);
        // If the buffer is full, the next heartbeat repeats it.
        let _ =
            self.node.try_send_to(sender, TransferMessage { transfer, header, payload }.encode());
    }

    fn report_to_all(&self, transfer: &TrackedTransfer) {
        for (key, sender) in &transfer.senders {
            self.report(*key, transfer.incoming.state(sender.round));
        }
    }
}

struct OfferingNode {
    label: String,
    key: MemberKey,
    round: u64,
    silent_ticks: u64,
}

/// A transfer with all that make its offer. So a restarted sender continues where the dead one
/// stopped, without anybody having to know that it is dead.
struct TrackedTransfer {
    incoming: IncomingTransfer,
    senders: BTreeMap<TransferKey, OfferingNode>,
    /// Whether a sender has ended in order.
    has_seen_end: bool,
    /// How the latest sender went.
    cause: String,
}

impl TrackedTransfer {
    fn forget_silent(&mut self, timeout_ticks: u64) {
        let is_over = self.has_seen_end && self.incoming.is_settled();
        let limit = if is_over { REPLACED_TICKS } else { timeout_ticks };
        for (_, sender) in self.senders.extract_if(.., |_, it| it.silent_ticks > limit) {
            self.cause = format!("{} is gone", sender.label);
        }
    }

    /// Returns whether an offer is a new attempt at this transfer, whose files have changed.
    fn is_replaced_by(&self, offer: &TransferOffer) -> bool {
        self.incoming.offer.file.name == offer.file.name
            && !self.incoming.is_settled()
            && self.senders.values().all(|it| it.silent_ticks >= REPLACED_TICKS)
    }
}

struct FileReceiver<'a> {
    args: &'a ReceiveArgs,
    reporter: TransferReporter,
    reception: Reception,
    transfers: Vec<TrackedTransfer>,
    /// The latest offers that `--from` has excluded, each of which is reported once.
    ignored: VecDeque<TransferKey>,
}

impl FileReceiver<'_> {
    /// Runs until a signal, or with `--once` until a transfer is over and gives the exit code.
    async fn listen(&mut self, node: &mut Node) -> Result<Option<Exit>, Failure> {
        let (mut heartbeats, mut stop) = (heartbeats(), pin!(signals::stopped()));
        let (mut expiry, mut has_joined) = (tokio::time::interval(EXPIRY_INTERVAL), false);
        loop {
            let has_work = self.transfers.iter().any(|it| it.incoming.has_work());
            tokio::select! {
                () = &mut stop => return Ok(None),
                event = node.next() => {
                    let screen = &self.reception.screen;
                    if let Some((from, key, message)) = message_of(event.as_ref(), screen)? {
                        self.handle_message(from, key, message);
                    }
                }
                _ = heartbeats.tick() => {
                    for transfer in &mut self.transfers {
                        transfer.senders.values_mut().for_each(|it| it.silent_ticks += 1);
                        transfer.incoming.save(&self.reception);
                        self.reporter.report_to_all(transfer);
                    }
                }
                _ = expiry.tick() => self.reception.inbox.drafts.expire(),
                () = tokio::task::yield_now(), if has_work => {}
            }
            if !has_joined && let Some(id) = node.id() {
                has_joined = true;
                let own = describe_node(&self.reporter.name, id);
                self.reception.screen.say(&format!("waiting for files as {own}"));
            }
            self.work();
            // Until its sender ends, other receivers may need this node to forward the files.
            if let Some(exit) = self.close_ended().filter(|_| self.args.once) {
                return Ok(Some(exit));
            }
        }
    }

    fn work(&mut self) {
        for index in 0..self.transfers.len() {
            if self.transfers[index].incoming.has_work() {
                let others = self.lacking_bytes() - self.transfers[index].incoming.lacking_bytes();
                let transfer = &mut self.transfers[index];
                transfer.incoming.work(&self.reception, others);
                if !transfer.incoming.has_work() {
                    self.reporter.report_to_all(transfer);
                }
            }
        }
    }

    fn lacking_bytes(&self) -> u64 {
        self.transfers.iter().map(|it| it.incoming.lacking_bytes()).fold(0, u64::saturating_add)
    }

    /// The sender gets no answer: a refusal would fail its transfer to other receivers.
    fn ignore(&mut self, key: TransferKey, sender_key: MemberKey, header: &TransferHeader) {
        let TransferHeader::Offer { sender, .. } = header else { return };
        if self.ignored.contains(&key) {
            return;
        }
        self.ignored.truncate(SENDERS_MAX - 1);
        self.ignored.push_front(key);
        let (sender, proof) = (describe_node(sender, key.0), describe_proof(sender_key));
        self.reception.screen.warn(&format!("--from excludes an offer of {sender}, {proof}"));
    }

    fn handle_message(
        &mut self,
        from: MemberId,
        sender_key: MemberKey,
        message: TransferMessage<'_>,
    ) {
        let (key, trusted) = ((from, message.transfer), &self.args.from);
        if !trusted.is_empty() && !trusted.contains(&sender_key) {
            return self.ignore(key, sender_key, &message.header);
        }
        let Some(transfer) = self.transfers.iter_mut().find(|it| it.senders.contains_key(&key))
        else {
            if let TransferHeader::Offer { round, sender, file } = message.header {
                let label = describe_node(&sender, from);
                let sender = OfferingNode { label, key: sender_key, round, silent_ticks: 0 };
                self.handle_new_offer(key, sender, TransferOffer::new(file, message.payload));
            }
            return;
        };
        let sender = transfer.senders.get_mut(&key).expect("it was found by this key");
        sender.silent_ticks = 0;
        let is_report_due = match message.header {
            TransferHeader::Offer { round, .. } => {
                std::mem::replace(&mut sender.round, round) != round
            }
            TransferHeader::Block { index } => {
                transfer.incoming.write(index, message.payload, &self.reception)
            }
            TransferHeader::End => {
                transfer.cause = format!("{} has stopped sending", sender.label);
                transfer.has_seen_end = true;
                transfer.senders.remove(&key);
                false
            }
            TransferHeader::Report { .. } => false,
        };
        if is_report_due {
            self.reporter.report_to_all(transfer);
        }
    }

    fn handle_new_offer(&mut self, key: TransferKey, sender: OfferingNode, offer: TransferOffer) {
        let same = self.transfers.iter().position(|it| it.incoming.offer == offer);
        if self.args.once && same.is_none() {
            let cause = format!("{} sends another version", sender.label);
            for replaced in self.transfers.extract_if(.., |it| it.is_replaced_by(&offer)) {
                replaced.incoming.close(&cause, &self.reception);
            }
            if !self.transfers.is_empty() {
                return;
            }
        }
        // A settled transfer starts again, because the directory may have changed since.
        let must_start = same.is_none_or(|index| self.transfers[index].incoming.is_settled());
        let arriving = self.transfers.iter().filter(|it| !it.incoming.is_settled()).count();
        let senders: usize = self.transfers.iter().map(|it| it.senders.len()).sum();
        if (must_start && arriving >= ARRIVING_MAX) || senders >= SENDERS_MAX {
            // Asking for nothing keeps the sender waiting, and repeating its offer.
            let round = sender.round;
            let waiting = ReceiverState::Receiving { round, blocks: 0, missing: Vec::new() };
            return self.reporter.report(key, waiting);
        }
        let mut transfer = match same.map(|index| self.transfers.remove(index)) {
            Some(running) if !must_start => running,
            settled => {
                let (label, reserved) = (sender.label.clone(), self.lacking_bytes());
                let at = &self.reception;
                TrackedTransfer {
                    incoming: IncomingTransfer::start(offer, label, sender.key, at, reserved),
                    senders: settled.map_or_default(|it| it.senders),
                    has_seen_end: false,
                    cause: String::new(),
                }
            }
        };
        transfer.senders.insert(key, sender);
        self.reporter.report_to_all(&transfer);
        self.transfers.push(transfer);
    }

    /// Closes the transfers whose senders have ended or are silent. Returns the last exit code.
    fn close_ended(&mut self) -> Option<Exit> {
        let timeout = self.args.transfer.timeout.as_secs();
        self.transfers.iter_mut().for_each(|it| it.forget_silent(timeout));
        let mut exit = None;
        for ended in
            self.transfers.extract_if(.., |it| it.senders.is_empty() && !it.incoming.has_work())
        {
            exit = Some(ended.incoming.close(&ended.cause, &self.reception));
        }
        exit
    }

    /// Tells the senders not to wait, and puts incomplete files aside.
    fn stop(self, outcome: Result<Option<Exit>, Failure>) -> Result<Exit, Failure> {
        let mut last = Exit::Unavailable;
        for transfer in self.transfers {
            if transfer.incoming.is_settled() {
                self.reporter.report_to_all(&transfer);
            } else {
                let senders = transfer.senders.keys();
                senders.for_each(|key| self.reporter.report(*key, ReceiverState::Stopped));
            }
            last = transfer.incoming.close("the receiver is stopping", &self.reception);
        }
        Ok(outcome?.unwrap_or(if self.args.once { last } else { self.reception.screen.success() }))
    }
}
