//! API clients change join policies and remove room members at all instances, while instances lag,
//! freeze and are killed. One order of their requests must explain every answer and the final
//! state.
//!
//! Chains are independent, so each chain's history is checked by itself. All clients work on the
//! same chain, and move on to a new chain after a fixed number of requests. That keeps each search
//! short, and each room below its limit of remembered removals.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use super::{
    api::{Failure, ask},
    checker::{Call, check},
    lag::{Addresses, LaggingCluster},
    model::{Answer, Fields, Request},
};
use crate::support::{TestRng, eventually};

const CLIENTS: usize = 6;
const REQUESTS_PER_CHAIN: u64 = 80;
const USERS: u64 = 4;
const TOKENS: u64 = 3;

/// How many answers the clients must get between two faults.
const ANSWERS_BETWEEN_FAULTS: u64 = 30;

/// What the clients share.
#[derive(Default)]
struct Recorder {
    /// Orders the beginnings and the ends of all calls.
    clock: AtomicU64,
    answers: AtomicU64,
    /// The calls about each chain, by the chain's number.
    histories: Mutex<BTreeMap<u64, Vec<Call>>>,
    is_over: AtomicBool,
}

/// Stops the clients when it is dropped, so that a panic cannot leave the test waiting for them.
struct StopClients<'a>(&'a Recorder);

impl Drop for StopClients<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

impl Recorder {
    /// Makes a call and records it. Returns whether it was answered.
    fn call(&self, at: Addresses, chain: u64, request: Request) -> bool {
        let began = self.clock.fetch_add(1, SeqCst);
        let answer = match ask(at, &format!("chain{chain}"), request) {
            Ok(answer) => Some((self.clock.fetch_add(1, SeqCst), answer)),
            Err(Failure::Unknown) if request.matters_without_answer() => None,
            // If the request takes effect nevertheless, no order will explain the later answers.
            Err(Failure::Unknown | Failure::NothingHappened) => return false,
        };
        let is_answered = answer.is_some();
        let call = Call { request, began, answer };
        self.histories.lock().unwrap().entry(chain).or_default().push(call);
        self.answers.fetch_add(is_answered.into(), SeqCst);
        is_answered
    }

    /// Returns the ids that the users of a chain have been given, the newest last.
    fn members(&self, chain: u64) -> Vec<u64> {
        let histories = self.histories.lock().unwrap();
        let member = |call: &Call| match (call.request, &call.answer) {
            (Request::Join { .. }, Some((_, Answer::Welcome { member }))) => Some(*member),
            _ => None,
        };
        histories.get(&chain).into_iter().flatten().filter_map(member).collect()
    }

    /// Sends random requests to one instance until the test is over. A client that moved between
    /// instances would soon wait at the faulty instance, and nothing would happen at the others.
    fn run_client(&self, at: Addresses, mut random: TestRng) {
        while !self.is_over.load(SeqCst) {
            let chain = self.answers.load(SeqCst) / REQUESTS_PER_CHAIN;
            let is_answered = self.call(at, chain, self.draw_request(chain, &mut random));
            // With pauses, some requests begin while their instance is already behind.
            thread::sleep(Duration::from_millis(if is_answered { random.under(40) } else { 100 }));
        }
    }

    fn draw_request(&self, chain: u64, random: &mut TestRng) -> Request {
        let fields = Fields {
            token: random.percent(40).then(|| random.under(TOKENS + 1)),
            // No chain reaches such a limit, and its many values tell the changes apart.
            max: random.percent(50).then(|| random.between(1_000, 100_000)),
            legacy: random.percent(20).then(|| random.coin()),
            strict: random.percent(20).then(|| random.percent(30)),
        };
        let user = random.under(USERS);
        // Two clients often remove the same member at once.
        let newest = self.members(chain).pop();
        match (random.under(100), newest) {
            (0..12, _) => Request::Create(fields),
            (12..36, _) => Request::Change(fields),
            (36..43, _) => Request::Delete,
            (43..58, Some(member)) => Request::Remove { member, bans: random.coin() },
            (43..72, _) => Request::Join { user },
            (72..76, _) => Request::Ban { user },
            (76..86, _) => Request::Unban { user },
            (86..93, _) => Request::Visit { token: 1 + random.under(TOKENS) },
            (93..96, _) => Request::ReadPolicy,
            _ => Request::ReadBans,
        }
    }

