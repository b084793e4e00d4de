//! Protocol 2: a connection that stays. The client says what it wants, and is told what each of its
//! sockets is, and every change of that, for as long as it listens.
//!
//! Errors are explained here, and nowhere else: the first message has asked for it. An error is the
//! last word; the connection is closed behind it.

pub(super) mod probe;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use tokio::{
    select,
    time::{sleep_until, timeout},
};

use super::{
    Phase, Protocol, Rejection,
    connection::Order,
    counters::{SessionProtocol, count_error},
    listener::reached,
    reader::{Read, RequestReader, readable, receive},
    requests::sign_in,
    session::{Next, Opening, Session},
    v2::probe::Prober,
};
use crate::{
    base::{
        clock,
        ids::{Part, Source},
        limits::{
            JUNK_BYTES_MAX, MOVE_WITHIN, SESSION_MESSAGE_BURST, SESSION_MESSAGE_INTERVAL,
            SESSION_PINGS_MISSED, SESSION_READY_TIMEOUT,
        },
        runtime,
    },
    net::directory::Route,
    registry::{
        AfterSend, CloseReason, Command, LinkedBy, Notification, PartnerUpdate, Profile, Refusal,
        Serial,
        queue::{Claim, Queued},
    },
    wire::{
        Object, WireError,
        decoder::WireEvent,
        extensions::{self, Capabilities},
        v2::{ClientMessage, Code, Connect, ErrorReply, ServerMessage},
    },
};

/// The time for what a client has said before it went to arrive.
const LAST_WORDS_WAIT: Duration = Duration::from_millis(100);

/// The state of a conversation.
struct Talk {
    /// When the client last sent something.
    heard: Instant,
    /// When a client that keeps to its rate would have its next turn.
    turn: Instant,
    /// Bytes without a message in them, since the last one.
    junk_bytes: usize,
    /// The CONNECTs that are not answered yet, the oldest first, and when each came. Dropping one
    /// takes it back.
    asked: VecDeque<(Claim, Instant)>,
    /// Whether the client has said CONNECT, so that the registry may know the session.
    is_known: bool,
    /// Whether the client was told that the instance stops.
    is_moved: bool,
    prober: Prober,
}

/// A word behind which a connection has no more to say about a client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Farewell {
    /// A LEAVE behind it is another client's.
    Connect,
    Leave,
}

impl Farewell {
    fn of(object: &Object) -> Option<Self> {
        match object.text("msg")? {
            "CONNECT" => Some(Self::Connect),
            "LEAVE" => Some(Self::Leave),
            _ => None,
        }
    }
}

/// The next thing that happens in a conversation.
enum TalkEvent {
    Order(Order),
    /// There is something to read.
    Readable,
    /// The instance takes no more clients.
    Drained,
    /// A deadline has passed, or the client may have its turn.
    Time,
}

impl Session {
    /// Talks until the client or the instance goes. `first` is the message that asked for it.
    pub(super) async fn talk(&mut self, begun: Box<Opening>) {
        let (first, mut reader) = *begun;
        self.count_as(SessionProtocol::V2);
        reader.expect_json();
        let now = clock::now();
        let mut talk = Talk {
            heard: now,
            turn: now,
            junk_bytes: 0,
            asked: VecDeque::new(),
            is_known: false,
            is_moved: false,
            prober: Prober::default(),
        };
        // A client may go as soon as it has spoken. What it said counts all the same.
        let is_greeted = Box::pin(self.say_hello(&first)).await;
        // Only what waits has its room here; all else is in boxes for a moment.
        let mut next = match first {
            WireEvent::Message(found) => Box::pin(self.hear_out(found, &mut talk)).await,
            WireEvent::OversizedV2 => Box::pin(self.send_error(WireError::TooLarge.into())).await,
        };
        if !is_greeted {
            next = Next::Lost;
        }
        while let Next::Wait = next {
            next = match talk.may_speak().then(|| reader.next_object()).flatten() {
                Some(found) => Box::pin(self.hear_out(found, &mut talk)).await,
                None => self.attend(&mut talk, &mut reader).await,
            };
        }
        Box::pin(self.end(next, talk, reader)).await;
    }

