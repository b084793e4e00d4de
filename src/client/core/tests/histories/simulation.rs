//! Plays a script: starts and ends processes, and gives each its turns.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use super::{
    super::instance::Instance,
    TestRng,
    guarantees::{
        Millis, NEVER, Oracle, SECOND,
        record::Record,
        script::{Act, Fault, SERVICE, Script, Step},
    },
    internet::{Arrival, Internet, Line},
    program::{MachineClock, NewCore, Program},
    wiretap::{self, WIRETAP},
};
use crate::{
    base::{
        clock::{self, Instant},
        log,
    },
    client::core::{Core, Input, LossTally, bound::IS_SMALL},
};

/// All that happens within this time is handled in one turn, which keeps a history cheap.
const TICK: Millis = 5;

/// A history that has not settled after this long is judged as it is.
const SETTLE_MAX: Millis = 60 * SECOND;

/// The datagrams that wait for a paused process; Linux's default buffers hold about as many.
const BUFFERED_MAX: usize = 256;

pub(super) struct Process {
    pub(super) program: Program,
    inbox: Vec<Arrival>,
    pub(super) due_at: Millis,
    pub(super) stopped_until: Millis,
}

pub(super) struct Simulation {
    seed: u64,
    origin: Instant,
    pub(super) record: Record,
    pub(super) internet: Internet,
    /// Those that run, by their indices in the record.
    pub(super) processes: BTreeMap<usize, Process>,
    /// Creates the nodes that start from now on.
    pub(super) new_core: NewCore,
    /// The sum of what each member's calls have reported.
    pub(super) losses: BTreeMap<char, LossTally>,
    graces: BTreeMap<char, Duration>,
    /// The speeds of the clocks that are wrong, in thousandths.
    speeds: BTreeMap<char, u64>,
    hold_downs: Vec<Range<Millis>>,
}

/// A script that has been played.
pub(super) struct History {
    pub(super) record: Record,
    /// When the registry kept two neighbours apart. This helps to explain a stall, but is not in
    /// the record, because the oracle must not accept the product's own decision as an excuse.
    pub(super) hold_downs: Vec<Range<Millis>>,
    /// The sum of the counts in the `Gap` events of the processes that still run.
    #[cfg_attr(not(feature = "extra-tests"), expect(dead_code, reason = "`backlog` reads it"))]
    pub(super) gap_messages: u64,
}

pub(super) fn play(script: &Script, service: Instance) -> History {
    let mut simulation = Simulation::new(script, service);
    simulation.play(script);
    simulation.finish();
    let gap_messages = simulation.processes.values().map(|it| it.program.gap_messages).sum();
    History { gap_messages, record: simulation.record, hold_downs: simulation.hold_downs }
}

impl Simulation {
    /// Prepares for a script, but plays none of its steps.
    pub(super) fn new(script: &Script, service: Instance) -> Self {
        IS_SMALL.set(script.steps.iter().any(|step| step.act == Act::SmallTables));
        wiretap::install();
        Self {
            seed: script.seed,
            // A suspend moves a process's origin back.
            origin: clock::now() + Duration::from_secs(3600),
            record: Record { mode: script.mode, ..Record::default() },
            internet: Internet::new(script.seed, service),
            processes: BTreeMap::new(),
            new_core: Core::new,
            losses: BTreeMap::new(),
            graces: BTreeMap::new(),
            speeds: BTreeMap::new(),
            hold_downs: Vec::new(),
        }
    }

    /// Plays the steps of a script, whose times count from now.
    pub(super) fn play(&mut self, script: &Script) {
        let start = self.record.now;
        for &Step { at, member, act } in &script.steps {
            self.run_until(start + at);
            self.perform(member, act);
        }
    }

    /// Has all send once more and flush, so that every loss has to be reported.
    pub(super) fn finish(&mut self) {
        self.settle_with(&[Act::Send { to: None, bytes: 0 }, Act::Flush]);
        for (life, process) in &self.processes {
            let life = &self.record.lives[*life];
            let is_blocked = !process.program.is_idle() && !life.is_calling();
            assert!(!is_blocked, "{} cannot send any more", life.name);
        }
    }

