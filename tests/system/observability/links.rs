//! What monitoring shows of links that have no path, and of a short outage.

use std::net::SocketAddr;

use emnetchain_common::base::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{
    Client, Member, Service,
    dashboards::Prometheus,
    eventually,
    identity::identified,
    net::{Access, Host, Net},
    privileged::require,
    process::Terminal,
};

const WITHOUT_PATH: &str = "emnetchain_longest_without_path_seconds";

/// Joins the default chain.
fn join(service: &Service, number: u16) -> Client {
    let member = Member(number);
    let connect = json!({
        "msg": "CONNECT", "head": member.head(), "tail": member.tail(), "v": 2,
        "secret": format!("{number:022}"), "seq": 1,
    });
    let mut session = Client::say(service.chain(), identified(&connect));
    while !session.object().contains("WELCOME") {}
    session
}

/// Returns the number of the next link of a session's tail.
fn next_link(session: &mut Client) -> Value {
    let mut messages = std::iter::repeat_with(|| session.object());
    let link = messages.find_map(|text| {
        let message: Value = serde_json::from_str(&text).unwrap();
        (message["msg"] == "CONNECT" && message["part"] == "tail").then(|| message["link"].clone())
    });
    link.unwrap()
}

fn expect_paths(service: &Service, direct_relayed_none: [u8; 3]) {
    let count = |path| service.metric(&format!("emnetchain_links_by_path{{path={path:?}}}"));
    eventually(&format!("direct, relayed and none are {direct_relayed_none:?}"), || {
        let counts = ["direct", "relayed", "none"].map(count);
        counts.into_iter().eq(direct_relayed_none.map(f64::from)).then_some(())
    });
}

#[test]
fn encrypted_links_are_counted_by_path_and_time_without_a_path_spans_relinks() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let _earlier = join(&service, 2);
    expect_paths(&service, [0, 0, 0]);

    let mut later = join(&service, 3);
    let link = next_link(&mut later);
    expect_paths(&service, [0, 0, 1]);
    let before = eventually("it lasts", || Some(service.metric(WITHOUT_PATH)).filter(|s| *s > 1.0));
    later.send(format!("{}\n", json!({ "msg": "LOST", "part": "tail", "link": link })));
    let link = next_link(&mut later);
    expect_paths(&service, [0, 0, 1]);
    assert!(service.metric(WITHOUT_PATH) > before);

    for (relayed, expected) in [(true, [0, 1, 0]), (false, [1, 0, 0])] {
        let report = json!({ "msg": "PATH", "part": "tail", "link": link, "relayed": relayed });
        later.send(format!("{report}\n"));
        expect_paths(&service, expected);
        assert_eq!(service.metric(WITHOUT_PATH), 0.0);
    }

    // The link of a dead node does not count as a link without a path.
    let last = join(&service, 4);
    expect_paths(&service, [1, 0, 1]);
    last.reset();
    expect_paths(&service, [1, 0, 0]);
    assert_eq!(service.metric(WITHOUT_PATH), 0.0);
}

#[test]
fn a_gap_is_timed_until_it_closes() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let longest = || service.metric("emnetchain_longest_broken_seconds");
    let mut crowd = super::crowd::Crowd::new(&service);
    crowd.lose_one(&service, || eventually("it lasts", || (longest() > 0.0).then_some(())));
    assert_eq!(longest(), 0.0);
}

#[test]
fn cpu_time_has_fractions_of_a_second() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    eventually("a fraction", || {
        (service.metric("process_cpu_seconds_total").fract() > 0.0).then_some(())
    });
}

fn start_node(host: &Host, service: SocketAddr) -> Terminal {
    let mut command = host.command(env!("CARGO_BIN_EXE_EMNetChain"));
    Terminal::spawn(command.args(["node", &format!("emnet://{service}/room")]))
}

#[test]
#[ignore = "needs root, nft, dnsmasq, prometheus"]
fn the_overview_shows_a_link_without_a_path_and_a_restart_between_two_scrapes() {
    require(&["prometheus"]);
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let sites = [Access::Public, Access::Public, Access::Symmetric, Access::Symmetric];
    (1..).zip(sites).for_each(|(site, access)| _ = net.add(site, access));
    let at = |port| SocketAddr::new(net.ip(1), port);
    let start = || {
        let addresses = ["0.0.0.0:8081", "0.0.0.0:8080", "0.0.0.0:9180"];
        let flags = ["--relay", "off", "--udp-addr", "0.0.0.0:3478"].map(str::to_owned).into();
        net.host(1).within(|| Service::try_start_at(addresses, &[], dir.path(), flags).unwrap())
    };
    let mut service = start();
    let _nodes = [3, 4].map(|site| start_node(net.host(site), at(8081)));
    let prometheus = Prometheus::start_on(net.host(2), &[at(9180)]);

    // Wait longer than one connection attempt, whose timeout is 4 s, or 8 s with a relay.
    prometheus
        .expect_panel("overview: Longest time without a path", |s| matches!(s, [s] if *s > 9.0));
    // In the order of the legend: direct, none, relayed.
    prometheus.expect_panel("overview: Links by path", |links| links == [0.0, 1.0, 0.0]);
    assert_eq!(prometheus.panel("relay: Allocations in use"), [-1.0], "shown as `relay off`");
    assert_eq!(prometheus.panel("overview: Restarts"), [0.0]);

    let since = clock::unix_seconds() - 1;
    service.kill();
    let _service = start();
    prometheus.expect_panel("overview: Restarts", |restarts| restarts == [1.0]);
    eventually("the uptime drops", || {
        let uptime = prometheus.panel_since("overview: Uptime", since);
        uptime[0].points.windows(2).any(|pair| pair[1].1 < pair[0].1).then_some(())
    });
}
