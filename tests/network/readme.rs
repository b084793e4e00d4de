//! The README from top to bottom, and the manual's other walk-throughs on one machine.

use tempfile::TempDir;

use crate::{
    manual::{blocks, page, quick_start},
    support::{
        eventually,
        net::{Access, Host, Net},
        privileged::require,
        python::{PAGES, wheel_python},
        repaired, told,
    },
    terminal::{Terminal, WELCOMED},
};

/// The path of the URL at which the README's chat and program meet.
const CHAT_ROOM: &str = "/chat";

fn wait_for_clients(host: &Host, count: u32) {
    eventually(&format!("the service has {count} clients"), || {
        let metrics = host.shell("curl --noproxy '*' --silent http://127.0.0.1:9180/metrics");
        metrics.contains(&format!("\nemnetchain_clients {count}\n")).then_some(())
    });
}

#[test]
#[ignore = "needs root, nft, dnsmasq, python3, maturin, nc"]
fn the_readme_works_from_top_to_bottom_twice() {
    require(&["nc", "curl"]);
    wheel_python();
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let host = net.add(1, Access::Server);
    let open = |typed: &str| crate::terminal::open_shell(host, dir.path(), typed);
    let readme = page("README.md");
    let [run, test, dev, chat, connects, reconnects] = quick_start();
    // CI runs this command anyway, so only its text is checked here.
    assert_eq!(test, "cargo test\n");
    // Only count these pages' install blocks: the tests take the clients from the checkout.
    for client in ["build/rust.md", "clients/native/README.md", "clients/web/README.md"] {
        blocks::<1>(&page(&format!("proto-docs/{client}")), "shell");
    }
    // With `exec`, closing the terminal waits until the service has exited and freed its ports.
    let start_cluster = || {
        let cluster = open(&format!("exec {dev}"));
        cluster.expect("The cluster is ready");
        cluster
    };

    for _ in 0..2 {
        let service = open(&format!("exec {run}"));
        service.expect("HTTP Server listening on 127.0.0.1:9180");
        interrupt(service);
        let cluster = start_cluster();
        follow_chat(host, open, &readme, &chat);
        follow_failover(host, open, &cluster, &chat);
        follow_connects(host, open, &connects);
        interrupt(cluster);
        let cluster = start_cluster();
        follow_reconnects(host, open, &readme, &reconnects);
        interrupt(cluster);
    }
}

