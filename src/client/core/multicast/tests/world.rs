//! A chain of nodes in virtual time, over links that delay and break, with a service that repairs
//! it late. Packet loss shows as what QUIC makes of it: a stream that stalls, or a link that ends.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{super::*, ledger::Ledger};
use crate::{
    base::clock,
    fuzz::Chance,
    wire::{
        frames::FrameDecoder,
        multicast::{CHUNK_BYTES, ControlFrame, EntryFrame},
    },
};

pub(super) const TICK: Duration = Duration::from_millis(50);
pub(super) const SECOND: u64 = 20;
const PARTS: [Part; 2] = [Part::Tail, Part::Head];

/// Bytes that a stream takes before the other end has read them.
const STREAM_BYTES: usize = 4 * CHUNK_BYTES;

/// One direction of a QUIC stream: frames, and the tick at which each arrives.
#[derive(Default)]
struct SimStream(VecDeque<(u64, Vec<u8>)>);

impl SimStream {
    fn has_room(&self) -> bool {
        self.0.iter().map(|(_, frame)| frame.len()).sum::<usize>() < STREAM_BYTES
    }

    fn write(&mut self, at: u64, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut frame = Vec::new();
        encode(&mut frame);
        self.0.push_back((at, frame));
    }

    fn read<T>(
        &mut self,
        tick: u64,
        length_max: fn(u8) -> Option<usize>,
        parse: fn(u8, &[u8]) -> Option<T>,
    ) -> Option<T> {
        let mut decoder = FrameDecoder::default();
        decoder.push(&self.0.pop_front_if(|(at, _)| *at <= tick)?.1);
        let (kind, body) = decoder.next_raw(length_max).unwrap().unwrap();
        Some(parse(kind, body).unwrap())
    }
}

/// One end of a link, with the streams that lead to it.
struct SimLink {
    id: u64,
    peer: usize,
    controls: SimStream,
    entries: SimStream,
    /// When the peer was last known to be there.
    alive_at: u64,
}

#[derive(Default)]
struct SimSide {
    link: Option<SimLink>,
    mode: LaneMode,
    /// When the mode last changed, and when the service's next update arrives.
    since: u64,
    update_at: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Life {
    Running,
    Paused { until: u64 },
    Leaving,
    Gone,
}

pub(super) struct SimNode {
    pub(super) engine: Multicast,
    sides: Sides<SimSide>,
    pub(super) life: Life,
    /// When it last ran.
    ran_at: u64,
    /// It reads no events in this range of ticks.
    pub(super) busy: std::ops::Range<u64>,
}

pub(super) struct World {
    pub(super) chance: Chance,
    pub(super) tick: u64,
    start: Instant,
    pub(super) limits: MulticastLimits,
    planted: Option<PlantedFault>,
    pub(super) nodes: Vec<SimNode>,
    /// The chain as the service has it.
    order: Vec<usize>,
    pub(super) service_down_until: u64,
    /// The percentage of frames that are retransmitted late.
    pub(super) loss: u64,
    links: u64,
    pub(super) ledger: Ledger,
    pub(super) entry_bytes: usize,
}

impl World {
    pub(super) fn new(seed: u64, limits: MulticastLimits, planted: Option<PlantedFault>) -> Self {
        Self {
            chance: Chance::from_seed(seed),
            tick: 0,
            start: clock::now(),
            limits,
            planted,
            nodes: Vec::new(),
            order: Vec::new(),
            service_down_until: 0,
            loss: 0,
            links: 0,
            ledger: Ledger::default(),
            entry_bytes: 0,
        }
    }

    fn now(&self) -> Instant {
        self.start + TICK * self.tick as u32
    }

    pub(super) fn join(&mut self) {
        let node = self.nodes.len();
        let mut engine = Multicast::new(MessageLogId(self.chance.next()), self.now());
        (engine.limits, engine.planted) = (self.limits, self.planted);
        engine.set_id(Some(MemberId(node as u64)));
        let since = self.tick;
        let sides = Sides(PARTS.map(|_| SimSide { since, ..SimSide::default() }));
        self.nodes.push(SimNode { engine, sides, life: Life::Running, ran_at: since, busy: 0..0 });
        self.order.push(node);
        self.ledger.join();
    }

