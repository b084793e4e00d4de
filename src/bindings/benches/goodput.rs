//! The Rust side of `goodput.py`: `goodput async|blocking URL send|receive SIZE SECONDS`.

#![expect(clippy::print_stdout, reason = "goodput.py reads the figures")]

use std::{
    error::Error,
    time::{Duration, Instant},
};

use emnetchain_client::{
    client::{ChainBuilder, Node, NodeEvent},
    clock,
};

const WARM_UP: Duration = Duration::from_millis(500);

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    let [_, form, url, role, size, seconds] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: goodput async|blocking URL send|receive SIZE SECONDS".into());
    };
    let time = Duration::try_from_secs_f64(seconds.parse()?)?;
    let meter = Meter { size: size.parse()?, time, start: None, total: 0, measured: 0 };
    let builder = Node::builder(url).require_encryption(true);
    let run = if form == "async" { run_async } else { run_blocking };
    run(builder, role == "send", meter)
}

/// The node shares the program's thread.
#[tokio::main(flavor = "current_thread")]
async fn run_async(builder: ChainBuilder, is_sender: bool, mut meter: Meter) -> Outcome<()> {
    let mut node = builder.join().await?;
    node.linked().await?;
    if is_sender {
        for message in messages(meter.size) {
            node.broadcast(message).await?;
        }
    }
    while meter.count(node.next().await)? {}
    Ok(())
}

/// The node has a thread of its own, as in C and Python.
fn run_blocking(builder: ChainBuilder, is_sender: bool, mut meter: Meter) -> Outcome<()> {
    let mut node = builder.join_blocking()?;
    node.block_on(node.sender().linked())?;
    if is_sender {
        for message in messages(meter.size) {
            node.broadcast(message)?;
        }
    }
    while meter.count(node.next())? {}
    Ok(())
}

fn messages(size: usize) -> impl Iterator<Item = Vec<u8>> {
    (0_u64..).map(move |number| {
        let mut message = vec![0; size];
        message[..8].copy_from_slice(&number.to_be_bytes());
        message
    })
}

struct Meter {
    size: usize,
    time: Duration,
    start: Option<Instant>,
    total: u64,
    measured: u64,
}

impl Meter {
    /// Returns false, and prints the counts, once the time is over.
    fn count(&mut self, event: Option<NodeEvent>) -> Outcome<bool> {
        let NodeEvent::Message { bytes, .. } = event.ok_or("the node has ended")? else {
            return Ok(true);
        };
        if bytes.len() != self.size || bytes[..8] != self.total.to_be_bytes() {
            return Err(format!("message {} is wrong", self.total).into());
        }
        let now = clock::now();
        let start = *self.start.get_or_insert(now + WARM_UP);
        self.total += 1;
        if now >= start + self.time {
            println!("{} {}", self.measured, self.total);
            return Ok(false);
        }
        self.measured += u64::from(now >= start);
        Ok(true)
    }
}
