//! The resident memory of a real instance that holds abandoned two-client rooms.

use std::{fs, path::Path, process::Command, thread, time::Duration};

use emnetchain_common::base::clock;
use tempfile::TempDir;

use crate::{
    protocol,
    report::{Table, whole},
    support::{Client, Service, identity::TestKeys},
};

/// Rooms that fill at the same time.
const ROOMS_AT_ONCE: u64 = 100;

/// The timeout for a start, for writing the image, and for the expiry of all clients.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Fills an instance to each size, restarts it, and lets all clients expire. Returns whether its
/// metrics showed the expected number of abandoned clients at every stage.
pub(crate) fn measure(program: &Path, sizes: &[u64]) -> bool {
    let directory = TempDir::new().expect("a temporary directory");
    let mut service = start(program, directory.path(), "30d");
    let idle = service.resident_kib();
    let mut table =
        Table::new(&["server", "", "clients", "resident MiB", "peak MiB", "bytes each"]);
    let mut row = |state: &str, service: &Service, clients: u64| {
        let resident = service.resident_kib();
        println!("{state}: {clients} clients, {resident} KiB resident");
        let each = (resident.saturating_sub(idle) * 1024).checked_div(clients);
        let mib = |kib: u64| whole(kib as f64 / 1024.0);
        let each = each.map_or_default(|each| whole(each as f64));
        let figures = [whole(clients as f64), mib(resident), mib(peak_kib(service)), each];
        table.row([state.to_owned(), String::new()].into_iter().chain(figures).collect());
        service.metric("emnetchain_clients") == clients as f64
            && service.metric("emnetchain_abandoned_clients") == clients as f64
    };
    let (mut is_right, mut rooms) = (row("idle", &service, 0), 0);
    for size in sizes {
        while rooms < size / 2 {
            let end = (size / 2).min(rooms + ROOMS_AT_ONCE);
            abandon(&service, rooms..end);
            rooms = end;
        }
        let pending = ["emnetchain_asks", "emnetchain_image_lag_entries"];
        wait_until(|| pending.iter().all(|name| service.metric(name) == 0.0));
        is_right &= row("filled", &service, 2 * rooms);
    }
    service.kill();
    service = start(program, directory.path(), "30d");
    is_right &= row("restarted", &service, 2 * rooms);
    service.kill();
    service = start(program, directory.path(), "10s");
    wait_until(|| service.metric("emnetchain_clients") == 0.0);
    is_right &= row("expired", &service, 0);
    table.print();
    is_right
}

fn start(program: &Path, data_dir: &Path, retention: &str) -> Service {
    let mut command = Command::new(program);
    for flag in ["--chain-addr", "--dis-addr", "--http-addr"] {
        command.args([flag, "127.0.0.1:0"]);
    }
    command.args(["--udp-addr", "off", "--client-retention", retention]);
    command.arg("--data-dir").arg(data_dir).env_clear();
    let service = Service::try_start_as(command, data_dir, Vec::new()).expect("it starts");
    wait_until(|| service.get("/readyz").0 == 200);
    service
}

fn wait_until(is_done: impl Fn() -> bool) {
    let deadline = clock::now() + TIMEOUT;
    while !is_done() {
        assert!(clock::now() < deadline, "the instance did not get there in {TIMEOUT:?}");
        thread::sleep(Duration::from_millis(200));
    }
}

/// Links two clients in each room, then resets their connections, which leaves no port in
/// TIME_WAIT.
fn abandon(service: &Service, rooms: std::ops::Range<u64>) {
    let mut all = Vec::new();
    for (member, awaited) in [(0, r#""why":"first""#), (1, r#""ip":"#)] {
        let join = |room| Client::say(service.chain(), connect(room, 2 * room + member));
        let mut clients: Vec<_> = rooms.clone().map(join).collect();
        for client in &mut clients {
            while !client.object().contains(awaited) {}
        }
        all.append(&mut clients);
    }
    all.into_iter().for_each(Client::reset);
}

fn connect(room: u64, client: u64) -> String {
    let legacy = protocol::connect(client as usize);
    let fields = legacy.trim_end_matches('}');
    let name = format!("room-{:08x}", (room as u32).wrapping_mul(0x9e37_79b1));
    let secret = format!("{client:022}");
    let identify = TestKeys::new(client, true).identify(&name, &secret, 1);
    let rest = format!(r#""secret":"{secret}","seq":1,"chain":"{name}","caps":["ice","id"]"#);
    format!("{fields},\"v\":2,{rest}}}\n{identify}\n")
}

fn peak_kib(service: &Service) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", service.pid())).expect("Linux");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
    line.trim_end_matches("kB").trim().parse().expect("a number")
}