    /// Settles, has every program act, and settles again.
    pub(super) fn settle_with(&mut self, acts: &[Act]) {
        self.settle();
        for life in Vec::from_iter(self.processes.keys().copied()) {
            let member = self.record.lives[life].member;
            acts.iter().for_each(|act| self.perform(member, *act));
        }
        self.settle();
    }

    pub(super) fn perform(&mut self, member: char, act: Act) {
        let (now, life) = (self.record.now, self.record.running(member));
        let process = life.and_then(|life| self.processes.get_mut(&life));
        let awake = process.filter(|process| process.stopped_until <= now);
        match (act, awake) {
            (Act::Start, _) if life.is_none() => self.start(member),
            (Act::Trip(time), _) => {
                self.internet.line(member).one_way = time / 2;
                self.record.slow_trip = self.record.slow_trip.max(time);
            }
            (Act::Uplink(rate), _) => self.slow_line(member, rate).kilobits = Some(rate),
            (Act::Downlink(rate), _) => self.slow_line(member, rate).kilobits_down = Some(rate),
            (Act::Loss(percent), _) => {
                self.internet.line(member).loss = percent;
                self.record.loss = self.record.loss.max(percent);
            }
            (Act::Signals(percent), _) => self.internet.signal_fault_rate = percent,
            (Act::Grace(time), _) => _ = self.graces.insert(member, Duration::from_millis(time)),
            (Act::Clock(speed), _) => {
                self.speeds.insert(member, speed);
                let speeds = || self.speeds.values().copied().chain([1000]);
                self.record.drift = 1000 * speeds().max().unwrap() / speeds().min().unwrap() - 1000;
            }
            (Act::SmallTables, _) => self.record.has_small_tables = true,
            (Act::Backup, _) => self.internet.service.back_up(),
            (Act::Restore(time), _) if self.record.suffers(SERVICE, &[Fault::Outage]).is_none() => {
                if self.internet.service.restore(now) {
                    self.record.restores.push(now + time);
                }
                self.perform(SERVICE, Act::Suffer(Fault::Outage, time));
            }
            (Act::NoUdp, _) => {
                self.internet.line(member).has_udp = false;
                self.record.udp_losses.push(now);
            }
            (Act::Kill, _) if let Some(life) = life => {
                self.record.lives[life].kill(now);
                self.remove(life);
            }
            (
                Act::Send { .. } | Act::SendUnreliable | Act::Flush | Act::Leave | Act::Detach,
                Some(process),
            ) => {
                process.program.agenda.push_back(act);
                process.due_at = now;
            }
            (Act::Suffer(fault, time), awake)
                if self.record.suffers(member, &[fault]).is_none() =>
            {
                match (fault, awake) {
                    (Fault::Pause | Fault::Suspend | Fault::Deaf, None) => return,
                    (Fault::Pause, Some(process)) => process.stopped_until = now + time,
                    (Fault::Suspend, Some(process)) => {
                        let input = Input::Suspended(process.program.clock.duration(time));
                        process.inbox.insert(0, Arrival::Input(input));
                        process.stopped_until = now + time;
                    }
                    (Fault::Deaf, Some(process)) => process.due_at = now,
                    (Fault::Outage, _) => self.internet.kill_service(now + time),
                    (Fault::Cut | Fault::Slow, _) => {}
                }
                self.record.faults.push((member, fault, now..now + time));
                self.update_line(member);
            }
            _ => {}
        }
    }

    fn slow_line(&mut self, member: char, rate: u64) -> &mut Line {
        self.record.slow_line = Some(self.record.slow_line.unwrap_or(rate).min(rate));
        self.internet.line(member)
    }

