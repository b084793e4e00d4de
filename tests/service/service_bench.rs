//! The load generator of the `service` benchmark checks the answers that it measures. These tests
//! run it against servers with deliberate bugs, because a benchmark has its own `main` and cannot
//! hold tests.

#[path = "../../benches/service/throughput/ledger.rs"]
#[expect(dead_code, reason = "the benchmark uses all of it")]
mod ledger;
#[path = "../../benches/service/throughput/load.rs"]
#[expect(dead_code, reason = "the benchmark uses all of it")]
mod load;
#[path = "../../benches/service/throughput/null.rs"]
#[expect(dead_code, reason = "the benchmark uses all of it")]
mod null;
#[path = "../../benches/support/protocol.rs"]
mod protocol;

use std::time::Duration;

use ledger::{Ledger, Wrong, Wrongs};
use load::{Doors, Extent, Outcome, Plan};
use null::Defect;
use protocol::{
    Part::{self, Head, Tail},
    read_link,
};
use tokio::task::LocalSet;

#[test]
fn the_load_generator_accepts_a_correct_server() {
    for outcome in links_and_repairs(None) {
        assert_eq!(outcome.wrongs, Wrongs::default());
        assert!(outcome.per_second > 0.0 && outcome.p99_ms >= outcome.p50_ms);
    }
}

#[test]
fn the_load_generator_detects_swapped_sockets() {
    for outcome in links_and_repairs(Some(Defect::Swap)) {
        assert!(found(&outcome.wrongs, Wrong::Bytes), "{}", outcome.wrongs);
    }
}

#[test]
fn the_load_generator_detects_dropped_responses() {
    for outcome in links_and_repairs(Some(Defect::Drop)) {
        assert!(outcome.wrongs.total() > 0);
    }
}

#[test]
fn a_link_message_must_match_byte_for_byte() {
    let head = r#"{"msg":"CONNECT","part":"head","ip":"10.1.2.3:2000"}"#;
    assert_eq!(read_link(head.as_bytes()), Some((Head, 0x01_02_03)));
    for wrong in [
        r#"{"msg":"CONNECT","part":"head","ip":"10.1.2.3:1000"}"#, // a head's partner is a tail
        r#"{"msg":"CONNECT","part":"head","ip":"11.1.2.3:2000"}"#,
        r#"{"msg":"CONNECT","part":"head","ip":"10.1.2.3:02000"}"#,
        r#"{"msg":"CONNECT","part":"head", "ip":"10.1.2.3:2000"}"#,
        r#"{"msg":"CONNECT","part":"both","ip":"10.1.2.3:2000"}"#,
        r#"{"part":"head","msg":"CONNECT","ip":"10.1.2.3:2000"}"#,
        "\n{\"msg\":\"CONNECT\",\"part\":\"head\",\"ip\":\"10.1.2.3:2000\"}",
    ] {
        assert_eq!(read_link(wrong.as_bytes()), None, "{wrong}");
    }
}

#[test]
fn the_ledger_accepts_links_that_form_one_path() {
    let path = [(0, Head, 1), (1, Tail, 0), (2, Tail, 1), (1, Head, 2)];
    assert_eq!(ledger_of(3, &path).judge(), Wrongs::default());
}

#[test]
fn the_ledger_detects_missing_and_inconsistent_links() {
    assert_found(Wrong::Untold, &[(0, Head, 1), (1, Tail, 0)]);
    assert_found(Wrong::Twice, &[(0, Head, 1), (0, Head, 2)]);
    assert_found(Wrong::Contradiction, &[(1, Tail, 0), (0, Head, 2)]);
    assert_found(Wrong::Contradiction, &[(0, Head, 1), (2, Tail, 0)]);
    assert_found(Wrong::Contradiction, &[(0, Head, 1), (1, Tail, 0), (2, Tail, 0)]);
    assert_found(Wrong::Itself, &[(0, Head, 0)]);
    assert_found(Wrong::Unknown, &[(0, Head, 7)]);
    // A cycle without client 0.
    assert_found(Wrong::NotOnePath, &[(1, Head, 2), (2, Tail, 1), (2, Head, 1), (1, Tail, 2)]);
}

#[test]
fn the_ledger_detects_a_closed_tip() {
    let mut ledger = ledger_of(2, &[(0, Head, 1), (1, Tail, 0)]);
    ledger.closed(1);
    assert!(found(&ledger.judge(), Wrong::ClosedEarly));
}

/// Asserts that the ledger detects `wrong` after three clients have received the links in `told`.
fn assert_found(wrong: Wrong, told: &[(usize, Part, usize)]) {
    let wrongs = ledger_of(3, told).judge();
    assert!(found(&wrongs, wrong), "{wrong:?} is not in: {wrongs}");
}

fn found(wrongs: &Wrongs, wrong: Wrong) -> bool {
    wrongs.to_string().contains(&wrong.to_string())
}

/// Runs the link and repair workloads against a stub server that has the bug `defect`.
fn links_and_repairs(defect: Option<Defect>) -> [Outcome; 2] {
    let patience = match defect {
        None => Duration::from_secs(30), // a correct server never reaches this timeout
        Some(_) => Duration::from_millis(300),
    };
    let plan = Plan { clients: 8, rate: None, extent: Extent::Count(300), patience };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("the kernel has room for one more");
    LocalSet::new().block_on(&runtime, async {
        let (chain, repair) = null::start(defect).expect("a port is free");
        let [chain, repair] = [chain, repair].map(|address| Doors::from_iter([address]));
        let (links, _) = load::links(&plan, &chain, &mut || ()).await;
        [links, load::repairs(&plan, &repair, &mut || ()).await]
    })
}

/// Returns a ledger with the links in `told`. A client is closed once its head has a partner.
fn ledger_of(clients: usize, told: &[(usize, Part, usize)]) -> Ledger {
    let now = emnetchain_common::base::clock::now();
    let mut ledger = Ledger::default();
    for _ in 0..clients {
        let number = ledger.enter(None);
        ledger.sent(number, now);
    }
    for (number, part, partner) in told {
        ledger.told(*number, *part, *partner, now);
        if *part == Head {
            ledger.closed(*number);
        }
    }
    ledger
}
