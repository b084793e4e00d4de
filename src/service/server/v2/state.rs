//! The state of one protocol 2 session: its unanswered CONNECTs, message rate limit and timeouts.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::member_limits::MemberLimits;
use crate::{
    base::{
        clock,
        ids::ChainName,
        limits::{
            IDENTIFY_TIMEOUT, SESSION_MESSAGE_BURST, SESSION_MESSAGE_INTERVAL,
            SESSION_PINGS_MISSED, SESSION_READY_TIMEOUT, SIGNAL_BURST, SIGNAL_INTERVAL,
        },
        room::RoomError,
    },
    net::ratelimit::{Rate, TokenBucket},
    registry::{
        BoundKeys, Command, Serial, SignIn,
        queue::{Claim, Queued},
    },
    server::{members::Subscription, reader::RequestReader},
    wire::{
        Object, WireError,
        members::PageRequest,
        v2::{ClientMessage, Secret},
    },
};

/// What a protocol 2 session keeps in addition to its `Session`.
pub(super) struct V2Session {
    pub(super) reader: RequestReader,
    /// When the client last sent any bytes.
    pub(super) last_received: Instant,
    messages: TokenBucket,
    signals: TokenBucket,
    pub(super) grants: TokenBucket,
    /// Bytes received since the last complete message.
    pub(super) junk_bytes: usize,
    /// The unanswered CONNECTs with their arrival times, oldest first. Dropping a claim cancels
    /// its CONNECT.
    pub(super) connects: VecDeque<(Claim, Instant)>,
    /// Whether a CONNECT has been submitted, so that the registry must be told when the session
    /// ends. It is cleared when a LEAVE has been applied, or the instance stops the session.
    pub(super) is_known: bool,
    /// Whether the registry has accepted a CONNECT.
    pub(super) is_welcomed: bool,
    /// Whether the client has sent a message since WELCOME. That shows that it has read WELCOME,
    /// because a client sends nothing while it waits.
    pub(super) has_read_welcome: bool,
    /// Whether the client was sent MOVE because the instance is draining.
    pub(super) is_moved: bool,
    /// Whether the client was sent MOVE because the instance had no quorum, or was evicted by a
    /// connection limit.
    pub(super) is_sent_away: bool,
    /// Whether it was sent MOVE because other instances have fewer sessions.
    pub(super) is_rebalanced: bool,
    /// The hash of the list of instances that the client has.
    pub(super) servers_digest: u32,
    /// The PINGs since WELCOME, up to 255.
    pub(super) pings: u8,
    pub(super) progress: Option<Box<ProgressCheck>>,
    pub(super) held: Option<Box<HeldConnect>>,
    member_limits: Option<Box<MemberLimits>>,
    /// Whether a PROBE is outstanding. The next PING answers it (rule 23).
    pub(super) is_probed: bool,
    /// The latest request for members that came between the first CONNECT and its WELCOME.
    pub(super) early_page: Option<Box<PageRequest>>,
    pub(super) subscription: Option<Box<Subscription>>,
    pub(super) room: Option<Box<RoomIntake>>,
    /// The number of the room's latest farewell that the client has been sent.
    pub(super) last_farewell: Serial,
}

/// The state of a session's room requests, allocated at the first such request.
pub(super) struct RoomIntake {
    pub(super) messages: TokenBucket,
    /// The request whose last part has yet to come: its bytes so far, or why it is refused.
    pub(super) draft: Option<(u64, Result<Vec<u8>, RoomError>)>,
}

/// The next check for progress, of a session whose client has asked for WAIT.
pub(super) struct ProgressCheck {
    pub(super) due: Instant,
    /// The instance's committed proposals at the previous check.
    pub(super) commits: u64,
}

/// The rate limit that a request counts against.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestLimit {
    Session,
    /// The limit on requests about other members.
    Members,
    /// Signals and room requests have limits of their own, which their handlers check.
    Own,
}

impl RequestLimit {
    pub(super) fn of(request: &ClientMessage) -> Self {
        use ClientMessage::{
            Close, Keys, MemberRelay, MemberSignal, Parcel, Peers, Remove, SetData, SetState,
            Signal,
        };
        if let Keys { .. } | Peers | MemberSignal { .. } | MemberRelay { .. } | Parcel { .. } =
            request
        {
            Self::Members
        } else if let Signal { .. }
        | SetData { .. }
        | SetState { .. }
        | Remove { .. }
        | Close { .. } = request
        {
            Self::Own
        } else {
            Self::Session
        }
    }
}

/// The capabilities of a CONNECT that are optional, and that change how it is handled.
pub(super) struct Capabilities {
    pub(super) probe: bool,
    pub(super) access: bool,
}

