//! The Compose file, used from its host.

use super::{
    docker::task,
    files::commands,
    machine::Machine,
    process::{PROGRAM, Terminal, get},
    room::Room,
};
use crate::support::{
    eventually_eq,
    net::{Access, Host, Net},
};

const COMPOSE: &str = "docker compose -f deploy/docker/compose.yml";

fn start(host: &Host) -> Machine {
    let machine = Machine::boot(host);
    // With this image store, parallel builds of one tag fail at random.
    machine.run(
        r#"echo '{"features": {"containerd-snapshotter": true}}' > /etc/docker/daemon.json
           systemctl restart docker; systemctl disable --now nginx"#,
    );
    machine.make_base_images();
    assert_eq!(machine.run(&format!("{COMPOSE} config")).matches(" build:").count(), 1);
    machine.run(&format!("{COMPOSE} up --build -d"));
    expect_running(&machine);
    machine
}

fn expect_running(machine: &Machine) {
    for n in 1..=3 {
        machine.wait_for(&format!("{COMPOSE} exec emnetchain-{n} EMNetChain health"));
    }
    let targets = || machine.run("curl -s 127.0.0.1:9090/api/v1/targets || :");
    eventually_eq("the scraped instances", || targets().matches(r#""health":"up""#).count(), 3);
    machine
        .wait_for(&format!("{COMPOSE} exec grafana ls /var/lib/grafana/emnetchain/overview.json"));
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn status_page_cli_and_failover_work_on_the_docker_host() {
    let mut net = Net::new();
    let host = net.add(1, Access::Server);
    let machine = start(host);
    host.within(|| {
        for port in 9181..=9183 {
            assert!(get(&format!("http://127.0.0.1:{port}/")).unwrap().contains("<title>"));
            assert!(get(&format!("http://127.0.0.1:{port}/status")).is_some());
        }
    });
    machine.run(&commands("docker/compose.md", "Use the cluster").join("\n"));
    let listeners = host.shell("ss -Htuln");
    let is_local = |line: &str| line.split_whitespace().nth(4).unwrap().starts_with("127.");
    assert!(listeners.lines().all(is_local), "{listeners}");

    let on_host = Terminal::node(host.command(PROGRAM), "127.0.0.1", "host");
    let middle = Terminal::node(host.command(PROGRAM), "127.0.0.1", "middle");
    let container = machine.command(r#"docker run --network host emnetchain "$0" "$@""#);
    let contained = Terminal::node(container, "127.0.0.1", "contained");
    on_host.wait_for_link("middle");
    contained.wait_for_link("middle");
    // The only instance that the nodes were given dies, so the repair needs a failover.
    machine.run(&format!("{COMPOSE} kill emnetchain-1"));
    drop(middle);
    on_host.wait_for_link("contained");

    let health = format!("{COMPOSE} exec emnetchain-3 EMNetChain health");
    machine.run(&format!("{COMPOSE} kill emnetchain-2"));
    machine.wait_for(&format!("{health} 2>&1 | grep 'not ready'"));
    machine.run(&format!("{COMPOSE} run --rm emnetchain-2 check; {COMPOSE} start emnetchain-2"));
    machine.wait_for(&health);
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn a_config_reload_keeps_autostart_after_reboot_or_power_cut() {
    let mut net = Net::new();
    let host = net.add(1, Access::Server);
    let mut machine = start(host);
    let room = Room::open(&machine, host, "emnet://127.0.0.1");
    for n in 1..=3 {
        machine.run(&task("reload").replace("emnetchain", &format!("docker-emnetchain-{n}-1")));
    }
    machine.reboot();
    expect_running(&machine);
    room.expect_intact(&machine);

    machine.cut_power();
    machine.power_on();
    expect_running(&machine);
    room.expect_intact(&machine);
}
