//! Two nodes that use the public API. The receiver verifies the size and order of the messages.

use std::{future::pending, sync::atomic::Ordering::Relaxed, time::Duration};

use emnetchain::client::{Congestion, LinkPath, Neighbour, Node, NodeEvent, Part};
use emnetchain_common::base::clock;
use tokio::time::sleep;

use crate::{
    meter::{Measurement, Meter, Timing, measure},
    support::net::Host,
};

const MESSAGE_BYTES: u64 = 1180;
const TICK: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Reliable broadcasts, as fast as the link accepts them.
    Transfer,
    /// Reliable messages addressed to the receiver, as fast as the link accepts them.
    Addressed,
    /// Unreliable messages at this many bits per second.
    Unreliable(u64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct NodePlan<'a> {
    pub(crate) url: &'a str,
    pub(crate) congestion: Congestion,
}

impl NodePlan<'_> {
    pub(crate) fn measure(
        self,
        load: Load,
        timing: Timing,
        hosts: [Option<&Host>; 2],
    ) -> Measurement {
        let send = async |meter: &Meter| self.send(load, meter).await;
        measure(timing, hosts, send, async |meter| self.receive(load, meter).await)
    }

    /// Joins with an unlimited `unreliable_rate`, and awaits a direct link.
    async fn join(self) -> Node {
        let builder = Node::builder(self.url).congestion(self.congestion);
        let node = builder.unreliable_rate(u64::MAX).join().await.unwrap();
        loop {
            for part in [Part::Tail, Part::Head] {
                if node.link(part).is_some_and(|it| it.path == LinkPath::Direct) {
                    return node;
                }
            }
            sleep(TICK).await;
        }
    }

    async fn send(self, load: Load, meter: &Meter) {
        let node = self.join().await;
        while !meter.is_receiver_ready.load(Relaxed) {
            sleep(TICK).await;
        }
        let status = node.status();
        let receiver = [status.tail, status.head].into_iter().find_map(|side| {
            if let Neighbour::Up { peer, .. } = side { peer.id.parse().ok() } else { None }
        });
        let start = clock::now();
        for number in (0_u64..).take_while(|_| !meter.is_over.load(Relaxed)) {
            let mut message = vec![0; MESSAGE_BYTES as usize];
            message[..8].copy_from_slice(&number.to_be_bytes());
            if let Load::Unreliable(rate) = load {
                let due =
                    Duration::from_secs_f64((number * MESSAGE_BYTES * 8) as f64 / rate as f64);
                if clock::now() < start + due {
                    tokio::time::sleep_until((start + due).into()).await;
                }
                node.broadcast_unreliable(message).unwrap();
            } else if load == Load::Addressed {
                node.send_to(receiver.unwrap(), message).await.unwrap();
            } else {
                node.broadcast(message).await.unwrap();
            }
            meter.sent.fetch_add(MESSAGE_BYTES, Relaxed);
        }
        pending().await
    }

    async fn receive(self, load: Load, meter: &Meter) {
        let mut node = self.join().await;
        meter.is_receiver_ready.store(true, Relaxed);
        let mut expected = 0_u64;
        while let Some(event) = node.next().await {
            assert!(
                meter.is_over.load(Relaxed) || !matches!(event, NodeEvent::Down { .. }),
                "{event:?}"
            );
            if let NodeEvent::Message { bytes, .. } = event {
                assert_eq!(bytes.len() as u64, MESSAGE_BYTES);
                let is_ordered = !matches!(load, Load::Unreliable(_));
                assert!(!is_ordered || bytes.starts_with(&expected.to_be_bytes()));
                expected += 1;
                meter.received.fetch_add(MESSAGE_BYTES, Relaxed);
            }
        }
    }
}
