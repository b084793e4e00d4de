//! What rules version 14 adds: nodes and plain JSON clients are in different chains (rule 45).

use emnetchain_common::base::ids::{ChainName, Socket, Source};
use emnetchain_service::registry::Rules;

use super::{Asker, Chain, Model, Name, PARTS, Partner, Past, Planted, Run, at, owns_any};

impl Model {
    pub(super) fn is_v14(&self) -> bool {
        self.rules >= Rules::V14
    }

    /// Returns the chain that a plain JSON client joins.
    pub(super) fn plain_chain(&self, room: &ChainName) -> Chain {
        Chain { room: room.clone(), is_plain: self.is_v14() && self.planted != Planted::KindsMix }
    }

    /// Whether a RECONNECT is refused because its socket is a node's, and is not free.
    pub(super) fn is_kept_by_node(&self, socket: &Socket, source: Source) -> bool {
        self.is_v14()
            && self.planted != Planted::IdsReachNodes
            && self.node_with(socket).is_some_and(|node| !self.has_free_sockets(node, source))
    }

    fn node_with(&self, socket: &Socket) -> Option<Name> {
        let mut nodes = self.clients.iter().filter(|client| client.v2.is_some());
        nodes.find(|node| owns_any(node, std::slice::from_ref(socket))).map(|node| node.name)
    }

    fn is_node(&self, name: Name) -> bool {
        self.client(name).v2.is_some()
    }

    pub(super) fn raise(&mut self, rules: Rules) {
        let was_v14 = self.is_v14();
        self.rules = self.rules.max(rules);
        if self.is_v14() && !was_v14 && self.planted != Planted::RoomsStayMixed {
            self.conclude_mixed_offers();
            self.end_mixed_partnerships();
            let is_deleted = |answer: &&super::Answer| {
                self.node_with(&answer.partner).is_some()
                    && self.legacy_owner(answer.source, &answer.socket).is_none()
            };
            self.answers = self.answers.iter().filter(|it| !is_deleted(it)).cloned().collect();
            self.split_runs();
        }
    }

    fn conclude_mixed_offers(&mut self) {
        for ask in self.asks.clone() {
            let is_node = |by: &Asker| matches!(by, Asker::Client(name, _) if self.is_node(*name));
            let other = ask.offered.and_then(|other| self.find(other));
            if other.is_some_and(|other| is_node(&other.by) != is_node(&ask.by)) {
                self.conclude_offer(ask.name); // rule 15
            }
        }
    }

    fn end_mixed_partnerships(&mut self) {
        for client in self.clients.clone() {
            let is_node = client.v2.is_some();
            for part in PARTS {
                let ends = match &client.partners[at(part)] {
                    Partner::None => false,
                    Partner::Linked(other, _) => self.is_node(*other) != is_node,
                    Partner::Paired(socket) => is_node || self.node_with(socket).is_some(),
                };
                if ends {
                    let client = self.client_mut(client.name);
                    (client.partners[at(part)], client.pasts[at(part)]) =
                        (Partner::None, Past::Lost);
                }
            }
        }
    }

    fn split_runs(&mut self) {
        for Run { chain, cut, clients } in std::mem::take(&mut self.runs) {
            let (nodes, plain) = clients.into_iter().partition(|name| self.is_node(*name));
            let of_plain = Chain { is_plain: true, ..chain.clone() };
            self.runs.push(Run { chain, cut, clients: nodes });
            self.runs.push(Run { chain: of_plain, cut, clients: plain });
        }
        self.runs.retain(|run| !run.clients.is_empty());
    }
}
