//! A player of the tests in `game.rs`. It obeys the lines of its input, and prints each message
//! that it gets. `./run` also builds this file with the released library.

#![expect(clippy::print_stdout, reason = "the test reads its output")]

use std::{env, error::Error, io::stdin, time::Duration};

use emnetchain::client::{Node, NodeEvent};
use tokio::{task::spawn_blocking, time::sleep};

async fn print_messages(mut node: Node) {
    while let Some(event) = node.next().await {
        if let NodeEvent::Message { bytes, key, .. } = &event {
            let verdict = if key.is_some() { "verified" } else { "unverified" };
            println!("{verdict} {};", String::from_utf8_lossy(bytes).trim_end());
        } else if matches!(event, NodeEvent::Gap { .. }) {
            println!("gap");
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, url, name, has_direct_links] = &Vec::from_iter(env::args())[..] else {
        return Err("usage: player URL NAME HAS_DIRECT_LINKS".into());
    };
    let node = Node::builder(url).direct_links(has_direct_links.parse()?).join().await?;
    let sender = node.sender();
    tokio::spawn(print_messages(node));
    let own = sender.joined().await?;
    println!("joined");
    while let Some(line) = spawn_blocking(|| stdin().lines().next()).await? {
        let line = line?;
        if let Ok(frames) = line.parse::<u32>() {
            for frame in 0..frames {
                sender.broadcast(format!("reliable {name} {frame}")).await?;
                sender.broadcast_unreliable(format!("unreliable {name} {frame}"))?;
                sleep(Duration::from_millis(200)).await;
            }
        } else if line == "file" {
            for member in sender.members().await?.into_iter().filter(|it| it.id != own) {
                sender.send_to(member.id, "file".to_owned() + &" ".repeat(1_000_000)).await?;
            }
        } else {
            sender.broadcast(line).await?;
        }
        sender.flush().await?;
        println!("flushed");
    }
    Ok(())
}
