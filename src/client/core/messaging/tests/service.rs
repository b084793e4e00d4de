//! The service as the manual describes it: it bypasses silent nodes, puts those that return behind
//! the tip, and tells who is present.

use ring::signature::{Ed25519KeyPair, KeyPair as _};

use super::world::{SECOND, TICK};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, MemberIdExt as _, Part},
        keys::PublicKeys,
    },
    client::core::keys::{Certified, KeyAnswer},
    wire::{
        certificate::{IssuerKey, MemberCertificate},
        presence::{PresenceReply, PresenceRequest},
    },
};

/// After this much silence a node is bypassed; at an end of a longer chain, only later.
const BYPASS_TICKS: u64 = 3 * SECOND;
const LOST_END_TICKS: u64 = 7 * SECOND;
pub(super) const MEMBERSHIP_TICKS: u64 = 4 * SECOND;

#[derive(Default)]
pub(super) struct SimService {
    pub(super) order: Vec<usize>,
    /// When each node last ran, unless it has left.
    seen_at: Vec<Option<u64>>,
    pub(super) down_until: u64,
    tick: u64,
    pub(super) chain: &'static str,
    pub(super) keys: Vec<Option<PublicKeys>>,
    /// The ticks in which it was up.
    log_time: u64,
}

fn issuer() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

impl SimService {
    pub(super) fn join(&mut self, tick: u64, keys: PublicKeys, now: Instant) -> Certified {
        let node = self.seen_at.len();
        self.order.push(node);
        self.seen_at.push(Some(tick));
        self.keys.push(Some(keys));
        Certified {
            issuer: IssuerKey(issuer().public_key().as_ref().try_into().unwrap()),
            chain: self.chain.into(),
            certificate: self.certify(node).unwrap(),
            requested_at: now,
        }
    }

    fn certify(&self, node: usize) -> Option<MemberCertificate> {
        let (member, time) =
            (MemberId::from_raw(node as u64), self.log_time * TICK.as_millis() as u64);
        Some(MemberCertificate::issue(&issuer(), self.chain, member, self.keys[node]?, time))
    }

    pub(super) fn key_of(&self, member: MemberId) -> KeyAnswer {
        match self.seen_at.get(member.number() as usize) {
            None => KeyAnswer::Unassigned,
            Some(None) => KeyAnswer::Gone,
            Some(Some(_)) => (self.certify(member.number() as usize))
                .map_or(KeyAnswer::Keyless, |it| KeyAnswer::Certified(it.into())),
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.tick >= self.down_until
    }

    pub(super) fn see(&mut self, node: usize) {
        if self.is_up() {
            self.seen_at[node] = Some(self.tick);
            self.order.extend((!self.order.contains(&node)).then_some(node));
        }
    }

    pub(super) fn leave(&mut self, node: usize) {
        if self.is_up() {
            self.seen_at[node] = None;
            self.order.retain(|it| *it != node);
        }
    }

    /// Returns the nodes that count as gone now.
    pub(super) fn advance(&mut self, tick: u64) -> Vec<usize> {
        self.tick = tick;
        if !self.is_up() {
            // Log time stands still.
            self.seen_at.iter_mut().flatten().for_each(|at| *at += 1);
            return Vec::new();
        }
        self.log_time += 1;
        let is_end = |node: usize| {
            self.order.len() > 2 && [self.order.first(), self.order.last()].contains(&Some(&node))
        };
        let wait = |node| if is_end(node) { LOST_END_TICKS } else { BYPASS_TICKS };
        let (cut, kept): (Vec<_>, _) =
            self.order.iter().partition(|node| self.silence(**node) >= Some(wait(**node)));
        self.order = kept;
        let absent =
            (0..self.seen_at.len()).filter(|it| self.silence(*it) >= Some(MEMBERSHIP_TICKS));
        absent.chain(cut).collect()
    }

    fn silence(&self, node: usize) -> Option<u64> {
        Some(self.tick.saturating_sub((*self.seen_at.get(node)?)?))
    }

    pub(super) fn is_member(&self, node: usize) -> bool {
        self.silence(node).is_some_and(|silence| silence < MEMBERSHIP_TICKS)
    }

    pub(super) fn neighbour(&self, node: usize, part: Part) -> Option<usize> {
        let at = self.order.iter().position(|it| *it == node)?;
        self.order.get(if part == Part::Tail { at.checked_sub(1)? } else { at + 1 }).copied()
    }

    pub(super) fn answer(&self, node: usize, request: PresenceRequest) -> PresenceReply {
        let others = (0..self.seen_at.len()).filter(|other| *other != node);
        let has_member = |run: &[usize]| run.iter().any(|it| *it != node && self.is_member(*it));
        let at = self.order.iter().position(|it| *it == node).unwrap_or(0);
        let mut is_present = [&self.order[..at], &self.order[at..]].map(has_member);
        if is_present == [false; 2] || !self.order.contains(&node) {
            is_present = [others.clone().any(|other| self.is_member(other)); 2];
        }
        let absent = others.filter_map(|other| self.silence(other)?.checked_sub(MEMBERSHIP_TICKS));
        PresenceReply {
            tail: is_present[0],
            head: is_present[1],
            absent_ms: absent.min().map(|ticks| ticks * TICK.as_millis() as u64),
            node: request.node,
            returns: request.node.map(|it| self.silence(it.number() as usize).is_some()),
        }
    }
}
