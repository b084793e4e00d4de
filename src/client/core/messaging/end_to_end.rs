//! Passes end-to-end messages to the application.

use super::{
    Messaging,
    receiving::{ArrivedMessage, ReaderEvent},
    reliable::ReliableDelivery,
    unreliable::UnreliableTurn,
};
use crate::client::{core::channel::LinkChannels, node_event::NodeEvent};

impl Messaging {
    /// Delivers the messages that are complete and in order.
    pub(super) fn deliver_arrivals(&mut self, links: &mut impl LinkChannels) {
        self.reliable.receiving.begin_arrivals(&mut self.reliable.transport, self.reader.state());
        while let ReliableDelivery { receiving, transport, .. } = &mut self.reliable
            && let Some(arrival) = receiving.poll_arrival(
                transport,
                self.reader.state(),
                &mut |sender, log, date| {
                    self.newcomers.has_left_since(sender, date)
                        || self.newcomers.admits(sender, Some(log), self.now)
                },
                links,
            )
        {
            match arrival {
                ReaderEvent::Message(message) if message.is_call => {
                    self.handle_call(message, links)
                }
                ReaderEvent::Message(ArrivedMessage {
                    from,
                    key,
                    bytes,
                    is_broadcast,
                    part,
                    ..
                }) => {
                    self.reader.take(bytes.len());
                    self.deliver(NodeEvent::Message {
                        from: Some(from),
                        key: Some(key),
                        bytes,
                        is_broadcast,
                        is_reliable: true,
                        part,
                    });
                }
                ReaderEvent::Gap { from, messages } => {
                    self.deliver(NodeEvent::Gap { from, messages });
                }
            }
        }
    }

    /// Runs `work`, which sends or forwards unreliable messages, and delivers the messages that it
    /// yields for this node. They need no room in the event queue, which drops the oldest instead.
    pub(super) fn unreliably<L, T>(
        &mut self,
        links: &mut L,
        work: impl FnOnce(&mut UnreliableTurn<'_, L>) -> T,
    ) -> T {
        let state = &mut self.unreliable;
        let transport = &mut self.reliable.transport;
        let now = self.now;
        let mut turn = UnreliableTurn { state, transport, links, now, arrived: Vec::new() };
        let result = work(&mut turn);
        turn.arrived.into_iter().for_each(|event| self.deliver(event));
        result
    }
}
