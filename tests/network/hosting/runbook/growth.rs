//! "From one server to a cluster": a server with stored rooms grows into three instances under one
//! DNS name, one of them behind a slow line. The cluster must then keep serving through failures.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, SocketAddr, TcpStream},
};

use emnetchain_common::base::clock;

use super::{MEMBERS, assert_same_links, cluster_id, expect_voters, section, status};
use crate::{
    hosted::{Hosted, INSTANCES},
    links::node::Node,
    manual::{blocks, page},
    support::{
        Client, chain, eventually,
        net::{Access, SERVICE_NAME},
        operator::read_status,
        reconnect, repaired, told,
    },
};

const PAGE: &str = "deploy/one-to-cluster.md";

/// The rooms that have a state, and the size of each state.
const ROOMS: usize = 150;
const STATE_BYTES: usize = 16_000;

/// The instance behind the thin line, and the rate of that line.
const THIN: u8 = 3;
const THIN_BITS_PER_SECOND: u64 = 2_000_000;

/// The site of the clients.
const CLIENTS: u8 = 10;

/// Runs a command for each room, whose name is `$room`. The file `$state` has the room's state.
fn for_each_room(hosted: &Hosted, id: u8, command: &str) {
    for number in 0..ROOMS {
        let names = format!("room=room-{number}; state=../../host1.test/home/$room");
        hosted.run(id, &format!("{names}\n{command}"));
    }
}

fn start_single_server() -> Hosted {
    // By default, each stop would wait for clients that have no other instance to move to.
    let hosted = Hosted::single_server(&["--shutdown-deadline", "1s"]);
    drop(hosted.at(1, |instance| chain(instance, &MEMBERS)));
    hosted
}

/// Returns the addresses of the service's name that accept connections, as a client finds them.
fn servers(hosted: &Hosted, port: u16) -> Vec<SocketAddr> {
    let host = hosted.net.host(CLIENTS);
    let records = host.shell(&format!("getent ahostsv4 {SERVICE_NAME}"));
    let ips = records.lines().filter_map(|line| line.split(' ').next()?.parse().ok());
    let addresses = BTreeSet::<IpAddr>::from_iter(ips).into_iter().map(|ip| (ip, port).into());
    addresses.filter(|it: &SocketAddr| host.within(|| TcpStream::connect(it).is_ok())).collect()
}

