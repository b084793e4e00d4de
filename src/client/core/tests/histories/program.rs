//! A program and its node. It makes the calls that the driver would, in virtual time.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};

use super::{
    super::{close, seeded, settings, socket},
    TestRng,
    guarantees::{
        Millis, SECOND,
        record::{Outcome, Record, Seen, Sent},
        script::{Act, Fault, Mode},
    },
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, MemberIdExt as _, Part, PartExt as _},
    },
    client::{
        Congestion, DeliveryError, NodeEvent,
        core::{
            CloseMode, Core, Input, LossTally, NodeSettings, ReaderSpace, action::Action,
            keys::NodeKeys, messaging::SubmittedMessage, random::RandomSource,
        },
        driver::budget::{BudgetClaim, BudgetLane, SendBudget},
    },
};

/// The driver skips a reader whose queue has been full for this long.
const READER_TIMEOUT: Millis = 8 * SECOND;

/// [`Core::new`], or a test's variant of it.
pub(super) type NewCore = fn(NodeSettings, Instant, RandomSource) -> Core;

/// The call that a program waits in.
struct OpenCall {
    act: Act,
    mark: u64,
    /// The members that the program knew to be gone.
    departed: BTreeSet<MemberId>,
}

/// A send that waits for room in its queue.
struct PendingSend {
    to: Option<MemberId>,
    bytes: Vec<u8>,
    called_at: Instant,
}

/// The monotonic clock of a process's machine.
#[derive(Clone, Copy)]
pub(super) struct MachineClock {
    /// What the clock would have shown when the history began.
    pub(super) origin: Instant,
    /// How many microseconds it counts in a millisecond of the history.
    pub(super) speed: u64,
}

impl MachineClock {
    pub(super) fn duration(self, time: Millis) -> Duration {
        Duration::from_micros(time * self.speed)
    }

    pub(super) fn instant(self, at: Millis) -> Instant {
        self.origin + self.duration(at)
    }

    /// Returns when the clock reaches an instant.
    fn time_of(self, instant: Instant) -> Millis {
        (instant - self.origin).as_nanos().div_ceil(u128::from(self.speed) * 1000) as Millis
    }
}

pub(super) struct Program {
    /// Its index in the record.
    life: usize,
    pub(super) core: Core,
    pub(super) clock: MachineClock,
    /// What it is yet to do, in order.
    pub(super) agenda: VecDeque<Act>,
    call: Option<OpenCall>,
    budget: SendBudget,
    send: Option<PendingSend>,
    losses: LossTally,
    /// The losses that its calls have reported, until the simulation takes them.
    pub(super) reported: LossTally,
    pub(super) last_unreached: Option<NodeEvent>,
    /// The requests that a test has yet to take, each with the number of events seen before it.
    pub(super) requests: Vec<(NodeEvent, usize)>,
    /// Whether it goes on reading while its queue is full, so that the driver never skips it.
    pub(super) is_slow_reader: bool,
    departed: BTreeSet<MemberId>,
    full_since: Option<Millis>,
    /// The sum of the counts in its `Gap` events.
    pub(super) gap_messages: u64,
}

impl Program {
    pub(super) fn start(
        life: usize,
        record: &Record,
        clock: MachineClock,
        grace: Duration,
        mut chance: TestRng,
        new_core: NewCore,
    ) -> Self {
        let member = record.lives[life].member as u8;
        let ports = Part::BOTH.map(|part| socket(life, part).port());
        let mut settings = settings("emnet://a.test", ports, &format!("{member:022}"));
        let key: [u8; 32] = std::array::from_fn(|_| chance.next() as u8);
        // BBR draws random numbers of its own.
        settings.transport.congestion = Congestion::Cubic;
        let join = &mut settings.join;
        join.grace = grace;
        join.credentials.key = BASE64_URL_SAFE_NO_PAD.encode(key);
        (join.keys, join.seq) = (NodeKeys::new([member; 32], chance.next()), record.now);
        (join.has_direct_links, join.watches_members) =
            (record.mode != Mode::ChainOnly, chance.percent(50));
        Self {
            life,
            core: new_core(settings, clock.instant(record.now), seeded(chance)),
            clock,
            agenda: VecDeque::new(),
            call: None,
            budget: SendBudget::default(),
            send: None,
            losses: LossTally::default(),
            reported: LossTally::default(),
            last_unreached: None,
            requests: Vec::new(),
            is_slow_reader: false,
            departed: BTreeSet::new(),
            full_since: None,
            gap_messages: 0,
        }
    }

