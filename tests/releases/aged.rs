//! Released and current nodes share a long-lived room. The oldest members' clocks run slow, and
//! hundreds of short-lived nodes have joined and left.

use std::time::Duration;

use emnetchain::client::Node;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::{
    Version::{self, Current},
    support::{PATIENCE, privileged::slow_clock, process::Terminal},
};

/// In this time, a clock that is 5 % slow loses 12 s.
const AGE: Duration = Duration::from_secs(240);

fn join(version: Version, url: &str, name: &str, is_slow: bool) -> (Version, Terminal) {
    let mut command = version.chat(url, name);
    if is_slow {
        slow_clock(&mut command);
    }
    let node = Terminal::named(name, &mut command);
    node.expect("knows this node");
    (version, node)
}

/// Lets 520 visitors join, four at a time. Each broadcasts once and leaves.
async fn have_visitors(url: &str) {
    let visit = async || {
        let visitor = Node::builder(url).join().await.unwrap();
        visitor.linked().await.unwrap();
        visitor.broadcast("a visit").await.unwrap();
        visitor.leave().await
    };
    let in_turn = async |()| {
        for _ in 0..130 {
            assert_eq!(timeout(4 * PATIENCE, visit()).await, Ok(Ok(())));
        }
    };
    join_all([(); 4].map(in_turn)).await;
}

/// The released nodes are first, in the middle and last.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn share_an_old_room(old: Version) {
    let (service, _dir) = Current.serve_alone();
    let url = format!("emnet://{}", service.chain());
    let residents = [old, Current, old, Current].into_iter().enumerate();
    let residents =
        Vec::from_iter(residents.map(|(n, it)| join(it, &url, &format!("resident{n}"), true)));
    tokio::join!(sleep(AGE), have_visitors(&url));
    let newcomers = [(Current, "newcomer0"), (old, "newcomer1")].map(|(version, name)| {
        let newcomer = join(version, &url, name, false);
        newcomer.1.expect("tail link");
        newcomer
    });

    let everyone = || residents.iter().chain(&newcomers);
    for (version, sender) in everyone() {
        sender.type_line("hello");
        // Between two released nodes, a slow clock loses the message.
        let readers = everyone().filter(|it| [*version, it.0].contains(&Current));
        for (_, reader) in readers.filter(|it| it.1.name != sender.name) {
            reader.expect(&format!("{}: hello", sender.name));
        }
    }
    for (_, node) in everyone().filter(|it| it.0 == Current) {
        assert!(!node.output().contains("* missed"));
    }
}

#[test]
#[ignore = "needs faketime and the released binary: tests/releases/run"]
fn released_nodes_share_an_old_room_in_any_position() {
    share_an_old_room(Version::Released);
}
