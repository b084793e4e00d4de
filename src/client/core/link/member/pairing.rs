//! Pairs the attempts of a member link's two ends.
//!
//! Only an offer opens or replaces a link, and the reply to one is never an offer. So two ends
//! cannot restart each other for ever, and a late signal of an earlier attempt changes nothing.

use std::{net::SocketAddr, time::Duration};

use super::{
    shortcuts::ShortcutState,
    signal::{AttemptId, MemberDescription, PairingSignal, ShortcutWord},
};
use crate::{
    base::{ids::MemberId, log::debug, vicinity::Vicinity},
    client::{
        core::{
            channel::LinkId,
            link::{Links, span},
            network::NetworkView,
        },
        event::Loss,
    },
};

/// The links that others can have a node set up at once. Further offers are repeated by their
/// senders.
const ANSWERED_ATTEMPTS_MAX: usize = 64;

/// The refusals that wait to be sent. An attempt that misses its refusal times out.
const REFUSALS_MAX: usize = 32;

/// A member can have its link replaced this often. Each time costs a handshake.
const RESTART_INTERVAL: Duration = Duration::from_millis(500);

impl Links {
    /// Handles a signal from a member whose head socket has the address `socket`.
    pub(in crate::client::core) fn handle_member_signal(
        &mut self,
        member: MemberId,
        socket: SocketAddr,
        data: &str,
        vicinity: Vicinity,
        network: &NetworkView<'_>,
    ) {
        if !self.members.is_online || self.members.own == Some(member) {
            return;
        }
        let _span = span(LinkId::Member(member));
        match PairingSignal::parse(data) {
            Some(PairingSignal::Describe(remote)) => {
                if self.pair(member, &remote, network) {
                    self.apply_member_description(member, socket, *remote, vicinity, network);
                }
            }
            Some(PairingSignal::Refuse { refuses }) => self.handle_refusal(member, refuses),
            None => debug!("the member's signal is invalid"),
        }
    }

    /// Returns whether the description is for the member's link, which it may open or replace.
    fn pair(
        &mut self,
        member: MemberId,
        remote: &MemberDescription,
        network: &NetworkView<'_>,
    ) -> bool {
        let Some((state, link)) = self.table.member(member) else {
            return self.answer(member, remote, network);
        };
        if remote.answers.is_some_and(|answered| answered != state.attempt) {
            return false;
        }
        let Some(known) = state.peer_attempt else {
            state.peer_attempt = Some(remote.attempt);
            return true;
        };
        if known == remote.attempt {
            // A repeated offer has nothing new, and shows that the answer has not arrived.
            if remote.answers.is_none() && link.path().is_none() {
                link.describe_again();
            }
            return remote.answers.is_some() && link.is_same_peer(&remote.link);
        }
        if remote.attempt.precedes(known) || self.now < state.opened_at + RESTART_INTERVAL {
            return false;
        }
        self.end_member(member, Loss::Restarted);
        self.answer(member, remote, network)
    }

    /// Handles a description for which there is no link. Returns whether it has opened one.
    fn answer(
        &mut self,
        member: MemberId,
        remote: &MemberDescription,
        network: &NetworkView<'_>,
    ) -> bool {
        let is_shortcut = remote.shortcut == Some(ShortcutWord::Ask);
        if remote.answers.is_none() && (!is_shortcut || self.takes_shortcut(member)) {
            if self.attempts(false) >= ANSWERED_ATTEMPTS_MAX {
                debug!("too many links are being set up");
                return false;
            }
            self.open_member(member, Some(remote.attempt), network);
        }
        let is_open = self.table.member(member).is_some();
        if !is_open && self.members.refusals.len() < REFUSALS_MAX {
            self.members.refusals.insert(member, remote.attempt);
        }
        is_open
    }

    fn apply_member_description(
        &mut self,
        member: MemberId,
        socket: SocketAddr,
        remote: MemberDescription,
        vicinity: Vicinity,
        network: &NetworkView<'_>,
    ) {
        let id = LinkId::Member(member);
        self.set_peer_address(id, socket, network);
        self.apply_description(id, remote.link, vicinity);
        self.handle_shortcut_word(member, remote.shortcut);
        let Some((state, link)) = self.table.member(member) else { return };
        link.wake(self.now);
        if state.wanted_at.is_some() {
            link.allow_relay(self.now);
        }
    }

    fn handle_refusal(&mut self, member: MemberId, attempt: AttemptId) {
        let Some((state, _)) = self.table.member(member).filter(|it| it.0.attempt == attempt)
        else {
            return;
        };
        // A member that has enough shortcuts may still take a link that is wanted.
        if state.shortcut == ShortcutState::Asking {
            self.members.search.note_failed_round();
        } else if state.wanted_at.is_some() {
            self.members.failures.record(member, self.now);
        }
        self.drop_member(member, "the member has refused it");
    }
}
