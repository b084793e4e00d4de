//! Protocol 2 sessions: a persistent connection on which the client sends requests and receives the
//! state of both its sockets, and every later change.
//!
//! Unlike the legacy protocols, protocol 2 reports errors to the client. An ERROR is always the
//! last message before the connection closes.

mod advertising;
mod farewell;
mod identify;
mod member_limits;
mod member_requests;
mod members;
mod messages;
mod outage;
mod presence;
mod progress;
mod relay;
mod room;
mod signals;
mod slot;
mod state;

use std::{future::poll_fn, time::Duration};

use futures_util::future::OptionFuture;
use tokio::{
    select,
    time::{sleep_until, timeout},
};

pub(super) use messages::encode;

use messages::{displaced, error_reply, new_id, not_ready, refused, released};
use state::{Capabilities, RequestLimit, V2Session};

use super::{
    Phase, Protocol, Rejection,
    connection::SessionCommand,
    counters::{SessionProtocol, count_error},
    reader::{Read, readable, receive},
    requests::sign_in,
    session::{Next, Session, V2Start},
};
use crate::{
    base::{
        clock,
        ids::Source,
        limits::{JUNK_BYTES_MAX, MOVE_WITHIN, SESSION_READY_TIMEOUT},
        log,
        room::{Expulsion, MemberAction},
    },
    registry::{
        AfterSend, CloseReason, Command, LinkSignal, PathReport, Registry, Serial, queue::Queued,
    },
    wire::{
        Object, WireError,
        decoder::WireEvent,
        v2::{
            self, CHAIN_DROPPED, ClientMessage, Code, Connect, ErrorReply, ServerMessage,
            capability,
        },
    },
};

/// How long to keep reading a lost connection, for messages that are still in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// The first CONNECT or LEAVE in a closing connection's unread input decides if its client left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FinalMessage {
    /// A LEAVE after it belongs to another client.
    Connect,
    Leave,
}

impl FinalMessage {
    fn of(object: &Object) -> Option<Self> {
        match object.text("msg")? {
            "CONNECT" => Some(Self::Connect),
            "LEAVE" => Some(Self::Leave),
            _ => None,
        }
    }
}

/// An event that wakes a protocol 2 session.
enum V2Event {
    Command(SessionCommand),
    /// There is something to read.
    Readable,
    /// The connection has failed.
    Broken,
    /// The instance is draining.
    Drained,
    /// The addresses of the instances may have changed.
    NewAddresses,
    /// A pushed page of the member list is left for the session to finish.
    Members,
    /// The instance's phase has changed, which may mean that it is draining.
    PhaseChanged,
    /// A timeout has expired, or the rate limit allows reading again.
    Timeout,
}

impl Session {
    /// Runs the session until the client disconnects or the instance stops. A session mostly waits,
    /// so all other states are boxed.
    pub(super) async fn run_v2(&mut self, start: Box<V2Start>) {
        let (mut state, mut next) = Box::pin(self.open_v2(start)).await;
        while let Next::Continue = next {
            let event = self.next_event(&mut state).await;
            next = Box::pin(self.handle_v2_event(event, &mut state)).await;
        }
        Box::pin(self.close_v2(next, *state)).await;
    }

    /// Sends HELLO, and handles what the client has sent so far.
    async fn open_v2(&mut self, start: Box<V2Start>) -> (Box<V2Session>, Next) {
        let (first, mut reader) = *start;
        self.count_as(SessionProtocol::V2);
        reader.expect_json();
        let mut state = Box::new(V2Session::new(reader));
        // The client may disconnect right after sending. Its message still applies.
        let is_hello_sent = self.send_hello(&first, &mut state).await;
        let mut next = match first {
            WireEvent::Message(found) => self.handle_message(found, &mut state).await,
            WireEvent::RejectedV2(error) => self.send_error(error.into()).await,
        };
        // A CONNECT applies only together with the IDENTIFY and the ACCESS that follow it.
        while matches!(next, Next::Continue)
            && state.held.is_some()
            && state.may_read()
            && let Some(found) = state.next_message()
        {
            next = Box::pin(self.handle_message(found, &mut state)).await;
        }
        let next = self.handle_buffered(if is_hello_sent { next } else { Next::Lost }, &mut state);
        let next = Box::pin(next).await;
        (state, next)
    }

    /// Handles the messages that were received, as far as the rate limit allows.
    async fn handle_buffered(&mut self, mut next: Next, state: &mut V2Session) -> Next {
        while matches!(next, Next::Continue)
            && state.may_read()
            && let Some(found) = state.next_message()
        {
            next = Box::pin(self.handle_message(found, state)).await;
        }
        next
    }

