//! The node's protocol logic, as a sans-IO state machine. [`Core::handle`] takes an input and the
//! current time, [`Core::drive`] returns the actions to perform, and [`Core::poll_timeout`] the
//! next deadline. Sockets, the clock and randomness are the caller's.
//!
//! Three parts do the work. Each owns its state, takes inputs by method and returns events:
//!
//! | part | decides |
//! |---|---|
//! | [`service`] | who the neighbours are |
//! | [`link`] | how packets reach a peer, and whether it is alive |
//! | [`messaging`] | how messages travel |
//!
//! No part names [`Core`] or another part; `tests/tidy` checks that. They share only the types of
//! [`action`], [`channel`], [`keys`], [`network`] and [`random`]. `Core` routes their
//! events, and runs them in the order that [`Core::drive`] states.

pub(super) mod action;
mod bound;
mod channel;
mod input;
pub(super) mod keys;
pub(super) mod link;
#[cfg(feature = "tools")]
pub(super) mod linkless;
pub(super) mod messaging;
pub(super) mod network;
mod random;
pub(super) mod service;
mod shutdown;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

pub use self::shutdown::CloseMode;
use self::{
    action::{Action, MemberQueryId, RoomCallId},
    channel::LinkId,
    link::{
        LinkEvent, Links,
        quic::TransportOptions,
        spec::{LinkRole, LinkSpec},
    },
    messaging::{LossTally, Messaging, MessagingEvent, RecipientFlush, RecipientLosses, StepInput},
    random::RandomSource,
    service::{JoinSettings, LinkMessage, MemberQueryKind, ServiceClient, ServiceEvent},
    shutdown::{ShutdownState, ShutdownStep},
};
pub(super) use self::{
    input::Input,
    messaging::{DeliveryOptions, FlushMark, ReaderSpace},
};
use super::{
    event::{LinkInfo, Loss, PeerInfo, Status, Trouble},
    link_stats::LinkStats,
    members::Departure,
    node_event::NodeEvent,
    request::RequestResult,
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part, PartExt as _, Sides},
        log,
        network::IpNetwork,
        room::MemberAction,
    },
    wire::v2::client::Beyond,
};

/// The timeout of a node that has no deadline.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// What is fixed for a node's lifetime.
pub(super) struct NodeSettings {
    pub(super) join: JoinSettings,
    pub(super) transport: TransportOptions,
    /// The networks that links stay out of.
    pub(super) excluded: Arc<[IpNetwork]>,
    pub(super) delivery: DeliveryOptions,
}

/// The result of [`Core::drive`].
pub(super) struct CoreOutput {
    /// What the caller must perform, in order.
    pub(super) actions: Vec<Action>,
    /// Whether delivery waits for the application to read.
    pub(super) is_reader_full: bool,
}

/// The state of one node.
pub(super) struct Core {
    service: ServiceClient,
    links: Links,
    messaging: Messaging,
    shutdown: ShutdownState,
    /// Set while the last neighbour that was introduced on a side has never answered.
    unreachable: Sides<Option<Arc<Trouble>>>,
    /// The time of the last input. All earlier deadlines have been handled.
    now: Instant,
    actions: Vec<Action>,
    /// The reasons for the `Left` events since [`Self::take_departures`].
    departures: Vec<Departure>,
}

/// Inputs, and the order of the steps.
impl Core {
    /// Creates a node that is about to join.
    pub(super) fn new(settings: NodeSettings, now: Instant, rng: RandomSource) -> Self {
        Self {
            messaging: Messaging::new(
                Arc::clone(&settings.join.keys),
                settings.delivery,
                settings.join.watches_members,
                now,
                Arc::clone(&rng),
            ),
            links: Links::new(
                &settings.join.keys,
                settings.transport,
                settings.excluded,
                settings.join.has_direct_links,
                now,
                Arc::clone(&rng),
            ),
            service: ServiceClient::new(settings.join, now, rng).with_parcels(),
            shutdown: ShutdownState::Running,
            unreachable: Sides::default(),
            now,
            actions: Vec::new(),
            departures: Vec::new(),
        }
    }