    pub(super) fn handle(&mut self, input: Input<'_>, now: Millis) {
        if let Input::Suspended(time) = input {
            self.clock.origin -= time;
        }
        self.core.handle(input, self.clock.instant(now));
    }

    /// Takes one turn. Returns the actions for the network, and when the next turn is due.
    pub(super) fn drive(&mut self, record: &mut Record) -> (Vec<Action>, Millis) {
        let now = record.now;
        while self.may_act()
            && let Some(act) = self.agenda.pop_front()
        {
            self.act(act, record);
        }
        // `leave` and `detach` read the events themselves.
        let is_ending = self.call.as_ref().is_some_and(|call| call.act != Act::Flush);
        let member = record.lives[self.life].member;
        let deaf_until = record.suffers(member, &[Fault::Deaf]).filter(|_| !is_ending);
        self.full_since = deaf_until.and(self.full_since.or(Some(now)));
        let stall_at = self.full_since.map(|since| since + READER_TIMEOUT);
        let room = stall_at.map_or(ReaderSpace::UNLIMITED, |at| {
            let is_stalled = at <= now && !self.is_slow_reader;
            ReaderSpace { events: 0, bytes: 0, is_stalled }
        });
        let mut actions = self.core.drive(room, self.clock.instant(now)).actions;
        self.core.check_invariants();
        actions.retain(|action| {
            let Action::Emit(event) = action else { return true };
            let seen = self.read(event, record);
            record.lives[self.life].seen.extend(seen.map(|seen| (now, seen)));
            false
        });
        if self.advance_call(record)
            || self.advance_send(now)
            || self.may_act() && !self.agenda.is_empty()
        {
            return (actions, now);
        }
        let timeout = self.clock.time_of(self.core.poll_timeout());
        let reader = deaf_until.into_iter().chain(stall_at.filter(|at| *at > now));
        (actions, reader.fold(timeout, Millis::min))
    }

    fn may_act(&self) -> bool {
        self.call.is_none() && self.core.is_running() && self.send.is_none()
    }

    /// Returns whether the node has accepted all that the program has to do.
    pub(super) fn is_idle(&self) -> bool {
        self.agenda.is_empty() && self.send.is_none()
    }

    /// Passes the pending message to the node if its queue has room, and returns whether it has.
    fn advance_send(&mut self, now: Millis) -> bool {
        let Some(send) = &self.send else { return false };
        let claim = BudgetClaim::new(BudgetLane::Send(send.to), send.bytes.len());
        let Ok(permit) = self.budget.try_acquire(claim).map(Box::new) else { return false };
        let PendingSend { to, bytes, called_at } = self.send.take().unwrap();
        self.handle(
            Input::Reliable(SubmittedMessage { to, bytes, call: None, called_at, permit }),
            now,
        );
        true
    }

