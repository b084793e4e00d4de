//! The service's CPU time for real nodes that join, exchange their first messages, link and leave.

use std::{path::Path, thread::sleep, time::Duration};

use tempfile::TempDir;

use super::{
    SHORT,
    member::{Client, Clients},
};
use crate::{
    is_soak, program,
    support::{
        cpu_time,
        net::{Access, Net},
        process::Terminal,
        release,
    },
};

const ROOMS: usize = 50;
const BATCHES: usize = 4;

/// Each release serves its own nodes. `EMNETCHAIN_TEST_BASELINE` may name the last release's
/// program, which is otherwise built.
#[test]
#[ignore = "needs root, nft, dnsmasq, npm, clang, the git history"]
fn the_services_cpu_time_for_a_join_is_compared_with_the_last_release() {
    let clients = Clients::build();
    let given = std::env::var_os("EMNETCHAIN_TEST_BASELINE").filter(|it| !it.is_empty());
    let released = given.map_or_else(|| release::build("optimised"), Into::into);
    let mut net = Net::new();
    for (site, access) in [(1, Access::Server), (10, Access::Home), (11, Access::Home)] {
        net.add(site, access);
        net.delay(site, Duration::from_millis(10));
    }
    let mut ratios = Vec::from_iter((0..if is_soak() { 5 } else { 3 }).map(|_| {
        let old = cpu_time_for_a_join(&net, &released, &clients, Client::Released);
        let new = cpu_time_for_a_join(&net, Path::new(program()), &clients, Client::Python);
        eprintln!("CPU time for a join: {new:.2?}, and {old:.2?} with the last release");
        new.div_duration_f64(old)
    }));
    ratios.sort_by(f64::total_cmp);
    eprintln!("÷ the last release: {:.2} of {ratios:.2?}", ratios[ratios.len() / 2]);
}

fn cpu_time_for_a_join(net: &Net, program: &Path, clients: &Clients, client: Client) -> Duration {
    let (data, ip) = (TempDir::new().unwrap(), net.ip(1));
    let mut command = net.host(1).command(program);
    command.args(["-dis-addr", &format!("{ip}:8080"), "-chain-addr", &format!("{ip}:8081")]);
    let service = Terminal::spawn(command.arg("--data-dir").arg(data.path().join("data")));
    service.expect("ready after");
    let before = cpu_time(service.pid());
    for batch in 0..BATCHES {
        let mut ends = [10, 11].map(|site| clients.start(client, (net.host(site), None), None));
        for room in 0..ROOMS {
            ends[0].enter(&format!("emnet://{ip}/room{batch}-{room}"), true, 0);
        }
        for room in 0..ROOMS {
            ends[1].enter(&format!("emnet://{ip}/room{batch}-{room}"), false, SHORT);
        }
        for end in &mut ends {
            (0..ROOMS).for_each(|_| _ = end.heard());
        }
        // The links find their direct paths, and release their relays.
        sleep(Duration::from_secs(2));
        ends.iter_mut().for_each(super::Member::leave);
    }
    (cpu_time(service.pid()) - before) / (2 * ROOMS * BATCHES) as u32
}
