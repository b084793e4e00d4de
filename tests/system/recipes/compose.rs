//! The instances of the compose file, used from the host.

use serde_json::Value;
use tempfile::TempDir;

use super::{
    container::Container,
    files::{commands, deploy, items, text, yaml},
    image::Image,
    process::{PROGRAM, Process, get, shell, succeed},
};
use crate::support::net::{Access, Host, Net};

fn pairs(list: &Value) -> impl Iterator<Item = (&str, &str)> {
    items(list).map(|item| text(item).split_once(':').unwrap())
}

fn create(service: &Value, image: &Image, host: &Host) -> Container {
    assert_eq!(service["network_mode"], "host", "no other network is replayed");
    let build = &service["build"];
    let dockerfile =
        deploy("docker").join(text(&build["context"])).join(text(&build["dockerfile"]));
    assert!(dockerfile.is_file());
    let hosts = pairs(&service["extra_hosts"]).map(|(name, ip)| format!("{ip} {name}\n"));
    let mut container = Container::new(image, host, &hosts.collect::<String>());
    for (name, value) in service["environment"].as_object().unwrap() {
        container.config.env.insert(name.clone(), text(value).to_owned());
    }
    pairs(&service["volumes"]).for_each(|(_name, target)| container.volume(target));
    pairs(&service["tmpfs"]).for_each(|(target, options)| container.tmpfs(target, options));
    container
}

/// Fetches the targets of the configuration that the Prometheus container mounts.
fn scrape(prometheus: &Value) {
    assert_eq!(prometheus["network_mode"], "host");
    let mut mounts = pairs(&prometheus["volumes"]);
    let (source, _) = mounts.find(|(_, target)| target.contains("/prometheus.yml")).unwrap();
    let config = yaml(&deploy("docker").join(source));
    let targets = items(&config["scrape_configs"][0]["static_configs"][0]["targets"]);
    let pages = targets.filter_map(|target| get(&format!("http://{}/metrics", text(target))));
    assert_eq!(pages.count(), 3);
}

#[test]
#[ignore = "needs root, bwrap, python3"]
fn page_commands_and_failover_work_from_the_host() {
    let (image, mut net, dir) = (Image::build(), Net::new(), TempDir::new().unwrap());
    let host = net.add(1, Access::Server);
    let services = &yaml(&deploy("docker/compose.yml"))["services"];
    let containers = [1, 2, 3].map(|n| create(&services[format!("emnetchain-{n}")], &image, host));
    let [first, second, _third] = containers.each_ref().map(Container::start);
    for container in &containers {
        container.wait_for_health(true);
    }
    host.within(|| {
        for port in 9181..=9183 {
            assert!(get(&format!("http://127.0.0.1:{port}/")).unwrap().contains("<title>"));
            assert!(get(&format!("http://127.0.0.1:{port}/status")).is_some());
        }
        for line in commands("README.md", "Compose") {
            shell(dir.path(), &line);
        }
        scrape(&services["prometheus"]);
    });
    let listeners = host.shell("ss -Htuln");
    let is_local = |line: &str| line.split_whitespace().nth(4).unwrap().starts_with("127.");
    assert!(listeners.lines().all(is_local), "{listeners}");

    let on_host = Process::node(host.command(PROGRAM), "127.0.0.1", "host");
    let middle = Process::node(host.command(PROGRAM), "127.0.0.1", "middle");
    let contained = Process::node(containers[2].entrypoint(), "127.0.0.1", "contained");
    on_host.wait_for_link("middle");
    contained.wait_for_link("middle");
    // The only instance that the nodes were given dies, so the repair needs a failover.
    drop((first, middle));
    on_host.wait_for_link("contained");

    drop(second);
    assert!(containers[2].wait_for_health(false).contains("not ready"));
    succeed(containers[1].entrypoint().arg("check"));
    let _second = containers[1].start();
    containers[2].wait_for_health(true);
}