    /// Processes an input. [`Self::drive`] must follow, once for a whole batch of inputs.
    pub(super) fn handle(&mut self, input: Input<'_>, now: Instant) {
        self.set_time(now);
        let Self { service, links, messaging, shutdown, .. } = self;
        match input {
            Input::Reliable(message) => messaging.step(StepInput::Reliable(message), links),
            Input::Call(to, tag) => messaging.begin_call(to, tag),
            Input::CancelCall(number) => messaging.cancel_call(number),
            Input::Unreliable { to, bytes } => {
                messaging.step(StepInput::Unreliable { to, bytes }, links)
            }
            Input::ToNeighbour { part, bytes } => messaging.send_to_neighbour(part, bytes),
            Input::Close { mode, linger } => {
                shutdown.close(mode, linger, now);
                messaging.close();
            }
            Input::Datagram { socket, from, bytes } => {
                if !service.handle_datagram(socket, from, bytes) {
                    links.handle_datagram(socket, from, bytes);
                }
            }
            Input::RelayReceived { channel, bytes } => links.handle_relay_bytes(channel, bytes),
            Input::RelayClosed { channel, why } => links.handle_relay_closed(channel, &why),
            Input::Connected { connection, at, name, alternatives, handshake } => {
                service.handle_connected(connection, (at, name), alternatives, handshake);
            }
            Input::Secured(connection) => service.handle_secured(connection),
            Input::Received { connection, decoded } => {
                if let Some(message) = service.handle_received(connection, decoded.as_ref().ok()) {
                    self.route_link_message(message);
                }
            }
            Input::Rejected { connection, trouble } => {
                service.handle_rejection(connection, trouble)
            }
            Input::Disconnected { connection, why } => service.handle_disconnected(connection, why),
            Input::Rebound { socket, port } => service.handle_rebound(socket, port),
            Input::Discovered(route) => service.handle_discovered(route),
            Input::Interfaces(interfaces) => service.set_interfaces(interfaces),
            Input::Page(page) => service.set_page(page),
            Input::Pipe(id, event) => links.handle_pipe_event(id, &event),
            Input::AccessToken(token) => service.set_access_token(token.0),
            Input::Suspended(time) => {
                service.handle_suspend();
                links.wake_member_links();
                Part::BOTH.into_iter().for_each(|part| links.suspect(part.into()));
                messaging.handle_suspend(time);
            }
            #[cfg(test)]
            Input::Timeout => {}
        }
        self.route();
    }

    /// Handles the timeouts that are due, and delivers as much as the `reader` has room for.
    pub(super) fn drive(&mut self, reader: ReaderSpace, now: Instant) -> CoreOutput {
        self.set_time(now);
        self.messaging.set_reader(reader);
        if self.shutdown.is_open() {
            // 1. Members come first, so that messages cannot crowd out a change of host.
            self.service.drive_members();
            self.service.drive_room();
            self.messaging.deliver_member_events(|| self.service.poll_member_event());
            for departure in self.service.take_departures() {
                self.messaging.handle_departure(departure);
                self.departures.push(departure);
            }
            // 2. Links come up.
            self.links.advance(&self.service.network());
            self.route();
            // 3. Messages pass from the links to the reader, and on to the links.
            self.step_messaging(StepInput::LinksReady);
            self.route();
            // 4. Links send, and end. A peer's last messages have been read by now.
            self.links.transmit(&self.service.network());
            self.route();
            // 5. The service learns of lost links, and of what the others need.
            self.service.set_dormant(self.links.is_dormant());
            self.service.drive();
            self.route();
            self.send_link_requests();
            // 6. Messaging draws the consequences of steps 4 and 5, and asks what it cannot tell.
            self.step_messaging(StepInput::TurnEnded);
            self.send_question();
            self.send_parcels();
        }
        // 7. A closing node proceeds as far as the steps above allow.
        self.drive_shutdown();
        self.route();
        let is_reader_full = self.messaging.is_reader_full();
        CoreOutput { actions: std::mem::take(&mut self.actions), is_reader_full }
    }

    /// Returns when [`Self::drive`] is next due. Spurious calls are harmless.
    pub(super) fn poll_timeout(&self) -> Instant {
        // A flush can raise a question after the last turn.
        if self.shutdown.is_open() && self.service.is_established() && self.messaging.has_question()
        {
            return self.now;
        }
        let times = self.service.deadlines().into_iter().chain([self.shutdown.poll_timeout()]);
        let times = times.chain(self.links.deadlines()).chain(self.messaging.deadlines());
        // A past deadline was either handled or is waiting for another input.
        times.flatten().filter(|at| *at > self.now).min().unwrap_or(self.now + IDLE_TIMEOUT)
    }

    fn set_time(&mut self, now: Instant) {
        self.now = now;
        self.service.set_time(now);
        self.messaging.set_time(now);
        self.links.set_time(now, self.messaging.uptime());
    }

