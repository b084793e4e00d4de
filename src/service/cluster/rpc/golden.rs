//! Golden bytes of every message between instances.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{
    EntryPayload, Membership,
    raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
    },
    type_config::alias::CommittedLeaderIdOf,
    vote::RaftLeaderId as _,
};

use super::{AppendEntriesResponse, Response, RpcRequest};
use crate::{
    base::ids::{ChainName, Incarnation, InstanceId, Part, SessionId, Source, StoreId},
    cluster::rpc::{Change, SignalBatch, WrittenEntry},
    golden::Page,
    registry::{
        AddressedSignal, BatchId, Command, LinkSignal, Player, Serial, Verdict,
        query::search::{FoundRefusal, RefusalFacts},
    },
    storage::raft_types::{Entry, LogId, Member, TypeConfig, Vote},
};

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(7, 2), index)
}

fn entries() -> AppendEntriesRequest<TypeConfig> {
    let member = Member { store: Some(StoreId(5)), ..Member::at("host:7000") };
    let members =
        Membership::new(vec![BTreeSet::from([2])], BTreeMap::from([(2, member)])).unwrap();
    AppendEntriesRequest {
        vote: Vote::new_committed(7, 2),
        prev_log_id: Some(log_id(8)),
        entries: vec![
            Entry { log_id: log_id(9), payload: EntryPayload::Blank },
            Entry { log_id: log_id(10), payload: EntryPayload::Membership(members) },
        ],
        leader_commit: None,
    }
}

fn refusal() -> FoundRefusal {
    let player = Player {
        room: Some(ChainName("blue".into())),
        name: "Ada".into(),
        user: Some("u-7".into()),
        ..Player::at(Source::of([192, 0, 2, 1].into()))
    };
    let (origin, message) = (Some("https://a.example".into()), Some("spam".to_owned()));
    let (reason, text) = ("banned".to_owned(), "a cause".to_owned());
    let facts = RefusalFacts { player, origin, reason, text, message };
    FoundRefusal { facts, count: 2, ago_ms: 300 }
}

#[test]
fn golden_bytes_of_requests() {
    let vote = Vote::new(7, 2);
    let batch = BatchId { instance: InstanceId(2), incarnation: Incarnation(3), number: 400 };
    let (batch, commands) = (Some(batch), vec![Command::Tick]);
    let transfer = TransferLeaderRequest::new(vote, 3, Some(log_id(9)));
    let member = Member::at("host:7000");
    let requests = [
        ("append-entries", RpcRequest::AppendEntries(entries())),
        ("pre-vote", RpcRequest::PreVote(VoteRequest::new(vote, Some(log_id(9))).into())),
        ("propose", RpcRequest::Propose { batch, commands }),
        ("snapshot", RpcRequest::Snapshot { vote, bytes: 70_000 }),
        ("transfer-leader", RpcRequest::TransferLeader(transfer)),
        ("vote", RpcRequest::Vote(VoteRequest::new(vote, None).into())),
        ("change-add", RpcRequest::Change(Change::Add { instance: InstanceId(4), member })),
        ("change-promote", RpcRequest::Change(Change::Promote(InstanceId(4)))),
        ("change-remove", RpcRequest::Change(Change::Remove(InstanceId(4)))),
        ("change-leader", RpcRequest::Change(Change::TransferLeader(None))),
        ("change-upgrade", RpcRequest::Change(Change::Upgrade)),
        ("digests", RpcRequest::Digests),
        ("refusals", RpcRequest::Refusals("ada".to_owned())),
    ];
    let mut page = Page::open("requests.txt");
    for (name, request) in &requests {
        page.holds(name, request);
    }
    page.close();
}

#[test]
fn golden_bytes_of_requests_of_version_7() {
    let session = SessionId { instance: InstanceId(2), incarnation: Incarnation(3), connection: 4 };
    let (socket, data) =
        (crate::base::ids::Socket::parse("192.0.2.1:7").unwrap(), "offer".to_owned());
    let (to, from, vicinity) = (Serial(5), Serial(9), Default::default());
    let member_signals = vec![AddressedSignal { session, to, from, socket, data, vicinity }];
    let batch = SignalBatch { after: 300, signals: Vec::new(), member_signals };
    let mut page = Page::open("../rules-7/requests.txt");
    page.holds("member-signals", &RpcRequest::Signals(batch));
    page.close();
}

#[test]
fn golden_bytes_of_requests_of_version_6() {
    let session = SessionId { instance: InstanceId(2), incarnation: Incarnation(3), connection: 4 };
    let signals = vec![LinkSignal::new(session, Part::Head, Serial(23), "offer".to_owned())];
    let mut page = Page::open("../rules-6/requests.txt");
    page.holds(
        "signals",
        &RpcRequest::Signals(SignalBatch { after: 300, signals, member_signals: Vec::new() }),
    );
    page.close();
}

#[test]
fn golden_bytes_of_responses() {
    let vote = Vote::new(7, 2);
    let written = WrittenEntry { index: 300, verdict: Verdict::Duplicate };
    let appended = Response::AppendEntries;
    let responses = [
        ("append-success", appended(AppendEntriesResponse::Success)),
        ("append-partial", appended(AppendEntriesResponse::PartialSuccess(Some(log_id(9))))),
        ("append-conflict", appended(AppendEntriesResponse::Conflict)),
        ("append-higher-vote", appended(AppendEntriesResponse::HigherVote(vote))),
        ("failed", Response::Failed("a reason".to_owned())),
        ("proposed", Response::Proposed(written)),
        ("snapshot", Response::Snapshot(SnapshotResponse::new(vote))),
        ("vote", Response::Vote(VoteResponse::new(vote, Some(log_id(9)), true))),
        ("changed", Response::Changed("a sentence".to_owned())),
        ("refusals", Response::Refusals(vec![refusal()])),
    ];
    let mut page = Page::open("responses.txt");
    for (name, response) in &responses {
        page.holds(name, response);
    }
    page.close();
}
