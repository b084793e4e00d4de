//! Begins and ends memberships (rule 28).
//!
//! A membership that has ended never resumes: a client that comes back gets a new rank, above all
//! existing ranks. So the lowest rank of a chain only rises, and a former host does not take its
//! role back.
//!
//! A running member (it has a session and is not being probed) has no deadline. Every other member
//! has a deadline, by which it must be running again.

use crate::{
    base::ids::ChainName,
    registry::{
        Account, ChainMembership, DepartureCause, DepartureReason, MemberChange, Player,
        PlayerDeparture, ProbeState, Profile, Record, Registry, Rules, Serial,
    },
};

/// How long a reported member has to answer its probe, or to resume.
pub(in crate::registry) const REPORTED_GRACE_MS: u64 = 2_000;

/// How long a member whose connection has closed has to resume. It is short, because most such
/// members have exited.
pub(in crate::registry) const DISCONNECTED_GRACE_MS: u64 = 3_000;

/// How long the members of a failed instance have to resume. An instance that freezes or loses
/// power closes no connection, so its clients notice only after a ping interval and a timeout:
/// 25 s.
pub(in crate::registry) const FAILOVER_GRACE_MS: u64 = 30_000;

impl Registry {
    /// Begins the membership of a client that is just joining. The client's serial serves as its
    /// rank.
    pub(in crate::registry) fn first_membership(
        &mut self,
        client: Serial,
    ) -> Option<ChainMembership> {
        let chain = self.client(client).filter(|_| self.rules() >= Rules::V5)?.chain.clone();
        self.applied.member_changes.push(MemberChange::new(chain, client, client, None));
        Some(ChainMembership::confirmed(client))
    }

    /// Returns whether a client is a member, and not away.
    pub(in crate::registry) fn is_present(&self, client: Serial) -> bool {
        self.account_of(client).is_some_and(Account::is_present)
    }

    pub(in crate::registry) fn is_running(&self, client: Serial) -> bool {
        self.account_of(client)
            .is_some_and(|it| it.session.is_some() && it.probe != ProbeState::Pending)
    }

    /// Handles a client that has shown that it is running. A member loses its deadline, and any
    /// other client becomes the newest member.
    pub(in crate::registry) fn confirm_membership(&mut self, client: Serial) {
        self.end_excuse(client);
        let Some(account) = self.account_of(client).filter(|_| self.rules() >= Rules::V5) else {
            return;
        };
        let was_away = account.is_away();
        let rank = match account.membership {
            Some(ChainMembership { until: None, .. }) => return,
            Some(ChainMembership { rank, .. }) => rank,
            None => {
                let (chain, rank) = (account.chain.clone(), self.next_serial());
                self.applied.member_changes.push(MemberChange::new(chain, client, rank, None));
                rank
            }
        };
        self.edit_account(client, |it| it.membership = Some(ChainMembership::confirmed(rank)));
        if was_away {
            self.announce_update(client);
        }
    }

    /// Handles a client that has resumed. With another key, name or data, it is a restarted program
    /// that has lost what it knew as a member or as the host, so it gets a new membership.
    pub(in crate::registry) fn resume_membership(
        &mut self,
        client: Serial,
        old: &Profile,
        new: &Profile,
    ) {
        if !old.is_same_program(new) {
            self.end_membership(client, DepartureCause::Restarted);
            self.skip_earlier_farewells(client);
            // The old process was absent, although its membership may not have timed out yet.
            if self.rules().ends_hold_downs_of_crashed() {
                self.end_hold_downs(client);
            }
        }
        self.confirm_membership(client);
    }

    /// Shortens the membership deadline of a client that was just reported, unless it is running.
    ///
    /// A deadline as near as that of a disconnect stays. Neighbours report a closed session within
    /// a few round trips, and the member may only be changing its network.
    pub(in crate::registry) fn limit_reported_membership(&mut self, client: Serial) {
        let until = self.account_of(client).and_then(|it| it.membership?.until);
        let is_near = self.rules().keeps_deadlines_of_disconnects()
            && until.is_some_and(|until| until <= self.now().plus_ms(DISCONNECTED_GRACE_MS));
        if !self.is_running(client) && !is_near {
            self.limit_membership(client, REPORTED_GRACE_MS);
        }
    }

