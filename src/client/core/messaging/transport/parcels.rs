//! *Parcels* bring a newcomer's first messages, and the first messages for it, before it has a
//! link. A parcel is a copy of consecutive messages of this node's log, which is signed, sealed for
//! one member, and sent through the service. Its recipient treats them like early entries.
//!
//! # Invariants
//!
//! A parcel is never acknowledged or repeated, and sending it moves no message. The log and the
//! links carry every message as if there were no parcels, so a parcel may be dropped at any point.
//! A node sends only its own messages, and only to a member whose link is about to come up.

use std::time::Duration;

use super::{LocalTime, MessageTransport, timing::TRANSIT_TIME};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        keys::MemberKey,
        limits::{LINK_DELIVERY_TIMEOUT, PARCEL_RATE},
        log,
    },
    client::core::bound::TableBound,
    wire::{
        certificate::MemberCertificate,
        delivery::{EntryFrame, HoleCause, MessageChunk, MessageKind},
        direct::LogLength,
        parcel::{MESSAGE_OVERHEAD_BYTES, MESSAGES_BYTES_MAX, Parcel},
        signed::BATCH_CHUNKS_MAX,
    },
};

/// The most parcels for one new link. The service's burst also covers a restart of the recipient.
const PARCELS_MAX: u32 = PARCEL_RATE.1 / 2;

/// The least time between two parcels for a member, so that a burst of messages shares a parcel.
const PARCEL_INTERVAL: Duration = Duration::from_millis(30);

/// A member's first parcel begins with the messages of this period before the news of its join,
/// which it may be owed too. It is within the 1 s by which a message may predate its reader.
const LOOK_BACK: Duration = Duration::from_millis(750);

/// With more broadcasts than this in that period, they are a stream, which needs the link anyway.
const QUIET_BROADCASTS_MAX: usize = 2;

/// A parcel that has taken longer is dropped, because its messages would seem so much younger.
const DELAY_MAX: Duration = Duration::from_millis(750);

/// The most members that are sent parcels at a time. The earliest that is no neighbour makes room.
const ADDRESSEES_MAX: TableBound = TableBound::new(16, 4);

/// A member that is sent parcels.
#[derive(Debug)]
struct ParcelAddressee {
    member: MemberId,
    key: MemberKey,
    /// The side on which it is about to become the neighbour, if it is.
    side: Option<Part>,
    until: LocalTime,
    /// The number of the next message to copy.
    next: u64,
    /// Only the messages from this number on are a reason for a parcel.
    news_from: u64,
    /// Whether a broadcast is such a reason. A message to this member always is.
    wants_broadcasts: bool,
    /// How many messages of the log have been considered.
    seen: u64,
    parcels_left: u32,
    due_at: LocalTime,
}

/// The members whose links are about to come up.
#[derive(Debug, Default)]
pub(crate) struct ParcelAddressees {
    members: Vec<ParcelAddressee>,
    /// Whether the application has had this node's own `Joined`, which follows the older members'.
    is_listed: bool,
    is_host: bool,
}

impl ParcelAddressees {
    /// Forgets the neighbour on a side, whose link has come up or has ended.
    pub(crate) fn forget_side(&mut self, part: Part) {
        self.members.retain(|it| it.side != Some(part));
    }
}

/// The sender's side.
impl MessageTransport {
    /// Notes a new neighbour whose link is being set up.
    pub(crate) fn expect_neighbour(
        &mut self,
        part: Part,
        (member, key): (MemberId, MemberKey),
        now: LocalTime,
    ) {
        self.parcels.members.retain(|it| it.side != Some(part) && it.member != member);
        self.add_addressee((member, key), Some(part), now);
    }

    /// Notes a `Joined`, which the application may answer with a greeting.
    pub(crate) fn handle_joined(&mut self, member: MemberId, key: MemberKey, now: LocalTime) {
        let parcels = &mut self.parcels;
        if Some(member) == self.logs.id() {
            parcels.is_listed = true;
        } else if parcels.is_listed {
            parcels.members.retain(|it| it.member != member || it.side.is_some());
            if parcels.members.iter().all(|it| it.member != member) {
                self.add_addressee((member, key), None, now);
            }
        }
    }

    pub(crate) fn handle_host(&mut self, host: MemberId) {
        self.parcels.is_host = Some(host) == self.logs.id();
    }

    fn add_addressee(
        &mut self,
        (member, key): (MemberId, MemberKey),
        side: Option<Part>,
        now: LocalTime,
    ) {
        let news_from = self.logs.own_length().0;
        let recent = (0..news_from).rev().take(BATCH_CHUNKS_MAX).map_while(|number| {
            let found = self.logs.own_message(number, MESSAGES_BYTES_MAX);
            found.filter(|(date, _)| now - LOOK_BACK <= *date)
        });
        let recent = Vec::from_iter(recent.map(|(_, chunk)| is_broadcast(&chunk)));
        let is_quiet = recent.iter().filter(|it| **it).count() <= QUIET_BROADCASTS_MAX;
        let ParcelAddressees { members, is_host, .. } = &mut self.parcels;
        if members.len() >= ADDRESSEES_MAX.get()
            && let Some(earliest) = members.iter().position(|it| it.side.is_none())
        {
            members.remove(earliest);
        }
        members.push(ParcelAddressee {
            member,
            key,
            side,
            until: now + if side.is_some() { LINK_DELIVERY_TIMEOUT } else { TRANSIT_TIME },
            next: news_from - recent.len() as u64,
            news_from,
            // If every member copied its broadcasts, a join would cost more the larger the room is.
            wants_broadcasts: is_quiet && (side.is_some() || *is_host),
            seen: news_from,
            parcels_left: PARCELS_MAX,
            due_at: now,
        });
    }

