//! Counts the round trips that users wait for: until a newcomer and a member have exchanged their
//! first messages, and until a message has crossed the gap that a killed member leaves. PeerJS and
//! a plain WebSocket server run in the same network, for comparison.

mod cost;
mod member;

use std::{path::PathBuf, thread::sleep, time::Duration};

use emnetchain_common::base::clock;

use self::member::{
    Client::{self, NodeJs, Page, PeerJs, Python, Released, WebSocket},
    Clients, Member,
};
use crate::{
    hosted::Hosted,
    is_soak,
    support::net::{Access, SERVICE_NAME},
    web::{browser::Browser, new_urls},
};

const SHORT: usize = 100;

/// Too large to travel through the service, so it needs a link.
const LARGE: usize = 20_000;

/// The site of the servers of PeerJS and of the plain WebSocket rooms.
const RIVALS: u8 = 5;

/// The first of eight sites behind home routers, and of two behind each other kind of network.
const HOME: u8 = 10;
const SYMMETRIC: u8 = 20;
const NO_UDP: u8 = 22;

/// A case's name, its first site, the clients of the member and of the newcomer, and the size of
/// the newcomer's broadcast.
const EXCHANGES: [(&str, u8, [Client; 2], usize); 18] = [
    ("direct", HOME, [Python; 2], SHORT),
    ("relayed", SYMMETRIC, [Python; 2], SHORT),
    ("without UDP", NO_UDP, [Python; 2], SHORT),
    ("pages", HOME, [Page; 2], SHORT),
    ("a page joins a native node", HOME, [Python, Page], SHORT),
    ("a native node joins a page", HOME, [Page, Python], SHORT),
    ("Node.js", HOME, [NodeJs; 2], SHORT),
    ("pages with PeerJS", HOME, [PeerJs; 2], SHORT),
    ("pages with a WebSocket server", HOME, [WebSocket; 2], SHORT),
    ("20 kB, direct", HOME, [Python; 2], LARGE),
    ("20 kB, relayed", SYMMETRIC, [Python; 2], LARGE),
    ("20 kB, pages", HOME, [Page; 2], LARGE),
    ("20 kB, Node.js", HOME, [NodeJs; 2], LARGE),
    ("20 kB, pages with PeerJS", HOME, [PeerJs; 2], LARGE),
    ("20 kB, pages with a WebSocket server", HOME, [WebSocket; 2], LARGE),
    ("the last release", HOME, [Released; 2], SHORT),
    ("joining the last release", HOME, [Released, Python], SHORT),
    ("joined by the last release", HOME, [Python, Released], SHORT),
];

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, the git history"]
fn first_messages_at_one_distant_instance() {
    let clients = Clients::build();
    let (mut hosted, round_trip) = (Hosted::single_server(&[]), Duration::from_millis(200));
    hosted.net.delay(1, round_trip / 4);
    World::new(hosted, clients, None, round_trip).print_exchanges();
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, the git history"]
fn first_messages_and_a_repair_at_three_instances_with_tls() {
    let clients = Clients::build();
    let hosted = Hosted::with(40, &[]);
    let ca = hosted.enable_tls();
    let world = World::new(hosted, clients, Some(ca), Duration::from_millis(40));
    world.print_exchanges();
    world.print("a repair after a kill, and 20 kB", || world.repair());
}

/// A service and the clients' sites, with the same round trip between any two of them.
struct World {
    hosted: Hosted,
    clients: Clients,
    ca: Option<PathBuf>,
    round_trip: Duration,
}

impl World {
    fn new(
        mut hosted: Hosted,
        clients: Clients,
        ca: Option<PathBuf>,
        round_trip: Duration,
    ) -> Self {
        let kinds = [
            (RIVALS, 1, Access::Server),
            (HOME, 8, Access::Home),
            (SYMMETRIC, 2, Access::Symmetric),
            (NO_UDP, 2, Access::NoUdp),
        ];
        for (first, count, access) in kinds {
            for site in first..first + count {
                hosted.net.add(site, access);
                hosted.net.delay(site, round_trip / 4);
            }
        }
        Self { hosted, clients, ca, round_trip }
    }

    fn print_exchanges(&self) {
        let _servers =
            self.clients.start_rival_servers(self.hosted.net.host(RIVALS), self.ca.as_deref());
        for (name, site, clients, size) in EXCHANGES {
            let sites = [site, site + 1];
            let browser = |at: usize| Browser::start(self.hosted.net.host(sites[at]));
            let browsers = [0, 1].map(|at| clients[at].is_page().then(|| browser(at)));
            self.print(name, || {
                let urls = new_urls();
                let [mut member, mut newcomer] =
                    [0, 1].map(|at| self.start(clients[at], sites[at], browsers[at].as_ref()));
                member.enter(&self.url(&urls, clients[0]), true, 0);
                self.settle();
                exchange(&mut member, &mut newcomer, &self.url(&urls, clients[1]), size)
            });
        }
        self.print("a room of eight", || self.exchange_with_the_oldest());
    }

    /// Only the oldest of seven members greets, and its log does not begin with that message.
    fn exchange_with_the_oldest(&self) -> f64 {
        let (url, mut members) = self.room(7, true);
        let mut newcomer = self.start(Python, HOME + 7, None);
        members[0].broadcast(SHORT);
        self.settle();
        exchange(&mut members[0], &mut newcomer, &url, SHORT)
    }

    /// Kills the middle one of three members.
    fn repair(&self) -> f64 {
        let (_, mut members) = self.room(3, false);
        members[0].broadcast(LARGE);
        members[2].heard();
        self.settle();
        let began = clock::unix_milliseconds() as f64;
        drop(members.remove(1));
        members[0].broadcast(LARGE);
        members[1].heard() - began
    }

    /// Returns a new room's URL, and its members in the order of their joins.
    fn room(&self, size: u8, does_oldest_greet: bool) -> (String, Vec<Member<'_>>) {
        let url = self.url(&new_urls(), Python);
        let members = Vec::from_iter((HOME..HOME + size).map(|site| {
            let mut member = self.start(Python, site, None);
            member.enter(&url, does_oldest_greet && site == HOME, 0);
            member
        }));
        self.settle();
        (url, members)
    }

    fn start<'a>(&self, client: Client, site: u8, browser: Option<&'a Browser>) -> Member<'a> {
        self.clients.start(client, (self.hosted.net.host(site), browser), self.ca.as_deref())
    }

    fn url(&self, urls: &[String; 2], client: Client) -> String {
        let [native, web] = urls;
        let rival = |port| {
            web.replace(&format!("{SERVICE_NAME}:8081"), &format!("host{RIVALS}.test:{port}"))
        };
        let url = match client {
            Python | Released => native.clone(),
            NodeJs | Page => web.clone(),
            PeerJs => rival(9000),
            WebSocket => rival(9001),
        };
        if self.ca.is_some() { url.replace("://", "s://") } else { url }
    }

    /// Waits until links are up, and have found their best paths.
    fn settle(&self) {
        sleep(Duration::from_secs(1) + 10 * self.round_trip);
    }

    /// Prints the median, the minimum and the maximum of some times, given in milliseconds.
    fn print(&self, name: &str, sample: impl Fn() -> f64) {
        let mut times = Vec::from_iter((0..if is_soak() { 5 } else { 3 }).map(|_| sample()));
        times.sort_by(f64::total_cmp);
        let median = times[times.len() / 2];
        let [trips, least, most] = [median, times[0], times[times.len() - 1]]
            .map(|millis| millis / self.round_trip.as_secs_f64() / 1000.0);
        eprintln!("{name}: {median:.0} ms, {trips:.1} round trips ({least:.1} to {most:.1})");
    }
}

/// Returns the time from the newcomer's `join` until the member has the newcomer's broadcast, and
/// the newcomer has the member's greeting.
fn exchange(member: &mut Member<'_>, newcomer: &mut Member<'_>, url: &str, size: usize) -> f64 {
    let began = newcomer.enter(url, false, size);
    member.heard().max(newcomer.heard()) - began
}
