//! A forwarder that logs, alters, replays, strips and invents frames.

use super::{
    super::logs::LogLimits,
    ledger::{PRIVATE, payload},
    world::{SECOND, World},
};
use crate::{
    base::ids::{MemberId, MemberIdExt as _},
    fuzz::TestRng,
    wire::{
        entry_stream::EntryStreamFrame,
        mesh::FanOutFrame,
        multicast::{EntryFrame, LogOffset, MessageKind},
    },
};

#[derive(Default)]
pub(super) struct Forger {
    /// All frames that it has sent on an entry stream.
    seen: Vec<Vec<u8>>,
    pub(super) has_read_private: bool,
    /// The percentage of frames that it tampers with.
    rate: u64,
}

impl Forger {
    pub(super) fn overhear(&mut self, frame: &[u8]) {
        self.has_read_private |=
            frame[0] != b'M' && frame.windows(7).take(400).any(|it| it == PRIVATE);
    }

    /// Returns what it sends in place of a frame of the entry stream.
    pub(super) fn tamper(&mut self, frame: &[u8], chance: &mut TestRng) -> Vec<Vec<u8>> {
        self.seen.push(frame.to_vec());
        if chance.between(1, 100) > self.rate {
            return vec![frame.to_vec()];
        }
        let mut parsed = EntryStreamFrame::parse(frame[0], &frame[5..]).unwrap();
        match (chance.between(0, 3), &mut parsed) {
            (0, _) => return Vec::new(),
            (1, _) => {
                let start = chance.between(0, self.seen.len() as u64 - 1) as usize;
                let earlier = self.seen[start..].iter().take(6).cloned();
                return earlier.chain([frame.to_vec()]).collect();
            }
            (_, EntryStreamFrame::Entry(entry) | EntryStreamFrame::Early(entry, _)) => {
                alter(entry, chance)
            }
            (_, EntryStreamFrame::Certificate(certificate)) => {
                certificate.member = MemberId::from_raw(certificate.member.number() ^ 1)
            }
            (_, EntryStreamFrame::FanOut(frame)) => {
                frame.sender = MemberId::from_raw(frame.sender.number() ^ 1)
            }
            (2, EntryStreamFrame::Short { .. }) => {
                let mut bytes = frame.to_vec();
                *bytes.last_mut().unwrap() ^= 1;
                if EntryStreamFrame::parse(bytes[0], &bytes[5..]).is_some() {
                    return vec![bytes];
                }
            }
            (_, EntryStreamFrame::Short { log, frame, .. }) => {
                let (batch, mut entries) = frame.unpack(*log);
                alter(&mut entries[0], chance);
                let mut frames = vec![Vec::new(); 2];
                batch.encode(&mut frames[0]);
                entries[0].encode(&mut frames[1]);
                return frames;
            }
            (_, EntryStreamFrame::Clock(uptime)) => *uptime = chance.between(0, *uptime),
            (2, EntryStreamFrame::Batch(batch)) => batch.time += 1,
            (_, EntryStreamFrame::Batch(batch)) => batch.digests.fill([0; 32]),
        }
        let mut out = Vec::new();
        parsed.encode(&mut out);
        vec![out]
    }
}

fn alter(entry: &mut EntryFrame, chance: &mut TestRng) {
    let Some(chunk) = entry.chunk.as_mut().filter(|it| !it.is_received && !it.bytes.is_empty())
    else {
        return;
    };
    match chance.between(0, 5) {
        0 => entry.sender = Some(MemberId::from_raw(chance.between(0, 3))),
        1 => (chunk.to, chunk.kind) = (None, MessageKind::Plain),
        2 => chunk.to = chunk.to.map(|_| MemberId::from_raw(chance.between(0, 3))),
        3 if entry.span.start.chunk() == 0 => {
            let start = LogOffset::of_message(entry.span.start.message() + chance.between(1, 3));
            entry.span = start..start.after(chunk.length);
        }
        4 if entry.span.start.chunk() == 0 => {
            let invented = payload(0, 1 << 20, false, 16);
            (entry.log.0, chunk.to, chunk.kind) =
                (entry.log.0 ^ chance.between(0, 1), None, MessageKind::Plain);
            (chunk.length, chunk.bytes) = (invented.len(), invented.into());
        }
        _ => {
            let mut bytes = chunk.bytes.to_vec();
            bytes[chance.between(0, chunk.bytes.len() as u64 - 1) as usize] ^= 1;
            chunk.bytes = bytes.into();
        }
    }
}

