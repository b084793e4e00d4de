//! The half of a node's task that faces the application: its commands, queries, events and flushes.
//! The other half does the IO: `io` with sockets, and `browser` in a web page.

pub(super) mod budget;
pub(super) mod commands;
pub(super) mod events;
pub(super) mod intake;
pub(super) mod members;
pub(super) mod node_queue;
pub(super) mod trouble;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::sync::{oneshot, watch};

use self::{
    commands::NodeShared, events::EventQueue, intake::CommandIntake, members::MemberQueries,
    trouble::TroubleWarning,
};
use super::{
    core::{CloseMode, Core, CoreOutput, Input, action::Action},
    event::{LinkInfo, Status},
};
use crate::base::{
    clock::{self, Instant},
    ids::Sides,
    limits::LINK_DELIVERY_TIMEOUT,
    mutex,
};

/// Returns for how long the system was suspended since the last call, if it was.
pub(super) type SuspendSource = Box<dyn FnMut() -> Option<Duration> + Send + Sync>;

/// The core of a running node, and its ends of the application's channels.
pub(super) struct NodeDriver {
    pub(super) core: Core,
    pub(super) commands: CommandIntake,
    pub(super) queries: MemberQueries,
    pub(super) events: EventQueue,
    pub(super) links: watch::Sender<Sides<Option<LinkInfo>>>,
    pub(super) status: watch::Sender<Status>,
    /// Separate from the commands, which are not read while a send queue is full.
    pub(super) close: oneshot::Receiver<(CloseMode, Duration)>,
    pub(super) finished: watch::Sender<bool>,
    pub(super) suspends: SuspendSource,
    pub(super) shared: Arc<NodeShared>,
    /// Whether delivery waits for the application to read.
    pub(super) is_reader_full: bool,
    pub(super) trouble_warning: TroubleWarning,
}

impl NodeDriver {
    /// Waits for the application, and passes what it does to the core. This method is cancel safe.
    pub(super) async fn serve_application(&mut self) {
        let is_running = self.core.is_running();
        tokio::select! {
            Some(command) = self.commands.next(&self.core), if is_running => {
                self.note_suspend();
                self.commands.handle_batch(command, &mut self.core);
            }
            Some(query) = self.queries.next() => self.queries.start(query, &mut self.core),
            close = &mut self.close, if is_running => {
                self.commands.drain(&mut self.core, &self.shared);
                let (mode, linger) = close.unwrap_or((CloseMode::Leave, LINK_DELIVERY_TIMEOUT));
                self.handle(Input::Close { mode, linger });
            }
            () = self.shared.reader.has_read.notified(), if self.is_reader_full => {
                self.events.handle_read();
            }
            else => std::future::pending().await,
        }
    }

    /// Reads the clock anew: a time from before a preemption would understate a round trip.
    pub(super) fn handle(&mut self, input: Input<'_>) {
        self.core.handle(input, clock::now());
    }

    /// Must precede new messages, which would otherwise age with the old ones.
    fn note_suspend(&mut self) {
        if let Some(time) = (self.suspends)() {
            self.handle(Input::Suspended(time));
        }
    }

    /// Lets the core act on the inputs so far. The caller executes the actions, and then calls
    /// [`Self::complete_flushes`].
    pub(super) fn drive(&mut self) -> Vec<Action> {
        self.note_suspend();
        let now = clock::now();
        let room = self.events.room(now);
        let CoreOutput { actions, is_reader_full } = self.core.drive(room, now);
        self.is_reader_full = is_reader_full;
        if is_reader_full {
            self.events.handle_full(now);
        }
        if let Some(room) = self.core.room() {
            self.shared.room.get_or_init(|| room.to_owned());
        }
        // Publish the status first: an application may send as soon as it sees `Event::Up`.
        let (status, links) = (self.core.status(), self.core.links());
        self.trouble_warning.update(status.trouble.as_deref(), now);
        self.status.send_if_modified(|old| std::mem::replace(old, status.clone()) != status);
        self.links.send_if_modified(|old| std::mem::replace(old, links) != links);
        self.shared.departures.record(self.core.take_departures());
        if let Some(stats) = self.core.poll_link_stats() {
            *mutex::lock(&self.shared.link_stats) = stats;
        }
        self.shared.rejected.store(self.core.rejected(), Ordering::Relaxed);
        actions
    }

    pub(super) fn complete_flushes(&mut self) {
        self.commands.complete_flushes(&mut self.core, &self.shared);
    }

    /// Returns when [`Self::drive`] is next due.
    pub(super) fn poll_timeout(&self) -> Instant {
        let timers =
            self.events.poll_timeout().into_iter().chain(self.trouble_warning.poll_timeout());
        timers.fold(self.core.poll_timeout(), Instant::min)
    }

    /// Counts what a closed node has not delivered, and waits for the `last_writes`, because the
    /// process may exit as soon as the application learns of the end.
    pub(super) async fn finish(&mut self, last_writes: impl Future<Output = ()>) {
        self.commands.drain(&mut self.core, &self.shared);
        self.core.abandon_queues();
        self.complete_flushes();
        last_writes.await;
        self.finished.send_replace(true);
    }
}
