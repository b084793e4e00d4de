//! Offers the links to messaging, through the traits of `channel`.

use std::time::Duration;

use bytes::Bytes;

use super::{
    Links,
    ice::{DataLoad, IceLink},
    quic::{LinkStreams, QuicTransport},
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part, PartExt as _},
    },
    client::core::channel::{
        FrameChannel, FrameLinks, LinkChannels, LinkId, LinkLoad, NeighbourMessage, OpenLink,
        OutStream,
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
        #[cfg(test)]
        let encode = |out: &mut Vec<u8>| {
            let (start, has_more) = (out.len(), encode(out));
            crate::client::core::channel::FRAME_HOOK.get()(stream, out, start);
            has_more
        };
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
            let link = &entry.link;
            let id = entry.spec.id;
            let serial = entry.serial;
            let path = link.path()?;
            let key = link.peer_key()?;
            Some(OpenLink {
                id,
                serial,
                key,
                path,
                is_shortcut: self.is_shortcut(id),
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
        let is_neighbour = neighbours.any(|link| link.peer().id.parse() == Ok(member));
        // A link that exists may be in use, and notices a dead peer only while it is wanted.
        is_neighbour && self.table.get(LinkId::Member(member)).is_none() || Self::want(self, member)
    }

    fn room_size(&self) -> Option<usize> {
        self.member_count()
    }

    fn refresh_room_size(&mut self) {
        self.ask_for_peers_soon();
    }
}

impl LinkChannels for Links {
    fn poll_datagram(&mut self, id: LinkId) -> Option<Bytes> {
        self.table.ice(id)?.open_transport()?.poll_datagram()
    }

    fn measure(&mut self, id: LinkId) -> Option<(Duration, f64)> {
        let link = self.table.ice(id)?;
        Some((link.round_trip()?, link.open_transport()?.sample_loss(self.now)))
    }

    fn window(&mut self, part: Part) -> Option<u64> {
        Some(self.table.ice(part.into())?.open_transport()?.window())
    }

    fn send_message(&mut self, part: Part, bytes: &[u8]) -> bool {
        let transport = self.table.ice(part.into()).and_then(IceLink::open_transport);
        transport.is_some_and(|it| it.send_message(bytes))
    }

    fn poll_ack(&mut self, part: Part) -> Option<u32> {
        self.table.ice(part.into())?.open_transport()?.poll_ack()
    }

    fn take_message(
        &mut self,
        part: Part,
        may_pass: impl FnOnce() -> bool,
    ) -> Option<NeighbourMessage> {
        self.table.ice(part.into())?.take_message(may_pass)
    }
}
