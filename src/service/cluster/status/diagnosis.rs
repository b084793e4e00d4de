//! Explains why this instance cannot serve clients: which members are unreachable, why, and what an
//! operator can do. The text appears in `/readyz` and `cluster status`, and is logged whenever it
//! changes, so it must stay the same while the cause does.

use std::{fmt::Write as _, time::Duration};

use openraft::{Instant as _, ServerState, async_runtime::WatchReceiver};

use super::catch_up::CATCHING_UP;
use crate::{
    base::ids::InstanceId,
    cluster::{
        Cluster,
        identity::{handshaker::Roster, peers::Reachability},
        liveness::lease::CUT_OFF_AFTER,
        membership::{bootstrap_status::removed_text, local_member::is_quorum},
        rpc::{PeerRefusal, hello::OLDEST_SERVED},
    },
    registry::Registry,
};

/// Writes at startup take less than this, unless something is wrong.
const SLOW_WRITE: Duration = Duration::from_secs(3);

/// The start of the transport's error when a member's name does not resolve.
const UNRESOLVED: &str = "its name cannot be resolved";

const OTHER_CERTIFICATE: &str = "its certificate belongs to another instance or cluster";

/// The procedure for members whose addresses have changed without a quorum.
const MOVE_PAGE: &str = "see deploy/addresses.md";

impl Cluster {
    /// Returns why the cluster cannot serve clients through this instance; `None` if it can.
    pub fn unready_reason(&self) -> Option<String> {
        let fence = self.fence_state().borrow().clone();
        if let Some(reason) = fence.turned {
            return Some(reason.to_string());
        }
        if let Some((entry, by)) = fence.removed {
            return Some(removed_text(self.instance, entry, by));
        }
        let (voters, reason) = self.diagnose_leader();
        let reason = reason?;
        let reason = self.unheard_leader().unwrap_or(reason);
        // Blame the address only if some member is reachable. Otherwise an outage explains why no
        // member has connected.
        let is_heard = self.members().keys().any(|id| self.is_reached(*id));
        let mismatch = self.local_member().address_mismatch().filter(|_| is_heard);
        let Some((known, started)) = mismatch else {
            return Some(self.no_inbound_reason(&voters).unwrap_or(reason));
        };
        let me = self.instance.0;
        let text = if self.handshaker.place().is_old() {
            // `cluster add` needs a leader.
            let remedy = match self.leader_of_others() {
                Some(_) => format!("run `EMNetChain cluster add {me}={started}` at another member"),
                None => format!(
                    "write {me}={started} in the initial_cluster of every instance and restart \
                     them ({MOVE_PAGE})"
                ),
            };
            format!(
                "the members look for this instance at {known}, but it is started for {started}: \
                 {remedy}, or start it at {known} again"
            )
        } else {
            format!(
                "no member has called this instance yet: they look for it at {known}, and it is \
                 started for {started}"
            )
        };
        let also = if self.reaches_quorum(&voters) { String::new() } else { format!("; {reason}") };
        Some(text + &also)
    }

    /// Describes an instance that reaches a quorum, while no member reaches it. Such an instance
    /// hears no leader, however healthy the cluster is.
    fn no_inbound_reason(&self, voters: &[InstanceId]) -> Option<String> {
        let is_reaching = self.reaches_quorum(voters) && voters != [self.instance];
        (is_reaching && !self.handshaker.place().is_called()).then(|| {
            format!(
                "no member has connected to this instance since it started, although it reaches \
                 them{}",
                self.inbound_advice()
            )
        })
    }

    /// Says what to check if other members cannot connect to this instance.
    fn inbound_advice(&self) -> String {
        let address = self.address(self.instance);
        format!("; check that {address} leads here (a stale DNS answer, a firewall)")
    }

    /// Describes a leader that other members follow, and that this instance does not hear.
    fn unheard_leader(&self) -> Option<String> {
        let leader = self.leader_of_others()?;
        let is_refused = matches!(self.handshaker.peers().reach(leader), Reachability::Refused(_));
        (!is_refused).then(|| {
            format!(
                "instance {} leads the other instances, but its heartbeats do not arrive here",
                leader.0
            )
        })
    }