    /// Returns when a parcel that has had to wait is due.
    pub(crate) fn parcel_deadline(&self) -> Option<LocalTime> {
        let waiting = self.parcels.members.iter().filter(|it| it.seen < self.logs.accepted().0);
        waiting.map(|it| it.due_at).filter(|at| self.now() < *at).min()
    }

    /// Returns the sealed parcels that are due. They count as sent.
    pub(crate) fn take_parcels(&mut self) -> Vec<(MemberId, Vec<u8>)> {
        let mut members = std::mem::take(&mut self.parcels.members);
        let mut parcels = Vec::new();
        members.retain_mut(|to| {
            let is_linked = self.logs.side_of_neighbour(to.member).is_some()
                || self.peers.links_to(to.member).next().is_some();
            if to.until <= self.now() || to.side.is_none() && is_linked {
                return false;
            }
            parcels.extend(self.pack(to).map(|sealed| (to.member, sealed)));
            to.parcels_left > 0
        });
        self.parcels.members = members;
        parcels
    }

    /// Returns the next parcel for a member, if this node has something to say to it.
    fn pack(&mut self, to: &mut ParcelAddressee) -> Option<Vec<u8>> {
        let now = self.now();
        // Without a neighbour, messages wait outside the log, but have their numbers already.
        let is_only_way = to.side.is_some() && !self.logs.has_neighbour();
        let end = if is_only_way { self.logs.accepted() } else { self.logs.own_length() }.0;
        if end <= to.seen || now < to.due_at {
            return None;
        }
        let (mut messages, mut room, mut wanted) = (Vec::new(), MESSAGES_BYTES_MAX, 0);
        for number in (to.next..end).take(BATCH_CHUNKS_MAX) {
            let Some(longest) = room.checked_sub(MESSAGE_OVERHEAD_BYTES) else { break };
            let Some((date, chunk)) = self.logs.own_message(number, longest) else { break };
            room = longest - chunk.length;
            let is_wanted = is_only_way
                || chunk.to == Some(to.member)
                || to.wants_broadcasts && is_broadcast(&chunk);
            messages.push((self.logs.age_of(date), chunk));
            if is_wanted && to.news_from <= number {
                wanted = messages.len();
            }
        }
        let is_whole = to.next + messages.len() as u64 == end;
        if wanted == 0 && !is_whole && to.next < to.news_from {
            // The oldest message makes room. It is the most likely to predate the member.
            to.next += 1;
            return self.pack(to);
        }
        to.seen = if is_whole { end } else { to.next + wanted as u64 };
        if wanted == 0 {
            // A message that fits no parcel holds up all later messages until the link is up.
            to.parcels_left *= u32::from(is_whole);
            return None;
        }
        messages.truncate(wanted);
        let earlier = self.logs.sent_at(LogLength(to.next));
        let (first, earlier_age) = (to.next, self.logs.age_of(earlier));
        to.next += wanted as u64;
        to.parcels_left -= 1;
        to.due_at = now + PARCEL_INTERVAL;
        self.logs.note_copied(to.next);
        self.keyring.seal_parcel((to.member, to.key), (first, earlier_age), messages, now)
    }
}

/// The recipient's side.
impl MessageTransport {
    /// Takes a parcel's messages, and passes on those that other members need too.
    pub(crate) fn handle_parcel(&mut self, sealed: Vec<u8>) {
        let now = self.now();
        let Some((parcel, proof)) = self.keyring.open_parcel(sealed) else { return };
        let (log, sender) = (proof.signer.log, proof.signer.member);
        let delay = self.keyring.likely_service_time(now).saturating_sub(parcel.sent_at);
        if proof.may_be_replayed() || u128::from(delay) > DELAY_MAX.as_millis() {
            return log::debug!(%sender, delay, "a parcel is too old");
        }
        // The sender itself has given these ages, so they may decide what this process skips.
        let is_owed = |age: u32| self.logs.owed_since() <= now.minus_millis(age);
        let skipped = parcel.messages.iter().take_while(|(age, _)| !is_owed(*age)).count();
        let ages = parcel.messages[..skipped].iter().map(|(age, _)| *age);
        let newest = ages.chain((parcel.first > 0).then_some(parcel.earlier_age)).min();
        let unowed = newest.filter(|age| !is_owed(*age));
        let frames = frames_of(parcel, &proof.signer, |age| match is_owed(age) {
            true => age.min(self.logs.age_of(LocalTime::START)),
            false => age,
        });
        if let Some((age, next)) = unowed.zip(frames.get(skipped)) {
            self.logs.skip_early(log, next.span.start, now.minus_millis(age));
        }
        for frame in &frames[skipped..] {
            if self.logs.handle_early(frame, &proof, Some(Sides([false; 2])))
                && frame.chunk.as_ref().is_some_and(|chunk| chunk.to != self.logs.id())
            {
                self.forward(frame, &proof, Vec::new(), true);
            }
        }
    }
}

fn is_broadcast(chunk: &MessageChunk) -> bool {
    chunk.to.is_none() && chunk.kind == MessageKind::Plain
}

/// Converts a parcel's messages to entries, whose ages `age_of` adjusts.
fn frames_of(
    parcel: Parcel,
    signer: &MemberCertificate,
    age_of: impl Fn(u32) -> u32,
) -> Vec<EntryFrame> {
    let frames = parcel.positions().zip(parcel.messages).map(|(start, (age, chunk))| EntryFrame {
        log: signer.log,
        sender: Some(signer.member),
        span: start..start.next_message(),
        age: age_of(age),
        chunk: Some(chunk),
        cause: HoleCause::default(),
        is_fetched: false,
    });
    frames.collect()
}