    fn act(&mut self, act: Act, record: &mut Record) {
        let at = record.now;
        if act == Act::SendUnreliable {
            return self.handle(Input::Unreliable { to: None, bytes: b"unreliable" }, at);
        }
        let Act::Send { to: member, bytes } = act else {
            let (mark, departed) = (self.core.end_to_end_mark(), self.departed.clone());
            self.call = Some(OpenCall { act, mark, departed });
            return record.lives[self.life].begin_call(act, at);
        };
        let to = member.and_then(|member| record.id_of(member));
        if to.is_some() == member.is_some() {
            let sent = &mut record.lives[self.life].sent;
            let payload = Record::payload((self.life, sent.len()), bytes);
            sent.push(Sent { at, to, bytes });
            let called_at = self.clock.instant(at);
            self.send = Some(PendingSend {
                to: to.map(MemberId::from_raw),
                bytes: payload.into(),
                called_at,
            });
            self.advance_send(at);
        }
    }

    /// Returns whether the call has made a step.
    fn advance_call(&mut self, record: &mut Record) -> bool {
        let is_closed = self.core.is_closed();
        if is_closed {
            self.core.abandon_queues();
        }
        let call = self.call.as_ref().filter(|_| self.core.is_running());
        let is_flushed = call.is_some_and(|call| self.core.try_flush_end_to_end(call.mark));
        self.losses.add(self.core.take_losses());
        let Some(call) = self.call.as_ref().filter(|_| is_flushed || is_closed) else {
            return false;
        };
        if call.act != Act::Flush && !is_closed {
            let mode = if call.act == Act::Leave { CloseMode::Leave } else { CloseMode::Detach };
            self.handle(close(mode), record.now);
            return true;
        }
        let losses = std::mem::take(&mut self.losses);
        let outcome = match DeliveryError::check(&losses, &call.departed) {
            Ok(()) => Outcome::Flushed,
            Err(DeliveryError::Lost { .. }) => Outcome::Lost,
            Err(DeliveryError::Alone { .. }) => Outcome::Alone,
            Err(DeliveryError::NotConfirmed { .. }) => Outcome::NotConfirmed,
            Err(DeliveryError::NotReceived { is_expected, .. }) => {
                Outcome::NotReceived { is_expected }
            }
            Err(error) => panic!("no history shuts a runtime down, and yet {error}"),
        };
        record.lives[self.life].end_call(outcome, record.now);
        self.reported.add(losses);
        self.call = None;
        true
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others say nothing about delivery")]
    fn read(&mut self, event: &NodeEvent, record: &mut Record) -> Option<Seen> {
        let number = |id: &str| id.parse().ok().map(MemberId::number);
        match event {
            &NodeEvent::Message {
                from, key, ref bytes, is_broadcast, is_reliable: true, ..
            } => Some(record.identify(bytes).map_or(Seen::Garbage, |id| {
                let keys = NodeKeys::new([record.lives[id.0].member as u8; 32], 0);
                let is_verified = key == Some(keys.public.signing);
                Seen::Message { id, from: from.map(|it| it.number()), is_broadcast, is_verified }
            })),
            NodeEvent::Gap { from, messages } => {
                self.gap_messages += messages;
                Some(Seen::Gap(from.map(|it| it.number())))
            }
            NodeEvent::Up { peer, .. } => Some(Seen::Up(number(&peer.id))),
            NodeEvent::Down { .. } => Some(Seen::Down),
            NodeEvent::Unreached { .. } => {
                self.last_unreached = Some(event.clone());
                None
            }
            NodeEvent::Request { .. } => {
                self.requests.push((event.clone(), record.lives[self.life].seen.len()));
                None
            }
            NodeEvent::Refused(_) => Some(Seen::Refused),
            NodeEvent::Left(id) => {
                self.departed.insert(*id);
                Some(Seen::Left(id.number()))
            }
            NodeEvent::Joined(member) => {
                self.departed.remove(&member.id);
                record.lives[self.life].listed.push((record.now, member.id.number()));
                None
            }
            NodeEvent::Status(status) => {
                let (life, id) = (&mut record.lives[self.life], number(status.id.as_deref()?));
                if life.id != id {
                    (life.id, life.joined_at) = (id, record.now);
                }
                None
            }
            _ => None,
        }
    }
}
