//! The soak's crowd: thousands of members on TLS, in small rooms of their own. They suffer only the
//! faults of the service, so none of them may lose its membership.

use std::{path::Path, time::Duration};

use crate::{
    crowds::{
        instances::{Setup, TlsKey},
        members::Members,
    },
    hosted::{Hosted, INSTANCES},
    is_soak,
    support::eventually,
};

const ROOM_SIZE: usize = 4;

/// The time between two joins. Each member first generates its keys.
const JOIN_INTERVAL: Duration = Duration::from_millis(10);

/// An upper bound on the connections of the soak's other clients.
const OTHER_CONNECTIONS_MAX: usize = 64;

pub(super) struct Bystanders {
    members: Members,
    /// The departures that a restore has caused.
    departures_excused: usize,
}

impl Bystanders {
    pub(super) fn start(hosted: &mut Hosted, ca: &Path) -> Self {
        let setup = Setup {
            instances: INSTANCES.len() as u8,
            tls: Some(TlsKey::P256),
            requires_tokens: true,
            // One thread simulates all members. At normal priority it gets too little CPU time to
            // reconnect them all. The instances, which are not overloaded, then do not extend their
            // recovery period, and the last members time out.
            crowd_niceness: -10,
            ..Setup::default()
        };
        let ca_flag = format!("--ca={}", ca.display());
        let count = if is_soak() { 2000 } else { 100 };
        let mut members = Members::start(&mut hosted.net, setup, Some(&ca_flag), count, ROOM_SIZE);
        members.join(count, JOIN_INTERVAL);
        Self { members, departures_excused: 0 }
    }

    /// Waits until every member has a session, and checks that no member has departed.
    pub(super) fn expect_all_present(&mut self) {
        let is_back = self.members.wait_ready(0);
        let counts = self.members.counts();
        assert!(is_back, "the crowd has not come back: {counts:?}");
        assert_eq!(counts.get("departures heard"), self.departures_excused, "{counts:?}");
    }

    /// Returns how many sessions the members have begun so far.
    pub(super) fn sessions(&mut self) -> usize {
        self.members.counts().get("sessions")
    }

    /// Waits until every member has resumed after a restore, which ends all memberships.
    /// `sessions_before` is the result of [`Self::sessions`] before the restore.
    pub(super) fn expect_restore(&mut self, sessions_before: usize) {
        let is_back = self.members.wait_ready(sessions_before + self.members.count);
        let counts = self.members.counts();
        assert!(is_back, "the crowd has not come back: {counts:?}");
        self.departures_excused = counts.get("departures heard");
    }

    /// Checks that the instances have a connection for each member, and have leaked none.
    pub(super) fn expect_connections(&mut self, hosted: &Hosted) {
        let expected = self.members.count..=self.members.count + OTHER_CONNECTIONS_MAX;
        let open = |id| hosted.at(id, |instance| instance.metric_total("emnetchain_connections"));
        eventually(&format!("the instances have {expected:?} connections"), || {
            expected.contains(&INSTANCES.map(open).iter().sum()).then_some(())
        });
        eprintln!("the crowd: {:?}", self.members.counts());
    }
}
