//! The main job: three instances under one DNS name serve netcat, the plain JSON example, Python
//! and Node.js, through a killed leader and a restart of all. All clients use the default room.

use crate::{
    hosted::{Hosted, INSTANCES},
    support::{
        eventually,
        net::{Access, SERVICE_NAME},
        privileged::require,
        python::{PLAIN_EXAMPLE, wheel_python},
        repaired, told,
    },
    terminal::{Terminal, open_shell},
    web::browser::{PACKAGE, build_package},
};

const PYTHON_SITE: u8 = 10;
const NODEJS_SITE: u8 = 11;
const NETCAT_SITE: u8 = 12;
const EXAMPLE_SITES: [u8; 4] = [13, 14, 15, 16];

/// Both chats broadcast the lines of their input, and print what they receive.
const PYTHON_CHAT: &str = "
import sys, threading, emnetchain
with emnetchain.BlockingNode(sys.argv[1]) as node:
    threading.Thread(target=lambda: [node.broadcast(line.encode()) for line in sys.stdin]).start()
    for event in node:
        print(event, flush=True)";

const NODEJS_CHAT: &str = "
import { createInterface } from 'node:readline';
import { join } from 'emnetchain';
await using node = await join(process.argv[1]);
console.log(`joined as ${node.id}`);
createInterface(process.stdin).on('line', (line) => node.broadcast(line));
for await (const event of node) console.log(event);";

fn start_nodejs(hosted: &Hosted) -> Terminal {
    let mut command = hosted.net.host(NODEJS_SITE).command("env");
    command.args(["-C", PACKAGE, "node", "--input-type=module", "--eval", NODEJS_CHAT]);
    let chat = Terminal::named("Node.js", command.arg(format!("ws://{SERVICE_NAME}:8081")));
    chat.expect("joined as n");
    chat
}

fn netcat(hosted: &Hosted, port: u16, request: &str) -> Terminal {
    let typed = format!("nc {SERVICE_NAME} {port} <<< '{request}'");
    open_shell(hosted.net.host(NETCAT_SITE), &hosted.home(1), &typed)
}

