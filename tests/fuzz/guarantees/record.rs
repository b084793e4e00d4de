//! What the programs of one history have done and seen, and which faults there were.

use std::{collections::BTreeMap, fmt};

use super::{
    Millis, NEVER,
    script::{Act, Fault, Mode},
    seconds,
    spans::Span,
};

/// A message's id: the index of the sending process, and the message's index within that process.
pub type MessageId = (usize, usize);

#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub at: Millis,
    /// The addressee's id.
    pub to: Option<u64>,
    pub bytes: usize,
}

/// An event that a program has read. Members are given by their ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// `is_verified` is true if the event carries the sender's key.
    Message {
        id: MessageId,
        from: Option<u64>,
        is_broadcast: bool,
        is_verified: bool,
    },
    /// A message that nobody has sent.
    Garbage,
    Gap(Option<u64>),
    Up(Option<u64>),
    Down,
    Left(u64),
    Refused,
}

/// The result of a flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Flushed,
    Lost,
    NotReceived { is_expected: bool },
    Alone,
    NotConfirmed,
}

/// A call of `flush`, `leave` or `detach`.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub act: Act,
    pub at: Millis,
    /// How many messages the process had sent.
    pub sent: usize,
    pub result: Option<(Millis, Outcome)>,
}

/// One run of a member's program.
#[derive(Clone, Debug)]
pub struct Life {
    pub member: char,
    pub name: String,
    pub id: Option<u64>,
    /// The node has started at some time in this period.
    pub start: Span,
    pub joined_at: Millis,
    /// The period from the final `leave` or `detach` call until the exit. `exit` says how it ended.
    pub end: Span,
    pub exit: Option<Act>,
    pub sent: Vec<Sent>,
    pub seen: Vec<(Millis, Seen)>,
    /// When the program read each `Joined`, and the member's id.
    pub listed: Vec<(Millis, u64)>,
    pub calls: Vec<Call>,
}

impl Life {
    pub fn begin_call(&mut self, act: Act, at: Millis) {
        self.calls.push(Call { act, at, sent: self.sent.len(), result: None });
        if act != Act::Flush {
            self.end.start = at;
        }
    }

    pub fn end_call(&mut self, outcome: Outcome, at: Millis) {
        let call = self.calls.last_mut().expect("a call has begun");
        call.result = Some((at, outcome));
        if call.act != Act::Flush {
            (self.end.end, self.exit) = (at, Some(call.act));
        }
    }

    pub fn kill(&mut self, at: Millis) {
        (self.end, self.exit) = (self.end.start.min(at)..at, Some(Act::Kill));
    }

    pub fn is_calling(&self) -> bool {
        self.exit.is_none() && self.calls.last().is_some_and(|call| call.result.is_none())
    }

    /// Returns whether the program had read a member's `Joined`, or a message from it, by a time.
    pub(super) fn knows(&self, member: u64, by: Millis) -> bool {
        let is_from =
            |seen: &Seen| matches!(seen, Seen::Message { from, .. } if *from == Some(member));
        self.listed.iter().any(|(at, id)| *at <= by && *id == member)
            || self.seen.iter().any(|(at, seen)| *at <= by && is_from(seen))
    }

    /// Returns whether the process certainly had a link throughout a period.
    pub(super) fn had_neighbour(&self, period: Span) -> bool {
        let ups = self.seen.iter().filter(|it| it.0 < period.start && matches!(it.1, Seen::Up(_)));
        ups.count() > self.seen.iter().filter(|it| it.0 <= period.end && it.1 == Seen::Down).count()
    }

    /// Returns the time at which the process first read each message.
    pub fn arrivals(&self) -> BTreeMap<MessageId, Millis> {
        let arrival = |(at, seen): &(Millis, Seen)| {
            if let Seen::Message { id, .. } = seen { Some((*id, *at)) } else { None }
        };
        self.seen.iter().rev().filter_map(arrival).collect()
    }
}

/// All that the oracle knows. Nothing here may come from the inner state of a node or the service,
/// or from their traffic: a bug could then produce its own excuse.
#[derive(Clone, Debug, Default)]
pub struct Record {
    pub mode: Mode,
    pub lives: Vec<Life>,
    pub faults: Vec<(char, Fault, Span)>,
    /// The slowest line that the script has set, in kbit/s.
    pub slow_line: Option<u64>,
    /// The highest packet loss that the script has set, in per cent.
    pub loss: u64,
    /// The longest round trip, if a line is slower than the usual 40 ms.
    pub slow_trip: Millis,
    /// By how many thousandths the fastest clock is faster than the slowest.
    pub drift: u64,
    pub has_small_tables: bool,
    /// The times at which the service came back after a restore from a backup.
    pub restores: Vec<Millis>,
    /// The times at which a member lost its UDP paths.
    pub udp_losses: Vec<Millis>,
    /// The maximum delay between an event and its recorded time.
    pub lag: Millis,
    pub now: Millis,
}

