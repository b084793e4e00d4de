//! The example of the plain JSON protocol, run as `proto-docs/plain-json.md` describes.

use std::{fs, net::UdpSocket, process::Command};

use tempfile::TempDir;

use crate::support::{
    Client, PATIENCE, Service, free_address, operator,
    privileged::require,
    process::Terminal,
    python::{PAGES, PLAIN_EXAMPLE},
    reconnect, repaired, told,
};

/// An instance that keeps its addresses across a restart.
struct Stage {
    service: Service,
    /// The chain server, the repair server and EMUDP, which are the example's arguments.
    servers: [String; 3],
    dir: TempDir,
}

impl Stage {
    fn new() -> Self {
        let (dir, servers) =
            (TempDir::new().unwrap(), [(); 3].map(|()| free_address().to_string()));
        Self { service: serve(&dir, &servers), servers, dir }
    }

    fn start_again(&mut self) {
        self.service = serve(&self.dir, &self.servers);
    }

    fn join(&self) -> Terminal {
        start_example(&self.servers)
    }

    /// Starts clients in this order, and waits for all their links.
    fn chain<const N: usize>(&self) -> [Terminal; N] {
        let mut count = 0.0;
        let clients = [(); N].map(|()| {
            let client = self.join();
            count += 1.0;
            self.service.expect_metric("emnetchain_clients", count);
            client
        });
        clients.array_windows().for_each(|[earlier, later]| expect_link(earlier, later));
        clients
    }
}

fn serve(dir: &TempDir, [chain, repair, udp]: &[String; 3]) -> Service {
    let flags = vec!["--udp-addr".to_owned(), udp.clone()];
    Service::try_start_at([chain, repair, "127.0.0.1:0"], &[], dir.path(), flags).unwrap()
}

fn start_example(arguments: &[String]) -> Terminal {
    require(&["python3"]);
    // A background job ignores SIGINT, and its children would inherit that. Without `site`, Python
    // finds only its standard library.
    let run = "import runpy, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name='__main__')";
    let mut python = Command::new("python3");
    Terminal::named("plain.py", python.args(["-ISBc", run, PLAIN_EXAMPLE]).args(arguments))
}

/// Returns the address that a client has announced for its head or its tail.
fn socket(client: &Terminal, part: &str) -> String {
    client.expect("* joining with");
    let output = client.output();
    let (_, rest) = output.split_once(&format!("the {part} ")).unwrap();
    rest.split_whitespace().next().unwrap().to_owned()
}

fn expect_link(earlier: &Terminal, later: &Terminal) {
    earlier.expect(&format!("* head: linked with {}\n", socket(later, "tail")));
    later.expect(&format!("* tail: linked with {}\n", socket(earlier, "head")));
}

/// Has each client type a line, which each of the others must print once.
fn chat(clients: &[&Terminal], text: &str) {
    for (number, sender) in clients.iter().enumerate() {
        sender.type_line(&format!("{text} {number}"));
    }
    for (own, client) in clients.iter().enumerate() {
        let line = |number| format!("> {text} {number}\n");
        let others = (0..clients.len()).filter(|number| *number != own);
        others.for_each(|number| _ = client.expect(&line(number)));
        assert_eq!(client.output().matches(&format!("> {text} ")).count(), clients.len() - 1);
    }
}

#[test]
#[ignore = "needs python3"]
fn three_clients_chat_and_ctrl_c_bids_farewell_without_a_traceback() {
    let stage = Stage::new();
    let [ada, bob, cy] = stage.chain();
    chat(&[&ada, &bob, &cy], "hello");
    ada.type_line("gr\u{fc}ezi\x1b[2J");
    cy.expect("> gr\u{fc}ezi[2J\n");

    bob.signal("INT");
    ada.expect("* head: the neighbour has left");
    cy.expect("* tail: the neighbour has left");
    expect_link(&ada, &cy);
    chat(&[&ada, &cy], "without bob");
    assert!(!bob.succeed().output().contains("Traceback"));
}

