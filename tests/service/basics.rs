//! Black-box tests of what the service does for clients and operators. They use only plain sockets,
//! Unix signals and HTTP GET.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::UdpSocket,
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    process::{Command, Stdio},
};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    Client, Member, PATIENCE, Service, chain, eventually, reconnect, repaired, told,
};

fn five() -> Vec<Member> {
    (0..5).map(Member).collect()
}

#[test]
fn five_clients_are_linked_and_a_graceful_leave_is_repaired() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let members = five();
    let mut tip = chain(&service, &members);
    tip.expect_silence();

    let mut first = Client::say(service.repair(), reconnect("1234", &members[1].head()));
    first.expect_silence();
    let mut second = Client::say(service.repair(), reconnect("1234", &members[3].tail()));
    assert_eq!(second.rest(), repaired(&members[1].head()));
    assert_eq!(first.rest(), repaired(&members[3].tail()));
}

/// If nobody reads standard error, the service drops log lines but still serves and stops cleanly.
#[test]
fn a_stalled_reader_of_the_logs_holds_up_nothing() {
    let dir = TempDir::new().unwrap();
    let pipe = dir.path().join("stderr");
    crate::support::make_fifo(&pipe);
    // Hold the FIFO open without reading, so that writes to it block.
    let stalled = fs::File::options().read(true).write(true).open(&pipe).unwrap();
    let script = r#"to=$1; shift; exec "$@" 2>"$to""#;
    let wrapper = ["/bin/sh", "-c", script, "sh", pipe.to_str().unwrap()];
    let level = ["--log-level", "trace,emnetchain=trace"].map(str::to_owned).to_vec();
    let data = dir.path().join("data");
    let mut service = Service::try_start_through(&wrapper, &data, level).unwrap();
    eventually("lines are dropped", || {
        assert_eq!(service.get("/livez").0, 200);
        // Send requests, because an idle instance logs too little to fill the pipe.
        for id in ["1", "2", "3", "4", "5", "6", "7", "8"] {
            drop(Client::say(service.repair(), reconnect(id, "127.0.0.1:9")));
        }
        (service.metric("emnetchain_log_lines_dropped_total") > 0.0).then_some(())
    });
    let mut tip = chain(&service, &five());
    tip.expect_silence();
    assert_eq!(service.stop().code(), Some(0), "SIGTERM stops it in order");
    drop(stalled);
}

/// A full pipe on standard output must block neither the service's start nor its shutdown.
#[test]
fn a_stalled_reader_of_the_banner_holds_up_nothing() {
    let dir = TempDir::new().unwrap();
    let pipe = dir.path().join("stdout");
    crate::support::make_fifo(&pipe);
    let mut stalled = fs::File::options()
        .read(true)
        .write(true)
        .custom_flags(rustix::fs::OFlags::NONBLOCK.bits().cast_signed())
        .open(&pipe)
        .unwrap();
    while stalled.write(&[b'x'; 512]).is_ok() {}
    let out = fs::File::options().write(true).open(&pipe).unwrap();
    let at = "127.0.0.1:0";
    let mut service = Command::new(env!("CARGO_BIN_EXE_EMNetChain"))
        .args(["-chain-addr", at, "-dis-addr", at, "--http-addr", at, "--data-dir"])
        .arg(dir.path().join("data"))
        .stdin(Stdio::null())
        .stdout(out)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(service.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("serving")));
    crate::support::process::signal(&service, "TERM");
    let ended = eventually("it stops in order", || service.try_wait().unwrap());
    assert_eq!(ended.code(), Some(0));
    drop(stalled);
}

#[test]
fn a_start_logs_the_urls_to_join() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let chain = service.chain();
    service.expect_log(&format!("join at emnet://{chain}, or from a web page at ws://{chain}\n"));
    service.expect_log(&format!("the status page is at http://{}/\n", service.address("HTTP")));
}

