//! The released C library. To build and test it alone:
//! `EMNETCHAIN_TEST_DIST=$(.ci/dist c) cargo harness --test network dist::c_library -- --ignored`.

use std::env::consts::ARCH;

use serde_json::Value;

use super::artifact;
use crate::{
    c_library::CProject,
    hosted::Hosted,
    links::node::Node,
    manual::{ROOT, blocks, page},
    support::{eventually, net::Access, privileged::require, python::wheel_python},
    terminal::Terminal,
    web::{
        Desk,
        browser::{Browser, build_package},
        new_urls,
    },
};

/// A player of `game.c` that only runs laps.
const PYTHON_PLAYER: &str = r#"
import sys, time, emnetchain as em
with em.BlockingNode(sys.argv[1]) as node:
    print(node.joined(), "has joined")
    for lap in range(1, 128):
        node.broadcast(b"L%c" % lap)
        time.sleep(1)
        while event := node.poll():
            if isinstance(event, em.Received) and event.data[:1] == b"L":
                print(event.sender, "has run lap", event.data[1])
"#;

const PAGE_PLAYER: &str = "let lap = 0;
window.laps = '';
setInterval(() => node.broadcast(Uint8Array.of(76, ++lap)), 1000);
node.addEventListener('message', ({ from, bytes }) => {
    if (bytes[0] === 76) laps += `${from} has run lap ${bytes[1]}\\n`;
});
node.id";

/// Returns the name of the library's archive for a libc, which is "gnu" or "musl".
pub(super) fn archive(libc: &str) -> String {
    format!("libemnetchain-{}-{ARCH}-unknown-linux-{libc}", env!("CARGO_PKG_VERSION"))
}

fn released_project(libc: &str) -> CProject {
    let [unpack, ..] = blocks::<4>(&page("proto-docs/clients/c/README.md"), "shell");
    CProject::new(&format!("cp '{}' .\n{unpack}", artifact(&archive(libc)).display()))
}

