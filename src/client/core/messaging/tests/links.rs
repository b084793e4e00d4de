//! One node's ends of its links, as delivery sees them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    base::{clock::Instant, ids::MemberId},
    client::core::channel::{FrameChannel, FrameLinks, LinkId, LinkLoad, OpenLink, OutStream},
    wire::{
        direct::{ControlStreamFrame, DirectFrame},
        entry_stream::EntryStreamFrame,
        frames::FrameDecoder,
        multicast::CHUNK_BYTES,
    },
};

pub(super) const STREAMS: [OutStream; 3] =
    [OutStream::Control, OutStream::Entries, OutStream::Direct];

/// Bytes that a stream takes before the other end has read them.
const STREAM_BYTES: usize = 4 * CHUNK_BYTES;

/// One direction of a QUIC stream: frames, and the tick at which each arrives.
#[derive(Default)]
pub(super) struct SimStream(pub(super) VecDeque<(u64, Vec<u8>)>);

impl SimStream {
    pub(super) fn room(&self) -> usize {
        STREAM_BYTES.saturating_sub(self.0.iter().map(|(_, frame)| frame.len()).sum())
    }
}

/// Cuts a stream into its frames.
pub(super) fn frames_of(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = u32::from_be_bytes(bytes.get(1..5)?.try_into().unwrap());
        bytes.split_off(..5 + length as usize)
    })
}

/// One end of a link.
pub(super) struct SimLink {
    pub(super) link: OpenLink,
    pub(super) peer: usize,
    /// The streams that lead to it, which it reads up to this tick.
    pub(super) incoming: [SimStream; 3],
    pub(super) tick: u64,
    /// What it has written in this tick, and how much it may.
    pub(super) outgoing: [(Vec<u8>, usize); 3],
    /// When the peer was last known to be there.
    pub(super) alive_at: u64,
    /// The bytes that the line has carried, in its own time.
    pub(super) carried: usize,
    /// The bytes of broadcasts that this end has sent although the peer was not owed them.
    pub(super) unowed_bytes: usize,
}

impl SimLink {
    pub(super) fn new(link: OpenLink, peer: usize, tick: u64) -> Self {
        let (incoming, outgoing) = Default::default();
        Self { link, peer, incoming, tick, outgoing, alive_at: tick, carried: 0, unowed_bytes: 0 }
    }

    fn read<T>(
        &mut self,
        stream: OutStream,
        length_max: fn(u8) -> Option<usize>,
        parse: fn(u8, &[u8]) -> Option<T>,
    ) -> Option<T> {
        let mut decoder = FrameDecoder::default();
        decoder.push(&self.incoming[stream as usize].0.pop_front_if(|(at, _)| *at <= self.tick)?.1);
        let (kind, body) = decoder.next_raw(length_max).unwrap().unwrap();
        Some(parse(kind, body).unwrap())
    }
}

impl FrameChannel for SimLink {
    fn poll_control(&mut self) -> Option<ControlStreamFrame> {
        self.read(OutStream::Control, ControlStreamFrame::length_max, ControlStreamFrame::parse)
    }

    fn poll_entry(&mut self) -> Option<EntryStreamFrame> {
        self.read(OutStream::Entries, EntryStreamFrame::length_max, EntryStreamFrame::parse)
    }

    fn poll_direct(&mut self) -> Option<DirectFrame> {
        self.read(OutStream::Direct, DirectFrame::length_max, DirectFrame::parse)
    }

    fn send(&mut self, stream: OutStream, encode: &mut dyn FnMut(&mut Vec<u8>) -> bool) {
        let (out, room) = &mut self.outgoing[stream as usize];
        while out.len() < *room && encode(out) {}
    }

    fn send_datagram(&mut self, _: Bytes, _: Instant) {
        unreachable!("reliable delivery sends no datagrams");
    }

    fn round_trip(&self) -> Duration {
        Duration::from_millis(100)
    }

    fn take_load(&mut self, _: Instant) -> Option<LinkLoad> {
        None
    }
}

#[derive(Default)]
pub(super) struct SimLinks {
    pub(super) ends: BTreeMap<LinkId, SimLink>,
    /// The members that it has asked for in this tick, and whether that may succeed.
    pub(super) wanted: BTreeSet<usize>,
    pub(super) is_hopeful: bool,
    pub(super) room_size: Option<usize>,
}

impl FrameLinks for SimLinks {
    fn open_links(&self) -> Vec<OpenLink> {
        self.ends.values().map(|end| end.link).collect()
    }

    fn frames(&mut self, id: LinkId) -> Option<&mut dyn FrameChannel> {
        Some(self.ends.get_mut(&id)?)
    }

    /// Simulated links have only their streams.
    fn take_clock_reading(&mut self, _: LinkId) -> Option<(u64, Instant)> {
        None
    }

    /// Simulated links end without a warning.
    fn is_silent(&mut self, _: LinkId) -> bool {
        false
    }

    /// Simulated links are retried in every tick.
    fn end_backoff(&mut self, _: MemberId) {}

    fn want(&mut self, member: MemberId) -> bool {
        self.wanted.insert(member.number() as usize);
        self.is_hopeful
    }

    fn room_size(&self) -> Option<usize> {
        self.room_size
    }

    /// The world sets the size in every tick.
    fn refresh_room_size(&mut self) {}
}