    /// Closes the connection, and tells the registry of it. A LEAVE that is still on the way
    /// counts: behind it a client may go at once, and then the conversation ends as soon as the
    /// client cannot be told something.
    async fn end(&self, next: Next, talk: Talk, mut reader: RequestReader) {
        let mut word = None;
        let mut listen = |bytes: &[u8]| {
            reader.take(bytes);
            while let Some(found) = reader.next_object() {
                word = word.or(found.ok().and_then(|object| Farewell::of(&object)));
            }
        };
        listen(&[]);
        let is_lost = match next {
            Next::Over => matches!(self.finish(&mut listen).await, Next::Lost),
            Next::Lost | Next::Wait => true,
        };
        if is_lost {
            let within = if self.permit.is_held() { LAST_WORDS_WAIT } else { Duration::ZERO };
            self.drain(within, &mut listen).await;
        }
        if !talk.is_known {
            return;
        }
        let session = self.session();
        if word == Some(Farewell::Leave) {
            self.edge.metrics.v2_leaves.inc();
            self.submit(talk.on_behalf(Command::Leave { session })).await;
        }
        drop(talk);
        // Also behind a goodbye: a CONNECT may have been on its way, and would hold the session
        // for ever.
        self.submit(Command::Disconnect { session }.into()).await;
    }

    fn parse(&self, object: &Object) -> Result<ClientMessage, ErrorReply> {
        let policy = self.edge.options.borrow().address_policy;
        ClientMessage::parse(object, policy, self.permit.from())
    }

    /// Waits for one thing to happen, and sees to it.
    async fn attend(&mut self, talk: &mut Talk, reader: &mut RequestReader) -> Next {
        let ping = self.edge.options.borrow().ping;
        let (may_speak, deadline) = (talk.may_speak(), talk.deadline(ping));
        let mut phase = self.edge.phase.clone();
        let event = select! {
            biased;
            order = self.line.next_order() => TalkEvent::Order(order),
            () = reached(&mut phase, Phase::Drained), if !talk.is_moved => TalkEvent::Drained,
            result = readable(self.line.stream()), if may_speak => match result {
                Ok(()) => TalkEvent::Readable,
                Err(_) => return Next::Lost,
            },
            () = sleep_until(deadline.into()) => TalkEvent::Time,
        };
        match event {
            TalkEvent::Order(order) => Box::pin(self.carry_out(order, talk)).await,
            TalkEvent::Drained => {
                talk.is_moved = true;
                Box::pin(self.say_move()).await
            }
            TalkEvent::Readable => match receive(&self.line, |bytes| reader.take(bytes)) {
                Ok(Read::Bytes(count)) => {
                    (talk.heard, talk.junk_bytes) = (clock::now(), talk.junk_bytes + count);
                    if talk.junk_bytes <= JUNK_BYTES_MAX {
                        return Next::Wait;
                    }
                    self.reject(Rejection::Flood);
                    Next::Lost
                }
                Ok(Read::Nothing) => Next::Wait,
                Ok(Read::End) | Err(_) => Next::Lost,
            },
            TalkEvent::Time if clock::now() >= talk.silent_at(ping) => {
                self.reject(Rejection::Overdue);
                Next::Lost
            }
            TalkEvent::Time if talk.is_overdue() => Box::pin(self.complain(not_ready())).await,
            TalkEvent::Time => Next::Wait,
        }
    }

    /// Carries out what the registry has to say, or the instance.
    async fn carry_out(&mut self, order: Order, talk: &mut Talk) -> Next {
        match order {
            Order::Answered { .. } => {
                talk.asked.pop_front();
                self.obey(order).await
            }
            // The outbox has counted the rejection.
            Order::Refused(why) => self.send_error(refused(why)).await,
            Order::Release(CloseReason::Left) => self.say_bye().await,
            // No rejection: the client has resumed on another connection.
            Order::Release(why @ CloseReason::Superseded) => self.send_error(released(why)).await,
            Order::Release(CloseReason::Expired) => {
                self.edge.metrics.v2_errors.with_label_values(&[extensions::CHAIN_DROPPED]).inc();
                self.send(&extensions::chain_dropped()).await.and_close()
            }
            Order::Release(why) => self.complain(released(why)).await,
            // Its place is needed: it hears why, if the socket takes that at once.
            Order::Yield => {
                let complaint = made_room();
                count_error(&self.edge.metrics, complaint.code);
                self.line.say(&ServerMessage::from(&complaint).encode());
                let _ = self.line.finish();
                Next::Lost
            }
            Order::Stop => {
                talk.is_known = false; // it keeps its asks, and comes back elsewhere
                Next::Over
            }
            Order::Told(AfterSend::Confirm) if talk.prober.begin() => {
                self.edge.metrics.v2_probes.inc();
                self.send(extensions::PROBE).await
            }
            Order::Told(AfterSend::Confirm) => self.obey(Order::Told(AfterSend::Stay)).await,
            Order::Told(_) | Order::Broken => self.obey(order).await,
        }
    }

