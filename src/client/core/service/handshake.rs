//! The protocol 2 handshake, from the TCP connection through HELLO to WELCOME, with its timeouts
//! and retryable errors.

use std::{net::SocketAddr, time::Duration};

use super::{ServiceClient, ServiceEvent, session::SessionPhase};
use crate::{
    base::ids::{Endpoint, Part, PartExt as _},
    client::{
        core::action::Action,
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

/// Minimum backoff before a new socket is announced.
const ADDRESS_TAKEN_BACKOFF: Duration = Duration::from_secs(1);

/// How often a node that has been in its chain tries an access token that was refused.
const ACCESS_BACKOFF: Duration = Duration::from_secs(10);

/// Signs of progress count only for this long, so that a faulty instance cannot hold a node for
/// ever.
const PATIENCE_MAX: Duration = Duration::from_secs(10);

impl ServiceClient {
    pub(super) fn await_hello(&mut self) {
        let timeout = self.failover.hello_timeout();
        let hello_by = self.now + self.session.round_trip.timeout(timeout);
        self.session.phase = SessionPhase::AwaitingHello { hello_by };
    }

    /// Restarts the timeout of the handshake, because the instance has shown that it is only slow.
    /// Giving up now would waste its work, and make the node queue again elsewhere. An instance
    /// that is frozen or has no quorum shows no progress, so it is passed as quickly as ever.
    pub(super) fn handle_progress(&mut self) {
        let Some(connected_at) = self.connector.connected_at() else { return };
        if self.now >= connected_at + PATIENCE_MAX {
            return;
        }
        match &mut self.session.phase {
            SessionPhase::AwaitingHello { .. } => self.await_hello(),
            SessionPhase::AwaitingWelcome { welcome_by } => {
                *welcome_by = self.now + self.failover.welcome_timeout();
            }
            SessionPhase::Established | SessionPhase::Idle => {}
        }
    }

    pub(super) fn handle_hello(&mut self, servers: Vec<HostPort>, reflectors: Vec<HostPort>) {
        self.learn_servers(servers);
        if let Some(current) = self.failover.current() {
            self.learn_reflectors(reflectors, current);
        }
        let welcome_by = self.now + self.failover.welcome_timeout();
        self.session.phase = SessionPhase::AwaitingWelcome { welcome_by };
        if self.is_isolated() {
            self.sides.iter_mut().for_each(|side| side.stun.retry_now(self.now));
        }
    }

    pub(super) fn learn_servers(&mut self, mut servers: Vec<HostPort>) {
        let Some(current) = self.failover.current() else { return };
        servers.retain(|server| !is_foreign_loopback(server, current));
        if servers.is_empty() || servers == self.session.servers {
            return;
        }
        let is_other =
            |server: &HostPort| *server != self.url.chain && *server != HostPort::of(current);
        if self.session.servers.is_empty() && servers.iter().any(is_other) {
            self.failover.learn_of_others();
        }
        self.session.servers = servers;
    }

    /// Takes the STUN servers that the instance at `current` has advertised.
    fn learn_reflectors(&mut self, mut reflectors: Vec<HostPort>, current: SocketAddr) {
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
        if reflectors != self.session.reflectors && !self.is_address_confirmed() {
            self.discover_at = self.now;
        }
        self.session.reflectors = reflectors;
    }

    pub(super) fn handle_handshake_timeout(&mut self) {
        match self.session.phase {
            SessionPhase::AwaitingHello { hello_by } if hello_by <= self.now => {
                self.handle_no_hello()
            }
            SessionPhase::AwaitingWelcome { welcome_by } if welcome_by <= self.now => {
                self.failover.welcome_timeouts += 1;
                let text = "it sent no WELCOME in time: it may have no quorum; retrying";
                self.fail_over(Trouble::new(text.to_owned()));
            }
            SessionPhase::AwaitingWelcome { .. }
            | SessionPhase::AwaitingHello { .. }
            | SessionPhase::Idle
            | SessionPhase::Established => {}
        }
    }

    fn handle_no_hello(&mut self) {
        let text = if self.session.was_established || self.failover.has_untried() {
            "it does not answer; trying another instance"
        } else if self.url.scheme == Scheme::Secure {
            "it does not answer in TLS: it is too busy, or has no certificate for clients \
             (--client-tls-cert)"
        } else {
            "it sent no HELLO: it is overloaded, or is no EMNetChain service"
        };
        self.failover.hello_timeouts += 1;
        self.fail_over(Trouble::new(text.to_owned()));
    }

    /// Abandons the current instance. Backoff only begins when all have been tried.
    fn fail_over(&mut self, trouble: Trouble) {
        self.fail_address(trouble);
        if self.failover.has_untried() && !self.failover.round.is_sweeping() {
            self.connector.skip_backoff();
        }
    }

    /// Handles an ERROR. `retry_after` is set if the service considers it temporary.
    pub(super) fn handle_error(&mut self, trouble: Trouble, mut retry_after: Option<Duration>) {
        let session = &mut self.session;
        let code = Code::parse(&trouble.code);
        match code {
            Some(Code::NotReady) if self.failover.has_untried() => return self.fail_over(trouble),
            // A NAT may give two sockets the same public port toward different reflectors. Both
            // keep their mappings alive, so only another socket ends the conflict.
            Some(Code::AddressTaken) => {
                if let Some(part) =
                    Part::BOTH.into_iter().find(|part| part.as_str() == trouble.field)
                    && !self.sides[part].is_linked()
                    && self.sides[part].stun.is_confirmed()
                {
                    self.act(Action::Rebind(part));
                    retry_after = Some(ADDRESS_TAKEN_BACKOFF);
                }
            }
            // The clock went back since the last run. After a WELCOME the error is final, or two
            // programs with one secret would take turns.
            Some(Code::TakenOver)
                if !session.was_established && session.seq_retries < SEQ_RETRIES_MAX =>
            {
                if let Some(highest) = highest_seq(&trouble.text) {
                    session.seq = session.seq.max(highest + SEQ_MARGIN);
                    session.seq_retries += 1;
                    retry_after = Some(Duration::ZERO);
                }
            }
            // The service's text is about the protocol, and cannot know where the secret is kept.
            Some(Code::TakenOver) if session.was_established => {
                let text = "a newer process has joined with the same secret file or identity file; \
                            give each process a file of its own";
                return self.emit(ServiceEvent::Refused(Trouble { text: text.into(), ..trouble }));
            }
            // The application may still supply a new token.
            None if session.was_established && trouble.is_about_access_token() => {
                retry_after = Some(ACCESS_BACKOFF);
            }
            _ if retry_after.is_none() && !session.is_established() && is_of_instance(&trouble) => {
                return self.handle_refusal(trouble);
            }
            Some(_) | None => {}
        }
        let Some(after) = retry_after else { return self.emit(ServiceEvent::Refused(trouble)) };
        if code == Some(Code::NotReady) {
            self.fail_address(trouble);
        } else {
            self.abort_connection(trouble);
        }
        let until = self.now + after.mul_f64(1.0 + self.jitter());
        self.connector.defer_until(until);
    }
}

/// Returns whether an instance gives this final error on its own, and not for the whole cluster.
/// The address may be another of its ports, and it may run another release or lack a new key.
fn is_of_instance(trouble: &Trouble) -> bool {
    matches!(Code::parse(&trouble.code), Some(Code::BadMessage | Code::TooLarge))
        || trouble.is_about_access_token()
}

/// Returns whether a remote instance has advertised an address that would lead to this host.
fn is_foreign_loopback(advertised: &HostPort, instance: SocketAddr) -> bool {
    let is_loopback = advertised.ip().is_some_and(|ip| ip.is_loopback() || ip.is_unspecified());
    is_loopback && !instance.ip().is_loopback()
}
