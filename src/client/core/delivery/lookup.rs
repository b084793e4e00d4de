//! Finds out whether an addressee has a key. Certificates also come with a member's own messages
//! and links, so the service is needed only for first contact.

use std::{collections::BTreeMap, time::Duration};

use super::Courier;
use crate::{
    base::{ids::MemberId, limits::LINK_DELIVERY_TIMEOUT},
    client::core::{
        keys::KeyAnswer,
        multicast::{LaneMode, to_millis},
    },
};

/// How long a message waits for its addressee's key, unless it could not be sent without.
const KEY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an id may be unknown to an instance whose replica lags.
const LAG_MAX: Duration = Duration::from_millis(300);

/// When a question is repeated: while it is open, and while messages rely on its answer.
const RETRY_INTERVAL: Duration = Duration::from_millis(400);
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// How long an answer holds without being used.
const ANSWER_LIFETIME: Duration = Duration::from_secs(60);

/// The least time between two requests, and the most members in one.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_MEMBERS_MAX: usize = 32;

const LOOKUPS_MAX: usize = 4096;

/// How a message for a member travels along the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keying {
    Sealed,
    /// Its key cannot be had.
    Plain,
    /// It is not in the chain.
    Gone,
    /// The answer is awaited until this time.
    Unknown(i64),
}

#[derive(Debug)]
struct KeyLookup {
    /// What holds unless the member's certificate is known, and whether the service has said so.
    outcome: Option<Keying>,
    is_answered: bool,
    since: i64,
    used_at: i64,
    asked_at: Option<i64>,
}

/// The questions about keys.
#[derive(Debug, Default)]
pub(super) struct KeyLookups {
    members: BTreeMap<MemberId, KeyLookup>,
    due: Vec<MemberId>,
    next_request_at: i64,
    welcomed_at: Option<i64>,
}

impl KeyLookups {
    pub(super) fn handle_welcome(&mut self, now: i64) {
        self.welcomed_at = Some(now);
        self.members.retain(|_, lookup| lookup.is_answered || lookup.outcome.is_none());
    }

    pub(super) fn deadline(&self) -> Option<i64> {
        (!self.due.is_empty()).then_some(self.next_request_at)
    }
}

impl Courier {
    /// Returns how a message for a member can travel, and asks the service if that is due.
    pub(crate) fn keying(&mut self, member: MemberId) -> Keying {
        if self.is_older_neighbour(member) {
            return Keying::Plain;
        }
        let (now, KeyLookups { members, due, welcomed_at, .. }) = (self.now(), &mut self.lookups);
        if welcomed_at.is_some() && self.keyring.own().is_none() {
            return Keying::Plain;
        }
        if members.len() >= LOOKUPS_MAX && !members.contains_key(&member) {
            members.pop_first();
        }
        let new = || KeyLookup {
            outcome: None,
            is_answered: false,
            since: now,
            used_at: now,
            asked_at: None,
        };
        let lookup = members.entry(member).or_insert_with(new);
        // The member may have returned with a key, and would be sent plaintext.
        let lifetime = if lookup.is_answered { ANSWER_LIFETIME } else { KEY_TIMEOUT };
        if lookup.used_at + to_millis(lifetime) <= now {
            *lookup = new();
        }
        lookup.used_at = now;
        let is_known = self.keyring.certificate_of(member).is_some();
        let is_open = !is_known && lookup.outcome.is_none();
        let interval = to_millis(if is_open { RETRY_INTERVAL } else { REFRESH_INTERVAL });
        if lookup.asked_at.is_none_or(|at| at + interval <= now) {
            lookup.asked_at = Some(now);
            due.extend((due.len() < LOOKUPS_MAX && !due.contains(&member)).then_some(member));
        }
        let deadline = match welcomed_at.filter(|_| !self.keyring.is_strict) {
            Some(welcomed_at) => lookup.since.max(welcomed_at) + to_millis(KEY_TIMEOUT),
            None => lookup.since + to_millis(LINK_DELIVERY_TIMEOUT),
        };
        match lookup.outcome {
            _ if is_known => Keying::Sealed,
            Some(outcome) => outcome,
            None if now < deadline => {
                Keying::Unknown(deadline.min(lookup.asked_at.unwrap_or(now) + interval))
            }
            None => *lookup.outcome.insert(Keying::Plain),
        }
    }

    /// Returns whether a member's link shows that it has no key, which needs no service.
    fn is_older_neighbour(&self, member: MemberId) -> bool {
        self.multicast.side_of_neighbour(member).is_some_and(|part| {
            let is_bridged = matches!(self.multicast.mode(part), LaneMode::Bridged(_));
            is_bridged || self.peers.get(part.into()).is_some_and(|it| !it.link.has_direct_stream)
        })
    }

    /// Returns the members to ask the service about. Call it only during a certified session.
    pub(crate) fn poll_key_request(&mut self) -> Option<Vec<MemberId>> {
        self.lookups.deadline().filter(|at| *at <= self.now())?;
        self.lookups.next_request_at = self.now() + to_millis(REQUEST_INTERVAL);
        let due = &mut self.lookups.due;
        Some(due.drain(..due.len().min(REQUEST_MEMBERS_MAX)).collect())
    }

    pub(crate) fn handle_key(&mut self, member: MemberId, answer: KeyAnswer) {
        let Some(lookup) = self.lookups.members.get_mut(&member) else { return };
        let outcome = match answer {
            KeyAnswer::Unassigned if lookup.asked_at < Some(lookup.since + to_millis(LAG_MAX)) => {
                return;
            }
            KeyAnswer::Unassigned | KeyAnswer::Gone => Some(Keying::Gone),
            KeyAnswer::Keyless => Some(Keying::Plain),
            KeyAnswer::Certified(_) => None,
        };
        // The service's word outranks a certificate's date, which a restore sets back.
        self.keyring.forget_member(member);
        if let KeyAnswer::Certified(certificate) = answer {
            self.keyring.accept(*certificate);
        }
        (lookup.outcome, lookup.is_answered) = (outcome, true);
    }
}
