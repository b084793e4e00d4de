//! A chain of nodes in virtual time, over links that delay and break, with a service that repairs
//! it late. Packet loss shows as what QUIC makes of it: a stream that stalls, or a link that ends.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use super::{
    super::{
        logs::{LogLimits, PlantedFault, ReaderState, SideMode},
        receiving::ReaderEvent,
        reliable::ReliableDelivery,
        sending::SubmittedMessage,
    },
    forger::Forger,
    ledger::Ledger,
    links::{STREAMS, SimLink, SimLinks, frames_of},
    service::SimService,
};
use crate::{
    base::{
        clock,
        ids::{MemberId, MemberIdExt as _, Part, Sides},
    },
    client::{
        core::{
            channel::{LinkId, OpenLink, OutStream},
            keys::{KeyAnswer, NodeKeys},
        },
        event::LinkPath,
    },
    fuzz::TestRng,
    wire::{entry_stream::EntryStreamFrame, multicast::EntryFrame, presence::PresenceReply},
};

pub(super) const TICK: Duration = Duration::from_millis(50);
pub(super) const SECOND: u64 = 20;
const PARTS: [Part; 2] = [Part::Tail, Part::Head];

/// Bytes in a tick on a line of 2 Mbit/s.
pub(super) const SLOW_LINE: usize = 12_500;

/// The size of the event queue of a reader that has a pace.
const QUEUE_BYTES: usize = 1 << 20;

#[derive(Default)]
struct SimSide {
    mode: SideMode,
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
    pub(super) engine: ReliableDelivery,
    sides: Sides<SimSide>,
    links: SimLinks,
    pub(super) life: Life,
    /// How far its clock lags.
    lag: u64,
    pub(super) forger: Option<Forger>,
    /// Bytes in a tick that it can receive on a link.
    pub(super) line: Option<usize>,
    /// Events that it reads in a tick, and the sizes of those that wait.
    pub(super) pace: Option<usize>,
    unread: VecDeque<usize>,
    answer: Option<(u64, Option<PresenceReply>)>,
    keys: VecDeque<(u64, MemberId, KeyAnswer)>,
    /// It reads no events in this range of ticks.
    pub(super) busy: std::ops::Range<u64>,
    /// If its program flushes again and again while it sends: the messages that the open flush
    /// covers.
    pub(super) open_flush: Option<u64>,
    /// The most memory that its incomplete messages have taken.
    pub(super) partial_bytes_max: usize,
}

impl SimNode {
    fn modes(&self) -> Sides<SideMode> {
        Sides(PARTS.map(|part| self.sides[part].mode))
    }
}

pub(super) struct World {
    pub(super) chance: TestRng,
    pub(super) tick: u64,
    start: Instant,
    pub(super) limits: LogLimits,
    pub(super) planted: Option<PlantedFault>,
    pub(super) nodes: Vec<SimNode>,
    pub(super) service: SimService,
    /// Whether further links can come up.
    pub(super) has_member_links: bool,
    /// Whether the service says that the room is too large for a mesh, so that broadcasts take
    /// trees.
    pub(super) is_large_room: bool,
    /// No link works until then, although the service does.
    relay_down_until: u64,
    /// The percentage of frames that are retransmitted late.
    pub(super) loss: u64,
    links: u64,
    pub(super) ledger: Ledger,
    /// The bytes of all entry streams, and of all direct ones.
    pub(super) entry_bytes: usize,
    pub(super) direct_bytes: usize,
}

impl World {
    pub(super) fn new(seed: u64, limits: LogLimits) -> Self {
        Self {
            chance: TestRng::from_seed(seed),
            tick: 0,
            start: clock::now(),
            limits,
            planted: None,
            nodes: Vec::new(),
            service: SimService::default(),
            has_member_links: true,
            is_large_room: false,
            relay_down_until: 0,
            loss: 0,
            links: 0,
            ledger: Ledger::default(),
            entry_bytes: 0,
            direct_bytes: 0,
        }
    }

    fn now(&self, node: usize) -> Instant {
        self.start + TICK * (self.tick - self.nodes[node].lag) as u32
    }

