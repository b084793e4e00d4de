//! Reliable end-to-end delivery. This module holds its sending half, its receiving half and the
//! transport that they share, and passes frames between them and the links. It also converts the
//! caller's clock, so that all reliable delivery runs on [`LocalTime`].

use std::{sync::Arc, time::Duration};

use super::{
    clock::{LinkClock, LocalTime, NodeClock, ServiceReading},
    logs::{ChainLogs, ForgottenLog, SideMode},
    receiving::IncomingMessages,
    sending::{OutgoingMessages, SubmittedMessage},
    timing::{HISTORY_TIME, RETRY_INTERVAL},
    transport::MessageTransport,
    trust::Keyring,
};
use crate::{
    base::{clock::Instant, ids::Sides},
    client::core::{
        channel::{FrameLinks, LinkId, OutStream},
        keys::{Certified, NodeKeys},
        random::RandomSource,
    },
    wire::direct::ControlStreamFrame,
};

/// All state of this node's reliable end-to-end messages, both sent and received.
pub(super) struct ReliableDelivery {
    pub(super) transport: MessageTransport,
    pub(super) sending: OutgoingMessages,
    pub(super) receiving: IncomingMessages,
    pub(super) clock: NodeClock,
    /// When to run an extra turn, in order to reroute messages after the set of links has changed.
    wake_at: Option<LocalTime>,
}

impl ReliableDelivery {
    pub(super) fn new(keys: Arc<NodeKeys>, rng: RandomSource, now: Instant) -> Self {
        let logs = ChainLogs::new(keys.public.log());
        let keyring = Keyring::new(keys, rng);
        Self {
            transport: MessageTransport {
                logs,
                keyring,
                peers: Default::default(),
                lookups: Default::default(),
                parcels: Default::default(),
                mesh: Default::default(),
                trees: Default::default(),
                uplink: Default::default(),
            },
            sending: OutgoingMessages::default(),
            receiving: IncomingMessages::default(),
            clock: NodeClock { started_at: now, suspended: Duration::ZERO },
            wake_at: None,
        }
    }

    /// Begins a session with the service, which has assigned an id and certified it.
    pub(super) fn handle_welcome(&mut self, certified: Certified) {
        let now = self.transport.now();
        let id = certified.certificate.member;
        let requested_at = self.clock.local(certified.requested_at);
        self.transport.keyring.certify(certified, requested_at, now);
        self.transport.peers.identify_all(&mut self.transport.keyring);
        // Before it knew its id, the node may have logged a message that turns out to be addressed
        // to itself. A node never delivers its own log, so that message is reported as missed.
        if self.transport.logs.id().is_none() && self.sending.has_logged_for(id) {
            self.transport.logs.miss_own();
        }
        self.transport.logs.handle_welcome(id);
        self.transport.lookups.handle_welcome();
    }

    /// Advances the time, notes the state of both sides, and handles the timeouts that are due.
    pub(super) fn drive(&mut self, modes: Sides<SideMode>, now: Instant) {
        let now = self.clock.local(now);
        self.transport.logs.drive(modes, now);
        for ForgottenLog { id, signed_at, used_at } in self.transport.logs.take_forgotten() {
            if let Some(time) = signed_at.max(self.receiving.forget(id)) {
                // A review forgets a log whose timestamps are as old as the history. On a wrong
                // clock, they may seem later than the log's last use.
                self.transport.keyring.forget_until(time, used_at.max(now - HISTORY_TIME));
            }
        }
    }

    /// Takes the service's time from the reply to a PING that was sent at `requested_at`.
    pub(super) fn handle_pong(&mut self, time: u64, requested_at: Instant, now: Instant) {
        let [requested_at, replied_at] = [requested_at, now].map(|it| self.clock.local(it));
        let reading = ServiceReading { time, requested_at, replied_at };
        self.transport.keyring.handle_pong(reading);
    }

    pub(super) fn set_time(&mut self, now: Instant) {
        self.transport.logs.set_time(self.clock.local(now));
    }

    /// Takes a message from the application, and dates it by its call.
    pub(super) fn accept(&mut self, message: SubmittedMessage, links: &mut impl FrameLinks) {
        let date = self.clock.local(message.called_at).min(self.transport.now());
        self.sending.accept(&mut self.transport, message, date, links);
    }

    /// Adds the duration of a system suspend to the clock, because the caller's clock has not
    /// counted it. Otherwise old messages would look new to members that joined meanwhile.
    pub(super) fn handle_suspend(&mut self, time: Duration) {
        self.clock.suspended += time;
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        self.transport.logs.check_invariants();
        self.sending.check_invariants();
        self.receiving.check_invariants();
    }