/// Returns the last lap of player `id` in another player's output. Checks that no lap is missing.
fn last_lap(output: &str, id: &str) -> Option<u8> {
    let prefix = format!("{id} has run lap ");
    let lines = output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    let laps: Vec<u8> = lines.filter_map(|line| line.strip_prefix(&prefix)?.parse().ok()).collect();
    assert!(laps.windows(2).all(|pair| pair[1] == pair[0] + 1), "{id}: {laps:?}");
    laps.last().copied()
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, g++, cmake, the tools of `make dist`"]
fn c_and_cpp_share_a_room_with_python_and_a_page_through_the_loss_of_the_leader() {
    let project = released_project("gnu");
    project.build_games();
    wheel_python();
    build_package();
    let mut hosted = Hosted::with(40, &[]);
    let kinds = [Access::Home, Access::Symmetric, Access::Carrier, Access::Masquerade];
    (10..).zip(kinds).for_each(|(site, kind)| hosted.add_client(site, kind));
    let [url, page_url] = new_urls();
    let browser = Browser::start(hosted.net.host(13));
    let (c, c_id) = project.play(hosted.net.host(10), "./game", &url, "ada");
    let (cpp, cpp_id) = project.play(hosted.net.host(11), "build/game", &url, "bob");
    let mut python = hosted.net.host(12).command(wheel_python());
    python.args(["-IBuc", PYTHON_PLAYER, &url]);
    let python = Terminal::start(python);
    python.expect("has joined");
    let python_id = python.output().split(' ').next().unwrap().to_owned();
    let tab = browser.join(page_url);
    let from_page = |script| tab.run(script).as_str().unwrap().to_owned();
    let ids = [c_id, cpp_id, python_id, from_page(PAGE_PLAYER)];

    // Returns the last lap that each player has received from each other player.
    let last_laps = || {
        let outputs = [c.output(), cpp.output(), python.output(), from_page("laps")];
        let laps = outputs.iter().zip(&ids).flat_map(|(output, own_id)| {
            ids.iter().filter(move |id| *id != own_id).map(|id| last_lap(output, id))
        });
        laps.collect::<Option<Vec<u8>>>()
    };
    let before = eventually("all hear each other", last_laps);
    let status: Value = hosted.at(1, |instance| instance.get("/status").1).parse().unwrap();
    hosted.kill(status["leader"].as_u64().unwrap().try_into().unwrap());
    // 15 laps take longer than the 12 s in which the killed instance's members must reconnect.
    eventually("all hear 15 more laps", || {
        last_laps()?.iter().zip(&before).all(|(now, before)| *now >= before + 15).then_some(())
    });
    for output in [c.output(), cpp.output()] {
        assert!(!output.contains("has left") && !output.contains("missed"), "{output}");
        assert_eq!(output.matches("the host is").count(), 1, "{output}");
    }

    // The new leader serves a leave and a join.
    c.signal("INT");
    c.succeed();
    cpp.expect(&format!("the host is {}", ids[1]));
    let (late, _) = project.play(hosted.net.host(10), "./game", &url, "cy");
    ids[1..].iter().for_each(|id| _ = late.expect(&format!("{id} has run lap")));
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, valgrind, the tools of `make dist`"]
fn two_hundred_joins_and_leaves_show_no_error_and_no_growth_under_valgrind() {
    check_cycles("", &valgrind());
}

#[test]
#[ignore = "needs g++, cmake, valgrind, the tools of `make dist`"]
fn the_suppressions_hide_no_uninitialised_value_in_the_c_interface() {
    require(&["valgrind"]);
    let project = released_project("gnu");
    project.build_test("uninitialised", "");
    project.run(&format!(
        "{} ./uninitialised 2>report || echo exit $? >>report
         cat report
         grep -A1 'Conditional jump' report | grep -q emnet_options_set_number
         grep -qx 'exit 3' report",
        valgrind()
    ));
}

fn valgrind() -> String {
    let options = "--quiet --error-exitcode=3 --leak-check=full --fair-sched=yes";
    format!("valgrind {options} --suppressions='{ROOT}/tests/network/c_library/valgrind.supp'")
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, valgrind, the tools of `make dist`"]
fn two_hundred_joins_and_leaves_show_no_error_and_no_growth_under_the_sanitizer() {
    check_cycles("-fsanitize=address", "");
}

fn check_cycles(flags: &str, wrapper: &str) {
    require(&["valgrind"]);
    let project = released_project("gnu");
    project.build_test("cycles", flags);
    let desk = Desk::new("");
    let mut host = Node::start(desk.net.host(1), &["127.0.0.1"]);
    host.wait_joined().unwrap();
    let mut program = project.start(desk.net.host(1), &format!("{wrapper} ./cycles"));
    (1..=200).for_each(|count| _ = program.expect_times("left\n", count));
    host.terminal.expect_times("to you", 200);
    let status = program.close();
    eprint!("{}", program.output().replace("left\n", ""));
    assert!(status.success());
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, strace, the tools of `make dist`"]
fn the_released_library_passes_the_tests_of_the_debug_build() {
    let project = released_project("gnu");
    project.check_interface();
    project.check_empty_polls();
    project.check_exits(3);
    project.check_linking();
    project.build_test("guest", "");
    project.check_guest();
    project.build_static_guest();
    project.check_guest();
}

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, musl-gcc, the tools of `make dist`"]
fn the_library_for_musl_runs_in_a_dynamic_and_in_a_static_program() {
    require(&["musl-gcc", "zig"]);
    let project = released_project("musl");
    project.run("nm -gj --defined-only emnetchain/lib/*.a >names; ! grep -v ^emnet_ names");
    let guest = format!("'{ROOT}/tests/network/c_library/guest.c' -Iemnetchain/include -o guest");
    project.run(&format!("musl-gcc {guest} emnetchain/lib/*.so -Wl,-rpath,$PWD/emnetchain/lib"));
    project.check_guest();
    // Debian's musl-gcc has only an unwinder that was built for glibc.
    let zig = format!("HOME=$PWD PATH='{}' zig", std::env::var("PATH").unwrap());
    project.run(&format!("{zig} cc -target {ARCH}-linux-musl {guest} emnetchain/lib/*.a -lunwind"));
    project.check_guest();
}
