//! The system breaks a node's UDP sockets for good, as iOS does during a suspension. Here a
//! `shutdown` from outside breaks them: every send then fails, and the socket is always readable.

use std::{fs, net::Shutdown, time::Duration};

use emnetchain::client::{self, LinkPath, NodeEvent, Part};
use emnetchain_common::base::clock;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use socket2::{Socket, Type};

use super::{messaging::Stage, rooms::find, *};
use crate::support::{cpu_time, process::Terminal};

/// Breaks all UDP sockets of a process, and returns copies of them. A copy keeps its port taken.
fn break_sockets(process: u32) -> Vec<Socket> {
    let pid = Pid::from_raw(process.try_into().unwrap()).unwrap();
    let handle = pidfd_open(pid, PidfdFlags::empty()).unwrap();
    let copy = |entry: fs::DirEntry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        Some(Socket::from(pidfd_getfd(&handle, number, PidfdGetfdFlags::empty()).ok()?))
    };
    let all = fs::read_dir(format!("/proc/{process}/fd")).unwrap().flatten().filter_map(copy);
    let sockets = Vec::from_iter(all.filter(|it| it.r#type().is_ok_and(|it| it == Type::DGRAM)));
    assert!(sockets.len() >= 2, "cannot reach the node's sockets");
    // Linux reports that the socket is not connected, and shuts it down all the same.
    sockets.iter().for_each(|socket| _ = socket.shutdown(Shutdown::Both));
    sockets
}

/// Sends a line each way, and waits until both have arrived.
async fn talk(peer: &mut client::Node, victim: &Terminal, line: &str) {
    victim.type_line(line);
    peer.broadcast(format!("to the victim: {line}")).await.unwrap();
    let text = find(peer, |event| {
        assert!(!matches!(event, NodeEvent::Gap { .. }), "{event:?}");
        if let NodeEvent::Message { bytes, .. } = event { Some(bytes) } else { None }
    });
    assert!(text.await.ends_with(line.as_bytes()));
    victim.expect(&format!("to the victim: {line}"));
}

async fn assert_recovers(are_ports_taken: bool) {
    let stage = Stage::new();
    let mut peer = stage.join().await;
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let victim = Terminal::named("victim", command.args(["node", &stage.url, "--stdin"]));
    talk(&mut peer, &victim, "before").await;
    for round in 0..2 {
        // Only a node that cannot run at once lets the copies go before it binds again.
        victim.signal("STOP");
        let _copies = are_ports_taken.then_some(break_sockets(victim.pid()));
        let (began, used) = (clock::now(), cpu_time(victim.pid()));
        victim.signal("CONT");
        talk(&mut peer, &victim, &format!("round {round}")).await;
        let is_direct = || peer.link(Part::Head).is_some_and(|it| it.path == LinkPath::Direct);
        eventually("the link is direct", || is_direct().then_some(()));
        let took = clock::now() - began;
        eprintln!("a direct link carries messages after {took:?}");
        assert!(took < Duration::from_secs(5) || !crate::support::checks_speed());
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(cpu_time(victim.pid()) - used < Duration::from_secs(1), "the node spins");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_node_replaces_broken_sockets_on_the_same_ports() {
    assert_recovers(false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_node_replaces_broken_sockets_whose_ports_are_taken() {
    assert_recovers(true).await;
}
