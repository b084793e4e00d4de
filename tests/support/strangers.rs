//! Measures the availability of two instances while a test disturbs a third instance. Pairs of
//! unknown sockets (*strangers*) continually ask for each other, one socket at each of the two
//! instances.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;

use super::{Client, Service, eventually, reconnect, repaired};

/// The times at which pairs were answered.
#[derive(Debug, Default)]
pub struct Told {
    times: Mutex<Vec<Instant>>,
    over: AtomicBool,
}

/// Stops the load when dropped.
struct Over<'a>(&'a Told);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.over.store(true, Ordering::SeqCst);
    }
}

impl Told {
    /// Waits until 20 more pairs have been answered.
    pub fn more(&self) {
        let goal = self.count() + 20;
        eventually("strangers are told", || (self.count() >= goal).then_some(()));
    }

    fn count(&self) -> usize {
        self.times.lock().unwrap().len()
    }

    fn pair_strangers(&self, at: [&Service; 2]) {
        for number in 0.. {
            if self.over.load(Ordering::SeqCst) {
                return;
            }
            let sockets = [0, 1].map(|part| format!("127.0.0.8:{}", 1000 + 2 * number + part));
            let ask = |part: usize| {
                Client::say(at[part].repair(), reconnect(&number.to_string(), &sockets[part]))
            };
            let (mut one, mut other) = (ask(0), ask(1));
            assert_eq!(one.rest(), repaired(&sockets[1]));
            assert_eq!(other.rest(), repaired(&sockets[0]));
            self.times.lock().unwrap().push(clock::now());
        }
    }
}

/// Runs the load at two instances before, during and after `during`. Returns the longest interval
/// between the answers of two consecutive pairs.
pub fn longest_wait_while(at: [&Service; 2], during: impl FnOnce(&Told)) -> Duration {
    let told = Told::default();
    thread::scope(|scope| {
        let _over = Over(&told);
        scope.spawn(|| told.pair_strangers(at));
        told.more();
        during(&told);
        told.more();
    });
    let times = told.times.into_inner().unwrap();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
}
