//! The calls to the service, as far as both protocols have them in common: the own addresses, when
//! a call is made, what its end means, and the partner that comes of it.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use super::{
    Action, Core, HalfState, LOOK_EVERY, PARTS,
    connector::{Alternatives, CallId},
    link::state::Partner,
    reachability::likely_cause,
    session::CallStage,
    stun::Surroundings,
};
use crate::{
    base::ids::{Endpoint, Part},
    client::{
        event::{Event, Loss, PeerInfo, Trouble},
        url::Scheme,
    },
    wire::{
        AddressPolicy, Object, WireError, allow, chain,
        link::{LeaveId, Tag},
        v2::client::Beyond,
    },
};

/// Between two looks at the own addresses while not even the service's name is understood.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// A name lookup is reported after this time, and still awaited.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);

impl Core {
    pub(super) fn service_is(&mut self, trouble: Option<Trouble>) {
        if self.trouble.as_deref() != trouble.as_ref() {
            self.trouble = trouble.map(Arc::new);
            self.actions.push(Action::Tell(Event::Status(self.status())));
        }
    }

    pub(super) fn look_around(&mut self, around: io::Result<Surroundings>) {
        self.slow_lookup_at = None;
        let around = match around {
            Ok(around) => around,
            Err(error) => {
                self.look_at = self.now + LOOK_AGAIN_AFTER;
                let text = format!("{}: {error}", self.service.chain);
                return self.service_is(Some(Trouble::new(text)));
            }
        };
        if !self.try_use_family(around.local.is_ipv4()) {
            return;
        }
        for part in PARTS {
            let (now, chance) = (self.now, (self.chance)());
            let half = self.half(part);
            if !half.is_up() {
                half.mirror.look(&around, chance, now);
            }
        }
    }

    pub(super) fn prefer_family(&mut self, is_v4: bool) {
        if self.try_use_family(is_v4) {
            (self.prefers_v4, self.look_at) = (is_v4, self.now);
        }
    }

    /// Changes the address family, unless that would break a working link.
    fn try_use_family(&mut self, is_v4: bool) -> bool {
        if self.is_v4 != is_v4 && !self.has_link() {
            self.is_v4 = is_v4;
            PARTS.into_iter().for_each(|part| self.half(part).mirror.reset());
        }
        self.is_v4 == is_v4
    }

    pub(super) fn has_link(&self) -> bool {
        self.tail.is_up() || self.head.is_up()
    }

    /// Does what is due with the service.
    pub(super) fn ask(&mut self) {
        let now = self.now;
        let is_waiting = !self.tail.is_linked() || !self.head.is_linked();
        if is_waiting && self.look_at <= now {
            // A third more or less, so that many nodes do not ask at one time.
            self.look_at = now + LOOK_EVERY.mul_f64(1.0 + self.draw() / 3.0);
            let prefers_v4 = if self.has_link() { self.is_v4 } else { self.prefers_v4 };
            self.actions
                .push(Action::Look { reflectors: self.talk.reflectors.clone(), prefers_v4 });
            self.slow_lookup_at = self.announced.is_none().then_some(now + SLOW_LOOKUP);
        }
        if self.slow_lookup_at.take_if(|at| *at <= now).is_some() && self.trouble.is_none() {
            let text = format!("{}: the name lookup is slow; still waiting", self.service.chain);
            self.service_is(Some(Trouble::new(text)));
        }
        self.handle_handshake_timeout();
        let sockets = [&self.tail, &self.head].map(|half| half.mirror.address());
        let [Some(tail), Some(head)] = sockets else { return };
        if self.talk.is_spoken {
            self.converse([tail, head]);
        } else {
            self.ask_as_legacy([tail, head]);
        }
    }

    /// Calls the chain server, which learns both sockets.
    pub(super) fn connect(&mut self, sockets: [SocketAddr; 2]) {
        (self.announced, self.answers, self.is_head_told) = (Some(sockets), 0, false);
        let (call, chance) = (self.next_call(), self.draw());
        self.inquiry.begin(call, self.now, chance);
        self.talk.restart();
        let words = match self.service.scheme {
            Scheme::Legacy => chain::request(sockets),
            Scheme::Plain | Scheme::Secure => {
                self.talk.connect(sockets, self.is_address_confirmed())
            }
        };
        let mut to = vec![self.service.chain.clone()];
        to.extend(self.talk.servers.iter().cloned());
        let (tried, is_v4) = (self.failover.tried.clone(), self.is_v4);
        self.actions.push(Action::Call { call, to, tried, is_v4, words });
    }

    pub(super) fn next_call(&mut self) -> CallId {
        self.calls += 1;
        CallId(self.calls)
    }

