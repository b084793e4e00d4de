//! Remembers which addresses of the service have failed, and decides when a failure is final.
//!
//! A dial takes the first address that accepts, so a nearby address that accepts and then fails
//! would hide the distant addresses, and those of the other IP family. So when an address refuses
//! the node, or fails a second time, the node *sweeps*: it dials only the addresses that have not
//! failed, until none of them accepts. That ends the *round*, and only then can a refusal be final.

use std::net::SocketAddr;

use super::{ServiceClient, ServiceEvent, connector::Alternatives};
use crate::{
    base::log::info,
    client::{event::Trouble, url::ADDRESSES_MAX},
    wire::v2::Code,
};

/// An address that has accepted a connection, but has not admitted the node.
#[derive(Debug)]
struct AddressFailure {
    at: SocketAddr,
    /// The URL, or the host and port, that led to it.
    name: String,
    trouble: Trouble,
    /// Whether it has sent a final error, which the other instances need not share.
    is_refusal: bool,
}

impl AddressFailure {
    /// Returns whether the address is no chain port, which says nothing about the node's request.
    fn is_wrong_port(&self) -> bool {
        Code::parse(&self.trouble.code) == Some(Code::BadMessage) && self.trouble.field == "msg"
    }
}

/// The failures since the last WELCOME, or since the last dial that no address accepted.
#[derive(Debug, Default)]
pub(super) struct FailureRound {
    /// The latest is last.
    failures: Vec<AddressFailure>,
    is_sweeping: bool,
}

impl FailureRound {
    pub(super) fn is_sweeping(&self) -> bool {
        self.is_sweeping
    }

    /// Returns the addresses that the next dial leaves out.
    pub(super) fn skipped(&self) -> Vec<SocketAddr> {
        self.failures.iter().filter(|_| self.is_sweeping).map(|it| it.at).collect()
    }

    /// Returns the refusal that ends a newcomer. A wrong port ends it only if no other URL may
    /// come to work, but a refused request would also be refused by an instance that is down.
    fn verdict(&self, has_unreached: bool) -> Option<&Trouble> {
        let mut refusals = self.failures.iter().filter(|it| it.is_refusal);
        let is_hopeless = !has_unreached && self.failures.iter().all(|it| it.is_refusal);
        let of_request = refusals.clone().find(|it| !it.is_wrong_port());
        of_request.or_else(|| refusals.find(|_| is_hopeless)).map(|it| &it.trouble)
    }

    /// Returns the latest failure that may pass.
    fn temporary(&self) -> Option<&Trouble> {
        self.failures.iter().rfind(|it| !it.is_refusal).map(|it| &it.trouble)
    }

    /// Returns a trouble with the code of `cause`, whose text names every failure.
    fn describe(&self, cause: Option<&Trouble>, unreached: Option<&Trouble>) -> Trouble {
        let named = match (&self.failures[..], unreached) {
            ([only], None) if !only.trouble.code.is_empty() => only.trouble.text.clone(),
            (all, _) => list_failures(all.iter().map(|it| (&*it.name, &*it.trouble.text))),
        };
        let text = match unreached {
            Some(unreached) if named.is_empty() => return unreached.clone(),
            Some(unreached) => format!("{named}; {}", unreached.text),
            None => named,
        };
        let (code, field) = cause.map_or_default(|it| (it.code.clone(), it.field.clone()));
        Trouble { code, field, text }
    }
}

/// Writes names with their errors, and each error only once: `a, b: refused; c: no answer`.
pub(crate) fn list_failures<'a>(failures: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut groups = Vec::<(Vec<&str>, &str)>::new();
    for (name, error) in failures {
        match groups.iter_mut().find(|(_, known)| *known == error) {
            Some((names, _)) if names.contains(&name) => {}
            Some((names, _)) => names.push(name),
            None => groups.push((vec![name], error)),
        }
    }
    let groups = groups.iter().map(|(names, error)| format!("{}: {error}", names.join(", ")));
    Vec::from_iter(groups).join("; ")
}

impl ServiceClient {
    /// Leaves the current address, whose failure may pass.
    pub(super) fn fail_address(&mut self, trouble: Trouble) {
        self.leave_address(trouble, false);
    }

    /// Leaves the current address, which has answered the handshake with a final error.
    pub(super) fn handle_refusal(&mut self, trouble: Trouble) {
        info!(at = self.failover.name(), %trouble, "an address has refused this node");
        self.leave_address(trouble, true);
    }

    fn leave_address(&mut self, trouble: Trouble, is_refusal: bool) {
        self.close_connection();
        let Some(at) = self.failover.current() else { return };
        let name = self.failover.name().to_owned();
        let is_only = self.failover.alternatives() == Alternatives::None;
        let round = &mut self.failover.round;
        let earlier = round.failures.iter().position(|it| it.at == at);
        let is_repeat = earlier.map(|index| round.failures.remove(index)).is_some();
        round.failures.push(AddressFailure { at, name, trouble, is_refusal });
        if is_only || is_repeat && round.is_sweeping || round.failures.len() > 2 * ADDRESSES_MAX {
            return self.end_round(None);
        }
        round.is_sweeping |= is_refusal || is_repeat;
        if round.is_sweeping {
            self.connector.allow_extra_attempt();
        }
        // An application may take a refusal's trouble for the end.
        if !is_refusal {
            let trouble = round.describe(round.temporary(), None);
            self.set_trouble(Some(trouble));
        }
    }

    /// Handles a dial that no address has accepted. `unreached` names the URLs that it has tried,
    /// and is `None` if a sweep had none left.
    pub(super) fn handle_dial_failure(&mut self, unreached: Option<&Trouble>) {
        let round = &mut self.failover.round;
        // This dial has included the addresses that failed before, so it has later news of them.
        if !round.is_sweeping {
            round.failures.clear();
        }
        if round.is_sweeping || unreached.is_some() {
            self.end_round(unreached);
        }
    }

    fn end_round(&mut self, unreached: Option<&Trouble>) {
        let round = std::mem::take(&mut self.failover.round);
        // A member has been admitted before, so the instance that admits it may only be restarting.
        match round.verdict(unreached.is_some()).filter(|_| !self.session.was_established) {
            Some(verdict) => {
                self.emit(ServiceEvent::Refused(round.describe(Some(verdict), unreached)));
            }
            None => self.set_trouble(Some(round.describe(round.temporary(), unreached))),
        }
    }
}
