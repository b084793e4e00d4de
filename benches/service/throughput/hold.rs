//! The jobs `hold` and `sessions`: the server's memory and CPU time for idle, connected clients.

use std::{io, rc::Rc, time::Duration};

use tokio::time::sleep;

use super::{
    ledger::{Wrong, Wrongs},
    load::{Extent, Line, Plan, repairs},
    nodes::{Entrance, rooms},
    process::Server,
    protocol,
};

/// How many clients are connecting or awaiting a response at once.
const WINDOW: usize = 64;

/// How many nodes join and leave before the measurement. They fill the instance's bounded event
/// history, whose memory would otherwise be attributed to the relatively few measured nodes.
const WARM_UP_NODES: usize = 20_000;

/// The server's cost for idle clients.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    /// The growth of the server's resident memory, per idle connection.
    pub(crate) bytes_each: f64,
    /// The server's resident memory before the clients connected.
    pub(crate) bytes_before: f64,
    /// The server's CPU usage while the clients were idle, in percent of one core.
    pub(crate) idle_percent: f64,
    /// The protocol violations, including those in the final check of each connection.
    pub(crate) wrongs: Wrongs,
}

/// Opens `count` connections that each wait for a repair partner, and measures the server for
/// `idle`. Then sends the partners' requests and checks the responses. Fails if the server exits.
pub(crate) async fn hold(
    server: &Server,
    count: usize,
    idle: Duration,
    patience: Duration,
) -> io::Result<Held> {
    let plan = Plan { clients: WINDOW, rate: None, extent: Extent::Count(10 * WINDOW), patience };
    let mut wrongs = repairs(&plan, &server.repair, &mut || ()).await.wrongs;
    let before = server.resident_bytes()?;
    let mut waiting = Vec::with_capacity(count);
    for number in 0..count {
        match ask(server, count, number).await {
            Ok(line) => waiting.push((number, line)),
            Err(wrong) => wrongs.add(wrong),
        }
    }
    // Waiting requests get no acknowledgement. Once later repairs finish, the server has read them.
    wrongs.merge(&repairs(&plan, &server.repair, &mut || ()).await.wrongs);
    let held = watch(server, before, count, idle).await?;
    for (number, mut line) in waiting {
        let answered = async {
            let mut second = ask(server, count, count + number).await?;
            tokio::try_join!(line.expect_repair(count + number), second.expect_repair(number))?;
            tokio::try_join!(line.expect_end(), second.expect_end()).map(drop)
        };
        match tokio::time::timeout(patience, answered).await {
            Ok(Ok(())) => {}
            Ok(Err(wrong)) => wrongs.add(wrong),
            Err(_) => wrongs.add(Wrong::Untold),
        }
    }
    Ok(Held { wrongs, ..held })
}

/// Links `count` nodes in rooms of two, measures the server for `idle`, and then pings every
/// session. Fails if the server exits.
pub(crate) async fn sessions(
    server: &Server,
    entrance: &Entrance,
    count: usize,
    idle: Duration,
    patience: Duration,
) -> io::Result<Held> {
    let plan = |count| Plan { clients: WINDOW, rate: None, extent: Extent::Count(count), patience };
    let mut wrongs = rooms(&plan(WARM_UP_NODES), entrance, count, None, &mut || ()).await.wrongs;
    let (before, nodes) = (server.resident_bytes()?, Rc::default());
    wrongs.merge(&rooms(&plan(count), entrance, 0, Some(&nodes), &mut || ()).await.wrongs);
    let held = watch(server, before, count, idle).await?;
    // Keep all sessions open during the pings: closing one would send SUSPECT to its neighbour.
    for node in &mut nodes.take() {
        let answered = tokio::time::timeout(patience, node.ping()).await;
        answered.unwrap_or(Err(Wrong::Untold)).unwrap_or_else(|wrong| wrongs.add(wrong));
    }
    Ok(Held { wrongs, ..held })
}

/// Measures a server that had `before` resident bytes, and has gained `count` clients since.
async fn watch(server: &Server, before: u64, count: usize, idle: Duration) -> io::Result<Held> {
    sleep(Duration::from_secs(1)).await;
    let (after, cpu) = (server.resident_bytes()?, server.cpu()?);
    sleep(idle).await;
    Ok(Held {
        bytes_each: after.saturating_sub(before) as f64 / count as f64,
        bytes_before: before as f64,
        idle_percent: 100.0 * (server.cpu()? - cpu).as_secs_f64() / idle.as_secs_f64(),
        wrongs: Wrongs::default(),
    })
}

/// Sends the RECONNECT of socket `number`. Sockets that are `count` apart share a repair id.
async fn ask(server: &Server, count: usize, number: usize) -> Result<Line, Wrong> {
    let mut line = Line::open(server.repair.at(number)).await?;
    line.send(&protocol::reconnect(&format!("hold-{}", number % count), number)).await?;
    Ok(line)
}
