//! Shortens the join of a node whose STUN requests go unanswered.
//!
//! A legacy server passes on whatever address a node announces, so the node normally waits a second
//! for STUN before it falls back to its local address. A service with ICE needs no address. While
//! STUN is silent, the node therefore asks for HELLO on a connection of its own, to learn which
//! kind of service it has.

use std::{net::SocketAddr, time::Duration};

use super::{ServiceClient, session::parse_advertised};
use crate::{
    base::{
        clock::Instant,
        ids::{Part, PartExt as _},
    },
    client::{
        core::action::{Action, ConnectionId},
        url::Scheme,
    },
    wire::{
        Object,
        v2::client::{NodeRequest, ServerUpdate},
    },
};

/// The silence of STUN after which the service is asked.
const PREFLIGHT_DELAY: Duration = Duration::from_millis(200);

/// The least time that STUN gets for its last attempt.
const LAST_ATTEMPT_MIN: Duration = Duration::from_millis(100);

/// The progress of the request, which a node makes at most once.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Preflight {
    #[default]
    Idle,
    Scheduled(Instant),
    Pending {
        connection: ConnectionId,
        since: Instant,
        instance: Option<SocketAddr>,
    },
    Done,
}

impl Preflight {
    pub(super) fn connection(self) -> Option<ConnectionId> {
        if let Self::Pending { connection, .. } = self { Some(connection) } else { None }
    }

    pub(super) fn poll_timeout(self) -> Option<Instant> {
        if let Self::Scheduled(at) = self { Some(at) } else { None }
    }

    pub(super) fn handle_connected(
        &mut self,
        connected: ConnectionId,
        at: SocketAddr,
        dialled_at: Instant,
    ) {
        if let Self::Pending { connection, instance, since } = self
            && *connection == connected
        {
            // The handshake may have begun before the request.
            *instance = Some(at);
            *since = dialled_at.min(*since);
        }
    }
}

impl ServiceClient {
    pub(super) fn drive_preflight(&mut self) {
        let is_needed = self.url.scheme != Scheme::Legacy
            && self.sides.iter().all(|side| side.stun.is_unanswered());
        match self.preflight {
            Preflight::Idle if is_needed => {
                self.preflight = Preflight::Scheduled(self.now + PREFLIGHT_DELAY);
            }
            Preflight::Scheduled(_) | Preflight::Pending { .. } if !is_needed => {
                self.handle_preflight_reply(None);
            }
            Preflight::Scheduled(at) if at <= self.now => {
                let connection = self.next_connection_id();
                self.preflight = Preflight::Pending { connection, since: self.now, instance: None };
                let to = vec![self.url.chain.clone()];
                let tried = Vec::new();
                let is_v4 = self.is_v4;
                let request = NodeRequest::preflight().encode();
                self.act(Action::Connect { connection, to, tried, is_v4, request });
            }
            Preflight::Idle
            | Preflight::Scheduled(_)
            | Preflight::Pending { .. }
            | Preflight::Done => {}
        }
    }

    /// Ends the request, with the service's first message if there is one.
    pub(super) fn handle_preflight_reply(&mut self, reply: Option<&Object>) {
        let preflight = std::mem::replace(&mut self.preflight, Preflight::Done);
        self.disconnect(preflight.connection());
        let Preflight::Pending { since, instance: Some(instance), .. } = preflight else { return };
        let Some(ServerUpdate::Hello { reflectors, has_ice: true, .. }) =
            reply.and_then(ServerUpdate::parse)
        else {
            return;
        };
        // A neighbour without ICE still needs the public address, so STUN gets one more attempt.
        // The request took two round trips, which is enough for that.
        self.learn_reflectors(parse_advertised(reflectors), instance);
        let now = self.now;
        let deadline = now + (now - since).max(LAST_ATTEMPT_MIN);
        Part::BOTH.into_iter().for_each(|part| self.sides[part].stun.hurry(deadline, now));
    }
}