    fn start(&mut self, member: char) {
        let life = self.record.start(member);
        self.internet.attach(member);
        self.internet.service.discard_backup();
        // It does not depend on the other members, so that a shorter script fails alike.
        let name = self.record.lives[life].name.bytes();
        let seed = name.fold(self.seed, |seed, byte| seed.rotate_left(8) ^ u64::from(byte));
        let grace = self.graces.get(&member).copied().unwrap_or_default();
        let [own, of_service] =
            [member, SERVICE].map(|it| self.speeds.get(&it).copied().unwrap_or(1000));
        let clock = MachineClock { origin: self.origin, speed: 1000 * own / of_service };
        let chance = TestRng::from_seed(seed);
        let program = Program::start(life, &self.record, clock, grace, chance, self.new_core);
        let process = Process { program, inbox: Vec::new(), due_at: 0, stopped_until: 0 };
        self.processes.insert(life, process);
    }

    fn remove(&mut self, life: usize) {
        self.processes.remove(&life);
        self.internet.close_sockets(life);
        self.internet.service.discard_backup();
        let (member, now) = (self.record.lives[life].member, self.record.now);
        for (victim, fault, span) in &mut self.record.faults {
            if *victim == member && matches!(fault, Fault::Pause | Fault::Suspend | Fault::Deaf) {
                span.end = span.end.min(now);
            }
        }
        self.update_line(member);
    }

    /// Applies a member's current faults to its line.
    fn update_line(&mut self, member: char) {
        let until = |faults| self.record.suffers(member, faults).unwrap_or(0);
        let line = self.internet.line(member);
        line.offline_until = until(&[Fault::Cut, Fault::Suspend]);
        line.signals_held_until = until(&[Fault::Slow]);
    }

    /// Runs until all faults have ended, and no call or message is under way.
    fn settle(&mut self) {
        let ends = self.record.faults.iter().map(|(.., span)| span.end);
        let calm_from = ends.fold(self.record.now, Millis::max);
        for at in (calm_from + SECOND..calm_from + SETTLE_MAX).step_by(SECOND as usize) {
            self.run_until(at);
            let is_idle = self.processes.values().all(|it| it.program.is_idle());
            if is_idle && Oracle::new(&self.record).is_settled() {
                return;
            }
        }
    }

    pub(super) fn run_until(&mut self, end: Millis) {
        while self.record.now < end {
            let now = self.record.now;
            while let Some((life, arrival)) = self.internet.poll_arrival() {
                let Some(process) = self.processes.get_mut(&life) else { continue };
                let is_full = now < process.stopped_until && process.inbox.len() >= BUFFERED_MAX;
                if !(is_full && matches!(arrival, Arrival::Datagram { .. })) {
                    process.inbox.push(arrival);
                    process.due_at = now;
                }
            }
            let mut next = end;
            for life in 0..self.record.lives.len() {
                next = next.min(self.take_turn(life));
            }
            let next = self.internet.run_to_next_event(next).max(now + 1).next_multiple_of(TICK);
            if self.internet.service.has_hold_down() {
                let earlier = self.hold_downs.pop_if(|it| it.end == now);
                self.hold_downs.push(earlier.map_or(now, |it| it.start)..next);
            }
            self.record.now = next;
            self.internet.now = next;
        }
    }

    /// Returns when the process is due next.
    fn take_turn(&mut self, life: usize) -> Millis {
        let Some(process) = self.processes.get_mut(&life) else { return NEVER };
        let (now, due_at) = (self.record.now, process.due_at.max(process.stopped_until));
        if now < due_at {
            return due_at;
        }
        let _span = log::info_span!("turn", now, of = %self.record.lives[life].name).entered();
        for arrival in process.inbox.drain(..) {
            arrival.hand_to(|input| process.program.handle(input, now));
        }
        let member = self.record.lives[life].member;
        WIRETAP.with_borrow_mut(|tap| tap.writer = Some(member));
        let (actions, due_at) = process.program.drive(&mut self.record);
        WIRETAP.with_borrow_mut(|tap| tap.writer = None);
        self.losses.entry(member).or_default().add(std::mem::take(&mut process.program.reported));
        process.due_at = due_at;
        actions.into_iter().for_each(|it| self.internet.execute(life, it));
        if self.record.lives[life].exit.is_some() {
            self.remove(life);
        }
        due_at
    }
}
