//! `deploy/back-end-proxy.md`: the example back end, standard EventSources, the command line and
//! curl, behind the page's nginx while instances fail.

mod site;

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    thread::{self, sleep},
    time::Duration,
};

use self::site::BackEndSite;
use crate::{
    hosted::INSTANCES,
    support::{Finish as _, PATIENCE, eventually},
    terminal::Terminal,
};

/// The programs that consume the watch stream. None of them is ever restarted.
struct Followers {
    example: Terminal,
    command: Terminal,
    sources: Vec<Terminal>,
}

impl Followers {
    fn start(site: &BackEndSite, kinds: &[&str]) -> Self {
        let (example, command) = (site.example(), Terminal::start(site.cli("chain watch")));
        let sources = Vec::from_iter(kinds.iter().map(|kind| site.event_source(kind, None)));
        example.expect("games");
        command.expect("changes follow");
        sources.iter().for_each(|source| _ = source.expect("reset"));
        Self { example, command, sources }
    }

    /// Writes a game's result with one CLI command, without retries. All followers must receive it.
    fn expect_service(&self, site: &BackEndSite, game: &str) {
        let output = site.cli(&format!("chain set-state {game} result --if-version 0")).finish();
        assert!(output.status.success(), "{game}: {output:?}");
        self.sources.iter().for_each(|source| _ = source.expect(&format!("state {game};")));
        self.command.expect(&format!("{game}: state"));
        eventually("the example stores the result", || site.has_stored(game).then_some(()));
        assert!(!self.example.output().contains("Traceback"));
    }
}

/// Waits until the remaining instances can commit. Reading a room tests that: it commits an entry.
fn wait_for_quorum_without(site: &BackEndSite, lost: u8) {
    for id in INSTANCES.into_iter().filter(|id| *id != lost) {
        let read = || site.hosted.at(id, |instance| instance.get("/api/v1/room?chain=any").0);
        eventually("the instance commits", || (read() == 200).then_some(()));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, nginx, npm, python3-backend"]
fn back_ends_outlive_the_loss_of_any_instance_and_a_restart_of_all() {
    let mut site = BackEndSite::new();
    site.prefer(1);
    let mut followers = Followers::start(&site, &["plain", "recipe"]);
    for id in INSTANCES {
        site.prefer(id);
        site.hosted.kill(id);
        wait_for_quorum_without(&site, id);
        followers.expect_service(&site, &format!("without{id}"));
        site.hosted.start(id);
        site.hosted.wait_ready();
    }

    let direct = site.event_source("recipe", Some(1));
    direct.expect("reset");
    INSTANCES.into_iter().for_each(|id| site.hosted.kill(id));
    // Longer than the 3 s after which an EventSource reconnects.
    sleep(Duration::from_secs(5));
    // Without a quorum, instance 1 responds with 503.
    site.hosted.start(1);
    direct.expect(r#"{"error":"#);
    site.hosted.start(2);
    site.hosted.start(3);
    site.hosted.wait_ready();
    followers.sources.push(direct);
    followers.expect_service(&site, "restarted");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, nginx, npm, python3-backend"]
fn back_ends_outlive_an_instance_that_hangs() {
    let site = BackEndSite::new();
    site.prefer(1);
    let followers = Followers::start(&site, &["plain", "recipe"]);
    assert_eq!(site.hosted.metric(1, "watch_streams") as u8, 4);
    site.hosted.signal(1, "STOP");
    wait_for_quorum_without(&site, 1);
    followers.expect_service(&site, "frozen");
    for source in &followers.sources {
        assert_eq!(source.output().matches("reset").count(), 1, "it resumes without a new list");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, nginx, npm, python3-backend"]
fn back_ends_with_a_timeout_outlive_an_unplugged_instance() {
    let site = BackEndSite::new();
    site.prefer(1);
    let followers = Followers::start(&site, &["recipe"]);
    assert_eq!(site.hosted.metric(1, "watch_streams") as u8, 3);
    site.hosted.net.unplug(1);
    wait_for_quorum_without(&site, 1);
    followers.expect_service(&site, "unplugged");
}

/// Stands in for a stopped instance while `action` runs: it reads one POST, sends this response
/// and closes the connection.
fn with_stand_in<T>(site: &BackEndSite, id: u8, response: &str, action: impl FnOnce() -> T) -> T {
    let listener = site.hosted.net.host(id).within(|| TcpListener::bind("127.0.0.1:9180").unwrap());
    listener.set_nonblocking(true).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            let (mut stream, _) = eventually("nginx connects", || listener.accept().ok());
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
            BufReader::new(&stream).skip_until(b'}').unwrap();
            stream.write_all(response.as_bytes()).unwrap();
        });
        action()
    })
}

#[test]
#[ignore = "needs root, nft, dnsmasq, nginx, npm, python3-backend"]
fn nginx_retries_a_write_only_if_it_certainly_had_no_effect() {
    const READ: &str = "/api/v1/room/state?chain=doubt";
    let mut site = BackEndSite::new();
    for family in ["-4", "-6"] {
        assert_eq!(site.curl(1, READ, &[family]).0, 200, "{family}");
    }
    assert_eq!(site.curl(1, "/status", &[]).0, 404);
    site.hosted.kill(1);
    wait_for_quorum_without(&site, 1);
    for id in [1, 2] {
        assert_eq!(site.curl(id, READ, &["-H", "Authorization:"]).0, 403, "nobody counts as local");
    }
    assert_eq!(site.post_result(1, "stopped"), 200);
    assert_eq!(site.post_result(1, "stopped"), 409);
    let status = |code| format!("HTTP/1.1 {code} Status\r\ncontent-length: 0\r\n\r\n");
    assert_eq!(with_stand_in(&site, 1, &status(503), || site.post_result(1, "unready")), 200);
    for response in [String::new(), status(504)] {
        assert_eq!(with_stand_in(&site, 1, &response, || site.post_result(1, "doubt")), 504);
        assert!(site.curl(1, READ, &[]).1.contains(r#""version":0"#), "no instance has got it");
    }

    site.hosted.kill(2);
    site.hosted.kill(3);
    assert_eq!((site.post_result(1, "nobody"), site.curl(1, READ, &[]).0), (503, 503));
    // nginx skips host 3, which refuses connections. Host 2 reads the POST and never responds.
    site.hosted
        .net
        .host(3)
        .nft("insert rule inet firewall in tcp dport 9443 reject with tcp reset");
    assert_eq!(with_stand_in(&site, 2, "", || site.post_result(1, "doubt")), 504);
}
