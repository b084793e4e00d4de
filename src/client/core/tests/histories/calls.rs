//! Random histories in which the members also call each other, and answer soon, late or never.

use std::collections::BTreeMap;

use super::{
    super::of_call,
    Instance, TestRng,
    guarantees::{
        Millis, SECOND,
        record::Seen,
        script::{Act, SERVICE, Script},
    },
    seeds,
    simulation::Simulation,
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, MemberIdExt as _},
    },
    client::{NodeEvent, RequestErrorKind, RequestId, core::Input, request::RequestResult},
    wire::call::{CallRole, CallTag},
};

/// The programs act this often.
const STEP: Millis = 50;

#[derive(Debug)]
struct RecordedCall {
    /// The calling process, its number for the call, and how many messages it had sent before.
    caller: (usize, u64, usize),
    to: char,
    /// On the caller's clock.
    deadline: Instant,
    /// The process that has got the request, and how many events it had seen before.
    handled: Option<(usize, usize)>,
    result: Option<RequestResult>,
}

struct Callers {
    room: Simulation,
    chance: TestRng,
    /// A request and its answer begin with their index here.
    calls: Vec<RecordedCall>,
    /// When a process is to answer which request.
    answers: Vec<(Millis, usize, RequestId, Vec<u8>)>,
}

fn index_in(bytes: &[u8]) -> usize {
    usize::from_be_bytes(*bytes.first_chunk().unwrap())
}

impl Callers {
    fn step(&mut self, may_call: bool) {
        let now = self.room.record.now;
        for life in Vec::from_iter(self.room.processes.keys().copied()) {
            self.read(life);
            let process = self.room.processes.get_mut(&life).unwrap();
            if now < process.stopped_until + STEP || !process.program.core.is_running() {
                continue;
            }
            let instant = process.program.clock.instant(now);
            let checked = process.program.clock.instant(now.saturating_sub(STEP));
            let is_overdue = |it: &&RecordedCall| it.result.is_none() && it.deadline < checked;
            let overdue = self.calls.iter().filter(|it| it.caller.0 == life).find(is_overdue);
            assert!(overdue.is_none(), "at {now}, {overdue:?} has outlasted its timeout");
            for (.., id, bytes) in self.answers.extract_if(.., |it| it.0 <= now && it.1 == life) {
                let tag = CallTag { role: CallRole::Answer, number: id.number, timeout_ms: 0 };
                process.program.handle(of_call(id.from, tag, bytes, instant), now);
                process.due_at = now;
            }
            if may_call && process.program.is_idle() && self.chance.percent(2) {
                self.call(life, instant);
            }
        }
    }

    fn call(&mut self, life: usize, instant: Instant) {
        let record = &self.room.record;
        let member = record.lives[self.chance.below(record.lives.len())].member;
        let Some(to) = record.id_of(member).map(MemberId::from_raw) else { return };
        let number = self.calls.iter().filter(|it| it.caller.0 == life).count() as u64;
        let timeout_ms = self.chance.pick(&[300, 3000, 10_000, 10_000]);
        let tag = CallTag { role: CallRole::Request, number, timeout_ms };
        let mut bytes = self.calls.len().to_be_bytes().to_vec();
        bytes.resize(self.chance.pick(&[8, 8, 8, 8, 1500, 5000]), 0);
        self.calls.push(RecordedCall {
            caller: (life, number, record.lives[life].sent.len()),
            to: member,
            deadline: instant + std::time::Duration::from_millis(timeout_ms.into()),
            handled: None,
            result: None,
        });
        let process = self.room.processes.get_mut(&life).unwrap();
        process.program.handle(Input::Call(to, tag), record.now);
        process.program.handle(of_call(to, tag, bytes, instant), record.now);
        process.due_at = record.now;
    }

