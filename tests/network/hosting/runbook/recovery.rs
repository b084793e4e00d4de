//! The procedures for lost and damaged data.

use std::{fs, io::Write as _, net::TcpStream, time::Duration};

use super::{
    super::start_node, MEMBERS, add_fourth, assert_same_links, back_up, cluster_id, copy,
    expect_voters, section, start_with_chain, status,
};
use crate::{
    corrupt_registry::make_registry_wrong,
    hosted::{Hosted, INSTANCES, on_host},
    support::{
        Member, chain, eventually,
        net::{Access, SERVICE_NAME},
        operator::read_status,
    },
};

impl Hosted {
    /// Backs up instance 1, which must be ready, and follows "Restore". Afterwards
    /// all three instances serve, as a new cluster.
    pub(crate) fn restore_from_backup(&mut self) {
        let (file, content) = back_up(self, 1);
        fs::rename(self.home(1).join(file), self.home(1).join("chain.backup")).unwrap();
        let said = restore(self);
        assert!(said.contains(&content), "{content} in {said}");
    }

    /// Follows "The disk is full" for an instance that has exited, and returns the output.
    pub(crate) fn recover_from_full_disk(&mut self, id: u8) -> String {
        let [commands] = section("The disk is full");
        self.follow(id, &commands)
    }
}

