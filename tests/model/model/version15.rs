//! What rules version 15 adds to the join policy (rules 22 and 42): a token that nothing would
//! check is refused, and a policy holds as soon as it is set. Grants, bans and the state are in the
//! model of rooms.

use emnetchain_common::base::ids::{ChainName, Timestamp};
use emnetchain_service::registry::{
    BoundKeys, CloseReason, DepartureReason, Effect, JoinPolicy, RoomNotice, Rules, Serial, SignIn,
};

use super::{Client, Due, Model, Name};

/// What a room remembers of the nodes that a new token has removed (rule 34).
#[derive(Clone, Debug)]
pub(super) struct Removals {
    name: Name,
    /// Each node, and when it is forgotten.
    nodes: Vec<(Name, Timestamp)>,
    /// The end of the retention of a room without nodes (rule 36).
    empty_until: Option<Timestamp>,
}

impl Model {
    fn is_v15(&self) -> bool {
        self.rules >= Rules::V15
    }

    /// Whether a CONNECT is refused because nothing would check its token.
    pub(super) fn has_unchecked_token(
        &self,
        request: &SignIn,
        keys: Option<BoundKeys>,
        known: Option<&Client>,
    ) -> bool {
        let is_checked = self.terms.get(&request.chain).is_some_and(|it| it.token.is_some());
        let known = known.filter(|known| known.chain == request.chain);
        let member = known.filter(|known| self.members.iter().any(|it| it.0 == known.name));
        let resumes = member.and_then(|it| it.v2.as_ref()).is_some_and(|v2| {
            let [old, new] =
                [&v2.profile, &request.profile].map(|it| (&it.key, &it.name, &it.data));
            let [before, keys] = [v2.keys, keys].map(|it| it.map(|it| it.with_grace_ms(0)));
            old == new && (before.is_none() || before == keys)
        });
        self.is_v15() && request.token.is_some() && !is_checked && !resumes
    }

    /// Whether a policy cannot be deleted, because its token protects a client.
    pub(super) fn is_private_and_in_use(&self, terms: &JoinPolicy) -> bool {
        self.is_v15()
            && terms.token.is_some()
            && self.clients.iter().any(|it| it.chain == terms.chain)
    }

    /// Sets a policy, and returns how many clients that has removed.
    pub(super) fn set_terms(&mut self, terms: &JoinPolicy) -> u64 {
        let old = self.terms.insert(terms.chain.clone(), terms.clone());
        let is_new = terms.token.is_some() && old.is_none_or(|old| old.token != terms.token);
        let bars_plain = !terms.takes_legacy || terms.requires_encryption || terms.is_strict;
        let inside = self.clients.iter().filter(|it| self.is_v15() && it.chain == terms.chain);
        let (nodes, plain): (Vec<_>, Vec<_>) = inside.partition(|it| it.v2.is_some());
        let nodes = Vec::from_iter(nodes.iter().filter(|_| is_new).map(|it| it.name));
        let plain = Vec::from_iter(plain.iter().filter(|_| bars_plain).map(|it| it.name));
        nodes.iter().for_each(|name| self.remove_for_token(&terms.chain, *name));
        plain.iter().for_each(|name| self.forget(*name, CloseReason::Expired));
        (nodes.len() + plain.len()) as u64
    }

    fn remove_for_token(&mut self, room: &ChainName, node: Name) {
        let (name, until) = (self.new_name(), self.now.plus_ms(self.policy.retention_ms));
        let blank = Removals { name, nodes: Vec::new(), empty_until: None };
        self.removals.entry(room.clone()).or_insert(blank).nodes.push((node, until));
        let (session, earlier) = (self.session_of(node), self.effects.len());
        self.end_member(node, DepartureReason::Removed); // rule 28
        self.forget(node, CloseReason::Expired);
        // The notice ends the session, in place of the usual closing.
        let is_closing = |effect: &mut Effect| {
            matches!(effect, Effect::Release { why: CloseReason::Expired, .. })
        };
        self.effects.extract_if(earlier.., is_closing).for_each(drop);
        self.deferred.extend(session.map(|it| Effect::Room(it, RoomNotice::TokenChanged)));
    }

    /// Tells a client that has connected of the removed nodes.
    pub(super) fn list_removals(&mut self, request: &SignIn) {
        if let Some(removals) = self.removals.get(&request.chain) {
            let ids = removals.nodes.iter().map(|(node, _)| Serial(*node)).collect();
            self.deferred.push(Effect::Room(request.session, RoomNotice::Removed(ids)));
        }
    }

    /// Follows a client that has joined or left a room.
    pub(super) fn follow_retention(&mut self, room: &ChainName) {
        let is_empty = !self.clients.iter().any(|it| it.chain == *room && it.v2.is_some());
        let end = self.now.plus_ms(self.policy.retention_ms);
        if let Some(it) = self.removals.get_mut(room) {
            it.empty_until = is_empty.then(|| it.empty_until.unwrap_or(end));
        }
    }

    pub(super) fn end_retention(&mut self, room: &ChainName) {
        if let Some(it) = self.removals.get_mut(room) {
            it.empty_until = None;
        }
    }

    pub(super) fn removal_deadlines(&self) -> impl Iterator<Item = (Timestamp, Due)> {
        self.removals.values().flat_map(|it| {
            let ends = it.nodes.iter().map(|(_, until)| *until).chain(it.empty_until);
            ends.map(|end| (end, Due::Forget(it.name)))
        })
    }

    pub(super) fn expire_removals(&mut self, name: Name) {
        let now = self.now;
        for it in self.removals.values_mut().filter(|it| it.name == name) {
            it.nodes.retain(|(_, until)| now < *until);
            it.empty_until.take_if(|until| *until <= now);
        }
        self.removals.retain(|_, it| !it.nodes.is_empty());
    }
}
