use emnetchain::client::{Chain, Event, Status};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).ok_or("which service?")?;
    let mut chain = Chain::join(&url).await?;
    chain.broadcast("hello, all").await?;
    while let Some(event) = chain.next().await {
        match event {
            Event::Up { part, peer } => println!("{part}: linked with {peer}"),
            Event::Down { part, why } => println!("{part}: {why}"),
            Event::Broadcast { bytes, .. } => println!("{}", String::from_utf8_lossy(&bytes)),
            Event::Status(Status { trouble: Some(trouble), .. }) => eprintln!("{trouble}"),
            Event::Refused(trouble) => return Err(format!("refused: {trouble}").into()),
            _ => {}
        }
    }
    Ok(())
}
