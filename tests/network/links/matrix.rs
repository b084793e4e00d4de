//! Links nodes in every pair of network kinds, and neighbours on one LAN.

use std::{collections::BTreeMap, thread, time::Duration};

use emnetchain_common::base::clock;

use super::{
    FIRST_SITE, KINDS, Sites, can_be_direct, concurrently, in_pool,
    node::{Pair, Route, converse, needing_a_link, new_chain},
    percentile, print_times, start_service,
};
use crate::{hosted::Hosted, is_soak, support::net::Access};

/// The long form notes a link's route this long after the start.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The outcome of one attempt to link two nodes.
struct Trial {
    first_message: Option<Duration>,
    /// The route that the table shows.
    route: Option<Route>,
    /// What is wrong, with the output of both nodes.
    failure: Option<String>,
}

fn try_pair(hosted: &Hosted, sites: Sites) -> Trial {
    let mut pair = Pair::start(hosted, sites, &[&new_chain()]);
    // The first message may have come through the service.
    let lines = pair.nodes.each_mut().map(|node| node.say(&needing_a_link()));
    let is_linked = pair.first_message.is_some()
        && (0..2).all(|sender| pair.nodes[1 - sender].hear(&lines[sender]).is_some());
    let settled = is_soak().then(|| {
        thread::sleep((pair.started + SETTLE_TIME).saturating_duration_since(clock::now()));
        pair.route()
    });
    let failure = if !is_linked {
        Some("do not link")
    } else if can_be_direct(sites.kinds) && !pair.wait_for_route(Route::Direct) {
        Some("have no direct, encrypted link")
    } else if pair.route() != Some(Route::Direct) && !pair.wait_for_route(Route::Relayed) {
        Some("have no encrypted link")
    } else {
        None
    };
    let [first, second] = pair.nodes.each_ref().map(|node| node.terminal.output());
    Trial {
        first_message: pair.first_message,
        route: settled.unwrap_or_else(|| pair.route()),
        failure: failure.map(|what| format!("{:?} {what}:\n{first}--\n{second}", sites.kinds)),
    }
}

/// The trials of each pair of indices into [`KINDS`], the greater index first.
type Trials = BTreeMap<[usize; 2], Vec<Trial>>;

fn times<'a>(trials: impl IntoIterator<Item = &'a Trial>) -> Vec<Duration> {
    trials.into_iter().filter_map(|trial| trial.first_message).collect()
}

/// Returns the worst outcome of a pair's trials.
fn verdict(trials: &[Trial]) -> &'static str {
    let is_any = |route| trials.iter().any(|trial| trial.route == route);
    if times(trials).len() < trials.len() {
        "failed"
    } else if is_any(None) {
        "other"
    } else if is_any(Some(Route::Relayed)) {
        "relayed"
    } else {
        "direct"
    }
}

fn print_tables(trials: &Trials) {
    let names = KINDS.map(|(_, name)| name);
    eprintln!("\n| | {} |\n|---|{}", names.join(" | "), "---|".repeat(names.len()));
    for (row, name) in names.iter().enumerate() {
        let cells = (0..names.len()).map(|column| trials.get(&[row, column]));
        let cells: Vec<_> = cells.map(|trials| trials.map_or_default(|it| verdict(it))).collect();
        eprintln!("| **{name}** | {} |", cells.join(" | "));
    }
    eprintln!("\nSeconds from the start of the second process to its first message's arrival:\n");
    eprintln!("| route | pairs | starts | p50 | p95 | p95 of the slowest pair |");
    eprintln!("|---|---|---|---|---|---|");
    for wanted in ["direct", "relayed", "other", "failed", "all"] {
        let pairs = trials.iter().filter(|(_, it)| wanted == "all" || verdict(it) == wanted);
        let p95s = pairs.clone().map(|(kinds, it)| (percentile(&times(it), 95), kinds));
        let Some((slowest, kinds)) = p95s.max_by(|a, b| a.0.total_cmp(&b.0)) else { continue };
        let all = times(pairs.clone().flat_map(|(_, trials)| trials));
        let [p50, p95] = [50, 95].map(|percent| percentile(&all, percent));
        let (count, starts, kinds) = (pairs.count(), all.len(), kinds.map(|it| names[it]));
        let slowest = format!("{slowest:.2} ({})", kinds.join(", "));
        eprintln!("| {wanted} | {count} | {starts} | {p50:.2} | {p95:.2} | {slowest} |");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn all_pairs_of_networks_get_an_encrypted_link() {
    let rounds = if is_soak() { 6 } else { 1 };
    let mut hosted = start_service(&[]);
    let site = |kind: usize, end: u8| FIRST_SITE + 2 * kind as u8 + end;
    for (kind, (access, _)) in KINDS.into_iter().enumerate() {
        (0..2).for_each(|end| hosted.add_client(site(kind, end), access));
    }
    let pairs = (0..KINDS.len()).flat_map(|row| (0..=row).map(move |column| [row, column]));
    let direct = pairs.clone().filter(|pair| can_be_direct(pair.map(|kind| KINDS[kind].0)));
    assert_eq!((pairs.clone().count(), direct.count()), (78, 42));

    let cases = (0..rounds).flat_map(|round| pairs.clone().map(move |pair| (round, pair)));
    let results = in_pool(cases, 6, |(round, [a, b])| {
        // The later node is the ICE controller and the QUIC client, so alternate the join order.
        let order = if (round + a + b) % 2 == 0 { [a, b] } else { [b, a] };
        let numbers = [site(order[0], 0), site(order[1], 1)];
        ([a, b], try_pair(&hosted, Sites { numbers, kinds: order.map(|kind| KINDS[kind].0) }))
    });
    let mut trials = Trials::new();
    results.into_iter().for_each(|(pair, trial)| trials.entry(pair).or_default().push(trial));
    print_tables(&trials);
    let failures: Vec<_> = trials.into_values().flatten().filter_map(|it| it.failure).collect();
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn neighbours_on_one_lan_link_directly_without_hairpinning() {
    use Access::{Cone, Home, Masquerade, OpenWrt, Symmetric};
    let mut hosted = start_service(&[]);
    let routers = (FIRST_SITE..).step_by(2).zip([Cone, Home, OpenWrt, Masquerade, Symmetric]);
    let lans = routers.map(|(site, access)| {
        hosted.add_client(site, access);
        hosted.net.add_to_lan(site, site + 1);
        Sites { numbers: [site, site + 1], kinds: [access; 2] }
    });
    let times = concurrently(lans.collect::<Vec<_>>(), Duration::from_millis(200), |sites| {
        let mut pair = Pair::start(&hosted, sites, &[&new_chain()]);
        assert!(pair.wait_for_route(Route::Direct), "behind {:?}", sites.kinds[0]);
        hosted.net.unplug(sites.numbers[0]);
        converse(&mut pair.nodes, "");
        pair.first_message.expect("the first line arrives")
    });
    print_times("first message on one LAN", &times);
}
