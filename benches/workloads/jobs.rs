//! The workloads. Each library gets a fresh network and instance, except in [`idle`].

use std::{ops::Range, thread::sleep, time::Duration};

use crate::{
    Options,
    results::{
        Cost,
        Library::{Baseline, Current, Enet, Udp, WithGrace},
        Results,
    },
    room::{Contender, Messages, Room, World},
    support::net::{Access, Bottleneck},
};

const SLOW_LINE: Bottleneck =
    Bottleneck { bits_per_second: 1_000_000, queue: Duration::from_secs(1), loss: 0.0 };

/// [`SLOW_LINE`] with a short queue, so that the measured delay is mostly the relay's queueing.
const SHALLOW_LINE: Bottleneck = Bottleneck { queue: Duration::from_millis(100), ..SLOW_LINE };

/// The position of the member that has a slow line.
const SLOW: usize = 1;

const DOWNLOAD: Messages = Messages { to: Some(SLOW), size: 9_000_000, count: 2, ..Messages::WORD };

/// How long to wait for late messages after the last message was due, in seconds.
const RELIABLE_WAIT: u64 = 15;
const UNRELIABLE_WAIT: u64 = 3;

/// Unused links between members close after a minute, so an idle room is only steady after that.
const IDLE_WARM_UP: Duration = Duration::from_secs(65);

fn start(contender: Contender<'_>, sites: &[Access]) -> (World, Room) {
    let mut world = World::new();
    let room = world.room(contender, sites).expect("the contender needs no option");
    (world, room)
}

/// Waits for `seconds`, and returns the mean cost of these members during that time.
fn measure(world: &World, room: &mut Room, members: Range<usize>, seconds: u64) -> Cost {
    let before = room.read_counters(&world.net);
    sleep(Duration::from_secs(seconds));
    room.read_counters(&world.net).since(&before, members)
}

/// Every member broadcasts in every frame.
pub(crate) fn game(members: usize, hertz: u64, options: &Options, results: &mut Results) {
    play(members, hertz, None, options, results);
}

/// A game in which one member has a slow uplink. Only that member and its messages are measured.
pub(crate) fn narrow(options: &Options, results: &mut Results) {
    play(8, 30, Some(SLOW_LINE), options, results);
}

fn play(
    members: usize,
    hertz: u64,
    uplink: Option<Bottleneck>,
    options: &Options,
    results: &mut Results,
) {
    for contender in options.contenders(&[Udp, Enet, Baseline, Current]) {
        let (world, mut room) = start(contender, &vec![Access::Home; members]);
        let mut measured = 0..members;
        if let Some(uplink) = uplink {
            world.net.throttle_uplink(room.site(SLOW), uplink);
            measured = SLOW..SLOW + 1;
        }
        let cases = [("unreliable", false, UNRELIABLE_WAIT), ("reliable", true, RELIABLE_WAIT)];
        for (case, is_reliable, wait) in cases {
            if is_reliable && contender.library == Udp {
                continue;
            }
            let count = options.seconds * hertz;
            let streams =
                room.send_from_all(Messages { is_reliable, count, hertz, ..Messages::WORD });
            let cost = measure(&world, &mut room, measured.clone(), options.seconds);
            results.add(
                case,
                contender.library,
                cost,
                room.arrivals(&streams[measured.clone()], wait),
            );
        }
    }
}

/// The first member sends a download to the second, and meanwhile short messages to the third.
pub(crate) fn download(options: &Options, results: &mut Results) {
    const THIRD: usize = 2;
    for contender in options.contenders(&[Enet, Baseline, Current]) {
        let (world, mut room) = start(contender, &[Access::Home; 3]);
        world.net.throttle(room.site(SLOW), SHALLOW_LINE);
        room.send(0, DOWNLOAD);
        sleep(Duration::from_secs(1));
        let words = Messages { count: options.seconds * Messages::WORD.hertz, ..Messages::WORD };
        let addressed = room.send(0, Messages { to: Some(THIRD), ..words });
        let mut broadcasts = room.send(0, words);
        broadcasts.recipients = vec![THIRD];
        let cost = measure(&world, &mut room, 0..1, options.seconds);
        for (case, stream, wait) in
            [("addressed", addressed, RELIABLE_WAIT), ("broadcast", broadcasts, 1)]
        {
            results.add(case, contender.library, cost, room.arrivals(&[stream], wait));
        }
    }
}

/// Measures the latency of unreliable messages during a download, to a member relayed over TCP.
pub(crate) fn relayed(options: &Options, results: &mut Results) {
    for contender in options.contenders(&[Baseline, Current]) {
        let (world, mut room) = start(contender, &[Access::Home, Access::NoUdp]);
        room.send(0, Messages { count: 1, ..DOWNLOAD });
        // Throttle in mid-transfer: queues grow longest when the sender overestimates the rate.
        sleep(Duration::from_secs(2));
        world.net.throttle(room.site(SLOW), SHALLOW_LINE);
        sleep(Duration::from_secs(2));
        let count = options.seconds * Messages::WORD.hertz;
        let updates = Messages { to: Some(SLOW), is_reliable: false, count, ..Messages::WORD };
        let stream = room.send(0, updates);
        let cost = measure(&world, &mut room, 0..1, options.seconds);
        results.add(
            "unreliable",
            contender.library,
            cost,
            room.arrivals(&[stream], UNRELIABLE_WAIT),
        );
    }
}

/// Measures idle rooms concurrently. A final broadcast in each room checks that it still works.
pub(crate) fn idle(options: &Options, results: &mut Results) {
    const MEMBERS: usize = 8;
    let mut world = World::new();
    let mut rooms = Vec::new();
    for contender in options.contenders(&[WithGrace, Current, Baseline, Enet]) {
        match world.room(contender, &[Access::Home; MEMBERS]) {
            Some(room) => rooms.push((contender.library, room)),
            None => eprintln!("not run with a grace: the wheel lacks that option"),
        }
    }
    sleep(IDLE_WARM_UP);
    let readings = Vec::from_iter(rooms.iter_mut().map(|(_, room)| room.read_counters(&world.net)));
    sleep(Duration::from_secs(options.idle_seconds));
    for ((library, room), before) in rooms.iter_mut().zip(readings).rev() {
        let cost = room.read_counters(&world.net).since(&before, 0..MEMBERS);
        let word = room.send(0, Messages::WORD);
        results.add("idle", *library, cost, room.arrivals(&[word], RELIABLE_WAIT));
    }
}
