//! Keys, verified senders and paths to members, on real sockets.

use std::time::Duration;

use emnetchain::client::{self, MemberId, MemberKey, MemberPath, NodeEvent, Part};
use emnetchain_common::base::limits::{RELIABLE_BYTES_MAX, UNRELIABLE_BYTES_MAX};
use tokio::time::{sleep, timeout};

use super::{
    messaging::{Stage, wait_for_link},
    *,
};
use crate::support::PATIENCE;

/// A member's id and key.
type Identity = (Option<MemberId>, Option<MemberKey>);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn identity(node: &client::Node) -> Identity {
    (node.id(), Some(node.key()))
}

/// Returns the next message with its sender. Panics at a `Gap`.
async fn next_message(node: &mut client::Node) -> (Identity, Vec<u8>) {
    loop {
        let event = timeout(4 * PATIENCE, node.next()).await.expect("a message arrives").unwrap();
        assert!(!matches!(event, NodeEvent::Gap { .. }), "{event:?}");
        if let NodeEvent::Message { from, key, bytes, .. } = event {
            return ((from, key), bytes);
        }
    }
}

/// Expects this verified message. Skips repeats of unreliable messages, which begin with `u`.
async fn expect(node: &mut client::Node, sender: Identity, expected: &[u8]) {
    loop {
        let (from, bytes) = next_message(node).await;
        if bytes == expected {
            return assert_eq!(from, sender, "{} bytes", bytes.len());
        }
        assert!(bytes.starts_with(b"u"), "{} other bytes came first", bytes.len());
    }
}

/// Repeats an unreliable message until it has arrived, and expects it to be verified.
async fn expect_unreliable(
    from: &client::Node,
    to: &mut client::Node,
    is_broadcast: bool,
    size: usize,
) {
    let (id, mut bytes) = (to.id().unwrap(), vec![is_broadcast.into(); size]);
    bytes[0] = b'u';
    let repeat = async {
        loop {
            match is_broadcast {
                true => from.broadcast_unreliable(bytes.clone()).unwrap(),
                false => from.send_unreliable_to(id, bytes.clone()).unwrap(),
            }
            sleep(4 * POLL_INTERVAL).await;
        }
    };
    let arrive = async {
        // Another sender's broadcast of the same bytes may still be queued.
        loop {
            let (sender, got) = next_message(to).await;
            if got == bytes && sender.0 == from.id() {
                return assert_eq!(sender, identity(from), "{size} bytes, to all: {is_broadcast}");
            }
        }
    };
    tokio::select! {
        () = repeat => {}
        () = arrive => {}
    }
}

