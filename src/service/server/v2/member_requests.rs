//! Answers a client's requests about other members from this instance's replica, without a log
//! entry. The client retries a request that gets no answer.

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::{member_limits::MemberLimits, state::V2Session};
use crate::{
    base::{
        clock,
        ids::{MemberId, MemberIdExt as _},
        limits::{MEMBER_REQUEST_RATE, PEERS_RATE},
        runtime,
    },
    registry::{AddressedSignal, KeyBinding, Serial},
    server::session::{Next, Session},
    wire::v2::ServerMessage,
};

/// The answers to KEYS in one write. They take a quarter of the send buffer.
const KEYS_PER_WRITE: usize = 8;

impl Session {
    /// Returns whether a request about members is within its rate limit.
    pub(super) fn admit_member_request(&self, state: &mut V2Session) -> bool {
        let (limits, now) = (state.member_limits(), clock::now());
        let is_admitted = limits.requests.take(MEMBER_REQUEST_RATE, now);
        let outcome = if is_admitted { "accepted" } else { "rate" };
        self.server.metrics.member_requests.with_label_values(&[outcome]).inc();
        if !is_admitted {
            // Only excess requests count as ordinary messages. That throttles a flood, and never
            // delays the PINGs of a client that keeps to the limit.
            state.charge_message();
        }
        is_admitted
    }

    pub(super) fn forward_to_member(
        &self,
        to: MemberId,
        data: String,
        limits: &mut MemberLimits,
    ) -> Next {
        let (router, session) = (self.server.signals.as_ref(), self.session());
        let outcome = if !limits.admit_signal(to, clock::now()) {
            "rate"
        } else if router.is_some_and(|it| it.forward_to_member(session, Serial(to.number()), data))
        {
            "accepted"
        } else {
            "unknown"
        };
        self.server.metrics.member_signals.with_label_values(&[outcome]).inc();
        Next::Continue
    }

    pub(super) fn forward_parcel(&self, to: MemberId, data: &str, state: &mut V2Session) -> Next {
        let (router, now) = (self.server.signals.as_ref(), clock::now());
        let is_routed = || {
            let (to, data) = (Serial(to.number()), AddressedSignal::mark_parcel(data));
            router.is_some_and(|it| it.forward_to_member(self.session(), to, data))
        };
        let outcome = if !state.member_limits().admit_parcel(to, now) {
            "rate"
        } else if !self.server.parcels.admit(self.permit.from(), now) {
            "busy"
        } else if is_routed() {
            "accepted"
        } else {
            "unknown"
        };
        self.server.metrics.parcels.with_label_values(&[outcome]).inc();
        Next::Continue
    }

    pub(super) async fn answer_keys(
        &self,
        members: &[MemberId],
        limits: &mut MemberLimits,
    ) -> Next {
        let count = |outcome| self.server.metrics.key_lookups.with_label_values(&[outcome]);
        // Certificates carry the time of the last entry, because an election can set the estimated
        // current time back. Replaced keys could then have a newer certificate than current keys.
        let read = self.read_replica(|registry| {
            let asker = registry.account_at(self.session())?;
            let find = |id: &MemberId| (*id, registry.keys_of(asker, Serial(id.number())));
            let found: Vec<_> = members.iter().map(find).collect();
            Some((registry.issuer()?, asker.chain.clone(), registry.now(), found))
        });
        // A replica without a leader may be stale, and must not vouch for keys that were replaced.
        let Some((issuer, chain, at, found)) = read.filter(|_| !self.registration.is_unavailable())
        else {
            count("unavailable").inc_by(members.len() as u64);
            return Next::Continue;
        };
        let certifier = self.registration.certifier();
        for part in found.chunks(KEYS_PER_WRITE) {
            let mut lines = Vec::new();
            for &(member, found) in part {
                if matches!(found, KeyBinding::Bound(_))
                    && !limits.admit_certificate(clock::now(), || certifier.admit_lookup())
                {
                    count("rate").inc();
                    continue;
                }
                let answer = certifier.answer((issuer, &chain, at), member, found);
                count(answer.as_ref().map_or_else(|why| why.as_str(), |_| "certified")).inc();
                let message = match answer {
                    Ok(certificate) => ServerMessage::Key { node: member, certificate },
                    Err(why) => ServerMessage::KeyRefused { node: member, why },
                };
                lines.extend(message.encode());
            }
            if !lines.is_empty() && !matches!(self.send(&lines).await, Next::Continue) {
                return Next::Lost;
            }
        }
        Next::Continue
    }

    pub(super) async fn answer_peers(&self, limits: &mut MemberLimits) -> Next {
        let count = |outcome| self.server.metrics.peer_samples.with_label_values(&[outcome]).inc();
        if !limits.peers.take(PEERS_RATE, clock::now()) {
            count("rate");
            return Next::Continue;
        }
        let seed = runtime::random().expect("the kernel's random numbers do not run out");
        let mut random = SmallRng::seed_from_u64(seed as u64);
        let sample = self.read_replica(|registry| {
            let asker = registry.account_at(self.session())?;
            Some(registry.sample_peers(asker, |below| random.random_range(0..below)))
        });
        let Some(sample) = sample else {
            count("unavailable");
            return Next::Continue;
        };
        let is_listed = self.server.members.as_ref().is_some_and(|lists| lists.is_enabled());
        count(if is_listed { "answered" } else { "off" });
        // Hide the count too. Nodes that know that their room is small form a mesh, in which they
        // tell each other about all members.
        let (peers, members) = if is_listed { sample } else { (Vec::new(), 0) };
        let nodes = peers.into_iter().map(|peer| MemberId::from_raw(peer.0)).collect();
        self.send_message(&ServerMessage::Peers { nodes, count: members }).await
    }
}
