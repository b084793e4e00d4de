//! The migration of a cluster of version 0.2.0, by the commands of `deploy/old-data.md`.

use std::fs;

use super::{copy, section_of, status};
use crate::{
    hosted::{Hosted, INSTANCES},
    manual::page,
    support::{Client, Member, legacy, reconnect},
};

/// The members that the fixture records.
const MEMBERS: &str = "1=127.2.0.1:7205,2=127.2.0.2:7205,3=127.2.0.3:7205";

/// Installs the fixture's data and member list on the guide's hosts, with matching certificates.
/// The client ports move to 127.0.0.1, because the fixture's clients may return only from there.
fn install_old_cluster(hosted: &mut Hosted) {
    hosted.run_in_checkout(&format!(
        "EMNetChain cluster certs old --initial-cluster {MEMBERS}
         for n in 1 2 3; do scp old/ca.pem old/node-$n.* root@host$n.test:; done"
    ));
    let routes = INSTANCES.map(|id| format!("127.2.0.{id} : {} . 7000", hosted.net.ip(id)));
    for id in INSTANCES {
        hosted.kill(id);
        fs::remove_dir_all(hosted.data_dir(id)).unwrap();
        legacy::copy(&format!("cluster/{id}"), &hosted.data_dir(id));
        hosted.run(
            id,
            &format!(
                "install -m 640 -g emnetchain -t /etc/emnetchain ca.pem node-{id}.*
             sed -i 's/^initial_cluster.*/initial_cluster = \"{MEMBERS}\"/' /etc/emnetchain/*.toml
             sed -i 's/\\[::]:808/127.0.0.1:808/' /etc/emnetchain/*.toml
             chown -R emnetchain: /var/lib/emnetchain
             echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet"
            ),
        );
        hosted.net.host(id).nft(&format!(
            "table ip members {{
                chain out {{
                    type nat hook output priority -100
                    tcp dport 7205 dnat ip addr . port to ip daddr map {{ {} }}
                }}
                chain post {{ type nat hook postrouting priority srcnat; oifname wan masquerade; }}
            }}",
            routes.join(", ")
        ));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_cluster_of_0_2_0_is_migrated() {
    let mut hosted = Hosted::with(0, &legacy::FLAGS);
    install_old_cluster(&mut hosted);
    let notes = page("deploy/old-data.md");
    let [check, export, import] = section_of(&notes, "Migrate from 0.2.0");
    for id in INSTANCES {
        let said = hosted.follow(id, &check);
        assert!(said.contains("version:  0.2.0") && said.contains("migrate --help"), "{said}");
        hosted.run(id, &format!("cp -r /var/lib/emnetchain ../../host1.test/home/copy-{id}"));
    }
    let said = hosted.follow(1, &export);
    assert!(said.starts_with("cluster.export: from copy-") && !said.contains("copy-1"), "{said}");
    for id in INSTANCES {
        copy(&hosted, (1, "cluster.export"), (id, "cluster.export"));
        hosted.follow(id, &import);
    }
    hosted.wait_ready();
    // In the fixture, instance 1 lagged behind its peers, but it must have all the data now.
    hosted.at(1, |instance| legacy::assert_answers("cluster", &[instance]));

    // All three instances must be voters, so the cluster survives the loss of its leader.
    let leader = status(&hosted, 1)["leader"].clone();
    let mut ids = INSTANCES;
    ids.sort_by_key(|id| leader != *id);
    hosted.kill(ids[0]);
    let ask = |id, socket: String| {
        hosted.at(id, |instance| Client::say(instance.repair(), reconnect("new", &socket)))
    };
    let (mut first, _second) = (ask(ids[1], Member(1).head()), ask(ids[2], Member(2).tail()));
    assert!(first.object().contains(&Member(2).tail()));
}