    /// Closes the connection and reports that to the registry. A LEAVE in the remaining input still
    /// applies: a client may disconnect right after sending it, and then a failed write can end the
    /// session before the LEAVE is read.
    async fn close_v2(&self, next: Next, mut state: V2Session) {
        let (reader, mut last) = (&mut state.reader, None);
        let mut scan = |bytes: &[u8]| {
            reader.push(bytes);
            while let Some(found) = reader.next_object() {
                last = last.or(found.ok().and_then(|object| FinalMessage::of(&object)));
            }
        };
        scan(&[]);
        let is_lost = match next {
            Next::Close => matches!(self.close(&mut scan).await, Next::Lost),
            Next::Lost | Next::Continue => true,
        };
        if is_lost {
            let within = if self.permit.is_held() { DRAIN_TIMEOUT } else { Duration::ZERO };
            self.drain(within, &mut scan).await;
        }
        if !state.is_known {
            return;
        }
        if !state.has_read_welcome && last != Some(FinalMessage::Leave) {
            self.server.handshakes.note_abandoned();
        }
        let session = self.session();
        if last == Some(FinalMessage::Leave) {
            self.server.metrics.v2_leaves.inc();
            self.submit(state.after_connect(Command::Leave { session })).await;
        }
        let is_excused = state.is_welcomed
            && last != Some(FinalMessage::Leave)
            && (state.is_sent_away || state.is_overdue() || self.registration.is_unavailable());
        let has_read_welcome = state.has_read_welcome;
        drop(state);
        if is_excused {
            return self.disconnect_after_outage();
        }
        if has_read_welcome {
            self.submit(Command::EndHandshake(session).into()).await;
        }
        // Report the disconnect even after a LEAVE: a CONNECT may have been in flight, and the
        // registry would then keep the session for ever.
        self.submit(Command::Disconnect { session }.into()).await;
    }

    /// Parses a request, and records it if it is invalid.
    fn parse(&self, found: Result<Object, WireError>) -> Result<ClientMessage, ErrorReply> {
        let object = found.inspect_err(|error| self.reject(Rejection::Wire(*error)))?;
        self.note_applicant(&object);
        ClientMessage::decode(&object)
            .inspect_err(|error| self.reject(Rejection::V2(error.clone())))
    }

    async fn next_event(&self, state: &mut V2Session) -> V2Event {
        let ping = self.server.options.borrow().ping;
        // Compute the deadline first. If the rate limit's pause ends between the two calls, reading
        // is then enabled, instead of staying off without a timer.
        let (deadline, may_read) = (state.deadline(ping), state.may_read());
        let mut phase = self.server.phase.clone();
        if *phase.borrow_and_update() >= Phase::Drained && !state.is_moved {
            return V2Event::Drained;
        }
        // Boxed, so that other sessions do not pay for its state.
        let members =
            OptionFuture::from(state.subscription.as_ref().map(|it| Box::pin(it.allow_pushes())));
        select! {
            biased;
            command = self.connection.next_command() => V2Event::Command(command),
            _ = poll_fn(|context| self.connection.poll_signals(context)) => V2Event::Broken,
            () = poll_fn(|context| self.connection.poll_new_addresses(context)) => {
                V2Event::NewAddresses
            }
            Ok(()) = phase.changed() => V2Event::PhaseChanged,
            result = readable(self.connection.stream()), if may_read => match result {
                Ok(()) => V2Event::Readable,
                Err(_) => V2Event::Broken,
            },
            () = sleep_until(deadline.into()) => V2Event::Timeout,
            Some(()) = members => V2Event::Members,
        }
    }

    async fn handle_v2_event(&mut self, event: V2Event, state: &mut V2Session) -> Next {
        let ping = self.server.options.borrow().ping;
        let next = match event {
            V2Event::Broken => Next::Lost,
            V2Event::Command(command) => Box::pin(self.handle_v2_command(command, state)).await,
            V2Event::Drained => {
                state.is_moved = true;
                Box::pin(self.send_move(MOVE_WITHIN)).await
            }
            V2Event::NewAddresses => Box::pin(self.update_servers(state)).await,
            V2Event::Members => Box::pin(self.finish_push(state)).await,
            V2Event::Readable => {
                match receive(&self.connection, |bytes| state.reader.push(bytes)) {
                    Ok(Read::Bytes(count)) => {
                        state.last_received = clock::now();
                        state.junk_bytes += count;
                        if state.junk_bytes > JUNK_BYTES_MAX {
                            self.reject(Rejection::Flood);
                            return Next::Lost;
                        }
                        Next::Continue
                    }
                    Ok(Read::Nothing) => Next::Continue,
                    Ok(Read::End) | Err(_) => Next::Lost,
                }
            }
            V2Event::Timeout if clock::now() >= state.silent_at(ping) => {
                self.reject(Rejection::MissedPings);
                Next::Lost
            }
            V2Event::Timeout if state.is_overdue() => Box::pin(self.reject_with(not_ready())).await,
            V2Event::Timeout
                if state.held.as_ref().is_some_and(|it| it.deadline <= clock::now()) =>
            {
                Box::pin(self.reject_incomplete_connect()).await
            }
            V2Event::Timeout => Box::pin(self.report_progress(state)).await,
            V2Event::PhaseChanged => Next::Continue,
        };
        self.handle_buffered(next, state).await
    }