    /// Makes a membership time out after `grace_ms` at the latest, but not while the client is
    /// excused.
    pub(in crate::registry) fn limit_membership(&mut self, client: Serial, grace_ms: u64) {
        let membership = self.account_of(client).and_then(|it| it.membership);
        let Some(old) = membership.filter(|it| !it.is_away) else { return };
        let end = self.now().plus_ms(grace_ms);
        let end = self.excused_until(client).map_or(end, |excused| excused.max(end));
        let until = Some(old.until.map_or(end, |until| until.min(end)));
        self.edit_account(client, |it| it.membership = Some(ChainMembership { until, ..old }));
    }

    /// Handles the deadline of a client that is not running. Its excuse ends if it has one;
    /// otherwise its membership times out.
    pub(in crate::registry) fn time_out_member(&mut self, client: Serial) {
        if self.account_of(client).is_some_and(Account::is_away) {
            return self.time_out_away_member(client);
        }
        if self.is_excused(client) {
            // A recovery is in progress, so the client may have had to restart its backoff.
            if let Some(end) = self
                .dataset
                .meta
                .recovery_until
                .filter(|end| self.rules().excuses_through_recoveries() && self.now() < *end)
            {
                return self.extend_excuse(client, end);
            }
            self.end_excuse(client);
        } else {
            self.begin_absence(client);
            self.end_hold_downs(client);
            if self.rules() >= Rules::V6 {
                self.remove_if_never_linked(client);
            }
        }
        self.probe_beyond(client);
    }

    pub(in crate::registry) fn end_membership(&mut self, client: Serial, why: DepartureCause) {
        if let Some(change) = self.account_of(client).and_then(|it| it.departure(why.reason())) {
            self.note_departure(client, why);
            self.applied.member_changes.push(change);
            self.edit_account(client, |account| account.membership = None);
        }
    }

    /// Removes the records of a client, which ends its membership.
    pub(in crate::registry) fn remove_client(&mut self, client: Serial, why: DepartureCause) {
        let change = self.account_of(client).and_then(|it| it.departure(why.reason()));
        // A former member has left already, and the end of its record must not hide why.
        if change.is_some() || !self.is_node(client) || matches!(why, DepartureCause::Dismissed(_))
        {
            self.note_departure(client, why);
        }
        self.applied.member_changes.extend(change);
        if let Some(Record::Client(client)) = self.remove(client) {
            self.forget_answers_of(&client);
            self.update_room_retention(&client.chain);
            self.forget_unneeded_farewells(&client.chain);
        }
    }

    fn note_departure(&mut self, client: Serial, cause: DepartureCause) {
        let at = self.now();
        let departure = self.player(client).map(|player| PlayerDeparture { at, player, cause });
        self.applied.departures.extend(departure);
    }

    /// Returns what an operator is shown of a client.
    pub(crate) fn player(&self, client: Serial) -> Option<Player> {
        let (account, user) = (self.account_of(client), self.user_of(client));
        Some(Player::of_client((client, self.client(client)?), account, user))
    }

    /// Makes members of the clients that an upgrade finds running, in the order of joining.
    pub(in crate::registry) fn begin_all_memberships(&mut self) {
        let is_running = |it: &Account| it.session.is_some() && it.probe != ProbeState::Pending;
        for client in self.clients_where(is_running) {
            let membership = ChainMembership::confirmed(client);
            self.edit_account(client, |account| account.membership = Some(membership));
        }
    }

    /// Ends all memberships when a backup is restored. The backup's epochs may be lower than the
    /// epochs that clients have seen since, so every member needs a new rank.
    pub(in crate::registry) fn end_all_memberships(&mut self) {
        for client in self.clients_where(|account| account.membership.is_some()) {
            self.edit_account(client, |account| account.membership = None);
        }
        self.update_removal_orders();
    }

    fn clients_where(&self, is_wanted: impl Fn(&Account) -> bool) -> Vec<Serial> {
        let accounts = self.dataset.records.iter().filter_map(|(_, record)| {
            if let Record::Account(account) = record { Some(account) } else { None }
        });
        accounts.filter(|account| is_wanted(account)).map(|account| account.client).collect()
    }
}

impl Account {
    /// Returns the change that announces the end of its membership; `None` if it is not a member.
    fn departure(&self, why: DepartureReason) -> Option<MemberChange> {
        Some(MemberChange::new(self.chain.clone(), self.client, self.membership?.rank, Some(why)))
    }
}

impl MemberChange {
    fn new(chain: ChainName, client: Serial, rank: Serial, why: Option<DepartureReason>) -> Self {
        Self { chain, client, rank, has_ended: why.is_some(), why }
    }
}
