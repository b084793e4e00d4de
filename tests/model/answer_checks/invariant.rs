//! The invariants on the answers to legacy clients. `proto-docs/protocol/chains.md` defines I1, I2
//! and so on, and `proto-docs/internals/simulation.md` defines S1, S2 and so on.

use emnetchain_common::base::ids::{Endpoint, RepairId, SessionId, Source};

use super::{Fact, Key, KnownClient, Request, Seen, Tell, Told, covers, told};

/// How long a cached answer outlasts a superseded retry (rule 25).
const SUPERSEDED_MS: u64 = 5_000;

impl Told {
    /// A client that resumes gets the same partners again, tail first, and is not added a second
    /// time.
    pub(super) fn invariant_s8_i1_resume(
        &self,
        seen: Seen<'_>,
        session: SessionId,
        client: &KnownClient,
    ) -> Result<(), String> {
        if !self.clients.iter().any(|known| known.is(client)) || self.unsure(seen, 0) {
            return Ok(());
        }
        require(seen.clients.1 <= seen.clients.0, "S8: a resume adds no client")?;
        let told = told(seen.applied, session);
        let mut told = told.iter();
        for socket in [client.tail, client.head] {
            let key = (socket, client.source, None);
            if let Some(fact) = self.facts.get(&key).filter(|fact| !fact.by_id)
                && self.in_force(&key)
            {
                require(
                    told.any(|told| *told == fact.partner),
                    "I1: one that resumes is told the same",
                )?;
            }
        }
        Ok(())
    }

    /// An unknown socket that repeats a RECONNECT within the retention gets the same partner again,
    /// unless the client of either socket was removed.
    pub(super) fn invariant_i4_retry(
        &self,
        seen: Seen<'_>,
        session: SessionId,
        key: &(RepairId, Endpoint, Source),
    ) -> Result<(), String> {
        let stranger = !self.clients.iter().any(|c| c.source == key.2 && c.owns(key.1));
        if let Some((partner, at)) = self.answers.get(key)
            && stranger
            && !self.new_policy
            && !self.deleted.contains(key)
            && seen.now < at.plus_ms(seen.policy.retention_ms)
            && self.superseded.get(key).is_none_or(|at| seen.now < at.plus_ms(SUPERSEDED_MS))
        {
            require(told(seen.applied, session) == [*partner], "I4: a retry is told the same")?;
        }
        Ok(())
    }

    /// A socket gets no other partner while its previous answer is in force.
    pub(super) fn invariant_s1_one_partner(&self, tell: &Tell<'_>) -> Result<(), String> {
        let other = self.facts.get(&tell.me).is_some_and(|fact| fact.partner != tell.partner);
        require(!(other && self.in_force(&tell.me)), "S1: a socket has one partner")
    }

    /// Partnership is symmetric: if socket A is given B as its new partner, B is given A.
    pub(super) fn invariant_s2_i2_symmetric(
        &self,
        me: &Key,
        partner: Endpoint,
    ) -> Result<(), String> {
        let mut facts = self.facts.iter();
        let mutual = facts.any(|(key, fact)| key.0 == partner && fact.partner == me.0);
        require(mutual || self.said.contains(&(partner, me.0)), "S2: partners are told each other")
    }

    /// No two sockets get the same partner, and no client is linked to itself.
    pub(super) fn invariant_s3_i2_injective(&self, tell: &Tell<'_>) -> Result<(), String> {
        require(tell.me.0 != tell.partner, "S3: no client is linked to itself")?;
        let both = |c: &KnownClient| c.owns(tell.me.0) && c.owns(tell.partner);
        let itself = |c: &KnownClient| c.source == tell.me.1 && both(c) && c.first + 1 < self.clock;
        let alien = |r: &Request| r.source != tell.me.1 && covers(r, tell.partner) && !r.gone;
        let stranger = tell.me.2.is_some() || self.requests.iter().any(alien);
        require(stranger || !self.clients.iter().any(itself), "S3: no client is linked to itself")?;
        let taken = |(key, fact): (&Key, &Fact)| {
            *key != tell.me && fact.partner == tell.partner && !fact.by_id && self.in_force(key)
        };
        let by_id = self.by_id(tell);
        require(by_id || !self.facts.iter().any(taken), "S3: a socket is told to one other")
    }

