//! The image under Docker: one container, and a cluster on three hosts.

use std::{fs, path::Path, process::Command};

use super::{
    checkout::Checkout,
    files::{commands, deploy, scripts},
    machine::Machine,
    process::{PROGRAM, Terminal, shell},
    room::Room,
};
use crate::support::net::{Access, Net};

/// Returns the command for a task in the manual's table.
pub(crate) fn task(name: &str) -> String {
    let page = fs::read_to_string(deploy("docker/container.md")).unwrap();
    let (_, row) = page.split_once(&format!("\n| {name}")).expect(name);
    row.split('`').nth(1).unwrap().to_owned()
}

fn start_container(net: &mut Net) -> Machine {
    let machine = Machine::boot(net.add(1, Access::Server));
    machine.make_base_images();
    machine.run(&commands("docker/container.md", "Build and start").join("\n"));
    machine.wait_for(&task("health check"));
    machine
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn the_image_builds_serves_checks_and_backs_up() {
    let mut net = Net::new();
    let machine = start_container(&mut net);
    // Docker's default network lacks ::1, so the health check must not need it.
    net.host(1).shell("ip addr del ::1/128 dev lo");
    machine.run(&task("health check"));
    machine.wait_for("docker ps --filter health=healthy | grep emnetchain");

    let mut node = |site, access, url: &str, name| {
        Terminal::node(net.add(site, access).command(PROGRAM), url, name)
    };
    let first = node(2, Access::Home, "198.18.1.2", "first");
    let _second = node(3, Access::Home, "198.18.1.2", "second");
    first.wait_for_link("second");
    let _by_ipv6 = node(4, Access::Server, "emnet://[2001:db8:1::2]/six", "third");

    let online = machine.run("docker exec emnetchain EMNetChain backup /data/online.backup");
    assert!(online.contains("3 clients"));
    assert!(machine.fail("cd; EMNetChain backup chain.backup").contains("--admin-token-file"));
    assert!(machine.run(&format!("cd; {}", task("back up a running"))).contains("3 clients"));
    assert_eq!(machine.run("docker wait $(docker stop emnetchain)"), "0\n");
    let health = machine.fail("docker run --rm --network host emnetchain health");
    assert!(health.contains("cannot connect to"), "{health}");
    assert!(machine.run(&task("check a stopped")).contains("raft log: whole"));
    assert!(machine.run(&task("back up a stopped")).contains("3 clients"));

    machine.run(
        "cd /root; docker export emnetchain | tar -x
         ls usr/share/doc/{emnetchain/LICENSE-THIRD-PARTY,libc6/copyright}
         grep -q 'BEGIN CERTIFICATE' etc/ssl/certs/ca-certificates.crt",
    );
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn a_config_reload_keeps_autostart_after_kill_9_reboot_or_power_cut() {
    let mut net = Net::new();
    let mut machine = start_container(&mut net);
    let room = Room::open(&machine, net.add(2, Access::Home), "emnet://host1.test");

    machine.run(&task("reload"));
    machine.run("kill -9 $(docker inspect -f {{.State.Pid}} emnetchain)");
    room.expect_intact(&machine);

    machine.run(&task("reload"));
    machine.reboot();
    room.expect_intact(&machine);

    machine.cut_power();
    machine.power_on();
    room.expect_intact(&machine);
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn a_mount_that_the_container_cannot_use_is_reported_with_its_remedy() {
    const CHOWN: &str = "chown -R 65532:65532";
    let mut net = Net::new();
    let machine = start_container(&mut net);
    machine.run("install -D -m 600 /dev/null /srv/data/secret");
    for arguments in [
        "serve",
        "serve --config /data/secret",
        "serve --admin-token-file /data/secret",
        "serve --access-keys-file /data/secret",
        "serve --client-tls-cert /data/secret --client-tls-key /data/secret",
    ] {
        let error = machine.fail(&format!("docker run -v /srv/data:/data emnetchain {arguments}"));
        assert!(error.contains(CHOWN), "{arguments}: {error}");
    }
    machine.run(&format!("{CHOWN} /srv/data"));
    let error = machine.fail("docker run -v /srv/data:/data:ro emnetchain");
    assert!(error.contains("writable volume"), "{error}");
    machine.run("docker run -d --name repaired -v /srv/data:/data emnetchain");
    machine.wait_for("docker exec repaired EMNetChain health");
}

/// Runs the guide's commands for the operator's own machine on the first host, and delivers the
/// files that they copy.
pub(crate) fn build_and_copy(hosts: &[Machine; 3], commands: &str) {
    const SCP: &str = r#"scp() { install -D -t "/root/${!#}" "${@:1:$#-1}"; }"#;
    hosts[0].make_base_images();
    hosts[0].run(&format!("{SCP}\n{commands}"));
    for (n, host) in (1..).zip(hosts) {
        shell(&hosts[0].home(), &format!("mv root@host{n}.test:/* '{}'", host.home().display()));
    }
}

pub(crate) fn install_cluster(net: &mut Net, checkout: Checkout) -> [Machine; 3] {
    let page = checkout.deploy("docker/README.md");
    let [build, configure, start, check] =
        ["1. Build, and create certificates", "2. Configure", "3. Start", "4. Check it"]
            .map(|heading| commands(&page, heading).join("\n").replace(".example", ".test"));
    let hosts = [1, 2, 3].map(|site| Machine::boot_in(net.add(site, Access::Server), checkout));
    net.name(&[1, 2, 3]);
    build_and_copy(&hosts, &build);
    for (n, host) in (1..).zip(&hosts) {
        host.run(&format!("cd\n{}\n{start}", configure.replacen("n=1", &format!("n={n}"), 1)));
    }
    hosts.iter().for_each(|host| assert!(host.run(&check).contains("leader")));
    hosts
}

#[test]
#[ignore = "needs root, bwrap, machines"]
fn a_cluster_survives_recreated_containers_and_power_cuts() {
    let [_, _, start, check, _, _, remove, _] = scripts("docker/README.md");
    let mut net = Net::new();
    let mut hosts = install_cluster(&mut net, Checkout::Current);
    let room = Room::open(&hosts[0], net.add(4, Access::Home), "emnet://chain.test");

    hosts[0].run("echo 'colour = 1' >> /etc/emnetchain/emnetchain.toml");
    assert!(hosts[0].fail(&task("reload")).contains("unknown key colour"));
    hosts[0].run("sed -i /colour/d /etc/emnetchain/emnetchain.toml");
    for host in &hosts {
        host.run(&format!("cd\n{remove}{start}{check}"));
    }

    hosts[0].cut_power();
    room.expect_intact(&hosts[1]);
    let relayed = [(5, Access::Symmetric), (6, Access::NoUdp)].map(|(site, access)| {
        Terminal::node(net.add(site, access).command(PROGRAM), "chain.test", "node")
    });
    relayed.iter().for_each(Terminal::wait_for_relayed_link);

    hosts.iter_mut().for_each(Machine::cut_power);
    hosts.iter_mut().for_each(Machine::power_on);
    hosts.iter().for_each(|host| room.expect_intact(host));
}

/// The test's base image has only a stub of `cargo`, so the host's cargo repeats its command.
#[test]
#[ignore = "needs root, bwrap, machines"]
fn the_dockerfiles_cargo_command_compiles_the_build_context() {
    let dockerfile = fs::read_to_string(deploy("docker/Dockerfile")).unwrap();
    assert!(dockerfile.contains(concat!("FROM rust:", env!("CARGO_PKG_RUST_VERSION"))));
    let mut net = Net::new();
    let mut machine = Machine::boot(net.add(1, Access::Server));
    machine.make_base_images();
    machine.run(
        "docker build -f deploy/docker/Dockerfile --build-arg PROFILE=dev --target build -t stage .
         docker cp $(docker create stage true):/src /root",
    );
    machine.cut_power();

    // A build in the real target directory would replace the program under other tests.
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("image");
    let mut build = Command::new("bash");
    build.arg("cargo-command").current_dir(machine.home().join("src"));
    build.env("CARGO_TARGET_DIR", target).env("CARGO_NET_OFFLINE", "true");
    // No time limit: this compiles every dependency.
    let output = build.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
