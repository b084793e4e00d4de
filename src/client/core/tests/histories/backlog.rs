//! Whole nodes, of which `a` sends `c` more than its uplink carries in a minute. If those messages
//! took the chain, the bystander `b` would wait that long for the next broadcast.

use super::{
    expect_kept,
    guarantees::{record::Seen, script::Script},
};

#[test]
fn an_interrupted_download_delays_no_broadcast_and_reaches_no_later_process() {
    for starts in ["0.1 b start; 0.2 c start", "0.1 c start; 0.2 b start"] {
        for end in ["kill", "leave", "kill; 6.5 c start", "kill; 14 c start"] {
            let script = Script::parse(&format!(
                "0 a uplink 1000; 0 a start; {starts}; 2 a send c 9000000; 2 a send c 100000; \
                 2 a send c 20; 6 c {end}; 11..20/0.5 a send all 20"
            ));
            let record = expect_kept(&script).record;
            let bystander = record.lives.iter().find(|it| it.member == 'b').unwrap().arrivals();
            for (number, sent) in record.lives[0].sent.iter().enumerate().skip(3) {
                let delay = bystander[&(0, number)] - sent.at;
                assert!(delay <= 200, "{delay} ms for {number} in {script}");
            }
            if let Some(restarted) = record.lives.get(3) {
                assert!(restarted.arrivals().keys().all(|id| *id > (0, 2)), "{script}");
                assert!(restarted.arrivals()[&(0, 15)] < 20_000, "{script}");
                assert!(!restarted.seen.iter().any(|it| matches!(it.1, Seen::Gap(_))), "{script}");
            }
        }
    }
}

/// The broadcast's barrier names messages that were meant for the previous process.
#[test]
fn a_dropped_backlog_releases_a_restarted_recipient_without_a_gap() {
    let script = Script::parse(
        "0 a uplink 1000; 0 a start; 0.1 b start; 0.2 c start; 1 a send c 20; 2 a send c 2000000; \
         5 c kill; 5.2 c start; 5.3 a send all 20",
    );
    let record = expect_kept(&script).record;
    assert!(record.lives[3].arrivals()[&(0, 2)] < 11_000, "{record}");
}
