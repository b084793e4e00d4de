//! An operator's change has the same effect and the same answer at every instance, however far that
//! instance's replica is behind (rule 42 of `proto-docs/protocol/chains.md`).

mod api;
mod checker;
mod histories;
mod lag;
mod model;

use std::thread;

use serde_json::{Value, json};

use crate::support::{SILENCE, backend::HttpConnection, eventually};
use api::{Failure, ask, exchange};
use lag::{Addresses, LaggingCluster};
use model::{Answer, Fields, Request, ShownPolicy};

const CHAIN: &str = "blue";

/// A cluster with a follower that the test makes fall behind.
struct Scene {
    lagging: LaggingCluster,
    leader: usize,
    follower: usize,
}

/// Repeats a request while the instance answers that nothing has happened. On a busy machine, a
/// follower that is held back may lose its leader.
fn served<T>(mut request: impl FnMut() -> Result<T, Failure>) -> T {
    eventually("the request is served", || match request() {
        Err(Failure::NothingHappened) => None,
        result => Some(result.unwrap()),
    })
}

fn answer(at: Addresses, request: Request) -> Answer {
    served(|| match (request, ask(at, CHAIN, request)) {
        // Without a leader, an instance disconnects its clients. A visit is safe to repeat.
        (Request::Visit { .. }, Err(_)) => Err(Failure::NothingHappened),
        (_, result) => result,
    })
}

impl Scene {
    fn start(config: &str) -> Self {
        let lagging = LaggingCluster::start(config);
        let (leader, follower) = (lagging.cluster.leader(), lagging.cluster.followers()[0]);
        Self { lagging, leader, follower }
    }

    fn at_leader(&self, request: Request) -> Answer {
        answer(self.lagging.at(self.leader), request)
    }

    fn join(&self, user: u64) -> u64 {
        let Answer::Welcome { member } = self.at_leader(Request::Join { user }) else {
            panic!("user {user} cannot join");
        };
        member
    }

    /// Runs `missed` while replication to the follower is blocked, and sends the follower all
    /// `requests` at once before unblocking it. Returns their results.
    fn while_behind<R: Send, T: Send, const N: usize>(
        &self,
        missed: impl FnOnce(),
        requests: [R; N],
        send: impl Fn(Addresses, R) -> T + Sync,
    ) -> [T; N] {
        let (follower, send) = (self.lagging.at(self.follower), &send);
        answer(follower, Request::ReadBans); // so that the follower is up to date
        let held_back = self.lagging.hold_back(self.follower);
        missed();
        thread::scope(|scope| {
            let calls = requests.map(|request| scope.spawn(move || send(follower, request)));
            // Time for the follower to act on its stale replica. A correct follower shows no sign
            // that the test could wait for, and passes however short this is.
            thread::sleep(SILENCE);
            drop(held_back);
            calls.map(|call| call.join().unwrap())
        })
    }

    /// Sends one request to the leader, and after its answer another request to a follower that has
    /// missed the first. Returns the second answer.
    fn after_missing(&self, missed: Request, request: Request) -> Answer {
        let [answer] = self.while_behind(|| drop(self.at_leader(missed)), [request], answer);
        answer
    }
}

fn token(token: u64) -> Fields {
    Fields { token: Some(token), ..Fields::default() }
}

fn max(max: u64) -> Fields {
    Fields { max: Some(max), ..Fields::default() }
}

fn policy(has_token: bool, max: u64, admits_legacy: bool) -> Answer {
    Answer::Policy(ShownPolicy { has_token, max, admits_legacy, is_strict: false })
}

fn is_welcome(answer: &Answer) -> bool {
    matches!(answer, Answer::Welcome { .. })
}

#[test]
fn a_change_at_a_lagging_follower_keeps_a_private_chain_private() {
    let scene = Scene::start("");
    scene.at_leader(Request::Create(Fields::default()));
    let answer = scene.after_missing(Request::Change(token(1)), Request::Change(max(5)));
    assert_eq!(scene.at_leader(Request::Visit { token: 2 }), Answer::BadToken);
    assert_eq!(answer, policy(true, 5, false));
}

#[test]
fn a_change_at_a_lagging_follower_does_not_bring_back_an_old_token() {
    let scene = Scene::start("");
    scene.at_leader(Request::Create(token(1)));
    scene.after_missing(Request::Change(token(2)), Request::Change(max(5)));
    assert_eq!(scene.at_leader(Request::Visit { token: 1 }), Answer::BadToken);
    assert!(is_welcome(&scene.at_leader(Request::Visit { token: 2 })));
}

#[test]
fn of_two_concurrent_creations_only_one_succeeds() {
    let scene = Scene::start("");
    let answers = scene.while_behind(|| (), [max(5), max(6)].map(Request::Create), answer);
    let created = scene.at_leader(Request::ReadPolicy);
    assert!(answers.contains(&created) && answers.contains(&Answer::PolicyExists), "{answers:?}");
}