    /// Handles one message, and then announces the client's capabilities if that is still due.
    async fn hear_out(&mut self, found: Result<Object, WireError>, talk: &mut Talk) -> Next {
        match self.handle_message(found, talk).await {
            Next::Wait => match talk.prober.poll_announcement(self.session(), self.seat.rules()) {
                // Unlike other requests, it must not keep an abandoned CONNECT alive.
                Some(command) => self.ask_for(command.into()).await,
                None => Next::Wait,
            },
            next @ (Next::Lost | Next::Over) => next,
        }
    }

    async fn handle_message(&mut self, found: Result<Object, WireError>, talk: &mut Talk) -> Next {
        talk.take_turn();
        let capabilities = found.as_ref().ok().and_then(Capabilities::announced_in);
        let message = found.map_err(|error| {
            self.reject(Rejection::Wire(error));
            error.into()
        });
        let message = message.and_then(|object| {
            self.parse(&object).inspect_err(|error| self.reject(Rejection::V2(error.code)))
        });
        let session = self.session();
        // What is asked of the registry waits in vain, and the client may know no better.
        if talk.is_known && self.seat.is_deaf() && !matches!(self.say_move().await, Next::Wait) {
            return Next::Lost;
        }
        let command = match message {
            Err(error) => return self.send_error(error).await,
            Ok(ClientMessage::Connect(connect)) => {
                talk.prober.handle_connect(capabilities);
                return self.connect(*connect, talk).await;
            }
            Ok(ClientMessage::Id) => return self.say(&ServerMessage::Id { id: new_id() }).await,
            Ok(ClientMessage::Ping) => {
                let next = self.say(&ServerMessage::Pong).await;
                let (Next::Wait, Some(answer)) = (&next, talk.prober.handle_ping(session)) else {
                    return next;
                };
                self.edge.metrics.v2_probes_answered.inc();
                answer
            }
            Ok(ClientMessage::Unknown) => return Next::Wait,
            Ok(ClientMessage::Leave | ClientMessage::Lost { .. } | ClientMessage::Status)
                if !talk.is_known =>
            {
                let text = "say CONNECT first: the service must know which client this is";
                return self.complain(complaint(Code::BadMessage, Some("msg"), text)).await;
            }
            Ok(ClientMessage::Leave) => {
                self.edge.metrics.v2_leaves.inc();
                Command::Leave { session }
            }
            Ok(ClientMessage::Lost { part, link }) => {
                self.edge.metrics.v2_lost.inc();
                Command::Lose { session, part, link: Serial(link) }
            }
            Ok(ClientMessage::Status) => Command::Count { session },
        };
        self.ask_for(talk.on_behalf(command)).await
    }

    async fn connect(&mut self, connect: Connect, talk: &mut Talk) -> Next {
        if self.protocol == Protocol::Repair {
            let text = "this is the repair server; say CONNECT to the chain server (-chain-addr), \
                        usually one port above";
            return self.complain(complaint(Code::BadMessage, Some("msg"), text)).await;
        }
        if self.seat.is_deaf() {
            return self.complain(not_ready()).await;
        }
        if !self.permit.heard() {
            return Next::Lost;
        }
        let claim = Claim::default();
        let (session, source) = (self.session(), Source::of(self.permit.from()));
        let is_listed = self.edge.options.borrow().chains_listed;
        let command = sign_in(connect, session, source, (&self.edge.chain, is_listed));
        talk.is_known = true;
        let queued = claim.on(command);
        talk.asked.push_back((claim, clock::now()));
        self.ask_for(queued).await
    }