impl Record {
    /// Adds a process, and returns its index.
    pub fn start(&mut self, member: char) -> usize {
        let earlier = self.lives.iter().filter(|life| life.member == member).count();
        self.lives.push(Life {
            member,
            name: format!("{member}{}", "'".repeat(earlier)),
            id: None,
            start: self.now..self.now,
            joined_at: NEVER,
            end: NEVER..NEVER,
            exit: None,
            sent: Vec::new(),
            seen: Vec::new(),
            listed: Vec::new(),
            calls: Vec::new(),
        });
        self.lives.len() - 1
    }

    /// Returns the process of a member, if it has one.
    pub fn running(&self, member: char) -> Option<usize> {
        self.lives.iter().position(|life| life.member == member && life.exit.is_none())
    }

    /// Returns the latest id of a member.
    pub fn id_of(&self, member: char) -> Option<u64> {
        self.lives.iter().rev().filter(|life| life.member == member).find_map(|life| life.id)
    }

    /// Returns when a member's current faults of these kinds end, or `None` if there are none.
    pub fn suffers(&self, member: char, kinds: &[Fault]) -> Option<Millis> {
        let current = self.faults.iter().filter(|(victim, fault, span)| {
            *victim == member && self.now < span.end && kinds.contains(fault)
        });
        current.map(|(.., span)| span.end).max()
    }

    /// Returns the text of a message, which begins with its id.
    pub fn payload((sender, number): MessageId, bytes: usize) -> String {
        let id = format!("{sender} {number} ");
        id.repeat(bytes.div_ceil(id.len()).max(1))
    }

    /// Returns the message that has exactly this text.
    pub fn identify(&self, payload: &[u8]) -> Option<MessageId> {
        let mut words = str::from_utf8(payload).ok()?.split(' ');
        let id: MessageId = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let sent = self.lives.get(id.0)?.sent.get(id.1)?;
        (Self::payload(id, sent.bytes).as_bytes() == payload).then_some(id)
    }

    fn member_with(&self, id: Option<u64>) -> char {
        self.lives.iter().find(|life| life.id == id).map_or('?', |life| life.member)
    }

    pub(super) fn describe(&self, (sender, number): MessageId) -> String {
        let Life { name, sent, .. } = &self.lives[sender];
        let Sent { at, to, .. } = sent[number];
        let to = to.map_or("all".to_owned(), |_| self.member_with(to).to_string());
        format!("{name}#{number} (to {to} at {})", seconds(at))
    }

    fn describe_event(&self, seen: &Seen) -> String {
        match *seen {
            Seen::Message { id, .. } => format!("gets {}", self.describe(id)),
            Seen::Gap(id) => format!("Gap from {}", self.member_with(id)),
            Seen::Up(id) => format!("Up with {}", self.member_with(id)),
            Seen::Left(id) => format!("Left of {}", self.member_with(Some(id))),
            Seen::Garbage | Seen::Down | Seen::Refused => format!("{seen:?}"),
        }
    }
}

/// Formats the history in time order, with one line for each event.
impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::new();
        for (member, fault, span) in &self.faults {
            lines.push((span.start, format!("{member} {fault:?} begins")));
            lines.push((span.end, format!("{member} {fault:?} ends")));
        }
        for (index, life) in self.lives.iter().enumerate() {
            let mut add = |at, text: &str| lines.push((at, format!("{} {text}", life.name)));
            add(life.start.start, "starts");
            life.id.into_iter().for_each(|id| add(life.joined_at, &format!("is n{id}")));
            for (number, sent) in life.sent.iter().enumerate() {
                add(sent.at, &format!("sends {}", self.describe((index, number))));
            }
            life.seen.iter().for_each(|(at, seen)| add(*at, &self.describe_event(seen)));
            for Call { act, at, result, .. } in &life.calls {
                add(*at, &format!("calls {act}"));
                result.iter().for_each(|(at, outcome)| add(*at, &format!("{act}: {outcome:?}")));
            }
            life.exit.into_iter().for_each(|act| add(life.end.end, &format!("ends by {act}")));
        }
        lines.sort_by_key(|(at, _)| *at);
        lines.iter().try_for_each(|(at, text)| writeln!(f, "{:7.3} {text}", seconds(*at)))
    }
}