    pub(super) fn join(&mut self) {
        let since = self.tick;
        let (keys, now) =
            (NodeKeys::of_number(self.chance.next()), self.start + TICK * since as u32);
        let certified = self.service.join(since, keys.public, now);
        let chance = Mutex::new(TestRng::from_seed(self.chance.next()));
        let rng = Arc::new(move || chance.lock().unwrap().next().into());
        let mut engine = ReliableDelivery::new(keys, rng, now);
        (engine.transport.logs.limits, engine.transport.logs.planted) = (self.limits, self.planted);
        engine.handle_welcome(certified);
        self.ledger.join(engine.transport.keyring.own_key());
        self.nodes.push(SimNode {
            engine,
            sides: Sides(PARTS.map(|_| SimSide { since, ..SimSide::default() })),
            links: SimLinks::default(),
            life: Life::Running,
            lag: 0,
            forger: None,
            line: None,
            pace: None,
            unread: VecDeque::new(),
            answer: None,
            keys: VecDeque::new(),
            busy: 0..0,
            open_flush: None,
            partial_bytes_max: 0,
        });
    }

    /// Sends a message if the node has room.
    pub(super) fn send(&mut self, node: usize, to: Option<usize>, length: usize) -> bool {
        let (now, SimNode { engine, life, links, .. }) = (self.now(node), &mut self.nodes[node]);
        let is_accepted = *life == Life::Running && engine.sending.has_capacity();
        if is_accepted {
            let bytes = self.ledger.send(node, to, length);
            engine.set_time(now);
            let to = to.map(|to| MemberId::from_raw(to as u64));
            engine.accept(SubmittedMessage::unbudgeted(to, bytes, now), links);
        }
        is_accepted
    }

    /// Polls a flush of a node's first `count` messages. If that returns, the ledger gets its
    /// result.
    pub(super) fn try_flush(&mut self, node: usize, count: u64) -> bool {
        let engine = &mut self.nodes[node].engine;
        let has_returned = engine.sending.try_flush(&mut engine.transport, count);
        if has_returned {
            self.ledger.flush_returned(node, count, std::mem::take(engine.transport.logs.losses()));
        }
        has_returned
    }

    /// Has frames arrive on the entry stream of a node's tail.
    pub(super) fn inject(&mut self, node: usize, frames: Vec<Vec<u8>>) {
        let end = self.nodes[node].links.ends.get_mut(&Part::Tail.into()).unwrap();
        end.incoming[OutStream::Entries as usize].0.extend(frames.into_iter().map(|it| (0, it)));
    }

    pub(super) fn crash(&mut self, node: usize) {
        let SimNode { life, sides, links, .. } = &mut self.nodes[node];
        (*life, *sides, *links) = (Life::Gone, Sides::default(), SimLinks::default());
        self.ledger.nodes[node].gone_at = Some(self.tick);
    }

    /// Closes the links, which the peers notice at once. Frames in transit are lost.
    fn leave(&mut self, node: usize) {
        for id in self.link_ids(node) {
            let peer = self.nodes[node].links.ends[&id].peer;
            if self.is_running(peer)
                && let Some(far) = self.far_end(node, id).map(|far| far.link.id)
            {
                self.break_link(peer, far);
            }
        }
        self.crash(node);
        self.ledger.nodes[node].has_left = self.service.is_up();
        self.service.leave(node);
    }

    pub(super) fn stop_relay(&mut self, until: u64) {
        self.relay_down_until = until;
    }

    pub(super) fn link_ids(&self, node: usize) -> Vec<LinkId> {
        self.nodes[node].links.ends.keys().copied().collect()
    }

    /// Ends a link at one end. The other notices later.
    pub(super) fn break_link(&mut self, node: usize, id: impl Into<LinkId>) {
        let id = id.into();
        if self.nodes[node].links.ends.remove(&id).is_some() {
            if let LinkId::Neighbour(part) = id {
                self.set_mode(node, part, SideMode::Waiting);
            }
            // As in a real node, whose next link takes several turns to come up.
            let (now, node) = (self.now(node), &mut self.nodes[node]);
            node.engine.drive(node.modes(), now);
            node.engine.settle(&mut node.links);
        }
    }

