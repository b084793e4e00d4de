//! A cluster of the released binary is upgraded one instance at a time while clients join, is
//! rolled back and upgraded again, and is then raised to the newest rules.

use std::path::Path;

use serde_json::{Value, json};

use crate::{
    Version::{self, Current, Released},
    fixtures::fixture,
    rooms,
    support::{
        Client, Finish as _, Member, Service,
        backend::keys_file,
        cluster::Cluster,
        copy_dir, eventually, free_address,
        identity::TestKeys,
        load::{Load, assert_nothing_is_lost, compare},
        operator::{done, read_status},
        told,
    },
};

fn start(cluster: &mut Cluster, id: usize, version: Version) {
    cluster.put(id, version.serve(&cluster.data_dir(id), cluster.arguments(id)));
}

fn restart_as(cluster: &mut Cluster, load: &Load, id: usize, version: Version) {
    assert_eq!(cluster.take(id).stop().code(), Some(0));
    // The other two instances must commit alone, so the restarted instance has to catch up.
    load.go_on(cluster);
    load.wait_for(5);
    start(cluster, id, version);
    compare(cluster, load);
}

/// Runs `EMNetChain cluster ...` of one version against an instance; returns whether it succeeded.
fn operate(version: Version, cluster: &Cluster, id: usize, words: &[&str]) -> bool {
    let http = cluster.at(id).address("HTTP").to_string();
    let mut command = version.command();
    // The released command does not look for an instance's own token.
    if matches!(version, Released) && cluster.status(id)["version"] == env!("CARGO_PKG_VERSION") {
        command.env("EMNETCHAIN_ADMIN_TOKEN_FILE", cluster.data_dir(id).join("admin.token"));
    }
    command.arg("cluster").args(words).args(["--http-addr", &http]).finish().status.success()
}

/// Has each instance lead in turn, so that each version replicates to the other.
fn rotate_leadership(cluster: &Cluster, load: &Load) {
    for id in cluster.ids() {
        eventually(&format!("instance {id} leads"), || {
            operate(Released, cluster, id, &["transfer-leader", &id.to_string()]);
            (cluster.status(id)["leader"] == id).then_some(())
        });
        load.wait_for(5);
        compare(cluster, load);
        for version in [Released, Current] {
            eventually(&format!("{version:?} reads the status of instance {id}"), || {
                operate(version, cluster, id, &["status"]).then_some(())
            });
        }
    }
}