    /// Hands a command to the proposer, unless its queue is full for too long.
    async fn ask_for(&self, queued: Queued) -> Next {
        match timeout(SESSION_READY_TIMEOUT, self.submit(queued)).await {
            Ok(true) => Next::Wait,
            Ok(false) => Next::Lost,
            Err(_) => self.complain(not_ready()).await,
        }
    }

    async fn say_hello(&self, first: &WireEvent) -> bool {
        let (ping, seen) = (self.edge.options.borrow().ping.as_secs(), self.permit.from());
        let (servers, udp) = &self.advertised();
        let hello = ServerMessage::Hello { v: 2, ping, seen, servers, udp };
        let announced = match first {
            WireEvent::Message(Ok(connect)) => Capabilities::announced_in(connect),
            WireEvent::Message(Err(_)) | WireEvent::OversizedV2 => None,
        };
        let hello = announced.map_or_else(|| hello.encode(), |it| it.confirm_in(&hello));
        matches!(self.send(&hello).await, Next::Wait)
    }

    /// Sends the client to another instance.
    async fn say_move(&self) -> Next {
        self.edge.metrics.v2_moves.inc();
        let (servers, _) = &self.advertised();
        self.say(&ServerMessage::Move { servers, within: MOVE_WITHIN.as_secs() }).await
    }

    /// Returns the chain servers and the STUN servers for this client; configured ones win.
    fn advertised(&self) -> (Vec<String>, Vec<String>) {
        let route = Route { client: self.permit.from(), local: self.line.stream().local_ip() };
        let (options, directory) = (self.edge.options.borrow(), self.edge.directory.borrow());
        let servers = match options.client_servers.as_slice() {
            [] => directory.servers(route, &self.edge.chain),
            configured => configured.to_vec(),
        };
        let reflectors = match options.client_reflectors.as_slice() {
            [] => directory.reflectors(route),
            configured => configured.to_vec(),
        };
        (servers, reflectors)
    }

    async fn say_bye(&self) -> Next {
        self.say_last(&ServerMessage::Bye { id: new_id() }).await
    }

    /// Counts a rejection and sends its error.
    async fn complain(&self, complaint: ErrorReply) -> Next {
        self.reject(Rejection::V2(complaint.code));
        self.send_error(complaint).await
    }

    /// Says what is wrong, which is the last word. The registry hears that the session is gone.
    async fn send_error(&self, complaint: ErrorReply) -> Next {
        count_error(&self.edge.metrics, complaint.code);
        tracing::debug!(?complaint, "complains");
        self.say_last(&(&complaint).into()).await
    }

    async fn say_last(&self, message: &ServerMessage<'_>) -> Next {
        self.say(message).await.and_close()
    }

    async fn say(&self, message: &ServerMessage<'_>) -> Next {
        self.send(&message.encode()).await
    }

    async fn send(&self, bytes: &[u8]) -> Next {
        let is_sent = self.line.say(bytes) && self.flushed().await;
        if is_sent { Next::Wait } else { Next::Lost }
    }
}

impl Next {
    /// Ends the session after a message that was its last.
    fn and_close(self) -> Self {
        match self {
            Self::Wait | Self::Over => Self::Over,
            Self::Lost => Self::Lost,
        }
    }
}

impl Talk {
    /// Returns a request that counts even when the client goes, with the CONNECT before it.
    fn on_behalf(&self, command: Command) -> Queued {
        match self.asked.back() {
            Some((claim, _)) => claim.behind(command),
            None => command.into(),
        }
    }

    /// Returns whether the client has kept to its rate; else it is not listened to for a moment.
    fn may_speak(&self) -> bool {
        self.turn <= clock::now() + SESSION_MESSAGE_INTERVAL * SESSION_MESSAGE_BURST
    }

    fn take_turn(&mut self) {
        self.junk_bytes = 0;
        self.turn = self.turn.max(clock::now()) + SESSION_MESSAGE_INTERVAL;
    }

    /// Returns when the client has been silent for too long.
    fn silent_at(&self, ping: Duration) -> Instant {
        self.heard + ping * SESSION_PINGS_MISSED
    }

    /// Returns whether its CONNECT has waited for too long.
    fn is_overdue(&self) -> bool {
        self.asked.front().is_some_and(|(_, since)| clock::now() >= *since + SESSION_READY_TIMEOUT)
    }

