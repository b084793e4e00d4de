//! A room's host exchanges addressed messages with 100 members on loopback. This uses all CPUs.

use std::collections::BTreeSet;

use emnetchain::client::{MemberId, MemberKey, MemberPath, Node, NodeEvent};
use emnetchain_common::base::clock;
use tempfile::TempDir;
use tokio::time::timeout;

use super::TRANSFER_PATIENCE;
use crate::support::Service;

const MEMBERS: usize = 100;

/// Returns the verified sender of the next message, which must have this text. Counts the links
/// that were lost before it.
async fn next_sender(node: &mut Node, text: &str, losses: &mut usize) -> (MemberId, MemberKey) {
    loop {
        let event = timeout(TRANSFER_PATIENCE, node.next()).await.expect("it arrives").unwrap();
        assert!(!matches!(event, NodeEvent::Gap { .. }), "{event:?}");
        *losses += usize::from(matches!(event, NodeEvent::Down { .. }));
        if let NodeEvent::Message { from, key, bytes, .. } = event {
            assert_eq!(bytes, text.as_bytes());
            return from.zip(key).expect("it is verified");
        }
    }
}

fn identity(node: &Node) -> (MemberId, MemberKey) {
    (node.id().unwrap(), node.key())
}

async fn talk(url: &str) {
    let (mut nodes, started) = (Vec::new(), clock::now());
    for _ in 0..=MEMBERS {
        let node = Node::builder(url).join().await.unwrap();
        timeout(TRANSFER_PATIENCE, node.joined()).await.unwrap().unwrap();
        if !nodes.is_empty() {
            timeout(TRANSFER_PATIENCE, node.linked()).await.unwrap().unwrap();
        }
        nodes.push(node);
    }
    eprintln!("{MEMBERS} members have joined after {:.1?}", clock::now() - started);
    let (host, members) = nodes.split_first_mut().unwrap();
    for round in ["first", "second"] {
        let (started, mut losses) = (clock::now(), 0);
        for member in &*members {
            host.send_to(identity(member).0, round).await.unwrap();
        }
        for member in &mut *members {
            assert_eq!(next_sender(member, round, &mut losses).await, identity(host));
            member.send_to(identity(host).0, round).await.unwrap();
        }
        let mut answered = BTreeSet::new();
        for _ in 0..MEMBERS {
            answered.insert(next_sender(host, round, &mut losses).await);
        }
        assert_eq!(answered, members.iter().map(identity).collect());
        eprintln!(
            "{round} round: {:.1?}, {} direct paths, {losses} lost neighbours",
            clock::now() - started,
            host.paths().values().filter(|path| **path == MemberPath::Direct).count(),
        );
        assert_eq!(host.flush().await, Ok(()));
    }
}

#[test]
#[ignore = "long"]
fn a_host_and_a_hundred_members_answer_each_other() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    tokio::runtime::Runtime::new().unwrap().block_on(talk(&service.chain().to_string()));
}