    /// Describes rules that are too old to serve under, and that this instance may not upgrade yet;
    /// `None` otherwise. Members that do not support the newer rules exit at the upgrade, so the
    /// others must be a quorum. Each reached member has shown its support in the handshake.
    pub(crate) fn blocked_upgrade_reason(&self) -> Option<String> {
        let in_force = self.view().read(Registry::rules);
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        let supports = |id| id == self.instance || self.is_reached(id);
        (in_force < OLDEST_SERVED && !is_quorum(&membership, supports)).then(|| {
            let voters: Vec<_> = membership.membership().voter_ids().map(InstanceId).collect();
            format!(
                "the cluster is at rules version {}, and this release serves only from version \
                 {}; it upgrades the cluster once it reaches a majority of the voters{}",
                in_force.0,
                OLDEST_SERVED.0,
                self.list_unreachable(&voters)
            )
        })
    }

    /// Describes a stalled write to the Raft log; `None` if there is none.
    pub fn disk_stall(&self) -> Option<String> {
        let stuck = self.disk.log.stuck()?;
        Some(format!("a write of the raft log has been pending for {} s", stuck.as_secs()))
    }

    /// Describes for how long clients' requests have been stalled, and why if that is known; `None`
    /// if they are not.
    pub fn proposal_stall(&self) -> Option<String> {
        let stuck = self.proposals.stuck()?;
        let why = self.write_delay_reason(stuck).map_or_default(|why| why + "; ");
        Some(format!("{why}the oldest request has waited for {} s to be written", stuck.as_secs()))
    }

    /// Returns why no leader that could commit is reachable; `None` if such a leader is reachable.
    /// A remote leader that is reachable may accept requests even if its heartbeats do not arrive.
    pub(in crate::cluster) fn no_quorum_reason(&self) -> Option<String> {
        let leader = self.raft.metrics().borrow_watched().current_leader.map(InstanceId);
        let is_there = leader.is_some_and(|id| id != self.instance && self.is_reached(id));
        if is_there { None } else { self.unready_reason() }
    }

    /// Returns the voters, and why this instance has no working leader; `None` if the leader works.
    fn diagnose_leader(&self) -> (Vec<InstanceId>, Option<String>) {
        let states = self.raft.metrics();
        let now = states.borrow_watched();
        let voters: Vec<InstanceId> =
            now.membership_config.membership().voter_ids().map(InstanceId).collect();
        let alone = voters == [self.instance];
        let leads = now.state == ServerState::Leader;
        let is_cut_off = |silence: Option<Duration>| silence.is_none_or(|it| it > CUT_OFF_AFTER);
        let leader = now.current_leader.map(InstanceId);
        let heard =
            if leads { now.last_quorum_acked.map(|at| at.elapsed()) } else { self.lease.silence() };
        drop(now);
        let reason = match leader {
            None => Some(self.no_leader_reason(&voters)),
            Some(_) if leads && (alone || !is_cut_off(heard)) => None,
            Some(_) if leads => Some(format!(
                "no majority of the voters is reachable{}",
                self.list_unreachable(&voters)
            )),
            Some(_) if !is_cut_off(heard) => None,
            Some(leader) => Some(match self.handshaker.peers().reach(leader) {
                Reachability::Reached => format!(
                    "the leader, instance {}, is reachable, but its heartbeats do not arrive{}",
                    leader.0,
                    self.inbound_advice()
                ),
                Reachability::Refused(why) => refused_leader(leader, &self.address(leader), &why),
                // A restarted instance still remembers the leader from before it stopped.
                Reachability::Untried | Reachability::Lost(_) => self.no_leader_reason(&voters),
            }),
        };
        (voters, reason)
    }

