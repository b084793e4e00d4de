//! The job `fill`: measures how fast a large registry fills, its size in memory and on disk, and
//! the restart time after a kill. It also checks that the links survive the restart.

use std::{io, time::Duration};

use emnetchain_common::base::clock;
use tokio::time::{sleep, timeout};

use super::{
    ledger::{Ledger, Wrong, Wrongs},
    load::{Extent, Line, Plan, links},
    process::{Program, Server, bytes_on_disk, fresh_directory},
    protocol::{self, Part},
};

/// The concurrency while filling, which is enough to reach the server's maximum throughput.
const WINDOW: usize = 256;

/// How many clients reconnect after the restart, to check that they get the same neighbours.
const WITNESSES: usize = 1000;

/// The results of [`fill`].
#[derive(Clone, Debug)]
pub(crate) struct Filled {
    /// The throughput while filling, in links per second.
    pub(crate) per_second: f64,
    /// The resident memory of the full server, with only the newest client still connected.
    pub(crate) resident_bytes: u64,
    /// The size of the full server's data directory.
    pub(crate) disk_bytes: u64,
    /// The time from the restart until the server listened.
    pub(crate) until_listening: Duration,
    /// The time from the restart until the first reconnecting client had both its responses.
    pub(crate) until_answer: Duration,
    /// The resident memory of the restarted server.
    pub(crate) resident_bytes_again: u64,
    /// The protocol violations before and after the restart.
    pub(crate) wrongs: Wrongs,
}

/// Returns the plan that creates `count` links at the server's maximum throughput.
pub(crate) fn filling(count: usize, patience: Duration) -> Plan {
    Plan { clients: WINDOW, rate: None, extent: Extent::Count(count), patience }
}

/// Creates `count` links, kills and restarts the server, and checks a sample of the links.
///
/// # Errors
/// If the server does not start or ends early.
pub(crate) async fn fill(
    program: &Program,
    count: usize,
    patience: Duration,
) -> io::Result<Filled> {
    let directory = fresh_directory()?;
    let server = Server::start(program, directory.path())?;
    let (outcome, ledger) = links(&filling(count, patience), &server.chain, &mut || ()).await;
    let mut wrongs = outcome.wrongs;
    sleep(Duration::from_secs(1)).await;
    let resident_bytes = server.resident_bytes()?;
    server.kill()?;
    let disk_bytes = bytes_on_disk(&directory.path().join("data"))?;

    let server = Server::start(program, directory.path())?;
    let until_listening = clock::now() - server.started;
    let mut until_answer = None;
    let step = (count / WITNESSES).max(1);
    for number in (1..ledger.len().saturating_sub(1)).step_by(step) {
        let answer = timeout(patience, come_back(&server, &ledger, number)).await;
        let standstill = answer.is_err();
        if let Err(wrong) = answer.unwrap_or(Err(Wrong::Untold)) {
            wrongs.add(wrong);
        }
        if standstill {
            break;
        }
        until_answer.get_or_insert_with(|| clock::now() - server.started);
    }
    Ok(Filled {
        per_second: outcome.per_second,
        resident_bytes,
        disk_bytes,
        until_listening,
        until_answer: until_answer.unwrap_or_default(),
        resident_bytes_again: server.resident_bytes()?,
        wrongs,
    })
}

/// Repeats the CONNECT of client `number`, and checks that it gets the same neighbours.
async fn come_back(server: &Server, ledger: &Ledger, number: usize) -> Result<(), Wrong> {
    let mut told = (None, None);
    let mut line = Line::open(server.chain.at(number)).await?;
    line.send(&protocol::connect(number)).await?;
    loop {
        let link = |bytes: &[u8]| protocol::read_link(bytes).ok_or(Wrong::Bytes);
        match line.answer(|answer| answer.map(link).transpose()).await?? {
            Some((Part::Tail, partner)) => told.0 = Some(partner),
            Some((Part::Head, partner)) => told.1 = Some(partner),
            None if told == ledger.neighbours(number) => return Ok(()),
            None => return Err(Wrong::Contradiction),
        }
    }
}
