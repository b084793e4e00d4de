//! The nodes, which run inside the test process.

use std::{collections::BTreeMap, sync::Arc, thread, time::Duration};

use emnetchain::client::{self, NodeEvent, NodeSender, Part, SendError};
use tokio::sync::{mpsc, oneshot};

use super::ledger::Ledger;

/// The interval at which a node sends messages.
const BEAT: Duration = Duration::from_secs(1);

/// The nodes up to this number also send broadcasts.
const SPEAKERS: usize = 4;

/// A node's position in the chain, which decides whether it forwards, returns or keeps a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    First,
    Middle,
    Last,
}

/// A node with its own thread and runtime, so that it can be stopped as abruptly as by `kill -9`.
#[derive(Debug)]
pub(crate) struct Own {
    orders: mpsc::UnboundedSender<String>,
    _life: oneshot::Sender<()>,
}

impl Own {
    pub(crate) fn start(url: String, number: usize, place: Place, ledger: Arc<Ledger>) -> Self {
        let (orders, heard) = mpsc::unbounded_channel();
        let (life, end) = oneshot::channel();
        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.expect("the system gives one");
            let node = Node { number, place, ledger, last: BTreeMap::new(), counts: [0; 4] };
            runtime.block_on(async {
                tokio::select! {
                    () = node.live(&url, heard) => {}
                    // `Own` was dropped. Shutting down the runtime ends all of the node's tasks.
                    _ = end => {}
                }
            });
            runtime.shutdown_background();
        });
        Self { orders, _life: life }
    }

    pub(crate) fn tell(&self, order: &str) {
        self.orders.send(order.to_owned()).expect("it lives");
    }
}

struct Node {
    number: usize,
    place: Place,
    ledger: Arc<Ledger>,
    /// The last sequence number received, by message kind and sender.
    last: BTreeMap<String, u64>,
    /// The counts of unicasts and broadcasts sent, and of unicasts and broadcasts received.
    counts: [u64; 4],
}

impl Node {
    async fn live(mut self, url: &str, mut orders: mpsc::UnboundedReceiver<String>) {
        let mut node = match client::Node::builder(url).join().await {
            Ok(node) => node,
            Err(error) => return self.report("error", error),
        };
        let mut beat = tokio::time::interval(BEAT);
        let mut talks = false;
        loop {
            let done = tokio::select! {
                event = node.next() => match event {
                    Some(event) => self.take(&node, event).await,
                    None => return self.report("error", "it has ended"),
                },
                Some(order) = orders.recv() => match order.as_str() {
                    "sum" => {
                        let [a, b, c, d] = self.counts;
                        self.report("sum", format!("{a} {b} {c} {d}"));
                        Ok(())
                    }
                    "talk" | "hush" => {
                        talks = order == "talk";
                        Ok(())
                    }
                    token => node.send_to_neighbour(Part::Head, token).await,
                },
                _ = beat.tick(), if talks => self.talk(&node).await,
            };
            done.unwrap_or_else(|error| self.report("error", error));
        }
    }

    fn report(&self, what: &str, more: impl std::fmt::Display) {
        self.ledger.hear(&format!("{what} {} {more}", self.number));
    }

    async fn talk(&mut self, node: &NodeSender) -> Result<(), SendError> {
        let number = self.number;
        if self.place != Place::Last {
            self.counts[0] += 1;
            node.send_to_neighbour(Part::Head, format!("S {number} {}", self.counts[0])).await?;
        }
        if number <= SPEAKERS {
            self.counts[1] += 1;
            node.broadcast(format!("B {number} {}", self.counts[1])).await?;
        }
        Ok(())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "any other event is an error")]
    async fn take(&mut self, node: &NodeSender, event: NodeEvent) -> Result<(), SendError> {
        match event {
            NodeEvent::Up { part, .. } => self.report("up", part),
            NodeEvent::Down { part, why } => self.report("down", format!("{part} {why}")),
            NodeEvent::Status(status) => {
                let trouble = status.trouble.map(|trouble| trouble.to_string());
                self.report("service", trouble.unwrap_or("-".to_owned()));
            }
            NodeEvent::Message { part: Some(part), bytes, .. } if bytes.starts_with(b"T") => {
                match self.place {
                    Place::First => self.report("home", String::from_utf8_lossy(&bytes)),
                    Place::Middle => node.send_to_neighbour(part.opposite(), bytes).await?,
                    Place::Last => node.send_to_neighbour(part, bytes).await?,
                }
            }
            NodeEvent::Message { bytes, .. } => {
                self.count(&String::from_utf8_lossy(&bytes));
            }
            NodeEvent::Link { .. } => {}
            NodeEvent::Gap { .. } => self.report("gap", format!("{event:?}")),
            _ => self.report("error", format!("{event:?}")),
        }
        Ok(())
    }

    fn count(&mut self, text: &str) {
        let (stream, number) = text.rsplit_once(' ').expect("a stream and a number");
        let number = number.parse().expect("a number");
        self.counts[if stream.starts_with('S') { 2 } else { 3 }] += 1;
        let Some(before) = self.last.insert(stream.to_owned(), number) else { return };
        if number != before + 1 {
            let what = if number > before { "gap" } else { "again" };
            self.report(what, format!("{text} after {before}"));
        }
    }
}