/// Joins with keys and leaves again. Returns the key that has certified them, if any.
fn issuer_at(cluster: &Cluster, id: usize) -> Value {
    let secret = format!("{id:022}");
    let connect = json!({
        "msg": "CONNECT", "head": "127.0.0.1:1", "tail": "127.0.0.1:2", "v": 2, "secret": secret,
        "seq": 1, "chain": "keys", "caps": ["ice", "id"],
    });
    let identify = TestKeys::new(1, true).identify("keys", &secret, 1);
    let mut client = Client::say(cluster.at(id).chain(), format!("{connect}\n{identify}\n"));
    let [_hello, welcome] = [(); 2].map(|()| client.object());
    let welcome: Value = serde_json::from_str(&welcome).unwrap();
    assert_eq!(welcome["msg"], "WELCOME");
    client.send(r#"{"msg":"LEAVE"}"#);
    client.rest();
    welcome["issuer"].clone()
}

#[test]
#[ignore = "needs the git history"]
fn a_released_cluster_is_upgraded_under_load() {
    let dir = tempfile::tempdir().unwrap();
    let keys = format!("--access-keys-file={}", keys_file(dir.path()));
    let flags = ["--emnet-addr", "127.0.0.1:0", &keys, "--access-tokens=optional"];
    let mut cluster = Cluster::new(&flags);
    cluster.make_certificates();
    for id in cluster.ids() {
        start(&mut cluster, id, Released);
    }
    cluster.wait_ready();
    let host = rooms::play(cluster.at(1));
    let load = Load::begin(&cluster);
    load.wait_for(10);

    let old_rules = cluster.status(1)["rules"].clone();
    // An operator may roll back until the rules are raised.
    for version in [Current, Released, Current] {
        for id in 1..=3 {
            restart_as(&mut cluster, &load, id, version);
            rotate_leadership(&cluster, &load);
        }
    }
    let rules = |id| cluster.status(id)["rules"].clone();
    assert!(
        cluster.ids().all(|id| rules(id) == old_rules),
        "only an operator or an hour raises them"
    );
    assert!(cluster.ids().all(|id| issuer_at(&cluster, id).is_string()));
    eventually("the rules are raised", || {
        operate(Current, &cluster, 2, &["upgrade"]).then_some(())
    });
    let newest = Current.rules();
    eventually("all apply them", || cluster.ids().all(|id| rules(id) == newest).then_some(()));
    rotate_leadership(&cluster, &load);
    // After this restart, the instance relies on data that both versions have written.
    restart_as(&mut cluster, &load, 1, Current);
    let issuers: Vec<_> = cluster.ids().map(|id| issuer_at(&cluster, id)).collect();
    assert!(issuers.iter().all(|it| it.is_string() && *it == issuers[0]), "{issuers:?}");
    rooms::assert_kept(cluster.at(1), &host);
    let (joined, kept) = load.end();
    assert_nothing_is_lost(&cluster, joined, &kept);
}

/// Grows the data of 0.6.0 into a cluster of the released binary, which stays at rules version 12
/// for an hour. Returns the arguments and the process of each voter. A learner never starts.
fn released_cluster_at_rules_12(dir: &Path) -> Vec<(Vec<String>, Service)> {
    copy_dir(&fixture("e9024417/data"), &dir.join("1"));
    let mut voters: Vec<(Vec<String>, Service)> = Vec::new();
    for id in ["1", "2", "3"] {
        let raft = free_address().to_string();
        let mut arguments = Vec::from(["--node-id", id, "--raft-addr", &raft].map(str::to_owned));
        if let Some((_, first)) = voters.first() {
            let cluster = read_status(first, "/status")["cluster"].as_str().unwrap().to_owned();
            arguments.extend(["--cluster-id".to_owned(), cluster]);
            done(first, &["add", &format!("{id}={raft}")]);
        }
        let service = Released.serve(&dir.join(id), arguments.clone());
        service.wait_ready();
        if let Some((_, first)) = voters.first() {
            done(first, &["promote", id]);
        }
        voters.push((arguments, service));
    }
    done(&voters[0].1, &["add", &format!("4={}", free_address())]);
    voters
}

/// The released leader refuses an upgrade while a member is down, and is upgraded last.
#[test]
#[ignore = "needs the git history"]
fn a_released_cluster_at_rules_12_is_upgraded_although_a_learner_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut voters = released_cluster_at_rules_12(dir.path());
    let status = read_status(&voters[0].1, "/status");
    assert_eq!((&status["rules"], &status["leader"]), (&json!(12), &json!(1)));
    let mut tip: Option<(Member, Client)> = None;
    for id in [3, 2, 1] {
        let (arguments, service) = &mut voters[usize::from(id) - 1];
        assert_eq!(service.stop().code(), Some(0));
        *service = Current.serve(&dir.path().join(id.to_string()), arguments.clone());
        service.wait_ready();
        assert_eq!(read_status(service, "/status")["rules"], Released.rules());
        // The client keeps waiting at its instance, which is not restarted again.
        let member = Member(700 + id);
        let mut client = Client::say(service.chain(), member.connect());
        if let Some((before, _waiting)) = &tip {
            assert_eq!(client.object(), told("tail", &before.head()));
        } else {
            // The stored clients have not returned, so the first client may get no answer.
            let path = format!("/api/v1/chain?at={}", member.head());
            eventually("it has joined", || (service.get(&path).0 == 200).then_some(()));
        }
        tip = Some((member, client));
    }
}