/// A CONNECT that waits for its IDENTIFY or its ACCESS.
pub(super) struct HeldConnect {
    pub(super) request: SignIn,
    pub(super) capabilities: Capabilities,
    /// The chain and the secret as the client has sent them, which IDENTIFY's proof signs.
    pub(super) signed: (ChainName, Secret),
    /// The keys of a proven IDENTIFY.
    pub(super) keys: Option<BoundKeys>,
    pub(super) token: Option<Secret>,
    pub(super) deadline: Instant,
}

impl HeldConnect {
    pub(super) fn awaits_token(&self) -> bool {
        self.capabilities.access && self.token.is_none()
    }
}

impl V2Session {
    pub(super) fn new(reader: RequestReader) -> Self {
        let now = clock::now();
        Self {
            reader,
            last_received: now,
            messages: TokenBucket::new(now),
            signals: TokenBucket::new(now),
            grants: TokenBucket::new(now),
            junk_bytes: 0,
            connects: VecDeque::new(),
            is_known: false,
            is_welcomed: false,
            has_read_welcome: false,
            is_moved: false,
            is_sent_away: false,
            is_rebalanced: false,
            servers_digest: 0,
            pings: 0,
            progress: None,
            held: None,
            member_limits: None,
            is_probed: false,
            early_page: None,
            subscription: None,
            room: None,
            last_farewell: Serial(0),
        }
    }

    /// Holds a CONNECT back until its IDENTIFY and ACCESS arrive. If it replaces an earlier
    /// CONNECT, it inherits that deadline.
    pub(super) fn hold(
        &mut self,
        request: SignIn,
        capabilities: Capabilities,
        signed: (ChainName, Secret),
    ) {
        let deadline = self.held.as_ref().map_or(clock::now() + IDENTIFY_TIMEOUT, |it| it.deadline);
        let held = HeldConnect { request, capabilities, signed, keys: None, token: None, deadline };
        self.held = Some(Box::new(held));
    }

    /// Returns whether a CONNECT waits for its ACCESS.
    pub(super) fn awaits_token(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.awaits_token())
    }

    /// Decodes the next message, or error, from the bytes that were received.
    pub(super) fn next_message(&mut self) -> Option<Result<Object, WireError>> {
        self.reader.await_access(self.awaits_token());
        self.reader.next_object()
    }

    /// Wraps a command for the proposer's queue, so that a disconnect cancels neither the command
    /// nor the latest unanswered CONNECT, on which it depends.
    pub(super) fn after_connect(&self, command: Command) -> Queued {
        match self.connects.back() {
            Some((claim, _)) => claim.behind(command),
            None => command.into(),
        }
    }

    /// Returns whether the client is within its rate limit. If not, reading pauses.
    pub(super) fn may_read(&self) -> bool {
        self.messages.wait(message_rate(), clock::now()).is_zero()
    }

    pub(super) fn charge_message(&mut self) {
        let now = clock::now();
        self.messages.charge(message_rate(), now);
        self.member_limits.iter_mut().for_each(|limits| limits.prune(now));
    }

    pub(super) fn member_limits(&mut self) -> &mut MemberLimits {
        self.member_limits.get_or_insert_with(|| Box::new(MemberLimits::new()))
    }

    /// Returns whether a signal is within its own rate limit. An excess signal counts as an
    /// ordinary message, so that a flood of signals is throttled too.
    pub(super) fn admit_signal(&mut self) -> bool {
        let (rate, now) = (Rate::every(SIGNAL_INTERVAL, SIGNAL_BURST), clock::now());
        let is_admitted = self.signals.wait(rate, now).is_zero();
        match is_admitted {
            true => self.signals.charge(rate, now),
            false => self.charge_message(),
        }
        is_admitted
    }

    /// Returns when the client will have missed too many PINGs.
    pub(super) fn silent_at(&self, ping: Duration) -> Instant {
        self.last_received + ping * SESSION_PINGS_MISSED
    }

    /// Returns whether the oldest unanswered CONNECT has timed out.
    pub(super) fn is_overdue(&self) -> bool {
        self.connect_deadline().is_some_and(|deadline| clock::now() >= deadline)
    }

    /// Returns when the next timeout expires or reading may resume.
    pub(super) fn deadline(&self, ping: Duration) -> Instant {
        let now = clock::now();
        let pause = self.messages.wait(message_rate(), now);
        let resume = (!pause.is_zero()).then(|| now + pause);
        let progress = self.progress.as_ref().map(|check| check.due);
        [self.connect_deadline(), progress, self.held.as_ref().map(|held| held.deadline), resume]
            .into_iter()
            .flatten()
            .fold(self.silent_at(ping), Instant::min)
    }

    fn connect_deadline(&self) -> Option<Instant> {
        self.connects.front().map(|(_, since)| *since + SESSION_READY_TIMEOUT)
    }
}

/// A client may be a whole burst ahead of its rate and still have one more message read.
fn message_rate() -> Rate {
    Rate::every(SESSION_MESSAGE_INTERVAL, SESSION_MESSAGE_BURST + 1)
}
