//! The release's `greet.rs` runs unchanged on today's library. `./build examples` also checks the
//! release's `vpn.rs`, which sets `strict`, and both in a project of their own.

use std::{env, fs, process::Command};

use emnetchain::client::{Node, NodeEvent};

use crate::{
    Version::{Current, Released},
    support::{PATIENCE, process::Terminal},
};

/// A copy of the release's file, because a build of its own would take minutes.
#[allow(clippy::print_stdout, clippy::print_stderr, reason = "it is a user's program")]
#[allow(clippy::wildcard_enum_match_arm, reason = "it is a user's program")]
mod greet {
    include!("greet.rs");

    pub(super) fn run() -> ! {
        main().unwrap();
        std::process::exit(0)
    }
}

/// The test starts itself again with a URL, and then runs the example.
#[test]
#[ignore = "needs the git history"]
fn the_released_greeter_talks_with_a_released_node_and_with_one_that_sets_strict() {
    if env::args().nth(1).is_some_and(|first| first.starts_with("emnet://")) {
        greet::run();
    }
    assert_eq!(include_str!("greet.rs"), fs::read_to_string(Released.example("greet.rs")).unwrap());
    let (service, _dir) = Current.serve_alone();
    let url = format!("emnet://{}", service.chain());
    let ada = Terminal::named("ada", &mut Released.chat(&url, "ada"));
    ada.expect("knows this node");
    let builder = Node::builder(&url).strict(true).require_encryption(true);
    let mut strict = builder.join_blocking().unwrap();
    assert!(strict.linked(PATIENCE));

    // The test harness treats the URL as a name filter that matches no test.
    let name = "the_released_greeter_talks_with_a_released_node_and_with_one_that_sets_strict";
    let test = format!("rust::{name}");
    let mut command = Command::new(env::current_exe().unwrap());
    command.args([&url, &test]);
    let greeter =
        Terminal::named("greet.rs", command.args(["--exact", "--nocapture", "--ignored"]));
    ada.expect("hello, you");
    let mut events = std::iter::from_fn(|| strict.next_timeout(PATIENCE));
    assert!(
        events.any(|it| matches!(it, NodeEvent::Message { bytes, .. } if bytes == b"hello, you"))
    );
    ada.type_line("welcome");
    greeter.expect("ada: welcome");
    strict.broadcast("signed").unwrap();
    greeter.expect("signed");
}
