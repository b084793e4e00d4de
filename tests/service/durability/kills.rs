//! `kill -9`, again and again, while clients come and go.

use std::{process::Stdio, thread, time::Duration};

use tempfile::TempDir;

use super::{
    crowd::{Crowd, UNHURRIED, assert_all_is_as_told},
    history::History,
    site::Site,
};
use crate::support::{Service, TestRng, command, eventually};

const KILLS: usize = 50;

/// The minimum number of responses between two kills, so that each kill has new data to lose.
const ANSWERS_MIN: usize = 20;

/// After each kill, at most this many recently answered clients repeat their request.
const ASKED_AGAIN: usize = 40;

#[test]
#[ignore = "long"]
fn fifty_kills_under_load_lose_no_acknowledged_data() {
    let mut chance = TestRng::new();
    let dir = TempDir::new().unwrap();
    let mut service = Service::start(dir.path(), &UNHURRIED);
    let (site, history) = (Site::of(&service), History::default());
    let crowd = Crowd::new(&site, &history);
    let mut choices = chance.fork();
    let (_, _tip) = crowd.work_while(&mut chance, || {
        for _ in 0..KILLS {
            let enough = history.count() + (ANSWERS_MIN + choices.below(80)) as u64;
            eventually("clients are answered", || (history.count() >= enough).then_some(()));
            // Add a random delay, so that the kill does not always come right after a response.
            thread::sleep(Duration::from_micros(choices.next() % 3000));
            site.mark_down();
            service.kill();
            assert_healthy(&service);
            if choices.below(3) == 0 {
                start_and_kill(dir.path(), Duration::from_micros(choices.next() % 600_000));
            }
            service = service.start_again();
            site.mark_up(&service);
            let fresh = history.take_fresh();
            fresh.iter().take(ASKED_AGAIN).for_each(|member| crowd.come_back(*member));
            history.release(&fresh);
        }
    });
    eprintln!(
        "{KILLS} kills, {} answers, {} clients in the chain, {} left, {} entries",
        history.count(),
        history.settled().len(),
        history.gone(),
        service.metric("emnetchain_raft_applied_index"),
    );
    assert_all_is_as_told(&service, &site, &history);
    assert_healthy(&service);
}

/// Starts the service and kills it, probably before it serves.
fn start_and_kill(data_dir: &std::path::Path, after: Duration) {
    let arguments = UNHURRIED.map(str::to_owned);
    let mut command = command(&[], data_dir, &arguments);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    thread::sleep(after);
    child.kill().unwrap();
    child.wait().unwrap();
}

/// Asserts that the log reports no error or damage, because a kill must not corrupt any file.
fn assert_healthy(service: &Service) {
    let log = service.log();
    for sign in ["ERROR", "panicked", "is damaged", "is missing"] {
        assert!(!log.contains(sign), "{log}");
    }
}
