//! 200 nodes start at once. They use all CPUs, so this cannot run beside tests with timeouts.

use std::time::Duration;

use crate::{
    hosted::{Hosted, INSTANCES},
    support::net::{Access, SERVICE_NAME},
    terminal::{Language, Terminal, python},
};

const HOME: u8 = 10;

/// Starts 100 nodes in one process, so that the interpreter's start does not spread them out.
const PYTHON_CROWD: &str = "
import asyncio, sys, emnetchain
async def node():
    async with emnetchain.join(sys.argv[1]) as chain:
        joined = False
        async for event in chain:
            if not joined and getattr(event, 'id', None):
                joined = True
                print('joined')
async def main():
    await asyncio.gather(*(node() for _ in range(100)))
asyncio.run(main())
";

#[test]
#[ignore = "needs root, nft, dnsmasq, python3"]
fn two_hundred_nodes_start_at_once_behind_one_nat() {
    let mut hosted = Hosted::new(100);
    hosted.add_client(HOME, Access::Home);
    let mut command = python(hosted.net.host(HOME));
    command.args(["-c", PYTHON_CROWD, SERVICE_NAME]);
    let crowd = Terminal::start(command);
    let nodes = [(); 100].map(|()| hosted.chat(HOME, Language::Rust, SERVICE_NAME, "one"));
    let times = nodes.iter().map(|node| node.expect(Language::Rust.welcomed()));
    let slowest = times.fold(crowd.expect_times("joined", 100), Duration::max);
    eprintln!("200 nodes joined; the slowest after {slowest:.1?}");
    for id in INSTANCES {
        assert_eq!(hosted.metric(id, "udp_dropped_total{reason=\"rate\"}"), 0.0);
    }
}
