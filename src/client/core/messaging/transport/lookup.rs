//! Finds the key with which to seal messages for a recipient, by asking the service for its
//! certificate. Keys also come with the member list, and with a member's messages and links. So a
//! message waits for the service only if its recipient is a stranger. That wait is always bounded.

use std::{collections::BTreeMap, time::Duration};

use super::{
    LocalTime, MessageTransport,
    timing::{
        ABSENCE_MAX, DETOUR_WAIT, HISTORY_TIME, REFRESH_INTERVAL, REQUEST_INTERVAL, RETRY_INTERVAL,
        TRANSIT_TIME,
    },
};
use crate::{
    base::{ids::MemberId, limits::LINK_DELIVERY_TIMEOUT},
    client::core::{bound::TableBound, keys::KeyAnswer},
    wire::certificate::MemberCertificate,
};

const REQUEST_MEMBERS_MAX: usize = 32;

const LOOKUPS_MAX: TableBound = TableBound::new(4096, 10);

/// Whether a message for a member can be sealed when it has to travel along the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keying {
    Sealed,
    /// No key is available: the member has none, or the service did not answer in time. The message
    /// is dropped.
    Keyless,
    /// The service says that the member is not in the chain.
    Gone,
    /// The service has not answered yet. The message waits, and is reconsidered at this time.
    Unknown(LocalTime),
}

#[derive(Debug, Default)]
struct KeyLookup {
    /// The result to use while no certificate of the member is known. `None` if it is undecided.
    outcome: Option<Keying>,
    /// Whether the service has answered. If not, any `outcome` is the result of a timeout.
    is_answered: bool,
    since: LocalTime,
    used_at: LocalTime,
    asked_at: Option<LocalTime>,
}

/// The pending and the recently answered requests to the service for members' certificates.
#[derive(Debug, Default)]
pub(crate) struct KeyLookups {
    members: BTreeMap<MemberId, KeyLookup>,
    due: Vec<MemberId>,
    next_request_at: LocalTime,
}

impl KeyLookups {
    /// Begins a session with the service. Lookups that had timed out are forgotten, because the
    /// service can now answer them.
    pub(crate) fn handle_welcome(&mut self) {
        self.members.retain(|_, lookup| lookup.is_answered || lookup.outcome.is_none());
    }

    pub(crate) fn deadline(&self) -> Option<LocalTime> {
        (!self.due.is_empty()).then_some(self.next_request_at)
    }

    /// Returns a member's lookup, and schedules a request to the service unless one was scheduled
    /// within the last `interval`.
    fn ask(&mut self, member: MemberId, interval: Duration, now: LocalTime) -> &mut KeyLookup {
        let Self { members, due, .. } = self;
        if members.len() >= LOOKUPS_MAX.get() && !members.contains_key(&member) {
            let idlest = members.iter().min_by_key(|(_, it)| it.used_at).map(|(id, _)| *id);
            idlest.into_iter().for_each(|id| _ = members.remove(&id));
        }
        let lookup = members.entry(member).or_default();
        // A result that has not been used for a while is discarded. A member that had no key may
        // have restarted with one, and the old result would have its messages dropped.
        let lifetime = if lookup.is_answered { 2 * ABSENCE_MAX } else { DETOUR_WAIT };
        if lookup.asked_at.is_none() || lookup.used_at + lifetime <= now {
            *lookup = KeyLookup { since: now, ..KeyLookup::default() };
        }
        lookup.used_at = now;
        if lookup.asked_at.is_none_or(|at| at + interval <= now) {
            lookup.asked_at = Some(now);
            if due.len() < LOOKUPS_MAX.get() && !due.contains(&member) {
                due.push(member);
            }
        }
        lookup
    }
}

