//! Well-behaved clients that run alongside the misbehaving clients. Each round adds a client to a
//! chain and repairs a pair, and checks every byte of the responses.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use emnetchain_common::base::clock;

use crate::support::{Client, Member, Service, eventually, reconnect, repaired, told};

/// Honest clients are numbered from here, and misbehaving clients from 0.
const FIRST_MEMBER: u16 = 20_000;

/// The pause between rounds, so that most of the load comes from the misbehaving clients.
const PACE: Duration = Duration::from_millis(20);

/// The honest clients of one service.
pub(super) struct Honest<'a> {
    service: &'a Service,
    tip: Option<(Member, Client)>,
    rounds: u16,
}

impl<'a> Honest<'a> {
    /// Starts a chain, so that each round has a join and a repair. No other client may join it.
    pub(super) fn begin(service: &'a Service) -> Self {
        let first = Member(FIRST_MEMBER);
        let tip = Some((first, waiting(service, first)));
        Self { service, tip, rounds: 0 }
    }

    /// Runs only repairs, for tests in which the misbehaving clients join the chain.
    pub(super) fn pairs(service: &'a Service) -> Self {
        Self { service, tip: None, rounds: 0 }
    }

    pub(super) fn rounds(&mut self, count: u16) {
        (0..count).for_each(|_| self.round());
    }

    /// Runs rounds while `attack` runs, and one more round after `attack` has returned.
    pub(super) fn beside<T>(&mut self, what: &str, attack: impl FnOnce() -> T) -> T {
        let over = AtomicBool::new(false);
        thread::scope(|scope| {
            let serving = scope.spawn(|| self.until(&over));
            let over = Flag(&over);
            let result = attack();
            drop(over);
            let (rounds, longest) = serving.join().expect("honest clients are served");
            println!("{what}: {rounds} honest rounds beside it, the longest took {longest:?}");
            result
        })
    }

    fn until(&mut self, over: &AtomicBool) -> (u32, Duration) {
        let (mut rounds, mut longest) = (0, Duration::ZERO);
        loop {
            let last = over.load(Ordering::SeqCst);
            let began = clock::now();
            self.round();
            longest = longest.max(clock::now() - began);
            rounds += 1;
            if last {
                return (rounds, longest);
            }
            thread::sleep(PACE);
        }
    }

    /// Links a newcomer with the tip, and repairs one pair.
    fn round(&mut self) {
        self.rounds += 1;
        if let Some((before, mut waiting)) = self.tip.take() {
            let newcomer = Member(FIRST_MEMBER + self.rounds);
            let mut client = Client::say(self.service.chain(), newcomer.connect());
            assert_eq!(waiting.object(), told("head", &newcomer.tail()));
            waiting.expect_end();
            assert_eq!(client.object(), told("tail", &before.head()));
            self.tip = Some((newcomer, client));
        }
        let id = format!("honest {}", self.rounds);
        let [a, b] = [1, 2].map(|host| format!("10.0.0.{host}:{}", 1024 + self.rounds));
        let mut first = Client::say(self.service.repair(), reconnect(&id, &a));
        let mut second = Client::say(self.service.repair(), reconnect(&id, &b));
        assert_eq!(first.rest(), repaired(&b));
        assert_eq!(second.rest(), repaired(&a));
    }
}

/// Sets the flag on drop, so that a panic also stops the honest clients.
struct Flag<'a>(&'a AtomicBool);

impl Drop for Flag<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Joins `member`, and returns its connection once the service has registered it.
pub(super) fn waiting(service: &Service, member: Member) -> Client {
    let before = service.metric("emnetchain_clients");
    let client = Client::say(service.chain(), member.connect());
    eventually("it is registered", || {
        (service.metric("emnetchain_clients") > before).then_some(())
    });
    client
}

/// Checks that the waiting client `first` and the newcomer `second` get each other's addresses.
pub(super) fn expect_linked(first: (Member, &mut Client), second: (Member, &mut Client)) {
    assert_eq!(first.1.object(), told("head", &second.0.tail()));
    first.1.expect_end();
    assert_eq!(second.1.object(), told("tail", &first.0.head()));
}
