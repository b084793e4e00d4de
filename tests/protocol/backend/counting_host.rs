//! The host of the test in `counter.rs`, which describes the state and the output. It increments
//! the counter until it reads a line.

#![expect(clippy::print_stdout, reason = "the test reads its output")]

use std::{env, error::Error, io::stdin, thread};

use emnetchain::client::{Node, RoomError};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::args().nth(1).ok_or("usage: counting_host URL")?;
    let mut node = Node::builder(&url).watch_room(true).join().await?;
    let host = node.sender();
    tokio::spawn(async move { while node.next().await.is_some() {} });
    let input = thread::spawn(|| stdin().read_line(&mut String::new()));
    for attempt in (1..).take_while(|_| !input.is_finished()) {
        let (epoch, state) = (host.host().await?.epoch, host.state().await?);
        let mut numbers: Vec<u64> = serde_json::from_slice(&state.data)?;
        numbers[0] += 1;
        let previous = std::mem::replace(&mut numbers[1], attempt);
        let written = host.set_state(epoch, state.version, serde_json::to_vec(&numbers)?).await;
        let outcome = match written {
            Ok(_) => "done",
            Err(RoomError::Unconfirmed | RoomError::Ended) => "unknown",
            Err(_) => "refused",
        };
        println!("{previous} {outcome}");
    }
    Ok(())
}