    /// Adds calls whose answers reveal the whole state of a chain.
    fn read_final_state(&self, instances: &[Addresses], chain: u64) {
        let visits = (1..=TOKENS).map(|token| Request::Visit { token });
        let removals =
            self.members(chain).into_iter().map(|member| Request::Remove { member, bans: false });
        let requests = [Request::ReadPolicy, Request::ReadBans].into_iter().chain(visits);
        for (request, at) in requests.chain(removals).zip(instances.iter().cycle()) {
            eventually("it is answered", || self.call(*at, chain, request).then_some(()));
        }
    }

    fn wait_for_answers(&self) {
        let wanted = self.answers.load(SeqCst) + ANSWERS_BETWEEN_FAULTS;
        eventually("clients get answers", || (self.answers.load(SeqCst) >= wanted).then_some(()));
    }
}

#[derive(Clone, Copy)]
enum Fault {
    Lag,
    Freeze,
    Kill,
}

/// Injects a fault into an instance, and ends it after a random time. The longer faults cause an
/// election if they hit the leader.
fn inject(lagging: &mut LaggingCluster, fault: Fault, id: usize, random: &mut TestRng) {
    let mut last = |shortest, longest| {
        thread::sleep(Duration::from_millis(random.between(shortest, longest)));
    };
    match fault {
        Fault::Lag => {
            let _held_back = lagging.hold_back(id);
            last(100, 500);
        }
        Fault::Freeze => {
            lagging.cluster.at(id).signal("STOP");
            last(200, 1_500);
            lagging.cluster.at(id).signal("CONT");
        }
        Fault::Kill => {
            lagging.cluster.kill(id);
            last(0, 1_000);
            lagging.start_instance(id);
        }
    }
}

/// In each round, every kind of fault hits the leader once and a follower at least once.
fn assert_linearisable(rounds: usize) {
    let (mut lagging, mut random) = (LaggingCluster::start(""), TestRng::new());
    let instances = Vec::from_iter(lagging.cluster.ids().map(|id| lagging.at(id)));
    let recorder = &Recorder::default();
    let mut faults = vec![(Fault::Lag, false); 4];
    for fault in [Fault::Lag, Fault::Freeze, Fault::Kill] {
        faults.extend([(fault, false), (fault, true)]);
    }
    thread::scope(|scope| {
        let _stop = StopClients(recorder);
        for at in instances.iter().copied().cycle().take(CLIENTS) {
            let random = random.fork();
            scope.spawn(move || recorder.run_client(at, random));
        }
        for (fault, hits_leader) in random.shuffled(&faults.repeat(rounds)) {
            let leader = lagging.cluster.leader();
            let id = if hits_leader { leader } else { random.pick(&lagging.cluster.followers()) };
            recorder.wait_for_answers();
            inject(&mut lagging, fault, id, &mut random);
        }
        lagging.cluster.wait_ready();
        recorder.wait_for_answers();
    });
    let chains = Vec::from_iter(recorder.histories.lock().unwrap().keys().copied());
    chains.into_iter().for_each(|chain| recorder.read_final_state(&instances, chain));
    lagging.cluster.assert_equal_registries();
    assert_explained(&recorder.histories.lock().unwrap());
}

fn assert_explained(histories: &BTreeMap<u64, Vec<Call>>) {
    let calls = || histories.values().flatten();
    let unknown = calls().filter(|call| call.answer.is_none()).count();
    let unexplained = histories.values().filter_map(|calls| Some((check(calls).err()?, calls)));
    let unexplained = Vec::from_iter(unexplained);
    println!(
        "{} calls about {} chains, {unknown} with an unknown outcome; {} chains are unexplained",
        calls().count(),
        histories.len(),
        unexplained.len()
    );
    if let Some((call, history)) = unexplained.first() {
        let mut text = String::new();
        history.iter().for_each(|call| writeln!(text, "{call:?}").unwrap());
        panic!("no order explains {call:?} in this history:\n{text}");
    }
}

#[test]
#[ignore = "slow"]
fn operations_are_linearisable_through_lag_and_kills() {
    assert_linearisable(1);
}

#[test]
#[ignore = "long"]
fn operations_are_linearisable_through_a_hundred_faults() {
    assert_linearisable(10);
}