    /// Handles a command from the outbox or from admission control.
    async fn handle_v2_command(&mut self, command: SessionCommand, state: &mut V2Session) -> Next {
        match command {
            SessionCommand::Answered { .. } => {
                state.connects.pop_front();
                state.connects.shrink_to_fit();
                state.is_welcomed = true;
                state.progress = None;
                self.connection.set_applicant(None);
                match (self.handle_command(command).await, state.early_page.take()) {
                    (Next::Continue, Some(page)) => self.answer_members(*page, state).await,
                    (next, _) => next,
                }
            }
            // The outbox has recorded the rejection.
            SessionCommand::Refused(why) => self.send_error(refused(why)).await,
            SessionCommand::Release(CloseReason::Left) => {
                // The registry has forgotten the session, so its end needs no entry.
                state.is_known = !state.connects.is_empty();
                let bye = ServerMessage::Bye { id: &new_id() }.encode();
                if self.connection.send_last(&bye) { Next::Close } else { Next::Lost }
            }
            // No rejection: the client has resumed on another connection.
            SessionCommand::Release(why @ CloseReason::Superseded) => {
                self.send_error(released(why)).await
            }
            SessionCommand::Release(CloseReason::Expired) => {
                let text = "an operator has dropped this chain";
                self.send_final_error(CHAIN_DROPPED, text).await
            }
            SessionCommand::Release(why) => self.reject_with(released(why)).await,
            // The error is sent only if the socket accepts it without blocking.
            SessionCommand::Evict => {
                state.is_sent_away = true;
                let error = displaced();
                count_error(&self.server.metrics, error.code);
                self.connection.send_local(&ServerMessage::from(&error).encode());
                let _ = self.connection.finish();
                Next::Lost
            }
            SessionCommand::Stop => {
                state.is_known = false; // its requests stay pending; it resumes elsewhere
                Next::Close
            }
            SessionCommand::Sent(AfterSend::Confirm) if !state.is_probed => {
                state.is_probed = true;
                self.server.metrics.v2_probes.inc();
                self.send_message(&ServerMessage::Probe).await
            }
            SessionCommand::Sent(AfterSend::Confirm) => {
                self.handle_command(SessionCommand::Sent(AfterSend::Stay)).await
            }
            // The outbox has sent an ERROR.
            SessionCommand::Sent(AfterSend::Close) => Next::Close,
            SessionCommand::Sent(AfterSend::Stay)
            | SessionCommand::Broken
            | SessionCommand::Overflowed => self.handle_command(command).await,
        }
    }

    async fn handle_message(
        &mut self,
        found: Result<Object, WireError>,
        state: &mut V2Session,
    ) -> Next {
        state.junk_bytes = 0;
        state.has_read_welcome = state.is_welcomed;
        let request = self.parse(found);
        let limit = request.as_ref().map_or(RequestLimit::Session, RequestLimit::of);
        if limit == RequestLimit::Session {
            state.charge_message();
        }
        if let Ok(ClientMessage::Members(page)) = request
            && !state.is_welcomed
            && !state.connects.is_empty()
        {
            state.early_page = Some(Box::new(page));
            return Next::Continue;
        }
        // Without a quorum no request can be answered, so redirect the client. Requests about
        // members get no MOVE: they are frequent, and each MOVE would postpone the client's move.
        if state.is_known && self.registration.is_unavailable() && limit != RequestLimit::Members {
            state.is_sent_away = true;
            if !matches!(self.send_move(MOVE_WITHIN).await, Next::Continue) {
                return Next::Lost;
            }
        }
        match request {
            Err(error) if error.code == Code::TooLarge && state.awaits_token() => {
                self.refuse_unread_token().await
            }
            Err(error) => self.send_error(error).await,
            Ok(ClientMessage::Connect(connect)) => self.handle_connect(*connect, state).await,
            Ok(ClientMessage::Identify(identify)) => self.handle_identify(&identify, state).await,
            Ok(ClientMessage::Access { token }) => self.handle_access(token, state).await,
            Ok(ClientMessage::Ping) => self.handle_ping(state).await,
            Ok(ClientMessage::Unknown) => Next::Continue,
            Ok(_) if !state.is_known => {
                let text = "say CONNECT first: the service must know which client this is";
                self.reject_with(error_reply(Code::BadMessage, Some("msg"), text)).await
            }
            Ok(_) if limit == RequestLimit::Members && !self.admit_member_request(state) => {
                Next::Continue
            }
            Ok(request) => self.handle_request(request, state).await,
        }
    }

