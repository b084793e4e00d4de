//! A chain of nodes in virtual time, over links that delay and break, with a service that repairs
//! it late. Packet loss shows as what QUIC makes of it: a stream that stalls, or a link that ends.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{super::*, ledger::Ledger, service::SimService};
use crate::{
    base::clock,
    fuzz::Chance,
    wire::{
        frames::FrameDecoder,
        multicast::{CHUNK_BYTES, ControlFrame, EntryFrame},
        presence::PresenceReply,
    },
};

pub(super) const TICK: Duration = Duration::from_millis(50);
pub(super) const SECOND: u64 = 20;
const PARTS: [Part; 2] = [Part::Tail, Part::Head];

/// Bytes that a stream takes before the other end has read them.
const STREAM_BYTES: usize = 4 * CHUNK_BYTES;

/// Bytes in a tick on a line of 2 Mbit/s.
pub(super) const SLOW_LINE: usize = 12_500;

/// The size of the event queue of a reader that has a pace.
const QUEUE_BYTES: usize = 1 << 20;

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
    /// The bytes that the line has carried, in its own time.
    carried: usize,
}

#[derive(Default)]
struct SimSide {
    link: Option<SimLink>,
    mode: LaneMode,
    /// When the mode last changed, and when the service's next update arrives.
    since: u64,
    update_at: u64,
    /// The neighbour that the service has named last.
    introduced: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Life {
    Running,
    Paused {
        until: u64,
    },
    /// Unlike in a pause, its monotonic clock stands still.
    Suspended {
        since: u64,
        until: u64,
    },
    Leaving,
    Gone,
}

pub(super) struct SimNode {
    pub(super) engine: Multicast,
    sides: Sides<SimSide>,
    pub(super) life: Life,
    /// How far its clock lags.
    lag: u64,
    /// It neither sends nor knows the frames that an earlier release lacks.
    is_older: bool,
    /// Bytes in a tick that it can receive from a neighbour.
    pub(super) line: Option<usize>,
    /// Events that it reads in a tick, and the sizes of those that wait.
    pub(super) pace: Option<usize>,
    unread: VecDeque<usize>,
    answer: Option<(u64, Option<PresenceReply>)>,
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
    pub(super) service: SimService,
    /// No link works until then, although the service does.
    relay_down_until: u64,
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
            service: SimService::default(),
            relay_down_until: 0,
            loss: 0,
            links: 0,
            ledger: Ledger::default(),
            entry_bytes: 0,
        }
    }

    fn now(&self, node: usize) -> Instant {
        self.start + TICK * (self.tick - self.nodes[node].lag) as u32
    }

    pub(super) fn join(&mut self) {
        self.join_as(false, true);
    }

    /// Adds a node. One that lacks `has_answers` has an older service.
    pub(super) fn join_as(&mut self, is_older: bool, has_answers: bool) {
        let (node, since) = (self.nodes.len(), self.tick);
        let log = MessageLogId(self.chance.next());
        let mut engine = Multicast::new(log, self.start + TICK * since as u32);
        (engine.limits, engine.planted) = (self.limits, self.planted);
        engine.handle_welcome(Some(MemberId(node as u64)), has_answers);
        self.nodes.push(SimNode {
            engine,
            sides: Sides(PARTS.map(|_| SimSide { since, ..SimSide::default() })),
            life: Life::Running,
            lag: 0,
            is_older,
            line: None,
            pace: None,
            unread: VecDeque::new(),
            answer: None,
            busy: 0..0,
        });
        self.service.join(since);
        self.ledger.join(has_answers);
    }

    /// Sends a message if the node has room. Its first eight bytes are its number.
    pub(super) fn send(&mut self, node: usize, to: Option<usize>, length: usize) -> bool {
        let (now, SimNode { engine, life, .. }) = (self.now(node), &mut self.nodes[node]);
        let is_accepted = *life == Life::Running && engine.has_capacity();
        if is_accepted {
            let mut bytes = vec![0; length.max(8)];
            let number = self.ledger.send(node, to, bytes.len());
            bytes[..8].copy_from_slice(&(number as u64).to_be_bytes());
            engine.send(to.map(|to| MemberId(to as u64)), bytes, now);
        }
        is_accepted
    }

    pub(super) fn crash(&mut self, node: usize) {
        self.nodes[node].life = Life::Gone;
        self.nodes[node].sides = Sides::default();
        self.ledger.nodes[node].gone_at = Some(self.tick);
    }

    /// Closes the links, which the neighbours notice at once. Frames in transit are lost.
    fn leave(&mut self, node: usize) {
        for part in PARTS {
            let peer = self.nodes[node].sides[part].link.as_ref().map(|link| link.peer);
            if let Some(peer) = peer.filter(|it| self.is_running(*it))
                && self.far_end(node, part).is_some()
            {
                self.break_link(peer, part.opposite());
            }
        }
        self.crash(node);
        self.ledger.nodes[node].has_left = self.service.is_up();
        self.service.leave(node);
    }

    pub(super) fn stop_relay(&mut self, until: u64) {
        self.relay_down_until = until;
    }

    /// Ends a link at one end. The other notices later.
    pub(super) fn break_link(&mut self, node: usize, part: Part) {
        if self.nodes[node].sides[part].link.take().is_some() {
            self.set_mode(node, part, LaneMode::Waiting);
            // As in a real node, whose next link takes several turns to come up.
            let (now, SimNode { engine, sides, .. }) = (self.now(node), &mut self.nodes[node]);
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
            self.ledger.tick = self.tick;
            for node in self.service.advance(self.tick) {
                self.ledger.nodes[node].was_cut_off = true;
            }
            (0..self.nodes.len()).for_each(|node| self.wake(node));
            for node in 0..self.nodes.len() {
                if self.is_running(node) {
                    self.service.see(node);
                    PARTS.into_iter().for_each(|part| self.maintain_side(node, part));
                    self.run_node(node);
                }
            }
            if !self.is_whole() {
                self.ledger.disturbed_at = self.tick;
            }
        }
    }

    fn wake(&mut self, node: usize) {
        let SimNode { engine, life, lag, .. } = &mut self.nodes[node];
        match *life {
            Life::Paused { until } if until <= self.tick => *life = Life::Running,
            Life::Suspended { since, until } if until <= self.tick => {
                engine.handle_suspend(TICK * (until - since) as u32);
                (*life, *lag) = (Life::Running, *lag + until - since);
            }
            Life::Running | Life::Paused { .. } | Life::Suspended { .. } => return,
            Life::Leaving | Life::Gone => return,
        }
        self.ledger.disturbed_at = self.tick;
    }

    /// Returns whether the members are all running, reading and linked, and the service knows it.
    fn is_whole(&mut self) -> bool {
        let members = (0..self.nodes.len()).filter(|node| self.service.is_member(*node));
        let members: Vec<_> = members.collect();
        let order = self.service.order.iter().copied().filter(|node| members.contains(node));
        let order: Vec<_> = order.collect();
        let is_well =
            |node: &usize| self.is_running(*node) && self.nodes[*node].busy.end < self.tick;
        self.service.is_up()
            && self.tick >= self.relay_down_until
            && order.len() == members.len()
            && members.iter().all(is_well)
            && order.windows(2).all(|pair| {
                self.far_end(pair[0], Part::Head).is_some()
                    && self.nodes[pair[1]].sides[Part::Tail].link.as_ref().unwrap().peer == pair[0]
            })
    }

    /// Returns the far end of a link, if it still has the link.
    fn far_end(&mut self, node: usize, part: Part) -> Option<&mut SimLink> {
        let &SimLink { id, peer, .. } = self.nodes[node].sides[part].link.as_ref()?;
        self.nodes[peer].sides[part.opposite()].link.as_mut().filter(|link| link.id == id)
    }

    fn maintain_side(&mut self, node: usize, part: Part) {
        let (tick, wanted) = (self.tick, self.service.neighbour(node, part));
        let (has_service, has_relay) = (self.service.is_up(), tick >= self.relay_down_until);
        let SimNode { engine, sides, .. } = &mut self.nodes[node];
        if has_service && std::mem::replace(&mut sides[part].introduced, wanted) != wanted {
            engine.handle_link_update();
        }
        if let Some(peer) = self.nodes[node].sides[part].link.as_ref().map(|link| link.peer) {
            let is_alive = has_relay && self.is_running(peer) && self.far_end(node, part).is_some();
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
            Some(peer) if has_relay && self.is_running(peer) => self.try_link(node, part, peer),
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
            let (id, alive_at) = (self.links, self.tick);
            let link = SimLink { id, peer, controls, entries, alive_at, carried: 0 };
            self.nodes[node].sides[part].link = Some(link);
            self.set_mode(node, part, LaneMode::Linked(Some(MemberId(peer as u64))));
        }
        // A newcomer holds up acknowledgements from when it is linked with the rest.
        let ledger = &mut self.ledger.nodes;
        let first = self.service.order[0];
        let is_member = [node, peer].iter().any(|it| ledger[*it].is_linked || first == *it);
        [node, peer].into_iter().for_each(|it| ledger[it].is_linked |= is_member);
    }

    fn run_node(&mut self, node: usize) {
        let (tick, now) = (self.tick, self.now(node));
        let SimNode { engine, sides, busy, answer, pace, unread, is_older, .. } =
            &mut self.nodes[node];
        engine.drive(Sides(PARTS.map(|part| sides[part].mode)), now);
        if let Some((_, reply)) = answer.take_if(|(at, _)| *at <= tick) {
            engine.handle_answer(reply);
        }
        for part in PARTS.into_iter().filter(|_| tick >= self.relay_down_until) {
            let Some(SimLink { controls, entries, .. }) = &mut sides[part].link else { continue };
            while let Some(it) = entries.read(tick, EntryFrame::length_max, EntryFrame::parse) {
                engine.handle_entry(part, it);
            }
            while let Some(it) = controls.read(tick, ControlFrame::length_max, ControlFrame::parse)
            {
                if !*is_older || is_released(&it) {
                    engine.handle_control(part, it);
                }
            }
        }
        unread.drain(..pace.unwrap_or(usize::MAX).min(unread.len()));
        let mut unread_bytes = unread.iter().sum::<usize>();
        let reader = |unread_bytes| match tick {
            _ if pace.is_some() && unread_bytes >= QUEUE_BYTES => ReaderState::Full,
            _ if !busy.contains(&tick) => ReaderState::Ready,
            _ if tick < busy.start + 8 * SECOND => ReaderState::Full,
            _ => ReaderState::Stalled,
        };
        while let Some((.., delivery)) = engine.poll_delivery(reader(unread_bytes)) {
            if let Delivery::Message { bytes, .. } = &delivery {
                unread.push_back(bytes.len());
                unread_bytes += bytes.len();
            }
            self.ledger.deliver(node, &delivery);
        }
        engine.admit();
        if let Some(request) = engine.poll_question() {
            let reply = self.service.is_up().then(|| self.service.answer(node, request));
            *answer = Some((tick + self.chance.between(1, 3), reply));
        }
        PARTS.into_iter().for_each(|part| self.transmit(node, part));

        let SimNode { engine, life, .. } = &mut self.nodes[node];
        let has_left = *life == Life::Leaving && engine.try_flush(engine.accepted());
        if has_left {
            engine.abandon();
        }
        self.ledger.observe(node, engine);
        if has_left {
            self.leave(node);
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
            if !self.nodes[node].is_older || is_released(&frame) {
                self.far_end(node, part).unwrap().controls.write(at, |out| frame.encode(out));
            }
        }
        while self.far_end(node, part).is_some_and(|far| far.entries.has_room())
            && let Some(frame) = self.nodes[node].engine.poll_entry(part)
        {
            let (at, peer) =
                (self.arrival(), self.nodes[node].sides[part].link.as_ref().unwrap().peer);
            if frame.chunk.is_some() && !self.nodes[node].is_older && !self.nodes[peer].is_older {
                self.ledger.transmit(peer, &frame);
            }
            let (tick, line) = (self.tick as usize, self.nodes[peer].line);
            let SimLink { entries, carried, .. } = self.far_end(node, part).unwrap();
            entries.write(at, |out| frame.encode(out));
            let (at, bytes) = entries.0.back_mut().unwrap();
            if let Some(line) = line {
                *carried = (*carried).max(tick * line) + bytes.len();
                *at = (*at).max(carried.div_ceil(line) as u64);
            }
            self.entry_bytes += bytes.len();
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
                            && sides.iter().all(|side| match &side.link {
                                Some(link) => link.entries.0.is_empty(),
                                None => side.mode == LaneMode::End,
                            })
                });
            quiet = if is_quiet && self.ledger.disturbed_at < tick { quiet + 1 } else { 0 };
            if tick >= deadline {
                return self.ledger.violate("the chain does not settle".into());
            }
        }
    }
}

fn is_released(frame: &ControlFrame) -> bool {
    matches!(frame, ControlFrame::Progress(..) | ControlFrame::Receipt(..) | ControlFrame::Synced)
}
