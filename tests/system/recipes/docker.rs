//! The image on its own.

use std::fs;

use super::{
    container::Container,
    files::{commands, deploy, text, yaml},
    image::Image,
    process::{PROGRAM, Process, succeed},
};
use crate::support::net::{Access, Net};

#[test]
#[ignore = "needs root, bwrap, python3"]
fn the_image_builds_serves_checks_and_backs_up() {
    let (image, mut net) = (Image::build(), Net::new());
    let mut container = Container::new(&image, net.add(1, Access::Server), "");
    // Like Docker's default network. The health check must do without it.
    net.host(1).shell("ip addr del ::1/128 dev lo");
    container.volume("/data");
    container.volume("/tmp");
    let server = container.start();
    container.wait_for_health(true);

    let mut node = |site, access, url: &str, name| {
        Process::node(net.add(site, access).command(PROGRAM), url, name)
    };
    let first = node(2, Access::Home, "198.18.1.2", "first");
    let _second = node(3, Access::Home, "198.18.1.2", "second");
    first.wait_for_link("second");
    let _by_ipv6 = node(4, Access::Server, "emnet://[2001:db8:1::2]/six", "third");

    let run = |line: &str| succeed(container.entrypoint().args(line.split(' ')));
    assert!(run("backup /data/online.backup").contains("3 clients"));
    server.stop();
    assert!(container.wait_for_health(false).contains("cannot connect to"));
    assert!(run("check").contains("raft log: whole"));
    assert!(run("backup /data/chain.backup --data-dir /data/emnetchain").contains("3 clients"));

    for file in ["emnetchain/LICENSE-THIRD-PARTY", "libc6/copyright"] {
        assert!(container.path(&format!("/usr/share/doc/{file}")).is_file(), "{file}");
    }
    let authorities = fs::read_to_string(container.path("/etc/ssl/certs/ca-certificates.crt"));
    assert!(authorities.unwrap().contains("BEGIN CERTIFICATE"));
    let manifest = yaml(&deploy("kubernetes/statefulset.yaml"));
    let tag = text(&manifest["spec"]["template"]["spec"]["containers"][0]["image"]);
    assert!(commands("README.md", "Docker")[0].contains(&format!("-t {tag} ")));
}
