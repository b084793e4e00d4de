//! The direct paths of a link, from one of the node's own sockets.
//!
//! A datagram that reaches a Linux NAT before the node behind it has sent one leaves a connection
//! entry, which forces that node onto another port. So each end first opens its NAT with a datagram
//! that expires on the way, and checks the neighbour's public address only once the neighbour has
//! done the same.

use std::{net::SocketAddr, time::Duration};

use super::{
    checks::{CheckCredentials, Checks},
    pace::CheckPace,
    scope::AddressScope,
    timing::RoundTrips,
};
use crate::{
    base::clock::Instant,
    client::core::action::{Action, SocketId},
    wire::description::LinkDescription,
};

/// The wait for the neighbour to open its NAT, if that is longer than two round trips.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of a link's direct paths.
#[derive(Debug, Default)]
pub(super) struct DirectPaths {
    /// Present once the neighbour's credentials are known.
    pub(super) checks: Option<Checks>,
    /// The neighbour's address that the NAT was opened for, and our own at that time.
    opened: Option<[SocketAddr; 2]>,
    /// The neighbour's public address, and when it is checked at the latest.
    deferred: Option<(SocketAddr, Instant)>,
}

impl DirectPaths {
    pub(super) fn opened(&self) -> Option<SocketAddr> {
        self.opened.map(|[peer, _]| peer)
    }

    /// Opens the NAT towards `peer`, if that is new. Returns whether it is.
    pub(super) fn open_nat(
        &mut self,
        socket: SocketId,
        peer: SocketAddr,
        scope: &AddressScope,
        actions: &mut Vec<Action>,
    ) -> bool {
        let pair = Some([peer, scope.local.announced]);
        if !scope.is_candidate(peer) || std::mem::replace(&mut self.opened, pair) == pair {
            return false;
        }
        if scope.is_behind_nat_towards(peer) {
            actions.push(Action::OpenNat { socket, to: peer });
        }
        true
    }

    /// Starts to check the candidates of a description, in this end's `round`.
    pub(super) fn add_candidates(
        &mut self,
        remote: &LinkDescription,
        credentials: &CheckCredentials,
        scope: &AddressScope,
        (round, times): (u32, RoundTrips),
        now: Instant,
    ) {
        let checks = self.checks.get_or_insert_with(|| Checks::new(credentials));
        for host in remote.hosts.iter().filter(|it| scope.is_candidate(**it)) {
            checks.add_candidate(*host, true);
        }
        let Some(public) = remote.public.filter(|it| scope.is_candidate(*it)) else { return };
        let own = scope.public().filter(|own| own.is_ipv4() && public.is_ipv4());
        if own.is_none() || (remote.opened, remote.round) == (own, round) {
            checks.add_candidate(public, false);
        } else if self.deferred.is_none_or(|(address, _)| address != public) {
            self.deferred = Some((public, now + times.to_peer(2, OPEN_TIMEOUT)));
        }
    }

    pub(super) fn drive(
        &mut self,
        socket: SocketId,
        pace: CheckPace,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let Some(checks) = &mut self.checks else { return };
        if let Some((public, _)) = self.deferred.take_if(|(_, at)| *at <= now) {
            checks.add_candidate(public, false);
        }
        checks.drive(pace, now, |to, bytes| actions.push(Action::Transmit { socket, to, bytes }));
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.checks.as_ref().and_then(Checks::poll_timeout), self.deferred.map(|(_, at)| at)]
    }
}