    /// Returns when [`Self::drive`] is next due.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        let tick = self.transport.now() + RETRY_INTERVAL;
        let ordering = self.receiving.is_ordering(&self.transport).then_some(tick);
        let transport = &self.transport;
        let times =
            [ordering, self.wake_at, transport.lookups.deadline(), transport.parcel_deadline()];
        let times = times.into_iter().chain(self.sending.deadlines(tick));
        self.transport.logs.deadlines().chain(times).map(|time| Some(self.clock.instant(time?)))
    }

    /// Reads the entries and control frames of every link, and passes each to the part concerned.
    pub(super) fn receive(&mut self, links: &mut impl FrameLinks) {
        self.transport.update_links(links);
        for id in self.transport.peers.ids() {
            if let Some((uptime, arrived_at)) = links.take_clock_reading(id)
                && let Some(peer) = self.transport.peers.get_mut(id)
            {
                LinkClock::read(&mut peer.clock, uptime, self.clock.local(arrived_at));
            }
            let Some(channel) = links.frames(id) else { continue };
            self.transport.receive_entries(id, channel);
            let mut has_begun = false;
            while let Some(frame) = channel.poll_control() {
                has_begun |= self.transport.peers.get_mut(id).is_some_and(|peer| peer.begin());
                match (frame, id) {
                    (ControlStreamFrame::Chain(frame), LinkId::Neighbour(part)) => {
                        self.transport.logs.handle_control(part, frame);
                    }
                    (ControlStreamFrame::Chain(_), LinkId::Member(_)) => {}
                    (ControlStreamFrame::Hello(certificate), _) => {
                        self.transport.peers.handle_hello(
                            id,
                            certificate,
                            &mut self.transport.keyring,
                        );
                    }
                    (ControlStreamFrame::Clock(uptime), _) => {
                        let Some(peer) = self.transport.peers.get_mut(id) else { continue };
                        LinkClock::read(&mut peer.clock, uptime, self.transport.logs.now());
                    }
                    (ControlStreamFrame::Calls, _) => {
                        let Some(peer) = self.transport.peers.get_mut(id) else { continue };
                        peer.takes_calls = true;
                    }
                    (ControlStreamFrame::Neighbours(report), _) => {
                        self.transport.handle_report(id, report);
                    }
                    (ControlStreamFrame::Tree(frame), _) => {
                        self.transport.handle_tree_frame(id, frame);
                    }
                    (ControlStreamFrame::Ack(ack), _) => {
                        self.sending.handle_ack(&mut self.transport, id, ack)
                    }
                }
            }
            if has_begun {
                self.transport.receive_entries(id, channel);
            }
        }
    }

    /// Moves this node's waiting messages into its log or into their recipients' queues, as far as
    /// those have room. Nothing is written to a link yet.
    pub(super) fn admit(&mut self, links: &mut impl FrameLinks) {
        self.sending.follow_unreached(&mut self.transport);
        // A broken side makes entries stable at once, which may free the flow-control window for
        // more entries. So repeat until no more messages become stable.
        loop {
            self.transport.logs.admit();
            self.sending.route_all(&mut self.transport, links);
            self.sending.dispatch(&mut self.transport, links);
            let stable = self.transport.logs.stable_count();
            self.transport.logs.pass_broken_sides();
            if stable == self.transport.logs.stable_count() {
                return;
            }
        }
    }

    /// Writes pending frames to every link, as far as it has room. A closing node sets `is_urgent`,
    /// which sends at once the acknowledgements and entries that would otherwise wait.
    pub(super) fn send(&mut self, links: &mut impl FrameLinks, is_urgent: bool) {
        if self.transport.peers.iter().next().is_some() {
            self.transport.sign_and_spread();
        }
        self.transport.drive_paths(links, self.clock.instant(self.transport.now()));
        let report = self.transport.own_report();
        self.sending.send_addressed(&mut self.transport, links);
        for id in self.transport.peers.ids() {
            let (Some(peer), Some(channel)) = (self.transport.peers.get_mut(id), links.frames(id))
            else {
                continue;
            };
            let (now, is_receiving) = (self.transport.logs.now(), self.transport.logs.is_receiving);
            peer.send_own_frames(channel, self.transport.keyring.own(), is_receiving, now);
            peer.send_report(channel, report);
            let LinkId::Neighbour(part) = id else {
                peer.send_entries(channel, now, &mut || None);
                continue;
            };
            channel.send(OutStream::Control, &mut |out| {
                let Some(frame) = self.transport.logs.poll_control(part, is_urgent) else {
                    return false;
                };
                frame.encode_short(out);
                true
            });
            if is_urgent {
                self.transport.logs.forward_lazy_entries(part);
            }
            let round_trip = channel.round_trip();
            let logs = &mut self.transport.logs;
            peer.send_entries(channel, now, &mut || logs.poll_entry(part, round_trip));
        }
        self.transport.check_awaited_senders();
        self.transport.review_idle_logs();
    }

    /// Notes which links have ended in this turn, and schedules another turn immediately, in which
    /// their unacknowledged messages take a different path.
    pub(super) fn settle(&mut self, links: &mut impl FrameLinks) {
        let has_changed = self.transport.update_links(links);
        self.wake_at = has_changed.then(|| self.transport.now() + Duration::from_millis(1));
    }
}