    /// Returns when there is something to do, also if nothing happens.
    fn deadline(&self, ping: Duration) -> Instant {
        let answer = self.asked.front().map(|(_, since)| *since + SESSION_READY_TIMEOUT);
        let turn = (!self.may_speak())
            .then(|| self.turn - SESSION_MESSAGE_INTERVAL * SESSION_MESSAGE_BURST);
        [answer, turn].into_iter().flatten().fold(self.silent_at(ping), Instant::min)
    }
}

/// Returns an id that is not guessed. It has digits only, as those of the seed's clients.
fn new_id() -> String {
    runtime::random().expect("the kernel's random numbers do not run out").to_string()
}

fn complaint(code: Code, field: Option<&'static str>, text: &str) -> ErrorReply {
    ErrorReply { code, field, text: text.to_owned() }
}

fn not_ready() -> ErrorReply {
    let text = "no leader has taken the request in time; try another instance, or this one again";
    complaint(Code::NotReady, None, text)
}

pub(crate) fn refused(why: Refusal) -> ErrorReply {
    match why {
        Refusal::AddressTaken(part) => complaint(
            Code::AddressTaken,
            Some(part.as_str()),
            "another client uses this socket; try again when it is gone, or bind another one",
        ),
        Refusal::BadToken => complaint(
            Code::BadToken,
            Some("token"),
            "no such chain takes clients with this token, or without one; ask its operator for it",
        ),
        Refusal::ChainFull => {
            let text = "the chain has as many clients as it may; try again when one has left";
            complaint(Code::ChainFull, Some("chain"), text)
        }
        Refusal::TakenOver { newest } => {
            let text = format!("the last seq of this secret was {newest}; take a higher one");
            complaint(Code::TakenOver, Some("seq"), &text)
        }
        Refusal::NotOwner => taken_over(),
    }
}

pub(crate) fn released(why: CloseReason) -> ErrorReply {
    match why {
        CloseReason::Superseded => taken_over(),
        CloseReason::Answered
        | CloseReason::Expired
        | CloseReason::Left
        | CloseReason::TakenOut => made_room(),
    }
}

fn made_room() -> ErrorReply {
    let text = "this client made room for another one: there are too many here; connect again";
    complaint(Code::TooMany, None, text)
}

fn taken_over() -> ErrorReply {
    let text =
        "a CONNECT with this secret and a seq that is not lower came over another connection";
    complaint(Code::TakenOver, Some("seq"), text)
}

/// Returns the name of a client, as others know it.
fn name_of(Serial(client): Serial) -> String {
    format!("n{client}")
}

/// Returns the line that tells a client what the registry has to say.
pub(super) fn encode(news: &Notification) -> Vec<u8> {
    let message = match news {
        Notification::Alone { part, link, why } => {
            ServerMessage::None { part: part.as_str(), link: link.0, why: why.as_str() }
        }
        Notification::Partner(partner) => return encode_partner(partner),
        Notification::Status(chain) => ServerMessage::Status {
            clients: chain.clients,
            waiting: chain.asks,
            broken: chain.broken_links,
            cut_off: chain.cut_off,
        },
        Notification::Suspect { part, link } => {
            ServerMessage::Suspect { part: part.as_str(), link: link.0 }
        }
        Notification::Welcome { node, chain, is_resumed } => {
            let node = name_of(*node);
            ServerMessage::Welcome { node, chain: &chain.0, resumed: *is_resumed }
        }
    };
    message.encode()
}

fn encode_partner(PartnerUpdate { part, ip, link, by, peer }: &PartnerUpdate) -> Vec<u8> {
    let of_none = Profile::default();
    let profile = peer.as_ref().map_or(&of_none, |(_, profile)| profile);
    let facing = match part {
        Part::Head => &profile.tail_alt,
        Part::Tail => &profile.head_alt,
    };
    let message = ServerMessage::Connect {
        part: part.as_str(),
        ip: ip.to_string(),
        link: link.0,
        why: match by {
            LinkedBy::Join => "join",
            LinkedBy::Again | LinkedBy::Gather | LinkedBy::Repair => "repair",
        },
        peer: peer.as_ref().map(|(serial, _)| name_of(*serial)),
        name: &profile.name,
        key: &profile.key,
        alt: facing.iter().map(ToString::to_string).collect(),
        data: &profile.data,
    };
    message.encode()
}