    /// The links in force form paths in join order. A cut-off client that returns counts as joining
    /// at the time of its return. It returns after the gather window, or at once after a hold-down.
    pub(super) fn invariant_s4_i3_paths(&self) -> Result<(), String> {
        let link = |a: Endpoint, b: Endpoint, source: (Source, Source)| {
            let (a, b) = ((a, source.0, None), (b, source.1, None));
            let (to, from) = (self.facts.get(&a), self.facts.get(&b));
            matches!((to, from), (Some(to), Some(from)) if to.partner == b.0 && from.partner == a.0
                && !to.by_id && !from.by_id && self.in_force(&a) && self.in_force(&b))
        };
        let next = |c: &KnownClient| {
            self.clients.iter().find(|d| link(c.head, d.tail, (c.source, d.source)))
        };
        for client in &self.clients {
            let mut at = client;
            for _ in 0..=self.clients.len() {
                let Some(after) = next(at) else { break };
                require(after.chain == at.chain, "S4: links stay in one chain")?;
                let in_order = after.last.max(after.back) >= at.first;
                require(in_order, "S5: links follow the order of arrival")?;
                require(after != client, "S4: no cycle")?;
                at = after;
            }
        }
        Ok(())
    }

    /// A repair id pairs exactly two sockets that both waited with it, and a retry gets the same
    /// partner.
    pub(super) fn invariant_s7_i4_exactly_two(
        &mut self,
        tell: &Tell<'_>,
        seen: Seen<'_>,
    ) -> Result<(), String> {
        let Some(id) = &tell.request.id else { return Ok(()) };
        let (socket, source, _) = tell.me;
        let key = (id.clone(), socket, source);
        if let Some((partner, at)) = self.answers.get(&key) {
            let remembered = seen.now < at.plus_ms(seen.policy.retention_ms) && !self.new_policy;
            if *partner == tell.partner && (remembered || self.new_policy) {
                return Ok(());
            }
            let free = !remembered || !tell.request.stranger;
            require(free, "S7: a retry of a repair is told the same partner")?;
        }
        // Only unknown sockets are checked, because the partner of a client may have switched to
        // another repair id on a new session while its address was offered.
        let waited = |r: &Request| r.id.as_ref() == Some(id) && covers(r, tell.partner);
        // An offer can become the cached answer without a further message (rules 14 and 15), and
        // that answer outlasts the socket's client.
        let offer = (tell.me.clone(), tell.partner);
        let was_offered = self.offered_repairs.values().any(|offered| *offered == offer);
        if tell.request.stranger && !was_offered {
            require(self.requests.iter().any(waited), "S7: the partner waited with the same id")?;
        }
        self.answers.insert(key, (tell.partner, seen.since));
        Ok(())
    }

    /// A socket is named as a partner only if it has a request on a session that is still open.
    pub(super) fn invariant_s9_i5_no_phantom(&self, tell: &Tell<'_>) -> Result<(), String> {
        let asks = |r: &&Request| !r.gone && covers(r, tell.partner);
        let mut fitting =
            self.requests.iter().filter(asks).filter(|r| match (&r.chain, &tell.request.chain) {
                (Some(theirs), Some(mine)) => theirs == mine,
                (Some(_), None) | (None, _) => true,
            });
        require(fitting.next().is_some(), "I5: only sockets that ask are told")
    }

    /// Whether the two sockets may have been paired by a common repair id.
    pub(super) fn by_id(&self, tell: &Tell<'_>) -> bool {
        let ids = |socket| {
            let of_it = self.requests.iter().filter(move |request| covers(request, socket));
            of_it.filter_map(|request| request.id.as_ref())
        };
        ids(tell.me.0).any(|id| ids(tell.partner).any(|other| id == other))
    }
}

