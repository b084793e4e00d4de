//! Node 0 sends a file to the last node of the room, and one of the two goes offline meanwhile.

use super::{
    testbed::{AccessLine, Testbed},
    *,
};
use crate::client::{
    GRACE_MAX,
    core::messaging::{RecipientFlush, SubmittedMessage},
    driver::budget::{BudgetClaim, BudgetLane, SendBudget},
};

const SECOND: Duration = Duration::from_secs(1);
/// How often the program retries a call that waits.
const POLL: Duration = Duration::from_millis(20);

struct DownloadRoom {
    area: Testbed,
    budget: SendBudget,
    reader: usize,
    to: MemberId,
}

impl DownloadRoom {
    /// Starts a room in which only the recipient has a grace, and sends it a first piece.
    fn begin(size: usize, grace: Duration) -> Self {
        let mut area = Testbed::new(true, "emnet://a.test");
        let reader = size - 1;
        for node in 0..size {
            area.join(AccessLine::new(20, true), |settings| {
                settings.join.has_direct_links = true;
                settings.join.grace = if node == reader { grace } else { Duration::ZERO };
            });
        }
        area.pass(6 * SECOND);
        let to = area.nodes[reader].status().id.unwrap().parse().unwrap();
        let mut download = Self { area, budget: SendBudget::default(), reader, to };
        download.send(0, 32_768);
        assert_eq!(download.flush().1, LossTally::default());
        download
    }

    fn cut(&mut self, node: usize, seconds: u64) {
        self.area.internet.line_of(node).offline_until = self.area.internet.now + seconds * 1000;
    }

    /// Repeats a call until it is complete, and returns how long that took.
    fn wait(&mut self, mut call: impl FnMut(&mut Self) -> bool) -> Duration {
        let began = self.area.now;
        while !call(self) {
            assert!(self.area.now < began + 60 * SECOND, "the call does not end");
            self.area.pass(POLL);
        }
        self.area.now - began
    }

    fn send(&mut self, piece: u8, length: usize) -> Duration {
        let (to, called_at) = (Some(self.to), self.area.now);
        self.wait(|it| {
            let claim = BudgetClaim::new(BudgetLane::Send(to), length);
            let Ok(permit) = it.budget.try_acquire(claim).map(Box::new) else { return false };
            let bytes = vec![piece; length];
            it.area.give(
                0,
                Input::Reliable(SubmittedMessage { to, bytes, call: None, called_at, permit }),
            );
            true
        })
    }

    fn flush(&mut self) -> (Duration, LossTally) {
        let mut flush = RecipientFlush::new(self.to, self.area.nodes[0].end_to_end_mark());
        let time = self.wait(|it| it.area.nodes[0].try_flush_to(&mut flush));
        (time, self.area.nodes[0].take_recipient_losses().take(self.to))
    }

    #[track_caller]
    fn expect_pieces(&self, count: u8, case: &str) {
        let events = self.area.events.iter().filter(|it| it.1 == self.reader);
        let pieces = events.filter_map(|(.., event)| {
            assert!(!matches!(event, NodeEvent::Gap { .. }), "a gap in {case}");
            if let NodeEvent::Message { bytes, .. } = event { Some(bytes[0]) } else { None }
        });
        assert_eq!(Vec::from_iter(pieces), Vec::from_iter(0..count), "{case}");
    }
}

#[test]
#[ignore = "slow"]
fn a_loop_of_sends_outlasts_an_outage_within_the_grace() {
    for (size, seconds) in [(2, 29), (3, 5), (3, 29)] {
        let mut download = DownloadRoom::begin(size, GRACE_MAX);
        download.cut(size - 1, seconds);
        (1..40).for_each(|piece| _ = download.send(piece, 500_000));
        let case = format!("a room of {size}, after {seconds} s");
        assert_eq!(download.flush().1, LossTally::default(), "{case}");
        download.expect_pieces(40, &case);
    }
}

#[test]
#[ignore = "slow"]
fn a_flush_for_each_piece_outlasts_outages_of_either_end() {
    for (size, length) in [(2, 32_768), (2, 400_000), (3, 32_768), (3, 400_000)] {
        let mut download = DownloadRoom::begin(size, GRACE_MAX);
        let case = format!("a room of {size}, with pieces of {length}");
        for (round, (node, seconds)) in (0..).zip([(size - 1, 5), (size - 1, 29), (0, 20)]) {
            download.cut(node, seconds);
            for piece in 1..=4 {
                download.send(4 * round + piece, length);
                assert_eq!(download.flush().1, LossTally::default(), "{case}, round {round}");
            }
        }
        download.expect_pieces(13, &case);
    }
}

#[test]
fn a_flush_waits_for_a_crashed_recipient_only_if_a_transfer_had_a_grace() {
    for (grace, idle, waits) in [
        (GRACE_MAX, 4, 30 * SECOND..37 * SECOND),
        (GRACE_MAX, 6, Duration::ZERO..8 * SECOND),
        (Duration::ZERO, 0, Duration::ZERO..8 * SECOND),
    ] {
        let mut download = DownloadRoom::begin(2, grace);
        download.area.pass(idle * SECOND);
        download.area.stopped.push(1);
        download.send(1, 32_768);
        let (time, losses) = download.flush();
        assert!(waits.contains(&time) && losses.not_confirmed == 1, "{time:?}: {losses:?}");
        download.send(2, 32_768);
        assert!(download.flush().0 < 3 * SECOND, "the next flush waits again");
    }
}

#[test]
fn a_restart_ends_the_wait_for_the_recipient() {
    for (size, length) in [(2, 32_768), (3, 32_768), (3, 400_000)] {
        let mut download = DownloadRoom::begin(size, GRACE_MAX);
        download.area.stopped.push(size - 1);
        download.send(1, length);
        download.area.pass(10 * SECOND);
        download.area.stopped.clear();
        download.area.restart_with(size - 1, |it| it.join.keys = keys::NodeKeys::of_number(1));
        let (time, losses) = download.flush();
        assert!(time < 5 * SECOND && losses.not_confirmed == 1, "{time:?}: {losses:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_full_backlog_stops_blocking_when_its_recipient_stays_away() {
    let mut download = DownloadRoom::begin(3, GRACE_MAX);
    download.area.stopped.push(2);
    let time: Duration = (1..60).map(|piece| download.send(piece, 500_000)).sum();
    assert!((35 * SECOND..45 * SECOND).contains(&time), "{time:?}");
}
