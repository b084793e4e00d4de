//! Transfers the leadership (section 3.10 of the Raft dissertation): the leader pauses its writes,
//! waits until the successor has its whole log, and tells the successor to campaign at once.
//!
//! openraft has a call for this, but if the transfer fails, the leader writes again only after an
//! election. So the leader's own Raft is not told of the transfer. It leads until it sees the
//! successor's higher term, and a failed transfer ends when the pause does.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::{
    Raft, ServerState, async_runtime::WatchReceiver, errors::Fatal, raft::TransferLeaderRequest,
};
use tokio::time::{sleep, timeout, timeout_at};

use super::{
    ChangeError, Leading, PAUSE, PROMOTE_LAG_MAX, find, is_caught_up, is_leaving, lag, node,
    not_a_member,
};
use crate::{
    base::{clock, ids::InstanceId},
    cluster::{
        liveness::lease::FRESH,
        rpc::{CallError, Introduce},
    },
    storage::{
        StateMachine,
        raft_types::{LogId, TypeConfig, Vote},
    },
};

/// Longest wait for a new leader to appear.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// On fast disks, the longest pause of writes for each of two steps: until the successor has the
/// whole log, and until its campaign reaches this leader.
const STEP_TIMEOUT: Duration = Duration::from_millis(1500);

/// Twice the successor's sync time is added to `STEP_TIMEOUT`. A longer sync time counts as this
/// much.
const SYNC_TIME_MAX: Duration = Duration::from_millis(1500);

/// What a transfer does if the successor does not get the leader's whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Urgency {
    /// The transfer is abandoned.
    Orderly,
    /// The successor campaigns with the log that it has, because this leader cannot do its job. If
    /// another voter has a longer log, the campaign fails, but its term still deposes this leader.
    Forced,
}

/// Makes this follower grant votes although its lease for the leader of `vote` has not expired.
///
/// This is a workaround, because openraft has no call that ends a lease. A leadership transfer does
/// (section 4.2.3 of the Raft dissertation), and naming the leader as its target makes no instance
/// campaign.
pub(in crate::cluster) async fn end_lease(
    raft: &Raft<TypeConfig, StateMachine>,
    vote: Vote,
) -> Result<(), Fatal<TypeConfig>> {
    let request = TransferLeaderRequest::new(vote, vote.leader_id.node_id, None);
    raft.handle_transfer_leader(request).await.map(drop)
}

