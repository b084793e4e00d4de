//! Passes the application's commands to the core as it has room for them, and answers flushes.

use std::collections::BTreeMap;

use tokio::sync::{mpsc, oneshot};

use super::commands::{NeighbourCommand, NodeShared, ReliableCommand, UnreliableCommand};
use crate::{
    base::{clock, limits::REQUESTS_PENDING_MAX, mutex},
    client::{
        core::{Core, FlushMark, Input, messaging::RecipientFlush},
        request::RequestResult,
    },
};

/// Commands after which the core is driven, even if more are waiting.
const COMMANDS_PER_TURN: usize = 128;

/// The task's ends of the command channels.
#[derive(Debug)]
pub(crate) struct CommandIntake {
    neighbour: mpsc::Receiver<NeighbourCommand>,
    reliable: mpsc::UnboundedReceiver<ReliableCommand>,
    unreliable: mpsc::Receiver<UnreliableCommand>,
    /// Flushes that wait for this many end-to-end messages.
    chain_flushes: Vec<(u64, oneshot::Sender<()>)>,
    neighbour_flushes: Vec<(FlushMark, oneshot::Sender<()>)>,
    recipient_flushes: Vec<(RecipientFlush, oneshot::Sender<()>)>,
    calls: BTreeMap<u64, oneshot::Sender<RequestResult>>,
}

/// A command of any kind.
#[derive(Debug)]
pub(super) enum AnyCommand {
    Neighbour(NeighbourCommand),
    Reliable(ReliableCommand),
    Unreliable(UnreliableCommand),
}

impl CommandIntake {
    pub(crate) fn new(
        neighbour: mpsc::Receiver<NeighbourCommand>,
        reliable: mpsc::UnboundedReceiver<ReliableCommand>,
        unreliable: mpsc::Receiver<UnreliableCommand>,
    ) -> Self {
        let (chain_flushes, neighbour_flushes) = (Vec::new(), Vec::new());
        Self {
            neighbour,
            reliable,
            unreliable,
            chain_flushes,
            neighbour_flushes,
            recipient_flushes: Vec::new(),
            calls: BTreeMap::new(),
        }
    }

    /// Waits for a command that the core has room for. This method is cancel safe.
    pub(super) async fn next(&mut self, core: &Core) -> Option<AnyCommand> {
        tokio::select! {
            Some(it) = self.neighbour.recv(), if core.has_capacity() => {
                Some(AnyCommand::Neighbour(it))
            }
            Some(it) = self.reliable.recv() => Some(AnyCommand::Reliable(it)),
            Some(it) = self.unreliable.recv() => Some(AnyCommand::Unreliable(it)),
            else => None,
        }
    }

    fn try_next(&mut self, core: &Core, is_forced: bool) -> Option<AnyCommand> {
        if let Ok(command) = self.unreliable.try_recv() {
            return Some(AnyCommand::Unreliable(command));
        }
        if let Ok(command) = self.reliable.try_recv() {
            return Some(AnyCommand::Reliable(command));
        }
        let command = (is_forced || core.has_capacity()).then(|| self.neighbour.try_recv().ok());
        command.flatten().map(AnyCommand::Neighbour)
    }

    /// Handles a command and those waiting behind it, so that their messages share packets.
    pub(super) fn handle_batch(&mut self, first: AnyCommand, core: &mut Core) {
        self.handle(first, core);
        for _ in 1..COMMANDS_PER_TURN {
            let Some(command) = self.try_next(core, false) else { break };
            self.handle(command, core);
        }
    }

    /// Accepts no more commands.
    pub(crate) fn close(&mut self, shared: &NodeShared) {
        shared.send_budget.close();
        self.neighbour.close();
        self.reliable.close();
        self.unreliable.close();
    }

    /// Accepts no more commands, and queues the messages that have been accepted.
    pub(super) fn drain(&mut self, core: &mut Core, shared: &NodeShared) {
        self.close(shared);
        while let Some(command) = self.try_next(core, true) {
            self.handle(command, core);
        }
    }

    fn handle(&mut self, command: AnyCommand, core: &mut Core) {
        let now = clock::now();
        match command {
            AnyCommand::Neighbour(NeighbourCommand::Flush(done)) => {
                self.neighbour_flushes.push((core.flush_mark(), done));
            }
            AnyCommand::Neighbour(NeighbourCommand::Send { part, bytes }) => {
                core.handle(Input::ToNeighbour { part, bytes }, now);
            }
            AnyCommand::Reliable(ReliableCommand::Send(message)) => {
                core.handle(Input::Reliable(message), now);
            }
            AnyCommand::Reliable(ReliableCommand::Call { to, tag, request, done }) => {
                if self.calls.len() >= REQUESTS_PENDING_MAX {
                    self.complete_calls(core);
                }
                self.calls.insert(tag.number, done);
                core.handle(Input::Call(to, tag), now);
                request.into_iter().for_each(|it| core.handle(Input::Reliable(it), now));
            }
            AnyCommand::Reliable(ReliableCommand::Flush { to: Some(to), done }) => {
                self.recipient_flushes
                    .push((RecipientFlush::new(to, core.end_to_end_mark()), done));
            }
            AnyCommand::Reliable(ReliableCommand::Flush { to: None, done }) => {
                self.chain_flushes.push((core.end_to_end_mark(), done));
            }
            AnyCommand::Unreliable(UnreliableCommand { to, bytes }) => {
                core.handle(Input::Unreliable { to, bytes: &bytes }, now);
            }
        }
    }

    /// Passes on the results of calls, and cancels the calls that nobody waits for.
    fn complete_calls(&mut self, core: &mut Core) {
        for (number, result) in core.take_ended_calls() {
            self.calls.remove(&number).map(|done| done.send(result));
        }
        for (number, _) in self.calls.extract_if(.., |_, done| done.is_closed()) {
            core.handle(Input::CancelCall(number), clock::now());
        }
    }

    /// Publishes the losses so far, and answers the calls and flushes that have ended.
    pub(super) fn complete_flushes(&mut self, core: &mut Core, shared: &NodeShared) {
        self.complete_calls(core);
        let settled = (self.chain_flushes)
            .extract_if(.., |(count, done)| done.is_closed() || core.try_flush_end_to_end(*count));
        let mut complete = Vec::from_iter(settled.map(|(_, done)| done));
        let acknowledged = (self.neighbour_flushes)
            .extract_if(.., |(mark, done)| done.is_closed() || core.try_flush(*mark));
        complete.extend(acknowledged.map(|(_, done)| done));
        let confirmed = (self.recipient_flushes)
            .extract_if(.., |(flush, done)| done.is_closed() || core.try_flush_to(flush));
        complete.extend(confirmed.map(|(_, done)| done));
        shared.with_losses(|losses| losses.add(core.take_losses()));
        mutex::lock(&shared.recipient_losses).add(core.take_recipient_losses());
        for done in complete {
            let _ = done.send(());
        }
    }
}