    fn step_messaging(&mut self, input: StepInput<'_>) {
        self.messaging.step(input, &mut self.links);
    }

    fn send_link_requests(&mut self) {
        for part in Part::BOTH {
            while self.service.takes_link_requests(part)
                && let Some(request) = self.links.poll_request(part.into())
            {
                self.service.send_link_request(part, &request);
            }
        }
        if self.service.is_established() {
            while let Some((member, request)) = self.links.poll_member_request() {
                self.service.send_member_request(member, &request);
            }
            if self.links.poll_peers_request() {
                self.service.ask_peers();
            }
        }
    }

    fn send_question(&mut self) {
        if self.service.is_established()
            && let Some(request) = self.messaging.poll_question()
        {
            self.service.ask_presence(request);
        }
        if self.service.is_established()
            && let Some(members) = self.messaging.poll_key_request()
        {
            self.service.ask_keys(&members);
        }
    }

    /// Parcels come last in a turn, so that no other request waits behind them.
    fn send_parcels(&mut self) {
        if self.service.takes_parcels() {
            for (member, sealed) in self.messaging.take_parcels() {
                self.service.send_parcel(member, &sealed);
            }
        }
    }

    fn drive_shutdown(&mut self) {
        let is_drained = self.messaging.try_drain();
        let has_session = self.service.is_established();
        let is_joining = self.service.is_joining();
        loop {
            // A node that is still joining needs the time to write its LEAVE.
            self.shutdown.skip_copies(|| !is_joining && self.links.is_leave_answered(), self.now);
            match self.shutdown.poll_step(is_drained, has_session, is_joining, self.now) {
                Some(ShutdownStep::SayGoodbye(mode)) => {
                    let held = self.messaging.held_messages();
                    return self.service.say_goodbye(mode == CloseMode::Leave, held);
                }
                Some(ShutdownStep::NotifyNeighbours) => self.links.announce_leave(),
                Some(ShutdownStep::Stop) => {
                    self.links.close_member_links();
                    self.links.release_paths();
                }
                None => return,
            }
        }
    }
}

/// The routes of the parts' events.
impl Core {
    /// Routes events until none is left. Those of the service come last, so that each has had all
    /// its effects before the next.
    fn route(&mut self) {
        loop {
            self.actions.extend(self.links.drain_actions());
            if let Some(event) = self.messaging.poll_event() {
                self.route_messaging_event(event);
            } else if let Some(event) = self.links.poll_event() {
                self.route_link_event(event);
            } else if let Some(event) = self.service.poll_event() {
                self.route_service_event(event);
            } else {
                return;
            }
        }
    }

    fn route_service_event(&mut self, event: ServiceEvent) {
        match event {
            ServiceEvent::Act(action) => {
                if let Action::AnswerQuery { result: Ok(answer), .. } = &action {
                    self.messaging.handle_member_list(answer.host.id, &answer.members);
                }
                self.actions.push(action);
            }
            ServiceEvent::Status(status) => self.emit(NodeEvent::Status(self.with_links(status))),
            ServiceEvent::Welcomed(certified) => {
                self.links.set_id(certified.certificate.member);
                self.links.set_grace(self.service.has_grace());
                self.links.handle_new_session();
                self.step_messaging(StepInput::Welcome(certified));
            }
            ServiceEvent::Pong { time, requested_at } => {
                self.messaging.handle_pong(time, requested_at)
            }
            ServiceEvent::Key { member, answer } => self.messaging.handle_key(member, answer),
            ServiceEvent::Peers { members, count } => self.links.handle_peers(members, count),
            ServiceEvent::Removed(member) => {
                self.links.close_all_to(member);
                self.messaging.shut_out(member);
            }
            ServiceEvent::Presence(reply) => self.step_messaging(StepInput::Presence(reply)),
            ServiceEvent::Farewells(news) => self.step_messaging(StepInput::Farewells(&news)),
            ServiceEvent::Introduced { part, peer } => {
                self.links.open(neighbour_link(part), peer, &self.service.network());
            }
            ServiceEvent::NeighbourKey { part, member, key } => {
                self.messaging.handle_neighbour_key(part, member, key);
            }
            ServiceEvent::Parcel(sealed) => self.step_messaging(StepInput::Parcel(sealed)),
            ServiceEvent::Renewed { part, is_new } => self.links.reintroduce(part.into(), is_new),
            ServiceEvent::Unusable { part, peer } => {
                let cause = "it is a plain JSON client; `EMNetChain cluster upgrade` separates \
                    them from nodes";
                self.report_unreachable(part, &peer, cause);
            }
            ServiceEvent::InstanceAlive => self.links.handle_instance_alive(),
            ServiceEvent::Suspect { part } => self.links.suspect(part.into()),
            ServiceEvent::SessionClosed { part } => self.links.handle_closed_session(part.into()),
            ServiceEvent::FailureNearby => self.links.rouse_neighbour_links(),
            ServiceEvent::Withdrawn { part, is_member } => {
                self.links.withdraw(part.into(), is_member);
            }
            ServiceEvent::GivenUp { part } => self.links.abandon(part.into()),
            ServiceEvent::Beyond { part, beyond } => {
                self.messaging.set_beyond(part, beyond);
                if beyond == Beyond::End {
                    self.clear_unreachable(part);
                }
            }
            ServiceEvent::Bye => self.shutdown.handle_bye(self.now),
            ServiceEvent::Refused(trouble) => {
                log::warn!(%trouble, "the service has refused this node");
                self.emit(NodeEvent::Refused(Arc::new(trouble)));
                self.shutdown.notify_neighbours(self.now);
            }
        }
    }

