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

fn hostile_chain(seed: u64, is_strict: bool, nodes: usize) -> World {
    let mut world = World::new(seed, LogLimits::default());
    (world.is_strict, world.has_member_links) = (is_strict, seed % 4 < 2);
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
fn no_forgery_is_verified_and_strict_mode_delivers_none() {
    let seeds = super::seeds().count() as u64 / 6;
    let (mut forgeries, mut rejected) = (0, 0);
    for seed in 0..seeds {
        let is_strict = seed % 2 == 1;
        let mut world = hostile_chain(seed, is_strict, 4);
        world.nodes[1].forger.as_mut().unwrap().rate = 10;
        talk(&mut world, 10 * SECOND);
        world.pass(5 * SECOND);
        assert_eq!(world.ledger.violation, None, "seed {seed}");
        assert!(!world.nodes[1].forger.as_ref().unwrap().has_read_private, "seed {seed}");
        assert!(
            world.ledger.deliveries > 20 && (!is_strict || world.ledger.unverified == 0),
            "seed {seed}"
        );
        forgeries += world.ledger.unverified;
        rejected +=
            world.nodes.iter().map(|node| node.engine.transport.keyring.rejected()).sum::<u64>();
    }
    assert!(forgeries > seeds && rejected > seeds, "{forgeries} unverified, {rejected} rejected");
}

#[test]
fn a_forwarder_reads_what_goes_to_a_member_without_a_key() {
    let mut world = hostile_chain(2, false, 2);
    world.join_as(true, false);
    world.settle();
    world.send(0, Some(2), 100);
    world.settle();
    assert!(world.nodes[1].forger.as_ref().unwrap().has_read_private);
}

#[test]
fn a_newcomer_does_not_believe_the_replay_of_an_earlier_process() {
    for is_strict in [false, true] {
        let mut world = hostile_chain(3, is_strict, 3);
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
        let replayed = if is_strict { 0 } else { 5 };
        assert_eq!((world.ledger.deliveries, world.ledger.unverified), (before, replayed));
    }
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
    let mut world = hostile_chain(5, false, 3);
    world.inject(2, other.nodes[1].forger.take().unwrap().seen);
    world.pass(SECOND);
    assert_eq!((world.ledger.deliveries, world.ledger.unverified), (0, 1));
}
