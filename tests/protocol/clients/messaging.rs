//! What a `Node` promises, on real sockets: delivery, addressing, large messages and slow readers.

use std::{assert_matches, time::Duration};

use emnetchain::client::{self, ChainBuilder, DeliveryError, MemberId, NodeEvent, Part, SendError};
use emnetchain_common::base::limits::{RELIABLE_BYTES_MAX, UNRELIABLE_BYTES_MAX};
use futures_util::StreamExt;
use tokio::time::{sleep, timeout};

use super::*;
use crate::support::PATIENCE;

/// An instance, and the URL of its chain.
pub(super) struct Stage {
    pub(super) url: String,
    pub(super) service: Service,
    dir: TempDir,
    flags: Vec<String>,
}

impl Stage {
    pub(super) fn new() -> Self {
        Self::with(&[])
    }

    pub(super) fn with(flags: &[&str]) -> Self {
        let dir = TempDir::new().unwrap();
        let service = Service::start(dir.path(), flags);
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Self { url: service.chain().to_string(), service, dir, flags }
    }

    /// Restarts the stopped service at the address that its nodes know.
    pub(super) fn start_again(&mut self) {
        let addresses = [&self.url, "127.0.0.1:0", "127.0.0.1:0"];
        self.service = Service::try_start_at(addresses, &[], self.dir.path(), self.flags.clone())
            .unwrap_or_else(|(status, log)| panic!("it ended with {status}:\n{log}"));
    }

    /// Deletes the data of the service, which must have stopped.
    pub(super) fn wipe(&self) {
        std::fs::remove_dir_all(self.dir.path()).unwrap();
        std::fs::create_dir(self.dir.path()).unwrap();
    }

    pub(super) async fn join(&self) -> client::Node {
        self.join_with(|builder| builder).await
    }

    pub(super) async fn join_with(
        &self,
        options: impl Fn(ChainBuilder) -> ChainBuilder,
    ) -> client::Node {
        let node = options(client::Node::builder(&self.url)).join().await.unwrap();
        timeout(PATIENCE, node.joined()).await.unwrap().unwrap();
        node
    }

    /// Joins nodes in this order, and waits for all their links.
    pub(super) async fn chain<const N: usize>(&self) -> [client::Node; N] {
        self.chain_with(|builder| builder).await
    }

    pub(super) async fn chain_with<const N: usize>(
        &self,
        options: impl Fn(ChainBuilder) -> ChainBuilder,
    ) -> [client::Node; N] {
        let mut nodes: Vec<client::Node> = Vec::new();
        for _ in 0..N {
            let node = self.join_with(&options).await;
            if let Some(tip) = nodes.last() {
                wait_for_link(tip, Part::Head).await;
                wait_for_link(&node, Part::Tail).await;
            }
            nodes.push(node);
        }
        nodes.try_into().unwrap()
    }
}

pub(super) async fn wait_for_link(node: &client::Node, part: Part) {
    let linked = async {
        while node.link(part).is_none() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, linked).await.expect("the link comes up");
}

/// Returns the next message with its sender. Panics at a `Gap`.
pub(super) async fn receive(node: &mut client::Node) -> (Option<MemberId>, Vec<u8>) {
    loop {
        let event = timeout(4 * PATIENCE, node.next()).await.expect("a message arrives").unwrap();
        assert!(!matches!(event, NodeEvent::Gap { .. }), "{event:?}");
        if let NodeEvent::Message { from, bytes, .. } = event {
            return (from, bytes);
        }
    }
}

#[tokio::test]
async fn messages_of_two_tasks_are_delivered_before_leave_returns() {
    let stage = Stage::new();
    let [mut first, _middle] = stage.chain().await;
    let node = client::Node::builder(&stage.url).join().await.unwrap();
    let tasks = [0, 1].map(|task| {
        let sender = node.sender();
        tokio::spawn(async move {
            for number in 0..5 {
                sender.broadcast([task, number]).await.unwrap();
            }
        })
    });
    for task in tasks {
        task.await.unwrap();
    }
    let (id, sender) = (node.joined().await.ok(), node.sender());
    assert_eq!(node.leave().await, Ok(()));
    assert_eq!(sender.broadcast("late").await, Err(SendError::Ended));

    let mut next = [0; 2];
    for event in std::iter::from_fn(|| first.try_next()) {
        if let NodeEvent::Message { from, bytes, is_broadcast, .. } = event {
            assert_eq!((from, bytes[1], is_broadcast), (id, next[usize::from(bytes[0])], true));
            next[usize::from(bytes[0])] += 1;
        }
    }
    assert_eq!(next, [5; 2]);
}

