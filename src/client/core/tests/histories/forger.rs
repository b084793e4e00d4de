//! A forwarder that logs, alters, replays, strips and invents frames.

use super::{
    TestRng,
    guarantees::{SECOND, record::Record},
    seeds,
    simulation::Simulation,
    stepwise::chain_with,
    wiretap::WIRETAP,
};
use crate::{
    base::ids::{MemberId, Part},
    client::core::{
        Core,
        channel::{FrameLinks as _, OutStream},
    },
    wire::{
        delivery::{EntryFrame, LogOffset, MessageKind},
        entry_stream::EntryStreamFrame,
        mesh::FanOutFrame,
    },
};

pub(super) const FORGER: char = 'b';

pub(super) struct Forger {
    /// All frames that its node has written to an entry stream.
    seen: Vec<EntryStreamFrame>,
    has_read_private: bool,
    /// The percentage of frames that it tampers with.
    rate: u64,
    /// The members that it impersonates.
    members: Vec<MemberId>,
    chance: TestRng,
}

impl Forger {
    /// Looks for the text of an addressed message in any node's frame.
    pub(super) fn overhear(&mut self, frame: &EntryStreamFrame) {
        if let EntryStreamFrame::Entry(entry) | EntryStreamFrame::Early(entry, _) = frame
            && let Some(chunk) = entry.chunk.as_ref().filter(|it| it.to.is_some())
        {
            let is_text = |bytes: &[u8]| bytes.iter().all(|it| matches!(it, b' ' | b'0'..=b'9'));
            self.has_read_private |= chunk.bytes.windows(32).take(400).any(is_text);
        }
    }

    /// Writes what it sends in place of a frame.
    pub(super) fn tamper(&mut self, mut frame: EntryStreamFrame, out: &mut Vec<u8>) {
        self.seen.push(frame.clone());
        let Self { chance, members, .. } = self;
        if !chance.percent(self.rate) {
            return frame.encode(out);
        }
        match (chance.between(0, 3), &mut frame) {
            (0, _) => return,
            (1, _) => {
                let start = chance.below(self.seen.len());
                self.seen[start..].iter().take(6).for_each(|it| it.encode(out));
            }
            (_, EntryStreamFrame::Entry(entry) | EntryStreamFrame::Early(entry, _)) => {
                alter(entry, members, chance)
            }
            (_, EntryStreamFrame::Certificate(certificate)) => {
                certificate.member = chance.pick(members)
            }
            (_, EntryStreamFrame::FanOut(frame)) => frame.sender = chance.pick(members),
            (2, EntryStreamFrame::Short { .. }) => {
                frame.encode(out);
                *out.last_mut().unwrap() ^= 1;
                return;
            }
            (_, EntryStreamFrame::Short { log, frame, .. }) => {
                let (batch, mut entries) = frame.unpack(*log);
                alter(&mut entries[0], members, chance);
                batch.encode(out);
                return entries[0].encode(out);
            }
            (_, EntryStreamFrame::Clock(uptime)) => *uptime = chance.between(0, *uptime),
            (2, EntryStreamFrame::Batch(batch)) => batch.time += 1,
            (_, EntryStreamFrame::Batch(batch)) => batch.digests.fill([0; 32]),
        }
        frame.encode(out);
    }
}

fn alter(entry: &mut EntryFrame, members: &[MemberId], chance: &mut TestRng) {
    let Some(chunk) = entry.chunk.as_mut().filter(|it| !it.is_received && !it.bytes.is_empty())
    else {
        return;
    };
    match chance.between(0, 5) {
        0 => entry.sender = Some(chance.pick(members)),
        1 => (chunk.to, chunk.kind) = (None, MessageKind::Plain),
        2 => chunk.to = chunk.to.map(|_| chance.pick(members)),
        3 if entry.span.start.chunk() == 0 => {
            let start = LogOffset::of_message(entry.span.start.message() + chance.between(1, 3));
            entry.span = start..start.after(chunk.length);
        }
        4 if entry.span.start.chunk() == 0 => {
            let invented = Record::payload((0, 1 << 20), 16);
            (entry.log.0, chunk.to, chunk.kind) =
                (entry.log.0 ^ chance.between(0, 1), None, MessageKind::Plain);
            (chunk.length, chunk.bytes) = (invented.len(), invented.as_bytes().into());
        }
        _ => {
            let mut bytes = chunk.bytes.to_vec();
            bytes[chance.below(chunk.bytes.len())] ^= 1;
            chunk.bytes = bytes.into();
        }
    }
}