/// The test is the later neighbour. Its RECONNECT names a socket that the service does not know, so
/// only the farewell's id can pair that socket with the earlier neighbour.
#[test]
#[ignore = "needs python3"]
fn both_neighbours_get_the_same_id_in_the_farewell_and_reconnect_with_it() {
    let stage = Stage::new();
    let [ada, bob] = stage.chain();
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    udp.set_read_timeout(Some(PATIENCE)).unwrap();
    let tail = udp.local_addr().unwrap();
    let connect = format!(r#"{{"msg":"CONNECT","head":"127.0.0.1:1","tail":"{tail}"}}"#);
    let mut joined = Client::say(stage.service.chain(), connect);
    assert_eq!(joined.object(), told("tail", &socket(&bob, "head")));
    let mut datagrams = std::iter::repeat_with(|| {
        let mut buffer = [0; 100];
        let length = udp.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    });
    assert_eq!(datagrams.next().unwrap(), "PING");

    bob.succeed();
    let farewell = datagrams.find(|text| text != "PING").unwrap();
    let id = farewell.strip_prefix("BYE ").unwrap();
    let mut repair = Client::say(stage.service.repair(), reconnect(id, "127.0.0.1:2"));
    assert_eq!(repair.object(), repaired(&socket(&ada, "head")));
}

#[test]
#[ignore = "needs python3"]
fn the_neighbours_of_a_crashed_client_link_with_each_other() {
    let stage = Stage::new();
    let [ada, bob, cy] = stage.chain();
    drop(bob);
    ada.expect("* head: the neighbour is silent");
    expect_link(&ada, &cy);
    chat(&[&ada, &cy], "without bob");
}

#[test]
#[ignore = "needs python3"]
fn a_newcomer_links_after_both_ends_have_crashed() {
    let stage = Stage::new();
    let [first, bob, cy, tip] = stage.chain();
    drop((first, tip));
    bob.expect("* tail: the neighbour is silent");
    cy.expect("* head: the neighbour is silent");
    let newcomer = stage.join();
    expect_link(&cy, &newcomer);
    chat(&[&bob, &cy, &newcomer], "hello");
}

#[test]
#[ignore = "needs python3"]
fn a_repair_and_a_join_wait_for_the_restart_of_the_service() {
    let mut stage = Stage::new();
    let [ada, bob, cy] = stage.chain();
    stage.service.kill();
    chat(&[&ada, &bob, &cy], "the service is down");
    bob.succeed();
    let newcomer = stage.join();
    ada.expect(&format!("* cannot reach {}", stage.servers[1]));
    newcomer.expect(&format!("* cannot reach {}", stage.servers[2]));

    stage.start_again();
    expect_link(&ada, &cy);
    expect_link(&cy, &newcomer);
    chat(&[&ada, &cy, &newcomer], "it is back");
}

#[test]
#[ignore = "needs python3"]
fn a_lone_client_that_the_service_has_forgotten_joins_again() {
    let stage = Stage::new();
    let [ada, bob] = stage.chain();
    bob.succeed();
    let (code, said) = operator::run(&stage.service, &["room", "drop", "default"]);
    assert_eq!(code, 0, "{said}");
    stage.service.expect_metric("emnetchain_clients", 0.0);
    stage.service.expect_metric("emnetchain_clients", 1.0);
    expect_link(&ada, &stage.join());
}

#[test]
#[ignore = "needs python3"]
fn wrong_arguments_and_ctrl_c_without_a_service_print_no_traceback() {
    let usage = start_example(&["127.0.0.1".to_owned()]);
    usage.exits(1, &["usage: plain.py"]);
    let waiting = start_example(&[(); 3].map(|()| free_address().to_string()));
    waiting.expect("* cannot reach");
    waiting.signal("INT");
    assert!(!waiting.succeed().output().contains("Traceback"));
}

#[test]
fn the_example_is_short_and_the_manual_runs_it_as_its_usage_says() {
    let example = fs::read_to_string(PLAIN_EXAMPLE).unwrap();
    assert!(example.lines().count() <= 150 && example.lines().all(|line| line.len() <= 100));
    let servers = "127.0.0.1:8081 127.0.0.1:8080 127.0.0.1:3478";
    let page = fs::read_to_string(format!("{PAGES}/../plain-json.md")).unwrap();
    assert!(example.contains(servers) && page.contains(&format!("examples/plain.py {servers}\n")));
}
