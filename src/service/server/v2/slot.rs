//! Gets a session its slot at this instance, and asks it to move when another instance has room.

use std::time::Duration;

use super::{messages::full, state::V2Session};
use crate::{
    registry::{Command, SecretHash, SignIn},
    server::{
        admission::Applicant,
        session::{Next, Session},
    },
};

/// A session may be moved to another instance from this PING on, counted since WELCOME. A client
/// pings as soon as it has resumed, and must not be sent on again at once.
const SETTLED_AFTER_PINGS: u8 = 2;

/// The connections to reserve for each member that has yet to return after an outage. A member
/// needs its session and, if it is a page or cannot use UDP, a relay connection for each of its
/// links. Reserving too much only makes newcomers wait longer.
const SLOTS_PER_AWAITED_MEMBER: usize = 4;

impl Session {
    /// Tells the client that this instance is full. If the client is a member without a session
    /// that is returning after an outage, the registry is asked to wait longer for it.
    pub(super) async fn turn_away(&self, secret: SecretHash) -> Next {
        let next = self.send_error(full()).await;
        if self.server.read_replica(|it, now| it.excuse_if_turned_away(&secret, now)).is_some() {
            self.submit(Command::TurnedAway(Box::new(secret)).into()).await;
        }
        next
    }

    /// Returns how admission control is to treat a CONNECT, by this instance's replica.
    pub(super) fn applicant(&self, request: &SignIn) -> Applicant {
        // Assume that one instance has failed, and that the returning members spread over the rest.
        let survivors = self.server.directory.borrow().others.len().max(1);
        let applicant = self.server.read_replica(|registry, now| {
            let Some(client) = registry.returning_client(&request.secret) else {
                let awaited =
                    if registry.is_recovering(now) { registry.awaited_members() } else { 0 };
                let reserved = SLOTS_PER_AWAITED_MEMBER * awaited as usize / survivors;
                return Some(Applicant::Newcomer { reserved });
            };
            let previous = registry.account_of(client)?.session;
            let is_here = previous.is_some_and(|it| it.instance == request.session.instance);
            Some(if is_here { Applicant::Resident } else { Applicant::Member })
        });
        applicant.unwrap_or(Applicant::Newcomer { reserved: 0 })
    }

    /// Sends MOVE if this instance is to give up sessions. It is called at a PING, which shows that
    /// the client is running, and spreads the moves over time without waking any session.
    pub(super) async fn move_if_unbalanced(&self, state: &mut V2Session) -> Next {
        if !state.is_welcomed || state.is_rebalanced {
            return Next::Continue;
        }
        state.pings = state.pings.saturating_add(1);
        // Move no client while handshakes overload this instance: the other instances are probably
        // overloaded too, and a move costs a handshake.
        if state.pings < SETTLED_AFTER_PINGS
            || self.server.handshakes.is_behind()
            || !self.registration.take_move()
        {
            return Next::Continue;
        }
        state.is_rebalanced = true;
        self.server.metrics.sessions_rebalanced.inc();
        self.send_move(Duration::ZERO).await
    }
}