    /// Handles a request that needs an earlier CONNECT.
    async fn handle_request(&mut self, request: ClientMessage, state: &mut V2Session) -> Next {
        use ClientMessage as Request;
        let session = self.session();
        let command = match request {
            Request::Connect(_)
            | Request::Identify(_)
            | Request::Access { .. }
            | Request::Ping
            | Request::Preflight { .. }
            | Request::Unknown => return Next::Continue,
            Request::Status => Command::QueryStatus { session },
            Request::Leave => {
                self.server.metrics.v2_leaves.inc();
                Command::Leave { session }
            }
            Request::Farewell { held } => return self.handle_farewell(held, state).await,
            Request::Lost { part, link } => {
                self.server.metrics.v2_lost.inc();
                Command::Lose { session, part, link: Serial(link) }
            }
            Request::Signal { part, link, data } => {
                let signal = LinkSignal::new(session, part, Serial(link), data);
                return self.handle_signal(signal, state).await;
            }
            Request::Path { part, link, relayed } => {
                let path = if relayed { "relayed" } else { "direct" };
                self.server.metrics.v2_paths.with_label_values(&[path]).inc();
                Command::ReportPath(PathReport::new(session, part, Serial(link), relayed))
            }
            Request::Relay { part, link, shared } => {
                return self.send_grant((part, link), shared, state).await;
            }
            Request::Members(request) => return self.answer_members(request, state).await,
            Request::Presence(request) => return self.answer_presence(request, state).await,
            Request::Keys { nodes } => {
                return self.answer_keys(&nodes, state.member_limits()).await;
            }
            Request::Peers => return self.answer_peers(state.member_limits()).await,
            Request::MemberSignal { node, data } => {
                return self.forward_to_member(node, data, state.member_limits());
            }
            Request::Parcel { node, data } => return self.forward_parcel(node, &data, state),
            Request::MemberRelay { node } => {
                return self.send_member_grant(node, state.member_limits()).await;
            }
            Request::SetData { id, data } => {
                return self.change_room(id, MemberAction::SetData(data), false, state).await;
            }
            Request::SetState { id, epoch, version, data, more } => {
                let action = MemberAction::SetState { epoch, version, data };
                return self.change_room(id, action, more, state).await;
            }
            Request::Remove { id, node, reason, ban } => {
                let order = Expulsion::new(node.number(), reason, ban.saturating_mul(1000));
                return self.change_room(id, MemberAction::Remove(order), false, state).await;
            }
            Request::Close { id, closed } => {
                return self.change_room(id, MemberAction::SetClosed(closed), false, state).await;
            }
        };
        self.submit_with_timeout(state.after_connect(command)).await
    }

    async fn handle_ping(&self, state: &mut V2Session) -> Next {
        // A time that is too low would make newcomers take the node's messages for replays.
        let members = self.server.members.as_ref().filter(|_| state.is_welcomed);
        let time = members.and_then(|it| it.replica().current_time()).map(|time| time.0);
        let sent = self.send_message(&ServerMessage::Pong { time }).await;
        if !matches!(sent, Next::Continue)
            || !matches!(self.send_new_farewells(state).await, Next::Continue)
        {
            return Next::Lost;
        }
        if !std::mem::take(&mut state.is_probed) {
            return self.move_if_unbalanced(state).await;
        }
        self.server.metrics.v2_probes_answered.inc();
        let answer = Command::Delivered { session: self.session() };
        self.submit_with_timeout(state.after_connect(answer)).await
    }

