//! Offers both link protocols to messaging through one interface.

use std::time::Duration;

use bytes::Bytes;

use super::{
    LinkProtocol, Links,
    ice::DataLoad,
    quic::{LinkStreams, QuicTransport},
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part, PartExt as _},
    },
    client::core::{
        channel::{
            FrameChannel, FrameLinks, LinkChannels, LinkDatagram, LinkId, LinkLoad, OpenLink,
            OutStream,
        },
        queue::{ReliableMessage, SendQueue},
    },
    wire::{
        direct::{ControlStreamFrame, DirectFrame},
        entry_stream::EntryStreamFrame,
    },
};

impl FrameChannel for QuicTransport {
    fn poll_control(&mut self) -> Option<ControlStreamFrame> {
        self.poll_frame(LinkStreams::poll_control)
    }

    fn poll_entry(&mut self) -> Option<EntryStreamFrame> {
        self.poll_frame(LinkStreams::poll_entry)
    }

    fn poll_direct(&mut self) -> Option<DirectFrame> {
        self.poll_frame(LinkStreams::poll_direct)
    }

    fn send(&mut self, stream: OutStream, encode: &mut dyn FnMut(&mut Vec<u8>) -> bool) {
        self.send_frames(stream, encode);
    }

    fn send_datagram(&mut self, frame: Bytes, now: Instant) {
        Self::send_datagram(self, frame, now);
    }

    fn round_trip(&self) -> Duration {
        Self::round_trip(self)
    }

    fn take_load(&mut self, now: Instant) -> Option<LinkLoad> {
        Self::take_load(self, now)
    }
}

impl FrameLinks for Links {
    fn open_links(&self) -> Vec<OpenLink> {
        let open = self.table.iter().filter_map(|entry| {
            let LinkProtocol::Ice(link) = &entry.protocol else { return None };
            let id = entry.spec.id;
            let serial = entry.serial;
            let path = link.path()?;
            let key = link.peer_key()?;
            let has_direct_stream = link.transport.as_ref()?.has_direct_stream();
            Some(OpenLink {
                id,
                serial,
                key,
                path,
                is_shortcut: self.is_shortcut(id),
                has_direct_stream,
                has_grace: link.peer_has_grace(),
            })
        });
        open.collect()
    }

    fn frames(&mut self, id: LinkId) -> Option<&mut dyn FrameChannel> {
        Some(self.table.ice(id)?.open_transport()?)
    }

    fn take_clock_reading(&mut self, id: LinkId) -> Option<(u64, Instant)> {
        let link = self.table.ice(id)?;
        if let Some(uptime) = link.open_transport().and_then(|it| it.take_clock()) {
            link.readings.receive(uptime, self.now);
        }
        link.readings.take()
    }

    fn is_silent(&mut self, id: LinkId) -> bool {
        self.table.ice(id).is_some_and(|link| link.is_silent())
    }

    fn end_backoff(&mut self, member: MemberId) {
        Self::end_backoff(self, member);
    }

    fn want(&mut self, member: MemberId) -> bool {
        self.chain_load = self.chain_load.max(DataLoad::Light);
        let mut neighbours = Part::BOTH.into_iter().filter_map(|part| self.table.get(part.into()));
        let neighbour = neighbours.find(|link| link.peer().id.parse() == Ok(member));
        let is_encrypted = neighbour.map(|link| matches!(link.protocol, LinkProtocol::Ice(_)));
        // A link that exists may be in use, and notices a dead peer only while it is wanted.
        is_encrypted
            .filter(|_| self.table.get(LinkId::Member(member)).is_none())
            .unwrap_or_else(|| Self::want(self, member))
    }

    fn room_size(&self) -> Option<usize> {
        self.member_count()
    }

    fn refresh_room_size(&mut self) {
        self.ask_for_peers_soon();
    }
}

impl LinkChannels for Links {
    fn send_unreliable(&mut self, id: LinkId, bytes: &[u8]) {
        match self.table.protocol(id) {
            Some(LinkProtocol::Datagram(link)) => {
                if let Some(payload) = link.unreliable_payload(bytes) {
                    self.send_payload(id, payload);
                }
            }
            Some(LinkProtocol::Ice(link)) => link.send_unreliable(bytes, self.now),
            None => {}
        }
    }

    fn poll_datagram(&mut self, id: LinkId) -> Option<LinkDatagram> {
        match self.table.protocol(id)? {
            LinkProtocol::Datagram(link) => link.unreliable.take().map(LinkDatagram::Bare),
            LinkProtocol::Ice(link) => {
                link.open_transport()?.poll_datagram().map(LinkDatagram::Framed)
            }
        }
    }

    fn send_messages(&mut self, id: LinkId, queue: &mut SendQueue) {
        match self.table.protocol(id) {
            Some(LinkProtocol::Datagram(link)) => link.send_messages(queue, self.now),
            Some(LinkProtocol::Ice(link)) => link.send_messages(queue, self.now),
            None => {}
        }
    }

    fn read_acks(&mut self, id: LinkId, queue: &mut SendQueue) {
        match self.table.protocol(id) {
            Some(LinkProtocol::Datagram(link)) => link.read_acks(queue, self.now),
            Some(LinkProtocol::Ice(link)) => {
                while let Some(count) = link.open_transport().and_then(QuicTransport::poll_ack) {
                    queue.acknowledge(count, self.now);
                }
            }
            None => {}
        }
    }

    fn take_message(
        &mut self,
        id: LinkId,
        may_pass: impl FnOnce(&ReliableMessage) -> bool,
    ) -> Option<ReliableMessage> {
        match self.table.protocol(id)? {
            LinkProtocol::Datagram(link) => link.received.take(may_pass),
            LinkProtocol::Ice(link) => link.take_message(may_pass),
        }
    }

    fn measure(&mut self, id: LinkId) -> Option<(Duration, f64)> {
        let link = self.table.ice(id)?;
        Some((link.round_trip()?, link.open_transport()?.sample_loss(self.now)))
    }

    fn acknowledge(&mut self, id: LinkId, has_accepted: bool) {
        match self.table.protocol(id) {
            Some(LinkProtocol::Datagram(link)) => {
                if let Some(payload) = link.poll_ack(has_accepted) {
                    self.send_payload(id, payload);
                }
            }
            Some(LinkProtocol::Ice(link)) if has_accepted => link.acknowledge(),
            Some(LinkProtocol::Ice(_)) | None => {}
        }
    }
}
