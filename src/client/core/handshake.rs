//! From the TCP connection to WELCOME: HELLO, timeouts, and the errors that are worth a retry.

use std::{net::SocketAddr, time::Duration};

use super::{Action, Core, PARTS, connector::Alternatives, session::CallStage, stun::Mirror};
use crate::{
    base::ids::{Endpoint, Part},
    client::{
        event::Trouble,
        url::{HostPort, Scheme},
    },
    wire::{
        AddressPolicy, allow,
        v2::{Code, client::highest_seq},
    },
};

/// Times that a starting node raises its `seq` above the one that the service has stored.
const SEQ_RETRIES_MAX: u32 = 3;

/// Keeps the raised `seq` ahead of the reconnects of an earlier program that is still running.
const SEQ_MARGIN: u64 = 1000;

/// Least wait before a rejected address is announced again.
const BAD_ADDRESS_BACKOFF: Duration = Duration::from_secs(1);

impl Core {
    pub(super) fn handle_connected(&mut self, at: SocketAddr, alternatives: Alternatives) {
        self.failover.connected(at, alternatives);
        if self.service.scheme == Scheme::Legacy {
            return self.service_is(None);
        }
        let hello_by = self.now + self.failover.hello_timeout(self.may_be_legacy());
        self.talk.stage = CallStage::Reached { hello_by };
    }

    fn may_be_legacy(&self) -> bool {
        !self.talk.is_spoken
            && self.service.scheme != Scheme::Secure
            && self.service.name.is_empty()
    }

    pub(super) fn handle_hello(&mut self, servers: Vec<HostPort>, reflectors: Vec<HostPort>) {
        self.learn_servers(servers);
        self.learn_reflectors(reflectors);
        let welcome_by = self.now + self.failover.welcome_timeout();
        (self.talk.is_spoken, self.talk.stage) = (true, CallStage::Greeted { welcome_by });
        let (now, is_isolated) = (self.now, self.is_isolated());
        for part in PARTS {
            if is_isolated {
                self.half(part).mirror.retry_now(now);
            }
            let asked = self.half(part).inquiry.reset();
            self.actions.extend(asked.map(Action::HangUp));
        }
    }

    pub(super) fn learn_servers(&mut self, mut servers: Vec<HostPort>) {
        let Some(current) = self.failover.current() else { return };
        servers.retain(|server| !is_foreign_loopback(server, current));
        if servers.is_empty() || servers == self.talk.servers {
            return;
        }
        let is_other =
            |server: &HostPort| *server != self.service.chain && *server != HostPort::of(current);
        if self.talk.servers.is_empty() && servers.iter().any(is_other) {
            self.failover.learn_of_others();
        }
        self.talk.servers = servers;
    }

    fn learn_reflectors(&mut self, mut reflectors: Vec<HostPort>) {
        let Some(current) = self.failover.current() else { return };
        // An instance behind a 1:1 NAT knows its port, but only its private address.
        let same_host = reflectors.iter().map(|at| HostPort::of((current.ip(), at.port).into()));
        let mut same_host: Vec<_> = same_host.collect();
        same_host.dedup();
        reflectors.retain(|at| {
            let endpoint = at.ip().map(|ip| Endpoint { ip, port: at.port });
            endpoint.is_none_or(|it| allow(AddressPolicy::Any, current.ip(), &it).is_ok())
                && !is_foreign_loopback(at, current)
        });
        reflectors.extend(same_host);
        if reflectors != self.talk.reflectors && !self.is_address_confirmed() {
            self.look_at = self.now;
        }
        self.talk.reflectors = reflectors;
    }

    pub(super) fn handle_rebound(&mut self, part: Part, port: u16) {
        self.half(part).mirror = Mirror::new(port);
        self.look_at = self.now;
    }

    /// Returns whether STUN has confirmed the addresses of both sockets.
    pub(super) fn is_address_confirmed(&self) -> bool {
        self.tail.mirror.is_confirmed() && self.head.mirror.is_confirmed()
    }

