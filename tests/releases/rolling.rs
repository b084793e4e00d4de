//! A cluster of the released binary is upgraded one instance at a time while clients join, and then
//! raised to the newest rules.

use serde_json::{Value, json};

use crate::{
    Version::{self, Current, Released},
    rooms,
    support::{
        Client, Finish as _,
        backend::keys_file,
        cluster::Cluster,
        eventually,
        identity::TestKeys,
        load::{Load, assert_nothing_is_lost, compare},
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
    let flags = ["--emnet-addr", "127.0.0.1:0", "--access-keys-file", &keys_file(dir.path())];
    let mut cluster = Cluster::new(&flags);
    cluster.make_certificates();
    for id in cluster.ids() {
        start(&mut cluster, id, Released);
    }
    cluster.wait_ready();
    let host = rooms::play(cluster.at(1));
    let load = Load::begin(&cluster);
    load.wait_for(10);

    // The first instance is rolled back once, as an operator may do until the rules are raised.
    for (id, version) in [(1, Current), (1, Released), (1, Current), (2, Current), (3, Current)] {
        restart_as(&mut cluster, &load, id, version);
        rotate_leadership(&cluster, &load);
    }
    let rules = |id| cluster.status(id)["rules"].clone();
    assert!(
        cluster.ids().all(|id| rules(id) == Released.rules()),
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