fn hostile_chain(seed: u64, nodes: usize) -> World {
    let mut world = World::new(seed, LogLimits::default());
    world.has_member_links = seed % 4 < 2;
    (0..nodes).for_each(|_| world.join());
    world.settle();
    world.nodes[1].forger = Some(Forger::default());
    world.ledger.is_under_attack = true;
    world
}

/// The honest nodes send to all and to each other.
fn talk(world: &mut World, ticks: u64) {
    let honest = Vec::from_iter((0..world.nodes.len()).filter(|node| *node != 1));
    for _ in 0..ticks {
        let [node, other] =
            [(); 2].map(|()| honest[world.chance.between(0, honest.len() as u64 - 1) as usize]);
        let length = if world.chance.between(0, 20) == 0 { 40_000 } else { 100 };
        world.send(node, (other != node).then_some(other), length);
        world.pass(1);
    }
}

#[test]
#[ignore = "slow"]
fn no_forgery_is_delivered() {
    let seeds = super::seeds().count() as u64 / 6;
    let (mut gaps, mut rejected) = (0, 0);
    for seed in 0..seeds {
        let mut world = hostile_chain(seed, 4);
        world.nodes[1].forger.as_mut().unwrap().rate = 10;
        talk(&mut world, 10 * SECOND);
        world.pass(5 * SECOND);
        assert_eq!(world.ledger.violation, None, "seed {seed}");
        assert!(!world.nodes[1].forger.as_ref().unwrap().has_read_private, "seed {seed}");
        assert!(world.ledger.deliveries > 20, "seed {seed}");
        gaps += world.ledger.gaps;
        rejected +=
            world.nodes.iter().map(|node| node.engine.transport.keyring.rejected()).sum::<u64>();
    }
    assert!(gaps > seeds && rejected > seeds, "{gaps} gaps, {rejected} rejected");
}

/// This also shows that the forger recognises a text that is not sealed.
#[test]
fn an_addressed_message_without_a_seal_is_refused() {
    let mut world = hostile_chain(2, 3);
    let logs = &mut world.nodes[0].engine.transport.logs;
    logs.send(logs.accept(Some(MemberId::from_raw(2)), payload(0, 0, true, 100)));
    world.settle();
    assert!(world.nodes[1].forger.as_ref().unwrap().has_read_private);
    let ledger = &world.ledger;
    assert_eq!((ledger.deliveries, ledger.gaps, ledger.nodes[0].losses.lost), (0, 1, 1));
}

#[test]
fn a_newcomer_does_not_believe_the_replay_of_an_earlier_process() {
    let mut world = hostile_chain(3, 3);
    for _ in 0..5 {
        world.send(0, None, 100);
        world.pass(1);
    }
    world.settle();
    [0, 2].into_iter().for_each(|node| world.crash(node));
    world.pass(60 * SECOND);
    world.join();
    world.settle();
    let (before, seen) = (world.ledger.deliveries, world.nodes[1].forger.take().unwrap().seen);
    // It claims to have written them just now.
    let renewed = seen.iter().map(|bytes| {
        let mut frame = EntryStreamFrame::parse(bytes[0], &bytes[5..]).unwrap();
        if let EntryStreamFrame::Clock(uptime)
        | EntryStreamFrame::Short { frame: FanOutFrame { uptime, .. }, .. } = &mut frame
        {
            *uptime = 1 << 40;
        }
        let mut out = Vec::new();
        frame.encode(&mut out);
        out
    });
    world.inject(3, renewed.collect());
    world.pass(SECOND);
    assert_eq!(world.ledger.deliveries, before);
    assert!(world.ledger.gaps > 0, "the replay has arrived");
}

#[test]
fn a_certificate_and_a_signature_hold_only_in_their_chain() {
    let mut other = World::new(4, LogLimits::default());
    other.service.chain = "other";
    (0..3).for_each(|_| other.join());
    other.nodes[1].forger = Some(Forger::default());
    other.settle();
    other.send(0, None, 100);
    other.settle();
    let mut world = hostile_chain(5, 3);
    world.inject(2, other.nodes[1].forger.take().unwrap().seen);
    world.pass(SECOND);
    assert_eq!((world.ledger.deliveries, world.ledger.gaps), (0, 1));
}