    /// Returns why this instance's writes have not been committed after `waited`, although there is
    /// a leader; `None` if no cause is known.
    pub fn write_delay_reason(&self, waited: Duration) -> Option<String> {
        let leader = InstanceId(self.raft.metrics().borrow_watched().current_leader?);
        if !self.members().contains_key(&self.instance) {
            // A learner's log has not reached its own addition, so its addresses are out of date.
            return Some(CATCHING_UP.to_owned());
        }
        let address = self.address(leader);
        match self.handshaker.peers().reach(leader) {
            _ if leader == self.instance => (waited > SLOW_WRITE).then(|| {
                "this instance is the leader, and its writes have not been synced by a quorum yet"
                    .to_owned()
            }),
            Reachability::Lost(why) => Some(unreachable_leader(leader, &address, &explain(&why))),
            Reachability::Refused(why) => Some(refused_leader(leader, &address, &why)),
            Reachability::Untried | Reachability::Reached => (waited > SLOW_WRITE).then(|| {
                format!(
                    "the leader, instance {} ({address}), is reachable but has not committed this \
                     instance's writes",
                    leader.0
                )
            }),
        }
    }

    /// Returns whether a majority of the voters is reachable, counting this instance.
    fn reaches_quorum(&self, voters: &[InstanceId]) -> bool {
        let is_there = |id: &&InstanceId| **id == self.instance || self.is_reached(**id);
        2 * voters.iter().filter(is_there).count() > voters.len()
    }

    /// Returns why there is no leader.
    fn no_leader_reason(&self, voters: &[InstanceId]) -> String {
        if voters.is_empty() {
            return "the cluster has no leader that contacts this instance".to_owned();
        }
        let is_unresolved = |id: &InstanceId| {
            let reach = self.handshaker.peers().reach(*id);
            matches!(reach, Reachability::Lost(why) if why.starts_with(UNRESOLVED))
        };
        // The voter whose name does not resolve may be a working leader, so do not claim that the
        // cluster has none.
        if voters.iter().any(is_unresolved) {
            return format!(
                "this instance hears no leader, and cannot look up every voter{}; check the DNS, \
                 and that the named hosts exist",
                self.list_unreachable(voters)
            );
        }
        if !self.reaches_quorum(voters) {
            let is_untried = |id: &InstanceId| {
                *id != self.instance && self.handshaker.peers().reach(*id) == Reachability::Untried
            };
            if voters.iter().any(is_untried) {
                return "this instance is still connecting to the other voters".to_owned();
            }
            return format!(
                "the cluster has no leader, because no majority of its {} voters is reachable{}",
                voters.len(),
                self.list_unreachable(voters)
            );
        }
        if !voters.contains(&self.instance) {
            return format!(
                "the cluster has no leader that contacts this instance{}",
                self.list_unreachable(voters)
            );
        }
        format!(
            "the cluster has no leader; an election is in progress{}",
            self.list_unreachable(voters)
        )
    }

    /// Returns a member's Raft address.
    pub(crate) fn address(&self, id: InstanceId) -> String {
        self.members().remove(&id).unwrap_or_default().raft_addr
    }

    pub(crate) fn is_reached(&self, id: InstanceId) -> bool {
        self.handshaker.peers().reach(id) == Reachability::Reached
    }

    /// Lists the unreachable members among `ids`, with address, cause and advice; empty if there
    /// are none.
    fn list_unreachable(&self, ids: &[InstanceId]) -> String {
        let members: Roster = self.members();
        let (mut text, mut is_lost) = (String::new(), false);
        for id in ids.iter().filter(|id| **id != self.instance) {
            let why = match self.handshaker.peers().reach(*id) {
                Reachability::Reached => continue,
                Reachability::Untried => "not tried yet".to_owned(),
                Reachability::Lost(why) => {
                    is_lost |= !why.starts_with(UNRESOLVED) && !self.is_known_to_run(*id);
                    explain(&why)
                }
                Reachability::Refused(why) => why,
            };
            let address = members.get(id).map_or("?", |member| member.raft_addr.as_str());
            let before = if text.is_empty() { ": " } else { ", " };
            let _ = write!(text, "{before}{} ({address}): {why}", id.0);
        }
        if is_lost {
            text.push_str(
                "; start what is missing, or replace one whose disk is lost (runbook: Replace a \
                 lost instance; When a majority is lost)",
            );
        }
        // Another instance may have taken over a member's address, and refuses the connection.
        if is_lost || text.contains(PeerRefusal::Target.words()) {
            let _ = write!(text, "; if addresses have changed, {MOVE_PAGE}");
        }
        text
    }
}

