//! 200 nodes start at once. They use all CPUs, so this cannot run beside tests with timeouts.

use std::time::Duration;

use crate::{
    hosted::{Hosted, INSTANCES},
    support::{
        net::{Access, SERVICE_NAME},
        python::wheel_python,
    },
    terminal::{Terminal, WELCOMED},
};

const HOME: u8 = 10;

/// Starts 100 nodes in one process, so that the interpreter's start does not spread them out.
const PYTHON_CROWD: &str = "
import asyncio, sys, emnetchain
async def node():
    async with emnetchain.Node(sys.argv[1]) as node:
        await node.joined()
        print('joined', flush=True)
        async for _ in node:
            pass
async def main():
    await asyncio.gather(*(node() for _ in range(100)))
asyncio.run(main())
";

#[test]
#[ignore = "needs root, nft, dnsmasq, python3, maturin"]
fn two_hundred_nodes_start_at_once_behind_one_nat() {
    let python = wheel_python();
    let mut hosted = Hosted::new(100);
    hosted.add_client(HOME, Access::Home);
    let mut command = hosted.net.host(HOME).command(python);
    command.args(["-Ic", PYTHON_CROWD, SERVICE_NAME]);
    let crowd = Terminal::start(command);
    let nodes = [(); 100].map(|()| hosted.chat(HOME, SERVICE_NAME, "one"));
    let times = nodes.iter().map(|node| node.expect(WELCOMED));
    let slowest = times.fold(crowd.expect_times("joined", 100), Duration::max);
    eprintln!("200 nodes joined; the slowest after {slowest:.1?}");
    for id in INSTANCES {
        assert_eq!(hosted.metric(id, "udp_dropped_total{reason=\"rate\"}"), 0.0);
    }
}
