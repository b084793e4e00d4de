//! Answers RELAY from this instance's own state, so that it works without a quorum.

use std::time::Duration;

use super::state::V2Session;
use crate::{
    base::{clock, ids::Part},
    net::{directory::Route, ratelimit::Rate},
    server::{
        Phase,
        session::{Next, Session},
    },
    wire::relay::{GrantFields, GrantRefusal, answer},
};

/// The interval between the grants of a session, and their burst. A node needs one per link.
const GRANT_RATE: (Duration, u32) = (Duration::from_secs(1), 16);

impl Session {
    pub(super) async fn send_grant(&self, part: Part, link: u64, state: &mut V2Session) -> Next {
        let grant = self.grant(state);
        let outcome = match &grant {
            Ok(GrantFields { port: Some(_), .. }) => "granted",
            Ok(GrantFields { port: None, .. }) => "external",
            Err(why) => why.as_str(),
        };
        self.server.metrics.relay_grants.with_label_values(&[outcome]).inc();
        self.send(&answer(part, link, grant)).await
    }

    fn grant(&self, state: &mut V2Session) -> Result<GrantFields, GrantRefusal> {
        let relay = self.server.relay.as_ref().ok_or(GrantRefusal::Off)?;
        let (rate, now) = (Rate::every(GRANT_RATE.0, GRANT_RATE.1), clock::now());
        // Before WELCOME, the chain's token has not been checked.
        if !state.is_welcomed || !state.grants.wait(rate, now).is_zero() {
            return Err(GrantRefusal::Rate);
        }
        let route =
            Route { client: self.permit.from(), local: self.connection.stream().local_ip() };
        let is_draining = *self.server.phase.borrow() >= Phase::Drained;
        relay.grant(route, is_draining).inspect(|_| state.grants.charge(rate, now))
    }
}
