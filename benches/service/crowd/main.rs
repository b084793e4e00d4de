//! A load generator that runs many members in one process, with the client's real session code but
//! no links. `tests/network/crowds` starts it, and `benches/README.md` describes the scenarios.
//!
//! It reads one JSON `Order` per line of standard input, and responds with a line of counters. It
//! exits when standard input closes.

mod counters;
mod websocket;

use std::{
    io::{self, Write as _},
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use clap::Parser;
use emnetchain::client::{
    ChainBuilder, Node,
    linkless::{LinklessNodes, StreamUpgrade},
};
use serde::Deserialize;
use tokio::{runtime, sync::Semaphore, time::sleep};

use self::counters::Counters;

/// A fast allocator, because this process competes with the measured service for CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A limit on concurrent connection attempts that is too high to be reached.
const UNPACED: u32 = 1 << 20;

#[derive(Parser)]
struct Arguments {
    /// The certificate to trust for emnets://
    #[arg(long)]
    ca: Option<PathBuf>,
    /// Connect by WebSocket
    #[arg(long)]
    websocket: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Order {
    /// Start these members.
    Join(Vec<Newcomer>),
    /// Limit how many members may be connecting at once. `None` removes the limit.
    Pace(Option<u32>),
    /// Only report the counters.
    Count,
}

#[derive(Deserialize)]
struct Newcomer {
    url: String,
    name: String,
    /// The IP address that the member announces to the service.
    address: IpAddr,
    /// Empty if the member has no token.
    access_token: String,
    delay: Duration,
}

fn main() -> io::Result<()> {
    let Arguments { ca, websocket } = Arguments::parse();
    let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let permits = Arc::new(Semaphore::new(UNPACED as usize));
    let upgrade: StreamUpgrade = |stream| Box::pin(websocket::upgrade(stream));
    let nodes = LinklessNodes::new(Arc::clone(&permits), websocket.then_some(upgrade));
    let counters = Counters::default();
    let mut permit_count = UNPACED;
    for line in io::stdin().lines() {
        match serde_json::from_str(&line?)? {
            Order::Join(newcomers) => {
                for Newcomer { url, name, address, access_token, delay } in newcomers {
                    let builder = Node::builder(&url).name(name).access_token(access_token);
                    let builder = ca.iter().fold(builder, ChainBuilder::ca);
                    let (nodes, counters) = (nodes.clone(), counters.clone());
                    runtime.spawn(async move {
                        sleep(delay).await;
                        let member = nodes.run(builder, address, |event| counters.record(event));
                        member.await.expect("the member's options are valid");
                    });
                }
            }
            Order::Pace(limit) => {
                let wanted = limit.unwrap_or(UNPACED);
                permits.add_permits(wanted.saturating_sub(permit_count) as usize);
                let excess = permits.acquire_many(permit_count.saturating_sub(wanted));
                runtime.block_on(excess).expect("the semaphore is never closed").forget();
                permit_count = wanted;
            }
            Order::Count => {}
        }
        writeln!(io::stdout(), "{}", counters.to_json())?;
    }
    Ok(())
}