    async fn handle_connect(&mut self, mut connect: Connect, state: &mut V2Session) -> Next {
        let policy = self.server.options.borrow().address_policy;
        let sockets = match connect.sockets(policy, self.permit.from()) {
            Ok(sockets) => sockets,
            Err(error) => return self.reject_with(error).await,
        };
        if self.protocol == Protocol::Repair {
            let text = "this is the repair server; say CONNECT to the chain server (-chain-addr), \
                        usually one port above";
            return self.reject_with(error_reply(Code::BadMessage, Some("msg"), text)).await;
        }
        let (session, source) = (self.session(), Source::of(self.permit.from()));
        let is_listed = self.server.options.borrow().chains_listed;
        let is_unverified = sockets.0.0.is_placeholder() || sockets.1.0.is_placeholder();
        let own = (&self.server.chain, is_listed);
        let signed = (connect.chain().unwrap_or_default(), connect.secret.clone());
        let capabilities = Capabilities {
            probe: connect.has(capability::PROBE),
            access: connect.has(capability::ACCESS),
        };
        let relayed = std::mem::take(&mut connect.relay);
        let request = sign_in(connect, sockets, session, source, own);
        if !matches!(self.send_resumed_grants(&request, &relayed, state).await, Next::Continue) {
            return Next::Lost;
        }
        if self.registration.is_unavailable() {
            return self.reject_with(not_ready()).await;
        }
        if is_unverified {
            self.server.metrics.v2_unverified.inc();
        }
        state.hold(request, capabilities, signed);
        self.release_if_complete(state).await
    }

    /// Submits a command, or sends NOT_READY if the proposer's queue stays full.
    async fn submit_with_timeout(&self, queued: Queued) -> Next {
        match timeout(SESSION_READY_TIMEOUT, self.submit(queued)).await {
            Ok(true) => Next::Continue,
            Ok(false) => Next::Lost,
            Err(_) => self.reject_with(not_ready()).await,
        }
    }

    /// Reads this instance's replica. Raft cannot apply entries meanwhile.
    fn read_replica<T>(&self, mut look: impl FnMut(&Registry) -> Option<T>) -> Option<T> {
        self.server.read_replica(|registry, _| look(registry))
    }

    /// Sends HELLO, which confirms the capabilities that the first message has announced.
    async fn send_hello(&self, first: &WireEvent, state: &mut V2Session) -> bool {
        let caps = match first {
            WireEvent::Message(Ok(first)) => capability::confirmed(first),
            WireEvent::Message(Err(_)) | WireEvent::RejectedV2(_) => None,
        };
        let receipts = caps.as_ref().is_some_and(|caps| caps.contains(&capability::IDENTITY));
        let (ping, seen) = (self.server.options.borrow().ping.as_secs(), Some(self.permit.from()));
        let (servers, udp) = self.advertised();
        state.servers_digest = advertising::digest_of(&servers);
        let hello =
            ServerMessage::Hello { v: v2::VERSION, ping, seen, servers, udp, caps, receipts };
        matches!(self.send_message(&hello).await, Next::Continue)
    }

    /// Records a rejection and sends its error.
    async fn reject_with(&self, error: ErrorReply) -> Next {
        self.reject(Rejection::V2(error.clone()));
        self.send_error(error).await
    }

    /// Sends an ERROR and ends the session.
    async fn send_error(&self, error: ErrorReply) -> Next {
        count_error(&self.server.metrics, error.code);
        log::debug!(?error, "sending an error");
        self.send_message(&(&error).into()).await.and_close()
    }

    /// Sends an ERROR that tells the client not to retry, and ends the session. Unlike
    /// [`Self::send_error`], it takes an error code that [`Code`] lacks.
    async fn send_final_error(&self, code: &str, text: &str) -> Next {
        self.server.metrics.v2_errors.with_label_values(&[code]).inc();
        log::debug!(code, text, "sending an error");
        self.send_message(&ServerMessage::final_error(code, text)).await.and_close()
    }

    async fn send_message(&self, message: &ServerMessage<'_>) -> Next {
        self.send(&message.encode()).await
    }

    async fn send(&self, bytes: &[u8]) -> Next {
        let is_sent = self.connection.send_local(bytes) && self.flushed().await;
        if is_sent { Next::Continue } else { Next::Lost }
    }
}

impl Next {
    /// Ends the session after a message that was its last.
    fn and_close(self) -> Self {
        match self {
            Self::Continue | Self::Close => Self::Close,
            Self::Lost => Self::Lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every connected node costs this much, on top of its records and its socket.
    #[test]
    fn a_waiting_session_is_small() {
        fn size_of_future<F>(_: impl Fn(&'static mut Session, Box<V2Start>) -> F) -> usize {
            size_of::<F>()
        }
        let sizes = [size_of_future(Session::run_v2), size_of::<V2Session>()];
        assert!(sizes.iter().sum::<usize>() <= 800, "{sizes:?}");
    }
}