#[tokio::test]
async fn only_its_addressee_gets_a_message() {
    let stage = Stage::new();
    let [mut a, mut b, mut c] = stage.chain().await;
    let [a_id, b_id, c_id] = [&a, &b, &c].map(|node| node.id().unwrap());
    a.send_to(c_id, vec![1; 100_000]).await.unwrap();
    a.send_to(b_id, "b").await.unwrap();
    a.send_to(a_id, "self").await.unwrap();
    a.broadcast("all").await.unwrap();
    assert_eq!(a.flush().await, Ok(()));
    assert_eq!(receive(&mut a).await, (Some(a_id), b"self".to_vec()));
    for (node, own) in [(&mut b, b"b".to_vec()), (&mut c, vec![1; 100_000])] {
        assert_eq!(receive(node).await, (Some(a_id), own));
        assert_eq!(receive(node).await.1, b"all");
    }

    c.send_unreliable_to(a_id, vec![2; UNRELIABLE_BYTES_MAX]).unwrap();
    assert_eq!(receive(&mut a).await, (Some(c_id), vec![2; UNRELIABLE_BYTES_MAX]));
    c.broadcast_unreliable("quick").unwrap();
    for node in [&mut a, &mut b] {
        assert_eq!(receive(node).await, (Some(c_id), b"quick".to_vec()));
    }

    b.send_to("n999999".parse().unwrap(), "nobody").await.unwrap();
    assert_matches!(b.flush().await, Err(DeliveryError::NotReceived { messages: 1, .. }));
    assert_eq!(b.flush().await, Ok(()), "a loss is reported once");
}

#[tokio::test]
async fn the_largest_message_arrives_and_does_not_block_unreliable_messages() {
    let stage = Stage::new();
    let [sender, mut receiver] = stage.chain().await;
    let refused = sender.broadcast(vec![0; RELIABLE_BYTES_MAX + 1]).await;
    assert_matches!(refused, Err(SendError::TooLarge { limit: RELIABLE_BYTES_MAX, .. }));
    assert!(sender.broadcast_unreliable([0; UNRELIABLE_BYTES_MAX + 1]).is_err());

    let large =
        Vec::from_iter(0..251).repeat(RELIABLE_BYTES_MAX / 250)[..RELIABLE_BYTES_MAX].to_vec();
    sender.broadcast(large.clone()).await.unwrap();
    let mut ticker = tokio::time::interval(Duration::from_millis(5));
    let mut overtaking = 0;
    let bytes = loop {
        tokio::select! {
            _ = ticker.tick() => sender.broadcast_unreliable("quick").unwrap(),
            event = StreamExt::next(&mut receiver) => match event {
                Some(NodeEvent::Message { bytes, .. }) if bytes == b"quick" => overtaking += 1,
                Some(NodeEvent::Message { bytes, .. }) => break bytes,
                event => assert!(!matches!(event.unwrap(), NodeEvent::Down { .. })),
            },
        }
    };
    assert!(bytes == large && overtaking > 1, "{overtaking}");
}

#[tokio::test]
async fn a_lone_node_never_blocks_and_reports_its_undelivered_messages_on_leave() {
    let stage = Stage::new();
    let node = stage.join().await;
    for _ in 0..300 {
        timeout(PATIENCE, node.broadcast(vec![0; 100_000])).await.unwrap().unwrap();
    }
    assert_matches!(node.leave().await, Err(DeliveryError::Alone { messages: 300, .. }));
}

#[tokio::test]
async fn a_tip_that_leaves_stalls_nobody() {
    let stage = Stage::new();
    let [first, mut second, tip] = stage.chain().await;
    let traffic = async {
        for number in 0..100 {
            first.broadcast([number]).await.unwrap();
            // A stall would last until the repair times out after 15 s, so 10 s detects it.
            assert_eq!(timeout(Duration::from_secs(10), first.flush()).await, Ok(Ok(())));
            assert_eq!(receive(&mut second).await.1, [number]);
        }
    };
    let leave = async {
        sleep(Duration::from_millis(200)).await;
        tip.leave().await
    };
    assert_eq!(tokio::join!(traffic, leave).1, Ok(()));
}

