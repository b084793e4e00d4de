//! A crowd of members in one process, on the client's real session code and without links.
//! `tests/network/crowds` starts it; `benches/README.md` describes the scenarios.
//!
//! Each line of the input is an `Order` in JSON, and is answered by a line with the counters. The
//! process ends with its input.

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
    Node, NodeOptions,
    linkless::{LinklessNodes, StreamUpgrade},
};
use serde::Deserialize;
use tokio::{runtime, sync::Semaphore, time::sleep};

use self::counters::Counters;

/// The crowd shares its processors with the service, so it should be cheap.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// More dial permits than a process has connections.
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
    /// Allow this many members to be connecting at a time, or any number.
    Pace(Option<u32>),
    /// Only report the counters.
    Count,
}

#[derive(Deserialize)]
struct Newcomer {
    url: String,
    name: String,
    /// The address that it announces.
    address: IpAddr,
    /// Empty if it has no token.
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
                    let options = NodeOptions { name, ca: ca.clone(), ..NodeOptions::default() };
                    let builder = Node::builder(&url).options(options).access_token(access_token);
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