/// Links a new pair of plain JSON clients through each running instance and the next, and repairs
/// their link. `round` keeps their sockets apart from those of earlier calls.
fn assert_serves(hosted: &Hosted, running: &[u8], round: usize) {
    let [chains, repairs] = [8081, 8080].map(|port| servers(hosted, port));
    assert_eq!(chains.len(), running.len());
    let say = |servers: &[SocketAddr], number: usize, text: String| {
        hosted.net.host(CLIENTS).within(|| Client::say(servers[number % servers.len()], text))
    };
    for (number, id) in running.iter().enumerate() {
        let port = |offset| 2000 + 100 * round + 4 * number + offset;
        let [head, tail, next_head, next_tail] =
            [0, 1, 2, 3].map(|offset| format!("{}:{}", hosted.net.ip(CLIENTS), port(offset)));
        let connect = |head: &str, tail: &str| {
            format!(r#"{{"msg":"CONNECT","head":"{head}","tail":"{tail}"}}"#)
        };
        let clients = || status(hosted, *id)["chains"]["clients"].as_u64();
        let before = clients();
        let mut first = say(&chains, number, connect(&head, &tail));
        eventually("the first client has joined", || (clients() > before).then_some(()));
        let mut second = say(&chains, number + 1, connect(&next_head, &next_tail));
        assert_eq!(second.object(), told("tail", &head));
        while first.object() != told("head", &next_tail) {}

        let repair = format!("{round}-{number}");
        let mut first = say(&repairs, number, reconnect(&repair, &head));
        let mut second = say(&repairs, number + 1, reconnect(&repair, &next_tail));
        assert_eq!((first.object(), second.object()), (repaired(&next_tail), repaired(&head)));
    }
    running.iter().for_each(|id| assert_same_links(hosted, *id));
    eventually("the registries are equal", || {
        let read = |id: &u8| hosted.at(*id, |it| read_status(it, "/status?digest"));
        let registries = running.iter().map(|id| read(id)["registry"].to_string());
        (BTreeSet::from_iter(registries).len() == 1).then_some(())
    });
}

/// Waits until a learner has caught up with instance 1. Times out only if it stops progressing.
fn watch_catching_up(hosted: &Hosted, id: u8) {
    let applied = |id| status(hosted, id)["applied_index"].as_u64();
    let (goal, mut reached) = (applied(1), None);
    while reached < goal {
        let before = reached;
        reached = eventually("it makes progress", || Some(applied(id)).filter(|it| *it > before));
    }
}

/// Follows the page, and calls `after_restart` before it adds the instances.
fn grow(hosted: &mut Hosted, after_restart: impl FnOnce(&Hosted)) {
    let [prepare, certify, listen, add, promote] = blocks(&page(PAGE), "shell");
    let cluster = cluster_id(hosted);
    [2, 3].into_iter().for_each(|id| hosted.add_host(id));
    hosted.net.shape(THIN, THIN_BITS_PER_SECOND);
    assert!(hosted.follow(1, &prepare).contains(&format!("cluster   {cluster}\n")));
    hosted.run_in_checkout(&certify.replace("CLUSTER", &cluster));
    hosted.follow(1, &listen.replace("CLUSTER", &cluster));
    after_restart(hosted);
    hosted.follow(1, &add);
    let began = clock::now();
    for id in [2, 3] {
        hosted.install(id, &format!("cluster_id = \"{cluster}\"\n"));
    }
    [2, 3].into_iter().for_each(|id| watch_catching_up(hosted, id));
    hosted.follow(1, &promote);
    expect_voters(hosted, &[1, 2, 3]);
    eprintln!("=> all three serve after {:.1?}", clock::now() - began);
    hosted.net.name(&INSTANCES);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn one_server_grows_into_a_cluster_that_survives_failures() {
    let mut hosted = start_single_server();
    hosted.net.add(CLIENTS, Access::Public);
    let random = format!("head -c {} /dev/urandom | base64 -w 0", STATE_BYTES / 4 * 3);
    for_each_room(
        &hosted,
        1,
        &format!("{random} > $state; EMNetChain room set-state $room $state"),
    );
    assert_serves(&hosted, &[1], 0);

    grow(&mut hosted, |_| {});
    assert_serves(&hosted, &INSTANCES, 1);

    let leader = eventually("there is a leader", || status(&hosted, 1)["leader"].as_u64());
    let others = Vec::from_iter(INSTANCES.into_iter().filter(|id| u64::from(*id) != leader));
    hosted.kill(leader as u8);
    eventually("another instance leads", || {
        status(&hosted, others[0])["leader"].as_u64().filter(|id| *id != leader)
    });
    hosted.wait_ready();
    assert_serves(&hosted, &others, 2);

    let [stop, start] = section("Stop and start all");
    INSTANCES.into_iter().for_each(|id| _ = hosted.follow(id, &stop));
    INSTANCES.into_iter().for_each(|id| _ = hosted.follow(id, &start));
    expect_voters(&hosted, &[1, 2, 3]);
    assert_serves(&hosted, &INSTANCES, 3);
    for_each_room(&hosted, THIN, r#"[ "$(EMNetChain room state $room)" = "$(cat $state)" ]"#);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn members_that_joined_one_server_by_its_address_outlive_it() {
    let mut hosted = Hosted::single_server(&[]);
    let url = format!("emnet://{}", hosted.net.ip(1));
    let start = |hosted: &mut Hosted, site, url: &str| {
        hosted.add_client(site, Access::Home);
        let mut node = Node::start(hosted.net.host(site), &[url, "--members"]);
        node.wait_joined().expect("it joins");
        node
    };
    let mut members = [CLIENTS, CLIENTS + 1].map(|site| start(&mut hosted, site, &url));
    grow(&mut hosted, |hosted| {
        // Otherwise the members could return late enough to find the new instances in HELLO.
        eventually("both have resumed", || {
            (hosted.metric(1, "v2_resumes_total") >= 2.0).then_some(())
        });
    });
    hosted.kill(1);
    eventually("both have resumed elsewhere", || {
        let resumes = [2, 3].map(|id| hosted.metric(id, "v2_resumes_total"));
        (resumes.iter().sum::<f64>() >= 2.0).then_some(())
    });
    let mut newcomer = start(&mut hosted, CLIENTS + 2, SERVICE_NAME);
    let line = newcomer.say("");
    for member in &mut members {
        assert!(member.hear(&line).is_some(), "{:#?}", member.events());
        let events = member.events();
        assert!(events.iter().all(|(_, event)| event["event"] != "left"), "{events:#?}");
        let (_, host) = events.iter().find(|(_, event)| event["event"] == "host").unwrap();
        assert!(newcomer.wait_for(|event| event == host).is_some(), "the host keeps its epoch");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_single_server_refuses_a_list_of_three_instances_and_names_the_growth_guide() {
    let mut hosted = start_single_server();
    let list = "--initial-cluster 1=host1.test:7000,2=host2.test:7000,3=host3.test:7000";
    hosted.follow(
        1,
        &format!(
            "EMNetChain backup single.backup; systemctl stop emnetchain
             EMNetChain restore single.backup --data-dir restored --node-id 1
             cp -r /var/lib/emnetchain original; EMNetChain cluster certs certs {list}"
        ),
    );
    let title = fs::read_to_string(format!("{}/{PAGE}", crate::manual::ROOT)).unwrap();
    let title = title.lines().next().unwrap().trim_start_matches("# ");
    let tls = "--raft-tls-ca certs/ca.pem --raft-tls-cert certs/node-1.pem \
               --raft-tls-key certs/node-1.key";
    for data in ["original", "restored"] {
        for (security, code) in [("--insecure-cluster", 78), (tls, 2)] {
            let start = format!(
                "timeout 20 EMNetChain --config /etc/emnetchain/emnetchain.toml --data-dir {data} \
                 --raft-addr '[::]:7000' {list} {security} || echo exit $?"
            );
            let said = hosted.follow(1, &start);
            for words in [&format!("exit {code}"), title, PAGE] {
                assert!(said.contains(words), "{words:?} in {said}");
            }
        }
    }
}
