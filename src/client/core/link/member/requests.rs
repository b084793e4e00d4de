//! Passes on what member links have for the service, no faster than it accepts.

use std::time::Duration;

use super::signal::{MemberDescription, PairingSignal};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, MemberIdExt as _},
        limits::MEMBER_REQUEST_RATE,
    },
    client::core::{channel::LinkRequest, link::Links},
};

/// The sustained rate and the burst. They leave room for the session's other requests.
const INTERVAL: Duration = MEMBER_REQUEST_RATE.0.saturating_add(Duration::from_millis(5));
const BURST: u32 = MEMBER_REQUEST_RATE.1 / 2;

/// A token bucket, and the order in which links draw on it.
#[derive(Debug)]
pub(super) struct RequestPacer {
    /// When the bucket will be full again.
    full_at: Instant,
    /// Set while it is empty.
    ready_at: Option<Instant>,
    /// The link after this one has the next turn, so that none can take all.
    last: MemberId,
}

impl RequestPacer {
    pub(super) fn new(now: Instant) -> Self {
        Self { full_at: now, ready_at: None, last: MemberId::from_raw(0) }
    }

    fn is_ready(&mut self, now: Instant) -> bool {
        let wait = self.full_at.saturating_duration_since(now + INTERVAL * (BURST - 1));
        self.ready_at = (!wait.is_zero()).then_some(now + wait);
        self.ready_at.is_none()
    }

    fn charge(&mut self, member: MemberId, now: Instant) {
        self.full_at = self.full_at.max(now) + INTERVAL;
        self.last = member;
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.ready_at
    }
}

impl Links {
    /// Takes the next message that a member link has for the service.
    pub(in crate::client::core) fn poll_member_request(
        &mut self,
    ) -> Option<(MemberId, LinkRequest)> {
        if !self.members.pacer.is_ready(self.now) {
            return None;
        }
        let last = self.members.pacer.last;
        let (member, request) = (self.poll_links(|member| member > last))
            .or_else(|| self.poll_links(|member| member <= last))
            .or_else(|| {
                let (member, refuses) = self.members.refusals.pop_first()?;
                Some((member, LinkRequest::Signal(PairingSignal::Refuse { refuses }.encode())))
            })?;
        self.members.pacer.charge(member, self.now);
        Some((member, request))
    }

    fn poll_links(
        &mut self,
        is_included: impl Fn(MemberId) -> bool,
    ) -> Option<(MemberId, LinkRequest)> {
        let (identity, uptime) = (self.identity.public(), self.uptime);
        let now = self.now;
        let mut links = self.table.members().filter(|(member, ..)| is_included(*member));
        links.find_map(|(member, state, link)| {
            let request =
                link.poll_request(identity, uptime, state.shortcut.awaits_reply(), now, |link| {
                    let attempt = state.attempt;
                    let answers = state.peer_attempt;
                    let shortcut = state.shortcut.word();
                    let description = MemberDescription { attempt, answers, shortcut, link };
                    PairingSignal::Describe(Box::new(description)).encode()
                });
            Some((member, request?))
        })
    }
}