#[test]
fn the_log_speaks_in_sentences_and_not_in_rust_values() {
    let dir = TempDir::new().unwrap();
    let mut service = Service::start(dir.path(), &[]);
    service.wait_ready();
    for line in ["room create red", "room create red", "cluster promote 9"] {
        crate::support::operator::run(&service, &Vec::from_iter(line.split(' ')));
    }
    service.stop();
    let log = service.expect_log("shutdown complete\n");
    for line in [
        "instance 1 leads the cluster",
        "serving clients\n",
        "an operator asked to create the join policy of room red; done: room \"red\" accepts",
        "an operator asked to create the join policy of room red; failed: room \"red\" already",
        "an operator asked to promote instance 9; failed: ",
    ] {
        assert!(log.contains(line), "{line:?} in {log}");
    }
    assert!(["Ok(", "Err(", "Some(", "InstanceId"].iter().all(|it| !log.contains(it)), "{log}");
}

#[test]
fn a_healthy_start_does_not_begin_with_a_warning() {
    let dir = TempDir::new().unwrap();
    let log = Service::start(dir.path(), &[]).expect_log("join at");
    assert!(log.lines().next().unwrap().contains(" INFO "), "{log}");
}

/// `EMNetChain dev` relies on this behaviour to leave no instance running after it exits.
#[test]
fn an_instance_of_dev_exits_when_stdin_closes() {
    let dir = TempDir::new().unwrap();
    let arguments = ["serve", "--exit-when-stdin-closes"].map(str::to_owned);
    let mut command = crate::support::command(&[], dir.path(), &arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = crate::support::process::ChildGuard(command.spawn().unwrap());
    let mut banner = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(banner.any(|line| line.unwrap().starts_with("HTTP Server listening")));
    child.stdin = None;
    assert!(eventually("it exits", || child.try_wait().unwrap()).success());
}

#[test]
fn metrics_and_status_match_the_client_activity() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--emnet-addr", "127.0.0.1:0"]);
    assert_eq!(service.get("/livez"), (200, "alive\n".to_owned()));
    service.wait_ready();
    assert_eq!(service.get("/nowhere").0, 404);

    let members = five();
    let tip = chain(&service, &members);
    let mut peer = Client::say(service.address("EMNet"), r#"{"msg":"ADD_PEER","IP_Peer":"x"}"#);
    peer.object();
    let mut careless = Client::say(service.chain(), "hello{}");
    careless.expect_silence();
    let waiting = Client::say(service.repair(), reconnect("7", &members[1].head()));
    let figures = [
        ("clients", 5.0),
        ("cut_off", 0.0), // the third client's other neighbour has not reported it
        ("chains", 1.0),
        ("asks", 2.0), // the heads of the tip and of the second client
        ("links", 3.0),
        ("broken_links", 1.0),
        ("repairs_pending", 1.0),
        ("peers", 1.0),
        ("links_total{by=\"join\"}", 4.0),
        ("links_total{by=\"repair\"}", 0.0),
        ("clients_cut_off_total", 0.0),
        ("rejected_total{reason=\"junk\"}", 1.0),
        ("rejected_total{reason=\"unknown_message\"}", 1.0),
        ("accepted_total{listener=\"chain\"}", 6.0),
        ("connections{listener=\"chain\"}", 2.0),
        ("connections{listener=\"repair\"}", 1.0),
        ("connections{listener=\"emnet\"}", 1.0),
        ("raft_is_leader", 1.0),
    ];
    expect_figures(&service, &figures);
    let (code, status) = service.get("/status");
    let status: Value = serde_json::from_str(&status).unwrap();
    let expected = serde_json::json!({
        "count": 1, "clients": 5, "cut_off": 0, "asks": 2, "links": 3, "broken_links": 1,
        "repairs_pending": 1, "members": 0, "plain_clients": 5
    });
    assert_eq!((code, &status["chains"]), (200, &expected));
    assert_eq!(status["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!((&status["node"], &status["leader"]), (&1.into(), &1.into()));
    assert_eq!((&status["role"], &status["members"][0]["voter"]), (&"leader".into(), &true.into()));
    assert_eq!(status["connections"]["chain"], 2);

    let mut other = Client::say(service.repair(), reconnect("8", &members[3].tail()));
    other.object();
    drop((tip, waiting, peer, careless, other));
    let figures = [
        ("links", 3.0),
        ("cut_off", 1.0),
        ("clients_cut_off_total", 1.0),
        ("broken_links", 0.0),
        ("repairs_pending", 0.0),
        ("links_total{by=\"repair\"}", 1.0),
        ("repairs_total{outcome=\"linked\"}", 1.0),
        ("half_closed_total{listener=\"chain\"}", 1.0),
        // The tip has closed its socket, but the service cannot tell that from a half-close.
        ("connections{listener=\"chain\"}", 1.0),
        ("connections{listener=\"repair\"}", 0.0),
        ("connections{listener=\"emnet\"}", 0.0),
    ];
    expect_figures(&service, &figures);
}

/// Waits until each metric has its value, because metrics are updated just after the response.
fn expect_figures(service: &Service, figures: &[(&str, f64)]) {
    for (name, value) in figures {
        service.expect_metric(&format!("emnetchain_{name}"), *value);
    }
}

#[test]
fn a_graceful_stop_closes_every_connection_cleanly_and_loses_no_state() {
    let dir = TempDir::new().unwrap();
    let mut service = Service::start(dir.path(), &["--emnet-addr", "127.0.0.1:0"]);
    let members = five();
    let tip = chain(&service, &members);
    let half = Client::say(service.repair(), reconnect("7", &Member(7).head()));
    eventually("it waits", || (service.metric("emnetchain_repairs_pending") == 1.0).then_some(()));
    let mut peer = Client::say(service.address("EMNet"), r#"{"msg":"ADD_PEER","IP_Peer":"x"}"#);
    let added = peer.object();
    let silent = Client::connect(service.chain());
    let unfinished = Client::say(service.repair(), "{\"msg\":");
    eventually("all are there", || {
        let open = |name| service.metric(&format!("emnetchain_connections{{listener={name:?}}}"));
        (open("chain") == 2.0 && open("repair") == 2.0).then_some(())
    });

    let status = service.stop();
    assert_eq!(status.code(), Some(0), "{}", service.log());
    assert_eq!(peer.rest(), "\n", "what was left of its answer");
    for mut client in [tip, half, silent, unfinished] {
        client.expect_end();
    }

    let service = service.start_again();
    let mut tip = Client::say(service.chain(), members[4].connect());
    assert_eq!(tip.object(), told("tail", &members[3].head()));
    tip.expect_silence();
    let mut other = Client::say(service.repair(), reconnect("7", &Member(8).tail()));
    assert_eq!(other.rest(), repaired(&Member(7).head()));
    let id = added.split(&[':', ','][..]).nth(1).unwrap();
    let mut peer =
        Client::say(service.address("EMNet"), format!(r#"{{"msg":"ASK_IP","id":{id}}}"#));
    assert_eq!(peer.object(), r#"{"IP":"x","msg":"SUCCESS"}"#);
}

#[test]
fn the_configured_limits_are_exported_as_metrics_and_follow_a_reload() {
    let dir = TempDir::new().unwrap();
    let config = dir.path().join("emnetchain.toml");
    let bounds = |base: u32| {
        [("clients_max", 40 * base), ("repairs_max", 30 * base), ("peers_max", 20 * base)]
            .into_iter()
            .chain([("connections_max", base / 10)])
    };
    let write = |base| {
        let lines: Vec<_> = bounds(base).map(|(key, bound)| format!("{key} = {bound}")).collect();
        fs::write(&config, lines.join("\n")).unwrap();
    };
    write(1000);
    let service = Service::start(&dir.path().join("data"), &["--config", config.to_str().unwrap()]);
    let expect = |base| {
        for (key, bound) in bounds(base) {
            let exported = || service.metric(&format!("emnetchain_{key}"));
            eventually(key, || (exported() == f64::from(bound)).then_some(()));
        }
    };
    expect(1000);
    write(2000);
    service.signal("HUP");
    expect(2000);
}

#[test]
fn sighup_reloads_the_configuration() {
    let dir = TempDir::new().unwrap();
    let config = dir.path().join("emnetchain.toml");
    fs::write(&config, "log_level = \"info\"\n").unwrap();
    let service = Service::start(&dir.path().join("data"), &["--config", config.to_str().unwrap()]);
    let times = |text: &str| service.log().matches(text).count();
    let hang_up_until = |text: &str| {
        let before = times(text);
        service.signal("HUP");
        eventually(text, || (times(text) > before).then_some(()));
    };
    let junk = || {
        let before = service.metric("emnetchain_rejected_total{reason=\"junk\"}");
        let mut client = Client::say(service.chain(), "junk{}");
        eventually("junk is counted", || {
            (service.metric("emnetchain_rejected_total{reason=\"junk\"}") > before).then_some(())
        });
        client.expect_silence();
    };
    junk();
    hang_up_until("the configuration was reloaded; nothing has changed");
    assert_eq!(times("DEBUG"), 0, "the lines before that one have arrived");
    fs::write(&config, "log_level = \"debug\"\n").unwrap();
    hang_up_until("the configuration was reloaded changed=\"log_level\"");
    junk();
    eventually("more is logged", || (times("DEBUG") > 0).then_some(()));

    // Connection limits and registry settings apply at once. `shutdown_deadline` needs a restart.
    let mut patient = Client::connect(service.chain());
    // Connections are accepted in order, so `patient` has the old deadline once `junk` returns.
    junk();
    let text =
        "ask_max = \"77s\"\nfirst_message_deadline = \"150ms\"\nshutdown_deadline = \"1s\"\n";
    fs::write(&config, text).unwrap();
    hang_up_until("these keys have changed too, and need a restart keys=\"shutdown_deadline\"");
    let changed = "changed=\"log_level first_message_deadline ask_max\"";
    assert_eq!(service.expect_log(changed).matches(changed).count(), 1);
    // The listener may apply the new limits slightly after the reload is logged.
    eventually("a silent connection is overdue", || {
        let _silent = Client::connect(service.chain());
        std::thread::sleep(crate::support::SILENCE);
        (service.metric("emnetchain_rejected_total{reason=\"overdue\"}") >= 1.0).then_some(())
    });
    patient.expect_silence();
    let left_ms = |member: Member| {
        let path = format!("/api/v1/explain?address={}", member.head());
        let explained: Value = serde_json::from_str(&service.get(&path).1).unwrap();
        explained["client"]["head_side"]["left_ms"].as_u64()
    };
    let mut members = (0..).map(Member);
    eventually("a newcomer may wait no longer than that", || {
        let newcomer = members.next()?;
        let _client = Client::say(service.chain(), newcomer.connect());
        let left = eventually("it waits", || left_ms(newcomer));
        (left <= 77_000).then_some(())
    });

    // A new admin token counts as a change, although it is outside the configuration file.
    let token = dir.path().join("token");
    let set_token = |text: &str| {
        fs::write(&token, text).unwrap();
        fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    };
    set_token("hunter-one");
    fs::write(&config, format!("{text}admin_token_file = {token:?}\n")).unwrap();
    hang_up_until("the configuration was reloaded changed=\"admin_token_file\"");
    set_token("hunter-two");
    hang_up_until("the configuration was reloaded changed=\"admin_token_file\"");
    hang_up_until("the configuration was reloaded; nothing has changed");
    assert_eq!(times("hunter"), 0, "no token is told");

    // An invalid file changes no setting and does not stop the service.
    fs::write(&config, "log_level = \"loud\"\n").unwrap();
    hang_up_until("the configuration was not reloaded");
    service.wait_ready();
}

#[test]
fn emudp_and_emnet_need_their_own_flags() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("without"), &[]);
    assert!(!service.announces("EMUDP") && !service.announces("EMNet"));

    let service = Service::start(&dir.path().join("with"), &["-udp-addr", "127.0.0.1:0"]);
    assert!(service.announces("EMUDP") && !service.announces("EMNet"));
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    client.send_to(b"ping", service.address("EMUDP")).unwrap();
    let mut answer = [0; 64];
    let (length, from) = client.recv_from(&mut answer).unwrap();
    assert_eq!(from, service.address("EMUDP"));
    assert_eq!(&answer[..length], client.local_addr().unwrap().to_string().as_bytes());
    expect_figures(&service, &[("udp_answered_total{kind=\"text\"}", 1.0)]);
}

#[test]
fn a_data_directory_belongs_to_one_process() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let (status, log) = Service::try_start(dir.path(), Vec::new()).expect_err("it is taken");
    assert_eq!(status.code(), Some(78), "{log}");
    assert!(log.contains("another process"), "{log}");
    service.wait_ready();
}

#[test]
fn a_duplicate_instance_reports_the_locked_directory_and_exits_at_once() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let [chain, repair] = [service.chain(), service.repair()].map(|it| it.to_string());
    let second =
        Service::try_start_at([&chain, &repair, "127.0.0.1:0"], &[], dir.path(), Vec::new());
    let (status, log) = second.expect_err("it is taken");
    assert_eq!(status.code(), Some(71), "{log}");
    assert!(log.contains("another process holds this data directory"), "{log}");
    assert!(!log.contains("waiting for it"), "{log}");
    service.wait_ready();
}

#[test]
#[cfg(target_os = "linux")]
fn the_metrics_of_the_process_agree_with_the_kernel() {
    let (dir, before) =
        (TempDir::new().unwrap(), emnetchain_common::base::clock::unix_seconds() as f64);
    let service = Service::start_with_files_max(dir.path(), 1000, &[]);
    let after = emnetchain_common::base::clock::unix_seconds() as f64;
    let metric = |name| service.metric(&format!("process_{name}"));
    // Allow 2 s, because the boot time and the time since boot are each rounded down.
    assert!((before - 2.0..=after).contains(&metric("start_time_seconds")));
    assert_eq!(metric("max_fds"), 1000.0);
    assert!(metric("virtual_memory_bytes") > metric("resident_memory_bytes"));
    let threads = || fs::read_dir(format!("/proc/{}/task", service.pid())).unwrap().count();
    eventually("they agree", || {
        let ratios = [
            metric("threads") / threads() as f64,
            metric("open_fds") / service.descriptors() as f64,
            metric("resident_memory_bytes") / (service.resident_kib() * 1024) as f64,
        ];
        ratios.iter().all(|ratio| (0.85..1.15).contains(ratio)).then_some(())
    });
}

#[test]
#[cfg(target_os = "linux")]
fn the_environment_selects_the_number_of_serving_threads() {
    let dir = TempDir::new().unwrap();
    let start = |threads| {
        let mut command = crate::support::command(&[], dir.path(), &[]);
        command.env("TOKIO_WORKER_THREADS", threads);
        Service::try_start_as(command, dir.path(), Vec::new())
    };
    for invalid in ["0", "many", "100000"] {
        let (status, log) = start(invalid).unwrap_err();
        assert!(status.code() == Some(2) && log.contains("TOKIO_WORKER_THREADS must be"), "{log}");
    }
    let service = start("100").unwrap();
    chain(&service, &five());
    assert!(fs::read_dir(format!("/proc/{}/task", service.pid())).unwrap().count() > 100);
}