/// Describes a leader that can connect to this instance, but not the other way round.
fn unreachable_leader(leader: InstanceId, address: &str, why: &str) -> String {
    let id = leader.0;
    let advice = match why {
        UNRESOLVED => "; check the DNS".to_owned(),
        _ => format!(
            "; if it runs elsewhere, run `EMNetChain cluster transfer-leader` there, and then \
             `EMNetChain cluster add {id}=HOST:PORT` here"
        ),
    };
    format!(
        "the leader, instance {id}, sends heartbeats, but is unreachable at {address}: \
         {why}{advice}"
    )
}

/// Describes a refused handshake with the leader.
fn refused_leader(leader: InstanceId, address: &str, why: &str) -> String {
    format!("requests do not reach the leader, instance {} ({address}): {why}", leader.0)
}

/// Translates an operating system or TLS error for operators.
fn explain(why: &str) -> String {
    let known = [
        (UNRESOLVED, UNRESOLVED),
        ("Connection refused", "nothing listens there (connection refused)"),
        ("certificate expired", "its certificate has expired"),
        ("CertificateExpired", "it does not accept this instance's certificate: it has expired"),
        ("certificate not valid yet", "its certificate is not valid yet (check the clocks)"),
        ("UnknownIssuer", "its certificate is from another CA"),
        // The CAs of two clusters may have the same name. TLS then reports a bad signature instead
        // of an unknown issuer.
        ("BadSignature", "its certificate is from another CA"),
        ("UnknownCA", "it does not accept this instance's certificate: another CA"),
        ("DecryptError", "it does not accept this instance's certificate: another CA"),
        ("NotValidForName", OTHER_CERTIFICATE),
        ("not valid for name", OTHER_CERTIFICATE),
        ("No route to host", "no route to the host"),
        ("Network is unreachable", "no route to the host"),
        ("unexpected end of file", "it closes the connection"),
        ("early eof", "it closes the connection"),
        ("Connection reset", "it closes the connection"),
        ("in time", "no answer from there"),
    ];
    let text = known.iter().find(|(part, _)| why.contains(part)).map(|(_, text)| *text);
    text.map_or_else(|| why.to_owned(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::{InstanceId, explain, unreachable_leader};

    #[test]
    fn a_leader_that_is_heard_and_not_reached_is_named_with_its_address() {
        let told = unreachable_leader(InstanceId(3), "old:7000", "no answer from there");
        for part in
            ["instance 3, sends heartbeats", "unreachable at old:7000: no answer", "add 3=HOST"]
        {
            assert!(told.contains(part), "{told}");
        }
    }

    #[test]
    fn os_and_tls_errors_are_explained_for_operators() {
        for (why, expected) in [
            ("Connection refused (os error 111)", "nothing listens there"),
            ("invalid peer certificate: certificate expired: verification", "has expired"),
            ("received fatal alert: CertificateExpired", "this instance's certificate"),
            ("invalid peer certificate: BadSignature", "from another CA"),
            ("received fatal alert: DecryptError", "another CA"),
            ("invalid peer certificate: certificate not valid for name \"a\"", "another instance"),
            ("no connection in time", "no answer from there"),
            ("its name cannot be resolved: Connection refused", "its name cannot be resolved"),
            ("something else", "something else"),
        ] {
            assert!(explain(why).contains(expected), "{why}: {}", explain(why));
        }
    }
}