fn require(holds: bool, promise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(promise.to_owned()) }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use emnetchain_common::base::ids::{Incarnation, InstanceId, Socket, Timestamp};
    use emnetchain_service::registry::{
        AfterSend, Applied, CloseReason, Command, Effect, Ended, EventKind, Policy, RegistryEvent,
        Rules,
    };

    use super::*;

    const SESSION: SessionId =
        SessionId { instance: InstanceId(1), incarnation: Incarnation(1), connection: 1 };
    const REFUSAL: Option<&str> = Some("S7: the partner waited with the same id");

    fn tick<'a>(applied: &'a Applied, policy: &'a Policy) -> Seen<'a> {
        let (since, now) = (Timestamp(0), Timestamp(0));
        Seen { command: &Command::Tick, applied, since, now, policy, known: &[], clients: (0, 0) }
    }

    /// Answers a RECONNECT with a protocol 2 partner. `Then::Confirm` makes the answer an offer to
    /// a client's socket; any other value answers the same socket after its client was removed.
    fn answer(told: &mut Told, id: &str, port: u16, then: AfterSend) -> Result<bool, String> {
        let [socket, partner] =
            [1, port].map(|port| Socket::parse(&format!("10.0.0.1:{port}")).unwrap().endpoint());
        let source = Source::from(IpAddr::from([10, 0, 0, 1]));
        let (id, stranger) = (Some(RepairId(id.into())), then != AfterSend::Confirm);
        let me = (socket, source, id.clone().filter(|_| stranger));
        let (session, sockets) = (SESSION, vec![(socket, None)]);
        let request = Request { session, source, chain: None, sockets, id, stranger, gone: false };
        told.v2_sockets.insert(partner);
        let tell = Tell { me, partner, request: &request };
        told.told(&tell, then, tick(&Applied::default(), &Policy::default()), false)
    }

    #[test]
    fn a_retry_may_get_only_the_partner_that_its_id_was_offered() {
        for (id, port, expected) in [("a", 2, None), ("a", 3, REFUSAL), ("b", 2, REFUSAL)] {
            let mut told = Told::default();
            answer(&mut told, "a", 2, AfterSend::Confirm).unwrap();
            assert_eq!(answer(&mut told, id, port, AfterSend::Close).err().as_deref(), expected);
        }
    }

    #[test]
    fn a_retry_may_go_unanswered_only_if_either_client_was_removed_under_version_13() {
        let [socket, partner, other] =
            [1, 2, 3].map(|port| Socket::parse(&format!("10.0.0.1:{port}")).unwrap().endpoint());
        let [source, alien] = [1, 2].map(|it| Source::from(IpAddr::from([10, 0, 0, it])));
        for (rules, removed, is_excused) in [
            (13, (socket, source), true),
            (13, (partner, alien), true),
            (13, (socket, alien), false),
            (13, (other, source), false),
            (12, (socket, source), false),
        ] {
            let (applied, policy) = (Applied::default(), Policy::default());
            let (mut told, seen) = (Told::default(), tick(&applied, &policy));
            let key = (RepairId("a".into()), socket, source);
            told.answers.insert(key.clone(), (partner, Timestamp(0)));
            let raise = Command::UpgradeRules { rules: Rules(rules) };
            told.see(Seen { command: &raise, known: &[removed], ..seen }).unwrap();
            assert!(told.invariant_i4_retry(seen, SESSION, &key).is_err());
            told.see(seen).unwrap();
            let verdict = told.invariant_i4_retry(seen, SESSION, &key);
            assert_eq!(verdict.is_ok(), is_excused, "{rules} {removed:?}");
        }
    }

    #[test]
    fn version_14_ends_only_the_answers_that_name_a_node() {
        let [socket, node, plain] =
            [1, 2, 3].map(|port| Socket::parse(&format!("10.0.0.1:{port}")).unwrap().endpoint());
        let source = Source::from(IpAddr::from([10, 0, 0, 1]));
        for (rules, partner, ends) in [(14, node, true), (14, plain, false), (13, node, false)] {
            let (applied, policy) = (Applied::default(), Policy::default());
            let (mut told, seen) = (Told::default(), tick(&applied, &policy));
            let (key, me) = ((RepairId("a".into()), socket, source), (socket, source, None));
            told.v2_sockets.insert(node);
            told.answers.insert(key.clone(), (partner, Timestamp(0)));
            told.clock = 1;
            told.facts.insert(me.clone(), Fact { partner, at: 1, by_id: false });
            told.see(Seen { command: &Command::UpgradeRules { rules: Rules(rules) }, ..seen })
                .unwrap();
            assert_eq!(told.in_force(&me), !ends, "{rules} {partner}");
            assert_eq!(told.invariant_i4_retry(seen, SESSION, &key).is_ok(), ends);
        }
    }

    #[test]
    fn a_retry_may_not_get_the_partner_of_an_offer_that_expired() {
        for (expires, expected) in [(false, None), (true, REFUSAL)] {
            let (mut told, mut applied) = (Told::default(), Applied::default());
            answer(&mut told, "a", 2, AfterSend::Confirm).unwrap();
            let what = EventKind::Ended(Ended::HungUp);
            let expiry = RegistryEvent { about: [None, None], session: Some(SESSION), what };
            applied.notes.extend(expires.then_some(expiry));
            applied.effects.push(Effect::Release { session: SESSION, why: CloseReason::Answered });
            told.see(tick(&applied, &Policy::default())).unwrap();
            assert_eq!(answer(&mut told, "a", 2, AfterSend::Close).err().as_deref(), expected);
        }
    }
}