    /// Sends a message if the node has room. Its first eight bytes are its number.
    pub(super) fn send(&mut self, node: usize, to: Option<usize>, length: usize) -> bool {
        let (now, SimNode { engine, life, .. }) = (self.now(), &mut self.nodes[node]);
        let is_accepted = *life == Life::Running && engine.has_capacity();
        if is_accepted {
            let mut bytes = vec![0; length.max(8)];
            let number = self.ledger.send(node, to, bytes.len());
            bytes[..8].copy_from_slice(&(number as u64).to_be_bytes());
            engine.send(to.map(|to| MemberId(to as u64)), bytes, now);
        }
        is_accepted
    }

    pub(super) fn end(&mut self, node: usize) {
        self.nodes[node].life = Life::Gone;
        self.nodes[node].sides = Sides::default();
        self.ledger.nodes[node].is_gone = true;
    }

    /// Ends a link at one end. The other notices later.
    pub(super) fn break_link(&mut self, node: usize, part: Part) {
        if self.nodes[node].sides[part].link.take().is_some() {
            self.set_mode(node, part, LaneMode::Waiting);
            // As in a real node, whose next link takes several turns to come up.
            let (now, SimNode { engine, sides, .. }) = (self.now(), &mut self.nodes[node]);
            engine.drive(Sides(PARTS.map(|part| sides[part].mode)), now);
        }
    }

    fn set_mode(&mut self, node: usize, part: Part, mode: LaneMode) {
        let (delay, side) = (self.chance.between(1, 10), &mut self.nodes[node].sides[part]);
        (side.mode, side.since, side.update_at) = (mode, self.tick, self.tick + delay);
    }

    fn is_running(&self, node: usize) -> bool {
        matches!(self.nodes[node].life, Life::Running | Life::Leaving)
    }

