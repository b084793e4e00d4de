//! Clients for the page to show: a long chain of plain JSON clients, and players that stay.

use std::{
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use serde_json::json;

use crate::support::{Client, PATIENCE, Service, backend::Player};

/// The number of clients that join concurrently.
const AT_ONCE: usize = 48;

/// Has the players send pings until the result is dropped, because a browser on a busy machine can
/// outlast their sessions.
pub(crate) fn keep_alive(mut players: Vec<Player>) -> mpsc::Sender<()> {
    let (guard, dropped) = mpsc::channel();
    thread::spawn(move || {
        while dropped.recv_timeout(Duration::from_secs(10)) == Err(mpsc::RecvTimeoutError::Timeout)
        {
            for player in &mut players {
                player.exchange(&json!({"msg": "PING"}), "PONG").unwrap();
            }
        }
    });
    guard
}

/// Returns the head and tail addresses of a numbered client. Each client has its own IP address.
pub(crate) fn sockets(number: usize) -> (String, String) {
    let [_, a, b, c] = u32::try_from(number).unwrap().to_be_bytes();
    (format!("10.{a}.{b}.{c}:1000"), format!("10.{a}.{b}.{c}:2000"))
}

pub(crate) fn join(service: &Service, number: usize) -> Client {
    let (head, tail) = sockets(number);
    let connect = format!(r#"{{"msg":"CONNECT","head":"{head}","tail":"{tail}"}}"#);
    Client::say(service.chain(), connect)
}

/// Builds a chain of `count` clients, and returns its tip, which waits for a newcomer. The tip has
/// the highest number, and the other clients are in arbitrary order.
pub(crate) fn chain_of(service: &Service, count: usize) -> Client {
    let next = AtomicUsize::new(0);
    let (sender, done) = mpsc::channel();
    thread::scope(|scope| {
        for sender in vec![sender; AT_ONCE] {
            let next = &next;
            scope.spawn(move || {
                while let number = next.fetch_add(1, Ordering::Relaxed)
                    && number < count - 1
                {
                    join(service, number).rest();
                    sender.send(()).unwrap();
                }
            });
        }
        // Wait for all clients but the current tip, which finishes only when the last client joins.
        for _ in 0..count - 2 {
            done.recv_timeout(PATIENCE).expect("all but the tip are linked");
        }
        join(service, count - 1)
    })
}
