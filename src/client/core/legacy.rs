//! The questions of the legacy protocol: CONNECT for both sides, and RECONNECT for a side that has
//! lost its neighbour. Each is a call of its own, which is over when it is answered.

use std::net::SocketAddr;

use super::{Action, Core, HalfState, JOIN_AGAIN_AFTER, PARTS, session::CallStage};
use crate::{
    base::ids::Part,
    client::{
        event::{Loss, Trouble},
        url::Scheme,
    },
    wire::{Object, chain, repair, v2::client::Beyond},
};

impl Core {
    /// Asks what has to be asked and is not.
    pub(super) fn ask_as_legacy(&mut self, sockets: [SocketAddr; 2]) {
        let now = self.now;
        let is_waiting = !self.tail.is_linked() || !self.head.is_linked();
        let is_moved = self.announced.is_some_and(|announced| announced != sockets);
        let asked_at = self.tail.inquiry.asked_at().zip(self.head.inquiry.asked_at());
        let is_alone = asked_at.is_some_and(|(one, two)| now >= one.max(two) + JOIN_AGAIN_AFTER);
        if (is_moved && is_waiting) || is_alone {
            self.join_again();
        }
        let is_joining =
            [&self.tail, &self.head].map(|half| matches!(half.state, HalfState::Joining));
        if is_joining != [false; 2] && self.inquiry.is_free(now) {
            self.connect(sockets);
        }
        for (part, socket) in PARTS.into_iter().zip(sockets) {
            let half = self.half(part);
            let HalfState::Lost(id) = half.state else { continue };
            if half.inquiry.is_free(now) {
                let (call, chance) = (self.next_call(), self.draw());
                self.half(part).inquiry.begin(call, now, chance);
                let (to, words) = (vec![self.service.dis.clone()], repair::request(id, socket));
                let (tried, is_v4) = (Vec::new(), self.is_v4);
                self.actions.push(Action::Call { call, to, tried, is_v4, words });
            }
        }
    }

    /// Takes an answer to CONNECT. It has no number, so the service speaks the legacy protocol.
    pub(super) fn told_by_connect(&mut self, answer: &Object) {
        let Some((part, socket)) = chain::parse_reply(answer) else {
            return self.hear_stranger();
        };
        let (at, name) = (&self.service.chain, &self.service.name);
        let is_secure = self.service.scheme == Scheme::Secure;
        if is_secure || !name.is_empty() {
            let text = match is_secure {
                true => format!("{at} speaks the legacy protocol, and emnets:// is for protocol 2"),
                false => format!("{at} has one chain only; leave /{name} out of the URL"),
            };
            return self.refuse(Trouble::new(text));
        }
        (self.talk.is_spoken, self.talk.stage, self.id) = (false, CallStage::Silent, None);
        self.service_is(None);
        self.failover.succeeded();
        // This protocol has no message for an end of the chain: the side just gets no answer.
        if matches!(self.half(part.opposite()).state, HalfState::Joining) {
            self.set_beyond(part.opposite(), Beyond::End);
        }
        let is_fit = self.meet(part, socket.into());
        self.is_head_told |= is_fit && part == Part::Head;
        if is_fit {
            let asked = self.half(part).inquiry.reset();
            self.actions.extend(asked.map(Action::HangUp));
        }
        self.answers += 1;
        if let Some(call) = self.inquiry.call().filter(|_| self.answers == 2) {
            self.actions.push(Action::HangUp(call));
            self.call_ended(call, None);
        }
    }

    /// Takes the answer to RECONNECT.
    pub(super) fn told_by_reconnect(&mut self, part: Part, answer: &Object) {
        let Some(socket) = repair::parse_reply(answer) else { return };
        self.meet(part, socket.into());
        let (now, chance) = (self.now, self.draw());
        let inquiry = &mut self.half(part).inquiry;
        let asked = inquiry.call();
        inquiry.end(now, chance);
        self.actions.extend(asked.map(Action::HangUp));
    }

    /// The service closes a CONNECT behind the head's neighbour when it has none to name for the
    /// tail: this is the first of its chain. A CONNECT would not ask for its tail again.
    pub(super) fn connect_ended(&mut self) {
        let is_first = self.is_head_told && matches!(self.tail.state, HalfState::Joining);
        if is_first && !self.talk.is_spoken {
            self.mark_lost(Part::Tail);
        }
    }

    /// Joins as a new node does.
    fn join_again(&mut self) {
        for part in PARTS {
            self.lose(part, Loss::Moved, None);
            let half = self.half(part);
            half.state = HalfState::Joining;
            let asked = half.inquiry.reset();
            self.actions.extend(asked.map(Action::HangUp));
        }
        let asked = self.inquiry.reset();
        self.actions.extend(asked.map(Action::HangUp));
        self.announced = None;
    }
}
