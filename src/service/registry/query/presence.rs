//! Answers PRESENCE: whether anybody else is present in a client's chain.
//!
//! A node uses the answer to decide whether a side without a link is worth waiting for. So when in
//! doubt, the answer is that somebody is present, or was present recently.

use std::iter::successors;

use crate::{
    base::{
        ids::{Part, Sides, Timestamp},
        limits::PRESENCE_WALK_MAX,
    },
    registry::{
        Account, Client, ProbeState, Registry, Serial, Side,
        rules::members::{DISCONNECTED_GRACE_MS, FAILOVER_GRACE_MS, REPORTED_GRACE_MS},
    },
};

/// What is known about the other clients in a client's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Company {
    /// For each side, whether a present client may be on that side.
    pub(crate) is_present: Sides<bool>,
    /// If nobody is present: the milliseconds since the last absent client stopped being present.
    pub(crate) absent_ms: Option<u64>,
}

impl Registry {
    /// Returns who else is present in a client's chain. `now` is the current log time, which may be
    /// later than the last entry. This visits a bounded number of clients, each in O(log n).
    pub(crate) fn company_of(&self, asker: &Account, now: Timestamp) -> Company {
        let sides = Sides([Part::Tail, Part::Head].map(|part| self.is_present_on(asker, part)));
        if sides.0.contains(&true) && self.is_path(asker.client) {
            return Company { is_present: sides, absent_ms: None };
        }
        // A client in another run may end up on either side when the runs are joined.
        if self.has_others_present(asker) {
            return Company { is_present: Sides([true; 2]), absent_ms: None };
        }
        let since = self.latest_absence(asker, now).filter(|_| !sides.0.contains(&true));
        let absent_ms = since.map(|since| now.ms_since(since.min(now)));
        Company { is_present: sides, absent_ms }
    }

    /// Returns whether `node` is a protocol 2 client of the asker's chain, present or absent.
    pub(crate) fn shares_chain(&self, asker: &Account, node: Serial) -> bool {
        self.account_of(node).is_some_and(|account| account.chain == asker.chain)
    }

    /// Returns whether a present client may be on one side of the requester, in its own run. The
    /// search is bounded, and answers true if it reaches its bound.
    fn is_present_on(&self, asker: &Account, part: Part) -> bool {
        let side = self.client(asker.client).map(|client| client.side(part));
        let run = successors(Some(asker.client), |at| self.neighbour(*at, part)).skip(1);
        let is_present = |other| match self.account_of(other) {
            Some(account) => account.is_present(),
            // Only a report says that a silent legacy client is gone.
            None => self.client(other).is_some_and(|client| {
                !(client.is_silent() && client.side(part.opposite()).is_reported())
            }),
        };
        matches!(side, Some(Side::Paired { .. }))
            || run.enumerate().any(|(step, other)| step == PRESENCE_WALK_MAX || is_present(other))
    }

    /// Returns whether any run has another present member, or a legacy client that waits for a
    /// partner.
    fn has_others_present(&self, asker: &Account) -> bool {
        let mut members = self.chain_members(&asker.chain, Serial(0)).enumerate();
        let waiting =
            self.index.chains.of_nodes(&asker.chain).into_iter().flat_map(|it| it.asks.clients());
        members.any(|(step, (_, it))| {
            step == PRESENCE_WALK_MAX || it.client != asker.client && it.is_present()
        }) || waiting.take(PRESENCE_WALK_MAX).any(|other| self.account_of(other).is_none())
    }

    /// Returns when the last other client stopped being present, given that none is present now. If
    /// there are too many clients to visit, it returns `now`.
    fn latest_absence(&self, asker: &Account, now: Timestamp) -> Option<Timestamp> {
        let clients = &self.index.chains.of_nodes(&asker.chain)?.clients;
        if clients.len() > PRESENCE_WALK_MAX as u64 + 1 {
            return Some(now);
        }
        let others = clients.iter().filter(|other| *other != asker.client);
        others.filter_map(|other| Some(self.membership_end(other, self.client(other)?))).max()
    }

    /// Estimates when a membership ended, from the deadlines of rules 28, 29 and 39. The time
    /// itself is not stored. A report is better evidence than the end of the session, which may
    /// come a minute later.
    fn membership_end(&self, serial: Serial, client: &Client) -> Timestamp {
        let recovery_end = self.dataset.meta.recovery_until.unwrap_or_default();
        let extension_ms = self.recovery_extension_ms();
        let recovery_ms = self.policy().grace_ms().saturating_add(extension_ms);
        let reaches_recovery = |time: Timestamp| time.plus_ms(recovery_ms) >= recovery_end;
        let is_detached = !self.is_current_incarnation(client.session);
        let keeps_disconnect = self.rules().keeps_deadlines_of_disconnects()
            && self.account_of(serial).is_some_and(|it| it.session.is_none());
        let end = match self.last_report_of(serial, client) {
            Some(reported) if keeps_disconnect && client.refreshed <= reported => {
                let disconnected = client.refreshed.plus_ms(DISCONNECTED_GRACE_MS);
                disconnected.max(reported.plus_ms(REPORTED_GRACE_MS))
            }
            Some(reported) => reported.plus_ms(REPORTED_GRACE_MS),
            None if is_detached && reaches_recovery(client.refreshed) => {
                client.refreshed.plus_ms(FAILOVER_GRACE_MS)
            }
            None => client.refreshed.plus_ms(DISCONNECTED_GRACE_MS),
        };
        let is_probed = self.account_of(serial).is_some_and(|it| it.probe == ProbeState::Pending);
        let was_excused = (is_detached || is_probed || extension_ms > 0) && reaches_recovery(end);
        if was_excused { end.max(recovery_end) } else { end }
    }

    /// Returns the last report that a client has not refuted by waiting for a partner. The first
    /// client's tail never waits, so its report may be from an earlier absence.
    fn last_report_of(&self, serial: Serial, client: &Client) -> Option<Timestamp> {
        let is_first = self.is_path(serial) && self.neighbour(serial, Part::Tail).is_none();
        client.head_side.reported_at().max(client.tail_side.reported_at().filter(|_| !is_first))
    }
}
