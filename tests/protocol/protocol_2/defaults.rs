//! What a client gets from instances that were started without any optional flag.

use std::{collections::BTreeSet, fs, net::UdpSocket};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::Talker;
use crate::support::{Client, Member, PATIENCE, Service, cluster::Cluster, eventually};

fn connect(service: &Service) -> Talker {
    let client = Client::connect(service.chain());
    let mut talker = Talker { secret: "s".repeat(22), seq: 0, client };
    talker.connect(Member(1));
    talker
}

fn advertised(service: &Service, list: &str) -> BTreeSet<String> {
    serde_json::from_value(connect(service).hear("HELLO")[list].take()).unwrap()
}

#[test]
fn instances_advertise_each_other_also_after_a_port_change() {
    let mut cluster = Cluster::start(&[]);
    for restarted in [false, true] {
        if restarted {
            cluster.kill(3);
            cluster.start_these(&[3]); // at another port
        }
        let all: BTreeSet<_> = cluster.ids().map(|id| cluster.at(id).chain().to_string()).collect();
        for id in cluster.ids() {
            let is_complete = || advertised(cluster.at(id), "servers") == all;
            eventually("all instances are advertised", || is_complete().then_some(()));
        }
    }
    // The instances share an IP address, so at least two have fallen back to a free UDP port.
    let reflectors = advertised(cluster.at(1), "udp");
    assert_eq!(reflectors.len(), 3);
    for reflector in reflectors {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.send_to(b"ping", reflector).unwrap();
        let mut answer = [0; 64];
        let length = socket.recv(&mut answer).unwrap();
        assert_eq!(&answer[..length], socket.local_addr().unwrap().to_string().as_bytes());
    }
    assert!(!cluster.at(1).announces("EMUDP"), "scripts parse the banner");
}

#[test]
fn udp_settings_override_defaults_and_reload() {
    let dir = TempDir::new().unwrap();
    let off = Service::start(&dir.path().join("off"), &["--udp-addr", "off"]);
    assert_eq!(advertised(&off, "udp"), BTreeSet::new());

    let file = dir.path().join("config.toml");
    fs::write(&file, "client_reflectors = 'none'").unwrap();
    let service = Service::start(&dir.path().join("on"), &["--config", file.to_str().unwrap()]);
    assert_eq!(advertised(&service, "udp"), BTreeSet::new());
    for (setting, expected) in [("auto", "127.0.0.1:"), ("stun.example:1", "stun.example:1")] {
        fs::write(&file, format!("client_reflectors = '{setting}'")).unwrap();
        service.signal("HUP");
        eventually("the setting is in force", || {
            let listed = advertised(&service, "udp");
            (listed.len() == 1 && listed.first()?.starts_with(expected)).then_some(())
        });
    }
}

#[test]
fn an_instance_refuses_clients_until_its_cluster_bootstraps() {
    let mut cluster = Cluster::new(&[]);
    cluster.start_these(&[1]);
    let mut legacy = Client::say(cluster.at(1).chain(), Member(2).connect());
    let mut talker = connect(cluster.at(1));
    talker.hear("HELLO");
    let error: Value = talker.hear("ERROR");
    assert_eq!((&error["code"], &error["retry"]), (&json!("NOT_READY"), &json!(true)));
    legacy.expect_end();

    cluster.start_these(&[2, 3]);
    cluster.wait_ready();
    // Kept open: a client without a neighbour is forgotten as soon as it disconnects.
    let _newcomer = Talker::join(cluster.at(1), Member(3));
    // Only the newcomer counts: the two earlier, refused requests must have registered no client.
    cluster.at(1).expect_metric("emnetchain_clients", 1.0);
}