/// Follows "Restore" with `chain.backup` on host 1, and returns what `restore` printed.
fn restore(hosted: &mut Hosted) -> String {
    let [stop, restore, certify, start, take_in] = section("Restore");
    INSTANCES.into_iter().for_each(|id| _ = hosted.follow(id, &stop));
    let said = hosted.follow(1, &restore);
    let cluster = said.split_once("cluster ").and_then(|(_, rest)| rest.split(',').next()).unwrap();
    hosted.run_in_checkout(&certify.replace("CLUSTER", cluster));
    for id in INSTANCES {
        hosted.follow(id, &on_host(&start, id).replace("CLUSTER", cluster));
    }
    hosted.follow(1, &take_in);
    hosted.wait_ready();
    assert_eq!(cluster_id(hosted), cluster);
    said
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn client_nodes_stay_linked_through_a_restore() {
    // By default, each stop would wait for clients that have no other instance to move to.
    let mut hosted = Hosted::with(0, &["--shutdown-deadline", "1s"]);
    [10, 11, 12].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    let (ca, url) = (hosted.enable_tls(), format!("emnets://{SERVICE_NAME}"));
    let arguments = [&url, "--ca", ca.to_str().unwrap()];
    let ada = start_node(hosted.net.host(10), &arguments, "ada");
    eventually("ada has joined", || (hosted.metric(1, "clients") == 1.0).then_some(()));
    let bob = start_node(hosted.net.host(11), &arguments, "bob");
    [&ada, &bob].iter().for_each(|node| _ = node.expect(r#""path":"direct""#));
    let old = cluster_id(&hosted);

    hosted.restore_from_backup();
    assert_ne!(cluster_id(&hosted), old);
    expect_voters(&hosted, &[1, 1_000_002, 1_000_003]);
    eventually("both have returned", || {
        let sessions =
            INSTANCES.map(|id| hosted.metric(id, r#"sessions{protocol="2",tls="true"}"#));
        (sessions.iter().sum::<f64>() == 2.0).then_some(())
    });
    // Instances 2 and 3, which joined after the restore, must form a quorum without instance 1.
    hosted.kill(1);
    let cyd = start_node(hosted.net.host(12), &arguments, "cyd");
    cyd.expect(r#""name":"bob""#);
    ada.type_line("hello");
    cyd.expect("ada: hello");
    assert!(!ada.output().contains(r#""event":"down""#), "{}", ada.output());
    assert_eq!(status(&hosted, 2)["chains"]["clients"], 3);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_cluster_is_restored_twice_from_its_only_surviving_instance() {
    let mut hosted = start_with_chain();
    let [check, back_up] = section("When a majority is lost");
    for (survivor, voters) in [(3, [1, 1_000_002, 1_000_003]), (2, [1, 2_000_002, 2_000_003])] {
        assert_same_links(&hosted, survivor);
        for id in INSTANCES.into_iter().filter(|id| *id != survivor) {
            hosted.kill(id);
            hosted.run(id, "rm -r /var/lib/emnetchain/*");
        }
        assert!(hosted.follow(survivor, &check).contains("raft log: whole, entries "));
        hosted.follow(survivor, &back_up);
        copy(&hosted, (survivor, "survivor.backup"), (1, "chain.backup"));
        restore(&mut hosted);
        expect_voters(&hosted, &voters);
    }
    add_fourth(&mut hosted);
    expect_voters(&hosted, &[1, 4, 2_000_002, 2_000_003]);
    assert_same_links(&hosted, 4);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_runbook_repairs_a_wrong_registry_and_a_full_disk() {
    let mut hosted = start_with_chain();
    replace_a_wrong_registry(&mut hosted);
    free_a_full_disk(&mut hosted);
}

fn replace_a_wrong_registry(hosted: &mut Hosted) {
    let heading = "When replicas differ";
    let [back_up, replace] = section(heading);
    hosted.follow(1, "systemctl stop emnetchain");
    make_registry_wrong(&hosted.data_dir(1), 1, [192, 0, 2, 1].into());
    hosted.follow(1, "chown -R emnetchain: /var/lib/emnetchain");
    hosted.start(1);
    eventually("it has left service", || {
        let (status, why) = hosted.at(1, |it| it.get("/readyz"));
        (status == 503 && why.contains(heading)).then_some(())
    });
    hosted.follow(2, &back_up);
    copy(hosted, (2, "right.backup"), (1, "right.backup"));
    hosted.follow(1, &replace);
    let digests = eventually("both have applied the same entries", || {
        let read = |id| hosted.at(id, |it| read_status(it, "/status?digest"))["registry"].clone();
        Some([1, 2].map(read)).filter(|[first, second]| first["applied"] == second["applied"])
    });
    assert_eq!(digests[0], digests[1]);
    assert_same_links(hosted, 1);
}

/// Moves the data to its own file system, and fills most of that with a damaged registry image.
const SMALL_DISK: &str = "
systemctl stop emnetchain
mv /var/lib/emnetchain data; mkdir /var/lib/emnetchain
mount -t tmpfs tmpfs /var/lib/emnetchain
cp -a data/. /var/lib/emnetchain
systemctl start emnetchain
mkdir /var/lib/emnetchain/registry.bad-1
fallocate -l 100M /var/lib/emnetchain/registry.bad-1/db
";

fn free_a_full_disk(hosted: &mut Hosted) {
    hosted.follow(3, SMALL_DISK);
    hosted.fill_disk(3, "/var/lib/emnetchain");
    let (mut instance, mut number) = (hosted.take(3), 100);
    let status = eventually("the disk is full", || {
        for _ in 0..20 {
            number += 1;
            let mut client = hosted.at(1, |it| TcpStream::connect(it.chain())).unwrap();
            client.write_all(Member(number).connect().as_bytes()).unwrap();
        }
        instance.wait_within(Duration::ZERO)
    });
    assert_eq!(status.code(), Some(74), "{}", instance.log());
    assert!(hosted.recover_from_full_disk(3).contains("registry.bad-1"));
    assert_same_links(hosted, 3);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_single_instance_is_restored_from_its_snapshot_or_a_backup() {
    let mut hosted = Hosted::with(0, &[]);
    INSTANCES.into_iter().for_each(|id| hosted.kill(id));
    hosted.follow(
        1,
        "sed -i '/^raft_/d; /^initial_cluster/d' /etc/emnetchain/emnetchain.toml
         rm -r /var/lib/emnetchain; systemctl start emnetchain",
    );
    drop(hosted.at(1, |instance| chain(instance, &MEMBERS)));
    // Taking a backup also writes the snapshot from which the instance will recover.
    let (file, _) = back_up(&mut hosted, 1);
    hosted.follow(1, "systemctl stop emnetchain; rm -r /var/lib/emnetchain/raft");
    let [commands] = section("When a data directory is refused");
    assert!(hosted.follow(1, &commands).contains("refused: 78"));
    assert_same_links(&hosted, 1);

    copy(&hosted, (1, &file), (1, "chain.backup"));
    let [stop, restore, _, _, _] = section("Restore");
    hosted.follow(1, &format!("rm -r /var/lib/emnetchain.*\n{stop}{restore}"));
    hosted.follow(1, "systemctl start emnetchain");
    assert_same_links(&hosted, 1);
}