async fn wait_for_path(node: &client::Node, to: &client::Node, path: MemberPath) {
    let reached = async {
        while node.path_to(to.id().unwrap()) != path {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(PATIENCE, reached).await.unwrap_or_else(|_| panic!("the path is never {path}"));
}

/// Makes each node send a reliable broadcast, and an addressed message to every other node.
async fn converse(nodes: &mut [client::Node]) {
    for from in 0..nodes.len() {
        let (sender, handle) = (identity(&nodes[from]), nodes[from].sender());
        handle.broadcast("all").await.unwrap();
        for node in nodes.iter_mut().filter(|node| node.id() != sender.0) {
            handle.send_to(node.id().unwrap(), "you").await.unwrap();
            expect(node, sender, b"all").await;
            expect(node, sender, b"you").await;
        }
        assert_eq!(handle.flush().await, Ok(()));
    }
}

async fn every_kind_is_verified<const N: usize>(has_direct_links: bool) {
    let stage = Stage::new();
    let mut nodes: [_; N] = stage.chain_with(|it| it.direct_links(has_direct_links)).await;
    converse(&mut nodes).await;
    for pair in [[0, N - 1], [N - 1, 0]] {
        let [from, to] = nodes.get_disjoint_mut(pair).unwrap();
        for size in [2, UNRELIABLE_BYTES_MAX] {
            expect_unreliable(from, to, false, size).await;
            expect_unreliable(from, to, true, size).await;
        }
    }
    assert!(nodes.iter().all(|node| node.rejected() == 0));
}

#[tokio::test]
async fn two_nodes_are_verified() {
    every_kind_is_verified::<2>(true).await;
}

#[tokio::test]
async fn three_nodes_are_verified() {
    every_kind_is_verified::<3>(true).await;
}

#[tokio::test]
async fn three_nodes_are_verified_through_a_forwarder() {
    every_kind_is_verified::<3>(false).await;
}

#[tokio::test]
async fn a_message_to_oneself_is_verified() {
    let stage = Stage::new();
    let mut node = stage.join().await;
    let own = identity(&node);
    node.send_to(own.0.unwrap(), "self").await.unwrap();
    expect(&mut node, own, b"self").await;
}

async fn the_extreme_sizes_are_verified(has_direct_links: bool) {
    let stage = Stage::new();
    let [a, _b, mut c] = stage.chain_with(|it| it.direct_links(has_direct_links)).await;
    let mut large = Vec::from_iter(0..251).repeat(RELIABLE_BYTES_MAX / 250);
    large.truncate(RELIABLE_BYTES_MAX);
    for bytes in [&[][..], &large] {
        a.send_to(c.id().unwrap(), bytes).await.unwrap();
        expect(&mut c, identity(&a), bytes).await;
    }
    assert_eq!(a.flush().await, Ok(()));
}

#[tokio::test]
async fn the_largest_addressed_message_is_verified() {
    the_extreme_sizes_are_verified(true).await;
}

#[tokio::test]
async fn the_largest_addressed_message_is_verified_through_a_forwarder() {
    the_extreme_sizes_are_verified(false).await;
}

#[tokio::test]
async fn members_list_each_key_and_a_secret_file_keeps_it() {
    let (stage, dir) = (Stage::new(), TempDir::new().unwrap());
    let mut first = stage.join().await;
    let mut keys = Vec::new();
    for has_file in [true, true, true, false] {
        let file = has_file.then(|| dir.path().join("secret"));
        let node =
            stage.join_with(|it| file.iter().fold(it, |it, file| it.secret_file(file))).await;
        wait_for_link(&node, Part::Tail).await;
        node.broadcast("back").await.unwrap();
        expect(&mut first, identity(&node), b"back").await;
        let members = node.members().await.unwrap();
        let listed = Vec::from_iter(members.iter().map(|member| (Some(member.id), member.key)));
        assert_eq!(listed, [identity(&first), identity(&node)]);
        keys.push(node.key());
        // The key must survive both `detach` and `leave`.
        let ended = if keys.len() == 1 { node.detach().await } else { node.leave().await };
        assert_eq!(ended, Ok(()));
    }
    assert!(keys[..3] == [keys[0]; 3] && keys[3] != keys[0] && first.key() != keys[0], "{keys:?}");
}

#[tokio::test]
async fn the_path_is_direct_unless_one_end_has_direct_links_off() {
    let stage = Stage::new();
    let [a, b, c] = stage.chain().await;
    let shy = stage.join_with(|it| it.direct_links(false)).await;
    wait_for_link(&shy, Part::Tail).await;
    let mut nodes = [a, b, c, shy];
    converse(&mut nodes).await;
    let [a, b, c, shy] = &nodes;
    for (one, other) in [(a, b), (a, c), (c, shy)] {
        wait_for_path(one, other, MemberPath::Direct).await;
        wait_for_path(other, one, MemberPath::Direct).await;
    }
    assert_eq!(Vec::from_iter(shy.paths()), [(c.id().unwrap(), MemberPath::Direct)]);
    for id in [shy.id().unwrap(), "n999999".parse().unwrap()] {
        assert_eq!(a.path_to(id), MemberPath::Chain);
    }
}

#[tokio::test]
async fn sends_and_broadcasts_stay_in_order_while_a_direct_link_opens() {
    let stage = Stage::new();
    let [mut first, _b, _c] = stage.chain().await;
    let to = first.id().unwrap();
    // The sender starts at once, before it can have a direct link to the first node.
    let sender = client::Node::builder(&stage.url).join().await.unwrap();
    assert_eq!(sender.path_to(to), MemberPath::Chain);
    let message = |number: usize| format!("{number:0$}", [1, 900, 20_000][number % 7 % 3]);
    let (mut count, mut count_direct) = (0, 0);
    let send = async {
        while count_direct < 100 {
            match count % 5 % 2 {
                0 => sender.send_to(to, message(count)).await.unwrap(),
                _ => sender.broadcast(message(count)).await.unwrap(),
            }
            count += 1;
            count_direct += usize::from(sender.path_to(to) == MemberPath::Direct);
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, send).await.expect("the path becomes direct");
    for number in 0..count {
        expect(&mut first, identity(&sender), message(number).as_bytes()).await;
    }
    assert_eq!(sender.flush().await, Ok(()));
}

#[tokio::test]
async fn a_node_that_broadcasts_and_quits_is_verified() {
    let stage = Stage::new();
    let mut nodes: [_; 2] = stage.chain().await;
    let node = client::Node::builder(&stage.url).join().await.unwrap();
    node.broadcast("bye").await.unwrap();
    let handle = node.sender();
    let (id, left) = tokio::join!(handle.joined(), node.leave());
    assert_eq!(left, Ok(()));
    for node in &mut nodes {
        expect(node, (id.ok(), Some(handle.key())), b"bye").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_last_broadcast_is_verified_while_the_service_is_down() {
    let mut stage = Stage::new();
    let [mut a, mut b, quitter] = stage.chain_with(|it| it.direct_links(false)).await;
    stage.service.kill();
    let sender = identity(&quitter);
    quitter.broadcast("bye").await.unwrap();
    assert_eq!(quitter.leave().await, Ok(()));
    expect(&mut a, sender, b"bye").await;
    expect(&mut b, sender, b"bye").await;
}

#[tokio::test]
async fn members_that_have_exchanged_messages_can_continue_while_the_service_is_down() {
    for has_direct_links in [true, false] {
        let mut stage = Stage::new();
        let mut nodes: [_; 3] = stage.chain_with(|it| it.direct_links(has_direct_links)).await;
        converse(&mut nodes).await;
        let path = if has_direct_links { MemberPath::Direct } else { MemberPath::Chain };
        wait_for_path(&nodes[0], &nodes[2], path).await;
        stage.service.kill();
        converse(&mut nodes).await;
        assert_eq!(nodes[0].path_to(nodes[2].id().unwrap()), path);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_strict_option_and_a_strict_join_policy_are_accepted() {
    let stage = Stage::new();
    let (code, said) = run(&stage.service, &["chain", "create", "default", "--strict", "yes"]);
    assert_eq!(code, 0, "{said}");
    let without = stage.join().await;
    let with = stage.join_with(|it| it.strict(true).require_encryption(true)).await;
    wait_for_link(&with, Part::Tail).await;
    converse(&mut [without, with]).await;
}

#[test]
fn the_command_shows_keys_and_paths() {
    let stage = Stage::new();
    let json = Node::command(&stage.url, &["--json", "--members", "--details", "--strict"]);
    json.hears(r#""event":"host""#);
    let text = Node::command(&stage.url, &["--members", "--details"]);
    text.hears("linked");
    let mut ada = Node::command(&stage.url, &["--stdin", "--name", "ada", "--details"]);
    let last_word = |line: String| line.rsplit(' ').next().unwrap().to_owned();
    let [key, id] = ["this node's key is", "knows this node"].map(|it| last_word(ada.hears(it)));
    ada.types("hello");
    assert_eq!(text.hears("hello"), format!("[verified {key}] ada: hello"));
    text.hears(&format!("* ada joined ({id}, with the key {key})"));
    text.hears(&format!("* path to {id}: direct"));
    let [message, member] =
        ["hello", r#""event":"joined","id":"ID""#].map(|it| json.hears(&it.replace("ID", &id)));
    let [message, member] = [message, member].map(|line| line.parse::<Value>().unwrap());
    assert!(message["verified"] == true && message["key"] == key, "{message}");
    assert_eq!(member["key"], key);
    json.hears(&format!(r#"{{"event":"path","id":"{id}","path":"direct"}}"#));
    ada.leave();
    text.hears(&format!("* path to {id}: chain"));
}