    fn set_mode(&mut self, node: usize, part: Part, mode: SideMode) {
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
                    self.maintain_member_links(node);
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
                self.far_end(pair[0], Part::Head.into()).is_some()
                    && self.nodes[pair[0]].links.ends[&Part::Head.into()].peer == pair[1]
            })
    }

    /// Returns the far end of a link, if it still has the link.
    fn far_end(&mut self, node: usize, id: LinkId) -> Option<&mut SimLink> {
        let &SimLink { link, peer, .. } = self.nodes[node].links.ends.get(&id)?;
        self.nodes[peer].links.ends.values_mut().find(|far| far.link.serial == link.serial)
    }

    /// Returns whether a link has been silent for too long.
    fn has_timed_out(&mut self, node: usize, id: LinkId) -> bool {
        let (tick, peer) = (self.tick, self.nodes[node].links.ends[&id].peer);
        let is_alive = tick >= self.relay_down_until
            && self.is_running(peer)
            && self.far_end(node, id).is_some();
        let link = self.nodes[node].links.ends.get_mut(&id).unwrap();
        link.alive_at = if is_alive { tick } else { link.alive_at };
        link.alive_at + 2 * SECOND <= tick
    }

    fn maintain_side(&mut self, node: usize, part: Part) {
        let (tick, wanted) = (self.tick, self.service.neighbour(node, part));
        let (has_service, has_relay) = (self.service.is_up(), tick >= self.relay_down_until);
        let SimNode { engine, sides, links, .. } = &mut self.nodes[node];
        if has_service && std::mem::replace(&mut sides[part].introduced, wanted) != wanted {
            engine.transport.logs.handle_link_update();
        }
        if let Some(peer) = links.ends.get(&part.into()).map(|link| link.peer) {
            if self.has_timed_out(node, part.into()) || (has_service && wanted != Some(peer)) {
                self.break_link(node, part);
            }
            return;
        }
        let SimSide { mode, since, update_at, .. } = self.nodes[node].sides[part];
        if mode == SideMode::Waiting && since + 15 * SECOND <= tick {
            return self.set_mode(node, part, SideMode::Broken);
        }
        if !has_service || tick < update_at || self.chance.between(0, 2) > 0 {
            return;
        }
        match wanted {
            None if mode != SideMode::End => self.set_mode(node, part, SideMode::End),
            Some(_) if mode == SideMode::End => self.set_mode(node, part, SideMode::Waiting),
            Some(peer) if has_relay && self.is_running(peer) => self.try_link(node, part, peer),
            Some(_) | None => {}
        }
    }

    fn try_link(&mut self, node: usize, part: Part, peer: usize) {
        let far = &self.nodes[peer].sides[part.opposite()];
        if matches!(far.mode, SideMode::Linked(_) | SideMode::End) || far.update_at > self.tick {
            return;
        }
        for (node, part) in [(node, part), (peer, part.opposite())] {
            let (now, engine) = (self.now(node), &mut self.nodes[node].engine);
            engine.set_time(now);
            engine.transport.logs.handle_link_opened(part);
        }
        self.open([(node, part.into()), (peer, part.opposite().into())], false);
        self.set_mode(node, part, SideMode::Linked(Some(MemberId::from_raw(peer as u64))));
        self.set_mode(
            peer,
            part.opposite(),
            SideMode::Linked(Some(MemberId::from_raw(node as u64))),
        );
        // A real node tells delivery of a link in the turn in which the link comes up. The peer
        // must therefore see it now, because `node` may leave before the peer's next turn.
        let (now, far) = (self.now(peer), &mut self.nodes[peer]);
        far.engine.drive(far.modes(), now);
        // A newcomer holds up acknowledgements from when it is linked with the rest.
        let ledger = &mut self.ledger.nodes;
        let first = self.service.order[0];
        let is_member = [node, peer].iter().any(|it| ledger[*it].is_linked || first == *it);
        [node, peer].into_iter().for_each(|it| ledger[it].is_linked |= is_member);
    }

    fn open(&mut self, [first, second]: [(usize, LinkId); 2], is_shortcut: bool) {
        self.links += 1;
        for ((node, id), (peer, _)) in [(first, second), (second, first)] {
            let (serial, key, path) =
                (self.links, self.nodes[peer].engine.transport.keyring.own_key(), LinkPath::Direct);
            let link = OpenLink { id, serial, key, path, is_shortcut, has_grace: false };
            self.nodes[node].links.ends.insert(id, SimLink::new(link, peer, self.tick));
        }
    }

    fn maintain_member_links(&mut self, node: usize) {
        for id in self.link_ids(node).into_iter().filter(|id| matches!(id, LinkId::Member(_))) {
            if self.has_timed_out(node, id) {
                self.break_link(node, id);
            }
        }
        let size = if self.is_large_room { usize::MAX } else { self.nodes.len() };
        self.nodes[node].links.room_size = self.has_member_links.then_some(size);
        self.nodes[node].links.is_hopeful = self.has_member_links && self.service.is_up();
        for peer in std::mem::take(&mut self.nodes[node].links.wanted) {
            let is_linked = self.nodes[node].links.ends.values().any(|end| end.peer == peer);
            if !is_linked && peer < self.nodes.len() && self.chance.between(0, 3) == 0 {
                self.link_members(node, peer, false);
            }
        }
    }

    /// Opens a further link if both can have one. It replaces any that either still has.
    pub(super) fn link_members(&mut self, node: usize, peer: usize, is_shortcut: bool) {
        let has_path =
            self.has_member_links && self.service.is_up() && self.tick >= self.relay_down_until;
        if has_path && node != peer && self.is_running(node) && self.is_running(peer) {
            let end = |node, peer| (node, LinkId::Member(MemberId::from_raw(peer as u64)));
            self.open([end(node, peer), end(peer, node)], is_shortcut);
        }
    }

    fn run_node(&mut self, node: usize) {
        let (tick, now) = (self.tick, self.now(node));
        let this = &mut self.nodes[node];
        this.engine.drive(this.modes(), now);
        let SimNode { engine, links, busy, answer, keys, pace, unread, .. } = this;
        if let Some((_, reply)) = answer.take_if(|(at, _)| *at <= tick) {
            engine.transport.logs.handle_answer(reply);
        }
        while let Some((_, member, answer)) = keys.pop_front_if(|(at, ..)| *at <= tick) {
            engine.transport.handle_key(member, answer);
        }
        let readable_until = if tick >= self.relay_down_until { tick } else { 0 };
        links.ends.values_mut().for_each(|end| end.tick = readable_until);
        engine.receive(links);
        unread.drain(..pace.unwrap_or(usize::MAX).min(unread.len()));
        let mut unread_bytes = unread.iter().sum::<usize>();
        let reader = |unread_bytes| match tick {
            _ if pace.is_some() && unread_bytes >= QUEUE_BYTES => ReaderState::Full,
            _ if !busy.contains(&tick) => ReaderState::Ready,
            _ if tick < busy.start + 8 * SECOND => ReaderState::Full,
            _ => ReaderState::Stalled,
        };
        self.ledger.nodes[node].has_stalled |= reader(unread_bytes) == ReaderState::Stalled;
        engine.receiving.begin_arrivals(&mut engine.transport, reader(unread_bytes));
        while let Some(arrival) = engine.receiving.poll_arrival(
            &mut engine.transport,
            reader(unread_bytes),
            &mut |_, _, _| true,
            links,
        ) {
            if let ReaderEvent::Message(message) = &arrival {
                unread.push_back(message.bytes.len());
                unread_bytes += message.bytes.len();
            }
            self.ledger.deliver(node, &arrival);
        }
        engine.admit(links);
        if let Some(request) = engine.transport.logs.poll_question() {
            let reply = self.service.is_up().then(|| self.service.answer(node, request));
            *answer = Some((tick + self.chance.between(1, 3), reply));
        }
        if self.service.is_up() {
            let asked = engine.transport.poll_key_request().unwrap_or_default().into_iter();
            keys.extend(asked.map(|member| (tick + 1, member, self.service.key_of(member))));
        }
        self.transmit(node);
        self.advance_calls(node);
    }

    /// Polls a program's flush or leave, and checks its node's memory.
    fn advance_calls(&mut self, node: usize) {
        if let Some(count) = self.nodes[node].open_flush
            && self.try_flush(node, count)
        {
            self.nodes[node].open_flush = Some(self.nodes[node].engine.sending.accepted());
        }
        let SimNode { engine, life, partial_bytes_max, .. } = &mut self.nodes[node];
        let has_left = *life == Life::Leaving && engine.sending.try_drain(&mut engine.transport);
        if has_left {
            engine.sending.abandon(&mut engine.transport);
            let result = std::mem::take(engine.transport.logs.losses());
            self.ledger.flush_returned(node, engine.sending.accepted(), result);
        }
        *partial_bytes_max = engine.transport.logs.usage()[2].max(*partial_bytes_max);
        engine.check_invariants();
        if has_left {
            self.leave(node);
        }
    }

    fn transmit(&mut self, node: usize) {
        let ids = self.link_ids(node);
        for id in &ids {
            // An end whose peer is gone goes on writing until it has noticed.
            let room =
                self.far_end(node, *id).map(|far| far.incoming.each_ref().map(|it| it.room()));
            let end = self.nodes[node].links.ends.get_mut(id).unwrap();
            end.outgoing = room.unwrap_or([1; 3]).map(|room| (Vec::new(), room));
        }
        let SimNode { engine, links, .. } = &mut self.nodes[node];
        engine.send(links, false);
        for id in ids {
            let end = self.nodes[node].links.ends.get_mut(&id).unwrap();
            for (stream, (bytes, _)) in STREAMS.into_iter().zip(std::mem::take(&mut end.outgoing)) {
                for frame in frames_of(&bytes) {
                    let frames = match &mut self.nodes[node].forger {
                        Some(forger) if stream == OutStream::Entries => {
                            forger.tamper(frame, &mut self.chance)
                        }
                        Some(_) | None => vec![frame.to_vec()],
                    };
                    frames.into_iter().for_each(|frame| self.carry(node, id, stream, frame));
                }
            }
        }
    }

    fn carry(&mut self, node: usize, id: LinkId, stream: OutStream, frame: Vec<u8>) {
        let (tick, peer) = (self.tick as usize, self.nodes[node].links.ends[&id].peer);
        let (mut at, line) = (self.arrival(), self.nodes[peer].line);
        if frame[0] == b'c' {
            self.check_is_wanted(node, id, &EntryFrame::parse(b'c', &frame[5..]).unwrap());
        }
        if frame[0] == b's'
            && stream == OutStream::Entries
            && let Some(EntryStreamFrame::Short { log, frame, .. }) =
                EntryStreamFrame::parse(b's', &frame[5..])
        {
            self.check_is_wanted(node, id, &frame.unpack(log).1[0]);
        }
        self.nodes[peer].forger.iter_mut().for_each(|forger| forger.overhear(&frame));
        match stream {
            OutStream::Control => {}
            OutStream::Entries => self.entry_bytes += frame.len(),
            OutStream::Direct => self.direct_bytes += frame.len(),
        }
        let Some(SimLink { incoming, carried, .. }) = self.far_end(node, id) else { return };
        if let Some(line) = line.filter(|_| stream != OutStream::Control) {
            *carried = (*carried).max(tick * line) + frame.len();
            at = at.max(carried.div_ceil(line) as u64);
        }
        incoming[stream as usize].0.push_back((at, frame));
    }

    /// Checks that a node is sent a chunk only if it is owed the chunk, or has asked for it. A
    /// sender that has no other neighbour may also leave a bounded amount of chunks in its care.
    fn check_is_wanted(&mut self, sender: usize, id: LinkId, frame: &EntryFrame) {
        let is_neighbour = |mode: &SideMode| matches!(mode, SideMode::Linked(_));
        let has_both_neighbours = self.nodes[sender].modes().iter().all(is_neighbour);
        let node = self.nodes[sender].links.ends[&id].peer;
        let age = u64::from(frame.age) / TICK.as_millis() as u64;
        // Each link that a request crosses adds half a second. The node and its neighbour each
        // allow a ninth of the age for wrong clocks.
        let margin = self.nodes.len() as u64 * SECOND / 2 + 2 * age / 9;
        // An addressed message keeps its date, although it may enter the log behind newer messages.
        let is_judged =
            !self.ledger.is_under_attack && frame.chunk.as_ref().is_some_and(|it| it.to.is_none());
        if is_judged && self.tick + margin < self.ledger.nodes[node].started_at + age {
            let end = self.nodes[sender].links.ends.get_mut(&id).unwrap();
            end.unowed_bytes += frame.chunk.as_ref().map_or(0, |it| it.bytes.len());
            if has_both_neighbours || end.unowed_bytes > self.limits.window_initial {
                self.ledger.violate(format!("node {node} is sent history that it is not owed"));
            }
        }
    }

    fn arrival(&mut self) -> u64 {
        let is_lost = self.chance.between(1, 100) <= self.loss;
        self.tick + if is_lost { self.chance.between(2, 12) } else { 1 }
    }

    /// Flushes a node, and returns whether it has nothing left to do.
    fn is_quiet(&mut self, node: usize) -> bool {
        let SimNode { engine, life, busy, .. } = &self.nodes[node];
        if *life != Life::Running || self.tick <= busy.end {
            return *life == Life::Gone;
        }
        let is_flushed = self.try_flush(node, engine.sending.accepted());
        let SimNode { engine, sides, links, .. } = &self.nodes[node];
        is_flushed
            && engine.transport.logs.usage()[0] == 0
            && !engine.receiving.is_ordering(&engine.transport)
            && sides.iter().all(|it| matches!(it.mode, SideMode::Linked(_) | SideMode::End))
            && links.ends.values().all(|it| it.incoming[1..].iter().all(|it| it.0.is_empty()))
    }

    /// Runs until every node is linked, has flushed, and keeps nothing unstable.
    pub(super) fn settle(&mut self) {
        let (deadline, mut quiet) = (self.tick + 180 * SECOND, 0);
        while quiet < 3 * SECOND {
            self.pass(1);
            let tick = self.tick;
            let is_quiet = (0..self.nodes.len()).all(|node| self.is_quiet(node));
            quiet = if is_quiet && self.ledger.disturbed_at < tick { quiet + 1 } else { 0 };
            if tick >= deadline {
                return self.ledger.violate("the chain does not settle".into());
            }
        }
    }
}
