//! Issues relay grants from this instance's own state, so that they need no quorum.

use std::time::Duration;

use super::state::V2Session;
use crate::{
    base::{clock, ids::Part},
    net::{directory::Route, ratelimit::Rate},
    registry::{Command, Registry, Serial},
    server::{
        Phase,
        session::{Next, Session},
    },
    wire::relay::{GrantFields, GrantIssuer, GrantRefusal, answer},
};

/// The interval between the grants of a session, and their burst. A node needs one per link.
const GRANT_RATE: (Duration, u32) = (Duration::from_secs(1), 16);

impl Session {
    /// Answers RELAY. A link's shared grant goes only to its two ends.
    pub(super) async fn send_grant(
        &self,
        (part, link): (Part, u64),
        is_shared: bool,
        state: &mut V2Session,
    ) -> Next {
        // Before WELCOME, the chain's token has not been checked.
        let grant = if state.is_welcomed || self.server.relay.is_none() {
            let own = || self.find_link(|it| it.encrypted_link_at(self.session(), part));
            self.grant((is_shared && own() == Some(link)).then_some((part, link)), state)
        } else {
            Err(GrantRefusal::Rate)
        };
        self.send_answer(part, link, grant).await
    }

    /// Sends a resuming client the shared grants of its links on these sides, before its CONNECT is
    /// proposed: without a quorum there is no WELCOME, and no signal to pass a ticket on.
    pub(super) async fn send_resumed_grants(
        &self,
        connect: &Command,
        parts: &[Part],
        state: &mut V2Session,
    ) -> Next {
        let Command::SignIn(request) = connect else { return Next::Continue };
        for &part in parts {
            let Some(link) = self.find_link(|it| it.encrypted_link_to_resume(request, part)) else {
                continue;
            };
            let grant = self.grant(Some((part, link)), state);
            if !matches!(self.send_answer(part, link, grant).await, Next::Continue) {
                return Next::Lost;
            }
        }
        Next::Continue
    }

    fn find_link(&self, find: impl Fn(&Registry) -> Option<Serial>) -> Option<u64> {
        let mut found = None;
        let replica = self.server.members.as_ref()?.replica();
        replica.read_registry(&mut |registry, _| found = find(registry));
        found.map(|link| link.0)
    }

    async fn send_answer(
        &self,
        part: Part,
        link: u64,
        grant: Result<GrantFields, GrantRefusal>,
    ) -> Next {
        let outcome = match &grant {
            Ok(GrantFields { port: Some(_), .. }) => "granted",
            Ok(GrantFields { port: None, .. }) => "external",
            Err(why) => why.as_str(),
        };
        self.server.metrics.relay_grants.with_label_values(&[outcome]).inc();
        self.send(&answer(part, link, grant)).await
    }

    fn grant(
        &self,
        link_end: Option<(Part, u64)>,
        state: &mut V2Session,
    ) -> Result<GrantFields, GrantRefusal> {
        let relay = self.server.relay.as_ref().ok_or(GrantRefusal::Off)?;
        let (rate, now) = (Rate::every(GRANT_RATE.0, GRANT_RATE.1), clock::now());
        if !state.grants.wait(rate, now).is_zero() {
            return Err(GrantRefusal::Rate);
        }
        let route =
            Route { client: self.permit.from(), local: self.connection.stream().local_ip() };
        let is_draining = *self.server.phase.borrow() >= Phase::Drained;
        let grant = relay.grant(route, link_end, is_draining)?;
        state.grants.charge(rate, now);
        let instances = self.server.directory.borrow().others.len() + 1;
        let issuer = GrantIssuer { instance: self.session().instance.0, instances };
        Ok(GrantFields { issuer: (instances > 1).then_some(issuer), ..grant })
    }
}
