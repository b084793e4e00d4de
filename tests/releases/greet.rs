use emnetchain::client::{Node, NodeEvent, Status};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).ok_or("which service?")?;
    let mut node = Node::builder(&url).watch_members(true).join().await?;
    while let Some(event) = node.next().await {
        match event {
            NodeEvent::Joined(member) if Some(member.id) == node.id() => println!("joined"),
            NodeEvent::Joined(member) => node.send_to(member.id, "hello, you").await?,
            NodeEvent::Message { from: Some(id), bytes, .. } => {
                println!("{id}: {:?}", String::from_utf8_lossy(&bytes));
            }
            NodeEvent::Status(Status { trouble: Some(trouble), .. }) => eprintln!("{trouble}"),
            NodeEvent::Refused(trouble) => return Err(format!("refused: {trouble}").into()),
            _ => {}
        }
    }
    Ok(())
}
