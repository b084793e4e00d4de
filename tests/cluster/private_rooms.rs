//! Nodes that pass a token never share their room with a stranger, whatever happens to the service
//! (rule 22 of `proto-docs/protocol/chains.md`).

use std::{path::Path, process::Command, sync::Arc};

use emnetchain::client::{ChainBuilder, Node, NodeEvent, Trouble};
use tempfile::TempDir;
use tokio::{task::block_in_place, time::timeout};

use crate::support::{
    Finish as _, PATIENCE, Service, cluster::Cluster, free_address, operator::run,
    proofs::write_token,
};

const ROOM: &str = "blue";
const TOKEN: &str = "the-token-of-blue";

fn stranger(url: &str) -> ChainBuilder {
    Node::builder(url).room(ROOM).name("stranger")
}

fn member(url: &str, name: &str) -> ChainBuilder {
    Node::builder(url).room(ROOM).name(name).token(TOKEN)
}

async fn join(builder: ChainBuilder) -> Node {
    let node = builder.join().await.unwrap();
    timeout(PATIENCE, node.joined()).await.unwrap().unwrap();
    node
}

/// Returns the error that ends a node, which must have received no message before it.
async fn refusal(node: &mut Node) -> Arc<Trouble> {
    loop {
        let event = timeout(4 * PATIENCE, node.next()).await.unwrap().unwrap();
        assert!(!matches!(event, NodeEvent::Message { .. }), "{event:?}");
        if let NodeEvent::Refused(why) = event {
            return why;
        }
    }
}

async fn assert_refused(builder: ChainBuilder) {
    assert_eq!(refusal(&mut builder.join().await.unwrap()).await.code, "BAD_TOKEN");
}

async fn names(node: &Node) -> Vec<String> {
    let mut names = Vec::from_iter(node.members().await.unwrap().iter().map(|it| it.name.clone()));
    names.sort();
    names
}

#[track_caller]
fn operate(service: &Service, words: &[&str]) -> String {
    let (code, said) = block_in_place(|| run(service, words));
    assert_eq!(code, 0, "{words:?}: {said}");
    said
}

fn make_private(service: &Service, dir: &Path) -> String {
    let file = dir.join("blue.token");
    write_token(&file, TOKEN);
    operate(service, &["room", "create", ROOM, "--token-file", file.to_str().unwrap()])
}

/// Starts a cluster whose instances keep their addresses, and returns those too.
fn start_cluster() -> (Cluster, [String; 3]) {
    let (mut cluster, urls) = (Cluster::new(&[]), [(); 3].map(|()| free_address().to_string()));
    cluster.ids().for_each(|id| cluster.start_at(id, &urls[id - 1]));
    cluster.wait_ready();
    (cluster, urls)
}

/// Sends a message from `ada` to `bob`, who must be the room's only members.
async fn assert_talk_alone(ada: &Node, bob: &mut Node) {
    ada.broadcast("a secret").await.unwrap();
    let mut next = async || timeout(4 * PATIENCE, bob.next()).await.unwrap().unwrap();
    while !matches!(next().await, NodeEvent::Message { .. }) {}
    assert_eq!(names(bob).await, ["ada", "bob"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_room_stays_private_through_a_killed_leader_and_a_restart_of_all() {
    let ((mut cluster, urls), dir) = (start_cluster(), TempDir::new().unwrap());
    let (leader, all) = (cluster.leader(), urls.join(","));
    make_private(cluster.at(leader), dir.path());
    let (ada, mut bob) = (join(member(&all, "ada")).await, join(member(&all, "bob")).await);

    cluster.kill(leader);
    for id in cluster.running() {
        assert_refused(stranger(&urls[id - 1])).await;
    }
    assert_talk_alone(&ada, &mut bob).await;

    cluster.running().into_iter().for_each(|id| cluster.kill(id));
    // This stranger is already waiting when the first instance is back.
    let mut early = stranger(&all).join().await.unwrap();
    cluster.ids().for_each(|id| cluster.start_at(id, &urls[id - 1]));
    assert_eq!(refusal(&mut early).await.code, "BAD_TOKEN");
    for url in &urls {
        assert_refused(stranger(url)).await;
    }
    assert_talk_alone(&ada, &mut bob).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_who_arrives_while_the_policy_changes_is_refused_or_removed() {
    let ((cluster, urls), dir) = (start_cluster(), TempDir::new().unwrap());
    let mut strangers = vec![join(stranger(&urls[0])).await];
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let instances = urls.clone();
    let arriving = tokio::spawn(async move {
        let mut arrived = Vec::new();
        for url in instances.iter().cycle().take(100) {
            let node = stranger(url).join().await.unwrap();
            // Whether it is admitted depends on the moment.
            let _ = timeout(PATIENCE, node.joined()).await.unwrap();
            arrived.push(node);
            if stopped.try_recv().is_ok() {
                break;
            }
        }
        arrived
    });
    let said = make_private(cluster.at(cluster.followers()[0]), dir.path());
    assert!(said.contains("; removed "), "{said}");

    let (ada, mut bob) = (join(member(&urls[1], "ada")).await, join(member(&urls[2], "bob")).await);
    assert_talk_alone(&ada, &mut bob).await;
    stop.send(()).unwrap_or_default();
    strangers.extend(arriving.await.unwrap());
    for node in &mut strangers {
        assert_eq!(refusal(node).await.code, "BAD_TOKEN");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restore_without_the_policy_nobody_with_the_token_meets_a_stranger() {
    let (dir, url) = (TempDir::new().unwrap(), free_address().to_string());
    let [old, new, backup, secret] =
        ["old", "new", "backup", "secret"].map(|it| dir.path().join(it));
    let start = |data: &Path, flags: &[&str]| {
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Service::try_start_at([&url, "127.0.0.1:0", "127.0.0.1:0"], &[], data, flags).unwrap()
    };
    let mut service = start(&old, &[]);
    // The backup knows ada's secret from the time when the room was open.
    let mut before = join(stranger(&url).secret_file(&secret)).await;
    operate(&service, &["backup", backup.to_str().unwrap()]);
    make_private(&service, dir.path());
    assert_eq!(refusal(&mut before).await.code, "BAD_TOKEN");
    while before.next().await.is_some() {}
    let mut ada = join(member(&url, "ada").secret_file(&secret)).await;
    let mut bob = join(member(&url, "bob")).await;
    assert_talk_alone(&ada, &mut bob).await;

    service.kill();
    let mut restore = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    restore.arg("restore").arg(&backup).arg("--data-dir").arg(&new).args(["--node-id", "9"]);
    assert!(restore.env_clear().finish().status.success());
    let service = start(&new, &["--node-id", "9"]);
    let mut inside = join(stranger(&url)).await;
    for node in [&mut ada, &mut bob, &mut member(&url, "cy").join().await.unwrap()] {
        let why = refusal(node).await;
        assert!(why.code == "BAD_TOKEN" && why.text.contains("room create"), "{why:?}");
    }
    assert_eq!(names(&inside).await, ["stranger"]);

    // The advice of the error works, and puts the stranger out.
    make_private(&service, dir.path());
    let (ada, mut bob) = (join(member(&url, "ada")).await, join(member(&url, "bob")).await);
    assert_talk_alone(&ada, &mut bob).await;
    assert_eq!(refusal(&mut inside).await.code, "BAD_TOKEN");
}