    pub(super) fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.tick += 1;
            self.run_service();
            for node in 0..self.nodes.len() {
                if matches!(self.nodes[node].life, Life::Paused { until } if until <= self.tick) {
                    self.nodes[node].life = Life::Running;
                }
                if self.is_running(node) {
                    PARTS.into_iter().for_each(|part| self.maintain_side(node, part));
                    self.run_node(node);
                }
            }
        }
    }

    /// Cuts silent nodes off, and puts those that return behind the tip.
    fn run_service(&mut self) {
        if self.tick < self.service_down_until {
            return;
        }
        for node in 0..self.nodes.len() {
            let is_silent = self.nodes[node].ran_at + 5 * SECOND / 2 <= self.tick;
            match self.order.iter().position(|it| *it == node) {
                Some(at) if is_silent => {
                    self.order.remove(at);
                    self.ledger.nodes[node].was_cut_off = true;
                }
                None if !is_silent && self.is_running(node) => self.order.push(node),
                Some(_) | None => {}
            }
        }
    }

    fn neighbour(&self, node: usize, part: Part) -> Option<usize> {
        let at = self.order.iter().position(|it| *it == node)?;
        self.order.get(if part == Part::Tail { at.checked_sub(1)? } else { at + 1 }).copied()
    }

    /// Returns the far end of a link, if it still has the link.
    fn far_end(&mut self, node: usize, part: Part) -> Option<&mut SimLink> {
        let &SimLink { id, peer, .. } = self.nodes[node].sides[part].link.as_ref()?;
        self.nodes[peer].sides[part.opposite()].link.as_mut().filter(|link| link.id == id)
    }

    fn maintain_side(&mut self, node: usize, part: Part) {
        let (tick, wanted) = (self.tick, self.neighbour(node, part));
        let has_service = tick >= self.service_down_until && self.order.contains(&node);
        if let Some(peer) = self.nodes[node].sides[part].link.as_ref().map(|link| link.peer) {
            let is_alive = self.is_running(peer) && self.far_end(node, part).is_some();
            let link = self.nodes[node].sides[part].link.as_mut().unwrap();
            link.alive_at = if is_alive { tick } else { link.alive_at };
            if link.alive_at + 2 * SECOND <= tick || (has_service && wanted != Some(peer)) {
                self.break_link(node, part);
            }
            return;
        }
        let SimSide { mode, since, update_at, .. } = self.nodes[node].sides[part];
        if mode == LaneMode::Waiting && since + 15 * SECOND <= tick {
            return self.set_mode(node, part, LaneMode::Broken);
        }
        if !has_service || tick < update_at || self.chance.between(0, 2) > 0 {
            return;
        }
        match wanted {
            None if mode != LaneMode::End => self.set_mode(node, part, LaneMode::End),
            Some(_) if mode == LaneMode::End => self.set_mode(node, part, LaneMode::Waiting),
            Some(peer) if self.is_running(peer) => self.try_link(node, part, peer),
            Some(_) | None => {}
        }
    }

    fn try_link(&mut self, node: usize, part: Part, peer: usize) {
        let far = &self.nodes[peer].sides[part.opposite()];
        if far.link.is_some() || far.mode == LaneMode::End || far.update_at > self.tick {
            return;
        }
        self.links += 1;
        for (node, part, peer) in [(node, part, peer), (peer, part.opposite(), node)] {
            let (controls, entries) = Default::default();
            let link = SimLink { id: self.links, peer, controls, entries, alive_at: self.tick };
            self.nodes[node].sides[part].link = Some(link);
            self.set_mode(node, part, LaneMode::Linked(Some(MemberId(peer as u64))));
        }
        // A newcomer holds up acknowledgements from when it is linked with the rest.
        let ledger = &mut self.ledger.nodes;
        let is_member = [node, peer].iter().any(|it| ledger[*it].is_linked || self.order[0] == *it);
        [node, peer].into_iter().for_each(|it| ledger[it].is_linked |= is_member);
    }

    fn run_node(&mut self, node: usize) {
        let (tick, now) = (self.tick, self.now());
        let SimNode { engine, sides, busy, ran_at, .. } = &mut self.nodes[node];
        *ran_at = tick;
        engine.drive(Sides(PARTS.map(|part| sides[part].mode)), now);
        for part in PARTS {
            let Some(SimLink { controls, entries, .. }) = &mut sides[part].link else { continue };
            while let Some(it) = entries.read(tick, EntryFrame::length_max, EntryFrame::parse) {
                engine.handle_entry(part, it);
            }
            while let Some(it) = controls.read(tick, ControlFrame::length_max, ControlFrame::parse)
            {
                engine.handle_control(part, it);
            }
        }
        let reader = match tick {
            _ if !busy.contains(&tick) => ReaderState::Ready,
            _ if tick < busy.start + 8 * SECOND => ReaderState::Full,
            _ => ReaderState::Stalled,
        };
        while let Some((.., delivery)) = engine.poll_delivery(reader) {
            self.ledger.deliver(node, &delivery);
        }
        engine.admit();
        PARTS.into_iter().for_each(|part| self.transmit(node, part));

        let SimNode { engine, life, .. } = &mut self.nodes[node];
        let has_left = *life == Life::Leaving && engine.try_flush(engine.accepted());
        self.ledger.observe(node, engine);
        if has_left {
            self.end(node);
            if tick >= self.service_down_until {
                self.order.retain(|it| *it != node);
            }
        }
    }

    fn transmit(&mut self, node: usize, part: Part) {
        if self.nodes[node].sides[part].mode == LaneMode::Broken {
            assert!(self.nodes[node].engine.poll_bridged(part).is_none());
        }
        while self.far_end(node, part).is_some_and(|far| far.controls.has_room())
            && let Some(frame) = self.nodes[node].engine.poll_control(part, false)
        {
            let at = self.arrival();
            self.far_end(node, part).unwrap().controls.write(at, |out| frame.encode(out));
        }
        while self.far_end(node, part).is_some_and(|far| far.entries.has_room())
            && let Some(frame) = self.nodes[node].engine.poll_entry(part)
        {
            let at = self.arrival();
            let entries = &mut self.far_end(node, part).unwrap().entries;
            entries.write(at, |out| frame.encode(out));
            self.entry_bytes += entries.0.back().unwrap().1.len();
        }
    }

    fn arrival(&mut self) -> u64 {
        let is_lost = self.chance.between(1, 100) <= self.loss;
        self.tick + if is_lost { self.chance.between(2, 12) } else { 1 }
    }

    /// Runs until every node is linked, has flushed, and keeps nothing unstable.
    pub(super) fn settle(&mut self) {
        let (deadline, mut quiet) = (self.tick + 180 * SECOND, 0);
        while quiet < 3 * SECOND {
            self.pass(1);
            let tick = self.tick;
            let is_quiet =
                self.nodes.iter_mut().all(|SimNode { engine, sides, life, busy, .. }| {
                    *life == Life::Gone
                        || *life == Life::Running
                            && busy.end < tick
                            && engine.try_flush(engine.accepted())
                            && engine.retention.unstable_bytes == 0
                            && sides.iter().all(|it| it.link.is_some() || it.mode == LaneMode::End)
                });
            quiet = if is_quiet && tick > self.service_down_until { quiet + 1 } else { 0 };
            if tick >= deadline {
                return self.ledger.violate("the chain does not settle".into());
            }
        }
    }
}