    fn route_link_message(&mut self, message: LinkMessage<'_>) {
        let links = &mut self.links;
        let network = &self.service.network();
        match message {
            LinkMessage::Signal { part, data, vicinity } => {
                links.handle_signal(part.into(), data, vicinity, network);
            }
            LinkMessage::Relay { part, offer } => {
                links.handle_relay_offer(part.into(), offer, network);
            }
            LinkMessage::MemberSignal { from, socket, data, vicinity } => {
                links.handle_member_signal(from, socket, data, vicinity, network);
            }
            LinkMessage::MemberRelay { member, offer } => {
                links.handle_relay_offer(LinkId::Member(member), offer, network);
            }
        }
    }

    fn route_link_event(&mut self, event: LinkEvent) {
        use LinkId::{Member, Neighbour};
        match event {
            LinkEvent::Opened { id: Neighbour(part) } => {
                self.service.handle_link_opened(part);
                self.step_messaging(StepInput::LinkOpened(part));
            }
            LinkEvent::Up { id: Neighbour(part), peer, info } => {
                self.service.handle_link_path(part, info.path);
                self.messaging.handle_link_up(part, peer.id.parse().ok());
                self.emit(NodeEvent::Up { part, peer });
                self.emit(NodeEvent::Link { part, info });
                self.clear_unreachable(part);
            }
            LinkEvent::Path { id: Neighbour(part), info } => {
                self.service.handle_link_path(part, info.path);
                self.emit(NodeEvent::Link { part, info });
            }
            LinkEvent::Bypass { id: Neighbour(part), is_bypassing } => {
                self.service.handle_link_bypass(part, is_bypassing);
            }
            LinkEvent::Unreachable { id: Neighbour(part), peer, cause } => {
                self.report_unreachable(part, &peer, &cause);
            }
            LinkEvent::Opened { id: Member(_) }
            | LinkEvent::Up { id: Member(_), .. }
            | LinkEvent::Path { id: Member(_), .. }
            | LinkEvent::Bypass { id: Member(_), .. }
            | LinkEvent::Unreachable { id: Member(_), .. }
            | LinkEvent::Closed { id: Member(_), .. }
            | LinkEvent::Abandoned { id: Member(_) } => {}
            LinkEvent::Silent { path, was_dormant } => {
                self.service.handle_link_silent(path, was_dormant)
            }
            LinkEvent::Closed { id: Neighbour(part), end } => {
                self.service.handle_link_closed(part);
                self.messaging.handle_link_lost(part, end.last_ack);
                if end.was_up {
                    self.emit(NodeEvent::Down { part, why: end.why });
                }
            }
            LinkEvent::Abandoned { id: Neighbour(part) } => {
                self.service.handle_link_abandoned(part);
                self.messaging.handle_link_lost(part, None);
            }
        }
    }

    fn route_messaging_event(&mut self, event: MessagingEvent) {
        match event {
            MessagingEvent::Deliver(event) => self.emit(event),
            MessagingEvent::Undelivered(trouble) => self.report(Arc::new(trouble)),
            MessagingEvent::Stalled { part } => self.links.close(part.into(), Loss::Silent),
        }
    }

    fn emit(&mut self, event: NodeEvent) {
        self.actions.push(Action::Emit(event));
    }
}

/// The status, to which all parts contribute.
impl Core {
    pub(super) fn status(&self) -> Status {
        self.with_links(self.service.status())
    }

    pub(super) fn room(&self) -> Option<&str> {
        self.service.room_name()
    }

