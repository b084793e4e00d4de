//! `EMNetChain dev` with real processes. It takes the standard ports, so each test has its own
//! network namespace.

use std::{
    fs,
    net::{TcpListener, UdpSocket},
    path::PathBuf,
    process::Command,
};

use tempfile::TempDir;

use crate::support::{
    eventually,
    net::{Access, Net},
    process::{Terminal, signal_pid},
};

/// A machine with an empty working directory.
struct Laptop {
    net: Net,
    dir: TempDir,
}

impl Laptop {
    fn new() -> Self {
        let mut net = Net::new();
        net.add(1, Access::Server);
        Self { net, dir: TempDir::new().unwrap() }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.net.host(1).command("env");
        command.arg("-C").arg(self.dir.path()).arg(env!("CARGO_BIN_EXE_EMNetChain"));
        command.args(arguments);
        command
    }

    fn run(&self, arguments: &[&str]) -> Terminal {
        Terminal::named(&arguments.join(" "), &mut self.command(arguments))
    }

    fn start_cluster(&self) -> Terminal {
        let dev = self.run(&["dev"]);
        dev.expect("Press Ctrl-C");
        dev
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

/// Returns the instance and the process id of each line that names both and contains `text`.
fn announced(dev: &Terminal, text: &str) -> Vec<(u64, u32)> {
    let parse = |line: &str| {
        let id = line.strip_prefix("instance ")?.split(' ').next()?.parse().ok()?;
        Some((id, line.split_once("(pid ")?.1.split_once(')')?.0.parse().ok()?))
    };
    dev.output().lines().filter(|line| line.contains(text)).filter_map(parse).collect()
}

fn pid_of(dev: &Terminal, instance: u64) -> u32 {
    announced(dev, "started").into_iter().rfind(|(id, _)| *id == instance).unwrap().1
}

fn leader(dev: &Terminal) -> (u64, u32) {
    announced(dev, "is the leader").pop().unwrap()
}

/// An orphan that has exited stays a zombie in a container whose first process does not reap. Its
/// main thread becomes a zombie while other threads may still hold its ports, so all threads count.
fn is_any_instance_running(dev: &Terminal) -> bool {
    announced(dev, "started").iter().any(|(_, pid)| {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let mut stats = threads.flat_map(|it| fs::read_to_string(it.path().join("stat")));
        stats.any(|stat| !stat.contains(") Z "))
    })
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn nodes_keep_talking_while_instances_are_killed_one_at_a_time() {
    let laptop = Laptop::new();
    let dev = laptop.start_cluster();
    for (chain, http) in [(8081, 9180), (8083, 9181), (8085, 9182)] {
        let host = "127.0.0.1";
        dev.expect(&format!(
            "emnet://{host}:{chain}  ws://{host}:{chain}  http://{host}:{http}/\n"
        ));
    }
    dev.expect("CONNECT to port 8081, 8083 or 8085,\nand RECONNECT to port 8080, 8082 or 8084.");
    laptop.run(&["doctor", "ws://127.0.0.1:8081", "--origin", "http://localhost"]).expect_exit(0);
    let [ada, bob] = ["ada", "bob"].map(|name| {
        let node = laptop.run(&["node", "emnet://127.0.0.1", "--stdin", "--name", name]);
        node.expect("you joined");
        node
    });
    ada.expect("bob joined");

    let (first, _) = leader(&dev);
    for victim in [first, first % 3 + 1, (first + 1) % 3 + 1] {
        signal_pid(pid_of(&dev, victim), "KILL");
        dev.expect(&format!("instance {victim} exited (signal: 9 (SIGKILL)); restarting it in 3"));
        eventually("another instance leads", || (leader(&dev).0 != victim).then_some(()));
        ada.type_line(&format!("without {victim}"));
        bob.expect(&format!("ada: without {victim}"));
        dev.expect(&format!("instance {victim} is ready"));
    }

    let (id, pid) = leader(&dev);
    assert_eq!(pid, pid_of(&dev, id));
    let _carol = laptop.run(&["node", "emnet://127.0.0.1", "--stdin", "--name", "carol"]);
    for node in [ada, bob] {
        node.expect("carol joined");
        assert!(!node.output().contains(" left ("));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn instances_exit_when_dev_ends_and_keep_their_data() {
    let laptop = Laptop::new();
    for name in ["KILL", "INT", "TERM"] {
        let mut dev = laptop.start_cluster();
        if name == "KILL" {
            laptop.run(&["chain", "create", "kept"]).expect_exit(0);
            dev.signal(name);
            eventually("the instances exit", || (!is_any_instance_running(&dev)).then_some(()));
            continue;
        }
        laptop.run(&["chain", "list"]).expect("kept");
        signal_pid(pid_of(&dev, 2), "STOP");
        dev.signal(name);
        dev.expect_exit(0);
        assert!(!is_any_instance_running(&dev));
        assert!(dev.output().ends_with("The cluster has stopped.\n"));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_settings_and_the_data_of_a_normal_instance_are_left_alone() {
    let laptop = Laptop::new();
    let mut command = laptop.command(&["dev"]);
    command.envs([
        ("EMNETCHAIN_CONFIG", "missing.toml"),
        ("EMNETCHAIN_DATA_DIR", "real-data"),
        ("EMNETCHAIN_HTTP_ADDR", "off"),
        ("EMNETCHAIN_ADMIN_TOKEN_FILE", "missing.token"),
        ("EMNETCHAIN_GATHER", "nonsense"),
    ]);
    let dev = Terminal::spawn(&mut command);
    dev.expect("The cluster is ready");
    let created = fs::read_dir(&laptop.dir).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(Vec::from_iter(created), ["emnetchain-dev"]);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn dev_avoids_ports_in_use_and_reuses_its_raft_ports_next_time() {
    let laptop = Laptop::new();
    let host = laptop.net.host(1);
    let tcp = [8080, 8083, 7182]
        .map(|port| host.within(|| TcpListener::bind(("127.0.0.1", port))).unwrap());
    let udp = host.within(|| UdpSocket::bind("127.0.0.1:3478")).unwrap();
    let mut dev = laptop.start_cluster();
    dev.expect("TCP port 8080 is in use, so instance 1 takes port 8180 for RECONNECT.\n");
    dev.expect("CONNECT to port 8081, 8183 or 8085,\nand RECONNECT to port 8180, 8082 or 8084.");
    laptop.run(&["room", "create", "kept"]).expect_exit(0);
    laptop.run(&["backup", "it.backup", "--http-addr=127.0.0.1:9182"]).expect_exit(0);
    dev.expect("Access tokens are optional here (--access-tokens optional).");
    let [ada, bob] = [("ada", "emnet://127.0.0.1"), ("bob", "ws://127.0.0.1:8183")]
        .map(|(name, url)| laptop.run(&["node", url, "--stdin", "--name", name]));
    bob.expect("* ada ");
    ada.type_line("hello");
    bob.expect("ada: hello");

    laptop.run(&["dev"]).exits(71, &["TCP port 7181 is in use", "another `EMNetChain dev`"]);

    dev.signal("TERM");
    dev.expect_exit(0);
    drop((tcp, udp));
    let dev = laptop.start_cluster();
    assert!(!dev.output().contains("is in use"));
    laptop.run(&["room", "list"]).expect("kept");
    laptop.run(&["cluster", "members"]).expect("127.0.0.1:7282");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_broken_instance_is_restarted_with_backoff_and_the_next_dev_run_fails() {
    let laptop = Laptop::new();
    let mut dev = laptop.start_cluster();
    signal_pid(pid_of(&dev, 3), "KILL");
    fs::write(laptop.path("emnetchain-dev/instance-3/identity.json"), "damaged").unwrap();
    dev.expect("instance 3 exited (exit status: 78); restarting it in 6 s\n  ./emnetchain-dev/");
    dev.signal("TERM");
    dev.expect_exit(0);

    let mut dev = laptop.run(&["dev"]);
    dev.expect_exit(78);
    dev.expect("instance 3 failed to start");
    dev.expect("identity.json");
    assert!(!is_any_instance_running(&dev));
}
