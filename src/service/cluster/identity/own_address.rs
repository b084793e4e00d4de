//! Detects that this instance was started at a different address than the membership records.
//!
//! Such an instance reaches its peers, but they cannot reach it: it receives nothing from the
//! leader, and if it led, they could not write. The flags alone prove nothing, because the member
//! list may predate a move and a port may be forwarded. So the address counts as wrong only if the
//! flags differ from the membership *and* no member has connected since startup. Members contact
//! each other once a second.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use crate::base::clock;

/// How long after startup the members have to connect, before the diagnosis tells the operator to
/// correct this instance's address.
const CALLED_WITHIN: Duration = Duration::from_secs(4);

/// This instance's listening address, and whether a member has connected to it. Clones share their
/// state.
#[derive(Clone, Debug)]
pub struct OwnAddress(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    since: Instant,
    listening: OnceLock<SocketAddr>,
    called: AtomicBool,
}

impl Default for OwnAddress {
    fn default() -> Self {
        let (listening, called) = (OnceLock::new(), AtomicBool::new(false));
        Self(Arc::new(Inner { since: clock::now(), listening, called }))
    }
}

impl OwnAddress {
    /// Records this instance's raft listener. Without a listener, its address is never wrong.
    pub fn listens_at(&self, address: SocketAddr) {
        self.0.listening.get_or_init(|| address);
    }

    /// Records that a member has connected to this instance.
    pub fn called(&self) {
        self.0.called.store(true, Ordering::Release);
    }

    /// Returns whether a member has connected to this instance since it started.
    pub(in crate::cluster) fn is_called(&self) -> bool {
        self.0.called.load(Ordering::Acquire)
    }

    /// Returns whether the members have had enough time since startup to connect to this instance.
    pub fn is_old(&self) -> bool {
        clock::now().saturating_duration_since(self.0.since) > CALLED_WITHIN
    }

    /// Returns the address that this instance was started with, if it differs from the address in
    /// the membership (`known`) and no member has connected. `listed` is this instance's entry in
    /// the configured member list.
    pub fn differing(&self, listed: Option<&str>, known: &str) -> Option<String> {
        let listening = *self.0.listening.get()?;
        if self.is_called() {
            return None;
        }
        differing(listening, listed, known)
    }
}

fn differing(listening: SocketAddr, listed: Option<&str>, known: &str) -> Option<String> {
    let is_any = listening.ip().is_unspecified();
    let listed = listed.filter(|at| !at.is_empty());
    let is_another_port = !known.ends_with(&format!(":{}", listening.port()));
    if known.is_empty() || known == listening.to_string() {
        return None;
    }
    match listed {
        // With a wildcard listener or a listed host name, only the member list says how peers reach
        // this instance. The list may predate a move, though.
        Some(listed) if listed != known && (is_any || listed.parse::<SocketAddr>().is_err()) => {
            Some(listed.to_owned())
        }
        Some(_) if is_any => None,
        None if is_any => is_another_port.then(|| format!("HOST:{}", listening.port())),
        // A host name may resolve to the listening address, so compare only the ports.
        Some(_) | None if known.parse::<SocketAddr>().is_err() => {
            is_another_port.then(|| listening.to_string())
        }
        Some(_) | None => Some(listening.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configured_address_is_compared_with_the_membership() {
        for (listening, listed, known, expected) in [
            ("10.0.0.2:7000", Some("10.0.0.2:7000"), "10.0.0.2:7000", None),
            // The instance has moved, and its member list is outdated, updated or absent.
            ("10.0.0.2:7001", Some("10.0.0.2:7000"), "10.0.0.2:7000", Some("10.0.0.2:7001")),
            ("10.0.0.2:7001", Some("10.0.0.2:7001"), "10.0.0.2:7000", Some("10.0.0.2:7001")),
            ("10.0.0.9:7000", None, "10.0.0.2:7000", Some("10.0.0.9:7000")),
            ("10.0.0.9:7000", Some("new:7000"), "old:7000", Some("new:7000")),
            ("0.0.0.0:7000", Some("new:7000"), "old:7000", Some("new:7000")),
            ("0.0.0.0:7001", None, "old:7000", Some("HOST:7001")),
            ("10.0.0.2:7001", Some("old:7000"), "old:7000", Some("10.0.0.2:7001")),
            // The membership has the new address, and only the member list is outdated.
            ("10.0.0.9:7000", Some("10.0.0.2:7000"), "10.0.0.9:7000", None),
            // A name or a wildcard stands for any address.
            ("10.0.0.2:7000", Some("host:7000"), "host:7000", None),
            ("10.0.0.2:7000", None, "host:7000", None),
            ("0.0.0.0:7000", Some("10.0.0.2:7000"), "10.0.0.2:7000", None),
            ("0.0.0.0:7000", None, "10.0.0.2:7000", None),
            ("10.0.0.2:7000", None, "", None),
        ] {
            let told = differing(listening.parse().unwrap(), listed, known);
            assert_eq!(told.as_deref(), expected, "{listening} {listed:?} {known}");
        }
    }

    #[test]
    fn a_connection_from_a_member_confirms_the_own_address() {
        let place = OwnAddress::default();
        assert_eq!(place.differing(None, "127.0.0.1:1"), None, "it listens nowhere");
        place.listens_at("127.0.0.1:2".parse().unwrap());
        assert_eq!(place.differing(None, "127.0.0.1:1").as_deref(), Some("127.0.0.1:2"));
        place.called();
        assert_eq!(place.differing(None, "127.0.0.1:1"), None);
    }
}