    pub(super) fn reached(&mut self, call: CallId, at: SocketAddr, alternatives: Alternatives) {
        let now = self.now;
        let all = [&mut self.inquiry, &mut self.tail.inquiry, &mut self.head.inquiry];
        all.into_iter().for_each(|inquiry| inquiry.reach(call, now));
        if self.inquiry.call() == Some(call) {
            return self.handle_connected(at, alternatives);
        }
        for part in PARTS {
            let half = self.half(part);
            if half.inquiry.call() == Some(call) {
                if half.beyond == Beyond::Nodes {
                    half.beyond = Beyond::Gap;
                }
                self.service_is(None);
            }
        }
    }

    /// Takes a message of the service, or bytes that are none.
    pub(super) fn said(&mut self, call: CallId, said: Result<Object, WireError>) {
        if self.inquiry.call() == Some(call) {
            return self.hear_service(said);
        }
        for part in PARTS {
            if let (Some(asked), Ok(answer)) = (self.half(part).inquiry.call(), &said)
                && asked == call
            {
                self.told_by_reconnect(part, answer);
            }
        }
    }

    /// Hears that a call is over; `why` if the service was not reached by it.
    pub(super) fn call_ended(&mut self, call: CallId, why: Option<String>) {
        let (now, chance) = (self.now, self.draw());
        if self.inquiry.call() == Some(call) {
            self.inquiry.end(now, chance);
            let stage = std::mem::replace(&mut self.talk.stage, CallStage::Silent);
            let port = "the URL names the port of -chain-addr, usually 8081";
            if let Some(why) = why {
                let text = format!("{why}; see that the service runs there: {port}");
                self.service_is(Some(Trouble::new(text)));
            } else if matches!(stage, CallStage::Reached { .. }) {
                let text =
                    format!("{} closed the connection without a reply: {port}", self.service.chain);
                self.service_is(Some(Trouble::new(text)));
            }
            return self.connect_ended();
        }
        for part in PARTS {
            let inquiry = &mut self.half(part).inquiry;
            if inquiry.call() != Some(call) {
                continue;
            }
            inquiry.end(now, chance);
            if let Some(why) = &why {
                let text = format!("{why}; set the repair server in the URL with ?dis=HOST:PORT");
                self.service_is(Some(Trouble::new(text)));
            }
        }
    }

    /// Ends the call to the chain server, which is good for nothing.
    pub(super) fn give_up(&mut self, trouble: Trouble) {
        let chance = self.draw();
        self.actions.extend(self.inquiry.call().map(Action::HangUp));
        self.inquiry.end(self.now, chance);
        self.talk.stage = CallStage::Silent;
        self.service_is(Some(trouble));
    }

    /// Links a side with the partner that the service named. Returns false if datagrams must not go
    /// there.
    pub(super) fn meet(&mut self, part: Part, peer: PeerInfo) -> bool {
        let Some([tail, head]) = self.announced else { return false };
        let socket = peer.socket;
        let named = Endpoint { ip: socket.ip(), port: socket.port() };
        // The original may name our own sockets, or any text that another client announced.
        let is_fit = allow(AddressPolicy::Any, head.ip(), &named).is_ok();
        if socket == tail || socket == head {
            return false;
        }
        self.set_beyond(part, Beyond::Nodes);
        let obstacle = if is_fit {
            self.key.is_weak_with(&peer.key.0).then_some("its X25519 key gives an all-zero secret")
        } else {
            Some(likely_cause(head.ip(), socket.ip()))
        };
        if let Some(cause) = obstacle {
            if !self.half(part).is_up() {
                self.report_unreachable(part, &peer, cause);
            }
            return false;
        }
        let peer = Arc::new(peer);
        if let Some(partner) = self.half(part).partner()
            && partner.peer.socket == socket
            && (partner.peer.key == peer.key || partner.link_key.is_none() || peer.key.0.is_empty())
        {
            // The service repeats itself, or knows more of it. A link keeps its key.
            partner.peer = peer;
            return true;
        }
        // The service knows best: another neighbour was told of us, and waits.
        self.lose(part, Loss::Replaced, None);
        // 0 stands for an unknown tag.
        let (now, mine) = (self.now, Tag((self.chance)() as u64 | 1));
        let partner = Partner::new(peer, mine, &self.key, now);
        self.half(part).state = HalfState::Linked(Box::new(partner));
        true
    }

    /// Has a side tell the service that its partner is gone, by an id that no other node knows.
    pub(super) fn mark_lost(&mut self, part: Part) {
        let id = LeaveId((self.chance)());
        self.half(part).state = HalfState::Lost(id);
    }
}