#[tokio::test]
#[ignore = "long"]
async fn a_slow_reader_slows_the_sender_and_misses_nothing() {
    let stage = Stage::new();
    let [sender, mut reader] = stage.chain_with(|it| it.event_queue_bytes(1 << 20)).await;
    let read = std::cell::Cell::new(0_u32);
    let send = async {
        for number in 0..5000_u32 {
            sender.broadcast(number.to_be_bytes().repeat(1000)).await.unwrap();
        }
        assert!(read.get() > 2000, "20 MB do not fit into the buffers");
        assert_eq!(sender.flush().await, Ok(()));
    };
    let receive = async {
        for number in 0..5000_u32 {
            assert!(receive(&mut reader).await.1.starts_with(&number.to_be_bytes()));
            read.set(number);
            sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::join!(send, receive);
}

#[tokio::test]
#[ignore = "long"]
async fn two_nodes_that_send_before_they_read_are_told_what_they_missed() {
    let stage = Stage::new();
    let [a, b] = stage.chain_with(|it| it.event_queue_bytes(1 << 20)).await;
    let send = async |node: &client::Node| {
        for _ in 0..120 {
            node.broadcast(vec![0; 100_000]).await.unwrap();
        }
        node.flush().await
    };
    let flushed = timeout(4 * PATIENCE, async { tokio::join!(send(&a), send(&b)) }).await.unwrap();
    for (mut node, flushed) in [(a, flushed.0), (b, flushed.1)] {
        assert_matches!(flushed, Err(DeliveryError::Lost { .. }));
        let gap = async {
            while !matches!(node.next().await.unwrap(), NodeEvent::Gap { from: Some(_), .. }) {}
        };
        timeout(PATIENCE, gap).await.unwrap();
    }
}

/// Pauses the second of three nodes while the first node sends. Returns the second and third nodes.
async fn pause_under_traffic(
    pause: Duration,
    send: impl AsyncFn(&client::Node, MemberId),
) -> [Node; 2] {
    let stage = Stage::new();
    let sender = stage.join().await;
    let paused = Node::command(&stage.url, &[]);
    let id = paused.hears("knows this node").rsplit(' ').next().unwrap().parse().unwrap();
    wait_for_link(&sender, Part::Head).await;
    let last = Node::command(&stage.url, &[]);
    last.hears("tail linked");
    paused.signal("STOP");
    tokio::join!(send(&sender, id), sleep(pause));
    paused.signal("CONT");
    sender.broadcast("done").await.unwrap();
    all_hear([&paused, &last], "done");
    [paused, last]
}

pub(super) fn lines_of(node: &Node, prefix: &str) -> Vec<String> {
    node.lines.lock().unwrap().iter().filter(|line| line.starts_with(prefix)).cloned().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long"]
async fn a_paused_node_catches_up() {
    let lines = Vec::from_iter((0..800).map(|number| format!("line {number}")));
    let nodes = pause_under_traffic(Duration::from_secs(8), async |sender, _| {
        let mut ticker = tokio::time::interval(Duration::from_millis(10));
        for line in &lines {
            ticker.tick().await;
            sender.broadcast(line.clone()).await.unwrap();
        }
    });
    for node in nodes.await {
        assert_eq!((lines_of(&node, "line"), lines_of(&node, "* missed")), (lines.clone(), vec![]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long"]
async fn a_message_for_a_paused_node_reaches_only_that_node() {
    let nodes = pause_under_traffic(Duration::from_secs(3), async |sender, id| {
        sender.send_to(id, "private").await.unwrap();
    });
    assert_eq!(nodes.await.map(|node| lines_of(&node, "* from").len()), [1, 0]);
}

#[tokio::test]
async fn a_program_that_does_not_read_keeps_the_newest_unreliable_messages() {
    let stage = Stage::new();
    let [sender, mut reader] = stage.chain().await;
    let to = reader.id().unwrap();
    // Each flush paces the sender, so that the link drops nothing.
    for round in 0..100 {
        (0..20).for_each(|_| sender.send_unreliable_to(to, vec![round; 1000]).unwrap());
        sender.send_to(to, vec![round]).await.unwrap();
        sender.flush().await.unwrap();
    }
    let (mut reliable, mut unreliable) = (Vec::new(), Vec::new());
    while let Some(event) = reader.try_next() {
        if let NodeEvent::Message { bytes, is_reliable, .. } = event {
            if is_reliable { &mut reliable } else { &mut unreliable }.push(bytes[0]);
        }
    }
    assert_eq!(reliable, Vec::from_iter(0..100));
    assert!(unreliable[0] > 0 && unreliable.last() > Some(&90), "{unreliable:?}");
}

#[test]
fn json_output_marks_received_messages_as_reliable_or_not() {
    let stage = Stage::new();
    let json = Node::command(&stage.url, &["--json"]);
    let sender = client::Node::builder(&stage.url).join_blocking().unwrap();
    assert!(sender.linked(PATIENCE));
    sender.broadcast("certain").unwrap();
    assert!(json.hears("certain").contains(r#""reliable":true"#));
    sender.sender().broadcast_unreliable("quick").unwrap();
    assert!(json.hears("quick").contains(r#""reliable":false"#));
}

#[test]
fn blocking_nodes_need_no_async_runtime() {
    let stage = Stage::new();
    let [mut a, mut b] =
        [(); 2].map(|()| client::Node::builder(&stage.url).join_blocking().unwrap());
    assert!(a.linked(PATIENCE) && b.linked(PATIENCE));
    a.sender().try_broadcast("move").unwrap();
    let (from, bytes) = eventually("it is polled", || {
        let NodeEvent::Message { from, bytes, .. } = b.try_next()? else { return None };
        Some((from.unwrap(), bytes))
    });
    b.send_to(from, [&bytes[..], b" seen"].concat()).unwrap();
    assert_eq!(b.leave(), Ok(()));
    let answer = std::iter::from_fn(|| a.next_timeout(PATIENCE))
        .find(|event| matches!(event, NodeEvent::Message { .. }));
    assert_matches!(answer, Some(NodeEvent::Message { bytes, .. }) if bytes == b"move seen");
}

#[test]
fn dropping_a_blocking_node_waits_for_its_messages() {
    let stage = Stage::new();
    let [mut a, b] = [(); 2].map(|()| client::Node::builder(&stage.url).join_blocking().unwrap());
    assert!(a.linked(PATIENCE) && b.linked(PATIENCE));
    b.broadcast(vec![0; 1 << 20]).unwrap();
    drop(b);
    let mut queued = std::iter::from_fn(|| a.try_next());
    assert!(queued.any(|event| matches!(event, NodeEvent::Message { .. })));
}

#[test]
fn long_lines_and_tabs_arrive_unchanged() {
    let stage = Stage::new();
    let [text, json] = [&[][..], &["--json"]].map(|flags| Node::command(&stage.url, flags));
    text.hears("linked");
    let mut sender = Node::command(&stage.url, &["--stdin", "--name", "ada"]);
    let line = format!("{}\tend", "x".repeat(5000));
    sender.types(&line);
    assert_eq!(text.hears("end"), format!("ada: {line}"));
    let event: Value = json.hears("\\tend").parse().unwrap();
    assert_eq!(event["text"], format!("ada: {line}"));
    assert!(sender.hears("knows this node").ends_with(event["from"].as_str().unwrap()));
}

#[test]
fn a_node_with_a_full_stdout_exits_on_sigterm() {
    let stage = Stage::new();
    let mut sender = Node::chat_with_links(&stage.url, "ada");
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let mut stuck = command.args(["node", &stage.url]).stdout(Stdio::piped()).spawn().unwrap();
    sender.hears("linked");
    sender.types(&"x".repeat(300_000));
    // Once the line has begun, the write blocks: it is larger than the pipe.
    let mut output = BufReader::new(stuck.stdout.take().unwrap());
    output.skip_until(b'x').unwrap();
    let status = eventually("it exits", || {
        signal(&stuck, "TERM");
        stuck.try_wait().unwrap()
    });
    assert_eq!(status.code(), Some(69));
}