    fn read(&mut self, life: usize) {
        let (record, process) = (&self.room.record, self.room.processes.get_mut(&life).unwrap());
        for (event, seen) in process.program.requests.drain(..) {
            let NodeEvent::Request { id, from, bytes, .. } = event else { unreachable!() };
            let call = &mut self.calls[index_in(&bytes)];
            assert_eq!(call.to, record.lives[life].member, "{call:?} has met the wrong member");
            assert_eq!(Some(from.number()), record.lives[call.caller.0].id, "{call:?}");
            assert!(call.handled.replace((life, seen)).is_none(), "{call:?} is handled twice");
            let delay = self.chance.pick(&[0, 0, 0, 0, 200, 2 * SECOND, 99 * SECOND]);
            self.answers.push((record.now + delay, life, id, bytes));
        }
        for (number, result) in process.program.core.take_ended_calls() {
            let is_it = |it: &RecordedCall| (it.caller.0, it.caller.1) == (life, number);
            let index = self.calls.iter().position(is_it).unwrap();
            assert!(
                result.iter().all(|it| index_in(it) == index),
                "call {index} has another's answer"
            );
            assert!(self.calls[index].result.replace(result).is_none(), "call {index} ends twice");
        }
    }

    fn run_until(&mut self, end: Millis, may_call: bool) {
        while self.room.record.now < end {
            let next = (self.room.record.now + 1).next_multiple_of(STEP);
            self.room.run_until(next.min(end));
            // A step of the script may end a process, with all that it has not reported.
            Vec::from_iter(self.room.processes.keys().copied())
                .into_iter()
                .for_each(|it| self.read(it));
            if self.room.record.now >= next {
                self.step(may_call);
            }
        }
    }

    fn judge(&self, call: &RecordedCall) {
        let record = &self.room.record;
        let has_ended = record.lives.iter().any(|it| it.member == call.to && it.exit.is_some());
        let is_struck = |member| member == call.to || member == SERVICE;
        let may_be_gone = has_ended || record.faults.iter().any(|it| is_struck(it.0));
        let is_gone = matches!(&call.result, Some(Err(it)) if it.kind == RequestErrorKind::Gone);
        assert!(may_be_gone || !is_gone, "{call:?} is a false alarm");
        let Some((life, position)) = call.handled else { return };
        let is_denied = matches!(&call.result, Some(Err(error)) if !error.may_be_handled);
        assert!(!is_denied, "{call:?} was handled after all");
        for (at, (_, seen)) in self.room.record.lives[life].seen.iter().enumerate() {
            if let Seen::Message { id: (sender, index), .. } = *seen
                && sender == call.caller.0
            {
                assert_eq!(at < position, index < call.caller.2, "{call:?} is out of order");
            }
        }
    }
}

/// Returns how the calls have ended.
fn play(seed: u64) -> Vec<Result<(), RequestErrorKind>> {
    let script = Script::random_with_greetings(seed);
    let (room, chance) = (Simulation::new(&script, Instance::newest()), TestRng::from_seed(!seed));
    let mut callers = Callers { room, chance, calls: Vec::new(), answers: Vec::new() };
    let mut last_fault = 0;
    for step in &script.steps {
        // An old room begins with long quiet periods.
        let calls_from = step.at.saturating_sub(3 * SECOND).min(last_fault + 3 * SECOND);
        callers.run_until(calls_from, true);
        callers.run_until(step.at.saturating_sub(3 * SECOND), false);
        callers.run_until(step.at, true);
        callers.room.perform(step.member, step.act);
        last_fault = if let Act::Suffer(_, time) = step.act { step.at + time } else { step.at };
    }
    callers.run_until(callers.room.record.now + 11 * SECOND, false);
    callers.room.finish();
    callers.run_until(callers.room.record.now + 11 * SECOND, false);
    callers.calls.iter().for_each(|call| callers.judge(call));
    callers.room.expect_safe();
    let results = callers.calls.into_iter().filter_map(|it| it.result);
    results.map(|it| it.map(drop).map_err(|error| error.kind)).collect()
}

#[test]
#[ignore = "slow"]
fn calls_end_in_time_are_handled_once_and_get_their_own_answers() {
    let (mut counts, mut failed) = (BTreeMap::<String, usize>::new(), Vec::new());
    for seed in seeds(6) {
        let Ok(results) = std::panic::catch_unwind(|| play(seed)) else {
            eprintln!("seed {seed} fails");
            failed.push(seed);
            continue;
        };
        results.iter().for_each(|it| *counts.entry(format!("{it:?}")).or_default() += 1);
    }
    eprintln!("{counts:?}");
    assert!(failed.is_empty(), "the seeds {failed:?} fail");
    // Many calls go to members that are dead, or are left unanswered on purpose.
    assert!(3 * counts["Ok(())"] > counts.values().sum(), "too few calls get their answers");
}
