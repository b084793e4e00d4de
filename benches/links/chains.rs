//! Latency and traffic in chains of 8, 30 and 100 nodes with default options, behind home routers,
//! with a round trip of 40 ms between any two sites. The jobs of one size share a chain.

use std::{iter::repeat_with, thread::sleep, time::Duration};

use crate::{
    Options,
    crowd::{Crowd, FIRST_SITE},
    report::{Table, median},
    support::{
        Server,
        net::{Access, Capture, Net},
    },
};

/// A job's results, each as a description and a formatted value.
type Figures = Vec<(&'static str, String)>;

type Job = fn(&mut Crowd, &Net, &Options) -> Figures;

/// Each job with the chain sizes at which it runs. The order matters: `idle` and `first` need nodes
/// that have not exchanged messages yet, and `crash` removes nodes.
pub(crate) const JOBS: [(&str, &[u8], Job); 7] = [
    ("idle", &[8, 100], idle),
    ("first", &[30], first),
    ("answer", &[8, 30], answer),
    ("broadcast", &[8, 30, 100], broadcast),
    ("third", &[8], third),
    ("behind", &[8], behind),
    ("crash", &[8], crash),
];

/// The smallest chain in which every job finds distinct senders, recipients and bystanders.
pub(crate) const NODES_MIN: u8 = 5;

const SERVICE_SITE: u8 = 1;
const SITE_DELAY: Duration = Duration::from_millis(10);
const SHORT_BYTES: usize = 100;
const MB: usize = 1_000_000;

/// Runs the selected jobs, and prints their figures.
pub(crate) fn run(options: &Options, is_selected: impl Fn(&str) -> bool) {
    let sizes_of = |sizes: &[u8]| options.nodes.map_or_else(|| sizes.to_vec(), |size| vec![size]);
    let jobs = Vec::from_iter(JOBS.into_iter().filter(|(name, ..)| is_selected(name)));
    let mut sizes = Vec::from_iter(jobs.iter().flat_map(|(_, sizes, _)| sizes_of(sizes)));
    sizes.sort_unstable();
    sizes.dedup();
    let Some(largest) = sizes.last() else { return };

    let mut net = Net::new();
    for site in SERVICE_SITE..FIRST_SITE + largest {
        net.add(site, if site == SERVICE_SITE { Access::Server } else { Access::Home });
        net.delay(site, SITE_DELAY);
    }
    let mut table = Table::new(&["job", "nodes", "measured", "result"]);
    for size in sizes {
        let server = Server::start(Some(net.host(SERVICE_SITE)), net.ip(SERVICE_SITE));
        let mut crowd = Crowd::start(&net, &server.url, size);
        sleep(Duration::from_secs(options.warm_up.unwrap_or(10)));
        for (name, _, job) in jobs.iter().filter(|(_, sizes, _)| sizes_of(sizes).contains(&size)) {
            for (what, result) in job(&mut crowd, &net, options) {
                eprintln!("{name}, {size} nodes: {what}: {result}");
                table.row(vec![(*name).into(), size.to_string(), what.into(), result]);
            }
        }
    }
    table.print();
}

/// Returns the median and the extremes.
fn spread(values: impl IntoIterator<Item = f64>, decimals: usize, unit: &str) -> String {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    let (least, most) = (values[0], values[values.len() - 1]);
    format!("{:.decimals$} {unit} ({least:.decimals$} to {most:.decimals$})", median(values))
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns the captured bytes of both directions, including IP headers.
fn traffic(capture: &Capture) -> f64 {
    capture.packets().iter().map(|packet| packet.bytes().len() as f64).sum()
}

/// Runs a function while the upload rate of a site's host is limited.
fn with_uplink<T>(net: &Net, site: u8, megabits: u64, function: impl FnOnce() -> T) -> T {
    let limit = format!("tbf rate {megabits}mbit burst 32k latency 50ms");
    net.host(site).shell(&format!("tc qdisc replace dev wan root {limit}"));
    let result = function();
    net.host(site).shell("tc qdisc del dev wan root");
    result
}

/// Exchanges messages between two nodes, so that any member link opens before the measurement.
fn warm_up(crowd: &mut Crowd, from: usize, to: usize) {
    for _ in 0..4 {
        crowd.time(|it| it.ask(from, to, SHORT_BYTES));
        sleep(Duration::from_millis(400));
    }
}

fn idle(crowd: &mut Crowd, net: &Net, options: &Options) -> Figures {
    let captures = Vec::from_iter(crowd.peers.iter().map(|peer| net.capture(peer.site)));
    let seconds = options.seconds.unwrap_or(30);
    sleep(Duration::from_secs(seconds));
    let rate = |bytes: f64| bytes / 1e3 / seconds as f64;
    let rates =
        crowd.peers.iter().zip(&captures).map(|(peer, capture)| {
            (rate(capture.bytes_to(peer.site) as f64), rate(traffic(capture)))
        });
    let (received, both): (Vec<_>, Vec<_>) = rates.unzip();
    vec![
        ("a member receives", spread(received, 2, "kB/s")),
        ("it sends and receives", spread(both, 2, "kB/s")),
    ]
}

/// Measures the latency of the first message between two nodes. Each pair gives only one sample,
/// and may have a shortcut by chance, so this uses three pairs, from the chain's ends inwards.
fn first(crowd: &mut Crowd, _: &Net, _: &Options) -> Figures {
    let last = crowd.last();
    let pairs = (0..3).filter(|index| *index < last - index);
    let times = pairs.map(|index| crowd.time(|it| it.send(index, last - index, SHORT_BYTES)));
    let times = Vec::from_iter(times.map(|time| format!("{:.0} ms", milliseconds(time))));
    vec![("one way: the ends, and pairs inside them", times.join("; "))]
}

fn answer(crowd: &mut Crowd, _: &Net, options: &Options) -> Figures {
    let last = crowd.last();
    warm_up(crowd, 0, last);
    let times = repeat_with(|| milliseconds(crowd.time(|it| it.ask(0, last, SHORT_BYTES))));
    let times = times.take(options.rounds.unwrap_or(15) as usize);
    vec![("between the ends, and back", spread(times, 0, "ms"))]
}

fn broadcast(crowd: &mut Crowd, _: &Net, options: &Options) -> Figures {
    let senders = [("from the first node to all", 0), ("from the middle to all", crowd.last() / 2)];
    let figures = senders.map(|(what, from)| {
        let times = repeat_with(|| {
            sleep(Duration::from_millis(200));
            milliseconds(crowd.time(|it| it.broadcast(from, SHORT_BYTES)))
        });
        (what, spread(times.take(options.rounds.unwrap_or(15) as usize), 0, "ms"))
    });
    figures.into()
}

/// Measures how a transfer between two nodes affects a third node between them, and vice versa. The
/// third node's traffic is counted in the first transfer, when a member link may be missing.
fn third(crowd: &mut Crowd, net: &Net, options: &Options) -> Figures {
    let (from, to, site) = (1, crowd.last() - 1, crowd.peers[crowd.last() / 2].site);
    let mut megabits = || 80.0 / crowd.time(|it| it.send(from, to, 10 * MB)).as_secs_f64();
    let capture = net.capture(site);
    megabits();
    let carried = traffic(&capture) / MB as f64;
    drop(capture);
    let rounds = (0..options.rounds.unwrap_or(3))
        .map(|_| (megabits(), with_uplink(net, site, 1, &mut megabits)));
    let (free, slow): (Vec<_>, Vec<_>) = rounds.unzip();
    let ratios = Vec::from_iter(slow.iter().zip(&free).map(|(slow, free)| slow / free));
    vec![
        ("10 MB between two: traffic of a third", format!("{carried:.2} MB")),
        ("their rate", spread(free, 1, "Mbit/s")),
        ("while the third sends at 1 Mbit/s", spread(slow, 1, "Mbit/s")),
        ("the ratio", spread(ratios, 2, "times")),
    ]
}

fn behind(crowd: &mut Crowd, net: &Net, _: &Options) -> Figures {
    let (last, other) = (crowd.last(), crowd.last() - 1);
    warm_up(crowd, 0, last);
    warm_up(crowd, 0, other);
    let times = with_uplink(net, crowd.peers[0].site, 10, || {
        let large = crowd.send(0, last, 8 * MB);
        let short = Vec::from_iter((0..5).map(|_| {
            sleep(Duration::from_millis(500));
            crowd.send(0, other, SHORT_BYTES)
        }));
        crowd.wait(large);
        short.into_iter().map(|sent| milliseconds(crowd.wait(sent)))
    });
    vec![("one way, beside 8 MB at 10 Mbit/s", spread(times, 0, "ms"))]
}

/// Returns the longest delay of messages between the ends, sent every 20 ms around a fault.
fn longest_wait(crowd: &mut Crowd, fault: impl FnOnce(&mut Crowd)) -> String {
    let talk = |crowd: &mut Crowd, count| {
        Vec::from_iter((0..count).map(|_| {
            sleep(Duration::from_millis(20));
            crowd.send(0, crowd.last(), SHORT_BYTES)
        }))
    };
    let before = talk(crowd, 25);
    fault(crowd);
    let sent = [before, talk(crowd, 300)].concat();
    let longest = sent.into_iter().map(|sent| crowd.wait(sent)).max().unwrap();
    format!("{:.0} ms", milliseconds(longest))
}

fn crash(crowd: &mut Crowd, _: &Net, _: &Options) -> Figures {
    warm_up(crowd, 0, crowd.last());
    let crashed = longest_wait(crowd, |it| drop(it.peers.remove(it.last() / 2)));
    let middle = crowd.last() / 2;
    let frozen = longest_wait(crowd, |it| it.peers[middle].freeze());
    vec![("longest delay: a third crashes", crashed), ("longest delay: a third freezes", frozen)]
}