impl Leading<'_> {
    /// Transfers the leadership to a voter, or to the best voter that can take it.
    pub(super) async fn transfer(&self, to: Option<InstanceId>) -> Result<String, ChangeError> {
        let me = InstanceId(*self.raft.node_id());
        let to = match to {
            Some(to) if to == me => return Ok(format!("instance {} leads", me.0)),
            // Refuse a target that could serve fewer instances, because it would soon hand the
            // leadership on again.
            Some(to) => self.fit_to_lead(to, true).await?,
            None => self.best_successor().await.ok_or_else(|| {
                self.refusal("no other voter is reachable and caught up".to_owned())
            })?,
        };
        self.hand_over(to, Urgency::Orderly).await?;
        Ok(format!("instance {} leads", to.0))
    }

    /// Hands the leadership to a voter, and waits until that voter leads.
    pub(in crate::cluster) async fn hand_over(
        &self,
        to: InstanceId,
        urgency: Urgency,
    ) -> Result<(), ChangeError> {
        let (raft, id) = (self.raft, to.0);
        let vote = raft.metrics().borrow_watched().vote;
        // If this leader has been replaced meanwhile, the target may lead after all, so the refusal
        // is not final.
        if let Err(refusal) = self.start_campaign(to, vote, urgency).await
            && self.leads_under(vote)
        {
            return Err(refusal);
        }
        let waiting = async {
            while !self.is_known_to_lead(to, vote) {
                sleep(PAUSE / 5).await;
            }
        };
        timeout(TRANSFER_TIMEOUT, waiting).await.map_err(|_| {
            let now = raft.metrics().borrow_watched().current_leader;
            let leads = now.map_or_else(
                || "there is no leader at the moment".to_owned(),
                |leader| format!("instance {leader} leads"),
            );
            // The successor was told to campaign, and may still win.
            ChangeError::Unknown(format!("instance {id} has not taken the leadership; {leads}"))
        })
    }

    /// Pauses writes, and asks a voter to campaign. Returns a refusal only if it is certain that
    /// the voter will not campaign.
    async fn start_campaign(
        &self,
        to: InstanceId,
        vote: Vote,
        urgency: Urgency,
    ) -> Result<(), ChangeError> {
        let refusal = |why: &str| self.refusal(format!("instance {} {why}", to.0));
        let _pause = self.state.pause_writes().await;
        let report = self.peers.connectivity().reports().remove(&to).unwrap_or_default();
        let step = STEP_TIMEOUT + 2 * report.sync_time.min(SYNC_TIME_MAX);
        let last = match urgency {
            Urgency::Orderly => match timeout(step, self.replicate_all(to)).await {
                Ok(last @ Some(_)) => last,
                Ok(None) | Err(_) => return Err(refusal("has not synced the latest entries")),
            },
            Urgency::Forced => timeout(FRESH, self.replicate_all(to)).await.unwrap_or_default(),
        };
        let member = node(self.raft, to.0).filter(|_| self.leads_under(vote));
        let member = member.ok_or_else(|| not_a_member(self.raft, to.0))?;
        let request = TransferLeaderRequest::new(vote, to.0, last);
        let campaigning = async {
            self.network.request_campaign(to, &member, request, step).await?;
            drop(self.raft.wait(None).metrics(|now| now.vote != vote, "a later term").await);
            Ok(())
        };
        match timeout(step, campaigning).await {
            Ok(Err(CallError::Failed(why) | CallError::Unreachable(why))) => {
                Err(refusal(&format!("cannot take over ({why})")))
            }
            Ok(Ok(()) | Err(_)) | Err(_) => Ok(()),
        }
    }

    fn leads_under(&self, vote: Vote) -> bool {
        let states = self.raft.metrics();
        let now = states.borrow_watched();
        now.state == ServerState::Leader && now.vote == vote
    }

    /// Waits until a voter has synced this leader's whole log, and returns the last entry; `None`
    /// if this instance no longer leads.
    async fn replicate_all(&self, to: InstanceId) -> Option<LogId> {
        let raft = self.raft;
        // Replication to a voter that has just returned may be waiting to retry.
        raft.trigger().reset_backoff([to.0]).await.ok()?;
        // This queues behind the writes that began before the pause, whereas the metrics may lag.
        let last = raft.with_raft_state(|state| state.log_ids.last().copied()).await.ok()?;
        let mut states = raft.metrics();
        loop {
            if *states.borrow_and_update().replication.as_ref()?.get(&to.0)? >= last {
                return last;
            }
            states.changed().await.ok()?;
        }
    }

    /// Returns whether the voter `to` has taken over from the leader of `vote`. If it cannot
    /// connect to this instance, only the members' status reports show that.
    fn is_known_to_lead(&self, to: InstanceId, vote: Vote) -> bool {
        let reports = self.peers.connectivity().reports();
        let mut reported = reports.values().filter_map(|report| report.leader);
        self.raft.metrics().borrow_watched().current_leader == Some(to.0)
            || reported.any(|(term, leader)| leader == to && term > vote.leader_id.term)
    }

    fn refusal(&self, why: String) -> ChangeError {
        let me = self.raft.node_id();
        ChangeError::Refused(format!("{why}, so instance {me} keeps the leadership"))
    }

    /// Returns a member if it can take the leadership now. With `must_serve_as_many`, it must also
    /// be connected to as many instances as this leader.
    async fn fit_to_lead(
        &self,
        to: InstanceId,
        must_serve_as_many: bool,
    ) -> Result<InstanceId, ChangeError> {
        let (id, raft) = (to.0, self.raft);
        match find(raft, id) {
            Some(true) if is_leaving(raft, id) => {
                return Err(ChangeError::Refused(format!(
                    "instance {id} is being removed, so it cannot lead"
                )));
            }
            Some(true) => {}
            Some(false) => {
                return Err(ChangeError::Refused(format!(
                    "instance {id} does not vote, so it cannot lead; promote it first"
                )));
            }
            None => return Err(not_a_member(raft, id)),
        }
        if !self.answers(id).await {
            return Err(self.refusal(format!("instance {id} does not respond{}", self.why(to))));
        }
        let objection = || self.objection(to, must_serve_as_many);
        self.wait_until(|| is_caught_up(raft, id) && objection().is_none()).await?;
        if let Some(snapshot) = self.network.transfers().snapshots().get(&to) {
            return Err(self.refusal(format!("instance {id} {snapshot}")));
        }
        let lag = lag(raft, id);
        if lag.is_none_or(|lag| lag > PROMOTE_LAG_MAX) {
            let lag = lag.map_or_else(|| "all".to_owned(), |lag| lag.to_string());
            let refusal = self.refusal(format!("instance {id} is {lag} entries behind"));
            return Err(ChangeError::Refused(format!(
                "{refusal}; repeat this when it has caught up"
            )));
        }
        objection().map_or(Ok(to), |why| Err(self.refusal(format!("instance {id} {why}"))))
    }

    /// Returns why a voter should not lead, according to the status report that it sends with its
    /// probes. Returns `None` if there is no recent report.
    fn objection(&self, to: InstanceId, must_serve_as_many: bool) -> Option<String> {
        let connectivity = self.peers.connectivity();
        let (report, own) = (connectivity.reports().remove(&to)?, connectivity.own_report());
        if !report.is_eligible {
            Some("cannot campaign (its /readyz says why)".to_owned())
        } else if report.serves == 0 && own.serves > 0 {
            Some("is not connected to a majority of the voters".to_owned())
        } else if must_serve_as_many && report.serves < own.serves {
            Some(format!("could serve only {} instances instead of {}", report.serves, own.serves))
        } else {
            None
        }
    }

    /// Probes a member. A recent response is not enough: a transfer to a member that has just died
    /// would pause the writes of all clients until it times out.
    async fn answers(&self, id: u64) -> bool {
        let Some(member) = node(self.raft, id) else { return false };
        let Some(within) = self.network.patience().heir else { return true };
        let probe = || self.network.ask(InstanceId(id), &member, Introduce, within);
        match probe().await {
            // The connection may have been stale, as after a restart of the member, so retry once.
            Err(CallError::Lost) => probe().await.is_ok(),
            response => response.is_ok(),
        }
    }

    /// Returns the voter that can take the leadership, serves most instances, and lags least.
    async fn best_successor(&self) -> Option<InstanceId> {
        let raft = self.raft;
        let others = raft.voter_ids().filter(|id| id != raft.node_id());
        let probes: FuturesUnordered<_> =
            others.map(|id| self.fit_to_lead(InstanceId(id), false)).collect();
        let mut probes = probes.filter_map(|probed| std::future::ready(probed.ok()));
        // Once there is a target, a frozen voter must not hold the transfer up for its timeout.
        let deadline = (clock::now() + FRESH).into();
        let mut fit = vec![probes.next().await?];
        while let Ok(Some(id)) = timeout_at(deadline, probes.next()).await {
            fit.push(id);
        }
        let reports = self.peers.connectivity().reports();
        // A voter without a recent report is taken to serve as many instances as this leader.
        let usual = self.peers.connectivity().own_report().serves;
        let serves = |id| std::cmp::Reverse(reports.get(&id).map_or(usual, |it| it.serves));
        let ranked = fit.into_iter().filter_map(|id| Some((serves(id), lag(raft, id.0)?, id)));
        ranked.min().map(|(.., id)| id)
    }
}