    /// Returns how the links of tail and head run.
    pub(super) fn links(&self) -> Sides<Option<LinkInfo>> {
        Sides(Part::BOTH.map(|part| self.links.info(part.into())))
    }

    /// Returns whether the application may still send.
    pub(super) fn is_running(&self) -> bool {
        self.shutdown == ShutdownState::Running
    }

    /// Returns whether the node has ended.
    pub(super) fn is_closed(&self) -> bool {
        self.shutdown == ShutdownState::Closed
    }

    /// Completes the service's part of the status.
    fn with_links(&self, status: Status) -> Status {
        let [tail, head] = Part::BOTH.map(|part| self.links.peer(part.into()));
        let trouble = status.trouble.or_else(|| self.unreachable.iter().find_map(Clone::clone));
        Status { head, tail, id: status.id, trouble }
    }

    /// Emits a trouble of one side. The last event always matches [`Self::status`].
    fn report(&mut self, trouble: Arc<Trouble>) {
        let status = self.status();
        let trouble = Some(trouble);
        if status.trouble != trouble {
            self.emit(NodeEvent::Status(Status { trouble, ..status.clone() }));
        }
        self.emit(NodeEvent::Status(status));
    }

    /// Reports a neighbour once, however often the service introduces it again.
    fn report_unreachable(&mut self, part: Part, peer: &PeerInfo, cause: &str) {
        let text = format!("the {part} neighbour {peer} is unreachable: {cause}");
        let trouble = Arc::new(Trouble::of_side(Trouble::UNREACHABLE, part, text));
        if self.unreachable[part].as_ref() != Some(&trouble) {
            log::warn!(link = %part, %peer, cause, "the neighbour is unreachable");
            self.unreachable[part] = Some(Arc::clone(&trouble));
            self.messaging.set_unreachable(part, true);
            self.report(trouble);
        }
    }

    fn clear_unreachable(&mut self, part: Part) {
        if self.unreachable[part].take().is_some() {
            self.messaging.set_unreachable(part, false);
            self.emit(NodeEvent::Status(self.status()));
        }
    }
}

/// The application's calls that have a result. The parts document them.
impl Core {
    pub(super) fn query_members(&mut self, kind: MemberQueryKind, now: Instant) -> MemberQueryId {
        self.set_time(now);
        self.service.query_members(kind)
    }

    pub(super) fn change_room(&mut self, action: MemberAction, now: Instant) -> RoomCallId {
        self.set_time(now);
        self.service.change_room(action)
    }

    pub(super) fn take_departures(&mut self) -> Vec<Departure> {
        std::mem::take(&mut self.departures)
    }

    pub(super) fn poll_link_stats(&mut self) -> Option<BTreeMap<MemberId, LinkStats>> {
        self.messaging.poll_link_stats(&mut self.links)
    }

    pub(super) fn rejected(&self) -> u64 {
        self.messaging.rejected()
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.messaging.has_capacity()
    }

    pub(super) fn flush_mark(&self) -> FlushMark {
        self.messaging.flush_mark()
    }

    pub(super) fn try_flush(&mut self, mark: FlushMark) -> bool {
        self.messaging.try_flush(mark)
    }

    pub(super) fn end_to_end_mark(&self) -> u64 {
        self.messaging.end_to_end_mark()
    }

    pub(super) fn try_flush_end_to_end(&mut self, mark: u64) -> bool {
        self.messaging.try_flush_end_to_end(mark)
    }

    pub(super) fn try_flush_to(&mut self, flush: &mut RecipientFlush) -> bool {
        self.messaging.try_flush_to(flush)
    }

    pub(super) fn take_ended_calls(&mut self) -> Vec<(u64, RequestResult)> {
        self.messaging.take_ended_calls()
    }

    pub(super) fn take_recipient_losses(&mut self) -> RecipientLosses {
        self.messaging.take_recipient_losses()
    }

    pub(super) fn take_losses(&mut self) -> LossTally {
        self.messaging.take_losses()
    }

    pub(super) fn abandon_queues(&mut self) {
        self.messaging.abandon_queues();
    }

    #[cfg(test)]
    fn check_invariants(&self) {
        self.messaging.check_invariants();
    }
}

/// A side's link uses the side's socket. The later of two neighbours, whose tail it is, initiates.
fn neighbour_link(part: Part) -> LinkSpec {
    let role = if part == Part::Tail { LinkRole::Initiator } else { LinkRole::Responder };
    LinkSpec { id: part.into(), socket: part, role }
}
