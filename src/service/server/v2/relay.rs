//! Issues relay grants from this instance's own state, so that they need no quorum.

use std::time::Duration;

use super::{member_limits::MemberLimits, state::V2Session};
use crate::{
    base::{
        clock,
        ids::{MemberId, MemberIdExt as _, Part},
        limits::MEMBER_GRANT_RATE,
    },
    net::{
        directory::Route,
        ratelimit::{Rate, TokenBucket},
    },
    registry::{Serial, SignIn},
    server::{
        Phase,
        relay::SharedEnd,
        session::{Next, Session},
    },
    wire::relay::{GrantFields, GrantIssuer, GrantRefusal, answer, member_answer},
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
            let own = self.read_replica(|it| it.encrypted_link_at(self.session(), part));
            let own = own.filter(|(own, _)| is_shared && own.0 == link);
            let end = own.map(|(_, clients)| SharedEnd::of_neighbour(part, link, clients));
            self.grant(end, (&mut state.grants, GRANT_RATE))
        } else {
            Err(GrantRefusal::Rate)
        };
        self.send_answer(part, link, grant).await
    }

    /// Answers RELAY for a link with a member. These grants have a separate rate limit, so that
    /// they cannot starve the links to neighbours.
    pub(super) async fn send_member_grant(
        &self,
        other: MemberId,
        limits: &mut MemberLimits,
    ) -> Next {
        let own = self.read_replica(|registry| {
            let [own, _] = registry.direct_pair(self.session(), Serial(other.number()))?;
            Some(MemberId::from_raw(own.client.0))
        });
        let grant = own.ok_or(GrantRefusal::Unknown).and_then(|own| {
            let end = SharedEnd::of_member(own, other);
            self.grant(Some(end), (&mut limits.grants, MEMBER_GRANT_RATE))
        });
        self.count_grant(&grant);
        self.send(&member_answer(other, grant)).await
    }

    /// Sends a resuming client the relay credentials of its links on these sides, before its
    /// CONNECT is proposed. Without a quorum there is no WELCOME, and no SIGNAL by which neighbours
    /// could pass credentials to each other.
    pub(super) async fn send_resumed_grants(
        &self,
        request: &SignIn,
        parts: &[Part],
        state: &mut V2Session,
    ) -> Next {
        for &part in parts {
            let Some((Serial(link), clients)) =
                self.read_replica(|it| it.encrypted_link_to_resume(request, part))
            else {
                continue;
            };
            let end = SharedEnd::of_neighbour(part, link, clients);
            let grant = self.grant(Some(end), (&mut state.grants, GRANT_RATE));
            if !matches!(self.send_answer(part, link, grant).await, Next::Continue) {
                return Next::Lost;
            }
        }
        Next::Continue
    }

    async fn send_answer(
        &self,
        part: Part,
        link: u64,
        grant: Result<GrantFields, GrantRefusal>,
    ) -> Next {
        self.count_grant(&grant);
        self.send(&answer(part, link, grant)).await
    }

    fn count_grant(&self, grant: &Result<GrantFields, GrantRefusal>) {
        let outcome = match grant {
            Ok(GrantFields { port: Some(_), .. }) => "granted",
            Ok(GrantFields { port: None, .. }) => "external",
            Err(why) => why.as_str(),
        };
        self.server.metrics.relay_grants.with_label_values(&[outcome]).inc();
    }

    fn grant(
        &self,
        link_end: Option<SharedEnd>,
        (grants, (interval, burst)): (&mut TokenBucket, (Duration, u32)),
    ) -> Result<GrantFields, GrantRefusal> {
        let relay = self.server.relay.as_ref().ok_or(GrantRefusal::Off)?;
        let (rate, now) = (Rate::every(interval, burst), clock::now());
        if !grants.wait(rate, now).is_zero() {
            return Err(GrantRefusal::Rate);
        }
        let route =
            Route { client: self.permit.from(), local: self.connection.stream().local_ip() };
        let is_draining = *self.server.phase.borrow() >= Phase::Drained;
        let asker = self
            .read_replica(|it| Some(MemberId::from_raw(it.account_at(self.session())?.client.0)));
        let grant = relay.grant(route, link_end.as_ref(), asker, is_draining)?;
        grants.charge(rate, now);
        let instances = self.server.directory.borrow().others.len() + 1;
        let issuer = GrantIssuer { instance: self.session().instance.0, instances };
        Ok(GrantFields { issuer: (instances > 1).then_some(issuer), ..grant })
    }
}