    pub(super) fn handle_handshake_timeout(&mut self) {
        let Some(at) = self.failover.current() else { return };
        match self.talk.stage {
            CallStage::Reached { hello_by } if hello_by <= self.now => self.handle_no_hello(at),
            CallStage::Greeted { welcome_by } if welcome_by <= self.now => {
                self.failover.welcome_timeouts += 1;
                let text = format!("{at} sent no WELCOME in time: it may have no quorum; retrying");
                self.fail_over(Trouble::new(text));
            }
            CallStage::PresumedLegacy { recheck_at } if recheck_at <= self.now => {
                self.fail_over(Trouble::new(format!("{at} is silent; trying another address")));
            }
            CallStage::Greeted { .. }
            | CallStage::PresumedLegacy { .. }
            | CallStage::Reached { .. }
            | CallStage::Silent
            | CallStage::Welcome => {}
        }
    }

    fn handle_no_hello(&mut self, address: SocketAddr) {
        let (at, name) = (&self.service.chain, &self.service.name);
        let text = if self.talk.is_spoken || self.failover.has_untried() {
            format!("{address} does not answer; trying another instance")
        } else if self.service.scheme == Scheme::Secure {
            format!(
                "{at} does not answer in TLS: it is too busy, or has no certificate for clients \
                 (--client-tls-cert)"
            )
        } else if !name.is_empty() {
            format!(
                "{at} sent no HELLO: it is overloaded, or too old for named chains; in that case \
                 leave /{name} out of the URL"
            )
        } else {
            self.talk.stage = match self.failover.schedule_recheck() {
                Some(after) => CallStage::PresumedLegacy { recheck_at: self.now + after },
                None => CallStage::Silent,
            };
            return self.service_is(None);
        };
        self.failover.hello_timeouts += 1;
        self.fail_over(Trouble::new(text));
    }

    /// Abandons the current instance. Backoff only begins when all have been tried.
    fn fail_over(&mut self, trouble: Trouble) {
        self.give_up(trouble);
        if self.failover.has_untried() {
            self.inquiry.skip_backoff();
        }
    }

    /// Handles an ERROR. `retry_after` is set if the service considers it temporary.
    pub(super) fn handle_error(&mut self, mut trouble: Trouble, mut retry_after: Option<Duration>) {
        let talk = &mut self.talk;
        match Code::parse(&trouble.code) {
            Some(Code::NotReady) if self.failover.has_untried() => return self.fail_over(trouble),
            // STUN may still answer, or the address has changed since it did.
            Some(Code::BadAddress) if !talk.announced_confirmed || talk.was_welcome => {
                if !talk.announced_confirmed {
                    trouble.text += "; no STUN server has answered yet: UDP may be blocked \
                                     (usually port 3478), or the service has STUN off (then name a \
                                     server with ?udp=)";
                }
                talk.awaits_address = true;
                (self.look_at, retry_after) = (self.now, Some(BAD_ADDRESS_BACKOFF));
            }
            // A NAT may give two sockets the same public port toward different reflectors. Both
            // keep their mappings alive, so only another socket ends the conflict.
            Some(Code::AddressTaken) => {
                if let Some(part) = PARTS.into_iter().find(|part| part.as_str() == trouble.field)
                    && self.half(part).partner().is_none()
                    && self.half(part).mirror.is_confirmed()
                {
                    self.actions.push(Action::Rebind(part));
                    retry_after = Some(BAD_ADDRESS_BACKOFF);
                }
            }
            // The clock went back since the last run. After a WELCOME the error is final, or two
            // programs with one secret would take turns.
            Some(Code::TakenOver) if !talk.was_welcome && talk.seq_retries < SEQ_RETRIES_MAX => {
                if let Some(highest) = highest_seq(&trouble.text) {
                    talk.seq = talk.seq.max(highest + SEQ_MARGIN);
                    talk.seq_retries += 1;
                    retry_after = Some(Duration::ZERO);
                }
            }
            Some(_) | None => {}
        }
        let Some(after) = retry_after else { return self.refuse(trouble) };
        self.give_up(trouble);
        let until = self.now + after.mul_f64(1.0 + self.draw());
        self.inquiry.hold(until);
    }
}

/// Returns whether a remote instance has advertised an address that would lead to this host.
fn is_foreign_loopback(advertised: &HostPort, instance: SocketAddr) -> bool {
    let is_loopback = advertised.ip().is_some_and(|ip| ip.is_loopback() || ip.is_unspecified());
    is_loopback && !instance.ip().is_loopback()
}