/// Joins a plain JSON client whose head has this port, and whose tail the next.
fn connect(hosted: &Hosted, head: u16) -> Terminal {
    let (ip, tail) = (hosted.net.ip(NETCAT_SITE), head + 1);
    let request = format!(r#"{{"msg":"CONNECT","head":"{ip}:{head}","tail":"{ip}:{tail}"}}"#);
    netcat(hosted, 8081, &request)
}

/// Starts the plain JSON example behind a home router, and waits until it has joined.
fn start_example(hosted: &mut Hosted, site: u8) -> Terminal {
    hosted.add_client(site, Access::Home);
    let clients = hosted.metric(1, "clients");
    let mut command = hosted.net.host(site).command("python3");
    command.args(["-I", PLAIN_EXAMPLE]);
    command.args([8081, 8080, 3478].map(|port| format!("{SERVICE_NAME}:{port}")));
    let example = Terminal::named(&format!("plain.py at {site}"), &mut command);
    eventually("it has joined", || (hosted.metric(1, "clients") > clients).then_some(()));
    example
}

/// Has netcat ping an example from this UDP port. The example would report a silent neighbour, and
/// the service would then bypass the netcat clients.
fn ping_head_of(hosted: &Hosted, example: &Terminal, port: u16) -> Terminal {
    let output = example.output();
    let head = output.split_once("and the head ").unwrap().1.lines().next().unwrap();
    let head = head.replace(':', " ");
    let typed = format!("while echo PING; do sleep 0.5; done | nc -u -p {port} {head}");
    let pings = open_shell(hosted.net.host(NETCAT_SITE), &hosted.home(1), &typed);
    example.expect(&format!("head: linked with {}:{port}", hosted.net.ip(NETCAT_SITE)));
    pings
}

/// Waits until two examples, given with their sites, are neighbours.
fn expect_link(hosted: &Hosted, earlier: &(u8, Terminal), later: &(u8, Terminal)) {
    earlier.1.expect(&format!("head: linked with {}:", hosted.net.ip(later.0)));
    later.1.expect(&format!("tail: linked with {}:", hosted.net.ip(earlier.0)));
}

fn talk(one: &Terminal, other: &Terminal, text: &str) {
    for (sender, recipient) in [(one, other), (other, one)] {
        let line = format!("{text}, from {}", sender.name);
        sender.type_line(&line);
        recipient.expect(&line);
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, nc, python3, maturin, npm, clang"]
fn plain_json_clients_and_nodes_are_served_through_a_killed_leader_and_a_restart() {
    require(&["nc"]);
    build_package();
    wheel_python();
    let mut hosted = Hosted::new(20);
    hosted.add_client(PYTHON_SITE, Access::Home);
    hosted.add_client(NODEJS_SITE, Access::Home);
    hosted.add_client(NETCAT_SITE, Access::Public);
    let ip = hosted.net.ip(NETCAT_SITE);
    let socket = |port: u16| format!("{ip}:{port}");

    // The two kinds of client join in turn, and still form a chain each.
    let nodejs = start_nodejs(&hosted);
    eventually("it has joined", || (hosted.metric(1, "clients") > 0.0).then_some(()));
    let examples = EXAMPLE_SITES.map(|site| (site, start_example(&mut hosted, site)));
    examples.array_windows().for_each(|[earlier, later]| expect_link(&hosted, earlier, later));
    let [ada, bob, cy, dan] = examples;
    let mut command = hosted.net.host(PYTHON_SITE).command(wheel_python());
    command.args(["-Ic", PYTHON_CHAT, &format!("emnet://{SERVICE_NAME}")]);
    let python = Terminal::named("Python", &mut command);
    nodejs.expect_times("type: 'joined'", 2);
    talk(&python, &nodejs, "at first");
    talk(&ada.1, &dan.1, "at first");
    let first = connect(&hosted, 1222);
    first.expect(&format!(r#""part":"tail","ip":"{}:"#, hosted.net.ip(dan.0)));
    let _pings = ping_head_of(&hosted, &dan.1, 1223);
    let second = connect(&hosted, 1224);
    second.expect(&told("tail", &socket(1222)));

    let leads = |id: &u8| hosted.metric(*id, "raft_is_leader") > 0.0;
    let leader = eventually("an instance leads", || INSTANCES.into_iter().find(leads));
    hosted.kill(leader);
    talk(&python, &nodejs, "without the leader");
    let third = connect(&hosted, 1226);
    third.expect(&told("tail", &socket(1224)));
    bob.1.succeed();
    expect_link(&hosted, &ada, &cy);
    talk(&ada.1, &dan.1, "after a farewell");

    INSTANCES.into_iter().filter(|id| *id != leader).for_each(|id| hosted.kill(id));
    INSTANCES.into_iter().for_each(|id| hosted.start(id));
    hosted.wait_ready();
    talk(&python, &nodejs, "after the restart");
    assert!(!nodejs.output().contains("type: 'left'"), "{}", nodejs.output());
    let newcomer = start_nodejs(&hosted);
    talk(&python, &newcomer, "with a newcomer");
    // Those lines may have come through the service.
    python.expect("Up(part='head'");
    drop(newcomer);

    // In both repairs the ids differ, so only the stored chain can link the neighbours.
    drop(cy);
    expect_link(&hosted, &ada, &dan);
    talk(&ada.1, &dan.1, "after a crash");
    let [first, third] = [(1, 1222), (2, 1227)].map(|(id, port)| {
        let request = format!(r#"{{"msg":"RECONNECT","id":"{id}","ip":"{ip}:{port}"}}"#);
        netcat(&hosted, 8080, &request)
    });
    first.expect(&repaired(&socket(1227)));
    third.expect(&repaired(&socket(1222)));
    assert!(!python.output().contains("UNREACHABLE"), "{}", python.output());
}