fn start_forger(room: &Simulation, rate: u64, seed: u64) {
    let members = room.record.lives.iter().map(|it| room.id(it.member)).collect();
    let chance = TestRng::from_seed(!seed);
    let forger = Forger { seen: Vec::new(), has_read_private: false, rate, members, chance };
    WIRETAP.with_borrow_mut(|tap| tap.forger = Some(forger));
}

fn stop_forger() -> Forger {
    WIRETAP.with_borrow_mut(|tap| tap.forger.take()).unwrap()
}

/// Returns a chain of three, in which the forger only listens.
fn overheard_chain() -> Simulation {
    let room = chain_with("mode chain-only", "abc", Core::new);
    start_forger(&room, 0, 0);
    room
}

/// Has the forger send frames to the neighbour that has joined after it.
fn inject(room: &mut Simulation, frames: Vec<EntryStreamFrame>) {
    let mut frames = frames.into_iter();
    let link = room.core(FORGER).links.frames(Part::Head.into()).unwrap();
    link.send(OutStream::Entries, &mut |out| frames.next().map(|it| it.encode(out)).is_some());
    assert_eq!(frames.len(), 0);
    room.pass(3 * SECOND);
}

#[test]
#[ignore = "slow"]
fn no_forgery_is_delivered() {
    const HONEST: [char; 3] = ['a', 'c', 'd'];
    let (mut gaps, mut rejected) = (0, 0);
    for seed in seeds(12) {
        let mode = if seed % 4 < 2 { "default" } else { "chain-only" };
        let mut room = chain_with(&format!("mode {mode}; seed {seed}"), "abcd", Core::new);
        let mut chance = TestRng::from_seed(seed);
        start_forger(&room, 10, seed);
        for _ in 0..200 {
            let [from, to] = [(); 2].map(|()| chance.pick(&HONEST));
            let to = if to == from { "all".to_owned() } else { to.to_string() };
            let bytes = if chance.percent(5) { 40_000 } else { 100 };
            room.then(&format!("0.05 {from} send {to} {bytes}"));
        }
        room.pass(5 * SECOND);
        room.expect_genuine();
        assert!(!stop_forger().has_read_private && room.deliveries() > 20, "seed {seed}");
        gaps += room.gaps();
        rejected += HONEST.iter().map(|it| room.core(*it).rejected() as usize).sum::<usize>();
    }
    let count = seeds(12).count();
    assert!(gaps > count && rejected > count, "{gaps} gaps, {rejected} rejected");
}

/// This also shows that the forger recognises a text that is not sealed.
#[test]
fn an_addressed_message_without_a_seal_is_refused() {
    let mut room = overheard_chain();
    let to = Some(room.id('c'));
    let logs = room.core('a').messaging.logs();
    logs.send(logs.accept(to, Record::payload((0, 0), 100).into()));
    room.flush_all();
    assert!(stop_forger().has_read_private);
    assert_eq!((room.deliveries(), room.gaps(), room.losses[&'a'].lost), (0, 1, 1));
}

#[test]
fn a_replayed_broadcast_is_not_delivered_again() {
    let mut room = overheard_chain();
    room.then("0..0.25/0.05 a send all 100");
    room.pass(SECOND);
    inject(&mut room, stop_forger().seen);
    room.expect_no_loss();
    assert_eq!(room.deliveries(), 10);
}

#[test]
fn a_newcomer_does_not_believe_the_replay_of_an_earlier_process() {
    let mut room = overheard_chain();
    room.then("0..0.25/0.05 a send all 100; 3 a kill; 3 c kill; 63 d start");
    room.pass(5 * SECOND);
    let (before, mut seen) = (room.deliveries(), stop_forger().seen);
    // It claims to have written them just now.
    for frame in &mut seen {
        if let EntryStreamFrame::Clock(uptime)
        | EntryStreamFrame::Short { frame: FanOutFrame { uptime, .. }, .. } = frame
        {
            *uptime = 1 << 40;
        }
    }
    inject(&mut room, seen);
    assert_eq!(room.deliveries(), before);
    assert!(room.gaps() > 0, "the replay has arrived");
}

/// The forger is in another room of the same service first.
#[test]
fn a_certificate_and_a_signature_hold_only_in_their_room() {
    let mut room = chain_with("mode chain-only", "xby", |mut settings, now, rng| {
        settings.join.credentials.chain = "other".to_owned();
        Core::new(settings, now, rng)
    });
    start_forger(&room, 0, 0);
    room.then("0 x send all 100; 1 b leave");
    room.pass(3 * SECOND);
    let (before, seen) = (room.deliveries(), stop_forger().seen);
    room.new_core = Core::new;
    room.join("abc");
    inject(&mut room, seen);
    assert_eq!((room.deliveries(), room.gaps()), (before, 1));
}