/// The steps end by dropping the room, so that a reader can repeat them.
#[test]
#[ignore = "needs root, nft, dnsmasq, nc"]
fn the_netcat_steps_of_the_readme_work_a_second_time() {
    require(&["nc", "curl"]);
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let host = net.add(1, Access::Server);
    let open = |typed: &str| crate::terminal::open_shell(host, dir.path(), typed);
    let [_, _, dev, _, connects, reconnects] = quick_start();
    let cluster = open(&format!("exec {dev}"));
    cluster.expect("The cluster is ready");
    for _ in 0..2 {
        follow_connects(host, open, &connects);
        open("EMNetChain explain 127.0.0.1:1222").succeed().expect("linked with 127.0.0.1:1225");
        follow_reconnects(host, open, &page("README.md"), &reconnects);
    }
    interrupt(cluster);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, nc"]
fn the_walk_throughs_of_plain_json_and_of_a_local_cluster_work() {
    require(&["nc", "curl"]);
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let host = net.add(1, Access::Server);
    let open = |typed: &str| crate::terminal::open_shell(host, dir.path(), typed);
    let [run, ..] = quick_start();
    let by_hand = blocks(&page("proto-docs/plain-json.md"), "shell");
    let [cluster, at_first, failover] = blocks(&page("deploy/local-cluster.md"), "shell");
    let service = open(&run);
    service.expect("HTTP Server listening");

    follow_by_hand(host, open, &by_hand);

    let instances = open(&cluster);
    instances.expect("leader");
    let ada = open(&at_first);
    ada.expect(WELCOMED);
    instances.type_line(failover.trim_end());
    ada.expect("* bob ");
    ada.type_line("still here");
    instances.expect("ada: still here");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, nc"]
fn the_readmes_first_command_serves_a_node_and_plain_json_clients_in_one_room() {
    require(&["nc"]);
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let host = net.add(1, Access::Server);
    let open = |typed: &str| crate::terminal::open_shell(host, dir.path(), typed);
    let [run, _, _, chat, connects, _] = quick_start();
    let service = open(&run);
    service.expect("HTTP Server listening");
    let node = open(&chat.replace(CHAT_ROOM, ""));
    node.expect(WELCOMED);
    let mut commands = connects.lines();
    let first = open(commands.next().unwrap());
    wait_for_clients(host, 2);
    // The node has joined earlier, but is not the first client's neighbour.
    let at_the_only_instance = commands.next().unwrap().replace(" 8083 ", " 8081 ");
    open(&at_the_only_instance).expect(&told("tail", "127.0.0.1:1222"));
    first.expect(&told("head", "127.0.0.1:1225"));
    assert!(!first.output().contains(r#""part":"tail""#), "{}", first.output());
}

fn follow_chat(host: &Host, open: impl Fn(&str) -> Terminal, readme: &str, chat: &str) {
    let [first, middle, last] = [1, 2, 3].map(|count| {
        let terminal = open(chat);
        wait_for_clients(host, count);
        terminal
    });
    last.expect_times("ada is here", 2);
    interrupt(middle);
    last.expect("ada left");
    first.type_line("hello");
    last.expect("ada: hello");

    let [example] = blocks(readme, "python");
    let mut command = host.command(wheel_python());
    command.args(["-Iu", "-c", &example]);
    let program = Terminal::start(command);
    first.expect("hello, ada");
    first.type_line("thanks");
    program.expect("b'ada: thanks'");
    interrupt(program);

    let mut command = host.command(wheel_python());
    let url = format!("emnet://127.0.0.1{CHAT_ROOM}");
    command.args(["-I", &format!("{PAGES}/examples/greet.py"), &url]);
    let program = Terminal::start(command);
    first.expect("hello, you");
    first.type_line("welcome");
    program.expect("b'ada: welcome'");
    interrupt(program);

    let debugging = page("proto-docs/build/debugging.md");
    let pass = open(debugging.lines().find_map(|line| line.strip_prefix("$ ")).unwrap());
    pass.expect("3 nodes there and back");
    [first, last, pass].into_iter().for_each(interrupt);
    wait_for_clients(host, 0);
}

/// Chats before, during and after the death of the leader.
fn follow_failover(host: &Host, open: impl Fn(&str) -> Terminal, cluster: &Terminal, chat: &str) {
    let [ada, bob] = ["ada", "bob"].map(|name| open(&chat.replace("ada", name)));
    wait_for_clients(host, 2);
    let talk = |line: &str| {
        ada.type_line(line);
        bob.expect(&format!("ada: {line}"));
        bob.type_line(line);
        ada.expect(&format!("bob: {line}"));
    };
    talk("before");

    let output = cluster.output();
    let pid = output.split_once("kill -9 ").unwrap().1.split_whitespace().next().unwrap();
    open(&format!("kill -9 {pid}")).succeed();
    talk("during");
    cluster.expect_times("is the leader", output.matches("is the leader").count() + 1);
    // The first "is ready" was for the cluster's start, and the second is for the restart.
    cluster.expect_times(" is ready", 2);
    talk("after");

    [ada, bob].into_iter().for_each(interrupt);
    wait_for_clients(host, 0);
}

fn follow_connects(host: &Host, open: impl Fn(&str) -> Terminal, connects: &str) {
    let clients = Vec::from_iter((1..).zip(connects.lines()).map(|(count, line)| {
        let client = open(line);
        wait_for_clients(host, count);
        client
    }));
    assert_eq!(clients.len(), 3);
    clients[0].expect(&told("head", "127.0.0.1:1225"));
    clients[1].expect(&told("tail", "127.0.0.1:1222"));
    clients[1].expect(&told("head", "127.0.0.1:1227"));
    clients[2].expect(&told("tail", "127.0.0.1:1224"));
}

/// The repair ids differ, so only a chain that has survived the restart can link the two sockets.
fn follow_reconnects(host: &Host, open: impl Fn(&str) -> Terminal, readme: &str, requests: &str) {
    let [replies] = blocks(readme, "text");
    let clients = Vec::from_iter(requests.lines().map(&open));
    assert_eq!([clients.len(), replies.lines().count()], [2, 2]);
    for (client, reply) in clients.iter().zip(replies.lines()) {
        client.expect(reply);
    }

    let command = readme.split_once("Afterwards, `cargo run -- ").unwrap().1;
    open(&format!("EMNetChain {}", command.split_once('`').unwrap().0)).succeed();
    wait_for_clients(host, 0);
}

/// Presses Ctrl-C, and waits for the exit.
fn interrupt(mut terminal: Terminal) {
    terminal.signal("INT");
    terminal.close();
}

fn follow_by_hand(host: &Host, open: impl Fn(&str) -> Terminal, blocks: &[String; 5]) {
    let first = open(&blocks[0]);
    wait_for_clients(host, 1);
    assert_eq!(first.output(), "");
    let second = open(&blocks[1]);
    first.expect(&told("head", "127.0.0.1:1225"));
    second.expect(&told("tail", "127.0.0.1:1222"));
    let third = open(&blocks[2]);
    third.expect(&told("tail", "127.0.0.1:1224"));
    drop((first, third));
    let (first, third) = (open(&blocks[3]), open(&blocks[4]));
    first.expect(&repaired("127.0.0.1:1227"));
    third.expect(&repaired("127.0.0.1:1222"));
    open("EMNetChain explain 127.0.0.1:1222").succeed().expect("127.0.0.1:1227");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_readmes_first_command_serves_nodes_behind_nats_even_if_the_stun_port_is_taken() {
    let [run, ..] = quick_start();
    let run = run.replace("127.0.0.1", "0.0.0.0");
    for taken in [0, 3478] {
        let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
        let host = net.add(1, Access::Server);
        let _other = host.within(|| std::net::UdpSocket::bind(("0.0.0.0", taken))).unwrap();
        let service = crate::terminal::open_shell(host, dir.path(), &run);
        service.expect("HTTP Server listening");
        let chats = [11, 12].map(|site| {
            Terminal::start(crate::terminal::chat(
                net.add(site, Access::Home),
                "host1.test",
                "node",
            ))
        });
        crate::joining::assert_linked(&chats);
    }
}