impl MessageTransport {
    /// Returns whether a message for a member can be sealed, and schedules a request for the
    /// member's certificate if one is due.
    pub(crate) fn keying(&mut self, member: MemberId) -> Keying {
        // A message to this node itself never leaves it.
        if Some(member) == self.logs.id() {
            return Keying::Keyless;
        }
        let now = self.now();
        let is_known = self.keyring.key_of(member).is_some();
        // A certificate that the keyring has forgotten gets a new lookup, with the full time.
        let was_certified = |it: &KeyLookup| it.is_answered && it.outcome.is_none();
        if !is_known && self.lookups.members.get(&member).is_some_and(was_certified) {
            self.lookups.members.remove(&member);
        }
        let is_open = self.lookups.members.get(&member).is_none_or(|it| it.outcome.is_none());
        let interval = if is_open && !is_known { RETRY_INTERVAL } else { REFRESH_INTERVAL };
        let lookup = self.lookups.ask(member, interval, now);
        let deadline = lookup.since + LINK_DELIVERY_TIMEOUT;
        match lookup.outcome {
            _ if is_known => Keying::Sealed,
            Some(outcome) => outcome,
            None if now < deadline => {
                Keying::Unknown(deadline.min(lookup.asked_at.unwrap_or(now) + interval))
            }
            None => *lookup.outcome.insert(Keying::Keyless),
        }
    }

    /// Requests a member's certificate if its key is not known, in case the service fails before
    /// the first message to that member.
    pub(crate) fn prefetch_key(&mut self, member: MemberId) {
        if Some(member) != self.logs.id() && self.keyring.key_of(member).is_none() {
            self.lookups.ask(member, REFRESH_INTERVAL, self.now());
        }
    }

    /// Returns whether a process is known to have ended: its member has left, was removed or has
    /// restarted. Unless a restart is already known, the service is asked, at most once a second.
    pub(crate) fn has_ended(&mut self, process: &MemberCertificate) -> bool {
        let latest = self.keyring.certificate_of(process.member);
        latest.is_some_and(|it| it.log != process.log && it.issued_at > process.issued_at)
            || self.is_gone(process.member)
    }

    /// Returns whether the service has said that a member is not in the chain, and asks it again
    /// at most once a second.
    pub(crate) fn is_gone(&mut self, member: MemberId) -> bool {
        self.lookups.ask(member, TRANSIT_TIME, self.now()).outcome == Some(Keying::Gone)
    }

    /// Tells the logs which of the senders that they wait for will never return.
    pub(crate) fn check_awaited_senders(&mut self) {
        while let Some(process) = self.logs.poll_awaited_sender() {
            if self.has_ended(&process) {
                self.logs.note_ended(&process);
            }
        }
    }

    /// Asks the service about the senders of the idlest logs, if the store is getting full.
    pub(crate) fn review_idle_logs(&mut self) {
        let now = self.now();
        if self.keyring.own().is_some() {
            // Messages with later timestamps than those of a forgotten log must stay trusted.
            let signed_before = self.keyring.service_time(now - HISTORY_TIME);
            for member in self.logs.begin_review(signed_before) {
                self.lookups.ask(member, Duration::ZERO, now);
            }
        }
    }

    /// Returns the members whose certificates should now be requested. They count as requested, so
    /// call this only during a session with the service.
    pub(crate) fn poll_key_request(&mut self) -> Option<Vec<MemberId>> {
        self.lookups.deadline().filter(|at| *at <= self.now())?;
        self.lookups.next_request_at = self.now() + REQUEST_INTERVAL;
        let due = &mut self.lookups.due;
        Some(due.drain(..due.len().min(REQUEST_MEMBERS_MAX)).collect())
    }

    pub(crate) fn handle_key(&mut self, member: MemberId, answer: KeyAnswer) {
        self.logs.end_review(member, |log| match &answer {
            KeyAnswer::Certified(certificate) => certificate.log == log,
            KeyAnswer::Keyless => true,
            KeyAnswer::Unassigned | KeyAnswer::Gone => false,
        });
        let Some(lookup) = self.lookups.members.get_mut(&member) else { return };
        let outcome = match answer {
            // An answer that the id was never assigned is ignored for the first half second. The
            // member may have just joined through another instance, while this instance's replica
            // lags.
            KeyAnswer::Unassigned if lookup.asked_at < Some(lookup.since + 2 * RETRY_INTERVAL) => {
                return;
            }
            KeyAnswer::Unassigned | KeyAnswer::Gone => Some(Keying::Gone),
            KeyAnswer::Keyless => Some(Keying::Keyless),
            KeyAnswer::Certified(_) => None,
        };
        let certificate = if let KeyAnswer::Certified(it) = answer { Some(*it) } else { None };
        certificate.iter().for_each(|it| self.logs.note_member(it, REFRESH_INTERVAL));
        self.keyring.replace(member, certificate);
        lookup.outcome = outcome;
        lookup.is_answered = true;
    }
}
