//! Issues relay grants from this instance's own state, so that they need no quorum.

use std::time::Duration;

use super::{member_limits::MemberLimits, state::V2Session};
use crate::{
    base::{
        clock,
        ids::{MemberId, MemberIdExt as _, Part, PartExt as _},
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
    wire::{
        relay::{GrantRefusal, RelayGrant},
        v2::ServerMessage,
    },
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
        self.send_answer(Some((part, link)), None, grant).await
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
        self.send_answer(None, Some(other), grant).await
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
        for part in Part::BOTH.into_iter().filter(|part| parts.contains(part)) {
            let Some((Serial(link), clients)) =
                self.read_replica(|it| it.encrypted_link_to_resume(request, part))
            else {
                continue;
            };
            let end = SharedEnd::of_neighbour(part, link, clients);
            let grant = self.grant(Some(end), (&mut state.grants, GRANT_RATE));
            if !matches!(self.send_answer(Some((part, link)), None, grant).await, Next::Continue) {
                return Next::Lost;
            }
        }
        Next::Continue
    }

    /// Answers a request that has named either a link or a node.
    async fn send_answer(
        &self,
        link: Option<(Part, u64)>,
        node: Option<MemberId>,
        grant: Result<RelayGrant, GrantRefusal>,
    ) -> Next {
        let outcome = match &grant {
            Ok(RelayGrant { port: Some(_), .. }) => "granted",
            Ok(RelayGrant { port: None, .. }) => "external",
            Err(why) => why.as_str(),
        };
        self.server.metrics.relay_grants.with_label_values(&[outcome]).inc();
        let (part, link) = link.unzip();
        let answer = match grant {
            Ok(grant) => ServerMessage::Relay(Box::new(RelayGrant { part, link, node, ..grant })),
            Err(why) => ServerMessage::RelayRefused { part, link, node, why: why.as_str() },
        };
        self.send_message(&answer).await
    }

    fn grant(
        &self,
        link_end: Option<SharedEnd>,
        (grants, (interval, burst)): (&mut TokenBucket, (Duration, u32)),
    ) -> Result<RelayGrant, GrantRefusal> {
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
        let others = self.server.directory.borrow().others.len() as u64;
        let (instance, instances) =
            (others > 0).then_some((self.session().instance.0, others + 1)).unzip();
        Ok(RelayGrant { instance, instances, ..grant })
    }
}
