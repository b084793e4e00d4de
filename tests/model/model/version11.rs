//! What rules version 11 adds: a node's own grace (rule 41).

use emnetchain_common::base::ids::{Part, Timestamp};
use emnetchain_service::registry::{DepartureReason, Notification, Serial};

use super::{Client, Model, Name, at};

impl Model {
    fn own_grace_ms(&self, name: Name) -> u64 {
        let keys = self.client(name).v2.as_ref().and_then(|it| it.keys);
        keys.map_or_default(|it| it.grace_ms().into())
    }

    pub(super) fn is_listed(&self, name: Name) -> bool {
        self.members.iter().any(|(member, _)| *member == name)
    }

    /// Whether a client counts towards the join policy's limit on connected clients.
    pub(super) fn takes_seat(&self, &Client { name, .. }: &Client) -> bool {
        self.session_of(name).is_some() || self.is_listed(name) && self.own_grace_ms(name) > 0
    }

    /// Handles the membership deadline of a member that is not excused. The member becomes away,
    /// stays away until a recovery ends, or loses its membership.
    pub(super) fn go_away_or_leave(&mut self, name: Name) {
        let end: Timestamp = match self.away.contains(&name) {
            true => self.recovery.unwrap_or_default(),
            false => self.now.plus_ms(self.own_grace_ms(name)),
        };
        if end <= self.now {
            return self.end_member(name, DepartureReason::Silent);
        }
        self.away.push(name);
        self.members.iter_mut().filter(|it| it.0 == name).for_each(|it| it.1 = Some(end));
    }

    /// Follows the links beyond a reported client for 32 clients, and sends SUSPECT to each client
    /// that has a grace of its own.
    pub(super) fn alert_beyond(&mut self, reported: Name, part: Part) {
        if self.client(reported).v2.is_none() {
            return;
        }
        let link = Serial(self.client(reported).links[at(part)]);
        for other in self.linked_from(reported, part.opposite()).into_iter().take(32) {
            if let Some(session) = self.session_of(other).filter(|_| self.own_grace_ms(other) > 0) {
                self.tell_news(session, Notification::Suspect { part, link });
            }
        }
    }
}