#[test]
fn concurrent_changes_of_different_fields_both_take_effect() {
    let scene = Scene::start("");
    scene.at_leader(Request::Create(Fields::default()));
    scene.while_behind(|| (), [token(1), max(5)].map(Request::Change), answer);
    assert_eq!(scene.at_leader(Request::ReadPolicy), policy(true, 5, false));
}

#[test]
fn of_two_removals_of_a_member_only_the_removal_that_takes_effect_is_confirmed() {
    let scene = Scene::start("");
    let member = scene.join(1);
    let [without_ban, with_ban] = [false, true].map(|bans| Request::Remove { member, bans });
    assert_eq!(scene.after_missing(without_ban, with_ban), Answer::NoSuchMember);

    let member = scene.join(1);
    let removals = [false, true].map(|bans| Request::Remove { member, bans });
    let answers = scene.while_behind(|| (), removals, answer);
    assert!(answers.contains(&Answer::Done) && answers.contains(&Answer::NoSuchMember));
    let is_banned = scene.at_leader(Request::Join { user: 1 }) == Answer::Banned;
    assert_eq!(is_banned, answers[1] == Answer::Done);
}

#[test]
fn a_lagging_follower_knows_whether_a_join_policy_exists() {
    let scene = Scene::start("");
    let (create, change) = (Request::Create(token(1)), Request::Change(max(5)));
    assert_eq!(scene.after_missing(create, change), policy(true, 5, false));
    assert_eq!(scene.after_missing(Request::Delete, change), Answer::NoPolicy);
    assert_eq!(scene.after_missing(create, Request::Delete), Answer::Deleted { had_token: true });
    assert_eq!(scene.after_missing(create, create), Answer::PolicyExists);
    assert_eq!(scene.after_missing(Request::Delete, create), policy(true, 0, false));
    assert_eq!(scene.after_missing(Request::Delete, Request::Delete), Answer::NoPolicy);
}

#[test]
fn chain_drop_at_a_lagging_follower_counts_clients_it_has_not_seen() {
    let scene = Scene::start("");
    let drop_chain = |at: Addresses, ()| {
        let (request, body) = ("POST /api/v1/chain/drop", json!({"name": CHAIN}));
        served(|| exchange(&mut HttpConnection::open(at.http)?, request, &body))
    };
    let says = |(status, body): &(u16, Value), expected, words| {
        assert!(*status == expected && body.to_string().contains(words), "{status} {body}");
    };
    let [dropped] =
        scene.while_behind(|| _ = [1, 2].map(|user| scene.join(user)), [()], drop_chain);
    says(&dropped, 200, "removed 2 clients");

    scene.join(1);
    let drop_at_leader = || drop(drop_chain(scene.lagging.at(scene.leader), ()));
    let [dropped] = scene.while_behind(drop_at_leader, [()], drop_chain);
    says(&dropped, 409, "has no clients");
}

#[test]
fn a_lagging_follower_that_requires_access_tokens_refuses_a_withdrawn_shared_token() {
    let scene = Scene::start("access_tokens = \"required\"");
    let visit = Request::Visit { token: 1 };
    scene.at_leader(Request::Create(token(1)));
    assert!(is_welcome(&scene.at_leader(visit)));
    assert_eq!(scene.after_missing(Request::Change(token(0)), visit), Answer::BadToken);
    // The new token removes the first visitor, so the policy can be deleted.
    scene.at_leader(Request::Change(token(1)));
    assert_eq!(scene.after_missing(Request::Delete, visit), Answer::BadToken);
}

#[test]
fn the_last_reload_sets_the_abandoned_retention_even_at_a_lagging_follower() {
    let scene = Scene::start("abandoned_retention = \"2s\"");
    let (lagging, cluster) = (&scene.lagging, &scene.lagging.cluster);
    let reload = |id| {
        cluster.at(id).signal("HUP");
        cluster.at(id).expect_log("reloaded");
    };
    let reload_leader = || {
        let applied = || cluster.status(scene.leader)["applied_index"].as_u64().unwrap();
        let before = applied();
        std::fs::write(lagging.config_file(scene.leader), "abandoned_retention = \"1h\"").unwrap();
        reload(scene.leader);
        // Expect two entries: one to catch up before comparing settings, and one for the retention.
        eventually("it has written the retention", || (applied() >= before + 2).then_some(()));
    };
    scene.while_behind(reload_leader, [scene.follower], |_, id| reload(id));
    scene.join(1);
    cluster.at(scene.leader).expect_metric("emnetchain_expired_total{what=\"client\"}", 1.0);
}
